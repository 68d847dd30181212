//! Routes each API request: a query to `ClusterView`, a change of the replicated state to `RequestHandler`, and the few
//! that change in-memory state to its owner.
//!
//! A function that returns `Ok(())` has replied, or has arranged for a later reply. An error is sent to the caller.
//!
//! `CLUSTER` is false in builds for a single device; testing it leaves the cluster's code out of them.

use crate::leader::core::requests::is_forced_stop_of_undeployed_job;
use crate::leader::core::sites::find_sql_for_site;
use crate::leader::core::views::{find_operator_by_id, select_tables};
use crate::leader::core::{LeaderCore, RequestId};
use crate::leader::mailbox::{InsightQuery, InsightResponse, LeaderRequest, LeaderResponse, ManagementRequest};
use crate::meta::access::AccessChange;
use crate::meta::{JobState, MetaCommand};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::WorkerId;
use ef_proto::plan::ResultOrigin;
use ef_proto::wire::generated::control::{
    StopJobRequest, StopJobResponse, TriggerCheckpointRequest, TriggerCheckpointResponse,
};

impl LeaderCore {
    pub(super) fn dispatch_request(&mut self, id: RequestId, request: LeaderRequest, now: u64) -> Result<(), Error> {
        let response = match request {
            LeaderRequest::WatchModels { at_once } if Feature::Learning.is_built() => {
                self.model_watcher.register_watch_request(id, &mut self.outbox);
                if at_once || self.model_watcher.has_unreported_changes() {
                    self.model_watcher.notify_of_change(&self.meta, &self.executions, &mut self.outbox);
                }
                return Ok(());
            }
            LeaderRequest::DesireModels { job, desired } if Feature::Learning.is_built() => {
                if let Some(execution) = self.executions.get_mut(&job) {
                    execution.models.set_desired_versions(desired);
                    self.handle_model_versions_changed(&job, now);
                }
                LeaderResponse::Done
            }
            _ if Feature::Site.is_built() => return self.dispatch_api_request(id, request, now),

            // An edge device's standalone binary without a parent has no API. Its only requests are a readiness check
            // and this one, for a final checkpoint before exit.
            LeaderRequest::Suspend(request) => self.trigger_checkpoint_before_exit(&request.job, now)?,
            _ => LeaderResponse::Done,
        };

        self.outbox.reply(id, Ok(response));
        Ok(())
    }

