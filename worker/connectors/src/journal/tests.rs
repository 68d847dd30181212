//! Checks the log against a naive model, on a disk that loses or tears unsynced data and may fail at every call.
//! Durable records survive any crash, rewound records do not, and any other record was written once.
//!
//! Negative control: a disk that only pretends to sync must be caught.

mod damage;

use super::sim::SimDisk;
use super::*;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

const LIMIT: u64 = 512 << 10;

/// The result of a check. Err describes how the log differs from the model.
type Checked = std::result::Result<(), String>;

/// Builds a chunk whose body starts with a test id.
fn chunk_of(first: u64, count: u32, id: u32, filler: usize) -> Vec<u8> {
    let mut content = id.to_le_bytes().to_vec();
    content.resize(4 + filler, id as u8);
    seal(first, count, &content)
}

fn read(chunk: &[u8]) -> (u64, (u32, u32)) {
    let (first, count, content) = parse_chunk(chunk).expect("a whole chunk");
    (first, (count, u32::from_le_bytes(content[..4].try_into().expect("four bytes"))))
}

#[derive(Default)]
struct Model {
    /// The expected chunks: the number of records and the test id, by first record number.
    chunks: BTreeMap<u64, (u32, u32)>,
    /// Chunks that may or may not survive a crash.
    loose: BTreeSet<u32>,
    durable: u64,
    floor: u64,
    /// The log's id, known once the first record was durable.
    log: Option<u64>,
}

struct World {
    random: SmallRng,
    disk: SimDisk,
    journal: Option<DurableLog<SimDisk>>,
    model: Model,
    chunks: u32,
    starts: u64,
    full: usize,
    failed: usize,
    /// Number of rewinds that have deleted files.
    rewound: usize,
}

impl World {
    fn new(seed: u64) -> World {
        let disk = SimDisk::default();
        let mut world = World {
            random: SmallRng::seed_from_u64(seed),
            disk,
            journal: None,
            model: Model::default(),
            chunks: 0,
            starts: 0,
            full: 0,
            failed: 0,
            rewound: 0,
        };
        world.start().expect("an empty disk");
        world
    }

    fn journal(&mut self) -> &mut DurableLog<SimDisk> {
        self.journal.as_mut().expect("it is open")
    }

    /// Opens the log and compares it with the model.
    fn start(&mut self) -> Checked {
        self.journal = None;
        self.starts += 1;
        let (journal, _) =
            DurableLog::open(self.disk.clone(), self.starts, LIMIT).map_err(|error| error.to_string())?;
        let model = &mut self.model;
        if journal.next_record() < model.durable {
            return Err(format!("{} records were durable, {} are there", model.durable, journal.next_record()));
        }
        if journal.first_record() > model.floor {
            return Err(format!("record {} is needed, the first is {}", model.floor, journal.first_record()));
        }
        if model.log.is_some_and(|id| id != journal.id()) {
            return Err("it is another log".into());
        }
        let chunks = self.disk.chunks(journal.next_record()).ok_or("a file is not whole")?;
        let found: BTreeMap<u64, (u32, u32)> = chunks.iter().map(|chunk| read(chunk)).collect();
        for (first, chunk) in &found {
            let expected = model.chunks.get(first).filter(|_| *first < model.durable);
            let is_right = expected.map_or(model.loose.contains(&chunk.1), |expected| expected == chunk);
            if !is_right {
                return Err(format!("record {first} is of chunk {chunk:?}, not {expected:?}"));
            }
        }
        (model.chunks, model.durable) = (found, journal.next_record());
        model.loose.clear();
        self.journal = Some(journal);
        Ok(())
    }

    /// Copies the log's reported state into the test's reference model, after checking that this state is possible.
    fn follow(&mut self) {
        let journal = self.journal.as_ref().expect("it is open");
        let (next, durable) = (journal.next_record(), journal.durable());
        let model = &mut self.model;
        assert!(durable >= model.durable && next >= durable);
        model.chunks.split_off(&next);
        let end = model.chunks.last_key_value().map_or(next, |(first, (count, _))| first + u64::from(*count));
        assert_eq!(next, end);
        if durable > model.durable {
            model.durable = durable;
            model.log = Some(journal.id());
            model.loose = model.chunks.range(durable..).map(|(_, (_, id))| *id).collect();
        }
    }

    fn write(&mut self) {
        let (count, id) = (self.random.random_range(1..5), self.chunks);
        let filler = if self.random.random_bool(0.2) { 70_000 } else { self.random.random_range(0..300) };
        self.chunks += 1;
        let first = self.journal().next_record();
        match self.journal().write(&chunk_of(first, count, id, filler)) {
            JournalWriteResult::Ok => drop(self.model.chunks.insert(first, (count, id))),
            JournalWriteResult::Full => self.full += 1,
            JournalWriteResult::Failed(_) => self.failed += 1,
        }
        self.follow();
        self.model.loose.insert(id);
    }

