//! Simulates several copies of one site's disk that run at the same time and take turns connecting to the parent site.
//! The rows of each copy must be read exactly once.

use super::SITE_NAME;
use super::site::SimulatedBridgeSite;
use crate::bridge::receiver::{self, Action, BridgeReceiver, ReceivedChunk};
use crate::bridge::sender;
use bytes::Bytes;
use ef_proto::connector::BridgeGapPolicy;
use ef_proto::ids::Epoch;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};

struct AlternatingCopies {
    copies: Vec<SimulatedBridgeSite>,
    receiver: BridgeReceiver,
    epoch: u64,
    session: u64,
    written: u64,
    /// How often each row was read.
    read: BTreeMap<u64, u32>,
}

impl AlternatingCopies {
    /// Copies the disk of a site that was restarted and has written nothing since.
    fn new(rng: &mut SmallRng, copies: usize) -> AlternatingCopies {
        let receiver = BridgeReceiver::new(BTreeMap::new(), BridgeGapPolicy::Fail, 1);
        let first = vec![SimulatedBridgeSite::new(7 << 32)];
        let read = BTreeMap::new();
        let mut turns = AlternatingCopies { copies: first, receiver, epoch: 0, session: 0, written: 0, read };
        turns.write_rows(0, 2);
        turns.connect_and_send_all_rows(0);
        let disk = turns.copies.remove(0);
        turns.copies = std::iter::repeat_with(|| disk.back_up_disk()).take(copies).collect();
        turns.copies.iter_mut().for_each(|copy| copy.start_job(rng.random()));
        turns
    }

    fn write_rows(&mut self, copy_index: usize, rows: u64) {
        let site = &mut self.copies[copy_index];
        for row in self.written..self.written + rows {
            site.rows.push(row);
            site.chunk_ends.push(site.rows.len() as u64);
        }
        self.written += rows;
        site.synced = site.rows.len() as u64;
        site.completed.push(site.synced);
        site.sender.step(sender::Event::Committed(site.synced));
    }

    /// Connects one copy of the site's disk to the parent, lets it send all its rows, and then breaks its link.
    fn connect_and_send_all_rows(&mut self, copy_index: usize) {
        self.session += 1;
        let session = self.session;
        let site = &mut self.copies[copy_index];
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
                        refused => panic!("copy {copy_index}: {refused:?}"),
                    }
                }
            }

            while let Some((chunk, _, flow_control)) = self.receiver.take_chunk(SITE_NAME) {
                *self.read.entry(super::decode_rows(&chunk).next().expect("one row")).or_default() += 1;
                answers.push(flow_control);
            }

            self.epoch += 1;
            self.receiver.step(receiver::Event::Snapshot(Epoch(self.epoch)));
            answers.extend(self.receiver.step(receiver::Event::Completed(Epoch(self.epoch))));
            for answer in answers {
                match answer {
                    Action::Reply { session: answered_session, answer } if answered_session == session => {
                        events.push_back(sender::Event::Answered(answer));
                    }
                    other => panic!("copy {copy_index}: {other:?}"),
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
        let mut turns = AlternatingCopies::new(&mut rng, copies);
        for _ in 0..20 {
            let copy_index = rng.random_range(0..copies);
            turns.write_rows(copy_index, rng.random_range(0..3));
            turns.connect_and_send_all_rows(copy_index);
        }
        (0..copies).for_each(|copy_index| turns.connect_and_send_all_rows(copy_index));
        let expected = (0..turns.written).map(|row| (row, 1)).collect();
        assert_eq!(turns.read, expected, "seed {seed}");
    }
}
