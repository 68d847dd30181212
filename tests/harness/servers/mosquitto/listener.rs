//! An MQTT 5 subscriber that sees the properties of messages as well as their payloads. Its session is not persistent.

use super::MosquittoServer;
use anyhow::{Context, Result, bail, ensure};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, Publish, SubscribeReasonCode};
use rumqttc::v5::{Client, Connection, Event, MqttOptions};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

/// Maximum time to wait for a packet from the broker.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The keep-alive interval. The client sends nothing between calls, and the broker disconnects after 1.5 times this interval.
const KEEP_ALIVE: Duration = Duration::from_secs(600);

/// An MQTT 5 message that a test has received, with its topic and user properties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMqttMessage {
    pub topic: String,
    pub payload: String,
    pub user_properties: Vec<(String, String)>,
}

/// An MQTT 5 subscriber that receives messages on a background thread.
pub struct TestMqttSubscriber(Receiver<ReceivedMqttMessage>);

impl MosquittoServer {
    /// Subscribes with QoS 1, and waits for the broker's confirmation.
    pub fn listen(&self, filter: &str) -> Result<TestMqttSubscriber> {
        TestMqttSubscriber::open(self.port(), filter)
    }
}

impl TestMqttSubscriber {
    /// Like [`MosquittoServer::listen`], for any broker on 127.0.0.1.
    pub fn open(port: u16, filter: &str) -> Result<TestMqttSubscriber> {
        let mut options = MqttOptions::new("listener", "127.0.0.1", port);
        options.set_keep_alive(KEEP_ALIVE);
        let (client, mut connection) = Client::new(options, 1);
        client.try_subscribe(filter, QoS::AtLeastOnce)?;
        let answer = loop {
            if let Packet::SubAck(answer) = next(&mut connection)? {
                break answer;
            }
        };
        let accepted = answer.return_codes.iter().all(|code| matches!(code, SubscribeReasonCode::Success(_)));
        ensure!(accepted, "`{filter}` is refused: {:?}", answer.return_codes);
        let (say, said) = channel();
        std::thread::spawn(move || {
            // Keep the client alive: dropping it would close the connection.
            let _client = client;
            while let Ok(packet) = next(&mut connection) {
                if let Packet::Publish(message) = packet
                    && say.send(ReceivedMqttMessage::of(message)).is_err()
                {
                    return;
                }
            }
        });
        Ok(TestMqttSubscriber(said))
    }
}

/// The next packet from the broker.
fn next(connection: &mut Connection) -> Result<Packet> {
    loop {
        match connection.recv() {
            Ok(Ok(Event::Incoming(packet))) => return Ok(packet),
            Ok(Ok(Event::Outgoing(_))) => {}
            Ok(Err(error)) => return Err(error).context("the connection broke"),
            Err(_) => bail!("its client is gone"),
        }
    }
}

impl ReceivedMqttMessage {
    fn of(message: Publish) -> ReceivedMqttMessage {
        ReceivedMqttMessage {
            topic: String::from_utf8_lossy(&message.topic).into_owned(),
            payload: String::from_utf8_lossy(&message.payload).into_owned(),
            user_properties: message.properties.map(|about| about.user_properties).unwrap_or_default(),
        }
    }
}

impl TestMqttSubscriber {
    /// Waits for the next `count` messages.
    pub fn receive(&mut self, count: usize) -> Result<Vec<ReceivedMqttMessage>> {
        let mut messages = Vec::with_capacity(count);
        while messages.len() < count {
            let message = self.0.recv_timeout(SILENCE_MAX);
            messages.push(message.with_context(|| format!("{} of {count} came", messages.len()))?);
        }
        Ok(messages)
    }
}
