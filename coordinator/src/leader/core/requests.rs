//! Handles API requests: finds the job, validates the request, and either replies or proposes a command.

use super::run::{ChangePhase, SuspendPhase};
use super::{DescribeTarget, LeaderCore, LeaderEffect, RequestId};
use crate::access::PARENT;
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::{
    JobRecord, JobState, MetaCommand, OwnedSubmission, PendingJobChange, PlanBasis, PlanChange, SavepointRecord,
    SitePartsMode, StopParameters, SubmittedJob,
};
use ef_proto::compact::CompactSort;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::plan::Plan;
use ef_proto::wire::generated::control::*;
use rand::Rng;
use std::collections::BTreeMap;

type Result<T> = std::result::Result<T, Error>;

impl LeaderCore {
    pub(super) fn request(&mut self, id: RequestId, request: LeaderRequest, now: u64) {
        let answer = match request {
            LeaderRequest::WatchModels { at_once } if Feature::Learning.is_built() => {
                return self.watch_models(id, at_once);
            }
            LeaderRequest::DesireModels { job, desired } if Feature::Learning.is_built() => {
                self.desire(&job, desired, now);
                Ok(LeaderResponse::Done)
            }
            _ if Feature::Site.is_built() => match self.try_request(id, request, now) {
                Ok(()) => return,
                Err(error) => Err(error),
            },
            // An edge device's standalone binary without a parent has no API. Its only requests are a readiness check
            // and this one, for a final checkpoint before exit.
            LeaderRequest::Suspend(request) => self.suspend(&request.job, now),
            _ => Ok(LeaderResponse::Done),
        };
        self.reply(id, answer);
    }

