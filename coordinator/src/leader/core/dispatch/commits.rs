//! Applies the commands that the replicated log has committed. Every coordinator updates its replicated state; only the
//! leader then answers the waiting caller and performs the command's side effects.
//!
//! A job's record (in `meta`) is replicated; its execution is the leader's in-memory state of it. A sweep deletes the
//! checkpoint files that a job no longer needs. `CLUSTER` is false in builds for a single device; testing it leaves the
//! cluster's code out of them.

use crate::leader::core::change_traces::TraceUpdate;
use crate::leader::core::conflicts::check_for_conflict;
use crate::leader::core::effects::LeaderEffect;
use crate::leader::core::savepoints::start_savepoint_copy;
use crate::leader::core::sites::replan_pending_jobs_for_new_sites;
use crate::leader::core::{LeaderCore, ProposalId};
use crate::meta::access::{AccessChange, MemberRecord};
use crate::meta::fleet::FleetChange;
use crate::meta::{MetaCommand, SavepointState};
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::WorkerId;
use ef_tls::MemberRole;

impl LeaderCore {
    pub(super) fn apply_committed_command(&mut self, proposal: ProposalId, command: MetaCommand, now: u64) {
        // Another command may have been committed since this one was proposed, and made it invalid.
        let outcome = check_for_conflict(&command, &self.meta);
        self.meta.apply(command.clone());
        if !self.leadership.is_leader() {
            return; // the command is replayed at startup, or was decided under another leader
        }
        self.refresh_fencing_term();
        if CLUSTER {
            self.wake_jobs_affected_by(&command);
        }

        let has_conflict = outcome.is_err();
        self.outbox.emit_effects_waiting_for(proposal, outcome);
        if has_conflict {
            return;
        }

        let trace_update = if CLUSTER { TraceUpdate::from_command(&command) } else { None };
        self.perform_side_effects(command, now);
        if let Some((job_id, update)) = trace_update
            && let Some(execution) = self.executions.get_mut(&job_id)
        {
            execution
                .diagnostics
                .update_traces(|traces| self.change_traces.update_job_traces(&job_id, update, traces, now));
        }

        self.sites.send_changed_job_lists(&self.meta, &mut self.outbox);
    }

    /// Answers the caller of a command that the log has rejected, and lets its job accept another change.
    pub(super) fn abandon_rejected_command(&mut self, proposal: ProposalId, command: &MetaCommand, error: &Error) {
        let message = format!("the coordinator cannot store this change, so nothing has changed: {}", error.message);
        self.outbox.abandon_proposal(proposal, error.with_message(message));

        if let MetaCommand::Rescale { job, .. } = command
            && let Some(execution) = self.executions.get_mut(job)
        {
            execution.change.set_proposed(false);
        }
    }

    /// A job's deadline depends on the replicated state. Only the frequent commands are worth a distinction.
    fn wake_jobs_affected_by(&mut self, command: &MetaCommand) {
        match command {
            MetaCommand::Submit(submitted) => self.executions.wake_job(&submitted.job),
            MetaCommand::Reserve { job, .. }
            | MetaCommand::Complete { job, .. }
            | MetaCommand::Retire { job, .. }
            | MetaCommand::Deploy { job, .. }
            | MetaCommand::State { job, .. }
            | MetaCommand::Restart { job, .. }
            | MetaCommand::Move { job, .. }
            | MetaCommand::Proceed { job, .. }
            | MetaCommand::Stop { job, .. }
            | MetaCommand::Cancel { job, .. }
            | MetaCommand::Note { job, .. }
            | MetaCommand::Totals { job, .. } => self.executions.wake_job(job),
            _ => self.executions.wake_all_jobs(),
        }
    }

