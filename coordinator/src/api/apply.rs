//! The gRPC service behind `efctl apply` and the operator. It asks the leader for each job's next step, and takes that
//! step with the same requests as a user would.

use super::ask::ask;
use super::{guard, limits, lock};
use crate::access::ApiCaller;
use crate::apply::{self, ApplyStep};
use crate::leader::{ApplyDecision, LeaderHandle, LeaderRequest as Ask, LeaderResponse as Answer, ManagementRequest};
use crate::meta::{JobOwnership, OwnedSubmission};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::JobId;
use ef_proto::state_loss::left;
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
    /// The names of the jobs that are being submitted.
    pub starting: Arc<Mutex<BTreeSet<String>>>,
}

fn validate(request: &ApplyRequest) -> Result<BTreeSet<&String>, Error> {
    limits::named("owner", &request.owner)?;
    let mut names = BTreeSet::new();
    for name in request.jobs.iter().map(|spec| &spec.name).chain(&request.keep) {
        limits::named("job", name)?;
        if !names.insert(name) {
            return Err(Error::invalid(format!("two specifications are named `{name}`")));
        }
    }
    for spec in &request.jobs {
        limits::name("uid", &spec.uid)?;
        limits::path("savepoint", &spec.from_savepoint)?;
    }
    Ok(names)
}

#[tonic::async_trait]
impl job_specs_server::JobSpecs for JobSpecsService {
    async fn apply(&self, request: Request<ApplyRequest>) -> Result<Response<ApplyResponse>, Status> {
        // A call makes several changes, and is safe to repeat without an idempotency key.
        let caller = ApiCaller {
            idempotency_key: String::new(),
            ..guard::by(&self.handle, request.extensions()).caller().clone()
        };
        let request = request.into_inner();
        let named = validate(&request)?;
        let (handle, until) = (self.handle.by(Arc::new(caller)), Instant::now() + CALL_TIME);
        let applier =
            Applier { handle, owner: &request.owner, dry_run: request.dry_run, until, starting: &self.starting };
        let mut results = Vec::new();
        if request.prune {
            let owned = ManagementRequest::OwnedJobs { owner: request.owner.clone() };
            for name in ask!(applier.handle, owned.into(), Answer::Names(names) => names)? {
                if !named.contains(&name) {
                    results.push(applier.apply(&name, None, true).await?);
                }
            }
        }
        for spec in &request.jobs {
            results.push(applier.apply(&spec.name, Some(spec), false).await?);
        }
        for name in &request.keep {
            results.push(applier.apply(name, None, false).await?);
        }
        Ok(Response::new(ApplyResponse { results }))
    }
}

struct Applier<'a> {
    handle: LeaderHandle,
    owner: &'a str,
    dry_run: bool,
    until: Instant,
    starting: &'a Arc<Mutex<BTreeSet<String>>>,
}

