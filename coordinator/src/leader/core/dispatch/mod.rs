//! Routes each event to the components that it concerns, and sequences the work that involves several of them.
//!
//! A sweep deletes the checkpoint files that a job no longer needs. `CLUSTER` is false in builds for a single device;
//! testing it leaves the cluster's code out of them.

mod commits;
mod elections;
mod job_changes;
mod job_lifecycle;
mod requests;
mod scheduling;
mod site_events;
mod ticks;
mod worker_events;

pub use ticks::TICK_MS;

use super::{LeaderCore, LeaderEvent, not_leader};
use crate::meta::MetaCommand;
use ef_proto::features::{CLUSTER, Feature};

impl LeaderCore {
    pub(super) fn dispatch_event(&mut self, event: LeaderEvent, now: u64) {
        if CLUSTER {
            self.change_traces.record_event_time(&event, &self.caller, now);
        }

        let is_leader = self.leadership.is_leader();
        match event {
            // Events of the replicated log.
            LeaderEvent::Restored(meta) => {
                self.meta = *meta;
                self.refresh_fencing_term();
            }
            LeaderEvent::LogFull(is_full) => self.leadership.set_log_full(is_full, now),
            LeaderEvent::Applied { id, command } => self.apply_committed_command(id, command, now),
            LeaderEvent::Rejected { id, command, error } => self.abandon_rejected_command(id, &command, &error),
            LeaderEvent::BecameLeader { term } => self.become_leader(term, now),
            LeaderEvent::BecameFollower if CLUSTER => self.become_follower(now),
            LeaderEvent::BecameFollower => {}

            // A follower disconnects workers so that they reconnect, and returns an error to callers.
            LeaderEvent::Tick if !is_leader => {}
            LeaderEvent::Connected { session, .. } if !is_leader => self.outbox.close_session(session),
            LeaderEvent::Request { id, request } if !is_leader => {
                self.request_handler(id, now).reply_as_follower(&request)
            }
            LeaderEvent::Planned { id, .. } | LeaderEvent::Replanned { id, .. } if !is_leader => {
                self.outbox.reply(id, Err(not_leader()));
            }

            LeaderEvent::Tick => self.handle_tick(now),
            LeaderEvent::Connected { session, hello } => self.handle_worker_connected(session, hello, now),
            LeaderEvent::Report { worker, session, report } => self.handle_worker_message(worker, session, report, now),
            LeaderEvent::Disconnected { worker, session } => self.workers.mark_disconnected(&worker, session, now),
            LeaderEvent::Request { id, request } => {
                let result = self.dispatch_request(id, request, now);
                self.outbox.reply_if_error(id, result);
            }

            // The results of work that a request has started.
            LeaderEvent::Planned { .. }
            | LeaderEvent::Replanned { .. }
            | LeaderEvent::SavepointCopied { .. }
            | LeaderEvent::SavepointDeleted { .. }
                if !Feature::Site.is_built() =>
            {
                unreachable!("this build has no site support, so no request can cause this event")
            }
            LeaderEvent::Planned { id, dry_run, consent, submitted, response } => {
                let result = self.request_handler(id, now).propose_planned_job(*submitted, response, &consent, dry_run);
                self.outbox.reply_if_error(id, result);
            }
            LeaderEvent::Replanned { id, job, basis, dry_run, change, response } => {
                let result = self
                    .view()
                    .check_job_unchanged_since_planning(&job, &basis)
                    .and_then(|()| self.propose_new_plan(id, &job, *change, response, dry_run, now));
                self.outbox.reply_if_error(id, result);
            }
            LeaderEvent::SavepointCopied { savepoint, result } => self.handle_savepoint_copied(&savepoint, result, now),
            LeaderEvent::SavepointDeleted { id, savepoint, result } => match result {
                Ok(()) => self.request_handler(id, now).record_savepoint_disposed(savepoint),
                Err(error) => self.outbox.reply(id, Err(error)),
            },

            // Events of the checkpoint store.
            LeaderEvent::StateRootMoved { job, state_root: state } => {
                self.outbox.propose(MetaCommand::Relocate { job, at_ms: now, state });
            }
            LeaderEvent::ManifestWritten { job, epoch, result } => {
                let Some(mut controller) = self.job_controller(&job, now) else { return };
                match result {
                    Ok(()) => controller.handle_manifest_stored(epoch),
                    Err(error) => controller.handle_manifest_write_failure(epoch, error),
                }
            }
            LeaderEvent::ManifestLoaded { job, epoch, result } => self.handle_manifest_loaded(&job, epoch, result, now),
            LeaderEvent::ManifestsAbandoned { job, upto, result } if CLUSTER => {
                self.handle_manifests_abandoned(&job, upto, result, now)
            }
            LeaderEvent::ManifestsAbandoned { .. } => {}
            LeaderEvent::Swept { job, result } => {
                let schedule = self.executions.get_mut(&job).map(|execution| &mut execution.sweep);
                self.garbage_collector.handle_sweep_result(job, &result, schedule, &self.meta, now);
            }
        }
    }
}
