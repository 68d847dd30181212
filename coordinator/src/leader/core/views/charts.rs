//! The latest values for the web UI's charts: one sample for each job, for each site, and for the cluster. The values
//! of a sample are in the order of the series in `crate::insight::history`.

use super::ClusterView;
use crate::insight::bottleneck::JobLoad;
use crate::insight::history::{self, ChartValues};
use crate::leader::core::job::JobExecution;
use crate::meta::{JobRecord, JobState};
use ef_proto::backlog::by_now as estimate_current_backlog;
use ef_proto::counters::Counter;
use ef_proto::wire::generated::control::Site;

impl ClusterView<'_> {
    /// Returns each sample with the key of its chart.
    pub(super) fn sample_chart_values(&self, now: u64) -> Vec<(String, ChartValues)> {
        let mut samples = Vec::new();
        let mut total_input_rate = 0.0;
        let mut total_output_rate = 0.0;
        let mut running_jobs = 0u32;

        for job in self.meta.jobs.values().filter(|job| !job.id.is_preview()) {
            let Some(execution) = self.find_execution_if_active(job) else { continue };
            let load = self.compute_job_load(job, execution, now);
            samples.push((format!("{}{}", history::JOB, job.id), sample_job_metrics(job, execution, &load, now)));

            let (input_rate, output_rate) = load.source_and_sink_row_rates();
            total_input_rate += input_rate.unwrap_or_default();
            total_output_rate += output_rate.unwrap_or_default();
            running_jobs += u32::from(job.state == JobState::Running);
        }

        let sites = self.list_sites(now);
        for site in &sites {
            samples.push((format!("{}{}", history::SITE, site.name), sample_site_metrics(site, now)));
        }

        let connected_workers = self.workers.iter_connected().count() as f64;
        let connected_sites = sites.iter().filter(|site| site.is_connected()).count() as f64;
        let totals = [total_input_rate, total_output_rate, running_jobs.into(), connected_workers, connected_sites];
        samples.push((history::CLUSTER.into(), history::build_chart_values(&totals.map(Some))));
        samples
    }
}

fn sample_job_metrics(job: &JobRecord, execution: &JobExecution, load: &JobLoad<'_>, now: u64) -> ChartValues {
    let (input_rate, output_rate) = load.source_and_sink_row_rates();
    let lag_ms = execution.stalls.event_time_ms().map(|time_ms| (now as i64).saturating_sub(time_ms).max(0) as f64);
    let waiting_rows: u64 = execution.metrics.iter_loads().map(|load| load.counts[Counter::WaitingRows]).sum();
    let has_reported = input_rate.is_some();
    let checkpoint = job.latest_checkpoint();
    let checkpoint_ms = checkpoint.map(|record| record.completed_at_ms.saturating_sub(record.triggered_at_ms) as f64);
    let checkpoint_bytes = checkpoint.map(|record| record.bytes as f64);

    history::build_chart_values(&[
        input_rate,
        output_rate,
        load.highest_busy_ratio(),
        load.highest_blocked_ratio(),
        lag_ms,
        has_reported.then_some(waiting_rows as f64),
        checkpoint_ms,
        checkpoint_bytes,
    ])
}

fn sample_site_metrics(site: &Site, now: u64) -> ChartValues {
    // A chart shows measurements, so it has a gap while the site cannot report.
    let (unsent, _accuracy) = estimate_current_backlog(site, &site.jobs, now);
    let measure = |value: u64| site.is_connected().then_some(value as f64);
    let free_bytes = (site.free_bytes > 0).then_some(site.free_bytes as f64);
    history::build_chart_values(&[measure(unsent.rows), measure(unsent.bytes), free_bytes])
}
