//! Metrics of one operator's subtask, updated by its task once per batch and read by the heartbeat. The counters are
//! listed in [`ef_proto::counters`].

mod result_tap;
mod stall_reasons;
mod tap;
mod task;
#[cfg(feature = "vision")]
mod thumbnails;
mod withheld;
mod work;

pub use result_tap::ResultTap;
pub use stall_reasons::{StallReasons, StallReporter};
pub use tap::SampleTap;
pub use task::{TaskClock, TaskThreadGuard, end_checkpoint_phase, measure_wait, register_task_thread, steady_ms};
pub use withheld::WithheldMessages;
pub use work::WorkClock;

use crate::sync::lock;
use ef_proto::checkpoint::LossCounts;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::features::Feature;
use ef_proto::ids::{DeploymentId, SubtaskId};
use ef_proto::rpc::{CopyStatus, InputWarning, LaggingSite, LateRow, SinkBacklog, SiteAbsence, SubtaskLoad};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

/// The metrics of one operator's subtask. All atomics are relaxed: each counter is read on its own, and a reader may be
/// a batch behind.
#[derive(Debug, Default)]
pub struct OperatorMetrics {
    /// The counter values, indexed by [`Counter`]. The task's busy, idle and blocked times are stored separately.
    counts: AtomicCounts,
    pub first_late: OnceLock<LateRow>,
    /// The location of the first row that a source could not read, and its error.
    pub first_error: OnceLock<String>,
    /// The location and error of the first field that a source could not read.
    pub field_error: OnceLock<String>,
    /// A source's warnings for the user about its input, without duplicates.
    notes: Mutex<Vec<SourceNotice>>,
    warnings: Mutex<Vec<InputWarning>>,
    /// The timestamp of the first row that was so far in the future that it was not allowed to advance the watermark.
    pub first_future_time_ms: AtomicI64,
    /// Rows that a sink has accepted, and that wait on this machine's disk to be sent to the parent site.
    backlog: Mutex<Option<SinkBacklog>>,
    /// The copy of a broadcast table that a source keeps, once it is in use.
    copy: Mutex<Option<CopyStatus>>,
    /// Sites that a source reads and that have been offline for a long time.
    absent: Mutex<Vec<SiteAbsence>>,
    /// The site whose rows a source's event time waits for.
    waits_for: Mutex<Option<LaggingSite>>,
    /// Why the subtask is blocked, as reported by its connector or by the upload of its state.
    pub stall_reasons: StallReasons,
    /// The rows that a plain `LIMIT` had accepted before the restored checkpoint.
    pub restored_limit_rows: AtomicU64,
    /// The current watermark; `i64::MIN` before the first one.
    pub watermark_ms: AtomicI64,
    /// The operator is idle: downstream operators do not wait for its event time until its next watermark.
    pub is_idle: AtomicBool,
    /// For the source of a broadcast table: whether it would receive a change of the table now.
    pub is_connected: AtomicBool,
    pub time: TaskClock,
    pub work: WorkClock,
    pub tap: SampleTap,
    pub result: ResultTap,
    /// Set if the operator's messages must not leave this machine.
    pub withheld: OnceLock<WithheldMessages>,
    /// The library and device that run the operator's model.
    runtime: Mutex<String>,
}

/// One atomic value for each counter of an operator.
#[derive(Debug)]
struct AtomicCounts([AtomicU64; Counter::ALL.len()]);

impl Default for AtomicCounts {
    fn default() -> AtomicCounts {
        AtomicCounts(Counter::ALL.map(|_| AtomicU64::new(0)))
    }
}

/// A warning for the user about a source's input, such as an unexpected encoding or header. It does not fail the job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceNotice {
    /// Where in the input it was first seen.
    pub location: String,
    pub message: String,
}

/// Maximum notices per subtask, because every file may produce a different one.
const NOTES_MAX: usize = 32;

/// The metrics of an operator's subtask, with its name and role for display.
#[derive(Clone, Debug)]
pub struct LabelledMetrics {
    pub subtask: SubtaskId,
    pub name: String,
    pub role: OperatorRole,
    pub metrics: Arc<OperatorMetrics>,
}

/// Whether an operator is a source or a sink, and of which table, for labelling its metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorRole {
    Source { table: String },
    Sink { table: String },
    Operator,
}

impl OperatorMetrics {
    pub fn new() -> Arc<OperatorMetrics> {
        OperatorMetrics::with_stall_reasons(StallReasons::default())
    }

    /// Creates the metrics. `stall_reasons`: where the subtask's connector reports why it is blocked.
    pub fn with_stall_reasons(stall_reasons: StallReasons) -> Arc<OperatorMetrics> {
        let metrics = OperatorMetrics { stall_reasons, ..OperatorMetrics::default() };
        metrics.watermark_ms.store(i64::MIN, Ordering::Relaxed);
        Arc::new(metrics)
    }

