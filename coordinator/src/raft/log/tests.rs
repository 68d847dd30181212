//! Tests of the on-disk log against a simple model, and of the logs that it refuses to open.

use super::*;
use crate::raft::counts::RaftWriteCounters;
use ef_proto::error::{Error, ErrorCode};
use proptest::prelude::*;
use raft::prelude::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{GetEntriesContext, Storage, StorageError};
use rocksdb::{DB, Options, WriteBatch};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

fn open(directory: &Path) -> Result<RaftStorage, Error> {
    RaftStorage::open(directory, 1, Arc::new(RaftWriteCounters::default()))
}

fn entry(index: u64, term: u64, data: &str) -> Entry {
    Entry { index, term, data: data.into(), ..Entry::default() }
}

fn save(log: &mut RaftStorage, entries: &[Entry], term: u64, commit: u64) {
    let hard_state = HardState { term, vote: 1, commit };
    log.save(RaftWrite { entries, hard_state: Some(&hard_state), ..RaftWrite::default() }, true).expect("writes");
}

fn read(log: &RaftStorage, low: u64, high: u64, bytes_max: Option<u64>) -> raft::Result<Vec<Entry>> {
    log.entries(low, high, bytes_max, GetEntriesContext::empty(false))
}

/// A log with entries 1 to 5 in terms 1 and 2, four of them committed.
fn five(directory: &Path) -> RaftStorage {
    let mut log = open(directory).expect("opens");
    let terms = [1, 1, 1, 2, 2];
    let entries: Vec<Entry> =
        (1..).zip(terms).map(|(index, term)| entry(index, term, &format!("payload {index}"))).collect();
    save(&mut log, &entries, 2, 4);
    log
}

/// Modifies the database of a closed log directly.
fn tamper(directory: &Path, change: impl Fn(&DB, &mut WriteBatch)) {
    let db = DB::open_cf(&Options::default(), directory.join("log"), ["default", LOG, META]).expect("opens");
    let mut batch = WriteBatch::default();
    change(&db, &mut batch);
    db.write(batch).expect("writes");
}

#[derive(Clone, Debug)]
enum Step {
    /// Overwrites the last `back` entries and appends more.
    Append {
        back: u64,
        count: u64,
        later: u64,
    },
    Compact(prop::sample::Index),
    Install {
        ahead: u64,
    },
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..4u64, 1..5u64, 0..2u64).prop_map(|(back, count, later)| Step::Append { back, count, later }),
        1 => any::<prop::sample::Index>().prop_map(Step::Compact),
        1 => (1..4u64).prop_map(|ahead| Step::Install { ahead }),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn log_holds_what_a_plain_map_holds(steps in prop::collection::vec(step(), 1..25)) {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let mut log = open(scratch.path()).expect("opens");
        let mut plain: BTreeMap<u64, Entry> = BTreeMap::new();
        let (mut start, mut start_term, mut state, mut term) = (0, 0, String::new(), 1);
        for step in steps {
            let last = plain.keys().next_back().copied().unwrap_or(start);
            match step {
                Step::Append { back, count, later } => {
                    term += later;
                    let first = last + 1 - back.min(last - start);
                    let entries: Vec<Entry> =
                        (first..first + count).map(|index| entry(index, term, &format!("{index} of {term}"))).collect();
                    plain.retain(|at, _| *at < first);
                    plain.extend(entries.iter().map(|entry| (entry.index, entry.clone())));
                    // Only uncommitted entries may be overwritten.
                    save(&mut log, &entries, term, start);
                }
                Step::Compact(at) if last > start => {
                    let index = start + 1 + at.index((last - start) as usize) as u64;
                    log.commit(index).expect("writes");
                    state = format!("state at {index}");
                    log.compact(index, state.as_bytes()).expect("writes");
                    (start, start_term) = (index, plain[&index].term);
                    plain = plain.split_off(&(index + 1));
                }
                Step::Compact(_) => {}
                Step::Install { ahead } => {
                    let (index, data) = (last + ahead, format!("sent at {}", last + ahead));
                    let conf_state = Some(ConfState { voters: vec![1], ..ConfState::default() });
                    let metadata = Some(SnapshotMetadata { index, term, conf_state });
                    let snapshot = Snapshot { data: data.clone().into_bytes(), metadata };
                    let hard_state = HardState { term, vote: 1, commit: index };
                    let (snapshot, hard_state) = (Some(&snapshot), Some(&hard_state));
                    log.save(RaftWrite { snapshot, hard_state, entries: &[] }, true).expect("writes");
                    (start, start_term, state) = (index, term, data);
                    plain.clear();
                }
                Step::Reopen => {
                    drop(log);
                    log = open(scratch.path()).expect("opens again");
                }
            }
            let last = plain.keys().next_back().copied().unwrap_or(start);
            prop_assert_eq!((log.first_index(), log.last_index()), (Ok(start + 1), Ok(last)));
            let expected: Vec<Entry> = plain.values().cloned().collect();
            prop_assert_eq!(read(&log, start + 1, last + 1, None), Ok(expected));
            prop_assert_eq!(log.snapshot_data().expect("reads"), state.as_bytes());
            prop_assert_eq!(log.term(start), Ok(start_term));
            for (index, entry) in &plain {
                prop_assert_eq!(log.term(*index), Ok(entry.term));
            }
        }
    }
}

