//! Prefetching: before a planned change (move, rescale, new SQL), the future workers download the job's RocksDB files while
//! the job keeps running. The job then pauses only for the changes since.
//!
//! A prefetch is an optimization, and is not in the decision log. If it fails, takes too long or is lost with the leader,
//! the change proceeds, and the tasks download what they lack.

use super::LeaderCore;
use super::run::{ChangePhase, JobExecution};
use super::scheduling::place_region;
use crate::leader::SessionId;
use ef_proto::checkpoint::{Manifest, StateFile};
use ef_proto::ids::{Epoch, JobId, SubtaskId, WorkerId};
use ef_proto::keys::range_of;
use ef_proto::plan::Plan;
use ef_proto::rpc::{CoordinatorMessageBody, PrefetchRequest};
use ef_proto::state_transfer::plan_state_transfer;
use std::collections::{BTreeMap, BTreeSet};

/// How long a change waits for prefetching at most.
const PREFETCH_MS: u64 = 10 * 60_000;

/// A round that takes longer is followed by another one, for the files of the checkpoints that have completed meanwhile.
const SHORT_ROUND_MS: u64 = 1_000;

/// The maximum number of rounds, for a job whose state changes faster than it can be downloaded.
const ROUNDS_MAX: u32 = 5;

/// A change is postponed if its checkpoint has more new files than this since the prefetched one, as after a large
/// compaction, but not more often than `POSTPONEMENTS_MAX`.
const UNFETCHED_BYTES_MAX: u64 = 32 << 20;
const POSTPONEMENTS_MAX: u32 = 2;

/// One round of downloads that a job's pending change waits for.
pub struct PrefetchRound {
    number: u32,
    epoch: Epoch,
    started_ms: u64,
    /// The workers that have not finished, with the streams on which they were asked.
    waiting: BTreeMap<WorkerId, SessionId>,
    /// When the first round began.
    since_ms: u64,
}

impl LeaderCore {
    /// Starts prefetching for the job's pending change. Returns false if there is nothing to wait for.
    pub(super) fn start_prefetch(&mut self, job: &JobId, now: u64) -> bool {
        let Some(run) = self.runs.get_mut(job) else { return false };
        let before = run.prefetch.take();
        let since_ms = before.map_or(now, |round| round.since_ms);
        run.change == ChangePhase::None && run.all_running() && self.start_round(job, 1, since_ms, now)
    }

    /// Called when the checkpoint that a prefetched change would start from is complete. If the job would pause for
    /// downloading that checkpoint's new files, prefetches them too and returns true; the change then takes another one.
    pub(super) fn postpones_change(&mut self, job: &JobId, now: u64) -> bool {
        let Some(run) = self.runs.get(job).filter(|run| !run.planned.is_empty()) else { return false };
        let (Some(newest), Some(prefetched)) = (&run.manifest, &run.prefetched) else { return false };
        // The large checkpoint may be an earlier one, which was still uploading when the last round ended.
        let unfetched = &newest.files().collect::<BTreeSet<_>>() - &prefetched.files().collect();
        let is_large = unfetched.iter().map(|file| file.bytes).sum::<u64>() > UNFETCHED_BYTES_MAX;
        let has_time = self.move_by_ms(job).is_none_or(|by_ms| now < by_ms);
        let may_wait = run.postponements < POSTPONEMENTS_MAX;
        let postpones = is_large && has_time && may_wait && self.start_round(job, ROUNDS_MAX, now, now);
        if let Some(run) = self.runs.get_mut(job).filter(|_| postpones) {
            (run.change, run.postponements) = (ChangePhase::None, run.postponements + 1);
        }
        postpones
    }

