//! Renders metrics in the Prometheus text format: base units, one family after another, escaped labels. No I/O; `http`
//! collects the values.
//!
//! The counters of rows read and written restart at 0 whenever a job's tasks are deployed, which Prometheus treats as a
//! counter reset. A job that has ended is exported as long as the coordinator lists it.

mod flink;
mod group;
mod health;
mod models;

pub use flink::{FlinkTaskMetrics, render_as_flink};
pub(super) use flink::{JOBS as FLINK_JOBS, SUBTASKS as FLINK_SUBTASKS, WORKERS as FLINK_WORKERS};
pub use group::render_group;
pub use health::HealthMetrics;

use super::process::ProcessMetrics;
use crate::stall;
use ef_proto::counters::{Counter, CounterKind, CounterUnit, CounterValues};
use ef_proto::status::{JobStatus, SiteStatus, WorkerStatus};
use ef_proto::wire::generated::control::{
    Backlog, Checkpoint, CheckpointCounts, ClusterResponse, Job, OperatorStatus, Site, SlowestTask, Worker, WorkerPool,
};
use std::collections::BTreeMap;
use std::fmt::{Display, Write};

/// The content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// All job states. Each is exported to Prometheus even if no job is in it, so that a query for it returns 0.
const JOB_STATES: [JobStatus; 9] = [
    JobStatus::Pending,
    JobStatus::Deploying,
    JobStatus::Running,
    JobStatus::Restarting,
    JobStatus::Stopping,
    JobStatus::Cancelling,
    JobStatus::Finished,
    JobStatus::Cancelled,
    JobStatus::Failed,
];

/// All values for one Prometheus scrape of the `/metrics` route.
#[derive(Clone, Debug, Default)]
pub struct ClusterMetrics {
    pub cluster: ClusterResponse,
    pub jobs: Vec<JobMetrics>,
    pub workers: Vec<Worker>,
    pub pools: Vec<WorkerPool>,
    pub sites: Vec<Site>,
    pub models: crate::models::ModelUsageSnapshot,
    /// Resource usage of the coordinator process.
    pub process: ProcessMetrics,
    /// The coordinator's certificate. None without TLS.
    pub certificate: Option<CertificateMetrics>,
    pub health: HealthMetrics,
}

/// The expiry of the coordinator's TLS certificate, and the number of failed replacements.
#[derive(Clone, Copy, Debug, Default)]
pub struct CertificateMetrics {
    /// Expiry time of the certificate, or 0 if unknown.
    pub expires_at_ms: u64,
    /// Number of times that a renewed or reloaded TLS certificate could not be used.
    pub failures: u64,
}

/// The Prometheus metric values of one job.
#[derive(Clone, Debug, Default)]
pub struct JobMetrics {
    pub job: Job,
    /// Checkpoint counts. None for a job that has ended.
    pub counts: Option<CheckpointCounts>,
    /// The latest completed checkpoint.
    pub last: Option<Checkpoint>,
    /// The slowest task in the latest checkpoint.
    pub slowest: Option<SlowestTask>,
    pub operators: Vec<OperatorStatus>,
    /// Per-task metrics, which are only collected if the Prometheus scrape asks for Flink-compatible metric names.
    pub tasks: Vec<FlinkTaskMetrics>,
}

pub fn render(metric_values: &ClusterMetrics, now_ms: u64) -> String {
    let mut page = MetricsWriter::default();
    coordinator(&mut page, metric_values);
    jobs(&mut page, &metric_values.jobs, now_ms);
    workers(&mut page, &metric_values.workers);
    page.family("edgeflow_slots_wanted", "gauge", "Slots that jobs use or want, by the workers' label pool.");
    for pool in &metric_values.pools {
        page.sample("edgeflow_slots_wanted", &[("pool", &pool.name)], pool.slots_wanted);
    }
    sites(&mut page, &metric_values.sites, now_ms);
    models::write(&mut page, &metric_values.models);
    health::write(&mut page, metric_values, now_ms);
    page.text
}

/// Renders only the metrics of this process, so that sums over all coordinators count each job once.
pub fn render_follower(metric_values: &ClusterMetrics) -> String {
    let mut page = MetricsWriter::default();
    coordinator(&mut page, metric_values);
    health::write_disk(&mut page, metric_values.health.disk.as_ref());
    page.text
}

