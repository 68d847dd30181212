//! Flink's routes for jobs.

use super::{
    FlinkError, FlinkJobPath, FlinkMetricsQuery, FlinkResult, FlinkVertex, job_id, job_rows, long_id, metric, vertices,
};
use crate::api::http_route::CallerHandle;
use crate::api::metrics::{FLINK_JOBS, JobMetrics};
use crate::api::now_ms;
use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::error::Error;
use ef_proto::status::{CheckpointStatus, JobStatus};
use ef_proto::wire::generated::control::*;
use serde_json::{Value, json};

/// The states of Flink's subtasks.
const STATES: [&str; 10] = [
    "CREATED",
    "SCHEDULED",
    "DEPLOYING",
    "RUNNING",
    "FINISHED",
    "CANCELING",
    "CANCELED",
    "FAILED",
    "RECONCILING",
    "INITIALIZING",
];

/// The names that Flink has for the state of a job, and for that of its subtasks.
pub(super) struct FlinkStates {
    job: &'static str,
    pub subtasks: &'static str,
}

/// Maps the job's state to Flink's job state and subtask state.
pub(super) fn flink_states(job: &JobRow) -> FlinkStates {
    let (job, subtasks) = match job.status() {
        JobStatus::Pending => ("CREATED", "CREATED"),
        JobStatus::Deploying => ("RUNNING", "DEPLOYING"),
        JobStatus::Running | JobStatus::Stopping => ("RUNNING", "RUNNING"),
        JobStatus::Restarting => ("RESTARTING", "CANCELED"),
        JobStatus::Cancelling => ("CANCELLING", "CANCELING"),
        JobStatus::Cancelled => ("CANCELED", "CANCELED"),
        JobStatus::Finished => ("FINISHED", "FINISHED"),
        JobStatus::Failed => ("FAILED", "FAILED"),
        _ => ("SUSPENDED", "CANCELED"),
    };
    FlinkStates { job, subtasks }
}

/// Adds the start time, end time and duration, which most Flink responses have.
pub(super) fn with_times(job: &JobRow, mut shown: Value) -> Value {
    let end_ms = job.status().has_ended().then_some(job.since_ms);
    shown["start-time"] = job.submitted_at_ms.into();
    shown["end-time"] = end_ms.map_or(json!(-1), Value::from);
    shown["duration"] = end_ms.unwrap_or_else(now_ms).saturating_sub(job.submitted_at_ms).into();
    shown
}

/// Counts subtasks by state. All subtasks of a job are reported in the same state.
fn count_by_state(job: &JobRow, subtasks: u32, name: fn(&str) -> String) -> Value {
    Value::Object(
        STATES
            .iter()
            .map(|state| (name(state), if *state == flink_states(job).subtasks { subtasks } else { 0 }.into()))
            .collect(),
    )
}

fn summary(job: &JobRow) -> Value {
    let mut tasks = count_by_state(job, job.subtasks, str::to_lowercase);
    tasks["total"] = job.subtasks.into();
    let shown = json!({
        "jid": job_id(&job.id), "name": job.name, "state": flink_states(job).job,
        "last-modification": job.since_ms, "tasks": tasks,
        "pending-operators": 0,
    });
    with_times(job, shown)
}

pub async fn ids(CallerHandle(handle): CallerHandle) -> FlinkResult {
    let jobs = job_rows(&handle)
        .await?
        .into_iter()
        .map(|job| json!({ "id": job_id(&job.id), "status": flink_states(&job).job }));
    Ok(Json(json!({ "jobs": jobs.collect::<Vec<_>>() })))
}

pub async fn overview(CallerHandle(handle): CallerHandle) -> FlinkResult {
    Ok(Json(json!({ "jobs": job_rows(&handle).await?.iter().map(summary).collect::<Vec<_>>() })))
}

/// Presents a job as a Flink application with this one job.
fn as_application(job: &JobRow, jobs: Value) -> Value {
    let status = if job.status().has_ended() { flink_states(job).job } else { "RUNNING" };
    with_times(job, json!({ "id": job_id(&job.id), "name": job.name, "status": status, "jobs": jobs }))
}

pub async fn applications(CallerHandle(handle): CallerHandle) -> FlinkResult {
    let jobs = job_rows(&handle).await?;
    let all = jobs.iter().map(|job| as_application(job, json!({ flink_states(job).job: 1 })));
    Ok(Json(json!({ "applications": all.collect::<Vec<_>>() })))
}

pub async fn application(FlinkJobPath { row, .. }: FlinkJobPath) -> Json<Value> {
    let mut shown = as_application(&row, json!([summary(&row)]));
    shown["timestamps"] = json!({ "CREATED": row.submitted_at_ms });
    Json(shown)
}

pub async fn status(FlinkJobPath { row, .. }: FlinkJobPath) -> Json<Value> {
    Json(json!({ "status": flink_states(&row).job }))
}

pub async fn details(job: FlinkJobPath) -> FlinkResult {
    let graph = job.graph().await?;
    let row = &job.row;
    let vertex = |vertex: &FlinkVertex<'_>| {
        let first = CounterValues::from(&vertex.first.counters);
        let last = CounterValues::from(&vertex.last.counters);
        let shown = json!({
            "id": vertex.id, "slotSharingGroupId": long_id(""), "name": vertex.name,
            "maxParallelism": graph.max_parallelism,
            "parallelism": vertex.task.parallelism, "status": flink_states(row).subtasks,
            "tasks": count_by_state(row, vertex.task.parallelism, str::to_string), "metrics": io_metrics(&first, &last),
        });
        with_times(row, shown)
    };

    let vertices = vertices(&graph);
    let mut timestamps = json!({ "INITIALIZING": row.submitted_at_ms, "CREATED": row.submitted_at_ms });
    timestamps[flink_states(row).job] = row.since_ms.into();
    let shown = json!({
        "jid": job_id(&row.id), "name": row.name, "isStoppable": false, "state": flink_states(row).job,
        "job-type": "STREAMING",
        "maxParallelism": graph.max_parallelism, "now": now_ms(), "timestamps": timestamps,
        "vertices": vertices.iter().map(vertex).collect::<Vec<_>>(), "pending-operators": 0,
        "status-counts": count_by_state(row, vertices.len() as u32, str::to_string), "plan": show_plan(row, &graph),
    });
    Ok(Json(with_times(row, shown)))
}