    fn start_round(&mut self, id: &JobId, number: u32, since_ms: u64, now: u64) -> bool {
        let (Some(run), Some(job)) = (self.runs.get(id), self.meta.jobs.get(id)) else { return false };
        let (Some(manifest), Some(pending)) = (run.manifest.clone(), &job.pending) else { return false };
        if job.is_held() || run.sharing.preempted.is_some() || !manifest.files().any(StateFile::is_sst) {
            return false;
        }

        let encoded = pending.rescale.as_ref().map_or(&job.plan, |change| &change.plan);
        let Ok(plan) = Plan::decode(encoded) else { return false };
        let Some(planned) = self.future_placement(id, run, &plan, &pending.regions) else { return false };
        let encoded = job.plan.clone();
        let state = job.state_root.clone();
        let epoch = manifest.epoch;
        let mut waiting = BTreeMap::new();

        for (worker, files) in files_by_worker(&manifest, &plan, &planned) {
            let known = self.workers.known.get(&worker).filter(|known| known.hello.prefetches);
            let Some(session) = known.and_then(|known| known.session) else { continue };
            let files = files.into_iter().cloned().collect();
            let request =
                PrefetchRequest { job: id.clone(), epoch, plan: encoded.clone(), state: state.clone(), files };
            self.send(&worker, CoordinatorMessageBody::Prefetch(Box::new(request)));
            waiting.insert(worker, session);
        }

        let Some(run) = self.runs.get_mut(id).filter(|_| !waiting.is_empty()) else { return false };
        (run.planned, run.prefetched) = (planned, Some(manifest));
        run.prefetch = Some(PrefetchRound { number, epoch, started_ms: now, waiting, since_ms });
        true
    }

    /// Where the tasks of these regions would run if they were placed now. None if they do not fit.
    fn future_placement(
        &self,
        job: &JobId,
        run: &JobExecution,
        plan: &Plan,
        regions: &[u32],
    ) -> Option<BTreeMap<SubtaskId, WorkerId>> {
        let tasks = plan.tasks();
        let mut views = self.views_for_change(job, &tasks, regions);
        let running = run.regions.iter().flat_map(|region| region.previous.clone());
        let previous = running.chain(run.planned.clone()).collect();
        let mut planned = BTreeMap::new();
        for region in regions {
            planned.extend(place_region(&tasks, *region, &mut views, &previous).ok()?.tasks);
        }
        Some(planned)
    }

    pub(super) fn prefetched(&mut self, job: &JobId, worker: &WorkerId, epoch: Epoch, now: u64) {
        let round = self.runs.get_mut(job).and_then(|run| run.prefetch.as_mut());
        if let Some(round) = round.filter(|round| round.epoch == epoch) {
            round.waiting.remove(worker);
            self.advance_prefetch(job, now);
        }
    }

    /// Starts the next round or the change itself, once the workers have finished or waiting for them is pointless.
    pub(super) fn advance_prefetch(&mut self, job: &JobId, now: u64) {
        let Some(mut round) = self.runs.get_mut(job).and_then(|run| run.prefetch.take()) else { return };
        round.waiting.retain(|worker, session| self.workers.session(worker) == Some(*session));
        let until_ms = self.move_by_ms(job).unwrap_or(u64::MAX).min(round.since_ms + PREFETCH_MS);
        let is_pending = self.meta.jobs.get(job).is_some_and(|job| job.pending.is_some());
        let Some(run) = self.runs.get_mut(job) else { return };
        let may_wait = is_pending && run.all_running() && now < until_ms;
        if may_wait && !round.waiting.is_empty() {
            run.prefetch = Some(round);
            return;
        }

        let is_outdated = run.manifest.as_ref().is_some_and(|manifest| manifest.epoch > round.epoch);
        let repeats = may_wait && is_outdated && round.number < ROUNDS_MAX && now > round.started_ms + SHORT_ROUND_MS;
        if !(repeats && self.start_round(job, round.number + 1, round.since_ms, now)) {
            self.start_change(job, now);
        }
    }
}

/// The SSTs of a checkpoint that each worker needs for the subtasks that `placement` gives it.
fn files_by_worker<'m>(
    manifest: &'m Manifest,
    plan: &Plan,
    placement: &BTreeMap<SubtaskId, WorkerId>,
) -> BTreeMap<WorkerId, BTreeSet<&'m StateFile>> {
    let transfer = plan_state_transfer(manifest, plan);
    let tasks = plan.tasks();
    let mut files: BTreeMap<WorkerId, BTreeSet<&StateFile>> = BTreeMap::new();
    for state in &manifest.operators {
        let Some(task) = transfer.list_heirs(state.id).find_map(|new| tasks.of(new)) else { continue };
        for subtask in task.subtasks() {
            let Some(worker) = placement.get(&subtask) else { continue };
            let own = range_of(subtask.index, task.parallelism, plan.max_parallelism);
            let parents =
                state.subtasks.iter().filter(|old| old.key_groups.start < own.end && own.start < old.key_groups.end);
            for file in parents.flat_map(|old| &old.keyed).filter(|file| file.is_sst()) {
                files.entry(worker.clone()).or_default().insert(file);
            }
        }
    }
    files
}