fn coordinator(page: &mut MetricsWriter, metric_values: &ClusterMetrics) {
    let ClusterMetrics { cluster, process, certificate, .. } = metric_values;
    page.family("edgeflow_build_info", "gauge", "Always 1; the version is in the label.");
    page.sample("edgeflow_build_info", &[("version", &cluster.version)], 1);
    if cluster.term > 0 {
        page.one("edgeflow_leader_term", "gauge", "Raft term of the leading coordinator.", cluster.term);
    }

    let help = "When the coordinator started, in seconds since 1970.";
    page.one("edgeflow_coordinator_start_time_seconds", "gauge", help, seconds(cluster.started_at_ms));
    let metric_values = [
        (
            "resident_memory_bytes",
            "gauge",
            "Resident memory of the coordinator.",
            process.resident_bytes.map(|value| value.to_string()),
        ),
        (
            "cpu_seconds_total",
            "counter",
            "CPU time that the coordinator used.",
            process.cpu_seconds.map(|value| value.to_string()),
        ),
        (
            "disk_written_bytes_total",
            "counter",
            "Bytes that this process has written to disks, in whole pages.",
            process.written_bytes.map(|value| value.to_string()),
        ),
        ("threads", "gauge", "Threads of the coordinator.", process.threads.map(|value| value.to_string())),
        (
            "open_files",
            "gauge",
            "Files and sockets that the coordinator has open.",
            process.open_files.map(|value| value.to_string()),
        ),
    ];

    let help = "Whether connections from other machines have TLS.";
    page.one("edgeflow_coordinator_tls", "gauge", help, u64::from(certificate.is_some()));
    if let Some(CertificateMetrics { expires_at_ms, failures }) = certificate {
        if *expires_at_ms > 0 {
            let help = "When the coordinator's certificate expires, in seconds since 1970. It is renewed halfway \
                 through its lifetime.";
            page.one("edgeflow_coordinator_certificate_expiry_seconds", "gauge", help, seconds(*expires_at_ms));
        }
        let help = "Certificate reloads that failed; the old certificate stayed in use.";
        page.one("edgeflow_coordinator_certificate_failures_total", "counter", help, *failures);
    }

    for (name, kind, help, value) in metric_values {
        if let Some(value) = value {
            page.one(&format!("edgeflow_coordinator_{name}"), kind, help, value);
        }
    }
}

fn jobs(page: &mut MetricsWriter, jobs: &[JobMetrics], now_ms: u64) {
    let mut by_state: BTreeMap<&str, u64> = JOB_STATES.into_iter().map(|state| (state.name(), 0)).collect();
    for job in jobs {
        *by_state.entry(&job.job.state).or_default() += 1;
    }

    page.family("edgeflow_jobs", "gauge", "Jobs by state.");
    for (state, count) in by_state {
        page.sample("edgeflow_jobs", &[("state", state)], count);
    }

    let mut family = |name: &str, kind: &str, help: &str, value: &dyn Fn(&JobMetrics) -> Option<String>| {
        let name = format!("edgeflow_job_{name}");
        page.family(&name, kind, help);
        for job in jobs {
            if let Some(value) = value(job) {
                page.sample(&name, &[("job", &job.job.id), ("name", &job.job.name)], value);
            }
        }
    };

    family("rows_in_total", "counter", "Rows that the sources read.", &|j| Some(j.job.rows_in.to_string()));
    family("rows_out_total", "counter", "Rows that the sinks wrote.", &|j| Some(j.job.rows_out.to_string()));
    family("restarts_total", "counter", "Restarts after a failure.", &|j| Some(j.job.restarts.to_string()));
    family("parallelism", "gauge", "The highest parallelism among the job's operators.", &|j| {
        Some(j.job.parallelism.to_string())
    });

    family("checkpoints_completed_total", "counter", "Checkpoints that completed.", &|j| {
        Some(j.counts.as_ref()?.completed.to_string())
    });

    family("checkpoints_failed_total", "counter", "Checkpoints that failed.", &|j| {
        Some(j.counts.as_ref()?.failed.to_string())
    });

    family("checkpoints_in_flight", "gauge", "Checkpoints in flight.", &|j| {
        Some(j.counts.as_ref()?.in_flight.to_string())
    });

    let last = |j: &JobMetrics| (j.job.last_checkpoint > 0).then_some(j.job.last_checkpoint);
    family("last_checkpoint_epoch", "gauge", "Epoch of the last completed checkpoint.", &|j| {
        Some(last(j)?.to_string())
    });

    let age = |j: &JobMetrics| {
        let last = last(j).filter(|_| j.job.ended_at_ms == 0);
        last.map(|_| seconds(now_ms.saturating_sub(j.job.last_checkpoint_at_ms)))
    };
    let help = "Time since the last completed checkpoint; only for jobs that have not ended.";
    family("last_checkpoint_age_seconds", "gauge", help, &|j| Some(age(j)?.to_string()));

    let help = "Duration of the last completed checkpoint, from its trigger until it was recorded.";
    family("last_checkpoint_duration_seconds", "gauge", help, &|j| {
        Some(seconds(j.last.as_ref()?.duration_ms).to_string())
    });

    let help = "Size of the last completed checkpoint, including reused files.";
    family("last_checkpoint_size_bytes", "gauge", help, &|j| Some(j.last.as_ref()?.bytes.to_string()));
    let help = "Bytes that the last completed checkpoint uploaded.";
    family("last_checkpoint_new_bytes", "gauge", help, &|j| Some(j.last.as_ref()?.new_bytes.to_string()));

    let help = "How far the watermark lags the wall clock; absent before the first row, and while all sources have \
                exceeded their idle timeout.";
    family("event_time_lag_seconds", "gauge", help, &|j| {
        let lag_ms = (now_ms as i64).saturating_sub(j.job.event_time_ms?);
        Some(seconds(lag_ms.max(0) as u64).to_string())
    });

    checkpoint_parts(page, jobs);
    stalls(page, jobs);
    losses(page, jobs);
    operators(page, jobs, now_ms);
}

