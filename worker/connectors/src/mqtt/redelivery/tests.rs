//! Tests against models of brokers that choose packet ids in different ways. All messages are equal, which is the hardest case.

use super::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq)]
enum BrokerKind {
    Counting,
    LowestFree,
    Renumbering,
}

enum Packet {
    Publish { pkid: u16, dup: bool, message: u32 },
    Puback(u16),
    Ping,
}

/// A broker, a link and a client, each of which advances at random.
struct Session {
    kind: BrokerKind,
    last_pkid: u16,
    published: u32,
    in_flight: Vec<(u16, u32)>,
    to_client: VecDeque<Packet>,
    to_broker: VecDeque<Packet>,
    recent: RecentDeliveries,
    is_pinging: bool,
    owed: VecDeque<(u64, u16)>,
    /// The id of each record, whether ids were known to be counted, and its message.
    log: Vec<(u16, bool, u32)>,
    recorded: BTreeSet<u32>,
    recognised: usize,
}

impl Session {
    fn new(kind: BrokerKind, last_pkid: u16) -> Session {
        let mut session = Session {
            kind,
            last_pkid,
            published: 0,
            in_flight: Vec::new(),
            to_client: VecDeque::new(),
            to_broker: VecDeque::new(),
            recent: RecentDeliveries::default(),
            is_pinging: false,
            owed: VecDeque::new(),
            log: Vec::new(),
            recorded: BTreeSet::new(),
            recognised: 0,
        };
        session.reconnect();
        session
    }

    fn publish(&mut self) {
        self.last_pkid = match self.kind {
            BrokerKind::LowestFree => (1..).find(|id| self.in_flight.iter().all(|(used, _)| used != id)).unwrap(),
            _ => self.last_pkid.checked_add(1).unwrap_or(1),
        };
        self.published += 1;
        self.in_flight.push((self.last_pkid, self.published));
        self.to_client.push_back(Packet::Publish { pkid: self.last_pkid, dup: false, message: self.published });
    }

    fn step_broker(&mut self) {
        match self.to_broker.pop_front() {
            Some(Packet::Puback(pkid)) => self.in_flight.retain(|(used, _)| *used != pkid),
            Some(ping) => self.to_client.push_back(ping),
            None => {}
        }
    }

    fn step_client(&mut self) {
        match self.to_client.pop_front() {
            Some(Packet::Publish { pkid, dup, message }) => {
                if self.recent.check_repeat(pkid, fingerprint(b"", b""), dup) {
                    assert!(self.recorded.contains(&message), "{:?}: new message {message} is dropped", self.kind);
                    self.recognised += 1;
                } else {
                    self.recent.record_message(self.log.len() as u64, 1, pkid, fingerprint(b"", b""));
                    self.log.push((pkid, self.recent.are_ids_counted(), message));
                    self.recorded.insert(message);
                }
                self.owed.push_back((self.log.len() as u64, pkid));
            }
            Some(_) => {
                self.is_pinging = false;
                self.recent.record_ping_response();
            }
            None => {}
        }
    }

    fn acknowledge(&mut self) {
        if let Some((end, pkid)) = self.owed.pop_front() {
            self.recent.record_acknowledgement(end);
            self.to_broker.push_back(Packet::Puback(pkid));
        }
        if self.recent.wants_ping() && !std::mem::replace(&mut self.is_pinging, true) {
            self.recent.record_ping();
            self.to_broker.push_back(Packet::Ping);
        }
    }

    fn reconnect(&mut self) {
        if self.kind == BrokerKind::Renumbering {
            self.in_flight.iter_mut().zip(1..).for_each(|((pkid, _), new)| *pkid = new);
            self.last_pkid = self.in_flight.len() as u16;
        }

        self.to_client =
            self.in_flight.iter().map(|&(pkid, message)| Packet::Publish { pkid, dup: true, message }).collect();
        self.to_broker.clear();
        self.owed.clear();
        self.is_pinging = false;
        self.recent.begin_connection(self.log.len() as u64, self.kind != BrokerKind::Renumbering);
    }

    fn restart(&mut self) {
        self.recent = RecentDeliveries::default();
        for (number, &(pkid, has_counted_id, _)) in (0..).zip(&self.log) {
            let message = IngestRecord::change(IngestRecordKind::Message, pkid, 0);
            self.recent.replay_record(number, &IngestRecord { qos: 1, has_counted_id, ..message });
        }
        self.reconnect();
    }

    fn exchange_message(&mut self) {
        self.publish();
        self.step_client();
        self.acknowledge();
        self.step_broker();
        self.step_broker();
        self.step_client();
    }

    fn run_with_faults(&mut self, seed: u64) {
        let mut rng = SmallRng::seed_from_u64(seed);
        let window = rng.random_range(1..20);
        for _ in 0..1_500 {
            match rng.random_range(0..100) {
                0 => self.restart(),
                1..3 => self.reconnect(),
                3..20 if self.in_flight.len() < window => self.publish(),
                3..48 => self.step_client(),
                48..74 => self.acknowledge(),
                _ => self.step_broker(),
            }
        }
    }
}

#[test]
fn equal_new_message_is_never_dropped_however_ids_are_reused() {
    for kind in [BrokerKind::Counting, BrokerKind::LowestFree, BrokerKind::Renumbering] {
        let mut recognised = 0;
        for seed in 0..300 {
            let mut session = Session::new(kind, 0);
            session.run_with_faults(seed);
            recognised += session.recognised;
        }
        assert!(recognised > 0, "{kind:?}: unacknowledged messages are recognised with any broker");
    }
}

#[test]
fn counting_broker_repeats_nothing_after_its_second_message() {
    for seed in 0..300 {
        // The ids wrap around during the run.
        let mut session = Session::new(BrokerKind::Counting, u16::MAX - 50);
        session.exchange_message();
        session.exchange_message();
        session.run_with_faults(seed);
        assert_eq!(session.log.len(), session.recorded.len(), "seed {seed}");
    }
}

#[test]
fn other_content_or_no_dup_flag_is_a_new_message() {
    let mut recent = RecentDeliveries::decode(&[5, 77], 1);
    recent.begin_connection(1, true);
    assert!(
        !recent.check_repeat(5, 78, true) && !recent.check_repeat(5, 77, false) && !recent.check_repeat(6, 77, true)
    );
    assert!(recent.check_repeat(5, 77, true));
}

#[test]
fn confirmed_messages_are_forgotten() {
    let mut session = Session::new(BrokerKind::Counting, 0);
    (0..5 * UNCONFIRMED_MAX).for_each(|_| session.exchange_message());
    assert!(session.recent.deliveries.len() <= UNCONFIRMED_MAX);
}
