//! Tests of logs that share a small disk.

use super::super::CHUNK_BYTES;
use super::super::dropped::DroppedRecords;
use super::*;
use crate::disk_budget::DiskUse;
use crate::journal::JournalReader;
use ef_proto::rpc::SubtaskStallKind;
use ef_store::DiskSpace;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, sync_channel};

const MB: u64 = 1 << 20;
const ROWS: i64 = 20_000;
const PATIENCE: Duration = Duration::from_secs(60);

/// Simulates a 16 MB disk with only this directory and `others` bytes. Also returns the minimum free space ever seen.
fn small(directory: &Path, others: &Arc<AtomicU64>) -> (DiskBudget, Arc<AtomicU64>) {
    let (directory, others, least) = (directory.to_path_buf(), others.clone(), Arc::new(AtomicU64::new(u64::MAX)));
    let seen = least.clone();
    let disk = move || {
        let taken = ef_store::taken(&directory).ok()? + others.load(Ordering::Relaxed);
        let free = (16 * MB).saturating_sub(taken);
        seen.fetch_min(free, Ordering::Relaxed);
        Some(DiskSpace { total: 16 * MB, free })
    };
    (DiskBudget::new(disk, None), least)
}

fn open(site: &str, drops_oldest: bool, at: &Rendezvous, directory: &Path, room: &DiskBudget) -> BridgeSink {
    let options = connector::BridgeSinkOptions { drops_oldest, log_bytes: 1 << 30, ..options(site, &at.address) };
    let durable = Some(directory.join(site));
    let place = SubtaskContext { durable, disk_budget: room.clone(), bridges: at.bridges.clone(), ..place() };
    BridgeSink::open(&options, &schema(), &place, &SinkRestore::default()).expect("it opens")
}

/// Writes 16 MB in pieces, with a checkpoint after each, and reports each piece on the returned channel.
fn write_all(mut sink: BridgeSink) -> Receiver<i64> {
    let (done, pieces) = sync_channel(200);
    std::thread::spawn(move || {
        for piece in 0..100 {
            while sink.lacks_space().expect("no failure") {
                std::thread::park_timeout(Duration::from_millis(2));
            }
            sink.write(&rows((piece * ROWS..(piece + 1) * ROWS).map(incompressible))).expect("there will be room");
            complete(&mut sink, piece as u64 + 1);
            done.send(piece).expect("the test waits");
        }
        // Keep the sink, and so its log, alive until the test has read everything and dropped the channel.
        while done.send(100).is_ok() {}
    });
    pieces
}

#[test]
fn log_fills_a_small_disk_and_resumes_when_rows_are_released() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let (room, least) = small(directory.path(), &Arc::default());
    let pieces = write_all(open("a", false, &at, directory.path(), &room));
    // 10 of 16 MB are used: the log must still be written with so little free space.
    for piece in 0..64 {
        assert_eq!(pieces.recv_timeout(PATIENCE), Ok(piece));
    }
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|above| above.rows.len() as i64 == 100 * ROWS).expect("they come");
    assert!(above.rows.iter().copied().eq((0..100 * ROWS).map(incompressible)), "each once, in order");
    let least = least.load(Ordering::Relaxed);
    assert!((3 * MB..6 * MB).contains(&least), "{least} bytes were left to others");
}

#[test]
fn alarm_finds_space_beside_a_backlog_that_may_drop() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let others = Arc::default();
    let (room, least) = small(directory.path(), &others);
    let mut alarms = open("alarms", false, &at, directory.path(), &room);
    let mut raw = open("raw", true, &at, directory.path(), &room);
    let (done, ended) = sync_channel(1);
    std::thread::spawn(move || {
        for piece in 0..150 {
            raw.write(&rows((piece * ROWS..(piece + 1) * ROWS).map(incompressible))).expect("it drops");
            complete(&mut raw, piece as u64 + 1);
            write(&mut alarms, piece as u64 + 1, piece..piece + 1);
        }
        let _ = done.send((raw, alarms));
    });
    let (mut raw, mut alarms) = ended.recv_timeout(PATIENCE).expect("nobody waits");
    let backlogs = [&raw, &alarms].map(|sink| sink.backlog().expect("it has a log"));
    assert!(backlogs[0].dropped_rows >= 60 * ROWS as u64, "{backlogs:?}");
    assert_eq!((backlogs[1].rows, backlogs[1].dropped_rows), (150, 0));
    assert!(least.load(Ordering::Relaxed) >= 3 * MB);
    // When other files take more of the disk, the sink must delete old rows even though no new row arrives.
    others.store(6 * MB, Ordering::Relaxed);
    raw.on_clock(5000).expect("no failure");
    assert!(room.available_bytes(DiskUse::Uplink, u64::MAX) > 0);
    assert!(raw.backlog().expect("it has a log").dropped_rows > backlogs[0].dropped_rows);
    write(&mut alarms, 151, 150..151);
}

