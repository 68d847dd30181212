//! Requests that stop, cancel or pause a job. If edge sites lose unsent rows by it, that needs consent, and the
//! job's events record it.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs.

use super::RequestHandler;
use crate::access::PARENT;
use crate::consent::{self, Consent, LossKind};
use crate::leader::core::outbox::event_kind;
use crate::leader::core::savepoints::build_savepoint_path;
use crate::leader::core::sites::SiteSelection;
use crate::leader::core::views::check_job_not_owned_by_parent;
use crate::leader::mailbox::LeaderResponse;
use crate::meta::{JobRecord, JobState, MetaCommand, SitePartsMode, StopParameters};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::JobId;
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::{CancelJobRequest, CancelJobResponse, StopJobRequest, StopJobResponse};

impl<'a> RequestHandler<'a> {
    /// Ends a job with a final checkpoint, and optionally copies that to a savepoint.
    pub fn stop_job(&mut self, request: StopJobRequest) -> Result<(), Error> {
        let job = self.find_stoppable_job(&request)?;
        self.check_caller_may_end_job(job, "stop")?;
        if Feature::Ranks.is_built() && request.drain {
            check_job_can_drain(job)?;
        }
        if request.savepoint.is_some() {
            self.view.check_job_has_local_operators(job, "take a savepoint of")?;
        }

        // The first `--force` stops waiting for offline sites, and a second one for connected sites too.
        let was_forced_before = job.stopping.as_ref().is_some_and(|stopping| !stopping.waits);
        let skips_all_sites = request.force && was_forced_before;
        let waits_for_offline_sites = !request.force;
        let lost_rows = self.check_sites_and_describe_lost_rows(job, &request, skips_all_sites)?;

        let savepoint_id = if request.savepoint.is_some() { Some(self.generate_random_id()) } else { None };
        let response = StopJobResponse { job: job.id.0.clone(), savepoint: savepoint_id.clone().unwrap_or_default() };
        if request.dry_run {
            self.reply(LeaderResponse::StopJob(response));
            return Ok(());
        }

        let path = request.savepoint.map(|directory| build_savepoint_path(job, &directory, &response.savepoint));
        // A job with sites is suspended even without a savepoint, so that they keep their state for its successor.
        let is_suspended_in_place = savepoint_id.is_none() && !request.drain && job.part.is_some();
        let stopping = StopParameters {
            drain: request.drain,
            savepoint: savepoint_id.or(is_suspended_in_place.then(String::new)),
            // Sites that are still paused for the job's predecessor have read nothing for this job.
            flushes: is_suspended_in_place && job.parts != SitePartsMode::Claimed,
            waits: waits_for_offline_sites,
            alone: skips_all_sites,
        };
        let command = MetaCommand::Stop { job: job.id.clone(), at_ms: self.now, stopping, path };

        self.report_rows_lost_at_sites(&job.id, lost_rows);
        self.propose_then_reply(command, LeaderResponse::StopJob(response));
        Ok(())
    }

    /// Describes the rows that a forced stop loses at sites. Refuses an unforced stop that needs an offline site.
    fn check_sites_and_describe_lost_rows(
        &self,
        job: &JobRecord,
        request: &StopJobRequest,
        skips_all_sites: bool,
    ) -> Result<Option<String>, Error> {
        if request.savepoint.is_some() && !request.drain {
            return Ok(None); // the sites need not be online, because they retain their unsent rows
        }
        if !request.force {
            self.view.sites.check_all_sites_online(job, request.drain)?;
        }

        // A repeated request does not change how the job stops.
        let keeps_rows = if job.stopping.is_some() { job.is_suspending() } else { !request.drain };
        if !request.force || keeps_rows {
            return Ok(None);
        }

        let skipped_sites = if skips_all_sites { SiteSelection::All } else { SiteSelection::Offline };
        Ok(self.view.sites.describe_unsent_rows(job, skipped_sites))
    }

    fn find_stoppable_job(&self, request: &StopJobRequest) -> Result<&'a JobRecord, Error> {
        // With `--force`, accept a job that is already stopping, so that it no longer waits for its edge sites.
        let job = self.view.find_job(&request.job)?;
        let waits_for_sites = job.state == JobState::Stopping
            && job.build_site_job_list_entry().is_some_and(|site_entry| site_entry.drain || site_entry.stop);
        if request.force && waits_for_sites {
            return Ok(job);
        }

