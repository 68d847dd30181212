//! The progress of a job change: a new parallelism, new SQL, a move to other workers, or a pause.
//!
//! The change itself is in the job's record. It waits for a checkpoint, then possibly for sinks to commit that
//! checkpoint, and then the affected failover regions are redeployed from it.
//!
//! New SQL (a new revision) is then on trial: it can be rolled back until its first checkpoint completes.

use super::context::JobContext;
use crate::leader::core::outbox::event_kind;
use crate::meta::{JobRecord, JobState, MetaCommand, SitePartsMode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;

/// How long a change waits for sinks to commit their last rows.
const COMMIT_TIMEOUT_MS: u64 = 30_000;

/// How long a job runs new SQL before the first checkpoint, after which it cannot be rolled back. By then its sinks
/// have connected to their servers ([`ef_proto::plan::ON_TRIAL`]), which have accepted or rejected the first rows.
const TRIAL_MS: u64 = 1_000;

/// The progress of one job's pending change.
#[derive(Default)]
pub struct ChangeProgress {
    phase: ChangePhase,
    /// Whether a new plan has been proposed to the replicated log. An earlier change of the job may still be waiting
    /// for its checkpoint.
    is_proposed: bool,
    /// When the leader last requested the checkpoint that makes a job's new SQL final, or that lets the job take over
    /// an earlier job's operators at edge sites.
    confirmation_requested_ms: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ChangePhase {
    /// No change is pending, or the checkpoint that it starts from has not been triggered yet.
    #[default]
    None,
    /// The change starts from this checkpoint, which is in flight.
    AwaitsCheckpoint(Epoch),
    /// That checkpoint is complete. Sinks that may not run again must commit its rows.
    AwaitsCommit { epoch: Epoch, deadline_ms: u64 },
    /// A failover region failed before those sinks had committed. They commit after the restart, and the change waits
    /// for the next checkpoint.
    CommitInterrupted,
    /// Redeploying the job with its change, or rolling back to its previous SQL, has been proposed.
    Redeploying,
}

impl ChangeProgress {
    pub fn is_proposed(&self) -> bool {
        self.is_proposed
    }

    pub fn set_proposed(&mut self, is_proposed: bool) {
        self.is_proposed = is_proposed;
    }

    pub fn has_started(&self) -> bool {
        self.phase != ChangePhase::None
    }

    pub fn is_waiting_for_checkpoint(&self, epoch: Epoch) -> bool {
        self.phase == ChangePhase::AwaitsCheckpoint(epoch)
    }

    /// If so, no region is scheduled with the old plan, and no checkpoint is triggered.
    pub fn is_redeployment_imminent(&self) -> bool {
        matches!(self.phase, ChangePhase::AwaitsCommit { .. } | ChangePhase::Redeploying)
    }

    pub fn was_sink_commit_interrupted(&self) -> bool {
        self.phase == ChangePhase::CommitInterrupted
    }

    pub fn is_redeploying(&self) -> bool {
        self.phase == ChangePhase::Redeploying
    }

    pub fn reset_phase(&mut self) {
        self.phase = ChangePhase::None;
    }

    pub fn mark_waiting_for_checkpoint(&mut self, epoch: Epoch) {
        self.phase = ChangePhase::AwaitsCheckpoint(epoch);
    }

    pub fn mark_checkpoint_complete(&mut self, epoch: Epoch, must_await_sink_commit: bool, now: u64) {
        self.phase = if must_await_sink_commit {
            ChangePhase::AwaitsCommit { epoch, deadline_ms: now + COMMIT_TIMEOUT_MS }
        } else {
            ChangePhase::Redeploying
        };
    }

    pub fn record_region_restart(&mut self, is_rollback: bool) {
        if is_rollback {
            self.phase = ChangePhase::Redeploying;
        } else if matches!(self.phase, ChangePhase::AwaitsCommit { .. }) {
            self.phase = ChangePhase::CommitInterrupted;
        }
    }

    pub fn propose_redeployment(&mut self, epoch: Epoch, context: &mut JobContext<'_>) {
        self.phase = ChangePhase::Redeploying;
        context.propose(MetaCommand::Proceed { job: context.job_id(), at_ms: context.now, epoch });
    }

    pub fn redeploy_if_sinks_committed(&mut self, committed_upto: Epoch, context: &mut JobContext<'_>) {
        if let ChangePhase::AwaitsCommit { epoch, .. } = self.phase
            && epoch <= committed_upto
        {
            self.propose_redeployment(epoch, context);
        }
    }

    /// Stops waiting for sinks that have not committed in time because their server is unreachable. A move also stops
    /// waiting at `evacuation_deadline_ms`, when the job must leave a worker that is shutting down.
    pub fn redeploy_if_sink_commit_timed_out(
        &mut self,
        evacuation_deadline_ms: Option<u64>,
        context: &mut JobContext<'_>,
    ) {
        let ChangePhase::AwaitsCommit { epoch, deadline_ms } = self.phase else { return };
        let is_move = context.job.pending.as_ref().is_some_and(|pending| pending.pending_sql_revision().is_none());
        let must_evacuate = CLUSTER && is_move && evacuation_deadline_ms.is_some_and(|due_ms| due_ms <= context.now);
        if context.now < deadline_ms && !must_evacuate {
            return;
        }

        let is_pause = context.job.parts == SitePartsMode::Held;
        let (sinks, consequence) = if is_pause || is_move {
            ("sinks", "they publish the rest when the job resumes")
        } else {
            ("sinks that the new revision does not have", "the unpublished rows are lost")
        };
        let limit = if must_evacuate {
            "before their worker's shutdown".into()
        } else {
            format!("within {COMMIT_TIMEOUT_MS} ms")
        };
        let message = format!("{sinks} have not published all rows of checkpoint {epoch} {limit}; {consequence}");

        context.propose_job_event(event_kind::REPLACE, message);
        self.propose_redeployment(epoch, context);
    }

    pub fn has_trial_period_elapsed(&self, job: &JobRecord, now: u64) -> bool {
        now >= job.since_ms.max(self.confirmation_requested_ms) + TRIAL_MS
    }

    pub fn restart_trial_period(&mut self, now: u64) {
        self.confirmation_requested_ms = now;
    }
}

/// Whether the job is running, has no pending change, and its SQL can no longer be rolled back.
pub fn is_running_unchanged(job: &JobRecord) -> bool {
    let can_roll_back = job.before.is_some();
    job.state == JobState::Running && job.pending.is_none() && !can_roll_back
}