    fn dispatch_api_request(&mut self, id: RequestId, request: LeaderRequest, now: u64) -> Result<(), Error> {
        let mut handler = self.request_handler(id, now);
        let view = handler.view();
        let access = view.access_control();
        access.check_caller_not_revoked(view.caller)?;

        let response = match request {
            // Jobs. `efctl run` accepts no others, because its next start would not know about them.
            LeaderRequest::Submit(_) | LeaderRequest::Preview(_) if view.config.is_single_job_process() => {
                let message = "this process is `efctl run`, which runs only the job in its SQL file; submit to a \
                 coordinator or to `efctl serve`";
                return Err(Error::new(ErrorCode::Conflict, message));
            }
            LeaderRequest::Submit(request) => return handler.submit_or_replace_job(request),
            LeaderRequest::Explain(request) => return handler.explain_sql(request),
            LeaderRequest::StopJob(request) => return self.stop_or_suspend_job(id, request, now),
            LeaderRequest::CancelJob(request) => return handler.cancel_job(request),
            LeaderRequest::RescaleJob(request) => return handler.start_planning_rescale(request),
            LeaderRequest::Hold { job, hold } => return handler.pause_or_resume_job(job, hold),
            LeaderRequest::ListJobs => LeaderResponse::Jobs(view.list_jobs()),
            LeaderRequest::DescribeJob(request) => LeaderResponse::Job(Box::new(view.describe_job(&request.job)?)),
            LeaderRequest::Events { job, after } => view.list_job_events(&job, after)?,
            LeaderRequest::Logs { job, worker, after } => LeaderResponse::Logs {
                lines: view.list_log_lines(&job, &worker, after, usize::MAX)?,
                upto: view.workers.logs().last_sequence(),
                ended: view.find_job(&job)?.state.has_ended(),
            },

            // Checkpoints and savepoints.
            LeaderRequest::TriggerCheckpoint(request) => self.trigger_manual_checkpoint(&request, now)?,
            LeaderRequest::Suspend(request) => self.trigger_checkpoint_before_exit(&request.job, now)?,
            LeaderRequest::ListCheckpoints(request) => {
                LeaderResponse::Checkpoints(view.list_checkpoints(&request.job)?)
            }
            LeaderRequest::DescribeCheckpoint(request) => return handler.describe_checkpoint(request),
            LeaderRequest::CreateSavepoint(request) => return handler.create_savepoint(request),
            LeaderRequest::GetSavepoint(request) => {
                LeaderResponse::Savepoint(view.summarize_savepoint(view.find_savepoint(&request.savepoint)?))
            }
            LeaderRequest::ListSavepoints(request) => LeaderResponse::Savepoints(view.list_savepoints(&request.job)?),
            LeaderRequest::DescribeSavepoint(request) => return handler.describe_savepoint(request),
            LeaderRequest::DisposeSavepoint(request) => return handler.dispose_savepoint(request),

            // Workers.
            LeaderRequest::ListWorkers => LeaderResponse::Workers(view.list_workers()),
            LeaderRequest::DescribeWorker(request) => {
                LeaderResponse::WorkerDescription(view.describe_worker(&request.worker)?)
            }
            LeaderRequest::CordonWorker(request) => return handler.cordon_worker(request),
            LeaderRequest::DrainWorker(request) => return handler.drain_worker(request),
            LeaderRequest::DeleteWorker(request) => {
                handler.delete_worker(&request)?;
                if !request.dry_run {
                    self.workers.remove(&WorkerId(request.worker));
                }
                return Ok(());
            }

            // Sites.
            LeaderRequest::ListSites => LeaderResponse::Sites(view.list_existing_and_deleted_sites(now)),
            LeaderRequest::DeleteSite(request) => return handler.delete_site(request),
            LeaderRequest::SiteHello { hello, link } => {
                self.handle_site_connected(hello, link, now)?;
                LeaderResponse::Done
            }
            LeaderRequest::SiteState { site, link, state } => {
                self.handle_site_report(&site, &link, state, now)?;
                LeaderResponse::Done
            }
            LeaderRequest::SiteLost { site, link } => {
                self.handle_site_disconnected(&site, &link, now);
                LeaderResponse::Done
            }
            LeaderRequest::SiteText { site, wanted } if CLUSTER => {
                let record = view.sites.find_site_record(&site);
                LeaderResponse::SiteText(Box::new(find_sql_for_site(wanted, &site, record, view.meta)?))
            }
            LeaderRequest::SourceOf { stream, sender } => {
                if CLUSTER && let Some(site) = sender {
                    view.check_site_may_send(&site, &stream)?;
                }
                LeaderResponse::Source(view.locate_stream_endpoint(&stream)?)
            }
            LeaderRequest::Backlogs => LeaderResponse::Backlogs(view.list_job_backlogs()),

            // Tokens and members.
            LeaderRequest::Authenticate { token, hash, at_ms } => {
                LeaderResponse::Caller(access.authenticate_token(&token, &hash, at_ms)?)
            }
            LeaderRequest::Recognise { id: member, key } => {
                access.check_member_certificate(&member, key.as_deref())?;
                LeaderResponse::Done
            }
            LeaderRequest::CreateToken { grants, hash, uses, lifetime_ms, at_ms } => {
                return handler.create_token(grants, hash, uses, lifetime_ms, at_ms);
            }
            LeaderRequest::ListTokens { at_ms } => LeaderResponse::Tokens(view.list_tokens(at_ms)),
            LeaderRequest::RevokeToken { id: token, at_ms } => return handler.revoke_token(token, at_ms),
            LeaderRequest::Enrol { member, hash, proven } => return handler.enrol_member(*member, &hash, proven),
            LeaderRequest::ListMembers { at_ms } => LeaderResponse::Members(view.list_members(at_ms)),
            LeaderRequest::RevokeMember { role, name, unknown, at_ms } => {
                return handler.revoke_member(role, name, unknown, at_ms);
            }
            LeaderRequest::NoteRoot { id: root, authority } => {
                let change = AccessChange::Root { id: root, authority: Some(authority) };
                handler.propose_access_change(change, LeaderResponse::Done);
                return Ok(());
            }
            LeaderRequest::AuditHead => LeaderResponse::AuditHead(view.meta.audit.clone()),

            // The cluster and its web UI.
            LeaderRequest::Cluster => LeaderResponse::Cluster(view.describe_cluster()),
            LeaderRequest::CheckCoordinatorToken { token, hash, at_ms } if CLUSTER => {
                access.check_coordinator_join_token(&token, &hash, at_ms)?;
                LeaderResponse::Done
            }
            LeaderRequest::ChangeGroup { change, dry_run } if CLUSTER => {
                return handler.change_coordinator_group(change, dry_run);
            }
            LeaderRequest::Metadata if CLUSTER => LeaderResponse::Metadata(Box::new(view.meta.clone())),
            LeaderRequest::Manage(request) if CLUSTER => return self.dispatch_management_request(id, *request, now),
            LeaderRequest::Preview(request) if CLUSTER => return handler.submit_preview_job(request),
            LeaderRequest::Look(query) if CLUSTER => {
                LeaderResponse::Seen(Box::new(self.answer_insight_query(&query, now)?))
            }

            // Features that this build lacks.
            LeaderRequest::CheckCoordinatorToken { .. }
            | LeaderRequest::ChangeGroup { .. }
            | LeaderRequest::Metadata
            | LeaderRequest::SiteText { .. }
            | LeaderRequest::Manage(_) => return Err(Error::not_built("a cluster")),
            LeaderRequest::Preview(_) | LeaderRequest::Look(_) => return Err(Error::not_built("the web UI")),
            LeaderRequest::WatchModels { .. } | LeaderRequest::DesireModels { .. } => {
                return Err(Feature::Learning.missing());
            }
        };

        self.outbox.reply(id, Ok(response));
        Ok(())
    }