#[test]
fn uncheckpointed_rows_request_a_checkpoint_before_the_disk_is_full() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let (room, _) = small(directory.path(), &Arc::default());
    let mut sink = open("a", true, &at, directory.path(), &room);
    let mut epoch = 0;
    for piece in 0..150 {
        sink.write(&rows((piece * ROWS..(piece + 1) * ROWS).map(incompressible))).expect("it drops");
        sink.on_clock(piece * 1000).expect("no failure");
        if sink.wants_checkpoint() {
            assert!(!sink.wants_checkpoint(), "once");
            epoch += 1;
            complete(&mut sink, epoch);
        }
    }
    assert!((10..40).contains(&epoch), "{epoch} checkpoints for 24 MB");
    // The log's limit is 1 GB, and it grows by 160 kB a second.
    let lasts_ms = room.take_log_lasts_ms().expect("rows came");
    assert!((5_000_000..8_000_000).contains(&lasts_ms) && room.take_log_lasts_ms().is_none(), "{lasts_ms}");
    assert!(sink.backlog().expect("it has a log").dropped_rows > 0);
}

#[test]
fn full_disk_lets_checkpoints_through() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let (room, least) = small(directory.path(), &Arc::default());
    let mut sink = open("a", false, &at, directory.path(), &room);
    let mut pieces = 0;
    while !sink.lacks_space().expect("no failure") {
        sink.write(&rows((pieces * ROWS..(pieces + 1) * ROWS).map(incompressible))).expect("there is room");
        pieces += 1;
        // Checkpoint only every tenth write, so that the disk fills up with some rows not yet checkpointed.
        if pieces % 10 == 0 {
            complete(&mut sink, pieces as u64);
        }
    }
    complete(&mut sink, 1000);
    complete(&mut sink, 1001);
    assert!((60..90).contains(&pieces), "{pieces} of 160 kB are on a disk of 16 MB");
    assert!(sink.lacks_space().expect("no failure") && least.load(Ordering::Relaxed) >= 3 * MB);
}

#[test]
fn sink_reports_a_full_disk_until_there_is_space() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let others = Arc::default();
    let (room, _) = small(directory.path(), &others);
    let place = SubtaskContext {
        durable: Some(directory.path().join("a")),
        disk_budget: room,
        bridges: at.bridges.clone(),
        ..place()
    };
    let options = connector::BridgeSinkOptions { log_bytes: 1 << 30, ..options("a", &at.address) };
    let mut sink = BridgeSink::open(&options, &schema(), &place, &SinkRestore::default()).expect("it opens");
    write(&mut sink, 1, 0..1);
    assert_eq!(place.stall_reasons.most_severe(), None, "a place above that is away is none");
    others.store(16 * MB, Ordering::Relaxed);
    let writing = std::thread::spawn(move || {
        write(&mut sink, 2, 1..2);
        sink
    });
    while place.stall_reasons.most_severe().is_none() {
        assert!(!writing.is_finished(), "it has to wait");
        std::thread::park_timeout(Duration::from_millis(2));
    }
    let told = place.stall_reasons.most_severe().expect("it is told");
    assert_eq!((told.kind, told.what.as_str()), (SubtaskStallKind::Disk, "the disk is full"));
    others.store(0, Ordering::Relaxed);
    let _sink = writing.join().expect("it has written");
    assert_eq!(place.stall_reasons.most_severe(), None);
}

#[test]
fn dropped_rows_are_counted_once() {
    let (at, directory) = (Rendezvous::port(), tempfile::tempdir().expect("a temporary directory"));
    let others = Arc::default();
    let (room, _) = small(directory.path(), &others);
    let mut sink = open("a", true, &at, directory.path(), &room);
    sink.write(&rows((0..2 * ROWS).map(incompressible))).expect("there is room");
    complete(&mut sink, 1);
    // Simulate a process that is killed after it has counted rows as dropped, and before it has deleted their log file.
    let (own, end) = (directory.path().join("a"), 2 * ROWS as u64);
    for _ in 0..2 {
        let mut dropped = DroppedRecords::read(&own, end).expect("it reads");
        dropped.count_dropped_range(&mut JournalReader::new(own.join("log")), 0, end, 0);
        dropped.write(&own).expect("there is room");
        assert_eq!(dropped.rows, end);
    }
    std::fs::remove_file(own.join("dropped.json")).expect("it was written");
    // Fill one log file, and start the next with a chunk of rows that no barrier has synced yet.
    let chunk = CHUNK_BYTES as i64 / 8;
    sink.write(&rows((0..chunk).map(incompressible))).expect("there is room");
    others.store(16 * MB, Ordering::Relaxed);
    for now_ms in [5_000, 10_000, 15_000] {
        sink.on_clock(now_ms).expect("no failure");
    }
    assert_eq!(sink.backlog().expect("it has a log").dropped_rows, end);
}

#[test]
fn sink_without_a_backlog_does_not_wait_for_space() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let others = Arc::default();
    let (room, _) = small(directory.path(), &others);
    let place = SubtaskContext {
        durable: Some(directory.path().join("a")),
        disk_budget: room,
        bridges: at.bridges.clone(),
        ..place()
    };
    let mut sink = BridgeSink::open(&options("a", ""), &schema(), &place, &SinkRestore::default()).expect("it opens");
    write(&mut sink, 1, 0..1);
    others.store(15 * MB, Ordering::Relaxed);
    assert!(sink.lacks_space().expect("no failure"), "its row will make some");
    assert_eq!(place.stall_reasons.most_severe().expect("it is told").kind, SubtaskStallKind::Disk);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|_| !sink.lacks_space().expect("no failure")).expect("it comes");
    assert_eq!(place.stall_reasons.most_severe(), None);
}
