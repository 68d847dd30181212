//! An MQTT 3.1.1 client for tests: acknowledged messages, and persistent sessions that queue messages while disconnected.

use super::MosquittoServer;
use anyhow::{Context, Result, bail, ensure};
use rumqttc::{Client, Connection, Event, MqttOptions, Packet, QoS};
use std::time::Duration;

/// Maximum time to wait for a packet from the broker.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of outgoing requests in the client's queue.
const QUEUED_MAX: usize = 1000;

const PACKET_BYTES_MAX: usize = 1 << 20;

/// The client id and credentials with which a test connects to an MQTT broker.
#[derive(Clone)]
pub struct TestMqttLogin {
    pub id: String,
    pub user: Option<(String, String)>,
}

impl TestMqttLogin {
    pub fn new(id: &str) -> TestMqttLogin {
        TestMqttLogin { id: id.to_string(), user: None }
    }

    pub fn user(self, name: &str, password: &str) -> TestMqttLogin {
        TestMqttLogin { user: Some((name.to_string(), password.to_string())), ..self }
    }
}

/// One MQTT connection. It does not reconnect: once it breaks, its calls fail.
pub struct TestMqttSession {
    client: Client,
    connection: Connection,
    /// Whether the broker already had a session for this client id.
    pub was_there: bool,
}

impl MosquittoServer {
    /// Opens a persistent session: the broker queues its messages until a client reconnects with the same id.
    pub fn session(&self, login: &TestMqttLogin) -> Result<TestMqttSession> {
        TestMqttSession::open(self.port(), login)
    }
}

impl TestMqttSession {
    /// Opens a persistent MQTT session at `port`. Usable on another thread while the test stops and starts the broker.
    pub fn open(port: u16, login: &TestMqttLogin) -> Result<TestMqttSession> {
        let mut options = MqttOptions::new(&login.id, "127.0.0.1", port);
        options.set_clean_session(false).set_keep_alive(Duration::from_secs(30)).set_inflight(1000);
        options.set_max_packet_size(PACKET_BYTES_MAX, PACKET_BYTES_MAX);
        if let Some((name, password)) = &login.user {
            options.set_credentials(name, password);
        }
        let (client, connection) = Client::new(options, QUEUED_MAX);
        let mut session = TestMqttSession { client, connection, was_there: false };
        match session.next()? {
            Event::Incoming(Packet::ConnAck(greeting)) => session.was_there = greeting.session_present,
            other => bail!("{other:?} instead of a greeting"),
        }
        Ok(session)
    }

    fn next(&mut self) -> Result<Event> {
        let event = self.connection.recv_timeout(SILENCE_MAX).ok().context("the broker is silent")?;
        event.context("the connection broke")
    }

    /// Subscribes with QoS 1 for the lifetime of the session, and waits for the broker's confirmation.
    pub fn subscribe(&mut self, filter: &str) -> Result<()> {
        self.client.try_subscribe(filter, QoS::AtLeastOnce)?;
        loop {
            if let Event::Incoming(Packet::SubAck(answer)) = self.next()? {
                let refused = answer.return_codes.contains(&rumqttc::SubscribeReasonCode::Failure);
                ensure!(!refused, "`{filter}` is refused");
                return Ok(());
            }
        }
    }

    /// Publishes with QoS 1, and waits until the broker has acknowledged all messages.
    pub fn publish(&mut self, topic: &str, payloads: &[Vec<u8>]) -> Result<()> {
        self.publish_with_qos(1, topic, payloads)
    }

    /// The same with QoS 1 or 2.
    pub fn publish_with_qos(&mut self, qos: u8, topic: &str, payloads: &[Vec<u8>]) -> Result<()> {
        let qos = if qos == 2 { QoS::ExactlyOnce } else { QoS::AtLeastOnce };
        let (mut queued, mut acknowledged) = (0, 0);
        while acknowledged < payloads.len() {
            while queued < payloads.len() && queued - acknowledged < QUEUED_MAX {
                self.client.try_publish(topic, qos, false, payloads[queued].clone())?;
                queued += 1;
            }
            let event = self.next().with_context(|| format!("{acknowledged} of {} came", payloads.len()))?;
            acknowledged += usize::from(matches!(event, Event::Incoming(Packet::PubAck(_) | Packet::PubComp(_))));
        }
        Ok(())
    }

    /// Sets the topic's retained message; an empty payload removes it. Waits for the broker's acknowledgement.
    pub fn retain(&mut self, topic: &str, payload: &str) -> Result<()> {
        self.client.try_publish(topic, QoS::AtLeastOnce, true, payload)?;
        while !matches!(self.next()?, Event::Incoming(Packet::PubAck(_))) {}
        Ok(())
    }

    /// Publishes one message with QoS 2, and waits until the broker has completed the exchange.
    pub fn publish_once(&mut self, topic: &str, payload: &str) -> Result<()> {
        self.client.try_publish(topic, QoS::ExactlyOnce, false, payload)?;
        while !matches!(self.next()?, Event::Incoming(Packet::PubComp(_))) {}
        Ok(())
    }

    /// Receives and acknowledges the next `count` messages, and returns their topics and payloads.
    pub fn receive(&mut self, count: usize) -> Result<Vec<(String, Vec<u8>)>> {
        let mut messages = Vec::with_capacity(count);
        while messages.len() < count {
            let event = self.next().with_context(|| format!("{} of {count} came", messages.len()))?;
            if let Event::Incoming(Packet::Publish(message)) = event {
                messages.push((message.topic, message.payload.to_vec()));
            }
        }
        Ok(messages)
    }

    /// Disconnects, leaving the session at the broker. Waits until the broker closes the connection, which it does
    /// after reading all acknowledgements; a client that reconnected with the same id earlier would receive some
    /// messages again.
    pub fn leave(mut self) -> Result<()> {
        self.client.try_disconnect()?;
        loop {
            match self.connection.recv_timeout(SILENCE_MAX) {
                Ok(Ok(_)) => {}
                Ok(Err(_)) => return Ok(()),
                Err(_) => bail!("the broker does not hang up"),
            }
        }
    }
}
