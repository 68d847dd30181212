//! Encodes and decodes the MQTT packets of a client, for versions 5 and 3.1.1. Decoding is strict, borrows from the
//! input, and never panics.
//!
//! No client library is used, for two reasons. A PUBLISH is parsed in place, so that topic, properties and payload are
//! copied only once, into the ingest log. And the connector must control when each acknowledgement is sent, which the
//! libraries' event loops do not allow (they flush once per acknowledgement, send acknowledgements of an old connection
//! on a new one, and treat releases owed by an earlier process as errors).

use crate::format::varint;
use bytes::Buf;
use ef_proto::connector::MqttVersion;

/// Largest packet that is read completely. Of a longer PUBLISH only the beginning is read.
pub const PACKET_BYTES: usize = 16 << 20;

/// Size of the largest packet that MQTT can carry: five bytes of fixed header, and a body whose length has 28 bits.
pub const PROTOCOL_BYTES_MAX: usize = 5 + (1 << 28) - 1;

/// The topic and properties of a PUBLISH that is too long must be within this number of bytes.
pub const FRONT_BYTES: usize = 256 << 10;

/// Maximum number of topic filters in one packet: the limit of AWS IoT Core.
pub const FILTERS_MAX: usize = 8;

/// The error for an MQTT packet that cannot be parsed, with the reason.
#[derive(Debug, PartialEq, Eq)]
pub struct MalformedPacket(pub &'static str);

/// The result of parsing bytes of an MQTT packet.
type ParseResult<T> = Result<T, MalformedPacket>;

/// The fixed header of an MQTT packet: its first byte, and the lengths of header and body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedHeader {
    pub first: u8,
    pub head: usize,
    pub body: usize,
}

impl FixedHeader {
    /// Parses the fixed header. None: more bytes are needed.
    #[inline]
    pub fn of(input: &[u8]) -> ParseResult<Option<FixedHeader>> {
        let Some((first, rest)) = input.split_first() else { return Ok(None) };
        match variable(rest)? {
            Some((body, bytes)) => Ok(Some(FixedHeader { first: *first, head: 1 + bytes, body })),
            None => Ok(None),
        }
    }

    pub fn bytes(&self) -> usize {
        self.head + self.body
    }

    pub fn is_publish(&self) -> bool {
        self.first >> 4 == 3
    }
}

/// Reads a variable-length integer of one to four bytes, and returns it with its length. None: more bytes are needed.
#[inline]
fn variable(bytes: &[u8]) -> ParseResult<Option<(usize, usize)>> {
    match varint::read(&bytes[..bytes.len().min(4)]) {
        Some((value, length)) => Ok(Some((value as usize, length))),
        None if bytes.len() < 4 => Ok(None),
        None => Err(MalformedPacket("a variable-length integer of more than four bytes")),
    }
}

/// An MQTT PUBLISH packet, which carries one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MqttPublish<'a> {
    pub dup: bool,
    pub qos: u8,
    pub retain: bool,
    pub pkid: u16,
    pub topic: &'a [u8],
    /// The MQTT 5 properties, without their length prefix.
    pub properties: &'a [u8],
    pub payload: &'a [u8],
}

/// A parsed MQTT packet that the broker has sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MqttPacket<'a> {
    ConnAck(ConnAck),
    Publish(MqttPublish<'a>),
    PubAck { pkid: u16, reason: u8 },
    PubRec { pkid: u16, reason: u8 },
    PubRel { pkid: u16 },
    PubComp { pkid: u16 },
    SubAck { pkid: u16, codes: &'a [u8] },
    UnsubAck,
    PingResp,
    Disconnect { reason: u8, text: Option<String> },
}

/// An MQTT CONNACK packet: whether the broker accepts the connection, and its limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnAck {
    pub session_present: bool,
    pub reason: u8,
    pub text: Option<String>,
    pub receive_max: Option<u16>,
    pub max_qos: Option<u8>,
    pub retain_available: bool,
    pub max_packet: Option<u32>,
    pub keep_alive: Option<u16>,
    /// Seconds for which the broker keeps the session, if it differs from the request.
    pub session_expiry: Option<u32>,
    pub subscription_ids: bool,
    pub denies_wildcards: bool,
    pub denies_shared_subscriptions: bool,
}

