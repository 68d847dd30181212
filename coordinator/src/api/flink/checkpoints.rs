//! Flink's routes for a job's checkpoint history and checkpoint settings.

use super::{FlinkJobPath, FlinkResult, vertices};
use axum::Json;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::job_config::JobConfig;
use ef_proto::status::CheckpointStatus;
use ef_proto::wire::generated::control::*;
use serde_json::{Value, json};

fn statistics(checkpoint: &Checkpoint, subtasks: u32) -> Value {
    let is_savepoint = checkpoint.cause == "savepoint";
    let end_ms = checkpoint.triggered_at_ms + checkpoint.duration_ms;
    let acknowledged = if checkpoint.status() == CheckpointStatus::Completed { subtasks } else { 0 };
    let mut shown = json!({
        "className": checkpoint.state.to_lowercase(), "id": checkpoint.epoch, "status": checkpoint.state,
        "is_savepoint": is_savepoint, "savepointFormat": is_savepoint.then_some("NATIVE"),
        "checkpoint_type": if is_savepoint { "SAVEPOINT" } else { "CHECKPOINT" },
        "trigger_timestamp": checkpoint.triggered_at_ms, "latest_ack_timestamp": end_ms,
        "end_to_end_duration": checkpoint.duration_ms,
        "state_size": checkpoint.bytes, "checkpointed_size": checkpoint.new_bytes,
        "alignment_buffered": 0, "processed_data": 0, "persisted_data": 0, "tasks": {},
        "num_subtasks": subtasks, "num_acknowledged_subtasks": acknowledged,
    });

    match checkpoint.status() {
        CheckpointStatus::Completed => {
            (shown["external_path"], shown["discarded"]) = (json!(checkpoint.path), json!(!checkpoint.retained))
        }
        CheckpointStatus::Failed => {
            (shown["failure_timestamp"], shown["failure_message"]) = (json!(end_ms), json!(checkpoint.reason))
        }
        _ => {}
    }
    shown
}

fn summarize_distribution(mut values: Vec<u64>) -> Value {
    values.sort_unstable();
    let quantile =
        |share: f64| values.get(((values.len().max(1) - 1) as f64 * share).round() as usize).copied().unwrap_or(0);
    let mean = values.iter().sum::<u64>() / values.len().max(1) as u64;
    json!({ "min": quantile(0.0), "max": quantile(1.0), "avg": mean, "p50": quantile(0.5), "p90": quantile(0.9), "p95": quantile(0.95), "p99": quantile(0.99), "p999": quantile(0.999) })
}

pub async fn list(job: FlinkJobPath) -> FlinkResult {
    let checkpoints = job.list_checkpoints().await?;
    let counts = job.describe().await?.checkpoints.unwrap_or_default();

    let completed: Vec<&Checkpoint> =
        checkpoints.iter().filter(|checkpoint| checkpoint.status() == CheckpointStatus::Completed).collect();
    let last_failed = checkpoints.iter().rfind(|checkpoint| checkpoint.status() == CheckpointStatus::Failed);
    let last_savepoint = completed.iter().copied().rfind(|checkpoint| checkpoint.cause == "savepoint");

    let to_json = |checkpoint: &Checkpoint| statistics(checkpoint, job.row.subtasks);
    let summarize =
        |value: fn(&Checkpoint) -> u64| summarize_distribution(completed.iter().copied().map(value).collect());
    Ok(Json(json!({
        "counts": {
            "restored": job.row.restarts, "total": counts.completed + counts.failed + counts.in_flight,
            "in_progress": counts.in_flight, "completed": counts.completed, "failed": counts.failed,
        },
        "summary": {
            "checkpointed_size": summarize(|checkpoint| checkpoint.new_bytes),
            "state_size": summarize(|checkpoint| checkpoint.bytes),
            "end_to_end_duration": summarize(|checkpoint| checkpoint.duration_ms),
            "alignment_buffered": summarize(|_| 0),
            "processed_data": summarize(|_| 0),
            "persisted_data": summarize(|_| 0),
        },
        "latest": {
            "completed": completed.last().copied().map(to_json), "failed": last_failed.map(to_json),
            "savepoint": last_savepoint.map(to_json), "restored": null,
        },
        "history": checkpoints.iter().rev().map(to_json).collect::<Vec<_>>(),
    })))
}

pub async fn details(job: FlinkJobPath) -> FlinkResult {
    let found = job
        .list_checkpoints()
        .await?
        .into_iter()
        .find(|checkpoint| checkpoint.epoch.to_string() == job.path_parameter("epoch"));
    let checkpoint = found.ok_or_else(|| {
        Error::new(ErrorCode::NotFound, "this checkpoint is not in the job's history of recent checkpoints")
    })?;
    let traces = job.handle.list_traces(job.row.id.clone()).await?.traces;
    let spans = traces.iter().filter(|trace| trace.epoch == checkpoint.epoch).flat_map(|trace| &trace.spans);
    let mut shown = statistics(&checkpoint, job.row.subtasks);

    for vertex in vertices(&job.graph().await?) {
        let end_ms = spans.clone().filter(|span| span.operator == vertex.task.id).map(|span| span.end_ms).max();
        let duration_ms =
            end_ms.map_or(checkpoint.duration_ms, |end_ms| end_ms.saturating_sub(checkpoint.triggered_at_ms));
        // Per-operator state sizes are known only for the latest checkpoint.
        let bytes = vertex.operators.iter().map(|op| op.state_bytes).sum();
        let of_task =
            Checkpoint { duration_ms, bytes, new_bytes: checkpoint.new_bytes.min(bytes), ..checkpoint.clone() };
        shown["tasks"][&vertex.id] = statistics(&of_task, vertex.task.parallelism);
    }
    Ok(Json(shown))
}

pub async fn config(job: FlinkJobPath) -> FlinkResult {
    let options = job.describe().await?.config;
    let interval_ms = job.graph().await?.checkpoint_interval_ms;
    let config =
        JobConfig::parse(&options).map_err(|error| Error::invalid(error.to_string()))?.checkpoints.config(interval_ms);
    let backend = options.get("state.backend").or_else(|| options.get("state.backend.type"));
    Ok(Json(json!({
        "mode": "exactly_once", "interval": interval_ms.unwrap_or(i64::MAX as u64), "timeout": config.timeout_ms,
        "min_pause": config.min_pause_ms, "max_concurrent": 1, "externalization": { "enabled": true,
        "delete_on_cancellation": false },
        "state_backend": backend.map_or("default", String::as_str),
        "checkpoint_storage": "filesystem",
        "unaligned_checkpoints": false, "aligned_checkpoint_timeout": 0, "checkpoints_after_tasks_finish": true,
        "state_changelog_enabled": false,
    })))
}
