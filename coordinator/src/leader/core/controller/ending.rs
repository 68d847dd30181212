//! Decides that a job ends: because all its inputs have ended, it was stopped, or it has failed.
//!
//! A stopping job first waits until its edge sites have sent the rows that they have read. Then its sources stop, it
//! takes a final checkpoint, and it finishes once its sinks have committed that.

use super::JobController;
use crate::failure::JobFailure;
use crate::leader::core::job::change::is_running_unchanged;
use crate::leader::core::job::plans::{has_operators_at_sites, is_local_source, is_sink, reads_from_sites};
use crate::leader::core::job::{JobContext, JobEndPhase};
use crate::leader::core::outbox::event_kind;
use crate::leader::core::sites::format_site_names;
use crate::meta::{JobState, MetaCommand, StopParameters};
use ef_proto::ids::Epoch;
use ef_proto::rpc::{AgentCommand, RowSample};

/// Time limit of a preview (a trial run of SQL that shows its first rows), long enough for a one-minute window.
pub const PREVIEW_TIMEOUT_MS: u64 = 150_000;

/// Minimum interval between the checkpoints of a stopping job that waits for its edge sites.
const STOPPING_CHECKPOINT_PAUSE_MS: u64 = 200;

/// Stands for the time of the last such checkpoint if there was none, so that the first is due at once.
const NEVER_REQUESTED_MS: u64 = 0;

