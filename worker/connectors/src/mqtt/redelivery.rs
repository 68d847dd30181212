//! Recognises the QoS 1 messages that a broker sends again although they are recorded. No I/O.
//!
//! A repeat has the DUP flag, and the packet id, topic and payload of a recorded message. That is no proof, because an
//! acknowledged id may have gone to an equal new message, which was then lost with the connection. So one of these must hold too:
//!
//! - The recorded message was not acknowledged, so its id was never free.
//! - The broker counts its ids up, as Mosquitto and EMQX do, so an id returns only after 65,534 others. It has shown that by
//!   taking a higher id when a lower one was certainly free: a ping after its acknowledgement had been answered. HiveMQ takes the
//!   lowest free id instead.
//!
//! RabbitMQ numbers the messages of each connection from 1, also those that it sends again. So if a connection begins with id 1,
//! and the broker has not declared QoS 2, which needs lasting ids, only an unbroken series of unacknowledged messages counts.

use super::log::record::{IngestRecord, IngestRecordKind, fingerprint};
use std::collections::VecDeque;
use std::ops::Range;

/// An id counts as higher than another if it follows within this distance, which may span the wrap-around.
const ID_DISTANCE_MAX: u16 = u16::MAX / 2;

/// With this many acknowledged messages, a ping confirms the acknowledgements, so that the messages can be forgotten.
const UNCONFIRMED_MAX: usize = 1_024;

/// What is known about how the broker chooses packet ids. All but the last are the steps of the proof that it counts them up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum IdAllocation {
    #[default]
    Unknown,
    Acknowledged,
    Pinged,
    Freed,
    Counted,
    /// An id on this connection was not higher than the one before.
    Reused,
}

#[derive(Clone, Copy, Debug)]
struct Delivery {
    number: u64,
    fingerprint: u32,
    pkid: u16,
}

/// The recorded QoS 1 messages of a session that the broker may still consider in flight.
#[derive(Clone, Debug, Default)]
pub struct RecentDeliveries {
    deliveries: VecDeque<Delivery>,
    allocation: IdAllocation,
    /// The id of the last recorded message with QoS 1 or 2. 0: there is none.
    last_pkid: u16,
    /// The records below this number may have been acknowledged.
    acknowledged_end: u64,
    /// The records of earlier connections that were not acknowledged there, and that this one has not repeated yet.
    unacknowledged: Range<u64>,
    /// The same for those that may have been acknowledged.
    uncertain: Range<u64>,
    may_renumber: bool,
    /// Whether this connection has delivered a new message.
    has_new_message: bool,
    has_delivery: bool,
    /// The records below this number were acknowledged before the unanswered ping.
    pinged_end: u64,
}

impl RecentDeliveries {
    /// Restores the result of [`Self::encode`]. `next`: the number of the next record.
    pub fn decode(pairs: &[u32], next: u64) -> RecentDeliveries {
        let mut recent = RecentDeliveries::default();
        for [pkid, fingerprint] in pairs.as_chunks().0 {
            recent.record_message(next.saturating_sub(1), 1, *pkid as u16, *fingerprint);
            recent.allocation = IdAllocation::Counted;
        }
        recent.acknowledged_end = next;
        recent
    }

    /// The ids and fingerprints by which repeats can be recognised after a restart.
    pub fn encode(&self) -> Vec<u32> {
        let mut pairs = Vec::new();
        for delivery in self.deliveries.iter().filter(|_| self.are_ids_counted()) {
            pairs.extend_from_slice(&[delivery.pkid.into(), delivery.fingerprint]);
        }
        pairs
    }

    /// Learns from a record of an earlier run, which may have acknowledged it.
    pub fn replay_record(&mut self, number: u64, record: &IngestRecord) {
        self.acknowledged_end = number + 1;
        match record.kind {
            IngestRecordKind::Message if record.qos > 0 => {
                self.record_message(number, record.qos, record.pkid, fingerprint(record.topic, record.payload));
                self.allocation = if record.has_counted_id { IdAllocation::Counted } else { IdAllocation::Unknown };
            }
            IngestRecordKind::SessionLost => *self = RecentDeliveries::default(),
            IngestRecordKind::Message | IngestRecordKind::Released | IngestRecordKind::Gap(_) => {}
        }
    }

    pub fn is_empty(&self) -> bool {
        self.deliveries.is_empty()
    }

    pub fn are_ids_counted(&self) -> bool {
        self.allocation == IdAllocation::Counted
    }

    /// `next`: the number of the next record.
    pub fn begin_connection(&mut self, next: u64, declares_qos_2: bool) {
        if !self.are_ids_counted() {
            self.allocation = IdAllocation::Unknown;
        }
        self.unacknowledged = self.acknowledged_end..next;
        self.uncertain = 0..if self.are_ids_counted() { self.acknowledged_end } else { 0 };
        self.may_renumber = !declares_qos_2;
        self.has_new_message = false;
        self.has_delivery = false;
        self.pinged_end = 0;
    }

