//! The gRPC service behind `efctl apply` and the operator. It asks the leader for each job's next step, and takes that
//! step with the same requests as a user would.

use super::{guard, lock, now_ms};
use crate::access::ApiCaller;
use crate::apply::{self, ApplyOrder, ApplyStep};
use crate::consent;
use crate::leader::{ApplyDecision, LeaderHandle, limits};
use crate::meta::{JobOwnership, OwnedSubmission};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::*;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

const DONE: &str = "DONE";
const IN_PROGRESS: &str = "IN_PROGRESS";
const REFUSED: &str = "REFUSED";

/// After this time, a call leaves the remaining steps to the next call, so that it ends before its timeout.
const CALL_TIME: Duration = Duration::from_secs(10);

pub struct JobSpecsService {
    pub handle: LeaderHandle,
    pub calls: Arc<Mutex<ApplyCalls>>,
}

/// What overlapping calls know of each other.
#[derive(Default)]
pub struct ApplyCalls {
    order: ApplyOrder,
    /// The owners and names of the jobs that have a step in progress.
    busy: BTreeSet<(String, String)>,
}

/// The right to decide and take a step for one job. Another call would not see the step's effect yet.
struct StepPermit {
    calls: Arc<Mutex<ApplyCalls>>,
    key: (String, String),
}

impl Drop for StepPermit {
    fn drop(&mut self) {
        lock(&self.calls).busy.remove(&self.key);
    }
}

fn validate(request: &ApplyRequest) -> Result<(), Error> {
    limits::check_required_name("owner", &request.owner)?;
    let mut names = BTreeSet::new();
    for name in request.jobs.iter().map(|spec| &spec.name).chain(&request.keep) {
        limits::check_required_name("job", name)?;
        if !names.insert(name) {
            return Err(Error::invalid(format!("two specifications are named `{name}`")));
        }
    }

    for spec in &request.jobs {
        limits::check_name("uid", &spec.uid)?;
        limits::check_path("savepoint", &spec.from_savepoint)?;
    }
    Ok(())
}

#[tonic::async_trait]
impl job_specs_server::JobSpecs for JobSpecsService {
    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        // A call makes several changes, and is safe to repeat without an idempotency key.
        let caller = ApiCaller {
            idempotency_key: String::new(),
            ..guard::by(&self.handle, request.extensions()).caller().clone()
        };
        let mut request = request.into_inner();
        validate(&request)?;
        lock(&self.calls).order.record_request(&mut request, now_ms());

        let handle = self.handle.by(Arc::new(caller));
        let mut pruned = BTreeSet::new();
        if request.prune {
            // An earlier call may be about to create a job.
            let busy = lock(&self.calls).busy.clone();
            pruned.extend(busy.into_iter().filter(|(owner, _)| *owner == request.owner).map(|(_, name)| name));
            pruned.extend(handle.list_owned_jobs(request.owner.clone()).await?);
            for name in request.jobs.iter().map(|spec| &spec.name).chain(&request.keep) {
                pruned.remove(name);
            }
        }

        let pruned = pruned.into_iter().filter(|name| handle.caller().sees(name)).collect();
        let applier =
            Applier { handle, request: &request, pruned, deadline: Instant::now() + CALL_TIME, calls: &self.calls };
        let mut results = Vec::new();
        for name in applier.pruned.iter() {
            results.push(applier.apply(name, None, true).await?);
        }
        for spec in &request.jobs {
            results.push(applier.apply(&spec.name, Some(spec), false).await?);
        }
        for name in &request.keep {
            results.push(applier.apply(name, None, false).await?);
        }
        Ok(Response::new(ApplyResponse { results, sequence: request.sequence }))
    }
}

struct Applier<'a> {
    handle: LeaderHandle,
    request: &'a ApplyRequest,
    pruned: Arc<[String]>,
    deadline: Instant,
    calls: &'a Arc<Mutex<ApplyCalls>>,
}

