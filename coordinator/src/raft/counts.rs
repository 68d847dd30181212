//! Write statistics of the Raft log, for metrics and for the tests that enforce one synced write per round.

use std::sync::atomic::{AtomicU64, Ordering};

/// A snapshot of the Raft log's write statistics since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftWriteStats {
    /// Number of raft-rs `Ready` rounds. Each causes at most one synced write.
    pub readies: u64,
    /// Number of synced writes, including those of `compact`.
    pub synced_writes: u64,
    /// Total time of the synced writes, in microseconds.
    pub sync_us: u64,
    /// Number of unsynced writes, which store only the commit index.
    pub commit_writes: u64,
}

/// The Raft log's write counters, which the Raft thread updates and other threads read.
#[derive(Debug, Default)]
pub struct RaftWriteCounters {
    readies: AtomicU64,
    synced_writes: AtomicU64,
    sync_us: AtomicU64,
    commit_writes: AtomicU64,
}

impl RaftWriteCounters {
    pub fn ready(&self) {
        self.readies.fetch_add(1, Ordering::Relaxed);
    }

    /// Runs a write, and counts it.
    pub fn write<T>(&self, sync: bool, write: impl FnOnce() -> T) -> T {
        let counter = if sync { &self.synced_writes } else { &self.commit_writes };
        counter.fetch_add(1, Ordering::Relaxed);
        #[expect(clippy::disallowed_methods, reason = "this time is only a metric; no decision depends on it")]
        let start = std::time::Instant::now();
        let written = write();
        self.sync_us.fetch_add(if sync { start.elapsed().as_micros() as u64 } else { 0 }, Ordering::Relaxed);
        written
    }

    pub fn read(&self) -> RaftWriteStats {
        RaftWriteStats {
            readies: self.readies.load(Ordering::Relaxed),
            synced_writes: self.synced_writes.load(Ordering::Relaxed),
            sync_us: self.sync_us.load(Ordering::Relaxed),
            commit_writes: self.commit_writes.load(Ordering::Relaxed),
        }
    }
}
