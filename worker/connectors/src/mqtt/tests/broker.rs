//! A mock broker that a test controls packet by packet, because real brokers do not fail on demand.

use crate::mqtt::packet::{self, AckPacketType, FixedHeader, MqttPublish};
use crate::sync::lock;
use ef_proto::connector::MqttVersion;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(20);

/// A mock MQTT broker that a test controls packet by packet.
pub struct MockBroker(TcpListener);

impl MockBroker {
    pub fn start() -> MockBroker {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        listener.set_nonblocking(true).expect("a socket can do that");
        MockBroker(listener)
    }

    pub fn url(&self) -> String {
        format!("mqtt://{}", self.0.local_addr().expect("it listens"))
    }

    /// Accepts the next connection and reads its CONNECT, without answering.
    pub fn greet(&self) -> MockBrokerConnection {
        let deadline = Instant::now() + PATIENCE;
        let stream = loop {
            match self.0.accept() {
                Ok((stream, _)) => break stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    assert!(Instant::now() < deadline, "no client comes");
                    std::thread::park_timeout(Duration::from_millis(2));
                }
                Err(error) => panic!("{error}"),
            }
        };
        stream.set_nonblocking(false).expect("a socket can do that");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket can do that");
        let mut client = MockBrokerConnection {
            stream,
            sending: Arc::default(),
            version: MqttVersion::V5,
            id: String::new(),
            clean_start: false,
            connect_body: Vec::new(),
            granted_qos: Some(2),
            requested_qos: 0,
            unanswered_pings: 0,
            answers_pings: false,
        };
        let (kind, body) = client.packet().expect("a CONNECT");
        assert_eq!(kind, 0x10, "a CONNECT");
        client.version = if body[6] == 5 { MqttVersion::V5 } else { MqttVersion::V311 };
        client.clean_start = body[7] & 2 != 0;
        // Skip name, version, flags, keep alive, and the properties of version 5, whose length is one byte here.
        let at = 10 + if body[6] == 5 { 1 + usize::from(body[10]) } else { 0 };
        let length = usize::from(u16::from_be_bytes([body[at], body[at + 1]]));
        client.id = String::from_utf8(body[at + 2..at + 2 + length].to_vec()).expect("UTF-8");
        client.connect_body = body;
        client
    }

    /// Accepts the next client. `session`: the broker reports an existing session.
    pub fn accept(&self, session: bool) -> MockBrokerConnection {
        let mut client = self.greet();
        client.answer(session, 0);
        client
    }
}

/// The mock MQTT broker's end of one client connection.
pub struct MockBrokerConnection {
    stream: TcpStream,
    /// Keeps a response from the background out of a large packet, which the socket takes in parts.
    sending: Arc<Mutex<()>>,
    version: MqttVersion,
    pub id: String,
    pub clean_start: bool,
    pub connect_body: Vec<u8>,
    /// None: a SUBSCRIBE is not answered.
    pub granted_qos: Option<u8>,
    /// The QoS of the last SUBSCRIBE.
    pub requested_qos: u8,
    unanswered_pings: usize,
    answers_pings: bool,
}

/// An MQTT packet that the mock broker has received from a client.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientPacket {
    /// The filters, and the properties with the subscription identifier that matching messages must carry.
    Subscribe(Vec<String>, Vec<u8>),
    Unsubscribe(Vec<String>),
    /// Type of the acknowledgement, and its packet id.
    Ack(u8, u16),
    /// Packet id and payload.
    Publish(u16, String),
    /// `true`: the client asks to delete the session.
    Disconnect(bool),
    Gone,
}

impl MockBrokerConnection {
    pub fn answer(&mut self, session: bool, reason: u8) {
        let five = [0x20, 3, session as u8, reason, 0];
        let three = [0x20, 2, session as u8, reason];
        self.send(if self.version == MqttVersion::V5 { &five } else { &three });
    }

    /// Accepts an MQTT 5 client with a new session and these properties.
    pub fn answer_with(&mut self, properties: &[u8]) {
        let length = properties.len() as u8;
        self.send(&[&[0x20, 3 + length, 0, 0, length], properties].concat());
    }

    /// Answers the oldest ping that [`Self::next`] has skipped, or else the next packet, which must be a ping.
    pub fn answer_ping(&mut self) {
        match self.unanswered_pings {
            0 => assert_eq!(self.packet().map(|(first, _)| first), Some(0xc0), "a PINGREQ"),
            _ => self.unanswered_pings -= 1,
        }
        self.send(&[0xd0, 0]);
    }

    /// Answers the pings that [`Self::next`] has skipped, and lets it answer later ones.
    pub fn answer_pings_from_now(&mut self) {
        (0..self.unanswered_pings).for_each(|_| self.answer_ping());
        self.answers_pings = true;
    }

