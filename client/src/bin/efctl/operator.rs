//! `efctl operator`: applies the `StreamJob` resources of a Kubernetes namespace, and sizes pools of workers.
//!
//! Each round lists the resources, passes them to the coordinator's `Apply`, and copies the results into their status. The
//! coordinator stops the jobs whose resources are gone, so there is no finalizer that could hold up a deletion. What the
//! operator remembers only saves work: it can be killed at any moment.

mod kubernetes;
mod pools;
mod status;

use super::apply::specs::{API_VERSION, StreamJobSpec};
use super::apply::{IN_PROGRESS, REFUSED};
use super::connection::ConnectionArgs;
use super::exit::Exit;
use super::session::CliSession;
use ef_logs::LogFlags;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::{ApplyRequest, ApplyResult, JobSpec};
use kubernetes::{KubernetesApi, Resource};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};
use tracing_subscriber::prelude::*;

const ROUND: Duration = Duration::from_secs(1);
/// How often a specification that is applied or refused is compared with its job again.
const RESYNC: Duration = Duration::from_secs(15);

#[derive(clap::Args)]
pub struct OperatorArgs {
    /// The name of the Helm release whose pools of workers are sized
    #[arg(long, value_name = "NAME")]
    release: String,
    /// Apply only the StreamJobs that match this Kubernetes label selector
    #[arg(long, default_value = "")]
    selector: String,
    #[command(flatten)]
    log: LogFlags,
}

/// One generation of a resource.
struct PreparedJob {
    generation: u64,
    spec: Result<JobSpec, String>,
    is_suspended: bool,
    /// The latest result for the specification, and when to apply it again.
    result: Option<ApplyResult>,
    due: Instant,
    prepared_at: Instant,
}

struct Operator {
    args: OperatorArgs,
    session: CliSession,
    kubernetes: KubernetesApi,
    /// By the uid of the resource.
    jobs: BTreeMap<String, PreparedJob>,
}

pub async fn run(args: OperatorArgs, connection: &ConnectionArgs) -> Result<(), Exit> {
    tracing_subscriber::registry().with(args.log.layer("info")).init();
    let mut terminate =
        signal(SignalKind::terminate()).map_err(|error| Exit::Failed(format!("cannot handle signals: {error}")))?;
    let session = CliSession::open(connection)?;
    let kubernetes = KubernetesApi::of_pod()?;
    let mut operator = Operator { args, session, kubernetes, jobs: BTreeMap::new() };
    let mut pools = pools::PoolScaler::default();

    let rounds = async {
        let mut logged = [None, None];
        loop {
            let applied = operator.apply_jobs().await;
            let now = operator.session.now_ms();
            let scaled = pools.scale(&operator.kubernetes, &operator.session.client, &operator.args.release, now).await;
            for (error, logged) in [applied.err(), scaled.err()].into_iter().zip(&mut logged) {
                error.iter().filter(|_| error != *logged).for_each(|error| tracing::warn!("{error}; retrying"));
                *logged = error;
            }
            sleep(ROUND).await;
        }
    };

    tokio::select! {
        never = rounds => never,
        _ = terminate.recv() => Ok(()),
    }
}

fn prepare(resource: &Resource) -> PreparedJob {
    let parsed = serde_json::from_value::<StreamJobSpec>(resource.spec.clone()).map_err(|error| error.to_string());
    let is_suspended = parsed.as_ref().is_ok_and(StreamJobSpec::is_suspended);
    let spec = parsed.and_then(|spec| spec.prepare(&resource.metadata.name, false));
    let spec = spec.map(|spec| JobSpec { uid: resource.metadata.uid.clone(), ..spec });
    PreparedJob {
        generation: resource.metadata.generation,
        spec,
        is_suspended,
        result: None,
        due: Instant::now(),
        prepared_at: Instant::now(),
    }
}

/// Prepares a resource again if the files that it refers to may have changed or arrived.
fn refresh(job: PreparedJob, resource: &Resource) -> PreparedJob {
    if job.prepared_at.elapsed() < RESYNC || job.spec.as_ref().is_ok_and(|spec| spec.models.is_empty()) {
        return job;
    }

    let fresh = prepare(resource);
    if fresh.spec == job.spec { PreparedJob { prepared_at: fresh.prepared_at, ..job } } else { fresh }
}

impl Operator {
    async fn apply_jobs(&mut self) -> Result<(), Error> {
        let mut resources = self.kubernetes.list(API_VERSION, "streamjobs", &self.args.selector).await?;
        resources.retain(|resource| resource.metadata.deletion_timestamp.is_none());
        let mut known = std::mem::take(&mut self.jobs);
        let owner = format!("kubernetes/{}", self.kubernetes.namespace);
        let mut request = ApplyRequest { owner, prune: true, ..ApplyRequest::default() };

        for resource in &resources {
            let job = known.remove(&resource.metadata.uid).filter(|job| job.generation == resource.metadata.generation);
            let job = job.map_or_else(|| prepare(resource), |job| refresh(job, resource));
            match job.spec.as_ref().ok().filter(|_| job.due <= Instant::now()) {
                Some(spec) => request.jobs.push(spec.clone()),
                None => request.keep.push(resource.metadata.name.clone()),
            }
            self.jobs.insert(resource.metadata.uid.clone(), job);
        }

        let answer = self.session.client.apply(request.clone()).await;
        let results: BTreeMap<&String, &ApplyResult> =
            answer.iter().flat_map(|it| &it.results).map(|it| (&it.name, it)).collect();
        for ApplyResult { name, action, outcome, message, notices, .. } in
            results.values().filter(|result| result.action != "NONE")
        {
            tracing::info!(job = name, action, outcome, "{message}{}", notices.join("; "));
        }

        let mut patched = Ok(());
        for resource in &resources {
            let (name, Some(job)) = (&resource.metadata.name, self.jobs.get_mut(&resource.metadata.uid)) else {
                continue;
            };

            let result = results.get(name).copied();
            if let Some(result) = result.filter(|_| !request.keep.contains(name)) {
                job.due = Instant::now() + if result.outcome == IN_PROGRESS { Duration::ZERO } else { RESYNC };
                job.result = Some(result.clone());
            }

            let invalid = |message: &String| ApplyResult {
                outcome: REFUSED.into(),
                message: message.clone(),
                ..Default::default()
            };
            let applied = job.spec.as_ref().err().map(invalid).or(job.result.clone());
            let observed = status::ObservedJob {
                applied: applied.as_ref(),
                job: answer.as_ref().map(|_| result.and_then(|result| result.job.as_ref())),
                is_suspended: job.is_suspended,
            };
            if let Some(status) = status::updated(resource, &observed, self.session.now_ms()) {
                // The uid keeps the status off a resource that was created again meanwhile.
                let patch = serde_json::json!({ "metadata": { "uid": resource.metadata.uid }, "status": status });
                patched =
                    patched.and(self.kubernetes.patch(API_VERSION, &format!("streamjobs/{name}/status"), &patch).await);
            }
        }
        answer.and(patched)
    }
}
