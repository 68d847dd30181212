//! Checks the ingest log and its acknowledgements against a naive broker, on a disk that loses or tears unsynced data
//! and fails. Every acknowledged message must survive any crash, and with deduplication keys none may appear twice.
//!
//! Negative control: acknowledging when a chunk is handed over, before the sync, must be caught.

use super::super::dedup::MqttDeduplicator;
use super::super::inbox::{AckTracker, Action, Event};
use super::super::packet::AckPacketType;
use super::super::shared::SharedSlotState;
use super::super::writer::{IngestLogWriter, LogWriterReport, LogWriterRequest};
use super::record::{IngestChunk, IngestRecord, IngestRecordKind, UnreleasedPacketIds, fingerprint, record};
use super::{IngestAppendResult, IngestLog};
use crate::disk_budget::DiskBudget;
use crate::journal::CHUNK_HEAD;
use crate::journal::sim::SimDisk;
use crate::metrics::StallReporter;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeSet, VecDeque};

/// One message at the broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Sent {
    id: u32,
    pkid: u16,
    qos: u8,
    /// QoS 2: the client has sent its PUBREC, so only the PUBREL is resent.
    received: bool,
    /// The message was sent before.
    dup: bool,
}

/// A model broker that sends messages 0, 1, 2…, at most [`WINDOW`] at once, and resends unacknowledged ones.
struct Broker {
    sent: VecDeque<Sent>,
    next: u32,
    last_id: u16,
}

const WINDOW: usize = 12;

impl Broker {
    fn new_message(&mut self, random: &mut SmallRng) -> Option<Sent> {
        if self.sent.len() >= WINDOW {
            return None;
        }
        let used = |id: u16| self.sent.iter().any(|sent| sent.pkid == id);
        self.last_id = (1..=40).map(|step| (self.last_id + step - 1) % 20 + 1).find(|id| !used(*id))?;
        let qos = random.random_range(1..=2);
        let sent = Sent { id: self.next, pkid: self.last_id, qos, received: false, dup: false };
        self.next += 1;
        self.sent.push_back(Sent { dup: true, ..sent });
        Some(sent)
    }

    /// Handles an acknowledgement. Returns the packet id to release, if any.
    fn acknowledged(&mut self, ack: AckPacketType, pkid: u16) -> Option<u16> {
        let at = self.sent.iter().position(|sent| sent.pkid == pkid);
        let at = at.unwrap_or_else(|| panic!("{ack:?} of {pkid}, which is not under way"));
        match (ack, self.sent[at].qos) {
            (AckPacketType::Puback, 1) => drop(self.sent.remove(at)),
            (AckPacketType::Pubrec, 2) => {
                self.sent[at].received = true;
                return Some(pkid);
            }
            (AckPacketType::Pubcomp, 2) => drop(self.sent.remove(at)),
            other => panic!("{other:?} of {pkid}"),
        }
        None
    }
}

struct World {
    random: SmallRng,
    disk: SimDisk,
    log: Option<IngestLog<SimDisk>>,
    inbox: AckTracker,
    chunk: IngestChunk,
    broker: Broker,
    /// Packets in flight to the client.
    wire: VecDeque<Result<Sent, u16>>,
    /// Messages whose acknowledgement the broker has received. They must never be lost.
    safe: BTreeSet<u32>,
    /// Messages that were read from the log before their files were deleted.
    read: Vec<(u32, u8)>,
    too_early: bool,
}

impl World {
    fn new(seed: u64, too_early: bool) -> World {
        let mut world = World {
            random: SmallRng::seed_from_u64(seed),
            disk: SimDisk::default(),
            log: None,
            inbox: AckTracker::default(),
            chunk: IngestChunk::new(0, 0),
            broker: Broker { sent: VecDeque::new(), next: 0, last_id: 0 },
            wire: VecDeque::new(),
            safe: BTreeSet::new(),
            read: Vec::new(),
            too_early,
        };
        world.start();
        world
    }

