//! The `/metrics` route: collects the data that the `metrics` module renders.

use super::answer::{By, PATIENCE, Refusal, within};
use crate::api::ask::ask;
use crate::api::insight::{self, Context, look};
use crate::api::metrics::{self, Certificate, Figures, Health, JobFigures, TaskFigures};
use crate::api::now_ms;
use crate::api::process::Process;
use crate::insight::sites;
use crate::leader::{Handle, Look, Request, Response, Seen};
use axum::Extension;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response as Page};
use ef_proto::error::{ErrorCode, Error};
use ef_proto::ids::JobId;
use ef_proto::wire::generated::control::{Job, JobDescription, JobRequest};
use serde::Deserialize;
use std::sync::Arc;

#[derive(Debug, Deserialize)]
pub struct Names {
    /// The naming scheme: `edgeflow`, `flink`, or both separated by a comma.
    names: Option<String>,
}

pub async fn page(
    By(handle): By,
    Extension(context): Extension<Arc<Context>>,
    Query(asked): Query<Names>,
) -> Result<Page, Refusal> {
    let names: Vec<&str> = asked.names.as_deref().unwrap_or("edgeflow").split(',').collect();
    if let Some(other) = names.iter().find(|name| !["edgeflow", "flink"].contains(name)) {
        return Err(Error::invalid(format!("`names` has {other:?}; edgeflow and flink are accepted")).into());
    }
    let (own, flink) = (names.contains(&"edgeflow"), names.contains(&"flink"));
    let figures = within(PATIENCE, gather(&handle, &context, flink)).await?;
    let mut text = if own { metrics::render(&figures, now_ms()) } else { String::new() };
    text.extend(flink.then(|| metrics::render_as_flink(&figures, now_ms())));
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}

async fn gather(handle: &Handle, context: &Context, with_subtasks: bool) -> Result<Figures, Error> {
    let cluster = ask!(handle, Request::Cluster, Response::Cluster(answer) => answer)?;
    let workers = ask!(handle, Request::ListWorkers, Response::Workers(answer) => answer.workers)?;
    let sites = ask!(handle, Request::ListSites, Response::Sites(answer) => answer.sites)?;
    let listed = ask!(handle, Request::ListJobs, Response::Jobs(answer) => answer.jobs)?;
    let mut jobs = Vec::new();
    for job in listed.into_iter().filter(|job| !JobId(job.id.clone()).is_preview()) {
        jobs.push(match job.ended_at_ms {
            0 => match running(handle, &job, with_subtasks).await {
                // The job was removed or replanned since it was listed.
                Err(error) if error.code == ErrorCode::NotFound => JobFigures { job, ..JobFigures::default() },
                found => found?,
            },
            _ => JobFigures { job, ..JobFigures::default() },
        });
    }
    let rim = &context.rim;
    let mut models = rim.models.as_ref().map(|models| models.view().as_ref().clone()).unwrap_or_default();
    models.uses.retain(|used| handle.caller().sees(&used.job));
    let certificate = rim.security.as_ref().map(|security| {
        let expires_at_ms = security.current.get().credentials.expires_at_ms;
        Certificate { expires_at_ms, failures: security.failures() }
    });
    let members = match rim.security {
        Some(_) => ask!(handle, Request::ListMembers { at_ms: now_ms() }, Response::Members(members) => members)?,
        None => Vec::new(),
    };
    let health = Health {
        findings: context.survey(handle).await?.1,
        sites: sites.iter().map(|site| sites::row(site, &site.jobs, now_ms())).collect(),
        members,
        refused_calls: context.calls.refused().calls,
        disk: context.disk(),
        log_writes: rim.log_writes.as_ref().map(|read| read()),
    };
    Ok(Figures { cluster, jobs, workers, sites, models, process: Process::read(), certificate, health })
}

async fn running(handle: &Handle, job: &Job, with_subtasks: bool) -> Result<JobFigures, Error> {
    let named = || JobRequest { job: job.id.clone() };
    let JobDescription { checkpoints: counts, slowest, operators, .. } =
        ask!(handle, Request::DescribeJob(named()), Response::Job(answer) => *answer)?;
    let checkpoints =
        ask!(handle, Request::ListCheckpoints(named()), Response::Checkpoints(answer) => answer.checkpoints)?;
    let last = checkpoints
        .into_iter()
        .filter(|checkpoint| checkpoint.state == "COMPLETED")
        .max_by_key(|checkpoint| checkpoint.epoch);
    let mut tasks = Vec::new();
    if with_subtasks {
        let graph = insight::graph(handle, job.id.clone()).await?;
        for task in crate::api::flink::vertices(&graph) {
            let of = async |operator: &str| {
                look!(handle, Look::Subtasks { job: job.id.clone(), operator: operator.into() }, Seen::Subtasks)
            };
            let (first, last) = (of(&task.first.id).await?.subtasks, of(&task.last.id).await?.subtasks);
            tasks.push(TaskFigures { id: task.id, name: task.name, subtasks: first.into_iter().zip(last).collect() });
        }
    }
    Ok(JobFigures { job: job.clone(), counts, last, slowest, operators, tasks })
}
