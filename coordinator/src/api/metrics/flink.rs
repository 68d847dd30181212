//! Metrics with the names and labels of Flink's Prometheus reporter, for dashboards built for Flink. As in Flink,
//! counters are exported as gauges.

use super::{ClusterMetrics, JobMetrics, MetricsWriter};
use crate::api::flink_id::job_id;
use ef_proto::status::{JobStatus, WorkerStatus};
use ef_proto::wire::generated::control::{SubtaskRow, Worker};

/// The metrics of one task, which Flink calls a vertex.
#[derive(Clone, Debug, Default)]
pub struct FlinkTaskMetrics {
    pub id: String,
    pub name: String,
    /// For each subtask, the metrics of the task's first and last operator.
    pub subtasks: Vec<(SubtaskRow, SubtaskRow)>,
}

const HELP: &str = "As in Flink.";

/// A job metric as Flink names it: the name, and a function that returns the value (None if it is not measured). Used
/// for both Prometheus and Flink's REST routes.
type FlinkJobMetric = (&'static str, fn(&JobMetrics, u64) -> Option<u64>);
type FlinkSubtaskMetric = (&'static str, fn(&SubtaskRow, &SubtaskRow) -> Option<f64>);
type FlinkWorkerMetric = (&'static str, fn(&Worker) -> f64);

pub(in crate::api) const JOBS: [FlinkJobMetric; 11] = [
    ("numRestarts", |it, _| Some(it.job.restarts.into())),
    ("fullRestarts", |it, _| Some(it.job.restarts.into())),
    ("uptime", |it, now_ms| {
        Some(if it.job.status() == JobStatus::Running { now_ms.saturating_sub(it.job.since_ms) } else { 0 })
    }),
    ("downtime", |it, now_ms| {
        Some(if it.job.status() == JobStatus::Restarting { now_ms.saturating_sub(it.job.since_ms) } else { 0 })
    }),
    ("lastCheckpointDuration", |it, _| Some(it.last.as_ref()?.duration_ms)),
    ("lastCheckpointSize", |it, _| Some(it.last.as_ref()?.new_bytes)),
    ("lastCheckpointFullSize", |it, _| Some(it.last.as_ref()?.bytes)),
    ("numberOfCompletedCheckpoints", |it, _| Some(it.counts?.completed)),
    ("numberOfFailedCheckpoints", |it, _| Some(it.counts?.failed)),
    ("numberOfInProgressCheckpoints", |it, _| Some(it.counts?.in_flight)),
    ("totalNumberOfCheckpoints", |it, _| it.counts.map(|counts| counts.completed + counts.failed + counts.in_flight)),
];

pub(in crate::api) const SUBTASKS: [FlinkSubtaskMetric; 9] = [
    ("numRecordsIn", |first, _| Some(first.rows_in as f64)),
    ("numRecordsOut", |_, last| Some(last.rows_out as f64)),
    ("numRecordsInPerSecond", |first, _| first.rows_in_per_second),
    ("numRecordsOutPerSecond", |_, last| last.rows_out_per_second),
    ("busyTimeMsPerSecond", |first, _| Some(first.time?.busy_ms.into())),
    ("idleTimeMsPerSecond", |first, _| Some(first.time?.idle_ms.into())),
    ("backPressuredTimeMsPerSecond", |first, _| Some(first.time?.blocked_ms.into())),
    ("isBackPressured", |first, _| Some(u8::from(first.time?.blocked_ms >= 500).into())),
    ("currentInputWatermark", |first, _| Some(first.watermark_ms? as f64)),
];

/// Flink's JVM metric names, for Flink dashboards. There is no JVM, so they report the values of the whole worker process.
pub(in crate::api) const WORKERS: [FlinkWorkerMetric; 3] = [
    ("Status_JVM_CPU_Load", |worker| f64::from(worker.cpu_millis) / 1000.0),
    ("Status_JVM_Memory_Heap_Used", |worker| worker.resident_bytes as f64),
    ("Status_JVM_Memory_Heap_Max", |worker| worker.memory_bytes as f64),
];

pub fn render_as_flink(metric_values: &ClusterMetrics, now_ms: u64) -> String {
    let mut page = MetricsWriter::default();
    let ready = || metric_values.workers.iter().filter(|worker| worker.status() == WorkerStatus::Ready);
    let jobs: Vec<(String, &JobMetrics)> =
        metric_values.jobs.iter().filter(|it| it.job.ended_at_ms == 0).map(|it| (job_id(&it.job.id), it)).collect();

    for (name, value) in [
        ("numRegisteredTaskManagers", ready().count() as u32),
        ("numRunningJobs", jobs.len() as u32),
        ("taskSlotsTotal", ready().map(|worker| worker.slots).sum()),
        ("taskSlotsAvailable", ready().map(|worker| worker.slots_free).sum()),
    ] {
        page.one(&format!("flink_jobmanager_{name}"), "gauge", HELP, value);
    }

    for (name, value) in JOBS {
        let name = format!("flink_jobmanager_job_{name}");
        page.family(&name, "gauge", HELP);
        for (id, it) in &jobs {
            value(it, now_ms)
                .into_iter()
                .for_each(|value| page.sample(&name, &[("job_id", id), ("job_name", &it.job.name)], value));
        }
    }

    for (name, value) in WORKERS {
        let name = format!("flink_taskmanager_{name}");
        page.family(&name, "gauge", HELP);
        ready().for_each(|worker| page.sample(&name, &[("host", &worker.id), ("tm_id", &worker.id)], value(worker)));
    }

    for (name, value) in SUBTASKS {
        let name = format!("flink_taskmanager_job_task_{name}");
        page.family(&name, "gauge", HELP);
        for (id, it, task) in jobs.iter().flat_map(|(id, it)| it.tasks.iter().map(move |task| (id, it, task))) {
            for (first, last) in &task.subtasks {
                let labels = [
                    ("job_id", id.as_str()),
                    ("job_name", &it.job.name),
                    ("task_id", &task.id),
                    ("task_name", &task.name),
                    ("subtask_index", &first.index.to_string()),
                    ("host", &first.worker),
                    ("tm_id", &first.worker),
                ];
                value(first, last).into_iter().for_each(|value| page.sample(&name, &labels, value));
            }
        }
    }
    page.text
}
