//! Tracks the acknowledgements owed to the broker: which packet ids wait for theirs, and which QoS 2 ids the broker has
//! not released yet. No I/O.
//!
//! An acknowledgement is sent when its record is durable, in the order of receipt, and only on the connection that
//! delivered the message: after a reconnect the broker resends unacknowledged messages, and pending acknowledgements
//! are discarded. (If the broker has lost the session, the same id may denote another message.)
//!
//! A QoS 2 message with an unreleased id, and with the same topic and payload as before, is a duplicate: it is
//! acknowledged again and not recorded. The DUP flag is not reliable here, because a broker that was killed resends the
//! message from its store without it. A different message under such an id is new, which happens when the broker's
//! store was older than this client's state. So that this holds across a crash, the release is recorded too, and is
//! durable before it is answered.
//!
//! [`RecentDeliveries`] recognises the duplicates of QoS 1.
//!
//! When the broker has lost the session, its ids become meaningless. That is recorded, and the client does not
//! subscribe before the record is durable ([`AckTracker::hold`]); otherwise a crash would restore the old ids beside new
//! messages.

use super::log::record::UnreleasedPacketIds;
use super::packet::AckPacketType;
use super::redelivery::RecentDeliveries;
use std::collections::VecDeque;

/// More outstanding acknowledgements than this indicate a broker error: there are only 65535 packet ids.
const OWED_MAX: usize = 200_000;

/// An input of the state machine that tracks MQTT acknowledgements: a change of the connection or the on-disk log, or a PUBREL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Released {
        pkid: u16,
    },
    /// The client is connected. `session`: the broker has kept the session.
    Connected {
        session: bool,
    },
    Disconnected,
    /// All records below this number are durable.
    Durable(u64),
    /// A failed write has lost the log records from `next` on. `outstanding`: the QoS 2 packet ids that awaited their
    /// PUBREL at that point.
    Rewound {
        next: u64,
        outstanding: UnreleasedPacketIds,
    },
}

/// An action requested by the state machine that tracks MQTT acknowledgements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Append the message to the on-disk log under the next record number.
    Record,
    /// The message is a duplicate, and is not recorded again.
    Known,
    RecordRelease(u16),
    RecordSessionLost,
    Send(AckPacketType, u16),
    /// The broker has violated the protocol: close the connection.
    HangUp,
}

/// Tracks the acknowledgements owed to the MQTT broker, and releases each once its message is durable.
#[derive(Debug, Default)]
pub struct AckTracker {
    next: u64,
    outstanding: UnreleasedPacketIds,
    pub recent: RecentDeliveries,
    /// Pending acknowledgements, each with the record that must be durable first.
    owed: VecDeque<(u64, AckPacketType, u16)>,
    /// The log position that must become durable so that the loss of the broker session is recorded. None: no such
    /// record is pending.
    unsettled: Option<u64>,
    /// The log record that marks the broker session as lost could not be written, and must be written again.
    stale: bool,
}

impl AckTracker {
    pub fn new(next: u64, outstanding: UnreleasedPacketIds) -> AckTracker {
        AckTracker { next, outstanding, ..AckTracker::default() }
    }

    /// The number of the next record.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Takes the next number for a record that needs no acknowledgement.
    pub fn reserve_record(&mut self) {
        self.next += 1;
    }

    pub fn outstanding(&self) -> &UnreleasedPacketIds {
        &self.outstanding
    }

    /// Number of acknowledgements that are not sent yet.
    pub fn owed(&self) -> usize {
        self.owed.len()
    }

    /// Whether subscribing has to wait until the loss of the old broker session is durable in the log.
    pub fn hold(&self) -> bool {
        self.unsettled.is_some()
    }

    /// Handles an incoming PUBLISH; separate from `step` because this is the hot path. A QoS 2 duplicate is recognised
    /// by its content hash `fingerprint`, or by the `dup` flag if the earlier message's hash is not known.
    #[inline]
    pub fn publish(&mut self, qos: u8, pkid: u16, dup: bool, fingerprint: u32) -> Action {
        if self.owed.len() >= OWED_MAX {
            return Action::HangUp;
        }
        let before = if qos == 2 { self.outstanding.insert(pkid, fingerprint) } else { None };
        if before.is_some_and(|before| before == fingerprint || (before == 0 && dup)) {
            self.owed.push_back((self.next, AckPacketType::Pubrec, pkid));
            return Action::Known;
        }
        if qos == 1 && self.recent.check_repeat(pkid, fingerprint, dup) {
            self.owe(qos, pkid);
            return Action::Known;
        }

        if qos > 0 {
            self.recent.record_message(self.next, qos, pkid, fingerprint);
        }
        self.next += 1;
        self.owe(qos, pkid);
        Action::Record
    }

