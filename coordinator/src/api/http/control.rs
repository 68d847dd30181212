//! HTTP routes that mirror the gRPC methods, with the same messages as JSON. Fields omitted from a request get their defaults.

use crate::api::ask::ask;
use crate::api::http_route::{ApiResult, CallerHandle, PLANNING, answer, within};
use crate::api::insight::ApiContext;
use crate::api::{access, models};
use crate::leader::{LeaderRequest, LeaderResponse, limits};
use axum::extract::{Path, Query};
use axum::{Extension, Json};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::Caller;
use ef_proto::wire::generated::control::*;
use serde::Deserialize;
use std::sync::Arc;

/// Maximum number of entries returned from an ML model's change history.
const MODEL_CHANGES: u32 = 100;

pub async fn who_am_i(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> ApiResult<Caller> {
    let caller = access::who(&handle, context.api_config.security.as_deref())?;
    Ok(Json(Caller { single_job: context.api_config.single_job, ..caller }))
}

pub async fn jobs(CallerHandle(handle): CallerHandle) -> ApiResult<ListJobsResponse> {
    answer(async { ask!(handle, LeaderRequest::ListJobs, LeaderResponse::Jobs(jobs) => jobs) }).await
}

pub async fn job(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<JobDescription> {
    limits::named("job", &job)?;
    answer(async { ask!(handle, LeaderRequest::DescribeJob(JobRequest { job }), LeaderResponse::Job(job) => *job) })
        .await
}

pub async fn events(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<JobEvents> {
    limits::named("job", &job)?;
    answer(async {
        ask!(handle, LeaderRequest::Events { job, after: 0 }, LeaderResponse::Events { events, .. } => JobEvents { events })
    })
    .await
}

pub async fn submit(
    CallerHandle(handle): CallerHandle,
    Json(request): Json<SubmitRequest>,
) -> ApiResult<SubmitResponse> {
    limits::submit(&request)?;
    let submitted =
        async { ask!(handle, LeaderRequest::Submit(request), LeaderResponse::Submit(submitted) => submitted) };
    Ok(Json(within(PLANNING, submitted).await?))
}

pub async fn explain(
    CallerHandle(handle): CallerHandle,
    Json(request): Json<ExplainRequest>,
) -> ApiResult<ExplainResponse> {
    limits::explain(&request)?;
    Ok(Json(
        within(PLANNING, async {
            ask!(handle, LeaderRequest::Explain(request), LeaderResponse::Explain(plan) => plan)
        })
        .await?,
    ))
}

pub async fn preview(
    CallerHandle(handle): CallerHandle,
    Json(request): Json<SubmitRequest>,
) -> ApiResult<SubmitResponse> {
    limits::submit(&request)?;
    let submitted =
        async { ask!(handle, LeaderRequest::Preview(request), LeaderResponse::Submit(submitted) => submitted) };
    Ok(Json(within(PLANNING, submitted).await?))
}

pub async fn cancel(CallerHandle(handle): CallerHandle, Path(job): Path<String>) -> ApiResult<CancelJobResponse> {
    limits::named("job", &job)?;
    let request = LeaderRequest::CancelJob(CancelJobRequest { job, dry_run: false });
    answer(async { ask!(handle, request, LeaderResponse::CancelJob(cancelled) => cancelled) }).await
}

pub async fn stop(
    CallerHandle(handle): CallerHandle,
    Path(job): Path<String>,
    Json(request): Json<StopJobRequest>,
) -> ApiResult<StopJobResponse> {
    limits::named("job", &job)?;
    limits::path("savepoint's directory", request.savepoint.as_deref().unwrap_or_default())?;
    let request = LeaderRequest::StopJob(StopJobRequest { job, ..request });
    answer(async { ask!(handle, request, LeaderResponse::StopJob(stopped) => stopped) }).await
}

pub async fn rescale(
    CallerHandle(handle): CallerHandle,
    Path(job): Path<String>,
    Json(request): Json<RescaleJobRequest>,
) -> ApiResult<RescaleJobResponse> {
    limits::named("job", &job)?;
    let request = LeaderRequest::RescaleJob(RescaleJobRequest { job, ..request });
    Ok(Json(within(PLANNING, async { ask!(handle, request, LeaderResponse::RescaleJob(rescaled) => rescaled) }).await?))
}

pub async fn checkpoints(
    CallerHandle(handle): CallerHandle,
    Path(job): Path<String>,
) -> ApiResult<ListCheckpointsResponse> {
    limits::named("job", &job)?;
    answer(async {
        ask!(handle, LeaderRequest::ListCheckpoints(JobRequest { job }), LeaderResponse::Checkpoints(all) => all)
    })
    .await
}

pub async fn checkpoint(
    CallerHandle(handle): CallerHandle,
    Path(job): Path<String>,
) -> ApiResult<TriggerCheckpointResponse> {
    limits::named("job", &job)?;
    let request = LeaderRequest::TriggerCheckpoint(TriggerCheckpointRequest { job, dry_run: false });
    answer(async { ask!(handle, request, LeaderResponse::TriggerCheckpoint(triggered) => triggered) }).await
}

/// The query string `?job=` of an HTTP route, which restricts a list to one job.
#[derive(Debug, Deserialize)]
pub struct JobFilterQuery {
    #[serde(default)]
    job: String,
}

pub async fn savepoints(
    CallerHandle(handle): CallerHandle,
    Query(of): Query<JobFilterQuery>,
) -> ApiResult<ListSavepointsResponse> {
    limits::name("job", &of.job)?;
    let request = LeaderRequest::ListSavepoints(ListSavepointsRequest { job: of.job });
    answer(async { ask!(handle, request, LeaderResponse::Savepoints(all) => all) }).await
}

pub async fn savepoint(
    CallerHandle(handle): CallerHandle,
    Path(job): Path<String>,
    Json(request): Json<CreateSavepointRequest>,
) -> ApiResult<Savepoint> {
    limits::named("job", &job)?;
    limits::path("savepoint's directory", &request.directory)?;
    let request = LeaderRequest::CreateSavepoint(CreateSavepointRequest { job, ..request });
    answer(async { ask!(handle, request, LeaderResponse::Savepoint(savepoint) => savepoint) }).await
}

pub async fn workers(CallerHandle(handle): CallerHandle) -> ApiResult<ListWorkersResponse> {
    answer(async { ask!(handle, LeaderRequest::ListWorkers, LeaderResponse::Workers(all) => all) }).await
}

pub async fn worker(CallerHandle(handle): CallerHandle, Path(worker): Path<String>) -> ApiResult<WorkerDescription> {
    limits::named("worker", &worker)?;
    let request = LeaderRequest::DescribeWorker(WorkerRequest { worker });
    answer(async { ask!(handle, request, LeaderResponse::WorkerDescription(worker) => worker) }).await
}

pub async fn cordon(
    CallerHandle(handle): CallerHandle,
    Path(worker): Path<String>,
    Json(request): Json<CordonWorkerRequest>,
) -> ApiResult<Worker> {
    limits::named("worker", &worker)?;
    let request = LeaderRequest::CordonWorker(CordonWorkerRequest { worker, ..request });
    answer(async { ask!(handle, request, LeaderResponse::Worker(worker) => worker) }).await
}

pub async fn drain(CallerHandle(handle): CallerHandle, Path(worker): Path<String>) -> ApiResult<DrainWorkerResponse> {
    limits::named("worker", &worker)?;
    let request = LeaderRequest::DrainWorker(DrainWorkerRequest { worker, dry_run: false });
    answer(async { ask!(handle, request, LeaderResponse::DrainWorker(drained) => drained) }).await
}

pub async fn sites(CallerHandle(handle): CallerHandle) -> ApiResult<ListSitesResponse> {
    answer(async { ask!(handle, LeaderRequest::ListSites, LeaderResponse::Sites(all) => all) }).await
}

pub async fn site(by: CallerHandle, Path(name): Path<String>) -> ApiResult<Site> {
    limits::named("site", &name)?;
    let found = sites(by).await?.0.sites.into_iter().find(|site| site.name == name);
    Ok(Json(found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no site `{name}`")))?))
}

pub async fn models(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
) -> ApiResult<ListModelsResponse> {
    answer(models::list(models::present(&context.api_config.models)?, handle.caller())).await
}

pub async fn model(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(model): Path<String>,
) -> ApiResult<ModelDescription> {
    answer(models::describe(models::present(&context.api_config.models)?, handle.caller(), &model)).await
}

pub async fn model_history(
    Extension(context): Extension<Arc<ApiContext>>,
    Path(model): Path<String>,
) -> ApiResult<HistoryResponse> {
    answer(models::history(models::present(&context.api_config.models)?, &model, MODEL_CHANGES)).await
}

pub async fn change_model(
    CallerHandle(handle): CallerHandle,
    Extension(context): Extension<Arc<ApiContext>>,
    Path(model): Path<String>,
    Json(request): Json<ChangeModelRequest>,
) -> ApiResult<ModelChange> {
    answer(models::change(
        models::present(&context.api_config.models)?,
        handle.caller(),
        ChangeModelRequest { model, ..request },
    ))
    .await
}
