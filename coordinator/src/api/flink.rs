//! Flink's REST routes, for tools written for Flink: reading, cancelling, stopping and taking savepoints. A Flink
//! vertex maps to a task, and a TaskManager to a worker.

mod checkpoints;
mod cluster;
mod jobs;
mod operations;
mod tasks;
mod throwable;

pub use operations::FlinkTriggers;

use super::browser::OWN_HEADER;
use super::flink_id::job_id;
use super::http_route::{CallerHandle, HttpRoute, OPERATOR, QUICK_TIMEOUT, VIEWER, status, with_timeout};
use crate::leader::LeaderHandle;
use axum::Json;
use axum::extract::{FromRequestParts, Path, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response as Page};
use axum::routing::{get, patch, post};
use base64::Engine;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::{
    Checkpoint, GraphOperator, GraphTask, JobDescription, JobGraph, JobRequest, JobRow, SubtaskRow,
};
use serde_json::{Value, json};
use std::collections::HashMap;

pub fn routes() -> Vec<HttpRoute> {
    vec![
        ("/config", VIEWER, get(cluster::config)),
        ("/overview", VIEWER, get(cluster::overview)),
        ("/jobmanager/config", VIEWER, get(cluster::settings)),
        ("/taskmanagers", VIEWER, get(cluster::workers)),
        ("/taskmanagers/{worker}", VIEWER, get(cluster::worker)),
        ("/taskmanagers/{worker}/metrics", VIEWER, get(cluster::worker_metrics)),
        ("/applications/overview", VIEWER, get(jobs::applications)),
        ("/applications/{job}", VIEWER, get(jobs::application)),
        ("/jars", VIEWER, get(cluster::jars)),
        ("/jars/upload", VIEWER, post(cluster::jars)),
        ("/jobs", VIEWER, get(jobs::ids)),
        ("/jobs/overview", VIEWER, get(jobs::overview)),
        ("/jobs/{job}", VIEWER, get(jobs::details)),
        ("/jobs/{job}", OPERATOR, patch(jobs::cancel)),
        ("/jobs/{job}/status", VIEWER, get(jobs::status)),
        ("/jobs/{job}/plan", VIEWER, get(jobs::plan)),
        ("/jobs/{job}/config", VIEWER, get(jobs::config)),
        ("/jobs/{job}/exceptions", VIEWER, get(jobs::exceptions)),
        ("/jobs/{job}/metrics", VIEWER, get(jobs::metrics)),
        ("/jobs/{job}/checkpoints", VIEWER, get(checkpoints::list)),
        ("/jobs/{job}/checkpoints", OPERATOR, post(operations::checkpoint)),
        ("/jobs/{job}/checkpoints/{trigger}", VIEWER, get(operations::checkpoint_status)),
        ("/jobs/{job}/checkpoints/config", VIEWER, get(checkpoints::config)),
        ("/jobs/{job}/checkpoints/details/{epoch}", VIEWER, get(checkpoints::details)),
        ("/jobs/{job}/savepoints", OPERATOR, post(operations::savepoint)),
        ("/jobs/{job}/savepoints/{trigger}", VIEWER, get(operations::savepoint_status)),
        ("/jobs/{job}/stop", OPERATOR, post(operations::stop)),
        ("/jobs/{job}/vertices/{vertex}", VIEWER, get(tasks::details)),
        ("/jobs/{job}/vertices/{vertex}/backpressure", VIEWER, get(tasks::backpressure)),
        ("/jobs/{job}/vertices/{vertex}/watermarks", VIEWER, get(tasks::watermarks)),
        ("/jobs/{job}/vertices/{vertex}/subtasktimes", VIEWER, get(tasks::times)),
        ("/jobs/{job}/vertices/{vertex}/metrics", VIEWER, get(tasks::metrics)),
        ("/jobs/{job}/vertices/{vertex}/subtasks/metrics", VIEWER, get(tasks::aggregated_metrics)),
    ]
}

/// Responds to a route that only Flink has. Flink's clients can show an error only in their own format.
pub async fn unsupported() -> FlinkError {
    FlinkError(Error::new(ErrorCode::NotFound, "EdgeFlow does not support this route of Flink's REST API"))
}

/// Adapts a request from a Flink tool for the access check. These tools send the token as the HTTP Basic password, and
/// do not send our custom header. PATCH or a JSON content type gives the same protection: a browser sends neither
/// cross-origin without the target's consent.
pub async fn adapt(mut request: Request, next: Next) -> Page {
    let is_patch = request.method() == Method::PATCH;
    let headers = request.headers_mut();
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let is_no_form = is_patch || text(header::CONTENT_TYPE).is_some_and(|kind| kind.starts_with("application/json"));
    let token = text(header::AUTHORIZATION).and_then(basic_to_bearer);
    if is_no_form {
        headers.insert(OWN_HEADER, HeaderValue::from_static("1"));
    }
    if let Some(token) = token {
        headers.insert(header::AUTHORIZATION, token);
    }
    next.run(request).await
}

fn basic_to_bearer(basic: &str) -> Option<HeaderValue> {
    let (_, encoded) = basic.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let pair = String::from_utf8(base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?).ok()?;
    format!("Bearer {}", pair.split_once(':')?.1).parse().ok()
}

