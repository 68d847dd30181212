//! The disk budget: the disk of a data directory as one pool for all logs and checkpoints of the process. Each kind of
//! use leaves space for the more important ones: first the rows that wait for the parent site stop growing, then the
//! input that sources acknowledge; checkpoints, state and small files may use the rest. So there is always space for a
//! checkpoint, which lets the logs be truncated. One exception: if a source ingests rows faster than its job reads
//! them, the source stops before the rows for the parent site do, because those are computed from its rows.

use ef_proto::job_config::JobPriority;
pub use ef_store::DiskSpace;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The logs of rows for the parent site leave 1/`KEPT_PART` of the disk free, within a fixed minimum and maximum.
const KEPT_PART: u64 = 16;
const KEPT_MIN: u64 = 4 << 20;
const KEPT_MAX: u64 = 64 << 20;
/// At most 1/`KEPT_PART_MAX` of the disk is reserved for checkpoints, however large they are.
const KEPT_PART_MAX: u64 = 4;
/// The logs of low-priority jobs leave another 1/`LOW_PRIORITY_PART` of the disk free.
const LOW_PRIORITY_PART: u64 = 4;

/// A log's size limit, or the disk size, is divided by this number to give the size of one log file, so that a full log
/// can be truncated in small steps.
const FILE_PART: u64 = 64;
const FILE_MIN: u64 = 256 << 10;
const FILE_MAX: u64 = 16 << 20;

/// The purpose for which a log needs disk space, which determines its priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskUse {
    /// The log of rows that wait for the parent site.
    Uplink,
    /// Messages that a source has acknowledged to their sender, and rows that a sink holds until their checkpoint has completed.
    Input,
    /// New messages for a source whose on-disk log already has many that the job has not read.
    Unread,
}

/// The size of the disk and of the checkpoints on it, which determine how much space logs must leave free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReserves {
    pub total: u64,
    /// Bytes of the checkpoints on the disk. The next one may be as large.
    pub checkpoints: u64,
}

impl DiskReserves {
    /// Disk space that a log whose current size is `held` bytes must leave free. A small log leaves half as much, so
    /// that its few rows, such as alarms, are not blocked by another log's large backlog.
    pub fn keep(&self, need: DiskUse, held: u64) -> u64 {
        let usual = (self.total / KEPT_PART).clamp(KEPT_MIN, KEPT_MAX);
        let kept = usual.max(self.checkpoints).min(self.total / KEPT_PART_MAX);
        let kept = match need {
            DiskUse::Uplink => kept,
            DiskUse::Input => kept / 2,
            DiskUse::Unread => kept + kept / 2,
        };
        if self.is_small(held) { kept / 2 } else { kept }
    }

    fn is_small(&self, held: u64) -> bool {
        held < 2 * self.file_bytes(u64::MAX)
    }

    /// The size of each segment file of a log whose maximum size is `limit`.
    pub fn file_bytes(&self, limit: u64) -> u64 {
        (limit.min(self.total) / FILE_PART).clamp(FILE_MIN, FILE_MAX)
    }
}

/// The disk space that logs and checkpoints may use in the data directory. Clones share it; without a disk it is unlimited.
/// The second field is the priority of the job that uses this clone.
#[derive(Clone, Default)]
pub struct DiskBudget(Option<Arc<Shared>>, JobPriority);

/// The size limit and usage of the data directory, shared by all clones of a disk budget.
struct Shared {
    /// A directory on the disk, named in error messages.
    directory: Option<PathBuf>,
    disk: Box<dyn Fn() -> Option<DiskSpace> + Send + Sync>,
    /// Largest size of the data directory.
    limit: Option<u64>,
    /// Size of the data directory: the last measurement, corrected by what logs have written and deleted since.
    taken: AtomicU64,
    checkpoints: AtomicU64,
    /// Bytes written for the parent site since the process started.
    uplink: AtomicU64,
    /// The shortest predicted time until a log of unsent rows for the parent site is full; see
    /// [`DiskBudget::record_time_until_full`].
    log_lasts_ms: AtomicU64,
}

impl DiskBudget {
    /// `disk` reads the free space at each call. `limit`: largest size of the data directory; None: the whole disk.
    pub fn new(disk: impl Fn() -> Option<DiskSpace> + Send + Sync + 'static, limit: Option<u64>) -> DiskBudget {
        DiskBudget::of(None, Box::new(disk), limit)
    }

    fn of(
        directory: Option<PathBuf>,
        disk: Box<dyn Fn() -> Option<DiskSpace> + Send + Sync>,
        limit: Option<u64>,
    ) -> DiskBudget {
        let (taken, checkpoints, uplink) = Default::default();
        let log_lasts_ms = AtomicU64::new(u64::MAX);
        DiskBudget(
            Some(Arc::new(Shared { directory, disk, limit, taken, checkpoints, uplink, log_lasts_ms })),
            JobPriority::Normal,
        )
    }

    /// The same budget, as a job of this priority sees it.
    pub fn for_priority(&self, priority: JobPriority) -> DiskBudget {
        DiskBudget(self.0.clone(), priority)
    }

    pub fn priority(&self) -> JobPriority {
        self.1
    }

    /// The budget for the disk that holds this directory.
    pub fn on(directory: &Path, limit: Option<u64>) -> DiskBudget {
        let shown = directory.to_path_buf();
        let directory = directory.to_path_buf();
        DiskBudget::of(Some(shown), Box::new(move || ef_store::space(&directory)), limit)
    }