    /// Queues the acknowledgement of a message. Also used for a copy that is not stored: the broker may send a message
    /// once for each matching filter.
    #[inline]
    pub fn owe(&mut self, qos: u8, pkid: u16) {
        match qos {
            0 => {}
            1 => {
                self.recent.record_delivery(pkid);
                self.owed.push_back((self.next, AckPacketType::Puback, pkid));
            }
            _ => self.owed.push_back((self.next, AckPacketType::Pubrec, pkid)),
        }
    }

    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Released { pkid } if self.outstanding.remove(&pkid).is_some() => {
                self.next += 1;
                self.owed.push_back((self.next, AckPacketType::Pubcomp, pkid));
                vec![Action::RecordRelease(pkid)]
            }
            // This PUBREL was answered before, but the PUBCOMP was lost.
            Event::Released { pkid } => {
                self.owed.push_back((self.next, AckPacketType::Pubcomp, pkid));
                vec![]
            }
            Event::Connected { session } => {
                let has_ids = !self.outstanding.is_empty() || !self.recent.is_empty();
                let is_unrecorded = std::mem::take(&mut self.stale);
                if is_unrecorded || !session {
                    self.outstanding.clear();
                    self.recent = RecentDeliveries::default();
                }
                if !is_unrecorded && (session || !has_ids) {
                    return vec![];
                }

                self.next += 1;
                self.unsettled = Some(self.next);
                vec![Action::RecordSessionLost]
            }
            Event::Disconnected => {
                self.owed.clear();
                vec![]
            }
            Event::Durable(end) => {
                self.unsettled = self.unsettled.filter(|needs| *needs > end);
                let due = self.owed.iter().take_while(|(needs, ..)| *needs <= end).count();
                let send = |(needs, ack, pkid)| {
                    if ack == AckPacketType::Puback {
                        self.recent.record_acknowledgement(needs);
                    }
                    Action::Send(ack, pkid)
                };
                self.owed.drain(..due).map(send).collect()
            }
            Event::Rewound { next, outstanding } => {
                let stale = self.unsettled.is_some() || self.stale;
                let mut recent = std::mem::take(&mut self.recent);
                recent.forget_from(next);
                *self = AckTracker { stale, recent, ..AckTracker::new(next, outstanding) };
                vec![]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_acknowledged_before_it_is_durable_and_all_in_order() {
        let mut inbox = AckTracker::new(10, UnreleasedPacketIds::new());
        for (qos, pkid) in [(1, 5), (0, 0), (2, 9), (1, 4)] {
            assert_eq!(inbox.publish(qos, pkid, false, 77), Action::Record);
        }
        assert_eq!(inbox.step(Event::Durable(10)), []);
        assert_eq!(inbox.step(Event::Durable(12)), [Action::Send(AckPacketType::Puback, 5)]);
        assert_eq!(
            inbox.step(Event::Durable(14)),
            [Action::Send(AckPacketType::Pubrec, 9), Action::Send(AckPacketType::Puback, 4)]
        );
    }

    #[test]
    fn what_is_owed_from_an_old_connection_is_not_sent_on_a_new_one() {
        let mut inbox = AckTracker::new(0, UnreleasedPacketIds::new());
        inbox.publish(1, 1, false, 77);
        inbox.step(Event::Disconnected);
        inbox.step(Event::Connected { session: false });
        assert_eq!(inbox.step(Event::Durable(1)), []);
    }

    #[test]
    fn qos_2_message_is_recorded_once_until_it_is_released() {
        let mut inbox = AckTracker::new(0, UnreleasedPacketIds::new());
        assert_eq!(inbox.publish(2, 7, false, 77), Action::Record);
        inbox.step(Event::Disconnected);
        inbox.step(Event::Connected { session: true });
        assert_eq!(inbox.publish(2, 7, true, 77), Action::Known);
        assert_eq!(inbox.step(Event::Durable(0)), [], "the record itself is not durable yet");
        assert_eq!(inbox.step(Event::Durable(1)), [Action::Send(AckPacketType::Pubrec, 7)]);
        assert_eq!(inbox.step(Event::Released { pkid: 7 }), [Action::RecordRelease(7)]);
        assert_eq!(inbox.step(Event::Durable(1)), []);
        assert_eq!(inbox.step(Event::Durable(2)), [Action::Send(AckPacketType::Pubcomp, 7)]);
        assert_eq!(inbox.publish(2, 7, true, 77), Action::Record, "another message");
    }

    #[test]
    fn release_that_was_answered_is_answered_again() {
        let mut inbox = AckTracker::new(3, UnreleasedPacketIds::new());
        assert_eq!(inbox.step(Event::Released { pkid: 7 }), []);
        assert_eq!(inbox.step(Event::Durable(3)), [Action::Send(AckPacketType::Pubcomp, 7)]);
    }

    #[test]
    fn broker_that_has_lost_the_session_may_use_the_ids_again() {
        let mut inbox = AckTracker::new(0, UnreleasedPacketIds::from([(7, 77)]));
        assert_eq!(inbox.step(Event::Connected { session: false }), [Action::RecordSessionLost]);
        assert_eq!(inbox.publish(2, 7, false, 77), Action::Record);
        assert_eq!(inbox.next(), 2);
    }

    #[test]
    fn ids_of_a_lost_session_do_not_come_back_with_a_log_that_could_not_be_written() {
        let known = UnreleasedPacketIds::from([(7, 77)]);
        let mut inbox = AckTracker::new(5, known.clone());
        assert_eq!(inbox.step(Event::Connected { session: false }), [Action::RecordSessionLost]);
        assert!(inbox.hold(), "a crash now would bring 7 back");
        inbox.step(Event::Rewound { next: 5, outstanding: known });
        inbox.step(Event::Disconnected);
        // The broker now reports a session, but it is the new one, so the loss of the old session must still be recorded.
        assert_eq!(inbox.step(Event::Connected { session: true }), [Action::RecordSessionLost]);
        inbox.step(Event::Durable(5));
        assert!(inbox.hold());
        inbox.step(Event::Durable(6));
        assert!(!inbox.hold());
        assert_eq!(inbox.publish(2, 7, true, 77), Action::Record);
    }

    #[test]
    fn duplicate_under_an_unreleased_id_is_detected_by_content_not_dup() {
        for dup in [true, false] {
            let mut inbox = AckTracker::new(0, UnreleasedPacketIds::from([(7, 77)]));
            inbox.step(Event::Connected { session: true });
            assert_eq!(
                inbox.publish(2, 7, dup, 77),
                Action::Known,
                "a broker that was killed forgets that it has sent it"
            );
            assert_eq!(inbox.publish(2, 7, dup, 78), Action::Record, "its store was older: the id has another message");
            assert_eq!(inbox.publish(2, 7, dup, 78), Action::Known);
        }
        let mut inbox = AckTracker::new(0, UnreleasedPacketIds::from([(7, 0), (8, 0)]));
        assert_eq!(inbox.publish(2, 7, true, 77), Action::Known, "without a fingerprint, the flag decides");
        assert_eq!(inbox.publish(2, 8, false, 77), Action::Record);
    }

    #[test]
    fn copy_is_acknowledged_and_not_recorded() {
        let mut inbox = AckTracker::new(3, UnreleasedPacketIds::new());
        (0..=2).for_each(|qos| inbox.owe(qos, 5));
        assert_eq!(
            inbox.step(Event::Durable(3)),
            [Action::Send(AckPacketType::Puback, 5), Action::Send(AckPacketType::Pubrec, 5)]
        );
        assert_eq!((inbox.next(), inbox.step(Event::Released { pkid: 5 })), (3, vec![]));
        assert_eq!(inbox.step(Event::Durable(3)), [Action::Send(AckPacketType::Pubcomp, 5)]);
    }

    #[test]
    fn lost_tail_of_the_log_is_not_acknowledged() {
        let mut inbox = AckTracker::new(0, UnreleasedPacketIds::new());
        inbox.publish(2, 7, false, 77);
        inbox.step(Event::Rewound { next: 0, outstanding: UnreleasedPacketIds::new() });
        assert_eq!(inbox.step(Event::Durable(9)), []);
        assert_eq!(inbox.publish(2, 7, true, 77), Action::Record);
    }
}