    fn start(&mut self) {
        let (log, _) =
            IngestLog::open(self.disk.clone(), 9, 1_u64 << 30).expect("a crash damages nothing that was synced");
        self.inbox = AckTracker::new(log.journal.next_record(), log.outstanding().clone());
        self.chunk = IngestChunk::new(log.journal.next_record(), 0);
        self.log = Some(log);
        self.connect();
    }

    fn connect(&mut self) {
        self.inbox.step(Event::Disconnected);
        self.inbox.step(Event::Connected { session: true });
        let again = self.broker.sent.iter().map(|sent| if sent.received { Err(sent.pkid) } else { Ok(*sent) });
        self.wire = again.collect();
    }

    fn receive(&mut self) {
        match self.wire.pop_front() {
            None => {}
            Some(Ok(sent)) => {
                let payload = sent.id.to_le_bytes();
                let message = IngestRecord {
                    qos: sent.qos,
                    topic: b"t",
                    payload: &payload,
                    ..IngestRecord::change(IngestRecordKind::Message, sent.pkid, i64::from(sent.id))
                };
                let known = fingerprint(message.topic, message.payload);
                if self.inbox.publish(sent.qos, sent.pkid, sent.dup, known) == Action::Record {
                    self.chunk.push(&message);
                }
            }
            Some(Err(pkid)) => {
                for action in self.inbox.step(Event::Released { pkid }) {
                    assert_eq!(action, Action::RecordRelease(pkid));
                    self.chunk.push(&IngestRecord::change(IngestRecordKind::Released, pkid, 0));
                }
            }
        }
        if self.too_early {
            self.acknowledge(self.chunk.end());
        }
    }

    fn acknowledge(&mut self, end: u64) {
        for action in self.inbox.step(Event::Durable(end)) {
            let Action::Send(ack, pkid) = action else { panic!("{action:?}") };
            // Some acknowledgements never arrive.
            if self.random.random_bool(0.1) {
                self.connect();
                return;
            }
            let sent = self.broker.sent.iter().find(|sent| sent.pkid == pkid).map(|sent| sent.id);
            self.safe.extend(sent);
            if let Some(release) = self.broker.acknowledged(ack, pkid) {
                self.wire.push_back(Err(release));
            }
        }
    }

    fn write(&mut self) {
        if self.chunk.is_empty() {
            if !self.too_early {
                self.acknowledge(self.chunk.end());
            }
            return;
        }
        let chunk = std::mem::replace(&mut self.chunk, IngestChunk::new(0, 0)).seal();
        let log = self.log.as_mut().expect("it is open");
        match log.append(&chunk, self.inbox.outstanding()) {
            IngestAppendResult::Durable(end) => {
                self.chunk = IngestChunk::new(end, 0);
                self.acknowledge(end);
            }
            IngestAppendResult::Failed(next, _) => {
                let outstanding = log.outstanding().clone();
                self.inbox.step(Event::Rewound { next, outstanding });
                self.chunk = IngestChunk::new(next, 0);
                self.connect();
            }
            IngestAppendResult::Full => panic!("there is room"),
        }
    }

    /// All messages of the log, in order.
    fn records(&self) -> Vec<(u32, u8)> {
        let log = self.log.as_ref().expect("it is open");
        let mut found = Vec::new();
        for chunk in self.disk.chunks(log.journal.next_record()).expect("they are whole") {
            let mut at = CHUNK_HEAD;
            while let Some((record, behind)) = record(&chunk, at) {
                if record.kind == IngestRecordKind::Message {
                    found.push((u32::from_le_bytes(record.payload.try_into().unwrap()), record.qos));
                }
                at = behind;
            }
        }
        found
    }

