//! Moves a job off the workers on which it keeps failing, whatever the cause. Not in the decision log.

use super::LeaderCore;
use crate::failure::FailureDetail;
use crate::insight::finding::{FindingSeverity, FindingSubject};
use crate::insight::formatting::quoted;
use ef_proto::error::ErrorKind;
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::plan::OperatorKind;
use ef_proto::wire::generated::control::Finding;
use std::collections::BTreeMap;

/// After this many failures on a worker, a job prefers the others.
const FAILURES_MAX: u32 = 3;
/// A worker's failures are forgotten this long after the last one.
const REMEMBERED_MS: u64 = 10 * 60_000;

/// The recent failures of one job, by worker.
#[derive(Clone, Debug, Default)]
pub struct WorkerBlocklist(BTreeMap<WorkerId, WorkerFailures>);

#[derive(Clone, Debug, Default)]
struct WorkerFailures {
    count: u32,
    last_ms: u64,
    error: String,
}

impl WorkerBlocklist {
    /// The workers to avoid, beginning with the latest failure. A job that fails everywhere thus tries each in turn.
    pub fn list_blocked(&self, now: u64) -> Vec<&WorkerId> {
        let mut blocked: Vec<_> =
            self.0.iter().filter(|(_, it)| it.count >= FAILURES_MAX && now < it.last_ms + REMEMBERED_MS).collect();
        blocked.sort_by_key(|(_, failures)| std::cmp::Reverse(failures.last_ms));
        blocked.into_iter().map(|(worker, _)| worker).collect()
    }
}

/// Whether an operator keeps acknowledged rows on its worker's disk, which a move without a checkpoint would leave behind.
fn has_local_log(kind: &OperatorKind) -> bool {
    ef_connectors::describe_table(kind).is_some_and(|table| table.has_local_log)
}

impl LeaderCore {
    /// Counts a failure against the worker that has reported it, or else against the one that has declined a checkpoint.
    pub(super) fn record_worker_failure(&mut self, job: &JobId, failure: &FailureDetail, now: u64) {
        let Some(run) = self.runs.get_mut(job) else { return };
        let declined_by = run.sharing.declined_by.take();
        let reporter = (!failure.worker.is_empty()).then(|| WorkerId(failure.worker.clone()));
        let Some(worker) = reporter.or(declined_by) else { return };
        if failure.kind == ErrorKind::BrokenChannel || run.plan.operators.iter().any(|op| has_local_log(&op.kind)) {
            return;
        }

        let blocklist = &mut run.sharing.blocklist.0;
        blocklist.retain(|_, failures| now < failures.last_ms + REMEMBERED_MS);
        let failures = blocklist.entry(worker).or_default();
        // The regions that one crash takes down count once.
        failures.count += u32::from(failures.last_ms != now);
        failures.last_ms = now;
        failures.error.clone_from(&failure.error);
    }

    /// Reports the workers on which a job kept failing that has since completed a checkpoint elsewhere.
    pub(super) fn list_blocked_workers(&self, now: u64) -> Vec<Finding> {
        let mut findings = BTreeMap::new();
        for job in self.listed_jobs().filter(|job| !job.state.has_ended()) {
            let Some(blocklist) = self.runs.get(&job.id).map(|run| &run.sharing.blocklist) else { continue };
            let blocked = blocklist.list_blocked(now);
            // A job that has failed on its present workers too was probably the cause itself.
            let mut present = job.regions.values().flat_map(|region| region.slots.keys());
            if job.regions.is_empty() || present.any(|worker| blocklist.0.contains_key(worker)) {
                continue;
            }

            for worker in blocked
                .into_iter()
                .filter(|worker| self.workers.session(worker).is_some() && !self.meta.cordoned.contains(worker))
            {
                let WorkerFailures { count, last_ms, error } = &blocklist.0[worker];
                if job.newest().is_some_and(|checkpoint| checkpoint.completed_at_ms > *last_ms) {
                    let text = format!(
                        "Job `{}` has left worker `{worker}`, where it failed {count} times: {error}",
                        job.name
                    );
                    let remedy = "Check the worker's disk, memory and network. Cordon it to keep other jobs off it.";
                    let commands = [format!("efctl cordon {}", quoted(&worker.0))];
                    let subject = FindingSubject::named("worker", &worker.0);
                    findings.insert(
                        worker,
                        subject.finds(FindingSeverity::Warning, "worker_fails", text, remedy, &commands),
                    );
                }
            }
        }
        findings.into_values().collect()
    }
}
