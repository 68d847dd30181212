//! Flink's routes for the cluster and its TaskManagers.

use super::{FlinkError, FlinkMetricsQuery, FlinkResult, metric};
use crate::api::http_route::CallerHandle;
use crate::leader::LeaderHandle;
use axum::Json;
use axum::extract::{Path, Query};
use ef_proto::error::Error;
use ef_proto::status::{JobStatus, WorkerStatus};
use ef_proto::wire::generated::control::{ClusterRequest, ListWorkersRequest, Worker, WorkerRequest};
use serde_json::{Value, json};

/// The Flink version that the Flink-compatible REST API reports. Tools use it to choose their requests.
const FLINK: &str = "2.3.0";
const REVISION: &str = concat!("EdgeFlow ", env!("CARGO_PKG_VERSION"));

pub async fn config() -> Json<Value> {
    Json(json!({
        "refresh-interval": 3000, "timezone-name": "Coordinated Universal Time", "timezone-offset": 0,
        "flink-version": FLINK, "flink-revision": REVISION,
        "features": { "web-submit": false, "web-cancel": true, "web-rescale": false, "web-history": false },
    }))
}

pub async fn overview(CallerHandle(handle): CallerHandle) -> FlinkResult {
    let all = handle.get_overview().await?;
    let [finished, cancelled, failed] = [JobStatus::Finished, JobStatus::Cancelled, JobStatus::Failed]
        .map(|state| all.jobs.get(state.name()).copied().unwrap_or(0));
    Ok(Json(json!({
        "taskmanagers": all.workers_ready, "slots-total": all.slots, "slots-available": all.slots_free,
        "jobs-running": all.job_rows.len() as u32 - finished - cancelled - failed,
        "jobs-finished": finished, "jobs-cancelled": cancelled, "jobs-failed": failed,
        "flink-version": FLINK, "flink-commit": REVISION,
    })))
}

pub async fn settings(CallerHandle(handle): CallerHandle) -> FlinkResult {
    let cluster = handle.cluster(ClusterRequest {}).await?;
    Ok(Json(json!([{ "key": "execution.checkpointing.dir", "value": cluster.state }])))
}

pub async fn jars() -> FlinkError {
    Error::invalid(
        "EdgeFlow runs only SQL, not JAR files; submit the SQL with `efctl submit FILE` or POST /api/v1/jobs",
    )
    .into()
}

/// Describes a worker as a TaskManager. There is no JVM, so the worker's memory is reported as the heap.
fn task_manager(worker: &Worker) -> Value {
    let port = worker.data_address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let resources = json!({
        "cpuCores": worker.slots, "taskHeapMemory": worker.memory_bytes >> 20, "taskOffHeapMemory": 0,
        "managedMemory": 0,
        "networkMemory": 0, "extendedResources": {},
    });

    json!({
        "id": worker.id, "path": worker.data_address, "dataPort": port.map_or(-1, i32::from), "jmxPort": -1,
        "timeSinceLastHeartbeat": worker.seen_at_ms, "slotsNumber": worker.slots, "freeSlots": worker.slots_free,
        "assignedTasks": worker.tasks, "blocked": worker.cordoned, "totalResource": resources,
        "freeResource": resources,
        "hardware": {
            "cpuCores": worker.slots, "physicalMemory": worker.memory_bytes,
            "freeMemory": worker.memory_bytes, "managedMemory": 0,
        },
        "memoryConfiguration": {
            "frameworkHeap": 0, "taskHeap": worker.memory_bytes, "frameworkOffHeap": 0, "taskOffHeap": 0,
            "networkMemory": 0,
            "managedMemory": 0, "jvmMetaspace": 0, "jvmOverhead": 0, "totalFlinkMemory": worker.memory_bytes,
            "totalProcessMemory": worker.memory_bytes,
        },
    })
}

pub async fn workers(CallerHandle(handle): CallerHandle) -> FlinkResult {
    let workers = handle.list_workers(ListWorkersRequest {}).await?.workers;
    let ready = workers.iter().filter(|worker| worker.status() == WorkerStatus::Ready);
    Ok(Json(json!({ "taskmanagers": ready.map(task_manager).collect::<Vec<_>>() })))
}

async fn find(handle: &LeaderHandle, worker: String) -> Result<Worker, Error> {
    Ok(handle.describe_worker(WorkerRequest { worker }).await?.worker.unwrap_or_default())
}

pub async fn worker(CallerHandle(handle): CallerHandle, Path(id): Path<String>) -> FlinkResult {
    let worker = find(&handle, id).await?;
    let mut shown = task_manager(&worker);
    shown["allocatedSlots"] = json!([]);
    shown["metrics"] = json!({
        "heapUsed": worker.resident_bytes, "heapCommitted": worker.resident_bytes, "heapMax": worker.memory_bytes,
        "garbageCollectors": [],
    });
    Ok(Json(shown))
}

pub async fn worker_metrics(
    CallerHandle(handle): CallerHandle,
    Path(id): Path<String>,
    Query(wanted): Query<FlinkMetricsQuery>,
) -> FlinkResult {
    let worker = find(&handle, id).await?;
    Ok(wanted.select_metrics(
        crate::api::metrics::FLINK_WORKERS.map(|(name, value)| metric(name.replace('_', "."), value(&worker))),
    ))
}
