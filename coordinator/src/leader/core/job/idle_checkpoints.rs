//! Skips the periodic checkpoints of a job in which nothing happens: each costs CPU time, and wears flash memory.
//!
//! Skipping is always safe: it can only delay a commit. Activity is taken from the subtasks' heartbeats. A skipped
//! checkpoint is taken as soon as there is some, so the first row after a pause waits for at most one heartbeat.

use super::plans::has_operators_at_sites;
use crate::leader::core::config::LeaderConfig;
use crate::meta::JobRecord;
use ef_proto::counters::{Counter, CounterKind};
use ef_proto::placement::Tier;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::rpc::SubtaskLoad;

/// The default of `execution.checkpointing.idle-interval` at gateways and devices.
const EDGE_IDLE_INTERVAL_MS: u64 = 3_600_000;

/// The default in the other tiers.
const IDLE_INTERVAL_MS: u64 = 600_000;

/// There, a job with a shorter checkpoint interval skips none by default: waiting for a heartbeat could delay its rows.
const SKIPPABLE_INTERVAL_MIN_MS: u64 = 2_000;

/// The idle interval with which no checkpoint is skipped.
const NEVER_SKIP_MS: u64 = 0;

/// A job is idle after this time without activity.
const QUIET_MS: u64 = 15_000;

const ACTIVITY_COUNTERS: [Counter; 6] =
    [Counter::RowsIn, Counter::RowsOut, Counter::Bytes, Counter::BadRows, Counter::Duplicates, Counter::Tombstones];

/// Tracks whether a job's checkpoints still have anything to record.
#[derive(Debug, Default)]
pub struct IdleCheckpoints {
    /// The interval between the checkpoints of an idle job, or [`NEVER_SKIP_MS`].
    interval_ms: u64,
    /// Whether a subtask has reported activity since the last decision.
    has_new_activity: bool,
    last_active_ms: u64,
    /// The number of completed checkpoints that were triggered after `last_active_ms`.
    quiet_checkpoints: usize,
    last_completed_ms: u64,
    /// When a checkpoint was last skipped because the newest one was still current.
    last_skipped_ms: u64,
    /// Whether a checkpoint has been skipped since the last activity.
    is_skipping: bool,
    /// No subtask has reported yet, so nothing shows that the job is idle.
    awaits_metrics: bool,
}

impl IdleCheckpoints {
    pub fn new(plan: &Plan, interval_ms: u64) -> IdleCheckpoints {
        let may_skip = !plan.operators.iter().any(|operator| needs_checkpoints_when_idle(&operator.kind));
        IdleCheckpoints {
            interval_ms: if may_skip { interval_ms } else { NEVER_SKIP_MS },
            awaits_metrics: true,
            ..IdleCheckpoints::default()
        }
    }

    pub fn record_load(&mut self, previous: Option<&SubtaskLoad>, load: &SubtaskLoad) {
        self.awaits_metrics = false;
        self.has_new_activity |=
            previous.is_none_or(|previous| has_activity_between(previous, load) || has_losses_between(previous, load));
    }

    /// After a failure, periodic checkpoints resume until they succeed again.
    pub fn record_failure(&mut self) {
        self.quiet_checkpoints = 0;
        self.is_skipping = false;
    }

    pub fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Whether activity has followed a skipped checkpoint, which is then overdue.
    pub fn has_resumed(&self) -> bool {
        self.is_skipping && self.has_new_activity
    }

    pub fn last_skipped_ms(&self) -> u64 {
        self.last_skipped_ms
    }

    pub fn record_completion(&mut self, triggered_ms: u64, now: u64) {
        self.quiet_checkpoints += usize::from(triggered_ms >= self.last_active_ms);
        self.last_completed_ms = now;
    }

    /// Returns whether to skip a checkpoint that `is_due`. Skipping begins only when all `retained` checkpoints, and
    /// at least two, are newer than the last activity, because on-disk logs of rows are not trimmed before that.
    pub fn decide_whether_to_skip(&mut self, is_due: bool, retained: usize, now: u64) -> bool {
        if std::mem::take(&mut self.has_new_activity) {
            self.last_active_ms = now;
            self.is_skipping = false;
            self.quiet_checkpoints = 0;
        }

        let is_idle =
            !self.awaits_metrics && self.quiet_checkpoints >= retained.max(2) && now >= self.last_active_ms + QUIET_MS;
        let should_skip = is_due && is_idle && now < self.last_completed_ms.saturating_add(self.interval_ms);
        if should_skip {
            self.last_skipped_ms = now;
            self.is_skipping = true;
        }
        should_skip
    }
}

/// The idle interval of a job that does not set `execution.checkpointing.idle-interval`.
pub fn choose_default_idle_interval_ms(
    job: &JobRecord,
    plan: &Plan,
    interval_ms: Option<u64>,
    leader: &LeaderConfig,
) -> u64 {
    if leader.tier <= Tier::Gateway {
        return EDGE_IDLE_INTERVAL_MS;
    }
    // `efctl run` learns only from a checkpoint that another process has taken over its job.
    if !ef_proto::features::CLUSTER || leader.is_single_job_process() {
        return NEVER_SKIP_MS;
    }

    let interval_min_ms = SKIPPABLE_INTERVAL_MIN_MS.max(2 * leader.heartbeat_interval_ms);
    let spans_tiers = has_operators_at_sites(job) || plan.operators.iter().any(|operator| operator.kind.is_bridge());
    if spans_tiers || interval_ms.is_none_or(|ms| ms < interval_min_ms) { NEVER_SKIP_MS } else { IDLE_INTERVAL_MS }
}

/// Whether checkpoints do work that no counter shows, such as publishing models.
fn needs_checkpoints_when_idle(kind: &OperatorKind) -> bool {
    matches!(kind, OperatorKind::Learn(_) | OperatorKind::Guard(_))
        || ef_connectors::describe_table(kind).is_some_and(|table| table.needs_idle_checkpoints)
}

fn has_activity_between(previous: &SubtaskLoad, current: &SubtaskLoad) -> bool {
    ACTIVITY_COUNTERS.iter().any(|counter| previous.counts[*counter] != current.counts[*counter])
        || previous.watermark_ms != current.watermark_ms
        || previous.idle != current.idle
        || previous.backlog.map(|backlog| backlog.rows) != current.backlog.map(|backlog| backlog.rows)
        // A site's copy of a broadcast table has started or stopped receiving changes.
        || previous.copy.map(|copy| copy.current_until_ms.is_some())
            != current.copy.map(|copy| copy.current_until_ms.is_some())
}

/// A checkpoint stores the counts of lost rows, which can grow while no row arrives.
fn has_losses_between(previous: &SubtaskLoad, load: &SubtaskLoad) -> bool {
    Counter::of(CounterKind::Loss).any(|counter| previous.counts[counter] != load.counts[counter])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_pause_after_the_retained_ones_and_resume_with_activity() {
        let mut idle = IdleCheckpoints { interval_ms: 100_000, ..IdleCheckpoints::default() };
        let mut taken = Vec::new();
        for second in (0..200).step_by(10) {
            idle.has_new_activity = second == 150;
            if !idle.decide_whether_to_skip(true, 3, second * 1_000) {
                idle.record_completion(second * 1_000, second * 1_000);
                taken.push(second);
            }
        }
        assert_eq!(taken, [0, 10, 20, 120, 150, 160, 170]);
    }
}