/// Writes the duration of each phase of the latest checkpoint, in its slowest task.
fn checkpoint_parts(page: &mut MetricsWriter, jobs: &[JobMetrics]) {
    for part in Counter::of(CounterKind::Checkpoint).filter(|part| *part != Counter::Epoch) {
        page.family(
            &part.metric(),
            "gauge",
            &format!("Time that the slowest task spent on this phase of the newest checkpoint. {}", part.help()),
        );
        for JobMetrics { job, slowest, .. } in jobs {
            let parts = slowest.iter().map(|task| CounterValues::from(&task.parts));
            parts.for_each(|parts| {
                page.sample(&part.metric(), &[("job", &job.id), ("name", &job.name)], value(part, &parts));
            });
        }
    }
}

fn value(counter: Counter, counts: &CounterValues) -> String {
    format_in_base_unit(counter, counts[counter])
}

fn format_in_base_unit(counter: Counter, count: u64) -> String {
    match counter.unit() {
        CounterUnit::Milliseconds => seconds(count).to_string(),
        _ => count.to_string(),
    }
}

/// Writes each operator's throughput and state size, and how task threads spend their time.
fn operators(page: &mut MetricsWriter, jobs: &[JobMetrics], now_ms: u64) {
    let mut family = |name: &str, kind: &str, help: &str, value: &dyn Fn(&OperatorStatus) -> Option<String>| {
        page.family(name, kind, help);
        for JobMetrics { job, operators, .. } in jobs {
            for operator in operators {
                let labels = list_operator_labels(job, operator);
                value(operator).into_iter().for_each(|value| page.sample(name, &labels, value));
            }
        }
    };

    for counter in
        Counter::of(CounterKind::Flow).chain(Counter::of(CounterKind::Level)).chain(Counter::of(CounterKind::Time))
    {
        let kind = if counter.kind() == CounterKind::Level { "gauge" } else { "counter" };
        // An operator that is chained into another operator's task has no time metrics of its own.
        let has = |operator: &OperatorStatus| counter.kind() != CounterKind::Time || operator.time.is_some();
        family(&counter.metric(), kind, counter.help(), &|operator| {
            has(operator).then(|| value(counter, &CounterValues::from(&operator.counters)))
        });
    }

    let help = "The share of time that the busiest subtask was busy between its last two heartbeats.";
    family("edgeflow_operator_busiest_subtask_ratio", "gauge", help, &|operator| {
        Some(seconds(operator.time?.busy_ms.into()).to_string())
    });

    let help = "How far the operator's event time lags the wall clock.";
    family("edgeflow_operator_event_time_lag_seconds", "gauge", help, &|operator| {
        // Skip the sentinel values for "no watermark yet" and "end of input".
        let watermark = operator.watermark_ms.filter(|watermark| !matches!(*watermark, i64::MIN | i64::MAX))?;
        Some(seconds((now_ms as i64).saturating_sub(watermark).max(0) as u64).to_string())
    });

    write_operator_state_sizes(page, jobs);
}

