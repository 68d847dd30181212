//! HTTP routes that mirror the gRPC methods, with the same messages as JSON. Fields omitted from a request get their defaults.

use super::answer::{Answer, By, PLANNING, answer, within};
use crate::api::ask::ask;
use crate::api::insight::Context;
use crate::api::{access, limits, models};
use crate::leader::{Request, Response};
use axum::extract::{Path, Query};
use axum::{Extension, Json};
use ef_proto::error::{ErrorCode, Error};
use ef_proto::wire::generated::access::Caller;
use ef_proto::wire::generated::control::*;
use serde::Deserialize;
use std::sync::Arc;

/// Maximum number of entries returned from a model's history.
const MODEL_CHANGES: u32 = 100;

pub async fn who_am_i(By(handle): By, Extension(context): Extension<Arc<Context>>) -> Answer<Caller> {
    Ok(Json(access::who(&handle, context.rim.security.as_deref())?))
}

pub async fn jobs(By(handle): By) -> Answer<ListJobsResponse> {
    answer(async { ask!(handle, Request::ListJobs, Response::Jobs(jobs) => jobs) }).await
}

pub async fn job(By(handle): By, Path(job): Path<String>) -> Answer<JobDescription> {
    limits::named("job", &job)?;
    answer(async { ask!(handle, Request::DescribeJob(JobRequest { job }), Response::Job(job) => *job) }).await
}

pub async fn events(By(handle): By, Path(job): Path<String>) -> Answer<JobEvents> {
    limits::named("job", &job)?;
    answer(async {
        ask!(handle, Request::Events { job, after: 0 }, Response::Events { events, .. } => JobEvents { events })
    })
    .await
}

pub async fn submit(By(handle): By, Json(request): Json<SubmitRequest>) -> Answer<SubmitResponse> {
    limits::submit(&request)?;
    let submitted = async { ask!(handle, Request::Submit(request), Response::Submit(submitted) => submitted) };
    Ok(Json(within(PLANNING, submitted).await?))
}

pub async fn explain(By(handle): By, Json(request): Json<ExplainRequest>) -> Answer<ExplainResponse> {
    limits::explain(&request)?;
    Ok(Json(
        within(PLANNING, async { ask!(handle, Request::Explain(request), Response::Explain(plan) => plan) }).await?,
    ))
}

pub async fn preview(By(handle): By, Json(request): Json<SubmitRequest>) -> Answer<SubmitResponse> {
    limits::submit(&request)?;
    let submitted = async { ask!(handle, Request::Preview(request), Response::Submit(submitted) => submitted) };
    Ok(Json(within(PLANNING, submitted).await?))
}

pub async fn cancel(By(handle): By, Path(job): Path<String>) -> Answer<CancelJobResponse> {
    limits::named("job", &job)?;
    let request = Request::CancelJob(CancelJobRequest { job, dry_run: false });
    answer(async { ask!(handle, request, Response::CancelJob(cancelled) => cancelled) }).await
}

pub async fn stop(
    By(handle): By,
    Path(job): Path<String>,
    Json(request): Json<StopJobRequest>,
) -> Answer<StopJobResponse> {
    limits::named("job", &job)?;
    limits::path("savepoint's directory", request.savepoint.as_deref().unwrap_or_default())?;
    let request = Request::StopJob(StopJobRequest { job, ..request });
    answer(async { ask!(handle, request, Response::StopJob(stopped) => stopped) }).await
}

pub async fn rescale(
    By(handle): By,
    Path(job): Path<String>,
    Json(request): Json<RescaleJobRequest>,
) -> Answer<RescaleJobResponse> {
    limits::named("job", &job)?;
    let request = Request::RescaleJob(RescaleJobRequest { job, ..request });
    Ok(Json(within(PLANNING, async { ask!(handle, request, Response::RescaleJob(rescaled) => rescaled) }).await?))
}

pub async fn checkpoints(By(handle): By, Path(job): Path<String>) -> Answer<ListCheckpointsResponse> {
    limits::named("job", &job)?;
    answer(async { ask!(handle, Request::ListCheckpoints(JobRequest { job }), Response::Checkpoints(all) => all) })
        .await
}