    fn suspend(&mut self, job: &str, now: u64) -> Result<LeaderResponse> {
        let job = self.in_state(job, &[JobState::Running], "suspend")?.id.clone();
        if let Some(run) = self.runs.get_mut(&job) {
            run.suspension = SuspendPhase::AwaitsCheckpoint;
        }
        self.request_checkpoint(&job, now);
        Ok(LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: job.0 }))
    }

    fn try_request(&mut self, id: RequestId, request: LeaderRequest, now: u64) -> Result<()> {
        self.check_caller()?;
        let response = match request {
            // `efctl run` accepts no other jobs, because its next start would not know about them.
            LeaderRequest::Submit(_) | LeaderRequest::Preview(_) if self.config.alone => {
                let message = "this process is `efctl run`, which runs only the job in its SQL file; submit to a \
                 coordinator or to `efctl serve`";
                return Err(Error::new(ErrorCode::Conflict, message));
            }
            LeaderRequest::Submit(request) if request.part.is_some() => return self.submit_part(id, request),
            LeaderRequest::Submit(request) if !request.replace.is_empty() => return self.replace_job(id, request),
            LeaderRequest::Submit(request) => return self.submit(id, request, None),
            LeaderRequest::Preview(request) if CLUSTER => return self.preview(id, request),
            LeaderRequest::Look(look) if CLUSTER => LeaderResponse::Seen(Box::new(self.look(look, now)?)),
            LeaderRequest::Preview(_) | LeaderRequest::Look(_) => return Err(Error::not_built("the web UI")),
            LeaderRequest::Explain(request) => {
                let cut = self.cut(&JobId("JOB".into()), None, None)?;
                self.out.push(LeaderEffect::Explain { id, request, cut });
                return Ok(());
            }
            LeaderRequest::WatchModels { .. } | LeaderRequest::DesireModels { .. } => {
                return Err(Feature::Learning.missing());
            }
            LeaderRequest::ListJobs => LeaderResponse::Jobs(self.list_jobs()),
            LeaderRequest::DescribeJob(request) => LeaderResponse::Job(Box::new(self.describe_job(&request.job)?)),
            LeaderRequest::StopJob(request) => return self.stop_job(id, request, now),
            LeaderRequest::CancelJob(request) => {
                let job = match self.job(&request.job)? {
                    // A job that has ended can still be cancelled if edge sites retain its state for a successor job.
                    // Cancelling deletes that state.
                    job if job.state.has_ended() && job.parts == SitePartsMode::Held => job,
                    _ => self.live(&request.job)?,
                };

                if !self.config.site.is_empty() && self.caller.name != PARENT {
                    self.check_own(job, "cancel")?;
                }

                let lost = self.unsent(job, false);
                let job = job.id.clone();
                let response = LeaderResponse::CancelJob(CancelJobResponse { job: job.0.clone(), lost: lost.clone() });
                if !request.dry_run {
                    self.note_lost(&job, lost, now);
                    self.propose_and_reply(MetaCommand::Cancel { job, at_ms: now }, id, response);
                    return Ok(());
                }
                response
            }
            LeaderRequest::RescaleJob(request) => return self.rescale_job(id, request),
            LeaderRequest::TriggerCheckpoint(request) => {
                let job = self.in_state(&request.job, &[JobState::Running], "take a checkpoint of")?;
                self.check_runs_here(job, "take a checkpoint of")?;
                let job = job.id.clone();
                if !request.dry_run {
                    self.request_checkpoint(&job, now);
                }
                LeaderResponse::TriggerCheckpoint(TriggerCheckpointResponse { job: job.0 })
            }
            LeaderRequest::Suspend(request) => self.suspend(&request.job, now)?,
            LeaderRequest::ListCheckpoints(request) => {
                LeaderResponse::Checkpoints(self.list_checkpoints(&request.job)?)
            }
            LeaderRequest::DescribeCheckpoint(request) => {
                let job = self.job(&request.job)?;
                if !job.checkpoints.iter().any(|record| record.epoch.0 == request.epoch) {
                    let kept: Vec<String> = job.checkpoints.iter().map(|record| record.epoch.to_string()).collect();
                    let message = format!(
                        "checkpoint {} of job `{}` is not retained; the retained checkpoints are: {}",
                        request.epoch,
                        job.id,
                        if kept.is_empty() { "none".into() } else { kept.join(", ") }
                    );
                    return Err(Error::new(ErrorCode::NotFound, message));
                }

                let place = DescribeTarget::Checkpoint(request, job.id.clone());
                self.out.push(LeaderEffect::Describe { id, place });
                return Ok(());
            }
            LeaderRequest::CreateSavepoint(request) => return self.create_savepoint(id, request, now),
            LeaderRequest::GetSavepoint(request) => {
                LeaderResponse::Savepoint(super::view::savepoint(self.savepoint(&request.savepoint)?))
            }
            LeaderRequest::ListSavepoints(request) => {
                let job = if request.job.is_empty() { None } else { Some(self.job(&request.job)?.id.clone()) };
                let of = |savepoint: &&SavepointRecord| {
                    self.caller.sees(&savepoint.job_name) && job.as_ref().is_none_or(|job| savepoint.job == *job)
                };
                let savepoints = self.meta.savepoints.values().filter(of).map(super::view::savepoint).collect();
                LeaderResponse::Savepoints(ListSavepointsResponse { savepoints })
            }
            LeaderRequest::DescribeSavepoint(request) => {
                let path = self.savepoint_path(&request.savepoint)?;
                self.out.push(LeaderEffect::Describe { id, place: DescribeTarget::Savepoint(request, path) });
                return Ok(());
            }
            LeaderRequest::DisposeSavepoint(request) => return self.dispose_savepoint(id, request),
            LeaderRequest::ListWorkers => LeaderResponse::Workers(self.list_workers()),
            LeaderRequest::DescribeWorker(request) => {
                LeaderResponse::WorkerDescription(self.describe_worker(&request.worker)?)
            }
            LeaderRequest::CordonWorker(request) => return self.cordon(id, request),
            LeaderRequest::DrainWorker(request) => return self.drain(id, request, now),
            LeaderRequest::DeleteWorker(request) => return self.delete_worker(id, request),
            LeaderRequest::Cluster => LeaderResponse::Cluster(self.cluster()),
            request @ (LeaderRequest::ListSites
            | LeaderRequest::DeleteSite(_)
            | LeaderRequest::SiteHello { .. }
            | LeaderRequest::SiteState { .. }
            | LeaderRequest::SiteText(_)
            | LeaderRequest::SiteLost { .. }) => return self.site_request(id, request, now),
            LeaderRequest::SourceOf { stream } => LeaderResponse::Source(self.source_of(&stream)?),
            LeaderRequest::Backlogs => LeaderResponse::Backlogs(self.backlogs()),
            LeaderRequest::Hold { job, hold } => return self.hold(id, &job, hold, now),
            LeaderRequest::Authenticate { token, hash, at_ms } => {
                LeaderResponse::Caller(self.authenticate(&token, &hash, at_ms)?)
            }
            LeaderRequest::Recognise { id: member, key } => {
                self.recognise(&member, key.as_deref())?;
                LeaderResponse::Done
            }
            LeaderRequest::CreateToken { grants, hash, uses, lifetime_ms, at_ms } => {
                return self.create_token(id, grants, hash, (uses, lifetime_ms), at_ms);
            }
            LeaderRequest::ListTokens { at_ms } => LeaderResponse::Tokens(self.list_tokens(at_ms)),
            LeaderRequest::RevokeToken { id: token, at_ms } => return self.revoke_token(id, &token, at_ms),
            LeaderRequest::Enrol { member, hash, proven } => return self.enrol(id, *member, &hash, proven),
            LeaderRequest::ListMembers { at_ms } => LeaderResponse::Members(self.list_members(at_ms)),
            LeaderRequest::RevokeMember { role, name, unknown, at_ms } => {
                return self.revoke_member(id, (role, name), unknown, at_ms);
            }
            LeaderRequest::NoteRoot { id: root, authority } => {
                let change = crate::meta::access::AccessChange::Root { id: root, authority: Some(authority) };
                self.propose_and_reply(MetaCommand::Access(Box::new(change)), id, LeaderResponse::Done);
                return Ok(());
            }
            request @ (LeaderRequest::CheckCoordinatorToken { .. }
            | LeaderRequest::ChangeGroup { .. }
            | LeaderRequest::Metadata) => {
                return if CLUSTER { self.group_request(id, request) } else { Err(Error::not_built("a cluster")) };
            }
            LeaderRequest::Manage(request) if CLUSTER => return self.management_request(id, *request, now),
            LeaderRequest::Manage(_) => return Err(Error::not_built("a cluster")),
            LeaderRequest::AuditHead => LeaderResponse::AuditHead(self.meta.audit.clone()),
            LeaderRequest::Events { job, after } => self.events(&job, after)?,
            LeaderRequest::Logs { job, worker, after } => {
                let lines = self.logs(&job, &worker, after, usize::MAX)?;
                let ended = self.job(&job)?.state.has_ended();
                LeaderResponse::Logs { lines, upto: self.workers.log_number, ended }
            }
        };

        self.reply(id, Ok(response));
        Ok(())
    }

    /// Finds a job by id or name. Among jobs with the same name it prefers the newest active one, and otherwise the newest.
    pub(super) fn job(&self, named: &str) -> Result<&JobRecord> {
        let seen = |job: &&JobRecord| self.caller.sees(&job.name);
        if let Some(job) = self.meta.jobs.get(&JobId(named.to_string())).filter(seen) {
            return Ok(job);
        }
        let found = self.meta.jobs.values().filter(|job| job.name == named).filter(seen);
        let newest = found.max_by_key(|job| (!job.state.has_ended(), job.submitted_at_ms, job.id.clone()));
        newest.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no job `{named}`")))
    }

    fn live(&self, named: &str) -> Result<&JobRecord> {
        let job = self.job(named)?;
        if job.state.has_ended() {
            let message = format!("job `{}` ({}) is {} already", job.name, job.id, job.state.name());
            return Err(Error::new(ErrorCode::Conflict, message));
        }
        Ok(job)
    }

    pub(super) fn in_state(&self, named: &str, states: &[JobState], what: &str) -> Result<&JobRecord> {
        let job = self.live(named)?;
        if states.contains(&job.state) {
            return Ok(job);
        }

        let accepted: Vec<&str> = states.iter().map(|state| state.name()).collect();
        let why = if job.reason.is_empty() { String::new() } else { format!(" ({})", job.reason) };
        let message = format!(
            "cannot {what} job `{}`: it is {}{why}; it must be {}",
            job.name,
            job.state.name(),
            accepted.join(" or ")
        );
        Err(Error::new(ErrorCode::Conflict, message))
    }

    pub(super) fn new_id(&mut self) -> String {
        format!("{:08x}", self.chance.random::<u32>())
    }

    pub(super) fn submit(
        &mut self,
        id: RequestId,
        mut request: SubmitRequest,
        owned: Option<Box<OwnedSubmission>>,
    ) -> Result<()> {
        if CLUSTER && !request.resume.is_empty() {
            self.complete_resumption(&mut request)?;
        }

        let kept: String =
            request.name.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')).take(40).collect();
        let mut job = JobId(format!("{}-{}", if kept.is_empty() { "job" } else { &kept }, self.new_id()));
        while self.meta.jobs.contains_key(&job) {
            job = JobId(format!("{}{}", job.0, self.new_id()));
        }
        self.plan_submission(id, request, job, owned)
    }

    pub(super) fn plan_submission(
        &mut self,
        id: RequestId,
        request: SubmitRequest,
        job: JobId,
        owned: Option<Box<OwnedSubmission>>,
    ) -> Result<()> {
        let from = match request.from_savepoint.as_str() {
            "" => None,
            named => Some(self.savepoint_path(named)?),
        };
        let before = match &from {
            Some(from) => self.job_before(&request.from_savepoint, from),
            // A job without a checkpoint may still have state at its sites.
            None => self.meta.jobs.get(&JobId(request.resume.clone())).filter(|job| job.parts == SitePartsMode::Held),
        };
        let state_of = from.as_ref().and_then(|from| self.job_of(&request.from_savepoint, from));
        let cut = self.cut(before.map_or(&job, |before| &before.id), state_of, request.part.as_ref())?;
        let state = self.config.state.clone();
        self.out.push(LeaderEffect::Plan { id, request, job, from, state, cut, owned });
        Ok(())
    }

    pub(super) fn planned(
        &mut self,
        id: RequestId,
        dry_run: bool,
        submitted: SubmittedJob,
        mut response: LeaderResponse,
    ) {
        if CLUSTER && let Some(request) = self.follow_recovery_path(&submitted, dry_run) {
            if let Err(error) = self.plan_submission(id, request, submitted.job, submitted.owned) {
                self.reply(id, Err(error));
            }
            return;
        }

        let mut mapping = Vec::new();
        if let LeaderResponse::Submit(response) = &mut response {
            let unused_state = if CLUSTER { self.check_unused_state(&submitted) } else { Ok(None) };
            for checked in [self.namesake(&submitted), unused_state] {
                match checked {
                    Ok(notice) => response.notices.extend(notice),
                    Err(error) => return self.reply(id, Err(error)),
                }
            }
            response.at_sites.iter_mut().for_each(|lost| lost.away = self.is_offline(&lost.site));
            response.notices.extend(self.idle_workers(submitted.part.as_ref()));
            mapping.clone_from(&response.mapping);
        }
        if dry_run {
            return self.reply(id, Ok(response));
        }
        let restored = submitted.restore.as_ref().map(|(_, record)| record.epoch);
        let job = submitted.job.clone();
        let at_ms = submitted.at_ms;
        self.propose_and_reply(MetaCommand::Submit(Box::new(submitted)), id, response);
        if let Some(epoch) = restored {
            self.note_new_revision(&job, epoch, &mapping, at_ms);
        }
    }

    /// Returns a notice if an active job has the submitted job's name. If that job has also started from the same savepoint,
    /// with the same SQL, this is a repeated request, and would write every row a second time.
    fn namesake(&self, submitted: &SubmittedJob) -> Result<Option<String>> {
        if !CLUSTER || self.caller.name == PARENT || submitted.job.is_preview() {
            return Ok(None);
        }

        let is_active = |job: &&JobRecord| !job.state.has_ended() && !job.id.is_preview() && job.id != submitted.job;
        let namesakes = || self.meta.jobs.values().filter(is_active).filter(|job| job.name == submitted.name);
        let from = submitted.restore.as_ref().map(|(from, _)| from);
        let is_twin = |job: &&JobRecord| {
            from == Some(&job.restored_from) && job.sql == submitted.sql && job.vars == submitted.vars
        };
        if let Some(twin) = namesakes().find(is_twin) {
            let message = format!(
                "job `{}` has already started from this savepoint with this SQL; to run a second one, give it another --name",
                twin.id
            );
            return Err(Error::new(ErrorCode::Conflict, message));
        }

        Ok(namesakes().next().map(|JobRecord { id, name, .. }| {
            format!(
                "job `{id}` is also named `{name}`, and both will run; to change its SQL instead, use --replace {id}"
            )
        }))
    }

    fn stop_job(&mut self, id: RequestId, request: StopJobRequest, now: u64) -> Result<()> {
        let job = match self.job(&request.job)? {
            // With `--force`, accept a job that is already stopping, so that it no longer waits for its edge sites.
            job if request.force
                && job.state == JobState::Stopping
                && job.told().is_some_and(|told| told.drain || told.stop) =>
            {
                job
            }
            job if CLUSTER
                && request.force
                && !request.drain
                && request.savepoint.is_none()
                && job.above().is_none()
                && matches!(job.state, JobState::Pending | JobState::Restarting) =>
            {
                let job = job.id.clone();
                let response =
                    LeaderResponse::StopJob(StopJobResponse { job: job.0.clone(), savepoint: String::new() });
                if request.dry_run {
                    self.reply(id, Ok(response));
                } else {
                    self.suspend_at_checkpoint(id, &job, response, now);
                }
                return Ok(());
            }
            _ => self.in_state(&request.job, &[JobState::Running], "stop")?,
        };

        let job = job.clone();
        if !self.config.site.is_empty() && self.caller.name != PARENT {
            self.check_own(&job, "stop")?;
        }
        if request.savepoint.is_some() {
            self.check_runs_here(&job, "take a savepoint of")?;
        }

        // A repeated stop request with `--force` stops waiting for all edge sites, even connected ones.
        let alone = request.force && job.stopping.as_ref().is_some_and(|stopping| !stopping.waits);
        let mut lost = String::new();

        // A stop with a savepoint does not need the sites to be online, because they retain their unsent rows.
        if request.drain || request.savepoint.is_none() {
            match self.check_sites_are_there(&job) {
                _ if alone => lost = self.unsent(&job, false),
                Err(_) if request.force => lost = self.unsent(&job, true),
                checked => checked?,
            }
        }

        let savepoint = request.savepoint.as_ref().map(|_| self.new_id());
        let response = StopJobResponse { job: job.id.0.clone(), savepoint: savepoint.clone().unwrap_or_default() };
        if request.dry_run {
            self.reply(id, Ok(LeaderResponse::StopJob(response)));
            return Ok(());
        }

        let stopping =
            StopParameters { drain: request.drain, savepoint: savepoint.clone(), waits: !request.force, alone };
        let place = savepoint.zip(request.savepoint);
        let path = place.map(|(name, directory)| self.savepoint_place(&job, &directory, &name));
        self.note_lost(&job.id, lost, now);

        let stop = MetaCommand::Stop { job: job.id, at_ms: now, stopping, path };
        self.propose_and_reply(stop, id, LeaderResponse::StopJob(response));
        Ok(())
    }

    pub(super) fn rescale_job(&mut self, id: RequestId, mut request: RescaleJobRequest) -> Result<()> {
        let job = self.in_state(&request.job, &[JobState::Running, JobState::Pending], "rescale")?;
        self.check_own(job, "rescale")?;
        self.check_not_changing(job)?;
        if request.parallelism.is_none() && request.operators.is_empty() {
            return Err(Error::invalid("cannot rescale the job: neither a parallelism nor an operator is given"));
        }

        // Resolve operator names to ids for the planner.
        let plan = Plan::decode(&job.plan)?;
        let mut operators = BTreeMap::new();
        for (named, parallelism) in std::mem::take(&mut request.operators) {
            let found: Vec<_> =
                plan.operators.iter().filter(|op| op.name == named || op.id.to_string() == named).collect();
            match found[..] {
                [op] => drop(operators.insert(op.id.to_string(), parallelism)),
                [] => {
                    let names: Vec<String> = plan.operators.iter().map(|op| format!("`{}`", op.name)).collect();
                    let message = format!("job `{}` has no operator `{named}`; it has {}", job.name, names.join(", "));
                    return Err(Error::new(ErrorCode::NotFound, message));
                }
                _ => {
                    let ids: Vec<String> = found.iter().map(|op| op.id.to_string()).collect();
                    let message =
                        format!("several operators are called `{named}`; use one of the ids {}", ids.join(", "));
                    return Err(Error::invalid(message));
                }
            }
        }

        request.operators = operators;
        let (job, cut) = (job.id.clone(), self.same_cut(job));
        self.out.push(LeaderEffect::Replan { id, job, request, cut });
        Ok(())
    }

    /// Rejects a rescale or SQL change while another is pending, because the failover regions to redeploy are found by
    /// comparing the new plan with the current one.
    pub(super) fn check_not_changing(&self, job: &JobRecord) -> Result<()> {
        if job.id.is_preview() {
            return Err(Error::new(
                ErrorCode::Conflict,
                format!("job `{}` is a preview, which cannot be changed", job.id),
            ));
        }

        let waits = job.pending.as_ref().filter(|pending| pending.rescale.is_some());
        let what = match waits {
            Some(pending) => format!(": {}", pending.message),
            None if self.runs.get(&job.id).is_some_and(|run| run.rescaling) => String::new(),
            None => return Ok(()),
        };
        Err(Error::new(ErrorCode::Conflict, format!("job `{}` is being changed already{what}", job.name)))
    }

    /// Rejects a change that was planned for `basis` if the job has been changed since, or is about to roll back. The
    /// plan would undo the other change.
    pub(super) fn check_basis(&self, job: &JobId, basis: &PlanBasis) -> Result<()> {
        let job = self.live(&job.0)?;
        self.check_not_changing(job)?;
        let proceeds = self.runs.get(&job.id).is_some_and(|run| run.change == ChangePhase::Proceeds);
        let may_roll_back = proceeds && job.before.is_some();
        if PlanBasis::of(job) == *basis && !may_roll_back {
            return Ok(());
        }
        let message = format!("job `{}` was changed while this change was being planned; try again", job.name);
        Err(Error::new(ErrorCode::Conflict, message))
    }

    /// Proposes a job change, such as a rescale, that takes effect at the next checkpoint.
    pub(super) fn decide(
        &mut self,
        id: RequestId,
        job: &JobId,
        pending: PendingJobChange,
        response: LeaderResponse,
        now: u64,
    ) {
        if let Some(run) = self.runs.get_mut(job) {
            run.rescaling = true;
        }
        let PendingJobChange { regions, rescale: Some(change), message } = pending else { return };
        let PlanChange { plan, parallelism, overrides, text } = change;
        let job = job.clone();
        let text = text.map(Box::new);
        let command = MetaCommand::Rescale { job, at_ms: now, plan, parallelism, overrides, text, regions, message };
        self.propose_and_reply(command, id, response);
    }

    pub(super) fn rescale(
        &mut self,
        id: RequestId,
        job_id: &JobId,
        dry_run: bool,
        change: PlanChange,
        now: u64,
    ) -> Result<()> {
        let job = self.live(&job_id.0)?;
        let old = Plan::decode(&job.plan)?;
        let new = Plan::decode(&change.plan)?;
        let tasks = new.tasks();
        let changed = |op: &&ef_proto::plan::PlanOperator| {
            old.operator(op.id).is_none_or(|before| before.parallelism != op.parallelism)
        };
        let mut regions: Vec<u32> =
            new.operators.iter().filter(changed).filter_map(|op| Some(tasks.of(op.id)?.region)).collect();

        // Also redeploy the failover regions of operators that exist only in the old plan. For example, a rescale may
        // remove a local pre-aggregation.
        let before = old.tasks();
        let gone = old.operators.iter().filter(|op| new.operator(op.id).is_none());
        regions.extend(gone.filter_map(|op| Some(before.of(op.id)?.region)));
        regions.compact_sort();
        regions.dedup();

        let rescaled = new.operators.iter().map(|op| Rescaled {
            id: op.id.to_string(),
            name: op.name.clone(),
            old_parallelism: old.operator(op.id).map_or(0, |op| op.parallelism),
            new_parallelism: op.parallelism,
        });

        let subtasks = |restarting: bool| -> u32 {
            let here = tasks.tasks.iter().filter(|task| regions.contains(&task.region) == restarting);
            here.map(|task| task.parallelism).sum()
        };
        let response = RescaleJobResponse {
            job: job.id.0.clone(),
            operators: rescaled.collect(),
            restarting: subtasks(true),
            untouched: subtasks(false),
        };

        if regions.is_empty() || dry_run {
            if !regions.is_empty() {
                self.check_fits(job_id, &tasks, &regions).map_err(|reason| Error::new(ErrorCode::Conflict, reason))?;
            }
            self.reply(id, Ok(LeaderResponse::RescaleJob(response)));
            return Ok(());
        }

        if let Some(run) = self.runs.get_mut(job_id).filter(|_| CLUSTER) {
            run.sharing.want_slots(super::pools::slots_of(&tasks), now);
        }

        self.check_fits(job_id, &tasks, &regions).map_err(|reason| {
            Error::new(ErrorCode::Conflict, format!("the rescaled job would not fit on the workers: {reason}"))
        })?;

        let widest = |plan: &Plan| plan.operators.iter().map(|op| op.parallelism).max().unwrap_or(0);
        let message = format!("rescaled from parallelism {} to {}", widest(&old), widest(&new));
        let pending = PendingJobChange { regions, rescale: Some(change), message };
        self.decide(id, job_id, pending, LeaderResponse::RescaleJob(response), now);
        Ok(())
    }

    fn events(&self, job: &str, after: u64) -> Result<LeaderResponse> {
        let job = self.job(job)?;
        let events = job.events.iter().filter(|event| event.sequence > after).map(super::view::event).collect();
        Ok(LeaderResponse::Events { events, ended: job.state.has_ended() })
    }

    /// Returns the newest `most` log lines after sequence number `after`, oldest first.
    pub(super) fn logs(&self, job: &str, worker: &str, after: u64, most: usize) -> Result<Vec<LogLine>> {
        let job = self.job(job)?;
        if !worker.is_empty() {
            self.worker(worker)?;
        }

        let of = |line: &&(u64, WorkerId, ef_proto::rpc::LogLine)| {
            line.0 > after
                // Lines without a job id may mention any job, so the caller needs access to all jobs.
                && line.2.job.as_ref().map_or(self.caller.jobs.is_empty(), |of| *of == job.id.0)
                && (worker.is_empty() || line.1.0 == worker)
        };

        let lines = self.workers.logs.iter().rev().filter(of).take(most).map(|(_, worker, line)| LogLine {
            at_ms: line.at_ms.max(0) as u64,
            worker: worker.0.clone(),
            level: line.level.clone(),
            message: line.message.clone(),
        });

        let mut lines: Vec<LogLine> = lines.collect();
        lines.reverse();
        Ok(lines)
    }
}