    /// Grants all subscriptions from now on, and ignores the client's other packets.
    pub fn respond_in_background(&self) {
        let stream = self.stream.try_clone().expect("a socket can do that");
        let sending = self.sending.clone();
        let mut reader =
            MockBrokerConnection { stream, sending, id: self.id.clone(), connect_body: Vec::new(), ..*self };
        std::thread::spawn(move || while !matches!(reader.next(), ClientPacket::Gone | ClientPacket::Disconnect(_)) {});
    }

    pub fn send(&mut self, bytes: &[u8]) {
        let _sending = lock(&self.sending);
        self.stream.write_all(bytes).expect("the client reads");
    }

    /// Reads the next packet. None: the client has disconnected.
    fn packet(&mut self) -> Option<(u8, Vec<u8>)> {
        let mut head = vec![0; 2];
        self.stream.read_exact(&mut head).ok()?;
        let frame = loop {
            match FixedHeader::of(&head).expect("well-formed") {
                Some(frame) => break frame,
                None => {
                    let mut more = [0];
                    self.stream.read_exact(&mut more).ok()?;
                    head.push(more[0]);
                }
            }
        };
        let mut body = vec![0; frame.body];
        self.stream.read_exact(&mut body).ok()?;
        Some((frame.first, body))
    }

    /// The client's next packet, skipping pings.
    pub fn next(&mut self) -> ClientPacket {
        loop {
            let Some((first, body)) = self.packet() else { return ClientPacket::Gone };
            let pkid = if body.len() > 1 { u16::from_be_bytes([body[0], body[1]]) } else { 0 };
            return match first >> 4 {
                12 if self.answers_pings => {
                    self.send(&[0xd0, 0]);
                    continue;
                }
                12 => {
                    self.unanswered_pings += 1;
                    continue;
                }
                8 => self.subscribe(pkid, &body[2..]),
                10 => ClientPacket::Unsubscribe(self.filters(&body[2..], 0).0),
                14 => ClientPacket::Disconnect(body.ends_with(&[17, 0, 0, 0, 0])),
                3 => {
                    let publish = packet::publish(self.version, first, &body).expect("well-formed");
                    ClientPacket::Publish(publish.pkid, String::from_utf8_lossy(publish.payload).into_owned())
                }
                kind => ClientPacket::Ack(kind, pkid),
            };
        }
    }

    /// Parses what follows the packet id: the filters, each with `options` bytes of options, and the properties.
    fn filters(&self, mut rest: &[u8], options: usize) -> (Vec<String>, Vec<u8>) {
        let mut properties = Vec::new();
        if self.version == MqttVersion::V5 {
            let length = usize::from(rest[0]);
            properties = rest[1..=length].to_vec();
            rest = &rest[1 + length..];
        }
        let mut filters = Vec::new();
        while !rest.is_empty() {
            let length = usize::from(u16::from_be_bytes([rest[0], rest[1]]));
            filters.push(String::from_utf8(rest[2..2 + length].to_vec()).expect("UTF-8"));
            rest = &rest[2 + length + options..];
        }
        (filters, properties)
    }

    fn subscribe(&mut self, pkid: u16, rest: &[u8]) -> ClientPacket {
        let (filters, properties) = self.filters(rest, 1);
        self.requested_qos = rest[rest.len() - 1] & 3;
        let Some(granted) = self.granted_qos else { return ClientPacket::Subscribe(filters, properties) };

        let [high, low] = pkid.to_be_bytes();
        let mut answer = vec![high, low];
        if self.version == MqttVersion::V5 {
            answer.push(0);
        }
        answer.extend(filters.iter().map(|_| granted));
        self.send(&[&[0x90, answer.len() as u8], &answer[..]].concat());
        ClientPacket::Subscribe(filters, properties)
    }

    pub fn publish(&mut self, (qos, pkid, dup): (u8, u16, bool), topic: &str, properties: &[u8], payload: &str) {
        let (topic, payload) = (topic.as_bytes(), payload.as_bytes());
        let message = MqttPublish { dup, qos, retain: false, pkid, topic, properties, payload };
        let mut out = Vec::new();
        packet::write_publish(self.version, &message, &mut out);
        self.send(&out);
    }

    pub fn publish_retained(&mut self, pkid: u16, topic: &str, payload: &str) {
        let (topic, payload) = (topic.as_bytes(), payload.as_bytes());
        let message = MqttPublish { dup: false, qos: 1, retain: true, pkid, topic, properties: &[], payload };
        let mut out = Vec::new();
        packet::write_publish(self.version, &message, &mut out);
        self.send(&out);
    }

    pub fn acknowledge(&mut self, ack: AckPacketType, pkid: u16, reason: u8) {
        let [high, low] = pkid.to_be_bytes();
        self.send(&[ack as u8, 3, high, low, reason]);
    }
}
