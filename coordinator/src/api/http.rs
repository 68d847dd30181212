//! The HTTP API: whether the coordinator lives, figures for Prometheus, and the control messages as JSON. Each route has
//! what it needs of its caller beside it.

use super::ask::ask;
use super::guard::Gate;
use super::metrics::{self, Certificate, Figures, JobFigures};
use super::process::Process;
use super::{Rim, browser, guard, limits};
use crate::access::{Level, Needs, Right};
use crate::leader::{Handle, Request, Response};
use crate::models::Models;
use crate::security::Security;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, FromRequestParts, Path, Query, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response as Page};
use axum::routing::{MethodRouter, get, post};
use axum::serve::IncomingStream;
use axum::{Json, Router};
use ef_proto::error::{Code, Error};
use ef_proto::wire::code_name;
use ef_proto::wire::generated::control::*;
use ef_tls::{Accepted, Heard, Peer, Stream};
use serde::Deserialize;
use serde_json::json;
use std::convert::Infallible;
use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tokio_stream::StreamExt;

/// A leader that is alive answers at once.
const ALIVE: Duration = Duration::from_secs(1);

/// For everything else; what is asked here needs no work.
const PATIENCE: Duration = Duration::from_secs(10);

/// For a submission.
const PLANNING: Duration = Duration::from_secs(60);

/// The listener, with or without TLS.
pub struct Door {
    pub accepted: Accepted,
    pub address: SocketAddr,
}

impl axum::serve::Listener for Door {
    type Io = Stream;
    type Addr = Peer;

