//! Prefetching: before a planned change (move, rescale, new SQL), the future workers download the job's RocksDB files
//! while the job keeps running. The job then pauses only for the changes since.
//!
//! A prefetch is an optimization, and is not in the decision log. If it fails, takes too long or is lost with the
//! leader, the change proceeds, and the tasks download what they lack.
//!
//! In one round, the workers download the files of one checkpoint. If the job completes another meanwhile, a further
//! round may follow, within a budget of rounds and time.

use super::context::JobContext;
use super::regions::{FailoverRegions, SubtaskPlacement};
use crate::leader::SessionId;
use ef_proto::checkpoint::{Manifest, StateFile};
use ef_proto::compact::CompactCollect;
use ef_proto::ids::{Epoch, WorkerId};
use ef_proto::keys::range_of;
use ef_proto::plan::Plan;
use ef_proto::rpc::{CoordinatorMessageBody, PrefetchRequest};
use ef_proto::state_transfer::plan_state_transfer;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long a change waits for prefetching at most.
const PREFETCH_TIMEOUT_MS: u64 = 10 * 60_000;

/// A round that takes longer is followed by another, for the files of the checkpoints that have completed meanwhile.
const SHORT_ROUND_MS: u64 = 1_000;

/// The maximum number of rounds, for a job whose state changes faster than it can be downloaded.
const ROUNDS_MAX: u32 = 5;

/// A change is postponed if its checkpoint has more new files than this since the prefetched one, as after a large
/// compaction, but not more often than `POSTPONEMENTS_MAX`.
const UNFETCHED_BYTES_MAX: u64 = 32 << 20;
const POSTPONEMENTS_MAX: u32 = 2;

/// The progress of prefetching for one job's pending change.
#[derive(Default)]
pub struct StatePrefetch {
    round: Option<PrefetchRound>,
    /// The workers that have prefetched the state of these tasks. The next placement prefers them.
    placement: SubtaskPlacement,
    /// The checkpoint that they have prefetched last.
    manifest: Option<Arc<Manifest>>,
    /// How often the change has skipped its checkpoint, in order to prefetch that too.
    postponements: u32,
}

/// One round of downloads, which the change waits for before it takes its checkpoint.
struct PrefetchRound {
    epoch: Epoch,
    started_ms: u64,
    budget: PrefetchBudget,
    /// The workers that have not finished, with the streams on which they were asked.
    downloading: BTreeMap<WorkerId, SessionId>,
}

/// How much prefetching a change may still wait for.
#[derive(Clone, Copy)]
pub struct PrefetchBudget {
    /// Includes the current round.
    rounds: u32,
    deadline_ms: u64,
}

/// The checkpoint to prefetch, and the job's plan and placement after the change.
pub struct PrefetchTarget {
    pub manifest: Arc<Manifest>,
    pub plan: Plan,
    pub placement: SubtaskPlacement,
}

/// What follows a round of downloads.
pub enum PrefetchOutcome {
    Repeat(PrefetchBudget),
    StartChange,
}

impl PrefetchBudget {
    pub fn for_single_round(now: u64) -> PrefetchBudget {
        PrefetchBudget { rounds: 1, deadline_ms: now + PREFETCH_TIMEOUT_MS }
    }
}

impl StatePrefetch {
    pub fn inherit_placement(&mut self, previous: StatePrefetch) {
        self.placement = previous.placement;
    }

    pub fn prefetched_placement(&self) -> &SubtaskPlacement {
        &self.placement
    }

    pub fn is_in_progress(&self) -> bool {
        self.round.is_some()
    }

    pub fn forget_prefetched_state(&mut self) {
        self.placement.clear();
        self.manifest = None;
        self.postponements = 0;
    }

    /// Returns the budget for a new change. It keeps the deadline of a round that was in progress.
    pub fn cancel_round_and_renew_budget(&mut self, now: u64) -> PrefetchBudget {
        let deadline_ms = self.round.take().map_or(now + PREFETCH_TIMEOUT_MS, |round| round.budget.deadline_ms);
        PrefetchBudget { rounds: ROUNDS_MAX, deadline_ms }
    }