const CUT: MalformedPacket = MalformedPacket("a packet that ends too soon");

/// A reader over the remaining bytes of an MQTT packet.
struct Bytes<'a>(&'a [u8]);

impl<'a> Bytes<'a> {
    #[inline]
    fn take(&mut self, count: usize) -> ParseResult<&'a [u8]> {
        self.0.split_off(..count).ok_or(CUT)
    }

    fn byte(&mut self) -> ParseResult<u8> {
        self.0.try_get_u8().map_err(|_| CUT)
    }

    #[inline]
    fn two(&mut self) -> ParseResult<u16> {
        self.0.try_get_u16().map_err(|_| CUT)
    }

    fn four(&mut self) -> ParseResult<u32> {
        self.0.try_get_u32().map_err(|_| CUT)
    }

    #[inline]
    fn sized(&mut self) -> ParseResult<&'a [u8]> {
        let count = self.two()?;
        self.take(count.into())
    }

    fn variable(&mut self) -> ParseResult<usize> {
        let (value, bytes) = variable(self.0)?.ok_or(CUT)?;
        self.take(bytes)?;
        Ok(value)
    }

    fn properties(&mut self) -> ParseResult<MqttProperties<'a>> {
        let count = self.variable()?;
        Ok(MqttProperties(self.take(count)?))
    }

    fn pkid(&mut self) -> ParseResult<u16> {
        match self.two()? {
            0 => Err(MalformedPacket("packet id 0")),
            pkid => Ok(pkid),
        }
    }
}

/// A reader over encoded MQTT 5 properties.
#[derive(Clone, Copy, Debug)]
pub struct MqttProperties<'a>(pub &'a [u8]);

/// The value of one MQTT 5 property.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MqttPropertyValue<'a> {
    Number(u32),
    Bytes(&'a [u8]),
    Pair(&'a [u8], &'a [u8]),
}

pub mod property {
    pub const MESSAGE_EXPIRY: u8 = 2;
    pub const CONTENT_TYPE: u8 = 3;
    pub const RESPONSE_TOPIC: u8 = 8;
    pub const CORRELATION_DATA: u8 = 9;
    pub const SUBSCRIPTION: u8 = 11;
    pub const SESSION_EXPIRY: u8 = 17;
    pub const SERVER_KEEP_ALIVE: u8 = 19;
    pub const REASON: u8 = 31;
    pub const RECEIVE_MAX: u8 = 33;
    pub const MAX_QOS: u8 = 36;
    pub const RETAIN_AVAILABLE: u8 = 37;
    pub const USER: u8 = 38;
    pub const MAX_PACKET: u8 = 39;
    pub const WILDCARDS: u8 = 40;
    pub const SUBSCRIPTION_IDS: u8 = 41;
    pub const SHARED_SUBSCRIPTIONS: u8 = 42;
}

impl<'a> MqttProperties<'a> {
    /// The next property: its id and value.
    pub fn read(&mut self) -> ParseResult<Option<(u8, MqttPropertyValue<'a>)>> {
        let mut bytes = Bytes(self.0);
        if bytes.0.is_empty() {
            return Ok(None);
        }

        let id = bytes.byte()?;
        let value = match id {
            1 | 23 | 25 | 36 | 37 | 40 | 41 | 42 => MqttPropertyValue::Number(bytes.byte()?.into()),
            19 | 33 | 34 | 35 => MqttPropertyValue::Number(bytes.two()?.into()),
            2 | 17 | 24 | 39 => MqttPropertyValue::Number(bytes.four()?),
            11 => MqttPropertyValue::Number(bytes.variable()? as u32),
            3 | 8 | 9 | 18 | 21 | 22 | 26 | 28 | 31 => MqttPropertyValue::Bytes(bytes.sized()?),
            38 => {
                let name = bytes.sized()?;
                MqttPropertyValue::Pair(name, bytes.sized()?)
            }
            _ => return Err(MalformedPacket("a property that MQTT 5 does not have")),
        };

        self.0 = bytes.0;
        Ok(Some((id, value)))
    }
}