impl Applier<'_> {
    async fn decide(&self, name: &str, spec: Option<&JobSpec>, prune: bool) -> Result<ApplyDecision, Error> {
        let (owner, name, spec) = (self.owner.into(), name.into(), spec.cloned().map(Box::new));
        let request = ManagementRequest::DecideApply { owner, name, spec, prune };
        ask!(self.handle, request.into(), Answer::ApplyDecision(decision) => *decision)
    }

    async fn apply(&self, name: &str, spec: Option<&JobSpec>, prune: bool) -> Result<ApplyResult, Error> {
        let hash = spec.map(apply::hash).unwrap_or_default();
        let mut result = ApplyResult { name: name.into(), action: "NONE".into(), hash, ..ApplyResult::default() };
        let stepped = match self.decide(name, spec, prune).await {
            Ok(decision) => self.step(decision, spec, &mut result).await,
            Err(error) => Err(error),
        };
        let outcome = match stepped {
            Ok(outcome) => outcome,
            Err(error) if error.code == ErrorCode::NotLeader => return Err(error),
            Err(error) => {
                result.message = match error.kind {
                    Some(ErrorKind::StateLoss) => {
                        format!("{}. To accept this, set `allowStateLoss: \"{}\"`", error.message, result.hash)
                    }
                    _ => error.message,
                };
                REFUSED
            }
        };
        if outcome == IN_PROGRESS && result.action != "NONE" {
            result.job = self.decide(name, None, false).await?.job;
        }
        Ok(ApplyResult { outcome: outcome.into(), ..result })
    }

    /// Takes one step, describes it in `result`, and returns the outcome.
    async fn step(
        &self,
        decision: ApplyDecision,
        spec: Option<&JobSpec>,
        result: &mut ApplyResult,
    ) -> Result<&'static str, Error> {
        let (ApplyDecision { step, job, text }, dry_run) = (decision, self.dry_run);
        result.job = job;
        if let (Some(spec), Some(text), true) = (spec, text, dry_run) {
            result.current_sql = Some(text.sql).filter(|sql| *sql != spec.sql);
            let names: BTreeSet<&String> = spec.vars.keys().chain(text.vars.keys()).collect();
            result.changed_vars =
                names.into_iter().filter(|name| spec.vars.get(*name) != text.vars.get(*name)).cloned().collect();
        }
        let is_suspension = spec.is_some_and(|spec| spec.suspended);
        let action = match &step {
            ApplyStep::Done(message) | ApplyStep::Wait(message) | ApplyStep::Refuse(message) => {
                result.message.clone_from(message);
                return Ok(match step {
                    ApplyStep::Done(_) => DONE,
                    ApplyStep::Wait(_) => IN_PROGRESS,
                    _ => REFUSED,
                });
            }
            _ if !dry_run && Instant::now() >= self.until => return Ok(IN_PROGRESS),
            ApplyStep::Submit { from, submission, .. } if submission.after.is_some() && !from.is_empty() => "RESUME",
            ApplyStep::Submit { .. } => "CREATE",
            ApplyStep::Replace { .. } => "REPLACE",
            ApplyStep::Rescale { .. } => "RESCALE",
            ApplyStep::Stop { .. } if is_suspension => "SUSPEND",
            ApplyStep::Stop { .. } | ApplyStep::Cancel { .. } | ApplyStep::Own { ownership: None, .. } => "PRUNE",
            ApplyStep::Own { .. } => "ADOPT",
        };
        result.action = action.into();
        let submit = |parallelism| {
            let JobSpec { name, sql, vars, models, allow_state_loss, .. } = spec.cloned().unwrap_or_default();
            let allow_non_restored_state = allow_state_loss == result.hash;
            let request = SubmitRequest {
                sql,
                name,
                vars,
                models,
                parallelism,
                allow_non_restored_state,
                dry_run,
                ..Default::default()
            };
            limits::submit(&request).map(|()| request)
        };
        match step {
            ApplyStep::Submit { from, parallelism, submission } => {
                let request = SubmitRequest { from_savepoint: from, ..submit(parallelism)? };
                // The SQL may set another name, under which the next call would not find the job and submit it again.
                let planned = self.submit(Ask::Submit(SubmitRequest { dry_run: true, ..request.clone() })).await?;
                if planned.name != result.name {
                    return Err(Error::invalid(format!(
                        "SET 'pipeline.name' names the job `{}`, not `{}`",
                        planned.name, result.name
                    )));
                }
                result.notices = notices(planned);
                if !dry_run {
                    self.start(request, submission).await?;
                }
            }
            ApplyStep::Replace { job, parallelism, ownership } => {
                let replaced =
                    self.submit(Ask::Submit(SubmitRequest { replace: job.0.clone(), ..submit(parallelism)? })).await?;
                self.own(
                    job,
                    Some(JobOwnership { attempt: Some((result.hash.clone(), replaced.revision)), ..ownership }),
                )
                .await?;
                result.notices = notices(replaced);
            }
            ApplyStep::Rescale { job, parallelism } => {
                let request =
                    RescaleJobRequest { job: job.0, parallelism: Some(parallelism), dry_run, ..Default::default() };
                if ask!(self.handle, Ask::RescaleJob(request), Answer::RescaleJob(answer) => answer.restarting)? == 0 {
                    result.action = "NONE".into();
                    return Ok(DONE);
                }
            }
            ApplyStep::Stop { job, savepoint } => {
                let request = StopJobRequest {
                    job: job.0,
                    savepoint: savepoint.then(String::new),
                    dry_run,
                    ..Default::default()
                };
                let savepoint = ask!(self.handle, Ask::StopJob(request), Answer::StopJob(answer) => answer.savepoint)?;
                result.notices.extend(
                    (!dry_run && !savepoint.is_empty()).then(|| format!("its state goes to savepoint {savepoint}")),
                );
            }
            ApplyStep::Cancel { job } => {
                drop(self.handle.call(Ask::CancelJob(CancelJobRequest { job: job.0, dry_run })).await?)
            }
            ApplyStep::Own { job, ownership } => {
                let is_released = ownership.is_none();
                self.own(job, ownership).await?;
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

    async fn submit(&self, request: Ask) -> Result<SubmitResponse, Error> {
        ask!(self.handle, request, Answer::Submit(answer) => answer)
    }

    /// Submits a job. Copying its savepoint may outlast this call, and later calls must not copy it again.
    async fn start(&self, request: SubmitRequest, submission: OwnedSubmission) -> Result<(), Error> {
        let (handle, starting, name) = (self.handle.clone(), self.starting.clone(), request.name.clone());
        if !lock(&starting).insert(name.clone()) {
            return Ok(());
        }
        let submitted = tokio::spawn(async move {
            let answer =
                handle.call(ManagementRequest::SubmitOwned { request: Box::new(request), submission }.into()).await;
            lock(&starting).remove(&name);
            answer.map(drop).inspect_err(|error| tracing::warn!(%error, "job `{name}` was not started"))
        });
        match tokio::time::timeout(CALL_TIME, submitted).await {
            Ok(Ok(answer)) => answer,
            _ => Ok(()),
        }
    }

    async fn own(&self, job: JobId, ownership: Option<JobOwnership>) -> Result<(), Error> {
        match self.dry_run {
            true => Ok(()),
            false => self.handle.call(ManagementRequest::Own { job, ownership }.into()).await.map(drop),
        }
    }
}

fn notices(response: SubmitResponse) -> Vec<String> {
    let loss = left(&[response.mapping, response.at_sites].concat());
    [response.notices, loss.lost, loss.changed].concat()
}