fn write_operator_state_sizes(page: &mut MetricsWriter, jobs: &[JobMetrics]) {
    let name = "edgeflow_operator_state_bytes";
    let help = "Size of the operator's state in the last completed checkpoint. After a coordinator restart, it may be \
                absent until the next checkpoint.";
    page.family(name, "gauge", help);

    for JobMetrics { job, operators, .. } in jobs {
        // A checkpoint holds at least the positions of the sources. If all sizes are 0, a new leader has taken over a
        // running job, and has not read its manifest.
        if job.last_checkpoint > 0 && operators.iter().all(|operator| operator.state_bytes == 0) {
            continue;
        }

        for operator in operators {
            page.sample(name, &list_operator_labels(job, operator), operator.state_bytes);
        }
    }
}

fn list_operator_labels<'a>(job: &'a Job, operator: &'a OperatorStatus) -> [(&'static str, &'a str); 4] {
    [("job", &job.id), ("name", &job.name), ("id", &operator.id), ("operator", &operator.name)]
}

/// Writes a Prometheus sample for every reason why a job can stall, including zeros, so that an alert resolves when the
/// job resumes.
fn stalls(page: &mut MetricsWriter, jobs: &[JobMetrics]) {
    let name = "edgeflow_job_waiting";
    page.family(name, "gauge", "1 while the job makes no progress for this reason, else 0.");
    for JobMetrics { job, .. } in jobs.iter().filter(|j| j.job.ended_at_ms == 0) {
        for kind in stall::StallKind::ALL.map(stall::StallKind::name) {
            page.sample(name, &[("job", &job.id), ("name", &job.name), ("for", kind)], u64::from(job.waits == kind));
        }
    }
}

/// Writes the Prometheus counters of lost rows, those of this cluster (`at="here"`) apart from those of edge sites
/// (`at="sites"`). Nothing is written until all subtasks and sites have reported: a partial sum would look like a counter
/// reset, and later reports like new losses.
fn losses(page: &mut MetricsWriter, jobs: &[JobMetrics]) {
    for counter in Counter::ALL.into_iter().filter(|counter| counter.is_told()) {
        let name = counter.metric();
        page.family(&name, "counter", counter.help());
        for JobMetrics { job, .. } in jobs {
            let (Some(all), Some(kept)) = (&job.losses, &job.kept_losses) else { continue };
            let all = all.counts()[counter];
            let kept = kept.counts()[counter];
            for (at, lost) in [("here", all.saturating_sub(kept)), ("sites", kept)] {
                page.sample(
                    &name,
                    &[("job", &job.id), ("name", &job.name), ("at", at)],
                    format_in_base_unit(counter, lost),
                );
            }
        }
    }
}

fn workers(page: &mut MetricsWriter, workers: &[Worker]) {
    let mut by_state: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    let mut slots: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for worker in workers {
        *by_state.entry((worker.tier.as_str(), worker.state.as_str())).or_default() += 1;
        // The slots of a lost worker are not available.
        if worker.status() == WorkerStatus::Ready {
            let (all, free) = slots.entry(&worker.tier).or_default();
            *all += u64::from(worker.slots);
            *free += u64::from(worker.slots_free);
        }
    }

    page.family("edgeflow_workers", "gauge", "Workers by tier and state.");
    for ((tier, state), count) in by_state {
        page.sample("edgeflow_workers", &[("tier", tier), ("state", state)], count);
    }

    page.family("edgeflow_slots", "gauge", "Slots of the workers that are ready, by tier.");
    for (tier, (all, _)) in &slots {
        page.sample("edgeflow_slots", &[("tier", tier)], all);
    }

    page.family("edgeflow_slots_free", "gauge", "Unused slots of the workers that are ready, by tier.");
    for (tier, (_, free)) in &slots {
        page.sample("edgeflow_slots_free", &[("tier", tier)], free);
    }

    let mut family = |name: &str, help: &str, value: &dyn Fn(&Worker) -> Option<String>| {
        let name = format!("edgeflow_worker_{name}");
        page.family(&name, "gauge", help);
        for worker in workers {
            let Some(value) = value(worker) else { continue };
            page.sample(&name, &[("worker", &worker.id), ("tier", &worker.tier), ("site", &worker.site)], value);
        }
    };
    let is_lost = |worker: &Worker| worker.status() == WorkerStatus::Lost;

    family("up", "1 for a worker that is ready, 0 for one that is lost.", &|w| {
        Some(u64::from(w.status() == WorkerStatus::Ready).to_string())
    });

    family("cordoned", "1 for a worker that accepts no new tasks.", &|w| Some(u64::from(w.cordoned).to_string()));
    family("slots", "Slots of the worker.", &|w| Some(w.slots.to_string()));
    family("slots_free", "Unused slots of the worker.", &|w| Some(w.slots_free.to_string()));
    family("tasks", "Subtasks that the worker runs.", &|w| Some(w.tasks.to_string()));
    family("memory_bytes", "Memory that the worker offers to tasks.", &|w| Some(w.memory_bytes.to_string()));

    let help = "Resident memory of the worker; absent while it is lost.";
    family("resident_memory_bytes", help, &|w| (!is_lost(w)).then(|| w.resident_bytes.to_string()));

    let help = "CPU cores that the worker keeps busy; absent while it is lost.";
    family("cpu_cores", help, &|w| (!is_lost(w)).then(|| (f64::from(w.cpu_millis) / 1000.0).to_string()));
}

