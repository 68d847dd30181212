//! Read-only routes for the web UI: the overview, charts and the logs of sites.

use crate::api::http_route::{ApiResult, CallerHandle, respond_with_json};
use crate::api::insight::ApiContext;
use crate::api::lock;
use crate::insight::history;
use crate::leader::LeaderHandle;
use axum::extract::Path;
use axum::{Extension, Json};
use ef_proto::wire::generated::control::*;
use std::sync::Arc;

pub async fn overview(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> ApiResult<Overview> {
    respond_with_json(context.overview(&handle)).await
}

pub async fn job_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(job): Path<String>,
) -> ApiResult<Charts> {
    // Ask the leader to resolve the job's id and to check that the caller may see it.
    let id = respond_with_json(handle.get_job_graph(job)).await?.0.job;
    Ok(Json(lock(&context.api_config.history).charts(&format!("{}{id}", history::JOB))))
}

pub async fn cluster_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> Json<Charts> {
    summed_charts(&handle, &context, history::CLUSTER)
}

pub async fn site_charts(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(site): Path<String>,
) -> Json<Charts> {
    summed_charts(&handle, &context, &format!("{}{site}", history::SITE))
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
        return respond_with_json(crate::api::site_admin::site_logs(hub, &handle, &request)).await;
    }
    Ok(Json(SiteLogLines::default()))
}

/// Returns the web UI's charts of metrics summed over all jobs. They are empty for a caller who may see only some jobs.
fn summed_charts(handle: &LeaderHandle, context: &ApiContext, key: &str) -> Json<Charts> {
    Json(if handle.caller().jobs.is_empty() {
        lock(&context.api_config.history).charts(key)
    } else {
        Charts::default()
    })
}