/// An error response in the format of Flink's REST API.
pub struct FlinkError(Error);

impl From<Error> for FlinkError {
    fn from(error: Error) -> FlinkError {
        FlinkError(error)
    }
}

impl IntoResponse for FlinkError {
    fn into_response(self) -> Page {
        (status(self.0.code), Json(json!({ "errors": [self.0.message] }))).into_response()
    }
}

type FlinkResult = Result<Json<Value>, FlinkError>;

async fn job_rows(handle: &LeaderHandle) -> Result<Vec<JobRow>, Error> {
    Ok(with_timeout(QUICK_TIMEOUT, handle.get_overview()).await?.job_rows)
}

/// Request extractor: the job that a Flink route's path refers to, and the other path parameters.
pub struct FlinkJobPath {
    handle: LeaderHandle,
    row: JobRow,
    path: HashMap<String, String>,
}

impl FromRequestParts<LeaderHandle> for FlinkJobPath {
    type Rejection = FlinkError;

    async fn from_request_parts(parts: &mut Parts, handle: &LeaderHandle) -> Result<FlinkJobPath, FlinkError> {
        let Ok(CallerHandle(handle)) = CallerHandle::from_request_parts(parts, handle).await;
        let path = Path::<HashMap<String, String>>::from_request_parts(parts, &()).await;
        let Path(path) = path.map_err(|error| Error::invalid(error.body_text()))?;
        let id = path.get("job").map(|id| id.to_ascii_lowercase()).unwrap_or_default();
        let row = job_rows(&handle).await?.into_iter().find(|row| job_id(&row.id) == id);
        let missing = || Error::new(ErrorCode::NotFound, "there is no job with this id; GET /jobs lists the ids");
        Ok(FlinkJobPath { handle, row: row.ok_or_else(missing)?, path })
    }
}

impl FlinkJobPath {
    async fn graph(&self) -> Result<JobGraph, Error> {
        self.handle.get_job_graph(self.row.id.clone()).await
    }

    async fn describe(&self) -> Result<JobDescription, Error> {
        self.handle.describe_job(JobRequest { job: self.row.id.clone() }).await
    }

    async fn list_checkpoints(&self) -> Result<Vec<Checkpoint>, Error> {
        Ok(self.handle.list_checkpoints(JobRequest { job: self.row.id.clone() }).await?.checkpoints)
    }

    fn path_parameter(&self, name: &str) -> &str {
        self.path.get(name).map_or("", String::as_str)
    }
}

/// A task (a chain of operators), presented as a job vertex of Flink's REST API.
pub(super) struct FlinkVertex<'a> {
    pub id: String,
    pub name: String,
    pub task: &'a GraphTask,
    pub first: &'a GraphOperator,
    pub last: &'a GraphOperator,
    operators: Vec<&'a GraphOperator>,
}

impl FlinkVertex<'_> {
    /// Returns, for each subtask, the metrics of the task's first and last operator.
    pub async fn list_subtasks(
        &self,
        handle: &LeaderHandle,
        job: &str,
    ) -> Result<Vec<(SubtaskRow, SubtaskRow)>, Error> {
        let first = handle.list_subtasks(job.into(), self.first.id.clone()).await?.subtasks;
        let last = handle.list_subtasks(job.into(), self.last.id.clone()).await?.subtasks;
        Ok(first.into_iter().zip(last).collect())
    }
}

/// Pads the hexadecimal id of an operator or a savepoint with leading zeros to 32 digits.
fn long_id(id: &str) -> String {
    format!("{id:0>32}")
}

pub(super) fn vertices(graph: &JobGraph) -> Vec<FlinkVertex<'_>> {
    let vertices = graph.tasks.iter().filter_map(|task| {
        let GraphTask { id, operators: own, .. } = task;
        let operators: Vec<&GraphOperator> = graph.operators.iter().filter(|op| own.contains(&op.id)).collect();
        let name = operators.iter().map(|op| op.name.as_str()).collect::<Vec<_>>().join(" -> ");
        Some(FlinkVertex { id: long_id(id), name, task, first: operators.first()?, last: operators.last()?, operators })
    });
    vertices.collect()
}

/// The query string `?get=a,b` of a Flink REST route, which selects the metrics to return.
#[derive(serde::Deserialize)]
pub struct FlinkMetricsQuery {
    get: Option<String>,
}

impl FlinkMetricsQuery {
    /// Returns the requested metrics with their values, or the names of all metrics if `get` is absent.
    fn select_metrics(&self, metrics: impl IntoIterator<Item = (String, Value)>) -> Json<Value> {
        let shown = metrics.into_iter().filter_map(|(id, mut value)| match &self.get {
            None => Some(json!({ "id": id })),
            Some(wanted) => wanted.split(',').any(|name| name == id).then(|| {
                value["id"] = id.into();
                value
            }),
        });
        Json(shown.collect())
    }
}

fn metric(name: impl Into<String>, value: impl ToString) -> (String, Value) {
    (name.into(), json!({ "value": value.to_string() }))
}