impl Applier<'_> {
    async fn decide_next_step(&self, name: &str, spec: Option<&JobSpec>) -> Result<ApplyDecision, Error> {
        let owner = self.request.owner.clone();
        self.handle.decide_apply(owner, name.into(), spec.cloned().map(Box::new), self.pruned.clone()).await
    }

    /// Returns the right to change a job, or the step to report instead.
    fn acquire_permit(&self, name: &str, spec: Option<&JobSpec>) -> Result<StepPermit, Box<ApplyStep>> {
        let mut calls = lock(self.calls);
        if calls.order.is_superseded(self.request, name, spec) {
            return Err(ApplyStep::Refuse("superseded by a later apply".into()).into());
        }

        // A job that is being started under an old name may be this job's predecessor.
        let awaits_pruning = spec.is_some() && calls.busy.iter().any(|(_, busy)| self.pruned.contains(busy));
        let key = (self.request.owner.clone(), name.to_string());
        if awaits_pruning || !calls.busy.insert(key.clone()) {
            return Err(ApplyStep::Wait("an earlier step is in progress".into()).into());
        }
        Ok(StepPermit { calls: self.calls.clone(), key })
    }

    async fn apply(&self, name: &str, spec: Option<&JobSpec>, prune: bool) -> Result<ApplyResult, Error> {
        let hash = spec.map(apply::hash).unwrap_or_default();
        let mut result = ApplyResult { name: name.into(), action: "NONE".into(), hash, ..ApplyResult::default() };

        let may_change = !self.request.dry_run && (prune || spec.is_some());
        let permit = may_change.then(|| self.acquire_permit(name, spec)).transpose();
        let stepped = match (self.decide_next_step(name, spec).await, permit) {
            (Ok(decision), Ok(permit)) => self.take_step(decision, spec, permit, &mut result).await,
            (Ok(decision), Err(step)) => {
                self.take_step(ApplyDecision { step: *step, ..decision }, spec, None, &mut result).await
            }
            (Err(error), _) => Err(error),
        };

        let outcome = match stepped {
            Ok(outcome) => outcome,
            Err(error) if error.code == ErrorCode::NotLeader => return Err(error),
            Err(error) => {
                result.message = error.message;
                for notice in result.notices.drain(..) {
                    result.message = format!("{}; {notice}", result.message);
                }
                REFUSED
            }
        };
        if outcome == IN_PROGRESS && result.action != "NONE" {
            result.job = self.decide_next_step(name, None).await?.job;
        }
        Ok(ApplyResult { outcome: outcome.into(), ..result })
    }

    /// Takes one step, describes it in `result`, and returns the outcome.
    async fn take_step(
        &self,
        decision: ApplyDecision,
        spec: Option<&JobSpec>,
        permit: Option<StepPermit>,
        result: &mut ApplyResult,
    ) -> Result<&'static str, Error> {
        let ApplyDecision { step, job, text: revision } = decision;
        let dry_run = self.request.dry_run;
        result.job = job;
        if let (Some(spec), Some(revision), true) = (spec, revision, dry_run) {
            result.current_sql = Some(revision.sql).filter(|sql| *sql != spec.sql);
            let names: BTreeSet<&String> = spec.vars.keys().chain(revision.vars.keys()).collect();
            result.changed_vars =
                names.into_iter().filter(|name| spec.vars.get(*name) != revision.vars.get(*name)).cloned().collect();
        }

        let action = match &step {
            ApplyStep::Done(message) | ApplyStep::Wait(message) | ApplyStep::Refuse(message) => {
                result.message.clone_from(message);
                return Ok(match step {
                    ApplyStep::Done(_) => DONE,
                    ApplyStep::Wait(_) => IN_PROGRESS,
                    _ => REFUSED,
                });
            }
            _ if !dry_run && Instant::now() >= self.deadline => return Ok(IN_PROGRESS),
            ApplyStep::Checkpoint { .. } => "NONE",
            ApplyStep::Submit { resume: Some(_), .. } => "RESUME",
            ApplyStep::Submit { .. } => "CREATE",
            ApplyStep::Replace { .. } => "REPLACE",
            ApplyStep::Rescale { .. } => "RESCALE",
            ApplyStep::Stop { .. } | ApplyStep::Suspend { .. } if spec.is_some() => "SUSPEND",
            ApplyStep::Stop { .. } | ApplyStep::Suspend { .. } | ApplyStep::Own { ownership: None, .. } => "PRUNE",
            ApplyStep::Own { .. } => "ADOPT",
        };
        result.action = action.into();
        let build_submission = |parallelism| {
            let JobSpec { name, sql, vars, models, allow_state_loss, .. } = spec.cloned().unwrap_or_default();
            let accept_losses = allow_state_loss.split(',').map(|code| code.trim().to_owned()).collect();
            let request =
                SubmitRequest { sql, name, vars, models, parallelism, accept_losses, dry_run, ..Default::default() };
            limits::check_submission(&request).map(|()| request)
        };
        match step {
            ApplyStep::Submit { from, resume, parallelism, submission } => {
                let resumed = resume.clone().map(|job| job.0).unwrap_or_default();
                let request = SubmitRequest { from_savepoint: from, resume: resumed, ..build_submission(parallelism)? };
                // This notice stays in the result if the state does not fit.
                result.notices.extend(
                    resume.iter().map(|job| format!("it continues job `{job}`. {}", apply::describe_opt_out(job))),
                );

                let trial = SubmitRequest { dry_run: true, ..request.clone() };
                let planned = self.handle.submit_owned(trial, submission.clone()).await?;
                check_losses_allowed(&planned)?;
                // The SQL may set another name, under which the next call would not find the job and submit it again.
                if planned.name != result.name {
                    return Err(Error::invalid(format!(
                        "SET 'pipeline.name' names the job `{}`, not `{}`",
                        planned.name, result.name
                    )));
                }
                result.notices = collect_notices(planned);
                result.notices.extend(resume.map(|job| format!("it continues job `{job}`")));
                if let Some(permit) = permit {
                    self.start_job(request, submission, permit).await?;
                }
            }
            ApplyStep::Replace { job, parallelism, ownership } => {
                let request = SubmitRequest { replace: job.0.clone(), ..build_submission(parallelism)? };
                let mut replaced = self.handle.submit(SubmitRequest { dry_run: true, ..request.clone() }).await?;
                check_losses_allowed(&replaced)?;
                if !dry_run {
                    replaced = self.handle.submit(request).await?;
                }
                self.set_ownership(
                    job,
                    Some(JobOwnership { attempt: Some((result.hash.clone(), replaced.revision)), ..ownership }),
                )
                .await?;
                result.notices = collect_notices(replaced);
            }
            ApplyStep::Rescale { job, parallelism } => {
                let request =
                    RescaleJobRequest { job: job.0, parallelism: Some(parallelism), dry_run, ..Default::default() };
                if self.handle.rescale_job(request).await?.restarting == 0 {
                    result.action = "NONE".into();
                    return Ok(DONE);
                }
            }
            ApplyStep::Stop { job } => {
                let request =
                    StopJobRequest { job: job.0, savepoint: Some(String::new()), dry_run, ..Default::default() };
                let savepoint = self.handle.stop_job(request).await?.savepoint;
                result.notices.extend(
                    (!dry_run && !savepoint.is_empty()).then(|| format!("its state goes to savepoint {savepoint}")),
                );
            }
            ApplyStep::Suspend { .. } | ApplyStep::Checkpoint { .. } if dry_run => {}
            ApplyStep::Suspend { job } => self.handle.suspend_at_last_checkpoint(job).await?,
            ApplyStep::Checkpoint { job } => {
                result.message = "the job has no checkpoint yet".into();
                // If the job is no longer running, the next call reports that.
                let _ = self.handle.trigger_checkpoint(TriggerCheckpointRequest { job: job.0, dry_run }).await;
            }
            ApplyStep::Own { job, ownership } => {
                let is_released = ownership.is_none();
                self.set_ownership(job, ownership).await?;
                if is_released {
                    return Ok(DONE);
                }
            }
            ApplyStep::Done(_) | ApplyStep::Wait(_) | ApplyStep::Refuse(_) => {
                unreachable!("these steps have returned above")
            }
        }
        Ok(if dry_run { DONE } else { IN_PROGRESS })
    }

    /// Submits a job. Copying its savepoint may outlast this call, and later calls must not copy it again.
    async fn start_job(
        &self,
        request: SubmitRequest,
        submission: OwnedSubmission,
        permit: StepPermit,
    ) -> Result<(), Error> {
        let handle = self.handle.clone();
        let name = request.name.clone();
        let submitted = tokio::spawn(async move {
            let result = handle.submit_owned(request, submission).await;
            drop(permit);
            result.map(drop).inspect_err(|error| tracing::warn!(%error, "job `{name}` was not started"))
        });
        match tokio::time::timeout(CALL_TIME, submitted).await {
            Ok(Ok(result)) => result,
            _ => Ok(()),
        }
    }

    async fn set_ownership(&self, job: JobId, ownership: Option<JobOwnership>) -> Result<(), Error> {
        if self.request.dry_run { Ok(()) } else { self.handle.set_job_ownership(job, ownership).await }
    }
}

fn check_losses_allowed(planned: &SubmitResponse) -> Result<(), Error> {
    if consent::are_all_accepted(&planned.losses) {
        return Ok(());
    }

    let losses = planned.losses.iter().map(|loss| loss.text.clone());
    let lines: Vec<String> = losses.chain(consent::count_losses(planned)).collect();
    Err(Error::invalid(format!(
        "this needs your consent: {}. To accept exactly this, set `allowStateLoss: \"{}\"`",
        lines.join("; "),
        consent::join_codes(&planned.losses)
    )))
}

fn collect_notices(response: SubmitResponse) -> Vec<String> {
    let counts = consent::count_losses(&response);
    response.notices.into_iter().chain(response.losses.into_iter().map(|loss| loss.text)).chain(counts).collect()
}