pub async fn checkpoint(By(handle): By, Path(job): Path<String>) -> Answer<TriggerCheckpointResponse> {
    limits::named("job", &job)?;
    let request = Request::TriggerCheckpoint(TriggerCheckpointRequest { job, dry_run: false });
    answer(async { ask!(handle, request, Response::TriggerCheckpoint(triggered) => triggered) }).await
}

/// The `?job=` query, which restricts a list to one job.
#[derive(Debug, Deserialize)]
pub struct OfJob {
    #[serde(default)]
    job: String,
}

pub async fn savepoints(By(handle): By, Query(of): Query<OfJob>) -> Answer<ListSavepointsResponse> {
    limits::name("job", &of.job)?;
    let request = Request::ListSavepoints(ListSavepointsRequest { job: of.job });
    answer(async { ask!(handle, request, Response::Savepoints(all) => all) }).await
}

pub async fn savepoint(
    By(handle): By,
    Path(job): Path<String>,
    Json(request): Json<CreateSavepointRequest>,
) -> Answer<Savepoint> {
    limits::named("job", &job)?;
    limits::path("savepoint's directory", &request.directory)?;
    let request = Request::CreateSavepoint(CreateSavepointRequest { job, ..request });
    answer(async { ask!(handle, request, Response::Savepoint(savepoint) => savepoint) }).await
}

pub async fn workers(By(handle): By) -> Answer<ListWorkersResponse> {
    answer(async { ask!(handle, Request::ListWorkers, Response::Workers(all) => all) }).await
}

pub async fn worker(By(handle): By, Path(worker): Path<String>) -> Answer<WorkerDescription> {
    limits::named("worker", &worker)?;
    let request = Request::DescribeWorker(WorkerRequest { worker });
    answer(async { ask!(handle, request, Response::WorkerDescription(worker) => worker) }).await
}

pub async fn cordon(
    By(handle): By,
    Path(worker): Path<String>,
    Json(request): Json<CordonWorkerRequest>,
) -> Answer<Worker> {
    limits::named("worker", &worker)?;
    let request = Request::CordonWorker(CordonWorkerRequest { worker, ..request });
    answer(async { ask!(handle, request, Response::Worker(worker) => worker) }).await
}

pub async fn drain(By(handle): By, Path(worker): Path<String>) -> Answer<DrainWorkerResponse> {
    limits::named("worker", &worker)?;
    let request = Request::DrainWorker(DrainWorkerRequest { worker, dry_run: false });
    answer(async { ask!(handle, request, Response::DrainWorker(drained) => drained) }).await
}

pub async fn sites(By(handle): By) -> Answer<ListSitesResponse> {
    answer(async { ask!(handle, Request::ListSites, Response::Sites(all) => all) }).await
}

pub async fn site(by: By, Path(name): Path<String>) -> Answer<Site> {
    limits::named("site", &name)?;
    let found = sites(by).await?.0.sites.into_iter().find(|site| site.name == name);
    Ok(Json(found.ok_or_else(|| Error::new(ErrorCode::NotFound, format!("there is no site `{name}`")))?))
}

pub async fn models(By(handle): By, Extension(context): Extension<Arc<Context>>) -> Answer<ListModelsResponse> {
    answer(models::list(models::present(&context.rim.models)?, handle.caller())).await
}

pub async fn model(
    By(handle): By,
    Extension(context): Extension<Arc<Context>>,
    Path(model): Path<String>,
) -> Answer<ModelDescription> {
    answer(models::describe(models::present(&context.rim.models)?, handle.caller(), &model)).await
}

pub async fn model_history(
    Extension(context): Extension<Arc<Context>>,
    Path(model): Path<String>,
) -> Answer<HistoryResponse> {
    answer(models::history(models::present(&context.rim.models)?, &model, MODEL_CHANGES)).await
}

pub async fn change_model(
    By(handle): By,
    Extension(context): Extension<Arc<Context>>,
    Path(model): Path<String>,
    Json(request): Json<ChangeModelRequest>,
) -> Answer<ModelChange> {
    answer(models::change(
        models::present(&context.rim.models)?,
        handle.caller(),
        ChangeModelRequest { model, ..request },
    ))
    .await
}
