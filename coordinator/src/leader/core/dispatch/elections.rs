//! Becoming the leader and stepping down. A new leader rebuilds its in-memory state from the replicated state, and
//! resumes what its predecessor has left unfinished.
//!
//! `CLUSTER` is false in builds for a single device; testing it leaves the cluster's code out of them.

use crate::leader::core::LeaderCore;
use crate::leader::core::savepoints::{SavepointCopier, start_savepoint_copy};
use crate::leader::core::sites::replan_pending_jobs_for_new_sites;
use crate::leader::core::upgrades::UpgradeTracker;
use crate::meta::{MetaCommand, SavepointState};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::JobId;

impl LeaderCore {
    pub(super) fn become_leader(&mut self, term: u64, now: u64) {
        self.leadership.begin_term(term, now);
        self.refresh_fencing_term();
        self.executions = Default::default();
        self.workers.disconnect_and_forget_all(&mut self.outbox);
        self.sites.disconnect_and_forget_all(&mut self.outbox);
        self.upgrades = UpgradeTracker::default();
        self.savepoint_copier = SavepointCopier::default();

        if CLUSTER {
            for change in self.view().access_control().list_changes_for_new_shared_tokens(now) {
                self.outbox.propose(MetaCommand::Access(Box::new(change)));
            }
        }

        let active_jobs: Vec<JobId> =
            self.meta.jobs.values().filter(|job| !job.state.has_ended()).map(|job| job.id.clone()).collect();
        for job_id in active_jobs {
            self.create_job_execution(&job_id, now);
            if let Some(mut controller) = self.job_controller(&job_id, now) {
                controller.recover_model_switch_after_failover();
            }
        }

        if Feature::Site.is_built() {
            replan_pending_jobs_for_new_sites(self.meta.jobs.values(), &self.meta, &self.config, &mut self.outbox);
        }

        self.resume_unfinished_savepoints(now);
        self.garbage_collector.enqueue_ended_jobs(&self.meta);
    }

    fn resume_unfinished_savepoints(&mut self, now: u64) {
        let unfinished: Vec<(String, JobId, bool)> = self
            .meta
            .savepoints
            .values()
            .filter(|savepoint| savepoint.state == SavepointState::InProgress)
            .map(|savepoint| (savepoint.id.clone(), savepoint.job.clone(), savepoint.epoch.is_some()))
            .collect();

        for (savepoint_id, job_id, has_checkpoint) in unfinished {
            if has_checkpoint {
                start_savepoint_copy(&savepoint_id, &self.meta, &mut self.outbox);
            } else {
                self.start_savepoint(&savepoint_id, &job_id, now);
            }
        }
    }

    /// Disconnects workers and sites, and forgets everything but the replicated state.
    pub(super) fn become_follower(&mut self, now: u64) {
        self.workers.disconnect_and_forget_all(&mut self.outbox);
        self.sites.disconnect_and_forget_all(&mut self.outbox);

        let follower = LeaderCore::new(self.config.clone(), self.rng.clone(), now);
        let deposed = std::mem::replace(self, follower);
        self.meta = deposed.meta;
        self.leadership = deposed.leadership.into_follower(now);
        self.outbox = deposed.outbox.reset_for_follower();
    }

    /// Must follow every change of the Raft term or of the replicated state, which holds an offset to that term.
    pub(super) fn refresh_fencing_term(&mut self) {
        self.outbox.set_fencing_term(self.leadership.fencing_term(&self.meta));
    }
}
