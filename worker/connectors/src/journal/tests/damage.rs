//! Damages the files of a log at random places. Exactly the chunks that were hit are lost, and each is reported.

use crate::error::ErrorCode;
use crate::journal::segment::{first_of, name_of};
use crate::journal::*;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::path::Path;

const LIMITS: JournalLimits = JournalLimits { limit: 1 << 20, file_bytes: 1500 };
const LOG_ID: u64 = 77;

fn open(directory: &Path, new_id: u64, syncs: JournalSyncMode) -> DurableLog<JournalDirectory> {
    let disk = JournalDirectory::open(directory).expect("it can be written");
    DurableLog::open_with(disk, new_id, LIMITS, syncs, &mut |_| {}).expect("damage never keeps it from opening").0
}

fn append_chunks(
    log: &mut DurableLog<JournalDirectory>,
    syncs: JournalSyncMode,
    random: &mut SmallRng,
) -> Vec<Vec<u8>> {
    let mut chunks = Vec::new();
    for _ in 0..random.random_range(1..25) {
        let body: Vec<u8> = (0..random.random_range(0..300)).map(|_| random.random()).collect();
        let chunk = seal(log.next_record(), random.random_range(1..4), &body);
        assert!(matches!(log.write(&chunk), JournalWriteResult::Ok));
        if syncs == JournalSyncMode::Each || random.random_bool(0.3) {
            log.sync().expect("it works");
        }
        chunks.push(chunk);
    }

    log.sync().expect("it works");
    chunks
}

fn list_log_files(directory: &Path) -> Vec<String> {
    let mut names = disk::list(directory).expect("it exists");
    names.retain(|name| first_of(name).is_some());
    names.sort();
    names
}

fn damage_file(directory: &Path, random: &mut SmallRng) {
    let path = directory.join(list_log_files(directory).choose(random).expect("a file"));
    let mut bytes = std::fs::read(&path).expect("it exists");
    let at = random.random_range(0..bytes.len());
    let end = bytes.len().min(at + random.random_range(1..512));

    match random.random_range(0..9) {
        0 => return std::fs::remove_file(path).expect("it exists"),
        1 => bytes.truncate(at),
        2 => bytes[at..end].fill(0),
        3 => bytes[at..end].fill_with(|| random.random()),
        4 => bytes[at % 30] ^= 1 << random.random_range(0..8),
        _ => bytes[at] ^= 1 << random.random_range(0..8),
    }
    std::fs::write(path, bytes).expect("it can be written");
}

/// Returns the chunks of records `0..end`, and the damage between them.
fn read_log(directory: &Path, end: u64) -> (Vec<Vec<u8>>, Vec<LogDamage>) {
    let mut reader = JournalReader::new(directory.to_owned());
    let mut chunks = Vec::new();
    let mut damages = Vec::new();
    let mut next = 0;
    while next < end {
        match reader.read_chunk(next) {
            Ok(chunk) => {
                next = ChunkHeader::read(&chunk).expect("a chunk").end();
                chunks.push(chunk);
            }
            Err(error) => {
                assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
                let damage = reader.skip_damage(next, end).expect("the files can be read");
                next = damage.to;
                damages.push(damage);
            }
        }
    }
    (chunks, damages)
}

fn count_records(chunks: &[Vec<u8>]) -> u64 {
    chunks.iter().map(|chunk| u64::from(ChunkHeader::read(chunk).expect("a chunk").count)).sum()
}

#[test]
fn damage_costs_only_the_chunks_that_it_hits() {
    for seed in 0..200 {
        let random = &mut SmallRng::seed_from_u64(seed);
        let directory = tempfile::tempdir().expect("a directory");
        let directory = directory.path();
        let syncs = if seed % 2 == 0 { JournalSyncMode::Each } else { JournalSyncMode::Many };
        let mut written = append_chunks(&mut open(directory, LOG_ID, syncs), syncs, random);

        damage_file(directory, random);
        let read_file = |name: &String| std::fs::read(directory.join(name)).expect("it exists");
        let left: Vec<u8> = list_log_files(directory).iter().flat_map(read_file).collect();
        assert_eq!(id_of(directory), Ok(Some(LOG_ID)), "seed {seed}");

        let mut log = open(directory, 1, syncs);
        assert_eq!(
            (log.id(), log.first_record(), log.next_record()),
            (LOG_ID, 0, count_records(&written)),
            "seed {seed}"
        );
        if random.random() {
            written.truncate(random.random_range(0..=written.len()));
            log.rewind(count_records(&written)).expect("a chunk began there");
        }
        if random.random() {
            drop(log);
            log = open(directory, 2, syncs);
            assert_eq!(log.next_record(), count_records(&written), "seed {seed}");
        }

        let (mut intact, lost): (Vec<_>, Vec<_>) =
            written.into_iter().partition(|chunk| memchr::memmem::find(&left, chunk).is_some());
        intact.extend(append_chunks(&mut log, syncs, random));
        let (chunks, damages) = read_log(directory, log.durable());
        assert!(chunks == intact, "seed {seed}: {} of {} intact chunks", chunks.len(), intact.len());
        assert_eq!(damages.iter().map(LogDamage::count_records).sum::<u64>(), count_records(&lost), "seed {seed}");
    }
}

#[test]
fn damaged_bytes_outlive_their_log_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let directory = directory.path();
    let mut log = open(directory, LOG_ID, JournalSyncMode::Each);
    for (record, body) in (0..).zip(["a", "reading 21.5", &"c".repeat(1500), "d"]) {
        assert!(matches!(log.write(&seal(record, 1, body.as_bytes())), JournalWriteResult::Ok));
        log.sync().expect("it works");
    }

    // The log is open, so only its reader can notice this.
    let path = directory.join(name_of(0));
    let mut bytes = std::fs::read(&path).expect("it exists");
    let at = memchr::memmem::find(&bytes, b"reading").expect("it was written");
    bytes[at] = b'R';
    std::fs::write(&path, bytes).expect("it can be written");

    let (chunks, damages) = read_log(directory, 4);
    log.delete_before(4).expect("it works");
    assert_eq!((chunks.len(), damages.len(), path.exists()), (3, 1, false));
    let copy = std::fs::read(damages[0].copy.as_ref().expect("a copy")).expect("it exists");
    assert_eq!(&copy[CHUNK_HEAD..], b"Reading 21.5");
}