/// Parses the packet of a complete frame.
pub fn read<'a>(version: MqttVersion, frame: FixedHeader, body: &'a [u8]) -> ParseResult<MqttPacket<'a>> {
    let mut bytes = Bytes(body);
    let five = version == MqttVersion::V5;
    Ok(match frame.first >> 4 {
        2 => MqttPacket::ConnAck(connack(&mut bytes, five)?),
        3 => MqttPacket::Publish(publish(version, frame.first, body)?),
        4 => MqttPacket::PubAck { pkid: bytes.pkid()?, reason: reason(&mut bytes)? },
        5 => MqttPacket::PubRec { pkid: bytes.pkid()?, reason: reason(&mut bytes)? },
        6 => MqttPacket::PubRel { pkid: bytes.pkid()? },
        7 => MqttPacket::PubComp { pkid: bytes.pkid()? },
        9 => {
            let pkid = bytes.pkid()?;
            if five {
                bytes.properties()?;
            }
            MqttPacket::SubAck { pkid, codes: bytes.0 }
        }
        11 => MqttPacket::UnsubAck,
        13 => MqttPacket::PingResp,
        14 => {
            let reason = reason(&mut bytes)?;
            let text = if bytes.0.is_empty() { None } else { text_of(bytes.properties()?)? };
            MqttPacket::Disconnect { reason, text }
        }
        _ => return Err(MalformedPacket("a packet type that is not valid from a broker")),
    })
}

/// The reason code. If it is absent, it means success.
fn reason(bytes: &mut Bytes) -> ParseResult<u8> {
    if bytes.0.is_empty() { Ok(0) } else { bytes.byte() }
}

fn text_of(mut properties: MqttProperties) -> ParseResult<Option<String>> {
    while let Some((id, value)) = properties.read()? {
        if let (property::REASON, MqttPropertyValue::Bytes(text)) = (id, value) {
            return Ok(Some(String::from_utf8_lossy(text).into_owned()));
        }
    }
    Ok(None)
}

fn connack(bytes: &mut Bytes, five: bool) -> ParseResult<ConnAck> {
    let session_present = bytes.byte()? & 1 == 1;
    let reason = bytes.byte()?;
    let mut ack =
        ConnAck { session_present, reason, retain_available: true, subscription_ids: five, ..ConnAck::default() };
    if !five || bytes.0.is_empty() {
        return Ok(ack);
    }

    let mut properties = bytes.properties()?;
    while let Some((id, value)) = properties.read()? {
        match (id, value) {
            (property::REASON, MqttPropertyValue::Bytes(text)) => {
                ack.text = Some(String::from_utf8_lossy(text).into_owned())
            }
            (property::RECEIVE_MAX, MqttPropertyValue::Number(most)) => ack.receive_max = Some((most as u16).max(1)),
            (property::MAX_QOS, MqttPropertyValue::Number(qos)) => ack.max_qos = Some(qos as u8),
            (property::RETAIN_AVAILABLE, MqttPropertyValue::Number(yes)) => ack.retain_available = yes == 1,
            (property::MAX_PACKET, MqttPropertyValue::Number(bytes)) => ack.max_packet = Some(bytes),
            (property::SERVER_KEEP_ALIVE, MqttPropertyValue::Number(seconds)) => ack.keep_alive = Some(seconds as u16),
            (property::SESSION_EXPIRY, MqttPropertyValue::Number(seconds)) => ack.session_expiry = Some(seconds),
            (property::SUBSCRIPTION_IDS, MqttPropertyValue::Number(yes)) => ack.subscription_ids = yes == 1,
            (property::WILDCARDS, MqttPropertyValue::Number(yes)) => ack.denies_wildcards = yes == 0,
            (property::SHARED_SUBSCRIPTIONS, MqttPropertyValue::Number(yes)) => {
                ack.denies_shared_subscriptions = yes == 0
            }
            _ => {}
        }
    }
    Ok(ack)
}

