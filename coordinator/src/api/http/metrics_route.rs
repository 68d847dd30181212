//! The `/metrics` route: collects the data that the `metrics` module renders.

use crate::api::http_route::{ApiError, CallerHandle, QUICK_TIMEOUT, with_timeout};
use crate::api::insight::ApiContext;
use crate::api::metrics::{self, CertificateMetrics, ClusterMetrics, FlinkTaskMetrics, HealthMetrics, JobMetrics};
use crate::api::now_ms;
use crate::api::process::ProcessMetrics;
use crate::insight::sites;
use crate::leader::LeaderHandle;
use axum::Extension;
use axum::extract::Query;
use axum::http::header;
use axum::response::{IntoResponse, Response as Page};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::JobId;
use ef_proto::status::CheckpointStatus;
use ef_proto::wire::generated::control::*;
use serde::Deserialize;
use std::sync::Arc;

/// The query string `?names=` of the `/metrics` route, which selects EdgeFlow's or Flink's metric names.
#[derive(Debug, Deserialize)]
pub struct MetricNamesQuery {
    /// The naming scheme: `edgeflow`, `flink`, or both separated by a comma.
    names: Option<String>,
}

pub async fn page(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Query(query): Query<MetricNamesQuery>,
) -> Result<Page, ApiError> {
    let names: Vec<&str> = query.names.as_deref().unwrap_or("edgeflow").split(',').collect();
    if let Some(other) = names.iter().find(|name| !["edgeflow", "flink"].contains(name)) {
        return Err(Error::invalid(format!(
            "the query parameter `names` has the unknown value {other:?}; edgeflow and flink are accepted"
        ))
        .into());
    }

    let wants_edgeflow_names = names.contains(&"edgeflow");
    let wants_flink_names = names.contains(&"flink");
    let mut text = String::new();
    match with_timeout(QUICK_TIMEOUT, collect_cluster_metrics(&handle, &context, wants_flink_names)).await {
        Ok(values) => {
            if wants_edgeflow_names {
                text.push_str(&metrics::render(&values, now_ms()));
            }
            if wants_flink_names {
                text.push_str(&metrics::render_as_flink(&values, now_ms()));
            }
        }
        Err(error) if error.code == ErrorCode::NotLeader => {
            if wants_edgeflow_names {
                text.push_str(&metrics::render_follower(&collect_process_metrics(&context)));
            }
        }
        Err(error) => return Err(error.into()),
    }

    if wants_edgeflow_names && let Some(group) = &context.api_config.group {
        text.push_str(&metrics::render_group(&group.borrow()));
    }
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], text).into_response())
}

async fn collect_cluster_metrics(
    handle: &LeaderHandle,
    context: &ApiContext,
    with_subtasks: bool,
) -> Result<ClusterMetrics, Error> {
    let cluster = handle.cluster(ClusterRequest {}).await?;
    let ListWorkersResponse { workers, pools } = handle.list_workers(ListWorkersRequest {}).await?;
    let sites = handle.list_sites(ListSitesRequest {}).await?.sites;
    let listed = handle.list_jobs(ListJobsRequest {}).await?.jobs;
    let mut jobs = Vec::new();

    for job in listed.into_iter().filter(|job| !JobId(job.id.clone()).is_preview()) {
        jobs.push(match job.ended_at_ms {
            0 => match collect_job_metrics(handle, &job, with_subtasks).await {
                // The job was removed or replanned since it was listed.
                Err(error) if error.code == ErrorCode::NotFound => JobMetrics { job, ..JobMetrics::default() },
                found => found?,
            },
            _ => JobMetrics { job, ..JobMetrics::default() },
        });
    }

    let api_config = &context.api_config;
    let mut models = api_config.models.as_ref().map(|models| models.view().as_ref().clone()).unwrap_or_default();
    models.uses.retain(|used| handle.caller().sees(&used.job));
    let members = match api_config.security {
        Some(_) => handle.list_members(now_ms()).await?,
        None => Vec::new(),
    };

    let health = HealthMetrics {
        findings: context.collect_overview_and_findings(handle).await?.1,
        sites: sites.iter().map(|site| sites::build_site_row(site, &site.jobs, now_ms())).collect(),
        members,
        refused_calls: context.calls.refused().calls,
        disk: context.read_disk_space(),
        log_writes: api_config.log_writes.as_ref().map(|read| read()),
    };
    Ok(ClusterMetrics { cluster, jobs, workers, pools, sites, models, health, ..collect_process_metrics(context) })
}

/// The values that do not come from the leader.
fn collect_process_metrics(context: &ApiContext) -> ClusterMetrics {
    let certificate = context.api_config.security.as_ref().map(|security| {
        let expires_at_ms = security.current.get().credentials.read_validity_ms().1;
        CertificateMetrics { expires_at_ms, failures: security.failures() }
    });
    let version = env!("CARGO_PKG_VERSION").into();
    let started_at_ms = context.started_at_ms;
    let cluster = ClusterResponse { version, started_at_ms, ..ClusterResponse::default() };
    let health = HealthMetrics { disk: context.read_disk_space(), ..HealthMetrics::default() };
    ClusterMetrics { cluster, health, process: ProcessMetrics::read(), certificate, ..ClusterMetrics::default() }
}

async fn collect_job_metrics(handle: &LeaderHandle, job: &Job, with_subtasks: bool) -> Result<JobMetrics, Error> {
    let request = JobRequest { job: job.id.clone() };
    let JobDescription { checkpoints: counts, slowest, operators, .. } = handle.describe_job(request.clone()).await?;
    let checkpoints = handle.list_checkpoints(request).await?.checkpoints;
    let last = checkpoints
        .into_iter()
        .filter(|checkpoint| checkpoint.status() == CheckpointStatus::Completed)
        .max_by_key(|checkpoint| checkpoint.epoch);
    let mut tasks = Vec::new();

    if with_subtasks {
        let graph = handle.get_job_graph(job.id.clone()).await?;
        for task in crate::api::flink::vertices(&graph) {
            let subtasks = task.list_subtasks(handle, &job.id).await?;
            tasks.push(FlinkTaskMetrics { id: task.id, name: task.name, subtasks });
        }
    }
    Ok(JobMetrics { job: job.clone(), counts, last, slowest, operators, tasks })
}