    /// Routes the requests of `efctl apply`, and those for the management of sites.
    fn dispatch_management_request(
        &mut self,
        id: RequestId,
        request: ManagementRequest,
        now: u64,
    ) -> Result<(), Error> {
        let mut handler = self.request_handler(id, now);
        let view = handler.view();

        let response = match request {
            ManagementRequest::DecideApply { owner, name, spec, pruned } => {
                let decision = view.decide_next_apply_step(&owner, &name, spec.as_deref(), &pruned, now)?;
                LeaderResponse::ApplyDecision(Box::new(decision))
            }
            ManagementRequest::OwnedJobs { owner } => LeaderResponse::Names(view.list_names_of_owned_jobs(&owner)),
            ManagementRequest::SubmitOwned { request, submission } => {
                return handler.submit_new_job(*request, Some(Box::new(submission)));
            }
            ManagementRequest::Own { job, ownership } => {
                let job = view.find_job(&job.0)?.id.clone();
                return handler
                    .propose_management_command(MetaCommand::Own { job, ownership: ownership.map(Box::new) });
            }
            ManagementRequest::Suspend { job } => {
                view.find_job(&job.0)?;
                self.suspend_job_at_last_checkpoint(id, &job, LeaderResponse::Done, now);
                return Ok(());
            }
            ManagementRequest::Fleet => LeaderResponse::Fleet(view.meta.fleet.clone().unwrap_or_default()),
            ManagementRequest::ChangeFleet(change) => {
                return handler.propose_management_command(MetaCommand::Fleet(change));
            }
            ManagementRequest::HasResidencyRules => {
                LeaderResponse::HasResidencyRules(view.has_job_with_residency_rules())
            }
            ManagementRequest::HiddenValues => {
                LeaderResponse::HiddenValues(view.list_hidden_values(view.meta.jobs.values()))
            }
            ManagementRequest::JobsOfSite { site } => LeaderResponse::JobsOfSite(view.list_jobs_of_site(&site)?),
            ManagementRequest::SiteReleases(releases) => {
                self.upgrades.record_site_releases(releases);
                LeaderResponse::Done
            }
        };

        self.outbox.reply(id, Ok(response));
        Ok(())
    }

