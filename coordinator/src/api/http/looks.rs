//! Read-only routes for the web UI: overview, graph, rows, failures, traces and charts.

use super::answer::{Answer, By, answer};
use crate::api::insight::{self, Context, look};
use crate::api::{limits, lock};
use crate::insight::history;
use crate::leader::{Handle, Look, Seen};
use axum::extract::Path;
use axum::{Extension, Json};
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

pub async fn overview(By(handle): By, Extension(context): Extension<Arc<Context>>) -> Answer<Overview> {
    answer(context.overview(&handle)).await
}

pub async fn graph(By(handle): By, Path(job): Path<String>) -> Answer<JobGraph> {
    answer(insight::graph(&handle, job)).await
}

pub async fn subtasks(By(handle): By, Path((job, operator)): Path<(String, String)>) -> Answer<Subtasks> {
    limits::named("job", &job).and(limits::named("operator", &operator))?;
    answer(async { look!(handle, Look::Subtasks { job, operator }, Seen::Subtasks) }).await
}

pub async fn rows(By(handle): By, Path((job, operator)): Path<(String, String)>) -> Answer<TableRows> {
    limits::named("job", &job).and(limits::named("operator", &operator))?;
    answer(async { look!(handle, Look::Rows { job, operator }, Seen::Rows) }).await
}

pub async fn failures(By(handle): By, Path(job): Path<String>) -> Answer<Failures> {
    limits::named("job", &job)?;
    answer(async { look!(handle, Look::Failures { job }, Seen::Failures) }).await
}

pub async fn logs(By(handle): By, Path(job): Path<String>) -> Answer<LogLines> {
    limits::named("job", &job)?;
    answer(async { look!(handle, Look::Logs { job }, Seen::Logs) }).await
}

pub async fn traces(By(handle): By, Path(job): Path<String>) -> Answer<Traces> {
    limits::named("job", &job)?;
    answer(async { look!(handle, Look::Traces { job }, Seen::Traces) }).await
}

pub async fn fleet(By(handle): By) -> Answer<Fleet> {
    answer(async { look!(handle, Look::Fleet, Seen::Fleet) }).await
}

pub async fn job_charts(
    By(handle): By,
    Extension(context): Extension<Arc<Context>>,
    Path(job): Path<String>,
) -> Answer<Charts> {
    // Ask the leader to resolve the job's id and to check that the caller may see it.
    let id = answer(insight::graph(&handle, job)).await?.0.job;
    Ok(Json(lock(&context.rim.history).charts(&format!("{}{id}", history::JOB))))
}

pub async fn cluster_charts(By(handle): By, Extension(context): Extension<Arc<Context>>) -> Json<Charts> {
    sums(&handle, &context, history::CLUSTER)
}

pub async fn site_charts(
    By(handle): By,
    Extension(context): Extension<Arc<Context>>,
    Path(site): Path<String>,
) -> Json<Charts> {
    sums(&handle, &context, &format!("{}{site}", history::SITE))
}

/// Returns charts of totals over all jobs. They are empty for a caller who may see only some jobs.
fn sums(handle: &Handle, context: &Context, key: &str) -> Json<Charts> {
    Json(if handle.caller().jobs.is_empty() { lock(&context.rim.history).charts(key) } else { Charts::default() })
}