/// A task's I/O metrics, from the counters of its first and last operator. Bytes are counted only at sources and sinks.
pub(super) fn io_metrics(first: &CounterValues, last: &CounterValues) -> Value {
    json!({
        "read-bytes": first[Counter::Bytes], "read-bytes-complete": true,
        "write-bytes": last[Counter::Bytes], "write-bytes-complete": true,
        "read-records": first[Counter::RowsIn], "read-records-complete": true,
        "write-records": last[Counter::RowsOut], "write-records-complete": true,
        "accumulated-backpressured-time": first[Counter::Blocked], "accumulated-idle-time": first[Counter::Idle],
        "accumulated-busy-time": first[Counter::Busy],
    })
}

fn show_plan(job: &JobRow, graph: &JobGraph) -> Value {
    let vertices = vertices(graph);
    let node = |vertex: &FlinkVertex<'_>| {
        let input = |(number, edge): (usize, &GraphEdge)| {
            let from = vertices.iter().find(|other| other.task.operators.contains(&edge.from))?;
            let strategy = edge.exchange.replace("gather", "global").to_uppercase();
            Some(json!({ "num": number, "id": from.id, "ship_strategy": strategy, "exchange": "pipelined_bounded" }))
        };
        let inputs: Vec<Value> =
            graph.edges.iter().filter(|edge| edge.to == vertex.first.id).enumerate().filter_map(input).collect();

        // Flink's dashboard renders the description as HTML.
        let lines: Vec<String> = vertex.operators.iter().map(|op| escape_html(&op.name) + "<br/>").collect();
        let mut node = json!({
            "id": vertex.id, "parallelism": vertex.task.parallelism, "operator": "", "operator_strategy": "",
            "description": lines.join("+- "), "optimizer_properties": {},
        });
        if !inputs.is_empty() {
            node["inputs"] = inputs.into();
        }
        node
    };
    json!({ "jid": job_id(&job.id), "name": job.name, "type": "STREAMING", "nodes": vertices.iter().map(node).collect::<Vec<_>>() })
}

fn escape_html(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

pub async fn plan(job: FlinkJobPath) -> FlinkResult {
    Ok(Json(json!({ "plan": show_plan(&job.row, &job.graph().await?) })))
}

pub async fn config(job: FlinkJobPath) -> FlinkResult {
    let config = job.describe().await?.config;
    let restarts = config.get("restart-strategy.type").map_or("exponential-delay", String::as_str);
    Ok(Json(json!({
        "jid": job_id(&job.row.id), "name": job.row.name,
        "execution-config": {
            "restart-strategy": restarts, "job-parallelism": job.row.parallelism, "object-reuse-mode": false,
            "user-config": config,
        },
    })))
}

pub async fn exceptions(FlinkJobPath { handle, row, .. }: FlinkJobPath) -> FlinkResult {
    let failures = handle.list_failures(row.id).await?.failures;
    let entry = |failure: &Failure| {
        json!({
            "exceptionName": failure.causes.last(), "stacktrace": failure.message,
            "timestamp": failure.at_ms, "failureLabels": {},
            "taskName": failure.operator, "endpoint": failure.worker, "taskManagerId": failure.worker,
            "concurrentExceptions": [],
        })
    };
    Ok(Json(
        json!({ "exceptionHistory": { "entries": failures.iter().map(entry).collect::<Vec<_>>(), "truncated": false } }),
    ))
}

pub async fn metrics(job: FlinkJobPath, Query(wanted): Query<FlinkMetricsQuery>) -> FlinkResult {
    let described = job.describe().await?;
    let checkpoints = job.list_checkpoints().await?;
    let last = checkpoints.into_iter().rfind(|checkpoint| checkpoint.status() == CheckpointStatus::Completed);
    let metric_values = JobMetrics {
        job: described.job.unwrap_or_default(),
        counts: described.checkpoints,
        last,
        ..JobMetrics::default()
    };
    Ok(wanted.select_metrics(
        FLINK_JOBS.iter().filter_map(|(name, value)| Some(metric(*name, value(&metric_values, now_ms())?))),
    ))
}

/// The query string `?mode=` of the Flink REST route that cancels a job.
#[derive(serde::Deserialize)]
pub struct FlinkCancelQuery {
    mode: Option<String>,
}

pub async fn cancel(
    FlinkJobPath { handle, row, .. }: FlinkJobPath,
    Query(asked): Query<FlinkCancelQuery>,
) -> Result<(StatusCode, Json<Value>), FlinkError> {
    if asked.mode.is_some_and(|mode| !mode.eq_ignore_ascii_case("cancel")) {
        return Err(Error::invalid("`mode` may only be `cancel`; POST /jobs/ID/stop stops a job").into());
    }
    handle.cancel_job(CancelJobRequest { job: row.id, ..CancelJobRequest::default() }).await?;
    Ok((StatusCode::ACCEPTED, Json(json!({}))))
}
