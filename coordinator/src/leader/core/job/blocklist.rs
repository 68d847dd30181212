//! Moves a job off the workers on which it keeps failing, whatever the cause. Not in the decision log.

use crate::failure::FailureDetail;
use ef_proto::compact::CompactSort;
use ef_proto::error::ErrorKind;
use ef_proto::ids::WorkerId;
use ef_proto::plan::{Plan, PlanOperator};
use std::collections::BTreeMap;

/// After this many failures on a worker, a job prefers the others.
const FAILURES_MAX: u32 = 3;

/// A worker's failures are forgotten this long after the last one.
const RETENTION_MS: u64 = 10 * 60_000;

/// The recent failures of one job, by worker.
#[derive(Default)]
pub struct WorkerBlocklist {
    failures: BTreeMap<WorkerId, WorkerFailures>,
    /// The worker that has last declined a checkpoint.
    declined_by: Option<WorkerId>,
}

/// The recent failures of one job on one worker.
#[derive(Default)]
pub struct WorkerFailures {
    pub count: u32,
    pub last_ms: u64,
    pub error: String,
}

impl WorkerBlocklist {
    pub fn record_declined_checkpoint(&mut self, worker: &WorkerId) {
        self.declined_by = Some(worker.clone());
    }

    /// Counts a failure against the worker that reported it, or else against the one that has declined a checkpoint.
    pub fn record_failure(&mut self, failure: &FailureDetail, plan: &Plan, now: u64) {
        let declined_by = self.declined_by.take();
        let suspect = if failure.worker.is_empty() { declined_by } else { Some(WorkerId(failure.worker.clone())) };
        let Some(worker) = suspect else { return };
        // A broken channel may be the fault of the worker at its other end. A job with a local log must not move.
        if failure.kind == ErrorKind::BrokenChannel || plan.operators.iter().any(has_log_on_local_disk) {
            return;
        }

        self.failures.retain(|_, failures| now < failures.last_ms + RETENTION_MS);
        let failures = self.failures.entry(worker).or_default();
        // The regions that one crash takes down count once.
        if failures.last_ms != now {
            failures.count += 1;
        }
        failures.last_ms = now;
        failures.error.clone_from(&failure.error);
    }

    pub fn has_failures_on(&self, worker: &WorkerId) -> bool {
        self.failures.contains_key(worker)
    }

    /// The workers to avoid, beginning with the latest failure. A job that fails everywhere thus tries each in turn.
    pub fn list_blocked_workers(&self, now: u64) -> Vec<(&WorkerId, &WorkerFailures)> {
        let mut blocked: Vec<_> = self
            .failures
            .iter()
            .filter(|(_, failures)| failures.count >= FAILURES_MAX && now < failures.last_ms + RETENTION_MS)
            .collect();
        blocked.compact_sort_by_key(|(_, failures)| std::cmp::Reverse(failures.last_ms));
        blocked
    }
}

/// Whether an operator keeps acknowledged rows on its worker's disk, which a move without a checkpoint leaves behind.
fn has_log_on_local_disk(operator: &PlanOperator) -> bool {
    ef_connectors::describe_table(&operator.kind).is_some_and(|table| table.has_local_log)
}