#[test]
fn reads_respect_the_size_limit_but_return_at_least_one_entry() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let log = five(scratch.path());
    let indexes = |bytes_max| -> Vec<u64> {
        let entries = read(&log, 2, 6, Some(bytes_max)).expect("reads");
        entries.iter().map(|entry| entry.index).collect()
    };
    // Each stored Raft entry takes 26 bytes: kind, term, context length, a payload such as `payload 1`, and a checksum.
    assert_eq!(indexes(0), [2]);
    assert_eq!(indexes(51), [2]);
    assert_eq!(indexes(52), [2, 3]);
    assert_eq!(indexes(u64::MAX), [2, 3, 4, 5]);
}

#[test]
fn compacted_and_unavailable_indexes_are_reported() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    let to_come: raft::Result<Snapshot> = Err(StorageError::SnapshotTemporarilyUnavailable.into());
    assert_eq!(log.snapshot(0, 1), to_come, "there is none yet");
    log.compact(3, b"three").expect("writes");
    assert_eq!(read(&log, 3, 5, None), Err(StorageError::Compacted.into()));
    assert_eq!(log.term(2), Err(StorageError::Compacted.into()));
    assert_eq!(log.term(3), Ok(1));
    assert_eq!(log.term(6), Err(StorageError::Unavailable.into()));
    assert_eq!(log.snapshot(4, 1), to_come, "the one there is is too old");
    assert_eq!(log.snapshot(3, 2), to_come, "node 2 would ignore a snapshot that does not list it");
    let snapshot = log.snapshot(3, 1).expect("reads");
    assert_eq!(
        (&snapshot.data[..], snapshot.get_metadata().index, snapshot.get_metadata().term),
        (&b"three"[..], 3, 1)
    );
    assert_eq!(snapshot.get_metadata().get_conf_state().voters, [1]);
}

#[test]
fn snapshot_has_the_members_as_of_its_index() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    let with = |learners: &[u64]| ConfState { voters: vec![1], learners: learners.into(), ..ConfState::default() };
    log.set_members(2, with(&[2])).expect("stored");
    log.set_members(4, with(&[2, 3])).expect("stored");
    log.compact(3, b"three").expect("writes");
    drop(log);
    assert_eq!(open(scratch.path()).expect("opens").initial_state().expect("reads").conf_state, with(&[2]));
}

#[test]
fn older_snapshot_changes_nothing() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    log.compact(3, b"three").expect("writes");
    log.compact(2, b"two").expect("is no error");
    assert_eq!((log.snapshot_index(), log.snapshot_data().expect("reads")), (3, b"three".to_vec()));
}

#[test]
fn empty_log_takes_little_of_a_small_disk() {
    let scratch = tempfile::tempdir().expect("a directory");
    let _log = five(scratch.path());
    let taken = ef_store::taken(scratch.path()).expect("it is there");
    assert!(taken < 3 << 20, "{taken} bytes");
}

#[test]
fn empty_change_writes_nothing() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let counters = Arc::new(RaftWriteCounters::default());
    let mut log = RaftStorage::open(scratch.path(), 1, counters.clone()).expect("opens");
    log.save(RaftWrite::default(), true).expect("nothing to do");
    assert_eq!(counters.read().synced_writes, 0);
    save(&mut log, &[entry(1, 1, "a"), entry(2, 1, "b")], 1, 0);
    assert_eq!((counters.read().synced_writes, counters.read().commit_writes), (1, 0));
    log.commit(2).expect("writes");
    log.commit(2).expect("nothing to do");
    assert_eq!((counters.read().synced_writes, counters.read().commit_writes), (1, 1));
}