fn sites(page: &mut MetricsWriter, sites: &[Site], now_ms: u64) {
    // While a site is offline its descendants have no metrics, so that one outage raises one alert.
    let sites = sites.iter().filter(|site| site.status() != SiteStatus::Unknown);
    let mut family = |name: &str, help: &str, value: &dyn Fn(&Site) -> String| {
        let name = format!("edgeflow_site_{name}");
        page.family(&name, "gauge", help);
        for site in sites.clone() {
            page.sample(&name, &[("site", &site.name), ("tier", &site.tier)], value(site));
        }
    };

    let backlogs = |site: &Site| -> Vec<Backlog> { site.jobs.iter().filter_map(|job| job.backlog).collect() };
    family("up", "1 for a site that is connected, 0 for one that is offline.", &|s| {
        u64::from(s.status() == SiteStatus::Connected).to_string()
    });

    let help = "Rows buffered at the site that wait to be sent to this cluster, as last reported.";
    family("backlog_rows", help, &|s| backlogs(s).iter().map(|backlog| backlog.rows).sum::<u64>().to_string());
    let help = "Bytes of the rows that wait at the site.";
    family("backlog_bytes", help, &|s| backlogs(s).iter().map(|backlog| backlog.bytes).sum::<u64>().to_string());
    family("backlog_age_seconds", "How long the oldest row has waited at the site.", &|s| {
        let oldest = backlogs(s).iter().map(|backlog| backlog.since_ms).filter(|since_ms| *since_ms > 0).min();
        oldest.map_or(0.0, |since_ms| seconds(now_ms.saturating_sub(since_ms))).to_string()
    });

    for counter in Counter::ALL.into_iter().filter(|counter| counter.is_told()) {
        let help = match counter {
            Counter::Duplicates => "Duplicates that the site skipped. The rows that a restored site sends again are \
                                    counted by its parent, in `edgeflow_job_duplicates_total`."
                .to_owned(),
            _ => format!("{} Counted at the site.", counter.help()),
        };
        family(counter.name(), &help, &|s| s.jobs.iter().map(|job| job.lost()[counter]).sum::<u64>().to_string());
    }

    family("free_bytes", "Free disk space at the site, as last reported.", &|s| s.free_bytes.to_string());
    let name = "edgeflow_site_waiting";
    page.family(name, "gauge", "1 while a job of a connected site makes no progress for this reason, else 0.");
    for site in sites {
        for kind in stall::StallKind::ALL.map(stall::StallKind::name) {
            let waits = site.is_connected() && site.jobs.iter().any(|job| job.waits == kind);
            page.sample(name, &[("site", &site.name), ("tier", &site.tier), ("for", kind)], u64::from(waits));
        }
    }
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1000.0
}

#[derive(Debug, Default)]
struct MetricsWriter {
    text: String,
}

impl MetricsWriter {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
        if labels.is_empty() {
            self.line(format_args!("{name} {value}"))
        } else {
            self.line(format_args!("{name}{{{}}} {value}", labels.join(",")))
        }
    }

    /// Writes a metric family with a single unlabelled sample.
    fn one(&mut self, name: &str, kind: &str, help: &str, value: impl Display) {
        self.family(name, kind, help);
        self.sample(name, &[], value);
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("writing to a String cannot fail");
    }
}

fn escaped(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests;