    /// Asks the future workers to download their files. Returns false if there is nothing to wait for.
    pub fn start_round(
        &mut self,
        target: PrefetchTarget,
        budget: PrefetchBudget,
        context: &mut JobContext<'_>,
    ) -> bool {
        let epoch = target.manifest.epoch;
        let mut downloading = BTreeMap::new();

        for (worker_id, files) in group_files_by_worker(&target) {
            let Some(worker) = context.workers.get(&worker_id).filter(|worker| worker.hello.prefetches) else {
                continue;
            };
            let Some(session) = worker.session else { continue };

            let request = PrefetchRequest {
                job: context.job_id(),
                epoch,
                plan: context.job.plan.clone(),
                state: context.job.state_root.clone(),
                files: files.into_iter().cloned().collect(),
            };
            context.outbox.send_to_worker(&worker_id, session, CoordinatorMessageBody::Prefetch(Box::new(request)));
            downloading.insert(worker_id, session);
        }
        if downloading.is_empty() {
            return false;
        }

        self.placement = target.placement;
        self.manifest = Some(target.manifest);
        self.round = Some(PrefetchRound { epoch, started_ms: context.now, budget, downloading });
        true
    }

    /// Returns false if the report is not about the current round.
    pub fn mark_worker_finished(&mut self, worker: &WorkerId, epoch: Epoch) -> bool {
        let Some(round) = self.round.as_mut().filter(|round| round.epoch == epoch) else { return false };
        round.downloading.remove(worker);
        true
    }

    /// Ends the current round once the workers have finished, or waiting for them is pointless.
    pub fn try_finish_round(
        &mut self,
        latest_epoch: Option<Epoch>,
        regions: &FailoverRegions,
        context: &JobContext<'_>,
    ) -> Option<PrefetchOutcome> {
        let round = self.round.as_mut()?;
        // Do not wait for a worker whose stream has closed: the request or its response may be lost.
        round.downloading.retain(|worker, session| context.workers.current_session(worker) == Some(*session));

        let evacuation_ms = regions.earliest_evacuation_deadline_ms(context.workers).unwrap_or(u64::MAX);
        let has_time = context.now < evacuation_ms.min(round.budget.deadline_ms);
        let may_wait = context.job.pending.is_some() && regions.are_all_running() && has_time;
        if may_wait && !round.downloading.is_empty() {
            return None;
        }

        let PrefetchRound { epoch, started_ms, budget, .. } = self.round.take()?;
        let is_outdated = latest_epoch.is_some_and(|latest| latest > epoch);
        if may_wait && is_outdated && budget.rounds > 1 && context.now > started_ms + SHORT_ROUND_MS {
            return Some(PrefetchOutcome::Repeat(PrefetchBudget { rounds: budget.rounds - 1, ..budget }));
        }
        Some(PrefetchOutcome::StartChange)
    }

    /// Whether the job would pause for long to download the new files of `latest`, if the change started from it.
    pub fn should_postpone_change(&self, latest: &Manifest) -> bool {
        let Some(prefetched) = &self.manifest else { return false };
        if self.placement.is_empty() || self.postponements >= POSTPONEMENTS_MAX {
            return false;
        }

        // Compare the files: the large checkpoint may be an earlier one, which was uploading when the last round ended.
        let needed: BTreeSet<&StateFile> = latest.files().compact_collect();
        let fetched: BTreeSet<&StateFile> = prefetched.files().compact_collect();
        needed.difference(&fetched).map(|file| file.bytes).sum::<u64>() > UNFETCHED_BYTES_MAX
    }

    pub fn record_postponement(&mut self) {
        self.postponements += 1;
    }
}

/// The SSTs of the checkpoint that each worker needs for its future subtasks.
fn group_files_by_worker(target: &PrefetchTarget) -> BTreeMap<WorkerId, BTreeSet<&StateFile>> {
    let PrefetchTarget { manifest, plan, placement } = target;
    let transfer = plan_state_transfer(manifest, plan);
    let tasks = plan.tasks();

    let mut files: BTreeMap<WorkerId, BTreeSet<&StateFile>> = BTreeMap::new();
    for state in &manifest.operators {
        // Find the task of the new plan that takes over this operator's state.
        let Some(task) = transfer.list_heirs(state.id).find_map(|successor| tasks.of(successor)) else { continue };
        for subtask in task.subtasks() {
            let Some(worker) = placement.get(&subtask) else { continue };
            let key_groups = range_of(subtask.index, task.parallelism, plan.max_parallelism);
            let overlapping = state
                .subtasks
                .iter()
                .filter(|old| old.key_groups.start < key_groups.end && key_groups.start < old.key_groups.end);

            for file in overlapping.flat_map(|old| &old.keyed).filter(|file| file.is_sst()) {
                files.entry(worker.clone()).or_default().insert(file);
            }
        }
    }
    files
}