/// Parses a PUBLISH. `body` may be truncated within the payload.
#[inline]
pub fn publish(version: MqttVersion, first: u8, body: &[u8]) -> ParseResult<MqttPublish<'_>> {
    let mut bytes = Bytes(body);
    let qos = (first >> 1) & 3;
    let topic = bytes.sized()?;
    if qos == 3 {
        return Err(MalformedPacket("a message with quality of service 3"));
    }
    if topic.is_empty() || std::str::from_utf8(topic).is_err() {
        return Err(MalformedPacket("a message whose topic is empty or not UTF-8"));
    }

    let pkid = if qos == 0 { 0 } else { bytes.pkid()? };
    let properties = if version == MqttVersion::V5 { bytes.properties()?.0 } else { &[] };
    let dup = first & 8 != 0;
    let retain = first & 1 != 0;
    Ok(MqttPublish { dup, qos, retain, pkid, topic, properties, payload: bytes.0 })
}

/// Writes an acknowledgement, which has only a packet id. `kind`: its fixed header.
#[inline]
pub fn ack(kind: AckPacketType, pkid: u16, out: &mut impl Extend<u8>) {
    let [high, low] = pkid.to_be_bytes();
    out.extend([kind as u8, 2, high, low]);
}

/// The type of an MQTT acknowledgement packet. Each value is the packet's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum AckPacketType {
    Puback = 0x40,
    Pubrec = 0x50,
    Pubrel = 0x62,
    Pubcomp = 0x70,
}

pub const PINGREQ: [u8; 2] = [0xc0, 0];

/// Builds a DISCONNECT. The broker keeps the session until it expires, unless `forget` is set, which only MQTT 5 supports.
pub fn disconnect(version: MqttVersion, forget: bool) -> Vec<u8> {
    if !forget || version == MqttVersion::V311 {
        return vec![0xe0, 0];
    }
    // A normal disconnection with five bytes of properties: the session expires now.
    vec![0xe0, 7, 0, 5, property::SESSION_EXPIRY, 0, 0, 0, 0]
}

/// An MQTT CONNECT packet, with which a client opens a connection.
pub struct MqttConnect<'a> {
    pub version: MqttVersion,
    pub client_id: &'a str,
    pub clean_start: bool,
    pub keep_alive_s: u16,
    pub session_expiry_s: u32,
    pub receive_max: u16,
    pub username: Option<&'a str>,
    pub password: Option<&'a str>,
}

fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    debug_assert!(bytes.len() <= 65_535, "the caller checks that an MQTT string has at most 65535 bytes");
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

fn framed(first: u8, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(body.len() + 5);
    out.push(first);
    varint::write(&mut out, body.len() as u64);
    out.extend_from_slice(body);
    out
}

impl MqttConnect<'_> {
    pub fn write(&self) -> Vec<u8> {
        let five = self.version == MqttVersion::V5;
        let mut body = Vec::new();
        put_sized(&mut body, b"MQTT");
        body.push(if five { 5 } else { 4 });

        let flag = |set: bool, flag: u8| if set { flag } else { 0 };
        let flags =
            flag(self.clean_start, 2) | flag(self.password.is_some(), 0x40) | flag(self.username.is_some(), 0x80);
        body.push(flags);
        body.extend_from_slice(&self.keep_alive_s.to_be_bytes());

        if five {
            let mut properties = vec![property::SESSION_EXPIRY];
            properties.extend_from_slice(&self.session_expiry_s.to_be_bytes());
            properties.push(property::RECEIVE_MAX);
            properties.extend_from_slice(&self.receive_max.to_be_bytes());
            varint::write(&mut body, properties.len() as u64);
            body.extend_from_slice(&properties);
        }

        put_sized(&mut body, self.client_id.as_bytes());
        for text in [self.username, self.password].into_iter().flatten() {
            put_sized(&mut body, text.as_bytes());
        }
        framed(0x10, &body)
    }
}

/// Builds a SUBSCRIBE. `id`: the subscription identifier, which the broker sends with every matching message; only in MQTT 5.
pub fn subscribe(version: MqttVersion, pkid: u16, filters: &[String], qos: u8, id: Option<u32>) -> Vec<u8> {
    // Retained messages are sent for new subscriptions only, not after every reconnect.
    build_subscribe(version, pkid, filters, qos, id, 0x10)
}

