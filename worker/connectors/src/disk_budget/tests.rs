//! Tests of the priorities on a disk that logs and checkpoints share.

use super::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

const MB: u64 = 1 << 20;

/// A disk whose free bytes a test sets.
fn disk(total: u64, limit: Option<u64>) -> (Arc<AtomicU64>, DiskBudget) {
    let free = Arc::new(AtomicU64::new(total));
    let asked = free.clone();
    (free, DiskBudget::new(move || Some(DiskSpace { total, free: asked.load(Ordering::Relaxed) }), limit))
}

#[test]
fn rows_for_the_parent_stop_growing_first() {
    let (free, room) = disk(32 * MB, None);
    let asked = |megabytes: u64| {
        free.store(megabytes * MB, Ordering::Relaxed);
        [(DiskUse::Uplink, 20 * MB), (DiskUse::Uplink, 0), (DiskUse::Input, 20 * MB), (DiskUse::Input, 0)]
            .map(|(need, held)| room.available_bytes(need, held) / MB)
    };
    assert_eq!(asked(32), [28, 30, 30, 31]);
    assert_eq!(asked(4), [0, 2, 2, 3], "a backlog waits, alarms and inputs go on");
    assert_eq!(asked(2), [0, 0, 0, 1]);
    assert_eq!(asked(1), [0, 0, 0, 0], "the rest is for checkpoints");
    // Report 6 MB of checkpoints: as much must stay free, because the next one may be as large.
    room.measured(0, 6 * MB);
    assert_eq!(asked(8), [2, 5, 5, 6]);
    room.measured(0, 30 * MB);
    assert_eq!(asked(9), [1, 5, 5, 7], "they do not take the disk from all others");
}

#[test]
fn unread_input_leaves_space_for_the_rows_computed_from_it() {
    let (free, room) = disk(32 * MB, None);
    let asked = |megabytes: u64, unread: u64| {
        free.store(megabytes * MB, Ordering::Relaxed);
        (room.intake(10 * MB, unread) / MB, room.available_bytes(DiskUse::Uplink, 10 * MB) / MB)
    };
    assert_eq!([asked(8, 10 * MB), asked(6, 10 * MB)], [(2, 4), (0, 2)]);
    assert_eq!([asked(6, 0), asked(4, 0)], [(4, 2), (2, 0)], "a job that keeps up goes on while a backlog waits");
}

#[test]
fn part_of_a_disk_is_like_a_disk_of_that_size() {
    let (free, room) = disk(1000 * MB, Some(32 * MB));
    room.measured(12 * MB, 0);
    assert_eq!(room.space(), Some(DiskSpace { total: 32 * MB, free: 20 * MB }));
    let mut log = 0;
    room.record_log_size(&mut log, 15 * MB);
    assert_eq!(room.available_bytes(DiskUse::Uplink, log), MB);
    room.record_log_size(&mut log, 5 * MB);
    assert_eq!(room.available_bytes(DiskUse::Uplink, log), 11 * MB);
    free.store(6 * MB, Ordering::Relaxed);
    assert_eq!(room.available_bytes(DiskUse::Uplink, log), 2 * MB, "others have filled the disk");
}

#[test]
fn files_and_bytes_between_checkpoints_are_small_on_a_small_disk() {
    let (free, small) = disk(32 * MB, None);
    assert_eq!((small.file_bytes(1 << 30), small.file_bytes(4 * MB)), (MB / 2, MB / 4));
    assert_eq!(disk(1 << 40, None).1.file_bytes(1 << 30), 16 * MB);
    assert_eq!(small.max_bytes_between_checkpoints(), 28 * MB / 16);
    free.store(0, Ordering::Relaxed);
    assert_eq!(small.max_bytes_between_checkpoints(), MB / 2);
    assert_eq!(DiskBudget::default().available_bytes(DiskUse::Uplink, 0), u64::MAX);
}

/// Simulates logs that grow and shrink in any order beside other users of the disk. A log's writes must never use the
/// space reserved for a checkpoint.
fn run(seed: u64, asks: bool) -> Result<(), String> {
    let mut random = SmallRng::seed_from_u64(seed);
    let total = random.random_range(24..200) * MB;
    let (free, room) = disk(total, None);
    let (mut logs, mut others) = ([0u64; 4], 0u64);
    for _ in 0..10_000 {
        let at = random.random_range(0..logs.len());
        let need = if at < 2 { DiskUse::Uplink } else { DiskUse::Input };
        let left = free.load(Ordering::Relaxed);
        match random.random_range(0..100) {
            0..80 => {
                let bytes = random.random_range(1..256 << 10);
                if left < bytes || asks && room.available_bytes(need, logs[at]) < bytes {
                    continue;
                }
                logs[at] += bytes;
                let kept = DiskReserves { total, checkpoints: 0 }.keep(DiskUse::Input, 0);
                if left - bytes < kept {
                    return Err(format!("{} bytes are left for a checkpoint, {kept} were to be kept", left - bytes));
                }
            }
            80..90 => logs[at] -= random.random_range(0..=logs[at]),
            _ => others = random.random_range(0..total / 2),
        }
        let mine: u64 = logs.iter().sum();
        others = others.min(total - mine);
        free.store(total - mine - others, Ordering::Relaxed);
    }
    Ok(())
}

#[test]
fn checkpoints_have_space_unless_others_took_it() {
    for seed in 0..20 {
        run(seed, true).unwrap_or_else(|what| panic!("seed {seed}: {what}"));
    }
    assert!((0..20).any(|seed| run(seed, false).is_err()), "logs that do not ask are found");
}