    /// Describes which disk space is exhausted, for use in error and log messages.
    pub fn describe_shortage(&self) -> String {
        let Some(shared) = &self.0 else { return "the disk is full".into() };
        let place =
            shared.directory.as_ref().map_or(String::new(), |directory| format!(" of `{}`", directory.display()));
        let free = |limit: u64| limit.saturating_sub(shared.taken.load(Ordering::Relaxed));
        let disk_free = (shared.disk)().map_or(0, |disk| disk.free);
        if shared.limit.is_some_and(|limit| free(limit) < disk_free) {
            format!("the disk budget{place} is used up ('--disk')")
        } else {
            format!("the disk{place} is full")
        }
    }

    /// Size and free space of the disk, or of the part that may be used. None if it cannot be read.
    pub fn space(&self) -> Option<DiskSpace> {
        let shared = self.0.as_ref()?;
        let disk = (shared.disk)()?;
        let Some(limit) = shared.limit else { return Some(disk) };
        let free = limit.saturating_sub(shared.taken.load(Ordering::Relaxed));
        Some(DiskSpace { total: disk.total.min(limit), free: disk.free.min(free) })
    }

    fn pool(&self, total: u64) -> DiskReserves {
        let checkpoints = self.0.as_ref().map_or(0, |shared| shared.checkpoints.load(Ordering::Relaxed));
        DiskReserves { total, checkpoints }
    }

    /// Bytes that a log whose current size is `held` bytes may write now.
    pub fn available_bytes(&self, need: DiskUse, held: u64) -> u64 {
        let Some(DiskSpace { total, free }) = self.space() else { return u64::MAX };
        // The logs of a low-priority job are full first, and those of a high-priority job last.
        let kept = self.pool(total).keep(need, held);
        free.saturating_sub(match self.1 {
            JobPriority::High => kept - kept / 4,
            JobPriority::Normal => kept,
            JobPriority::Low => kept + total / LOW_PRIORITY_PART,
        })
    }

    /// Bytes that a source may ingest now. Its log has `held` bytes, of which the job has not read `unread`.
    pub fn intake(&self, held: u64, unread: u64) -> u64 {
        let Some(DiskSpace { total, .. }) = self.space() else { return u64::MAX };
        let need = if self.pool(total).is_small(unread) { DiskUse::Input } else { DiskUse::Unread };
        self.available_bytes(need, held)
    }

    /// The size of each segment file of a log whose maximum size is `limit`.
    pub fn file_bytes(&self, limit: u64) -> u64 {
        self.pool(self.space().map_or(u64::MAX, |disk| disk.total)).file_bytes(limit)
    }

    /// Maximum bytes of rows for the parent site that may be logged between two checkpoints. The limit shrinks as the
    /// disk fills up, because such rows can be neither sent nor deleted until they are checkpointed.
    pub fn max_bytes_between_checkpoints(&self) -> u64 {
        let Some(DiskSpace { total, free }) = self.space() else { return u64::MAX };
        let kept = self.pool(total).keep(DiskUse::Uplink, u64::MAX);
        // Allow only a small share of the free space, so that the checkpoint itself still fits after sinks and sources
        // have written a little more.
        (free.saturating_sub(kept) / 16).max(kept / 8)
    }

    /// Records that the size of a log has changed from `before` to `now`.
    pub fn record_log_size(&self, before: &mut u64, now: u64) {
        let Some(shared) = &self.0 else { return };
        let before = std::mem::replace(before, now);
        let taken = |taken: u64| Some((taken + now).saturating_sub(before));
        let _ = shared.taken.try_update(Ordering::Relaxed, Ordering::Relaxed, taken);
    }

    /// Adds to the count of bytes written to logs for the parent site.
    pub fn record_uplink_bytes(&self, bytes: u64) {
        if let Some(shared) = &self.0 {
            shared.uplink.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Bytes written for the parent site since the process started.
    pub fn uplink_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |shared| shared.uplink.load(Ordering::Relaxed))
    }

    /// Records that a log for the parent site will reach its limit after this time, at the current rate of rows.
    pub fn record_time_until_full(&self, ms: u64) {
        if let Some(shared) = &self.0 {
            shared.log_lasts_ms.fetch_min(ms, Ordering::Relaxed);
        }
    }

    /// The shortest time until full that any log has reported since the last call.
    pub fn take_log_lasts_ms(&self) -> Option<u64> {
        let least = self.0.as_ref()?.log_lasts_ms.swap(u64::MAX, Ordering::Relaxed);
        (least < u64::MAX).then_some(least)
    }

    /// Sets the measured size of the data directory, and of the checkpoints in it.
    pub fn measured(&self, taken: u64, checkpoints: u64) {
        if let Some(shared) = &self.0 {
            shared.taken.store(taken, Ordering::Relaxed);
            shared.checkpoints.store(checkpoints, Ordering::Relaxed);
        }
    }

    /// Whether the data directory has a size limit, so that its total size has to be measured.
    pub fn is_limited(&self) -> bool {
        self.0.as_ref().is_some_and(|shared| shared.limit.is_some())
    }
}

impl fmt::Debug for DiskBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Room").field(&self.space()).finish()
    }
}

#[cfg(test)]
mod tests;
