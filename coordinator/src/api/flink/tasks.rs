//! Flink's routes for one vertex and its subtasks.

use super::jobs::{flink_states, io_metrics, with_times};
use super::{FlinkJobPath, FlinkMetricsQuery, FlinkResult, metric, vertices};
use crate::api::metrics::FLINK_SUBTASKS;
use crate::api::now_ms;
use axum::Json;
use axum::extract::Query;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::control::SubtaskRow;
use serde_json::{Value, json};

struct Task {
    id: String,
    name: String,
    max_parallelism: u32,
    /// For each subtask, the metrics of the task's first and last operator.
    subtasks: Vec<(SubtaskRow, SubtaskRow)>,
}

async fn find(job: &FlinkJobPath) -> Result<Task, Error> {
    let graph = job.graph().await?;
    let vertex = vertices(&graph).into_iter().find(|vertex| vertex.id == job.path_parameter("vertex"));
    let vertex = vertex.ok_or_else(|| Error::new(ErrorCode::NotFound, "the job has no vertex with this id"))?;
    let subtasks = vertex.list_subtasks(&job.handle, &job.row.id).await?;
    Ok(Task { id: vertex.id, name: vertex.name, max_parallelism: graph.max_parallelism, subtasks })
}

pub async fn details(job: FlinkJobPath) -> FlinkResult {
    let task = find(&job).await?;
    let subtask = |(first, last): &(SubtaskRow, SubtaskRow)| {
        let counts = CounterValues::from_iter([(Counter::RowsIn, first.rows_in), (Counter::RowsOut, last.rows_out)]);
        let shown = json!({
            "subtask": first.index, "status": flink_states(&job.row).subtasks, "attempt": job.row.restarts,
            "endpoint": first.worker,
            "host": first.worker, "taskmanager-id": first.worker, "metrics": io_metrics(&counts, &counts),
            "status-duration": {},
        });
        with_times(&job.row, shown)
    };

    Ok(Json(json!({
        "id": task.id, "name": task.name, "parallelism": task.subtasks.len(), "maxParallelism": task.max_parallelism,
        "now": now_ms(), "subtasks": task.subtasks.iter().map(subtask).collect::<Vec<_>>(),
    })))
}

pub async fn times(job: FlinkJobPath) -> FlinkResult {
    let task = find(&job).await?;
    let subtask = |(first, _): &(SubtaskRow, SubtaskRow)| {
        let mut timestamps = json!({ "CREATED": job.row.submitted_at_ms });
        timestamps[flink_states(&job.row).subtasks] = job.row.since_ms.into();
        with_times(&job.row, json!({ "subtask": first.index, "endpoint": first.worker, "timestamps": timestamps }))
    };
    let subtasks: Vec<Value> = task.subtasks.iter().map(subtask).collect();
    Ok(Json(json!({ "id": task.id, "name": task.name, "now": now_ms(), "subtasks": subtasks })))
}

/// The backpressure level for the blocked time per second, with Flink's thresholds.
fn level(blocked_ms: u32) -> &'static str {
    match blocked_ms {
        0..=100 => "ok",
        101..=500 => "low",
        _ => "high",
    }
}

pub async fn backpressure(job: FlinkJobPath) -> FlinkResult {
    let task = find(&job).await?;
    let measured = || task.subtasks.iter().filter_map(|(first, _)| Some((first.index, first.time?)));
    let Some(most) = measured().map(|(_, time)| time.blocked_ms).max() else {
        return Ok(Json(json!({ "status": "deprecated" })));
    };

    let ratio = |ms: u32| f64::from(ms) / 1000.0;
    let subtasks = measured().map(|(index, time)| {
        json!({
            "subtask": index, "attempt-number": job.row.restarts, "backpressure-level": level(time.blocked_ms),
            "backpressureLevel": level(time.blocked_ms), "ratio": ratio(time.blocked_ms),
            "idleRatio": ratio(time.idle_ms),
            "busyRatio": ratio(time.busy_ms),
        })
    });

    Ok(Json(json!({
        "status": "ok", "backpressure-level": level(most), "backpressureLevel": level(most), "end-timestamp": now_ms(),
        "subtasks": subtasks.collect::<Vec<_>>(),
    })))
}

pub async fn watermarks(job: FlinkJobPath) -> FlinkResult {
    let shown = |(first, _): &(SubtaskRow, SubtaskRow)| {
        Some(
            json!({ "id": format!("{}.currentInputWatermark", first.index), "value": first.watermark_ms?.to_string() }),
        )
    };
    Ok(Json(find(&job).await?.subtasks.iter().filter_map(shown).collect()))
}

pub async fn metrics(job: FlinkJobPath, Query(wanted): Query<FlinkMetricsQuery>) -> FlinkResult {
    let task = find(&job).await?;
    Ok(wanted.select_metrics(task.subtasks.iter().flat_map(|(first, last)| {
        FLINK_SUBTASKS
            .iter()
            .filter_map(move |(name, value)| Some(metric(format!("{}.{name}", first.index), value(first, last)?)))
    })))
}

pub async fn aggregated_metrics(job: FlinkJobPath, Query(wanted): Query<FlinkMetricsQuery>) -> FlinkResult {
    let task = find(&job).await?;
    Ok(wanted.select_metrics(FLINK_SUBTASKS.iter().filter_map(|(name, value)| {
        let values: Vec<f64> = task.subtasks.iter().filter_map(|(first, last)| value(first, last)).collect();
        let min = values.iter().copied().reduce(f64::min)?;
        let max = values.iter().copied().reduce(f64::max)?;
        let sum: f64 = values.iter().sum();
        let mean = sum / values.len() as f64;
        // Flink's skew is the mean absolute deviation, in percent of the mean.
        let deviation = values.iter().map(|value| (value - mean).abs()).sum::<f64>() / values.len() as f64;
        let skew = if mean > 0.0 { (deviation / mean * 100.0).min(100.0) } else { 0.0 };
        Some((name.to_string(), json!({ "min": min, "max": max, "avg": mean, "sum": sum, "skew": skew })))
    })))
}
