//! Read-only routes for the web UI: overview, graph, rows, failures, traces and charts.

use crate::api::http_route::{ApiResult, CallerHandle, answer};
use crate::api::insight::{self, ApiContext, look};
use crate::api::lock;
use crate::insight::history;
use crate::leader::{InsightQuery, InsightResponse, LeaderHandle, limits};
use axum::extract::Path;
use axum::{Extension, Json};
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

pub async fn overview(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> ApiResult<Overview> {
    answer(context.overview(&handle)).await
}

pub async fn graph(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<JobGraph> {
    answer(insight::graph(&handle, job)).await
}

pub async fn subtasks(
    CallerHandle(handle): CallerHandle,
    Path((job, operator)): Path<(String, String)>,
) -> ApiResult<Subtasks> {
    limits::named("job", &job).and(limits::named("operator", &operator))?;
    answer(async { look!(handle, InsightQuery::Subtasks { job, operator }, InsightResponse::Subtasks) }).await
}

pub async fn rows(
    CallerHandle(handle): CallerHandle,
    Path((job, operator)): Path<(String, String)>,
) -> ApiResult<TableRows> {
    limits::named("job", &job).and(limits::named("operator", &operator))?;
    answer(async { look!(handle, InsightQuery::Rows { job, operator }, InsightResponse::Rows) }).await
}

pub async fn failures(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<Failures> {
    limits::named("job", &job)?;
    answer(async { look!(handle, InsightQuery::Failures { job }, InsightResponse::Failures) }).await
}

pub async fn logs(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<LogLines> {
    limits::named("job", &job)?;
    answer(async { look!(handle, InsightQuery::Logs { job }, InsightResponse::Logs) }).await
}

pub async fn traces(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<Traces> {
    limits::named("job", &job)?;
    answer(async { look!(handle, InsightQuery::Traces { job }, InsightResponse::Traces) }).await
}

pub async fn fleet(CallerHandle(handle): CallerHandle) -> ApiResult<Fleet> {
    answer(async { look!(handle, InsightQuery::Fleet, InsightResponse::Fleet) }).await
}

pub async fn job_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(job): Path<String>,
) -> ApiResult<Charts> {
    // Ask the leader to resolve the job's id and to check that the caller may see it.
    let id = answer(insight::graph(&handle, job)).await?.0.job;
    Ok(Json(lock(&context.api_config.history).charts(&format!("{}{id}", history::JOB))))
}

pub async fn cluster_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> Json<Charts> {
    sums(&handle, &context, history::CLUSTER)
}

pub async fn site_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(site): Path<String>,
) -> Json<Charts> {
    sums(&handle, &context, &format!("{}{site}", history::SITE))
}

/// The newest log lines of the sites whose names match. A process that cannot have sites has none.
#[cfg_attr(not(feature = "cluster"), expect(unused_variables, reason = "only a cluster has sites"))]
pub async fn site_logs(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(site): Path<String>,
) -> ApiResult<SiteLogLines> {
    #[cfg(feature = "cluster")]
    if let Some(hub) = &context.api_config.fleet {
        let request = SiteLogsRequest { site, after: 0, tail: 200 };
        return answer(async { crate::api::site_admin::site_logs(hub, handle.caller(), &request) }).await;
    }
    Ok(Json(SiteLogLines::default()))
}

/// Returns the web UI's charts of metrics summed over all jobs. They are empty for a caller who may see only some jobs.
fn sums(handle: &LeaderHandle, context: &ApiContext, key: &str) -> Json<Charts> {
    Json(if handle.caller().jobs.is_empty() {
        lock(&context.api_config.history).charts(key)
    } else {
        Charts::default()
    })
}