/// Builds an MQTT 5 SUBSCRIBE that gets the retained messages or not, whether or not the subscription exists.
pub fn subscribe_with_retained(
    pkid: u16,
    filters: &[String],
    qos: u8,
    id: Option<u32>,
    wants_retained: bool,
) -> Vec<u8> {
    build_subscribe(MqttVersion::V5, pkid, filters, qos, id, if wants_retained { 0 } else { 0x20 })
}

fn build_subscribe(
    version: MqttVersion,
    pkid: u16,
    filters: &[String],
    qos: u8,
    id: Option<u32>,
    retain_handling: u8,
) -> Vec<u8> {
    let mut body = pkid.to_be_bytes().to_vec();
    if version == MqttVersion::V5 {
        let mut properties = Vec::new();
        if let Some(id) = id {
            properties.push(property::SUBSCRIPTION);
            varint::write(&mut properties, id as u64);
        }
        varint::write(&mut body, properties.len() as u64);
        body.extend_from_slice(&properties);
    }

    for filter in filters {
        put_sized(&mut body, filter.as_bytes());
        body.push(if version == MqttVersion::V5 { qos | retain_handling } else { qos });
    }
    framed(0x82, &body)
}

/// Writes as many UNSUBSCRIBE packets as the filters need. Their ids begin at `first_pkid`.
pub fn write_unsubscribe(version: MqttVersion, first_pkid: u16, filters: &[String], out: &mut Vec<u8>) {
    for (filters, pkid) in filters.chunks(FILTERS_MAX).zip(first_pkid..=u16::MAX) {
        let mut body = pkid.to_be_bytes().to_vec();
        if version == MqttVersion::V5 {
            body.push(0);
        }
        filters.iter().for_each(|filter| put_sized(&mut body, filter.as_bytes()));
        out.extend_from_slice(&framed(0xa2, &body));
    }
}

/// Writes a PUBLISH. Its `properties` have no length prefix.
pub fn write_publish(version: MqttVersion, publish: &MqttPublish, out: &mut Vec<u8>) {
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    let mut length = Vec::with_capacity(4);
    let mut body = 2 + publish.topic.len() + publish.payload.len() + if publish.qos > 0 { 2 } else { 0 };
    if version == MqttVersion::V5 {
        varint::write(&mut length, publish.properties.len() as u64);
        body += length.len() + publish.properties.len();
    }

    out.push(0x30 | flag(publish.dup, 8) | publish.qos << 1 | flag(publish.retain, 1));
    varint::write(out, body as u64);
    put_sized(out, publish.topic);
    if publish.qos > 0 {
        out.extend_from_slice(&publish.pkid.to_be_bytes());
    }

    out.extend_from_slice(&length);
    if version == MqttVersion::V5 {
        out.extend_from_slice(publish.properties);
    }
    out.extend_from_slice(publish.payload);
}

/// Returns the topic of an encoded PUBLISH if its retain flag is set.
pub fn find_retained_topic(packet: &[u8]) -> Option<&[u8]> {
    let header = FixedHeader::of(packet).ok()?.filter(|header| header.is_publish() && header.first & 1 != 0)?;
    Bytes(&packet[header.head..]).sized().ok()
}

/// Clears the retain flag of an encoded PUBLISH.
pub fn clear_retain_flag(packet: &mut [u8]) {
    packet[0] &= !1;
}