    async fn accept(&mut self) -> (Stream, Peer) {
        loop {
            match self.accepted.next().await {
                Some(Ok(stream)) => {
                    let peer = stream.peer();
                    return (stream, peer);
                }
                // No more files may be open, for example: it may pass.
                Some(Err(error)) => {
                    tracing::warn!(%error, "an HTTP connection was not taken");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                None => std::future::pending().await,
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<Peer> {
        Ok(Peer { address: Some(self.address), how: ef_tls::How::Plain, key: None, heard: Heard::default() })
    }
}

/// The other end of a request's connection.
#[derive(Clone)]
pub struct Origin(Peer);

impl Connected<IncomingStream<'_, Door>> for Origin {
    fn connect_info(stream: IncomingStream<'_, Door>) -> Origin {
        Origin(stream.remote_addr().clone())
    }
}

/// What the guard of a route knows.
#[derive(Clone)]
struct Guard {
    gate: Gate,
    hosts: Option<Arc<[String]>>,
    needs: Needs,
}

async fn admit(State(guard): State<Guard>, mut request: axum::extract::Request, next: Next) -> Result<Page, Refusal> {
    let headers = request.headers();
    browser::check(request.method(), request.uri(), headers, guard.hosts.as_deref())?;
    let peer = request.extensions().get::<ConnectInfo<Origin>>().map(|from| &from.0.0);
    let caller = match guard.gate.admit(peer, headers, guard.needs).await {
        Ok(caller) => caller,
        Err(refused) if refused.is_stranger => {
            return Ok(login(refused.error, headers.contains_key(header::AUTHORIZATION)));
        }
        Err(refused) => return Err(refused.error.into()),
    };
    request.extensions_mut().insert(Arc::new(caller));
    Ok(next.run(request).await)
}

/// Tells clients that they are to log in, and how. `has_token`: what they have shown is not known.
fn login(error: Error, has_token: bool) -> Page {
    let how = match has_token {
        true => "Bearer realm=\"EdgeFlow\", error=\"invalid_token\"",
        false => "Bearer realm=\"EdgeFlow\"",
    };
    let mut page = Refusal(error).into_response();
    *page.status_mut() = StatusCode::UNAUTHORIZED;
    page.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(how));
    page
}

/// The leader, as the caller of the request may use it.
struct By(Handle);

impl FromRequestParts<Handle> for By {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, handle: &Handle) -> Result<By, Infallible> {
        Ok(By(guard::by(handle, &parts.extensions)))
    }
}

pub fn router(gate: Gate, rim: &Rim) -> Router {
    let hosts: Option<Arc<[String]>> = rim.hosts.as_ref().map(|hosts| hosts.clone().into());
    let handle = gate.handle.clone();
    let with = |needs: Needs, method: MethodRouter<Handle>| {
        let guard = Guard { gate: gate.clone(), hosts: hosts.clone(), needs };
        method.route_layer(from_fn_with_state(guard, admit))
    };
    let (viewer, operator) = (Needs::Level(Level::Viewer), Needs::Level(Level::Operator));
    let api = Router::new()
        .route("/jobs", with(viewer, get(jobs)).merge(with(operator, post(submit))))
        .route("/jobs/{job}", with(viewer, get(job)))
        .route("/jobs/{job}/cancel", with(operator, post(cancel)))
        .route("/jobs/{job}/stop", with(operator, post(stop)))
        .route("/jobs/{job}/checkpoints", with(viewer, get(checkpoints)))
        .route("/workers", with(viewer, get(workers)))
        .route("/sites", with(viewer, get(sites)))
        .route("/savepoints", with(viewer, get(savepoints)));
    let (security, models) = (rim.security.clone(), rim.models.clone());
    Router::new()
        .route("/health", with(Needs::Nothing, get(health)))
        .route("/ready", with(Needs::Nothing, get(ready)))
        .route("/metrics", with(viewer, get(move |by| figures(by, security, models))))
        .nest("/api/v1", api)
        .fallback(|| async { Refusal(Error::new(Code::NotFound, "there is no such page")) })
        .with_state(handle)
}

/// An error as a page.
#[derive(Debug)]
struct Refusal(Error);

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal(error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Page {
        let status = match self.0.code {
            Code::Invalid => StatusCode::BAD_REQUEST,
            Code::NotFound => StatusCode::NOT_FOUND,
            Code::Conflict => StatusCode::CONFLICT,
            Code::Denied => StatusCode::FORBIDDEN,
            Code::NotLeader | Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Code::Corrupt | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, Json(json!({ "code": code_name(self.0.code), "message": self.0.message }))).into_response()
    }
}

type Answer<T> = Result<Json<T>, Refusal>;

async fn within<T>(limit: Duration, answer: impl Future<Output = Result<T, Error>>) -> Result<T, Refusal> {
    let late = || Error::new(Code::Unavailable, format!("the coordinator did not answer within {} s", limit.as_secs()));
    Ok(timeout(limit, answer).await.unwrap_or_else(|_| Err(late()))?)
}

async fn cluster(handle: &Handle) -> Result<ClusterResponse, Error> {
    ask!(handle, Request::Cluster, Response::Cluster(answer) => answer)
}

/// Whether the process is worth keeping: one that answers that somebody else leads is.
async fn health(By(handle): By) -> Answer<serde_json::Value> {
    match within(ALIVE, cluster(&handle)).await {
        Err(Refusal(error)) if error.code != Code::NotLeader => Err(Refusal(error)),
        _ => Ok(Json(json!({ "status": "ok" }))),
    }
}

/// Whether requests should be sent here.
async fn ready(By(handle): By) -> Answer<ClusterResponse> {
    let cluster = within(ALIVE, cluster(&handle)).await?;
    // Load balancers do not log in, and need no more than the status.
    let known = handle.caller().right != Right::Nobody;
    Ok(Json(if known { cluster } else { ClusterResponse::default() }))
}

async fn jobs(By(handle): By) -> Answer<ListJobsResponse> {
    Ok(Json(within(PATIENCE, list_jobs(&handle)).await?))
}

async fn list_jobs(handle: &Handle) -> Result<ListJobsResponse, Error> {
    ask!(handle, Request::ListJobs, Response::Jobs(answer) => answer)
}

async fn submit(By(handle): By, Json(request): Json<SubmitRequest>) -> Answer<SubmitResponse> {
    limits::submit(&request)?;
    let answer = async { ask!(handle, Request::Submit(request), Response::Submit(answer) => answer) };
    Ok(Json(within(PLANNING, answer).await?))
}

async fn cancel(By(handle): By, Path(job): Path<String>) -> Answer<CancelJobResponse> {
    limits::named("job", &job)?;
    let request = Request::CancelJob(CancelJobRequest { job, dry_run: false });
    let answer = async { ask!(handle, request, Response::CancelJob(answer) => answer) };
    Ok(Json(within(PATIENCE, answer).await?))
}

/// `{"drain": true, "savepoint": ""}`: what is left out is not wanted.
async fn stop(By(handle): By, Path(job): Path<String>, Json(request): Json<StopJobRequest>) -> Answer<StopJobResponse> {
    limits::named("job", &job)?;
    limits::path("savepoint's directory", request.savepoint.as_deref().unwrap_or_default())?;
    let request = Request::StopJob(StopJobRequest { job, ..request });
    let answer = async { ask!(handle, request, Response::StopJob(answer) => answer) };
    Ok(Json(within(PATIENCE, answer).await?))
}

async fn job(By(handle): By, Path(job): Path<String>) -> Answer<JobDescription> {
    limits::named("job", &job)?;
    Ok(Json(within(PATIENCE, describe_job(&handle, job)).await?))
}

async fn describe_job(handle: &Handle, job: String) -> Result<JobDescription, Error> {
    ask!(handle, Request::DescribeJob(JobRequest { job }), Response::Job(answer) => *answer)
}

async fn checkpoints(By(handle): By, Path(job): Path<String>) -> Answer<ListCheckpointsResponse> {
    limits::named("job", &job)?;
    Ok(Json(within(PATIENCE, list_checkpoints(&handle, job)).await?))
}

async fn list_checkpoints(handle: &Handle, job: String) -> Result<ListCheckpointsResponse, Error> {
    ask!(handle, Request::ListCheckpoints(JobRequest { job }), Response::Checkpoints(answer) => answer)
}

async fn workers(By(handle): By) -> Answer<ListWorkersResponse> {
    Ok(Json(within(PATIENCE, list_workers(&handle)).await?))
}

async fn list_workers(handle: &Handle) -> Result<ListWorkersResponse, Error> {
    ask!(handle, Request::ListWorkers, Response::Workers(answer) => answer)
}

async fn sites(By(handle): By) -> Answer<ListSitesResponse> {
    Ok(Json(within(PATIENCE, list_sites(&handle)).await?))
}

async fn list_sites(handle: &Handle) -> Result<ListSitesResponse, Error> {
    ask!(handle, Request::ListSites, Response::Sites(answer) => answer)
}

/// `?job=` narrows the list.
#[derive(Debug, Deserialize)]
struct OfJob {
    #[serde(default)]
    job: String,
}

async fn savepoints(By(handle): By, Query(of): Query<OfJob>) -> Answer<ListSavepointsResponse> {
    limits::name("job", &of.job)?;
    let request = Request::ListSavepoints(ListSavepointsRequest { job: of.job });
    let answer = async { ask!(handle, request, Response::Savepoints(answer) => answer) };
    Ok(Json(within(PATIENCE, answer).await?))
}

async fn figures(By(handle): By, security: Option<Arc<Security>>, models: Option<Models>) -> Result<Page, Refusal> {
    let mut figures = within(PATIENCE, gather(&handle)).await?;
    figures.models = models.map(|models| models.view().as_ref().clone()).unwrap_or_default();
    figures.models.uses.retain(|used| handle.caller().sees(&used.job));
    figures.certificate = security.map(|security| {
        let expires_at_ms = security.current.get().credentials.expires_at_ms;
        Certificate { expires_at_ms, failures: security.failures() }
    });
    #[expect(clippy::disallowed_methods, reason = "the age of a checkpoint is told to whoever asks now")]
    let now = std::time::SystemTime::now();
    let now_ms = now.duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    Ok(([(header::CONTENT_TYPE, metrics::CONTENT_TYPE)], metrics::render(&figures, now_ms)).into_response())
}

async fn gather(handle: &Handle) -> Result<Figures, Error> {
    let cluster = cluster(handle).await?;
    let workers = list_workers(handle).await?.workers;
    let sites = list_sites(handle).await?.sites;
    let mut jobs = Vec::new();
    for job in list_jobs(handle).await?.jobs {
        jobs.push(match job.ended_at_ms {
            0 => checkpoint_figures(handle, job).await?,
            _ => JobFigures { job, ..JobFigures::default() },
        });
    }
    Ok(Figures { cluster, jobs, workers, sites, process: Process::read(), ..Figures::default() })
}

/// Of a job that has not ended when it was listed.
async fn checkpoint_figures(handle: &Handle, job: Job) -> Result<JobFigures, Error> {
    let found = async {
        let described = describe_job(handle, job.id.clone()).await?;
        let checkpoints = list_checkpoints(handle, job.id.clone()).await?.checkpoints;
        let complete = checkpoints.into_iter().filter(|checkpoint| checkpoint.state == "COMPLETED");
        Ok((described, complete.max_by_key(|checkpoint| checkpoint.epoch)))
    };
    let found: Result<_, Error> = found.await;
    match found {
        Ok((JobDescription { checkpoints: counts, slowest, operators, .. }, last)) => {
            Ok(JobFigures { job, counts, last, slowest, operators })
        }
        // Forgotten since it was listed.
        Err(e) if e.code == Code::NotFound => Ok(JobFigures { job, ..JobFigures::default() }),
        Err(e) => Err(e),
    }
}

#[cfg(test)]
mod tests;
