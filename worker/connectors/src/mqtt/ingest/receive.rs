//! Handles the packets that a source's connection reads: new messages are recorded, and all other packets are responses
//! to requests.

use super::{CHUNK_BYTES, CUT_BYTES, Connection, RETAINED_ID};
use crate::mqtt::inbox::{Action, Event};
use crate::mqtt::link::{MqttConnectionError, READ_BYTES};
use crate::mqtt::log::record::{IngestChunk, IngestRecord, IngestRecordKind, fingerprint};
use crate::mqtt::options::find_first_match;
use crate::mqtt::packet::{
    self, FRONT_BYTES, FixedHeader, MqttPacket, MqttProperties, MqttPropertyValue, MqttPublish, PACKET_BYTES, property,
};
use crate::mqtt::reason;
use crate::mqtt::retained::find_subscription_id;
use bytes::{Buf, BytesMut};
use ef_proto::features::CLUSTER;
use std::sync::atomic::Ordering;

impl Connection {
    /// Handles all complete packets of the input, as long as there is space for them.
    pub(super) fn parse(&mut self, input: &mut BytesMut) -> std::result::Result<(), MqttConnectionError> {
        let version = self.dialler.connection.version;
        let now_ms = self.now_ms();
        let mut at = 0;
        let ring_has_space = self.is_open();

        let result = loop {
            let skipped = self.skip.min(input.len() - at);
            at += skipped;
            self.skip -= skipped;
            if self.skip > 0 || !ring_has_space || self.chunk.len() >= CHUNK_BYTES {
                break Ok(());
            }

            let rest = &input[at..];
            let frame = match FixedHeader::of(rest) {
                Ok(Some(frame)) => frame,
                Ok(None) => break Ok(()),
                Err(malformed) => break Err(malformed.into()),
            };
            let oversize = frame.body > PACKET_BYTES;
            let needed = if oversize { FRONT_BYTES } else { frame.bytes() };
            if oversize && !frame.is_publish() {
                break Err(MqttConnectionError::Passing(format!(
                    "the broker sent a packet of {} bytes, which is too large",
                    frame.body
                )));
            }

            if rest.len() < needed {
                break Ok(());
            }

            let body = &rest[frame.head..needed];
            let taken = if frame.is_publish() {
                packet::publish(version, frame.first, body).map_err(MqttConnectionError::from).and_then(
                    |mut publish| {
                        if oversize {
                            publish.payload = &publish.payload[..publish.payload.len().min(CUT_BYTES)];
                            self.warn_oversize(&publish, frame.body);
                        }
                        self.publish(&publish, oversize, now_ms)
                    },
                )
            } else {
                packet::read(version, frame, body)
                    .map_err(MqttConnectionError::from)
                    .and_then(|packet| self.control(packet, now_ms))
            };

            if let Err(link_error) = taken {
                break Err(link_error);
            }
            self.skip = frame.bytes();
        };

        input.advance(at);
        if input.is_empty() && input.capacity() > 8 * READ_BYTES {
            *input = BytesMut::with_capacity(READ_BYTES);
        }
        result
    }

    #[inline]
    fn publish(
        &mut self,
        publish: &MqttPublish,
        cut: bool,
        received_ms: i64,
    ) -> std::result::Result<(), MqttConnectionError> {
        if CLUSTER && publish.retain {
            self.update_retained_request(|request| {
                if find_subscription_id(publish.properties) == Some(request.id) {
                    request.received_count += 1;
                    request.end = self.inbox.next() + 1;
                }
            });
        }

        // A broker sets the retain flag only on the messages that it sends in response to a SUBSCRIBE.
        self.backlog.record_packet(publish.qos > 0 && !publish.retain);
        let is_retained_copy = publish.retain && (self.subscription.skips_retained || self.pending.repeats_retained);
        if is_retained_copy || (!self.filter_ids.is_empty() && self.is_copy(publish)) {
            self.inbox.owe(publish.qos, publish.pkid);
            return Ok(());
        }

        let content = if publish.qos > 0 { fingerprint(publish.topic, publish.payload) } else { 0 };
        match self.inbox.publish(publish.qos, publish.pkid, publish.dup, content) {
            Action::Record => {}
            Action::HangUp => {
                return Err(MqttConnectionError::Passing(
                    "the broker sends without waiting for acknowledgements".into(),
                ));
            }
            _ => {
                self.shared.repeats.fetch_add(1, Ordering::Relaxed);
                return Ok(());
            }
        }

        self.qos0 += u64::from(publish.qos == 0);
        let MqttPublish { dup, qos, retain, pkid, topic, properties, payload } = *publish;
        let kind = IngestRecordKind::Message;
        let has_counted_id = self.inbox.recent.are_ids_counted();
        self.append(&IngestRecord {
            kind,
            qos,
            retain,
            dup,
            cut,
            has_counted_id,
            pkid,
            received_ms,
            topic,
            properties,
            payload,
        });
        Ok(())
    }