    /// Simulates a checkpoint that has read the log up to a random record.
    fn raise_floor(&mut self) {
        let records = self.records();
        let log = self.log.as_mut().expect("it is open");
        let floor = self.random.random_range(log.journal.first_record()..=log.journal.next_record());
        log.journal.delete_before(floor).expect("files can be deleted");
        let stay = self.records().len();
        self.read.extend_from_slice(&records[..records.len() - stay]);
    }

    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            match self.random.random_range(0..1000) {
                0..350 => {
                    let new = self.broker.new_message(&mut self.random);
                    self.wire.extend(new.map(Ok));
                }
                350..700 => self.receive(),
                700..940 => self.write(),
                940..950 => self.connect(),
                950..960 => self.raise_floor(),
                960..980 => self.disk.fail_next(true),
                _ => {
                    self.log = None;
                    self.disk.crash(&mut self.random);
                    self.start();
                }
            }
        }
        self.disk.fail_next(false);
        // No more faults: everything is delivered.
        self.log = None;
        self.disk.crash(&mut self.random);
        self.start();
        for _ in 0..50 {
            (0..100).for_each(|_| self.receive());
            self.write();
        }
    }

    fn check(&self) -> Result<(), String> {
        let records = [&self.read[..], &self.records()].concat();
        let ids: BTreeSet<u32> = records.iter().map(|(id, _)| *id).collect();
        if let Some(lost) = self.safe.difference(&ids).next() {
            return Err(format!("message {lost} was acknowledged and is lost"));
        }
        if !self.broker.sent.is_empty() {
            return Err(format!("{:?} never get through", self.broker.sent));
        }
        // Without deduplication keys, QoS 2 messages appear once and QoS 1 messages at least once. With such keys, all
        // appear once.
        let mut dedup = MqttDeduplicator::new(WINDOW as u16, 0, 0);
        let mut once = BTreeSet::new();
        let mut twos = BTreeSet::new();
        for (number, (id, qos)) in records.iter().enumerate() {
            if *qos == 2 && !twos.insert(id) {
                return Err(format!("message {id} of QoS 2 is there twice"));
            }
            if dedup.is_new(&id.to_le_bytes(), number as u64, number as i64) && !once.insert(id) {
                return Err(format!("message {id} is there twice in spite of its key"));
            }
        }
        if once.len() == ids.len() { Ok(()) } else { Err("a key has hidden a message".into()) }
    }
}

#[test]
fn nothing_acknowledged_is_lost_and_with_keys_nothing_is_there_twice() {
    let mut repeated = 0;
    for seed in 0..300 {
        let mut world = World::new(seed, false);
        world.run(1_500);
        world.check().unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        assert!(world.safe.len() > 50, "seed {seed}: only {} messages", world.safe.len());
        let records = [&world.read[..], &world.records()].concat();
        repeated += records.len() - records.iter().map(|(id, _)| id).collect::<BTreeSet<_>>().len();
    }
    assert!(repeated > 100, "without keys QoS 1 repeats messages: {repeated}");
}

#[test]
fn acknowledging_before_the_sync_is_caught() {
    let caught = (0..50).filter(|seed| {
        let mut world = World::new(*seed, true);
        world.run(1_500);
        world.check().is_err()
    });
    assert!(caught.count() > 40);
}

#[test]
fn damage_before_a_whole_chunk_keeps_the_numbers_of_all_messages() {
    let disk = SimDisk::default();
    let (mut log, _) = IngestLog::open(disk.clone(), 1, 1_u64 << 30).unwrap();
    for first in [0, 1, 2] {
        let mut chunk = IngestChunk::new(first, 0);
        chunk.push(&IngestRecord::change(IngestRecordKind::Message, 0, 0));
        assert!(matches!(log.append(&chunk.seal(), &UnreleasedPacketIds::new()), IngestAppendResult::Durable(_)));
    }
    // Damage the second of three equal chunks.
    let chunk = CHUNK_HEAD + 22;
    disk.damage(0, 2 * chunk - 30);
    disk.forget_extent();
    let (log, opened) = IngestLog::open(disk, 1, 1_u64 << 30).unwrap();
    assert_eq!((log.journal.next_record(), opened.cut), (3, 0));
}