#[test]
fn damage_is_refused_and_named() {
    type Tamper = fn(&DB, &mut WriteBatch);
    fn log(db: &DB) -> &rocksdb::ColumnFamily {
        db.cf_handle(LOG).expect("opened")
    }
    fn meta(db: &DB) -> &rocksdb::ColumnFamily {
        db.cf_handle(META).expect("opened")
    }
    let cases: [(Tamper, &str); 8] = [
        (
            |db, batch| {
                let mut value = db.get_cf(log(db), 3u64.to_be_bytes()).expect("reads").expect("is there");
                value[15] ^= 1;
                batch.put_cf(log(db), 3u64.to_be_bytes(), value);
            },
            "entry 3 does not match its checksum",
        ),
        (
            |db, batch| {
                let value = db.get_cf(log(db), 2u64.to_be_bytes()).expect("reads").expect("is there");
                batch.put_cf(log(db), 3u64.to_be_bytes(), value);
            },
            "entry 3 does not match its checksum",
        ),
        (|db, batch| batch.delete_cf(log(db), 2u64.to_be_bytes()), "found entry 3 where entry 2 was expected"),
        (
            |db, batch| (4..6u64).for_each(|index| batch.delete_cf(log(db), index.to_be_bytes())),
            "entry 4 is committed, but the log spans only indexes 0 to 3",
        ),
        (
            |db, batch| {
                let payload = [&[0u8][..], &9u64.to_be_bytes(), &0u32.to_be_bytes(), b"x"].concat();
                batch.put_cf(log(db), 6u64.to_be_bytes(), seal(&6u64.to_be_bytes(), payload));
            },
            "entry 6 has term 9, which is outside the valid range of 2 to 2",
        ),
        (|db, batch| batch.delete_cf(meta(db), "format"), "`format` is missing"),
        (|db, batch| batch.put_cf(meta(db), "hard_state", b"torn"), "the hard state does not match its checksum"),
        (|db, batch| batch.delete_cf(meta(db), "snapshot"), "`snapshot` is missing"),
    ];
    for (change, expected) in cases {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        drop(five(scratch.path()));
        tamper(scratch.path(), change);
        let error = open(scratch.path()).err().unwrap_or_else(|| panic!("opened, in spite of: {expected}"));
        assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
        let start =
            format!("the raft log in `{}` is damaged: {expected}; restore the directory", scratch.path().display());
        assert!(error.message.starts_with(&start), "{error}");
    }
}

#[test]
fn log_of_another_node_or_version_is_refused_as_such() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    drop(five(scratch.path()));
    let error = RaftStorage::open(scratch.path(), 2, Arc::default()).err().expect("is that of node 1");
    assert_eq!(error.code, ErrorCode::Invalid);
    assert!(error.message.ends_with("the log belongs to node 1, not to node 2"), "{error}");

    tamper(scratch.path(), |db, batch| {
        let payload = [&7u32.to_be_bytes()[..], b"from the future"].concat();
        batch.put_cf(db.cf_handle(META).expect("opened"), "format", seal(b"format", payload));
    });
    let error = open(scratch.path()).err().expect("is of another version");
    assert_eq!(error.code, ErrorCode::Invalid);
    assert!(
        error.message.ends_with("the log has format 7, but this version of EdgeFlow reads formats 1 and 2"),
        "{error}"
    );
}

/// The path and the contents of the non-empty write-ahead log.
fn wal(directory: &Path) -> (std::path::PathBuf, Vec<u8>) {
    let files = std::fs::read_dir(directory.join("log")).expect("readable");
    let files =
        files.map(|file| file.expect("readable").path()).filter(|path| path.extension() == Some("log".as_ref()));
    let files = files.map(|path| (path.clone(), std::fs::read(path).expect("readable")));
    files.max_by_key(|(_, bytes)| bytes.len()).expect("there is one")
}

fn position(bytes: &[u8], what: &str) -> usize {
    bytes.windows(what.len()).position(|window| window == what.as_bytes()).expect("is in there")
}