        self.view.find_job_in_state(&request.job, &[JobState::Running], "stop").map_err(|mut error| {
            if CLUSTER && can_stop_at_last_checkpoint(job) {
                error.message +=
                    "; `efctl stop --force`, without --savepoint or --drain, ends it at its last checkpoint";
            }
            error
        })
    }

    /// Ends a job immediately.
    pub fn cancel_job(&mut self, request: CancelJobRequest) -> Result<(), Error> {
        // A job that has ended can still be cancelled if edge sites retain its state for a successor job. Cancelling
        // deletes that state.
        let job = match self.view.find_job(&request.job)? {
            job if job.parts == SitePartsMode::Held => job,
            _ => self.view.find_active_job(&request.job)?,
        };
        self.check_caller_may_end_job(job, "cancel")?;

        let consent = Consent::new(&job.id.0, &request.accept_losses).with_kind_if(request.force, LossKind::UnsentRows);
        let losses = consent.list_losses(&self.view.sites.list_losses_of_deleting_parts(job));
        let lost_rows = self.view.sites.describe_unsent_rows(job, SiteSelection::All);
        let response = CancelJobResponse { job: job.id.0.clone(), lost: lost_rows.clone().unwrap_or_default(), losses };
        if !request.dry_run {
            consent::check_losses_accepted(&response.losses, &[], ErrorCode::Conflict)?;
            self.report_rows_lost_at_sites(&job.id, lost_rows);
        }

        let command = MetaCommand::Cancel { job: job.id.clone(), at_ms: self.now };
        self.propose_unless_dry_run(command, LeaderResponse::CancelJob(response), request.dry_run);
        Ok(())
    }

    /// At an edge site, pauses a job from the parent coordinator at its next checkpoint, or resumes it.
    pub fn pause_or_resume_job(&mut self, job: JobId, should_pause: bool) -> Result<(), Error> {
        let Some(execution) = self.view.executions.get(&job).filter(|execution| !execution.is_over()) else {
            return Err(Error::new(ErrorCode::NotFound, format!("job `{job}` is not running")));
        };

        if !should_pause {
            self.propose_then_reply(MetaCommand::Resume { job, at_ms: self.now }, LeaderResponse::Done);
        } else if self.view.meta.jobs[&job].pending.is_some() {
            // Do not pause the job while another change to it is pending. The site repeats the request later.
            self.reply(LeaderResponse::Done);
        } else {
            let regions = execution.list_all_regions();
            self.propose_then_reply(MetaCommand::Hold { job, at_ms: self.now, regions }, LeaderResponse::Done);
        }
        Ok(())
    }

    /// At a site, only the parent coordinator may end the jobs that it has sent.
    fn check_caller_may_end_job(&self, job: &JobRecord, action: &str) -> Result<(), Error> {
        if !self.view.config.has_parent() || self.view.caller.name == PARENT {
            return Ok(());
        }
        check_job_not_owned_by_parent(job, action)
    }

    pub(super) fn report_rows_lost_at_sites(&mut self, job_id: &JobId, description: Option<String>) {
        if let Some(message) = description {
            self.outbox.propose_job_event(job_id, event_kind::SITE, message, self.now);
        }
    }
}

/// Operators cannot distinguish a drain from the end of their input.
fn check_job_can_drain(job: &JobRecord) -> Result<(), Error> {
    if !Plan::decode(&job.plan).is_ok_and(|plan| plan.has_final_answer()) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "job `{}` writes a final answer, and --drain would write that of only a part of its input; let the job \
         finish, or stop it without --drain",
        job.id
    )))
}

/// Such a job cannot take a final checkpoint, so it is suspended at its last one.
pub fn is_forced_stop_of_undeployed_job(request: &StopJobRequest, job: &JobRecord) -> bool {
    request.force && !request.drain && request.savepoint.is_none() && can_stop_at_last_checkpoint(job)
}

fn can_stop_at_last_checkpoint(job: &JobRecord) -> bool {
    job.job_id_at_parent().is_none() && matches!(job.state, JobState::Pending | JobState::Restarting)
}