    /// Whether the broker has sent the message for a filter other than the first one that matches its topic. Another
    /// copy then arrives for that first filter.
    fn is_copy(&self, publish: &MqttPublish) -> bool {
        let table = self.subscription.overlapping.as_ref();
        let first = table.and_then(|table| find_first_match(table, std::str::from_utf8(publish.topic).ok()?));
        let Some(first) = first.and_then(|at| self.filter_ids.get(at)) else { return false };
        let mut properties = MqttProperties(publish.properties);
        let mut of_others = false;

        while let Ok(Some((id, value))) = properties.read() {
            if let (property::SUBSCRIPTION, MqttPropertyValue::Number(of)) = (id, value) {
                if of == *first {
                    return false;
                }
                of_others |= self.filter_ids.contains(&of);
            }
        }
        of_others
    }

    fn control(&mut self, packet: MqttPacket, now_ms: i64) -> std::result::Result<(), MqttConnectionError> {
        let version = self.dialler.connection.version;
        if !matches!(packet, MqttPacket::PingResp) {
            self.backlog.record_packet(false);
        }

        match packet {
            MqttPacket::PubRel { pkid } => {
                for action in self.inbox.step(Event::Released { pkid }) {
                    self.record_change(&action, now_ms);
                }
                Ok(())
            }
            MqttPacket::SubAck { pkid: RETAINED_ID, codes } if CLUSTER => {
                self.awaits_retained_suback = false;
                self.update_retained_request(|request| {
                    request.is_granted = request.is_sent && codes.iter().all(|code| *code < 0x80)
                });
                Ok(())
            }
            MqttPacket::SubAck { pkid, codes } => self.handle_suback(pkid, codes),
            MqttPacket::UnsubAck => {
                self.shared.unsubscribed.set(true);
                Ok(())
            }
            MqttPacket::PingResp => self.handle_ping_response(now_ms),
            MqttPacket::Disconnect { reason, text } => {
                let mut words =
                    format!("{}: disconnected by the broker: {}", self.place(), reason::meaning(version, reason));
                if let Some(text) = text {
                    words += &format!(", `{text}`");
                }

                if reason == 0x8e {
                    words += &format!(
                        "; another client uses the id `{}`: is this job running twice, or is the same \
                         'client.id' used twice?",
                        self.dialler.client_id
                    );
                }

                Err(if reason::stays_refused(reason) {
                    MqttConnectionError::Lasting(words)
                } else {
                    MqttConnectionError::Passing(words)
                })
            }
            other => {
                Err(MqttConnectionError::Passing(format!("the broker sent {other:?} to a client that only receives")))
            }
        }
    }

    pub(super) fn record_change(&mut self, action: &Action, now_ms: i64) {
        match action {
            Action::RecordRelease(pkid) => {
                self.append(&IngestRecord::change(IngestRecordKind::Released, *pkid, now_ms))
            }
            Action::RecordSessionLost => self.append(&IngestRecord::change(IngestRecordKind::SessionLost, 0, now_ms)),
            _ => {}
        }
    }

    pub(super) fn append(&mut self, record: &IngestRecord) {
        if self.chunk.is_empty() {
            self.chunk = IngestChunk::new(self.chunk.first(), self.capacity);
        }
        if let Some(group) = &mut self.group {
            group.record_arrival(record.received_ms);
        }
        let number = self.chunk.push(record);
        assert_eq!(
            number + 1,
            self.inbox.next(),
            "the acknowledgement tracker and the log must give a message the same number"
        );
    }

    fn warn_oversize(&self, publish: &MqttPublish, bytes: usize) {
        let topic = String::from_utf8_lossy(publish.topic);
        tracing::warn!(
            "{}: a message of {bytes} bytes on `{topic}` is too long; only its beginning is kept",
            self.name
        );
    }
}