    /// Stores the notice if it is new. False: it is a duplicate, or the limit is reached.
    pub fn record_notice_if_new(&self, note: &SourceNotice) -> bool {
        let mut notes = lock(&self.notes);
        let new = notes.len() < NOTES_MAX && notes.iter().all(|known| known.message != note.message);
        if new {
            notes.push(note.clone());
        }
        new
    }

    pub fn notes(&self) -> Vec<SourceNotice> {
        lock(&self.notes).clone()
    }

    pub fn set_warnings(&self, warnings: Vec<InputWarning>) {
        *lock(&self.warnings) = warnings;
    }

    pub fn set_backlog(&self, backlog: SinkBacklog) {
        *lock(&self.backlog) = Some(backlog);
    }

    /// The rows that a sink has deleted from its full buffer. They are not part of [`Counter::DroppedRows`].
    pub fn dropped_backlog_rows(&self) -> u64 {
        lock(&self.backlog).map_or(0, |backlog| backlog.dropped_rows)
    }

    pub fn set_copy(&self, copy: Option<CopyStatus>) {
        *lock(&self.copy) = copy;
    }

    pub fn set_runtime(&self, runtime: String) {
        *lock(&self.runtime) = runtime;
    }

    pub fn has_table_copy(&self) -> bool {
        lock(&self.copy).is_some()
    }

    pub fn set_offline_sites(&self, absent: Vec<SiteAbsence>) {
        *lock(&self.absent) = absent;
    }

    pub fn set_lagging_site(&self, site: Option<LaggingSite>) {
        *lock(&self.waits_for) = site;
    }

    pub fn add(&self, counter: Counter, n: u64) {
        self.counts.0[counter as usize].fetch_add(n, Ordering::Relaxed);
    }

    /// Sets a counter whose total is maintained elsewhere.
    pub fn set(&self, counter: Counter, value: u64) {
        self.counts.0[counter as usize].store(value, Ordering::Relaxed);
    }

    pub fn get(&self, counter: Counter) -> u64 {
        self.counts.0[counter as usize].load(Ordering::Relaxed)
    }

    pub fn counts(&self) -> CounterValues {
        let mut counts = self.time.counts();
        counts.add(&Counter::ALL.into_iter().map(|counter| (counter, self.get(counter))).collect());
        counts
    }

    /// What the subtask has lost since it was deployed, for a checkpoint.
    pub fn snapshot_losses(&self) -> Box<LossCounts> {
        let mut first_bad = self.first_error.get().or(self.field_error.get()).cloned();
        if let Some(message) = &mut first_bad {
            self.stall_reasons.hide_secrets(message);
            if Feature::Site.is_built()
                && let Some(withheld) = self.withheld.get()
            {
                withheld.replace_message(message);
            }
        }
        Box::new(LossCounts::of_subtask(&self.counts(), first_bad.as_deref()))
    }
}

impl LabelledMetrics {
    /// The counters as they are sent to the coordinator.
    pub fn to_subtask_load(&self, deployment: &DeploymentId) -> SubtaskLoad {
        let watermark_ms = self.metrics.watermark_ms.load(Ordering::Relaxed);
        let mut load = SubtaskLoad {
            deployment: deployment.clone(),
            subtask: self.subtask,
            counts: self.metrics.counts(),
            watermark_ms: (watermark_ms != i64::MIN).then_some(watermark_ms),
            warnings: lock(&self.metrics.warnings).clone(),
            first_bad: self.metrics.first_error.get().or(self.metrics.field_error.get()).cloned(),
            first_late: self.metrics.first_late.get().copied(),
            backlog: *lock(&self.metrics.backlog),
            absent: lock(&self.metrics.absent).clone(),
            obstacle: self.metrics.stall_reasons.most_severe(),
            idle: self.metrics.is_idle.load(Ordering::Relaxed),
            waits_for: lock(&self.metrics.waits_for).clone(),
            work_us: self.metrics.work.micros(),
            sample: None,
            copy: *lock(&self.metrics.copy),
            runtime: lock(&self.metrics.runtime).clone(),
            clock_lead_ms: None,
        };

        for message in load.first_bad.iter_mut().chain(load.warnings.iter_mut().map(|warning| &mut warning.detail)) {
            self.metrics.stall_reasons.hide_secrets(message);
        }
        if Feature::Site.is_built()
            && let Some(withheld) = self.metrics.withheld.get()
        {
            withheld.replace_in_load(&mut load);
            if !matches!(self.role, OperatorRole::Source { .. }) {
                withheld.replace_in_stall(&mut load);
            }
        }
        load
    }
}
