//! How jobs share workers: isolation, and the preemption of low-priority jobs by high-priority ones.
//!
//! None of this is in the decision log. A preemption is an ordinary move, after which the preempted job finds no slots
//! because the other one is scheduled first.

use super::LeaderCore;
use super::run::{JobExecution, RegionPhase};
use super::scheduling::place_region;
use crate::meta::{JobRecord, JobState, MetaCommand};
use crate::scheduler::WorkerView;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::job_config::JobPriority;
use ef_proto::plan::TaskGraph;
use std::collections::{BTreeMap, BTreeSet};

/// How often a job that waits for slots looks for jobs to preempt.
const PREEMPT_EVERY_MS: u64 = 1_000;

fn fits(tasks: &TaskGraph, regions: &[u32], mut views: Vec<WorkerView>) -> bool {
    regions.iter().all(|region| place_region(tasks, *region, &mut views, &BTreeMap::new()).is_ok())
}

impl JobExecution {
    pub(super) fn waiting_regions(&self) -> Vec<u32> {
        let regions =
            (0..).zip(&self.regions).filter(|(_, region)| matches!(region.phase, RegionPhase::Waiting { .. }));
        regions.map(|(number, _)| number).collect()
    }
}

impl LeaderCore {
    /// The workers on which a job has tasks, or is about to.
    fn workers_of<'a>(&'a self, job: &JobId, run: &'a JobExecution) -> impl Iterator<Item = &'a WorkerId> + use<'a> {
        let regions = self.meta.jobs.get(job).into_iter().flat_map(|job| job.regions.values());
        regions.flat_map(|region| region.slots.keys()).chain(run.deploying.iter().flat_map(BTreeMap::keys))
    }

    /// Cordons the workers that `job` cannot share with the jobs on them, because either `runs_alone`.
    pub(super) fn exclude_workers(
        &self,
        job: &JobId,
        views: &mut [WorkerView],
        runs_alone: impl Fn(&JobExecution) -> bool,
    ) {
        let is_alone = self.runs.get(job).is_some_and(&runs_alone);
        let others = self.runs.iter().filter(|(id, run)| *id != job && !run.is_over() && (is_alone || runs_alone(run)));
        let excluded: BTreeSet<&WorkerId> = others.flat_map(|(id, run)| self.workers_of(id, run)).collect();
        views.iter_mut().for_each(|view| view.cordoned |= excluded.contains(&view.id));
    }

    /// Restricts `views` to the workers on which these regions of `job` may be placed. A job that runs alone gets as few
    /// workers as it needs, because it keeps all others off them.
    pub(super) fn isolate(
        &self,
        job: &JobId,
        (tasks, regions): (&TaskGraph, &[u32]),
        views: &mut [WorkerView],
        runs_alone: impl Fn(&JobExecution) -> bool,
    ) {
        self.exclude_workers(job, views, &runs_alone);
        let Some(run) = self.runs.get(job).filter(|run| runs_alone(run)) else { return };
        let own: BTreeSet<&WorkerId> = run.regions.iter().flat_map(|region| region.previous.values()).collect();
        let mut order: Vec<usize> = (0..views.len()).filter(|at| !views[*at].cordoned).collect();
        order.sort_by_key(|at| !own.contains(&views[*at].id));
        let first = |count: usize| order[..count].iter().map(|at| views[*at].clone()).collect();
        let needed = (1..order.len()).find(|count| fits(tasks, regions, first(*count))).unwrap_or(order.len());
        order[needed..].iter().for_each(|at| views[*at].cordoned = true);
    }

    /// The workers for the waiting regions of a job, if isolation restricts them. Jobs that may have crashed workers are
    /// kept apart as well, if there are enough workers.
    fn isolated_views(&self, job: &JobId, views: &[WorkerView], now: u64) -> Option<Vec<WorkerView>> {
        let is_apart =
            |run: &JobExecution| !run.is_over() && (run.scheduling.is_isolated || run.sharing.is_suspect(now));
        let run = self.runs.get(job).filter(|_| self.runs.values().any(is_apart))?;
        let regions = run.waiting_regions();
        let mut apart = views.to_vec();
        let mut isolated = views.to_vec();
        self.isolate(job, (&run.tasks, &regions), &mut apart, is_apart);
        if fits(&run.tasks, &regions, apart.clone()) {
            return Some(apart);
        }
        self.isolate(job, (&run.tasks, &regions), &mut isolated, |run| run.scheduling.is_isolated);
        Some(isolated)
    }

    /// The workers for the waiting regions of a job, if not all may be used. The job avoids those on which it keeps failing, as
    /// far as it fits on the others.
    pub(super) fn restricted_views(&self, job: &JobId, views: &[WorkerView], now: u64) -> Option<Vec<WorkerView>> {
        let run = self.runs.get(job)?;
        let mut restricted = self.isolated_views(job, views, now);

        let mut avoided = Vec::new();
        for worker in run.sharing.blocklist.list_blocked(now) {
            let mut others = views.to_vec();
            others.iter_mut().for_each(|view| view.cordoned |= view.id == *worker || avoided.contains(&&view.id));
            let others = self.isolated_views(job, &others, now).unwrap_or(others);
            if fits(&run.tasks, &run.waiting_regions(), others.clone()) {
                avoided.push(worker);
                restricted = Some(others);
            }
        }
        restricted
    }

    /// Checks that a job will get slots for these regions of a new plan, by preempting other jobs if it may.
    pub(super) fn check_fits(&self, job: &JobId, tasks: &TaskGraph, regions: &[u32]) -> Result<(), String> {
        self.could_place(job, tasks, regions).or_else(|reason| {
            let is_high = CLUSTER && self.runs.get(job).is_some_and(|run| run.scheduling.priority == JobPriority::High);
            if is_high && self.fits_without(job, (tasks, regions), &self.list_preemptible()) {
                Ok(())
            } else {
                Err(reason)
            }
        })
    }

    fn list_preemptible(&self) -> Vec<&JobRecord> {
        let running = self.meta.jobs.values().filter(|job| job.state == JobState::Running && job.pending.is_none());
        running
            .filter(|job| self.runs.get(&job.id).is_some_and(|run| run.scheduling.priority == JobPriority::Low))
            .collect()
    }

    /// Whether jobs that were preempted for `job` still have tasks.
    pub(super) fn is_preempting(&self, job: &JobId, now: u64) -> bool {
        self.runs.iter().any(|(id, run)| {
            let is_moving = |at_ms: u64| {
                let victim = self.meta.jobs.get(id).filter(|victim| !victim.regions.is_empty());
                victim.is_some_and(|victim| victim.pending.is_some() || now < at_ms + PREEMPT_EVERY_MS)
            };
            run.sharing.preempted.as_ref().is_some_and(|(by, at_ms)| by == job && is_moving(*at_ms))
        })
    }

    /// Whether a preempted job must leave its slots free, because the other jobs that were preempted with it are slower.
    pub(super) fn yields_slots(&self, job: &JobId, now: u64) -> bool {
        let preempted = self.runs.get(job).and_then(|run| run.sharing.preempted.as_ref());
        preempted.is_some_and(|(by, _)| self.is_preempting(by, now))
    }

    /// Called when a job finds no slots. Preempts jobs for it if it may, and returns the reason to show.
    pub(super) fn lacks_slots(&mut self, job: &JobId, reason: String, now: u64) -> String {
        let Some(run) = self.runs.get_mut(job) else { return reason };
        let reason = match &run.sharing.preempted {
            Some((by, _)) => format!("suspended for the high-priority job `{by}`; {reason}"),
            None if run.scheduling.is_isolated => format!("{reason}; it takes only workers that run no other job"),
            None => reason,
        };
        if run.scheduling.priority == JobPriority::High && now >= run.sharing.preempt_at_ms {
            run.sharing.preempt_at_ms = now + PREEMPT_EVERY_MS;
            if !self.is_preempting(job, now) {
                self.preempt_for(job, now);
            }
        }
        reason
    }

    /// Suspends the fewest and newest low-priority jobs that let `job` fit. Suspends none if it would not fit anyway.
    fn preempt_for(&mut self, job: &JobId, now: u64) {
        let Some(run) = self.runs.get(job) else { return };
        let waiting = run.waiting_regions();
        let mut victims = self.list_preemptible();
        victims.sort_by_key(|victim| victim.submitted_at_ms);
        if victims.is_empty() || !self.fits_without(job, (&run.tasks, &waiting), &victims) {
            return;
        }

        for spared in victims.clone() {
            let rest: Vec<&JobRecord> = victims.iter().copied().filter(|victim| victim.id != spared.id).collect();
            if self.fits_without(job, (&run.tasks, &waiting), &rest) {
                victims = rest;
            }
        }

        let moves: Vec<(JobId, Vec<u32>)> =
            victims.iter().map(|it| (it.id.clone(), it.regions.keys().copied().collect())).collect();
        for (victim, regions) in moves {
            self.runs.entry(victim.clone()).and_modify(|run| run.sharing.preempted = Some((job.clone(), now)));
            let reason = format!("suspended for the high-priority job `{job}`");
            self.propose(MetaCommand::Move { job: victim, at_ms: now, regions, reason });
        }
    }

    fn fits_without(&self, job: &JobId, (tasks, regions): (&TaskGraph, &[u32]), victims: &[&JobRecord]) -> bool {
        let Some(run) = self.runs.get(job) else { return false };
        let stays = |id: &JobId| id != job && victims.iter().all(|victim| victim.id != *id);
        let excludes = |other: &JobExecution| run.scheduling.is_isolated || other.scheduling.is_isolated;
        let others = self.runs.iter().filter(|(id, other)| stays(id) && !other.is_over() && excludes(other));
        let excluded: BTreeSet<&WorkerId> = others.flat_map(|(id, other)| self.workers_of(id, other)).collect();
        let mut views = self.worker_views(Some((job, regions)));
        for view in &mut views {
            let regions = victims.iter().flat_map(|victim| victim.regions.values());
            view.taken = view.taken.saturating_sub(regions.filter_map(|region| region.slots.get(&view.id)).sum());
            view.cordoned |= excluded.contains(&view.id);
        }
        fits(tasks, regions, views)
    }
}
