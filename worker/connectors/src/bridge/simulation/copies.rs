//! Simulates several copies of one site's disk that run at the same time and take turns connecting to the parent site.
//! The rows of each copy must be read exactly once.

use super::site::SimulatedBridgeSite;
use crate::bridge::receiver::{self, Action, BridgeReceiver, ReceivedChunk};
use crate::bridge::sender;
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, VecDeque};

struct Turns {
    copies: Vec<SimulatedBridgeSite>,
    receiver: BridgeReceiver,
    epoch: u64,
    session: u64,
    written: u64,
    /// How often each row was read.
    read: BTreeMap<u64, u32>,
}

impl Turns {
    /// Copies the disk of a site that was restarted and has written nothing since.
    fn new(rng: &mut SmallRng, copies: usize) -> Turns {
        let receiver = BridgeReceiver::new(BTreeMap::new(), BridgeGapPolicy::Fail, 1);
        let first = vec![SimulatedBridgeSite::new(7 << 32)];
        let read = BTreeMap::new();
        let mut turns = Turns { copies: first, receiver, epoch: 0, session: 0, written: 0, read };
        turns.write(0, 2);
        turns.connect(0);
        let disk = turns.copies.remove(0);
        turns.copies = std::iter::repeat_with(|| disk.image()).take(copies).collect();
        turns.copies.iter_mut().for_each(|copy| copy.start(rng.random()));
        turns
    }

    fn write(&mut self, at: usize, rows: u64) {
        let site = &mut self.copies[at];
        for row in self.written..self.written + rows {
            site.rows.push(row);
            site.ends.push(site.rows.len() as u64);
        }
        self.written += rows;
        site.synced = site.rows.len() as u64;
        site.completed.push(site.synced);
        site.sender.step(sender::Event::Committed(site.synced));
    }

    /// Connects one copy of the site's disk to the parent, lets it send all its rows, and then breaks its link.
    fn connect(&mut self, at: usize) {
        self.session += 1;
        let session = self.session;
        let site = &mut self.copies[at];
        let mut events = VecDeque::from([sender::Event::Connected { first: site.first }]);

        // Exchange messages for six rounds, because the receiver sends some answers only after two checkpoints.
        for _ in 0..6 {
            let mut answers = Vec::new();
            while let Some(event) = events.pop_front() {
                for action in site.sender.step(event) {
                    match action {
                        sender::Action::SendHello(hello) => {
                            answers.extend(self.receiver.step(receiver::Event::Hello { session, hello }));
                        }
                        sender::Action::PersistIdentity { generation, starts } => {
                            (site.generation, site.starts) = (generation, starts);
                        }
                        sender::Action::Send(first) => {
                            let bytes = Bytes::copy_from_slice(&site.rows[first as usize].to_le_bytes());
                            events.push_back(sender::Event::Sent { end: first + 1, bytes: bytes.len() as u64 });
                            let chunk = ReceivedChunk { first, end: first + 1, bytes };
                            answers.extend(self.receiver.step(receiver::Event::Chunk { session, chunk }));
                        }
                        sender::Action::Release(next) => site.first = site.first.max(next),
                        refused => panic!("copy {at}: {refused:?}"),
                    }
                }
            }

            while let Some((chunk, _, taken)) = self.receiver.take_chunk("a") {
                *self.read.entry(super::rows(&chunk).next().expect("one row")).or_default() += 1;
                answers.push(taken);
            }

            self.epoch += 1;
            self.receiver.step(receiver::Event::Snapshot(Epoch(self.epoch)));
            answers.extend(self.receiver.step(receiver::Event::Completed(Epoch(self.epoch))));
            for answer in answers {
                match answer {
                    Action::Reply { session: of, answer } if of == session => {
                        events.push_back(sender::Event::Answered(answer));
                    }
                    other => panic!("copy {at}: {other:?}"),
                }
            }
        }

        site.sender.step(sender::Event::Disconnected);
        self.receiver.step(receiver::Event::Disconnected { session });
    }
}

#[test]
fn copies_of_a_disk_that_take_turns_are_read_once() {
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let copies = rng.random_range(2..5);
        let mut turns = Turns::new(&mut rng, copies);
        for _ in 0..20 {
            let at = rng.random_range(0..copies);
            turns.write(at, rng.random_range(0..3));
            turns.connect(at);
        }
        (0..copies).for_each(|at| turns.connect(at));
        let expected = (0..turns.written).map(|row| (row, 1)).collect();
        assert_eq!(turns.read, expected, "seed {seed}");
    }
}
