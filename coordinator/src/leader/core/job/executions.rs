//! The in-memory state of all jobs, and which of them the leader's next tick must visit.
//!
//! A job sleeps until its next deadline. Every mutable access wakes it, so no change can leave that deadline outdated.
//! A device (`CLUSTER` is false) has few jobs, and visits them all.

use super::execution::JobExecution;
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Deref;

/// Limits how long superseded deadlines stay queued, and thereby their number.
const SLEEP_MAX_MS: u64 = 60_000;

/// The in-memory state of every active job, and of those that ended under this leader.
#[derive(Default)]
pub struct JobExecutions {
    jobs: BTreeMap<JobId, JobExecution>,
    awake: Vec<JobId>,
    deadlines: BinaryHeap<Reverse<(u64, JobId)>>,
    #[cfg(test)]
    pub visit_count: usize,
}

impl Deref for JobExecutions {
    type Target = BTreeMap<JobId, JobExecution>;

    fn deref(&self) -> &Self::Target {
        &self.jobs
    }
}

impl JobExecutions {
    pub fn insert(&mut self, job_id: &JobId, execution: JobExecution) {
        self.jobs.insert(job_id.clone(), execution);
        self.wake_job(job_id);
    }

    pub fn remove(&mut self, job_id: &JobId) -> Option<JobExecution> {
        self.jobs.remove(job_id)
    }

    pub fn retain(&mut self, is_kept: impl Fn(&JobId) -> bool) {
        self.jobs.retain(|job_id, _| is_kept(job_id));
    }

    pub fn get_mut(&mut self, job_id: &JobId) -> Option<&mut JobExecution> {
        let execution = self.jobs.get_mut(job_id)?;
        if CLUSTER && !std::mem::replace(&mut execution.is_awake, true) {
            self.awake.push(job_id.clone());
        }
        Some(execution)
    }

    pub fn wake_job(&mut self, job_id: &JobId) {
        self.get_mut(job_id);
    }

    pub fn wake_all_jobs(&mut self) {
        for (job_id, execution) in &mut self.jobs {
            if !std::mem::replace(&mut execution.is_awake, true) {
                self.awake.push(job_id.clone());
            }
        }
    }

    /// When a job must be visited next.
    pub fn next_deadline_ms(&self) -> u64 {
        if !self.awake.is_empty() {
            return 0;
        }
        self.deadlines.peek().map_or(u64::MAX, |Reverse((deadline_ms, _))| *deadline_ms)
    }

    /// The jobs to visit now, in the order of their ids. Each stays due until it is put to sleep.
    pub fn list_due_jobs(&mut self, now: u64) -> Vec<JobId> {
        if !CLUSTER {
            return self.jobs.keys().cloned().collect();
        }

        while self.deadlines.peek().is_some_and(|Reverse((deadline_ms, _))| *deadline_ms <= now) {
            if let Some(Reverse((deadline_ms, job_id))) = self.deadlines.pop()
                && let Some(execution) = self.jobs.get_mut(&job_id)
                && execution.queued_deadline_ms.take_if(|queued_ms| *queued_ms == deadline_ms).is_some()
            {
                self.wake_job(&job_id);
            }
        }

        // A job whose execution was replaced is listed twice.
        self.awake.sort_unstable();
        self.awake.dedup();
        #[cfg(test)]
        {
            self.visit_count += self.awake.len();
        }
        self.awake.clone()
    }

    /// Puts the jobs to sleep whose next deadline is after `now`. All that are awake must just have been visited.
    pub fn sleep_until_deadlines(&mut self, now: u64, find_deadline_ms: impl Fn(&JobId, &JobExecution) -> u64) {
        self.awake.retain(|job_id| {
            let Some(execution) = self.jobs.get_mut(job_id) else { return false };
            let deadline_ms = find_deadline_ms(job_id, execution).min(now + SLEEP_MAX_MS);

            execution.is_awake = deadline_ms <= now;
            if !execution.is_awake && execution.queued_deadline_ms.is_none_or(|queued_ms| deadline_ms < queued_ms) {
                execution.queued_deadline_ms = Some(deadline_ms);
                self.deadlines.push(Reverse((deadline_ms, job_id.clone())));
            }
            execution.is_awake
        });
    }
}