    fn perform_side_effects(&mut self, committed: MetaCommand, now: u64) {
        match committed {
            // The start and end of a job.
            MetaCommand::Submit(submitted) => {
                self.executions.remove(&submitted.job); // stale state exists if an ended job restarts under the same id
                self.create_job_execution(&submitted.job, now);
                self.schedule_waiting_jobs(now);

                // The first site of a tier may have registered while the job was being planned.
                if Feature::Site.is_built() {
                    let job = self.meta.jobs.get(&submitted.job);
                    replan_pending_jobs_for_new_sites(job, &self.meta, &self.config, &mut self.outbox);
                }
            }
            MetaCommand::Deploy { job, regions, .. } => {
                if let Some(mut controller) = self.job_controller(&job, now) {
                    controller.deploy_regions(&regions);
                } else if let Some(execution) = self.executions.get_mut(&job) {
                    execution.regions.release_reserved_slots(); // the job has ended, and its record is gone
                }
            }
            MetaCommand::Stop { job, stopping, .. } => {
                if let Some(mut controller) = self.job_controller(&job, now) {
                    controller.stop_sources();
                }
                if let Some(savepoint_id) = stopping.savepoint {
                    self.start_savepoint(&savepoint_id, &job, now);
                }
            }
            MetaCommand::State { job, state, .. } if state.has_ended() => self.clean_up_ended_job(&job, now),
            MetaCommand::Cancel { job, .. } => self.clean_up_ended_job(&job, now),

            // Checkpoints and savepoints.
            MetaCommand::Reserve { job, .. } => {
                if let Some(mut controller) = self.job_controller(&job, now) {
                    controller.send_trigger_if_epoch_reserved();
                }
            }
            MetaCommand::Complete { job, checkpoint, .. } => {
                self.handle_checkpoint_recorded(&job, checkpoint.epoch, now)
            }
            MetaCommand::Retire { job, .. } => {
                if let Some(execution) = self.executions.get_mut(&job) {
                    execution.sweep.request_sweep();
                }
            }
            MetaCommand::CreateSavepoint { id, job, .. } => self.start_savepoint(&id, &job, now),
            MetaCommand::SavepointEpoch { id, .. } => start_savepoint_copy(&id, &self.meta, &mut self.outbox),

            // Changes of a job. `Rescale` also carries new SQL, and `Hold` pauses the job.
            MetaCommand::Rescale { job, .. } | MetaCommand::Move { job, .. } | MetaCommand::Hold { job, .. } => {
                self.begin_pending_change(&job, now);
            }
            // The change is ready to take effect, or (`back`) new SQL has failed and is rolled back.
            MetaCommand::Proceed { job, .. } | MetaCommand::Restart { job, back: true, .. } => {
                self.redeploy_changed_job(&job, now)
            }
            MetaCommand::Restart { job, .. } => {
                if self.job_controller(&job, now).is_some_and(|controller| controller.should_apply_change_on_restart())
                {
                    self.begin_pending_change(&job, now);
                }
            }
            MetaCommand::Resume { job, .. } => {
                if let Some(mut controller) = self.job_controller(&job, now) {
                    controller.update_state_of_site_only_job();
                }
                self.schedule_waiting_jobs(now);
            }
            MetaCommand::Assign { job, assigned, .. } if Feature::Learning.is_built() => {
                if let Some(mut controller) = self.job_controller(&job, now) {
                    controller.handle_model_assignment_committed(&assigned);
                    self.handle_model_versions_changed(&job, now);
                }
            }

            // Workers and sites.
            MetaCommand::Site { .. } | MetaCommand::DeleteSite { .. } if !Feature::Site.is_built() => {}
            MetaCommand::Access(change) => {
                if let AccessChange::RevokeMember(member) = *change {
                    self.disconnect_revoked_member(member, now);
                }
            }
            MetaCommand::Fleet(change) if matches!(*change, FleetChange::AdvanceUpgrade(_)) => {
                self.upgrades.schedule_immediate_check()
            }
            MetaCommand::Fleet(change) if CLUSTER && matches!(*change, FleetChange::ChooseHeldRows { .. }) => {
                self.send_welcome_to_all_workers()
            }
            // Only now is it certain that no later leader completes the copy.
            MetaCommand::SavepointFailed { id, .. } if Feature::Site.is_built() => {
                if let Some(savepoint) = self.meta.savepoints.get(&id)
                    && savepoint.state == SavepointState::Failed
                    && savepoint.epoch.is_some()
                {
                    let (job, path) = (savepoint.job.clone(), savepoint.path.clone());
                    self.outbox.push(LeaderEffect::DeleteFailedSavepoint { job, path });
                }
            }
            MetaCommand::Site { .. } => {
                self.notify_workers_of_site_changes();
                replan_pending_jobs_for_new_sites(self.meta.jobs.values(), &self.meta, &self.config, &mut self.outbox);
            }
            MetaCommand::DeleteSite { name, .. } => {
                self.sites.forget_deleted_site(&name, &mut self.outbox);
                self.notify_workers_of_site_changes();
            }

            MetaCommand::Cordon { .. }
            | MetaCommand::Assign { .. }
            | MetaCommand::TermsAbove(_)
            | MetaCommand::WorkerTiers(_)
            | MetaCommand::Note { .. }
            | MetaCommand::Relocate { .. }
            | MetaCommand::State { .. }
            | MetaCommand::GiveUp { .. }
            | MetaCommand::SavepointDone { .. }
            | MetaCommand::SavepointFailed { .. }
            | MetaCommand::SavepointDisposing { .. }
            | MetaCommand::SavepointDisposed { .. }
            | MetaCommand::Group(_)
            | MetaCommand::Own { .. }
            | MetaCommand::Fleet(_)
            | MetaCommand::Totals { .. } => {}
        }
    }

    fn disconnect_revoked_member(&mut self, member: MemberRecord, now: u64) {
        if member.role == MemberRole::Worker {
            self.workers.disconnect_revoked_worker(&WorkerId(member.name), &self.meta, &mut self.outbox);
        } else if member.role == MemberRole::Site {
            let was_connected = self.sites.disconnect_revoked_site(&member.name, &mut self.outbox, now);
            if was_connected {
                self.notify_workers_of_site_changes();
            }
        }
    }
}