    fn stop_or_suspend_job(&mut self, id: RequestId, request: StopJobRequest, now: u64) -> Result<(), Error> {
        let job = self.view().find_job(&request.job)?;
        let must_suspend = CLUSTER && is_forced_stop_of_undeployed_job(&request, job);
        if !must_suspend {
            return self.request_handler(id, now).stop_job(request);
        }

        let job_id = job.id.clone();
        let response = LeaderResponse::StopJob(StopJobResponse { job: job_id.0.clone(), savepoint: String::new() });
        if request.dry_run {
            self.outbox.reply(id, Ok(response));
        } else {
            self.suspend_job_at_last_checkpoint(id, &job_id, response, now);
        }
        Ok(())
    }

    fn trigger_manual_checkpoint(
        &mut self,
        request: &TriggerCheckpointRequest,
        now: u64,
    ) -> Result<LeaderResponse, Error> {
        let job = self.view().find_job_in_state(&request.job, &[JobState::Running], "take a checkpoint of")?;
        self.view().check_job_has_local_operators(job, "take a checkpoint of")?;

        let job_id = job.id.clone();
        if !request.dry_run
            && let Some(mut controller) = self.job_controller(&job_id, now)
        {
            controller.request_checkpoint();
        }
        Ok(LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: job_id.0 }))
    }

    fn trigger_checkpoint_before_exit(&mut self, job: &str, now: u64) -> Result<LeaderResponse, Error> {
        let job_id = self.view().find_job_in_state(job, &[JobState::Running], "suspend")?.id.clone();
        if let Some(mut controller) = self.job_controller(&job_id, now) {
            controller.request_checkpoint_before_exit();
        }
        Ok(LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: job_id.0 }))
    }

    fn request_results_from_workers(&mut self, job: &str, table: &str, now: u64) -> Result<(), Error> {
        let job = self.view().find_job(job)?;
        let plan = self.view().load_plan(job)?;
        let operators = select_tables(job, &plan, table)?;
        if job.state.has_ended() {
            return Ok(());
        }

        let job_id = job.id.clone();
        let Some(mut controller) = self.job_controller(&job_id, now) else { return Ok(()) };
        for operator in operators {
            controller.renew_row_sampling(operator);
            if let Some(origin) = ResultOrigin::find(&plan, operator) {
                controller.renew_row_sampling(origin.reporter);
            }
        }
        Ok(())
    }

    fn answer_insight_query(&mut self, query: &InsightQuery, now: u64) -> Result<InsightResponse, Error> {
        if let InsightQuery::Results { job, table } = query {
            self.request_results_from_workers(job, table, now)?;
        }
        let response = self.view().answer_insight_query(query, now)?;

        // A query for an operator's rows also makes the workers keep sampling them.
        if let InsightQuery::Rows { job, operator } = query {
            let job = self.view().find_job(job)?;
            let plan = self.view().load_plan(job)?;
            let job_id = job.id.clone();
            if let Some(mut controller) = self.job_controller(&job_id, now) {
                controller.renew_row_sampling(find_operator_by_id(&plan, operator)?);
            }
        }
        Ok(response)
    }
}
