//! What a source's thread reports besides its records: its connection, errors, gaps and warnings. The task copies them
//! into its metrics. Stalls need no task, and go to a reporter of `SubtaskContext::stall_reasons`.

use crate::metrics::OperatorMetrics;
use crate::sync::lock;
use ef_proto::counters::Counter;
use ef_proto::rpc::InputWarning;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// How long a warning is shown after its last report.
const WARNING_MS: u64 = 60_000;
/// Every heartbeat has all warnings.
const WARNINGS_MAX: usize = 32;

/// The state of a source's input, shared by its thread and its task.
#[derive(Default)]
pub struct IntakeStatus {
    is_connected: AtomicBool,
    errors: AtomicU64,
    lost_rows: AtomicU64,
    /// Each with the time of its last report.
    warnings: Mutex<Vec<(InputWarning, i64)>>,
}

impl IntakeStatus {
    pub fn set_connected(&self, is_connected: bool) {
        self.is_connected.store(is_connected, Ordering::Relaxed);
    }

    /// Counts an error that the source recovers from.
    pub fn count_error(&self) {
        self.errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Shows the warning in `efctl why` for a minute, and once as a LOSS event. It replaces one with the same subject.
    /// Returns whether it is new.
    pub fn report_warning(&self, warning: InputWarning, now_ms: i64) -> bool {
        let mut warnings = lock(&self.warnings);
        if let Some(known) = warnings.iter_mut().find(|(known, _)| known.subject == warning.subject) {
            *known = (warning, now_ms);
            return false;
        }

        let fits = warnings.len() < WARNINGS_MAX;
        if fits {
            warnings.push((warning, now_ms));
        }
        fits
    }

    /// Counts readings that will never become rows. Only the task may, and a replay from its last position must count
    /// them again.
    pub fn count_lost_rows(&self, lost_rows: u64) {
        self.lost_rows.fetch_add(lost_rows, Ordering::Relaxed);
    }

    /// Counts lost rows, and reports and logs the cause. A gap of unknown size counts as 1.
    pub fn report_gap(&self, table: &str, lost_rows: u64, cause: InputWarning, now_ms: i64) {
        self.count_lost_rows(lost_rows);
        if self.report_warning(cause.clone(), now_ms) {
            tracing::warn!("table \"{table}\": {}, {}. {}", cause.subject, cause.detail, cause.remedy);
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    pub(super) fn list_warnings(&self, now_ms: i64) -> Vec<InputWarning> {
        let mut warnings = lock(&self.warnings);
        warnings.retain(|(_, reported_ms)| now_ms.abs_diff(*reported_ms) < WARNING_MS);
        warnings.iter().map(|(warning, _)| warning.clone()).collect()
    }

    pub(super) fn update_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::ConnectionErrors, self.errors.load(Ordering::Relaxed));
        metrics.set(Counter::LostRows, self.lost_rows.load(Ordering::Relaxed));
    }
}