    fn rewind(&mut self) -> Checked {
        let mut places: Vec<u64> = self.model.chunks.range(self.model.floor..).map(|(first, _)| *first).collect();
        places.push(self.journal().next_record());
        let to = places[self.random.random_range(places.len().saturating_sub(40)..places.len())];
        let files = numbers(&self.disk).map_or(0, |files| files.len());
        let mut result = self.journal().rewind(to);
        // Whether or not the rewind succeeds, records from `to` on may be gone.
        let lost = self.model.chunks.split_off(&to);
        self.model.loose.extend(lost.values().map(|(_, id)| *id));
        self.model.durable = self.model.durable.min(to);
        if result.is_err() {
            self.failed += 1;
            self.disk.flaky(None);
            // Records that were not durable may be lost.
            let to = to.min(self.journal().next_record());
            // After a failed truncation of the log a write may or may not be accepted, so this chunk is never synced.
            let chunk = chunk_of(self.journal().next_record(), 1, self.chunks, 0);
            let _ = self.journal().write(&chunk);
            self.model.loose.insert(self.chunks);
            self.chunks += 1;
            if self.random.random() {
                return self.restart();
            }
            result = self.journal().rewind(to);
            self.model.chunks.split_off(&to);
            self.model.durable = self.model.durable.min(to);
        }
        result.map_err(|error| error.to_string())?;
        self.rewound += usize::from(numbers(&self.disk).map_or(0, |files| files.len()) < files);
        self.follow();
        self.model.loose.clear();
        Ok(())
    }

    fn restart(&mut self) -> Checked {
        self.journal = None;
        if self.random.random() {
            self.disk.crash(&mut self.random)
        } else {
            self.disk.kill()
        }
        self.start()
    }

    fn run(&mut self, steps: usize) -> Checked {
        for _ in 0..steps {
            match self.random.random_range(0..100) {
                0..65 => self.write(),
                65..85 => {
                    let end = self.journal().sync();
                    self.failed += usize::from(end.is_err());
                    self.follow();
                    assert!(end.is_err() || self.model.durable == self.journal().next_record());
                }
                85..87 => self.rewind()?,
                87..90 => {
                    let floor = self.random.random_range(self.model.floor..=self.model.durable.max(self.model.floor));
                    let _ = self.journal().delete_before(floor);
                    self.model.floor = floor;
                }
                90..95 => {
                    let seed = self.random.random_bool(0.5).then(|| self.random.random());
                    self.disk.flaky(seed);
                }
                _ => self.restart()?,
            }
        }
        self.restart()
    }
}

#[test]
fn durable_records_survive_any_failure_and_rewound_ones_do_not() {
    let (mut full, mut failed, mut rewound) = (0, 0, 0);
    for seed in 0..300 {
        let mut world = World::new(seed);
        world.run(500).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
        (full, failed, rewound) = (full + world.full, failed + world.failed, rewound + world.rewound);
    }
    assert!(full > 100 && failed > 1_000 && rewound > 100, "{full} full, {failed} failed, {rewound} rewound");
}

#[test]
fn disk_that_only_pretends_to_sync_is_caught() {
    let caught = (0..50).filter(|seed| {
        let mut world = World::new(*seed);
        world.disk.lie();
        world.run(500).is_err()
    });
    assert!(caught.count() > 40);
}

fn open(disk: &SimDisk) -> Result<DurableLog<SimDisk>> {
    DurableLog::open(disk.clone(), 1, LIMIT).map(|(journal, _)| journal)
}

/// Three synced batches of two chunks, each with one record.
fn six_records(disk: &SimDisk) -> DurableLog<SimDisk> {
    let mut journal = open(disk).expect("an empty disk");
    for first in 0..6 {
        assert!(matches!(journal.write(&chunk_of(first, 1, first as u32, 0)), JournalWriteResult::Ok));
        if first % 2 == 1 {
            assert_eq!(journal.sync().expect("it works"), first + 1);
        }
    }
    journal
}

#[test]
fn damaged_records_keep_their_numbers_if_they_were_durable_and_a_torn_batch_is_cut() {
    let chunk = CHUNK_HEAD + 4;
    let last_batch = chunk + 1;
    let second_batch = 2 * chunk + CHUNK_HEAD + 1;

    // Without the extent, only a sync mark after the damage distinguishes it from an incomplete write.
    for (from_end, has_extent, end) in [(last_batch, true, 6), (last_batch, false, 4), (second_batch, false, 6)] {
        let disk = SimDisk::default();
        drop(six_records(&disk));
        disk.damage(0, from_end);
        if !has_extent {
            disk.forget_extent();
        }
        assert_eq!(open(&disk).expect("it opens").next_record(), end, "{from_end} bytes before the end");
    }
}