    /// Notes the id of any QoS 1 message, also of one that is skipped.
    #[inline]
    pub fn record_delivery(&mut self, pkid: u16) {
        if !std::mem::replace(&mut self.has_delivery, true) {
            self.may_renumber &= pkid == 1;
        }
    }

    /// Whether a QoS 1 message is certainly recorded already.
    #[inline]
    pub fn check_repeat(&mut self, pkid: u16, fingerprint: u32, dup: bool) -> bool {
        self.record_delivery(pkid);
        let is_repeat = dup && self.find_original(pkid, fingerprint);
        if !is_repeat && self.may_renumber && !self.has_new_message {
            self.deliveries.clear();
        }
        is_repeat
    }

    /// Messages are sent again in their order, and before any new one.
    fn find_original(&mut self, pkid: u16, fingerprint: u32) -> bool {
        let first = match self.may_renumber || self.has_new_message || self.uncertain.is_empty() {
            true => self.unacknowledged.start,
            false => self.uncertain.start,
        };
        let skipped = self.deliveries.partition_point(|delivery| delivery.number < first);
        let mut candidates = self.deliveries.iter().skip(skipped).take(if self.may_renumber { 1 } else { usize::MAX });
        let Some(original) = candidates.find(|it| it.pkid == pkid && it.fingerprint == fingerprint) else {
            return false;
        };

        // Some brokers repeat a message on the same connection, if its acknowledgement is late.
        if original.number >= self.unacknowledged.end {
            return original.number >= self.acknowledged_end;
        }
        self.uncertain.start = original.number;
        self.unacknowledged.start = self.unacknowledged.start.max(original.number + 1);
        true
    }

    /// Notes that a new message with QoS 1 or 2 has this record number.
    #[inline]
    pub fn record_message(&mut self, number: u64, qos: u8, pkid: u16, fingerprint: u32) {
        let is_higher = |than: u16| (1..=ID_DISTANCE_MAX).contains(&pkid.wrapping_sub(than));
        if self.last_pkid != 0 && !is_higher(self.last_pkid) {
            // The first message may be an unrecognised repeat, which shows nothing about new ids.
            self.allocation = if self.has_new_message { IdAllocation::Reused } else { IdAllocation::Unknown };
            self.forget_before(self.acknowledged_end);
        } else if self.allocation == IdAllocation::Freed {
            self.allocation = IdAllocation::Counted;
        }

        while self.deliveries.front().is_some_and(|oldest| self.are_ids_counted() && !is_higher(oldest.pkid))
            || self.deliveries.len() > usize::from(ID_DISTANCE_MAX)
        {
            self.deliveries.pop_front();
        }

        self.last_pkid = pkid;
        self.has_new_message = true;
        if qos == 1 {
            self.deliveries.push_back(Delivery { number, fingerprint, pkid });
        }
    }

    /// Notes a PUBACK that has waited for the records below `end`.
    pub fn record_acknowledgement(&mut self, end: u64) {
        self.acknowledged_end = self.acknowledged_end.max(end);
        if self.allocation == IdAllocation::Unknown && self.deliveries.front().is_some_and(|it| it.number < end) {
            self.allocation = IdAllocation::Acknowledged;
        }
    }

    /// The records below this number need no further acknowledgement. That holds for those of earlier connections once
    /// a new message is acknowledged.
    fn find_answered_end(&self) -> u64 {
        if self.has_new_message && self.acknowledged_end > self.unacknowledged.end { self.acknowledged_end } else { 0 }
    }

    pub fn wants_ping(&self) -> bool {
        self.allocation == IdAllocation::Acknowledged
            || self.deliveries.get(UNCONFIRMED_MAX).is_some_and(|it| it.number < self.find_answered_end())
    }

    pub fn record_ping(&mut self) {
        self.pinged_end = self.find_answered_end();
        if self.allocation == IdAllocation::Acknowledged {
            self.allocation = IdAllocation::Pinged;
        }
    }

    pub fn record_ping_response(&mut self) {
        self.forget_before(self.pinged_end);
        if self.allocation == IdAllocation::Pinged {
            self.allocation = IdAllocation::Freed;
        }
    }

    pub fn forget_before(&mut self, number: u64) {
        while self.deliveries.pop_front_if(|oldest| oldest.number < number).is_some() {}
    }

    /// Forgets the records that a failed write has lost.
    pub fn forget_from(&mut self, number: u64) {
        self.deliveries.truncate(self.deliveries.partition_point(|delivery| delivery.number < number));
    }
}

#[cfg(test)]
mod tests;