#[test]
fn chunk_is_written_once_a_full_disk_has_space() {
    let disk = SimDisk::default();
    let (log, _) = IngestLog::open(disk.clone(), 1, 4_u64 << 20).unwrap();
    let mut chunk = IngestChunk::new(0, 0);
    chunk.push(&IngestRecord::change(IngestRecordKind::Message, 0, 0));
    let (work, queue) = std::sync::mpsc::sync_channel(2);
    work.send(LogWriterRequest::Chunk(chunk.seal(), UnreleasedPacketIds::new())).unwrap();
    drop(work);
    let (sender, mut reports) = tokio::sync::mpsc::channel(4);
    disk.fail_next(true);
    IngestLogWriter::new(
        "a slot",
        (log, DiskBudget::default()),
        sender,
        SharedSlotState::new(0),
        StallReporter::default(),
    )
    .run(&queue);
    assert_eq!(reports.try_recv(), Ok(LogWriterReport::Durable(1)), "nothing is lost that the broker would send again");
    assert_eq!(disk.chunks(1).unwrap().len(), 1);
}

#[test]
fn files_before_the_floor_are_deleted_and_the_rest_opens() {
    let disk = SimDisk::default();
    let (mut log, _) = IngestLog::open(disk.clone(), 1, 4_u64 << 20).unwrap();
    let payload = vec![0; 300 << 10];
    for first in 0..8 {
        let mut chunk = IngestChunk::new(first, 0);
        chunk.push(&IngestRecord { payload: &payload, ..IngestRecord::change(IngestRecordKind::Message, 0, 0) });
        assert!(matches!(
            log.append(&chunk.seal(), &UnreleasedPacketIds::from([(first as u16, 1)])),
            IngestAppendResult::Durable(_)
        ));
    }
    log.journal.delete_before(5).unwrap();
    assert_eq!(disk.firsts(), [4, 6]);
    drop(log);
    let (log, opened) = IngestLog::open(disk, 2, 4_u64 << 20).unwrap();
    assert_eq!(
        (log.journal.id(), log.journal.first_record(), log.journal.next_record(), opened.cut),
        (1, 4, 8, 0),
        "the id is the log's own"
    );
}

/// A file that release 0.1.0 has written: log 0123456789abcdef from record 3 on, with packet ids 5 and 65535 outstanding; a
/// chunk with a message of QoS 2 and the release of id 5; a chunk with a message of QoS 1.
const STORED: &str = "45464d730100efcdab89674523010300000000000000020000000500fffff06cfe0245464d6336000000030000000000\
                      000002000000742439d21c000000000207000068e5cf8b010000030000000000612f627b2276223a317d120000000100\
                      05000168e5cf8b01000000000000000045464d631f0000000500000000000000010000001433fa6b1b000000000d0800\
                      0268e5cf8b010000030005000000612f63020000000932";

#[test]
fn log_of_a_released_version_opens_whole_and_is_written_the_same_way() {
    let stored: Vec<u8> =
        (0..STORED.len()).step_by(2).map(|at| u8::from_str_radix(&STORED[at..at + 2], 16).unwrap()).collect();
    let disk = SimDisk::default();
    disk.put(3, stored.clone());
    let (log, opened) = IngestLog::open(disk.clone(), 1, 4_u64 << 20).unwrap();
    assert_eq!(
        (log.journal.id(), log.journal.first_record(), log.journal.next_record(), opened.cut),
        (0x0123_4567_89ab_cdef, 3, 6, 0)
    );
    let content = fingerprint(b"a/b", br#"{"v":1}"#);
    assert_eq!(log.outstanding(), &UnreleasedPacketIds::from([(7, content), (65_535, 0)]));
    let chunks = disk.chunks(6).unwrap();

    let copy = SimDisk::default();
    let (mut log, _) = IngestLog::open(copy.clone(), 0x0123_4567_89ab_cdef, 4_u64 << 20).unwrap();
    log.journal.skip_to(3);
    log.outstanding = UnreleasedPacketIds::from([(5, 1), (65_535, 2)]);
    for chunk in &chunks {
        assert!(matches!(log.append(chunk, &UnreleasedPacketIds::new()), IngestAppendResult::Durable(_)));
    }
    assert!(copy.bytes(3) == stored);
    assert_eq!(copy.calls(), (3, 2), "one write and one sync for each chunk, and one write for the head");
}