#[test]
fn write_ahead_log_damaged_before_its_end_is_refused() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    save(&mut log, &[entry(6, 2, "payload 6")], 2, 5);
    drop(log);
    let (path, mut bytes) = wal(scratch.path());
    let at = position(&bytes, "payload 3");
    bytes[at] ^= 1;
    std::fs::write(&path, bytes).expect("writes");
    let error = open(scratch.path()).err().expect("is damaged");
    assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
    assert!(error.message.contains("is damaged"), "{error}");
}

#[test]
fn write_ahead_log_without_its_synced_end_is_refused_every_time() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    save(&mut log, &[entry(6, 2, "payload 6")], 2, 5);
    drop(log);
    let (path, bytes) = wal(scratch.path());
    std::fs::write(&path, &bytes[..position(&bytes, "payload 6")]).expect("writes");

    for _ in 0..2 {
        let error = open(scratch.path()).err().expect("an acknowledged entry is lost");
        assert!(error.code == ErrorCode::Corrupt && error.message.contains("its end is missing"), "{error}");
    }
}

#[test]
fn torn_write_is_discarded() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    let note = scratch.path().join("log/SYNCED");
    let synced = std::fs::read(&note).expect("readable");
    save(&mut log, &[entry(6, 3, "payload 6"), entry(7, 3, "payload 7")], 3, 5);
    drop(log);
    std::fs::write(&note, synced).expect("writes");
    let (path, bytes) = wal(scratch.path());
    // Simulate a torn write: truncate the write-ahead log in the middle of entry 7, which was written together with entry 6.
    std::fs::write(&path, &bytes[..position(&bytes, "payload 7") + 4]).expect("writes");
    let log = open(scratch.path()).expect("a torn tail is what a crash leaves");
    assert_eq!(log.last_index(), Ok(5));
    assert_eq!(log.initial_state().expect("reads").hard_state, HardState { term: 2, vote: 1, commit: 4 });
}

#[test]
fn garbage_in_the_unsynced_tail_is_tolerated() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    let mut log = five(scratch.path());
    log.commit(5).expect("writes, and does not sync");
    drop(log);
    let (path, mut bytes) = wal(scratch.path());
    *bytes.last_mut().expect("not empty") ^= 1;
    std::fs::write(&path, &bytes).expect("writes");
    let note = scratch.path().join("log/SYNCED");
    let synced = std::fs::read(&note).expect("readable");
    for damaged in [None, Some(&synced[..7]), Some(&[0; 12][..])] {
        std::fs::remove_file(&note).expect("removes");
        if let Some(damaged) = damaged {
            std::fs::write(&note, damaged).expect("writes");
        }
        assert_eq!(open(scratch.path()).err().expect("nobody knows what was synced").code, ErrorCode::Corrupt);
        std::fs::write(&note, &synced).expect("writes");
    }
    let mut log = open(scratch.path()).expect("all that was synced is there");
    assert_eq!(log.last_index(), Ok(5));
    assert_eq!(log.initial_state().expect("reads").hard_state, HardState { term: 2, vote: 1, commit: 4 });
    save(&mut log, &[entry(6, 3, "payload 6")], 3, 5);
    drop(log);
    assert_eq!(open(scratch.path()).expect("opens again").last_index(), Ok(6));
}

#[test]
fn log_with_missing_files_is_refused_and_not_recreated() {
    for part in ["CURRENT", "MANIFEST"] {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        drop(five(scratch.path()));
        for file in std::fs::read_dir(scratch.path().join("log")).expect("readable") {
            let file = file.expect("readable");
            if file.file_name().to_string_lossy().starts_with(part) {
                std::fs::remove_file(file.path()).expect("removes");
            }
        }
        let error = open(scratch.path()).err().unwrap_or_else(|| panic!("opened without {part}"));
        assert_eq!(error.code, ErrorCode::Corrupt, "{error}");
    }
}

#[test]
fn creation_that_a_crash_interrupted_is_begun_again() {
    let scratch = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(scratch.path().join("log.new")).expect("creates");
    std::fs::write(scratch.path().join("log.new/CURRENT"), "half").expect("writes");
    let log = open(scratch.path()).expect("opens");
    assert_eq!((log.first_index(), log.last_index()), (Ok(1), Ok(0)));
    assert!(!scratch.path().join("log.new").exists());
}