impl JobController<'_> {
    /// Proposes the job's final state, unless one was proposed already.
    pub fn end_job(&mut self, final_state: JobState, reason: String) {
        if !self.execution.is_over() {
            self.remember_losses_elsewhere();
            self.execution.end = JobEndPhase::Decided;
            self.context.propose_job_state(final_state, reason);
        }
    }

    pub(super) fn fail_job(&mut self, failure: JobFailure) {
        if !self.execution.is_over() {
            self.remember_losses_elsewhere();
            self.execution.end = JobEndPhase::Decided;
            let JobContext { job, now, .. } = self.context;
            self.context.propose(MetaCommand::for_job_failure(&job.id, now, JobState::Failed, failure));
        }
    }

    /// Whether the job must outlast its subtasks here, because its end would cancel operators at sites.
    pub(super) fn must_defer_end_for_sites(&self) -> bool {
        let job = self.context.job;
        if !has_operators_at_sites(job) || self.stop_command_if_due().is_some() {
            return false;
        }

        // A source that reads from sites already runs until the job is stopped.
        if self.execution.plan.operators.iter().any(reads_from_sites) {
            return false;
        }

        // The lower tiers of a parent's job may all be below other sites.
        job.job_id_at_parent().is_none() || !self.sites.list_sites_of_job(job).is_empty()
    }

    /// Finishes a job whose sources have all ended and whose sinks have committed the last checkpoint.
    pub(super) fn finish_after_final_checkpoint(&mut self, epoch: Epoch) {
        let stopping = self.context.job.stopping.as_ref();
        if let Some(id) = stopping.and_then(|stopping| stopping.savepoint.clone()).filter(|id| !id.is_empty()) {
            self.context.propose(MetaCommand::SavepointEpoch { id, epoch });
        }

        let reason = match stopping {
            None => "all inputs have ended".to_string(),
            Some(stopping) if stopping.drain => format!("stopped and drained, with checkpoint {epoch}"),
            Some(_) => format!("stopped, with checkpoint {epoch}"),
        };
        self.end_job(JobState::Finished, reason);
    }

    /// Does nothing while the sources must still receive rows from edge sites.
    pub fn stop_sources(&mut self) {
        let Some(command) = self.stop_command_if_due() else { return };
        if self.execution.runs_only_at_sites() {
            self.update_state_of_site_only_job();
        } else {
            self.broadcast_to_workers(&command);
        }
    }

    /// The Stop command for the sources of a stopping job. None while they must still receive rows from edge sites.
    pub(super) fn stop_command_if_due(&self) -> Option<AgentCommand> {
        let job = self.context.job;
        let drain = job.stopping.as_ref()?.drain;
        let needs_rows_from_sites = job.awaits_sites() && job.revision_and_split_for_sites().is_some();
        let waits_for_sites = needs_rows_from_sites && self.execution.end != JobEndPhase::SitesAreDone;
        if waits_for_sites { None } else { Some(AgentCommand::Stop { drain }) }
    }

    /// A job that runs only at sites needs no worker, and is running until it is cancelled or stopped. Does nothing for
    /// other jobs.
    pub fn update_state_of_site_only_job(&mut self) {
        if !self.execution.runs_only_at_sites() || self.context.job.is_paused_for_parent() {
            return;
        }

        match self.context.job.state {
            JobState::Running => {}
            JobState::Stopping if self.stop_command_if_due().is_none() => {} // the sites have not finished yet
            JobState::Stopping => self.end_job(JobState::Finished, "stopped".into()),
            _ => self.context.propose_job_state(JobState::Running, String::new()),
        }
    }

    /// Stops a stopping job's sources once its sites have sent all the rows that they have read.
    pub fn stop_sources_once_sites_are_drained(&mut self) {
        let JobContext { job, now, .. } = self.context;
        if !job.awaits_sites() {
            return;
        }
        let last_request_ms = match self.execution.end {
            JobEndPhase::None => NEVER_REQUESTED_MS,
            JobEndPhase::AwaitsSites { requested_ms } => requested_ms,
            JobEndPhase::SitesAreDone | JobEndPhase::Decided => return,
        };

        let awaited = self.sites.find_sites_awaited_by_stopping_job(job, now);
        if !awaited.is_any_sending && awaited.offline.is_empty() {
            self.execution.end = JobEndPhase::SitesAreDone;
            return self.stop_sources();
        }

        let reason = if awaited.offline.is_empty() {
            "the sites are sending the rows that they have read".to_string()
        } else {
            let names = format_site_names(&awaited.offline);
            format!("waits for sites that are offline: {names}; `efctl stop --force` does not wait")
        };
        self.execution.notices.propose_state_if_reason_changed(JobState::Stopping, reason, &mut self.context);

        self.execution.end = JobEndPhase::AwaitsSites { requested_ms: last_request_ms };
        if awaited.is_any_sending {
            self.request_checkpoint_for_sending_sites(last_request_ms);
        }
    }

    /// A site only finishes once checkpoints here contain all the rows that it has sent.
    fn request_checkpoint_for_sending_sites(&mut self, last_request_ms: u64) {
        let now = self.context.now;
        let is_due = now >= last_request_ms + STOPPING_CHECKPOINT_PAUSE_MS;
        if is_due && self.execution.checkpoints.machine().in_flight().is_none() {
            self.execution.end = JobEndPhase::AwaitsSites { requested_ms: now };
            self.request_checkpoint();
        }
    }

    /// Stops a job once its inputs have ended, both here and at all sites. Does not wait for sites that have never
    /// connected.
    pub fn stop_if_all_sites_finished(&mut self) {
        let JobContext { job, now, .. } = self.context;
        // The job's SQL must be final, because edge sites only get new SQL after its first checkpoint here.
        if !is_running_unchanged(job) {
            return;
        }
        if self.execution.end != JobEndPhase::None {
            return; // the job is already ending
        }
        if !self.sites.have_all_sites_finished(job) {
            return;
        }

        let plan = &self.execution.plan;
        let machine = self.execution.checkpoints.machine();
        // A source in this cluster must end too, unless it only fills tables that are broadcast to sites.
        let is_reading = plan.operators.iter().any(|operator| {
            is_local_source(operator)
                && !machine.has_operator_ended(operator.id)
                && !plan.feeds_only_broadcasts(operator.id)
        });
        if is_reading || machine.is_ending() {
            return;
        }

        // A job that restarts while it stops reads no further, so it would lose the rows after its last checkpoint.
        if !machine.are_ends_checkpointed() {
            if machine.in_flight().is_none() {
                self.request_checkpoint();
            }
            return;
        }

        self.execution.end = JobEndPhase::SitesAreDone;
        self.context.propose_job_event(event_kind::SITE, "the inputs of all sites have ended".to_string());
        // An orderly stop, which waits for connected sites (not `alone`) and for offline ones (`waits`).
        let stopping = StopParameters { drain: true, savepoint: None, waits: true, alone: false, flushes: false };
        self.context.propose(MetaCommand::Stop { job: job.id.clone(), at_ms: now, stopping, path: None });
    }

    /// Ends a preview job when each of its sinks has enough rows to show, or its time limit is reached.
    pub fn end_preview_if_done(&mut self) {
        if self.execution.is_over() {
            return;
        }

        let has_enough_rows = self.execution.plan.operators.iter().filter(|operator| is_sink(operator)).all(|sink| {
            let sample = self.execution.diagnostics.sampled_rows(sink.id);
            // If rows were skipped, the sink has received more than its sample shows.
            sample.is_some_and(|sample| sample.skipped > 0 || sample.rows.len() >= RowSample::ROWS as usize)
        });

        if has_enough_rows {
            self.end_job(JobState::Cancelled, "the first rows have arrived".to_string());
        } else if self.context.now >= self.context.job.submitted_at_ms + PREVIEW_TIMEOUT_MS {
            let reason = format!("time limit reached: a preview ends after {} s", PREVIEW_TIMEOUT_MS / 1000);
            self.end_job(JobState::Cancelled, reason);
        }
    }
}