/// The properties of messages from a sink.
pub fn properties(expiry_s: Option<u32>, content_type: Option<&str>, user: &[(String, String)]) -> Vec<u8> {
    let mut out = Vec::new();
    if let Some(seconds) = expiry_s {
        out.push(property::MESSAGE_EXPIRY);
        out.extend_from_slice(&seconds.to_be_bytes());
    }
    if let Some(text) = content_type {
        out.push(property::CONTENT_TYPE);
        put_sized(&mut out, text.as_bytes());
    }

    for (name, value) in user {
        out.push(property::USER);
        put_sized(&mut out, name.as_bytes());
        put_sized(&mut out, value.as_bytes());
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mqtt::reason::{may_pass, meaning};
    use proptest::prelude::*;

    #[test]
    fn messages_come_back_as_they_were_written() {
        for version in [MqttVersion::V5, MqttVersion::V311] {
            let properties = properties(Some(60), Some("application/json"), &[("plant".into(), "a".into())]);
            let sent = MqttPublish {
                dup: true,
                qos: 2,
                retain: true,
                pkid: 513,
                topic: "plants/ä".as_bytes(),
                properties: if version == MqttVersion::V5 { &properties } else { &[] },
                payload: &[7; 200],
            };
            let mut bytes = Vec::new();
            write_publish(version, &sent, &mut bytes);
            let frame = FixedHeader::of(&bytes).unwrap().unwrap();
            assert_eq!(frame.bytes(), bytes.len());
            assert_eq!(read(version, frame, &bytes[frame.head..]), Ok(MqttPacket::Publish(sent)));
            assert!((0..2).all(|end| FixedHeader::of(&bytes[..end]) == Ok(None)));
        }
    }

    #[test]
    fn connack_reports_what_the_broker_allows() {
        let body = [1, 0, 8, 33, 0, 20, 19, 0, 9, 36, 1];
        let frame = FixedHeader { first: 0x20, head: 2, body: body.len() };
        let Ok(MqttPacket::ConnAck(ack)) = read(MqttVersion::V5, frame, &body) else { panic!("a CONNACK") };
        assert_eq!((ack.session_present, ack.reason, ack.receive_max), (true, 0, Some(20)));
        assert_eq!((ack.keep_alive, ack.max_qos, ack.max_packet), (Some(9), Some(1), None));
        assert_eq!((ack.session_expiry, ack.subscription_ids), (None, true));
        let body = [0, 0, 7, 17, 0, 0, 14, 16, 41, 0];
        let frame = FixedHeader { first: 0x20, head: 2, body: body.len() };
        let Ok(MqttPacket::ConnAck(ack)) = read(MqttVersion::V5, frame, &body) else { panic!("a CONNACK") };
        assert_eq!((ack.session_expiry, ack.subscription_ids), (Some(3600), false));
        let frame = FixedHeader { first: 0x20, head: 2, body: 2 };
        let Ok(MqttPacket::ConnAck(ack)) = read(MqttVersion::V311, frame, &[0, 5]) else { panic!("a CONNACK") };
        assert_eq!(
            (ack.session_present, meaning(MqttVersion::V311, ack.reason)),
            (false, "not authorized (0x05)".into())
        );
    }

    #[test]
    fn broker_with_only_3_1_1_gets_a_hint_about_the_option() {
        let frame = FixedHeader { first: 0x20, head: 2, body: 2 };
        let Ok(MqttPacket::ConnAck(ack)) = read(MqttVersion::V5, frame, &[0, 1]) else { panic!("a CONNACK") };
        assert!(meaning(MqttVersion::V5, ack.reason).contains("'protocol.version' = '3.1.1'"));
        assert!(!may_pass(MqttVersion::V5, ack.reason));
    }

    #[test]
    fn session_is_forgotten_by_version_5_only() {
        assert_eq!(disconnect(MqttVersion::V5, true), [0xe0, 7, 0, 5, 17, 0, 0, 0, 0]);
        assert_eq!(disconnect(MqttVersion::V311, true), [0xe0, 0]);
        assert_eq!(disconnect(MqttVersion::V5, false), [0xe0, 0]);
    }

    proptest! {
        #[test]
        fn no_bytes_of_a_broker_make_it_panic(first: u8, body in proptest::collection::vec(any::<u8>(), 0..64), five: bool) {
            let version = if five { MqttVersion::V5 } else { MqttVersion::V311 };
            let frame = FixedHeader { first, head: 2, body: body.len() };
            if let Ok(MqttPacket::Publish(publish)) = read(version, frame, &body) {
                let mut properties = MqttProperties(publish.properties);
                while let Ok(Some(_)) = properties.read() {}
            }
            let _ = FixedHeader::of(&body);
        }
    }
}