#[test]
fn rewind_off_a_chunk_boundary_is_refused_and_changes_nothing() {
    let disk = SimDisk::default();
    let mut journal = six_records(&disk);
    assert!(matches!(journal.write(&chunk_of(6, 5, 6, 0)), JournalWriteResult::Ok));
    for (to, said) in [(8, "no chunk begins with record 8"), (12, "the log has records 0 to 11")] {
        let error = journal.rewind(to).expect_err("there is no such place");
        assert!(error.message.contains(said), "{error}");
    }
    assert!(matches!(journal.write(&chunk_of(11, 1, 7, 0)), JournalWriteResult::Ok));
    assert_eq!(journal.sync().expect("it works"), 12);
}

#[test]
fn reader_beside_the_writer_gets_what_is_durable_over_rewinds_and_deleted_files() {
    for seed in 0..5 {
        let mut random = SmallRng::seed_from_u64(seed);
        let directory = tempfile::tempdir().expect("a directory");
        let disk = JournalDirectory::open(directory.path()).expect("it can be written");
        let (mut journal, _) = DurableLog::open(disk, 1, LIMIT).expect("it is empty");
        let mut reader = JournalReader::new(directory.path().to_path_buf());
        let mut written = BTreeMap::new();
        let mut next = 0;
        for id in 0..600 {
            let (first, count) = (journal.next_record(), random.random_range(1..4));
            let chunk = chunk_of(first, count, id, random.random_range(0..20_000));
            match journal.write(&chunk) {
                JournalWriteResult::Ok => drop(written.insert(first, chunk)),
                JournalWriteResult::Full => journal.delete_before(next).expect("files can be deleted"),
                JournalWriteResult::Failed(error) => panic!("{error}"),
            }
            if random.random_bool(0.3) {
                journal.sync().expect("it works");
            }
            while next < journal.durable() && random.random_bool(0.7) {
                let (first, expected) = written.range(..=next).next_back().expect("it was written");
                assert!(reader.read_chunk(next).expect("it is durable") == *expected, "seed {seed}, record {next}");
                next = first + u64::from(read(expected).1.0);
            }
            if random.random_bool(0.05) {
                // Truncating the log may remove records that were already read; the reader then goes back as well.
                let last = written.range(journal.first_record()..).rev().take(20);
                let to = *last.choose(&mut random).expect("some").0;
                journal.rewind(to).expect("a chunk begins there");
                written.split_off(&to);
                next = next.min(to);
            }
        }
        assert!(journal.first_record() > 0, "seed {seed}: no file was deleted");
    }
}

#[test]
fn disk_that_is_full_now_and_then_costs_time_and_no_record() {
    let mut waits = 0;
    for seed in 0..50 {
        let mut random = SmallRng::seed_from_u64(seed);
        let disk = SimDisk::default();
        let mut journal = open(&disk).expect("an empty disk");
        let (mut expected, mut floor) = (Vec::new(), 0);
        for id in 0..300 {
            // Sync first, as a connector does on a full disk, so that a failed write loses no earlier record.
            journal.sync().expect("that takes no room");
            let chunk = chunk_of(journal.next_record(), random.random_range(1..4), id, random.random_range(0..20_000));
            loop {
                match journal.write(&chunk) {
                    JournalWriteResult::Ok => break,
                    JournalWriteResult::Failed(error) if error.kind() == io::ErrorKind::StorageFull => {
                        waits += 1;
                        assert_eq!(journal.next_record(), ChunkHeader::read(&chunk).expect("a chunk").first);
                        match random.random_range(0..3) {
                            0 => disk.resize(None),
                            1 => {
                                floor = journal.durable();
                                journal.delete_before(floor).expect("that takes no room");
                            }
                            _ => journal = open(&disk).expect("it starts on a full disk"),
                        }
                    }
                    JournalWriteResult::Full => {
                        floor = journal.durable();
                        journal.delete_before(floor).expect("files can be deleted");
                    }
                    JournalWriteResult::Failed(error) => panic!("{error}"),
                }
            }
            expected.push(chunk);
            if random.random_bool(0.1) {
                disk.resize(Some(random.random_range(0..400_000)));
            }
        }
        disk.resize(None);
        let end = journal.sync().expect("it works");
        let found = disk.chunks(end).expect("all files are whole");
        assert!(
            journal.first_record() <= floor.max(1) && !found.is_empty(),
            "seed {seed}: only what was let go is gone"
        );
        assert!(expected.ends_with(&found), "seed {seed}: each chunk once, in order");
    }
    assert!(waits > 100, "{waits} writes found it full");
}
