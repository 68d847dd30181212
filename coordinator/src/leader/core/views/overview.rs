//! The web UI's cluster overview: a summary of each job, the totals of workers and sites, and all diagnosed problems.

use super::ClusterView;
use crate::insight::bottleneck::JobLoad;
use crate::insight::subtask_rates::round_rate;
use crate::meta::JobRecord;
use ef_proto::wire::generated::control::{ClusterResponse, Finding, Findings, JobRow, Overview};

impl ClusterView<'_> {
    pub fn describe_cluster(&self) -> ClusterResponse {
        ClusterResponse {
            version: env!("CARGO_PKG_VERSION").into(),
            term: self.leadership.fencing_term(self.meta).unwrap_or_default(),
            started_at_ms: self.leadership.process_started_ms(),
            state: self.config.state.clone(),
        }
    }

    pub(super) fn build_overview(&self, now: u64) -> Overview {
        let sites = self.list_sites(now);
        let mut findings = self.diagnose_workers_and_sites(&sites, now);
        let mut overview = Overview {
            cluster: Some(self.describe_cluster()),
            tier: self.config.tier.name().into(),
            site: self.config.site.clone(),
            workers: self.workers.worker_ids().count() as u32,
            sites: sites.len() as u32,
            sites_connected: sites.iter().filter(|site| site.is_connected()).count() as u32,
            ..Overview::default()
        };

        let usage = self.compute_worker_usage();
        for (_, worker) in self.workers.iter_connected() {
            overview.workers_ready += 1;
            overview.slots += worker.hello.slots;
            overview.slots_free += usage.count_free_slots(worker);
        }

        for job in self.iter_visible_jobs().filter(|job| !job.id.is_preview()) {
            let load = self.executions.get(&job.id).map(|execution| self.compute_job_load(job, execution, now));
            let mut job_findings = self.diagnose_job(job, load.as_ref(), Vec::new(), now);

            // A diagnosis has at least one finding, and the worst comes first.
            let row = self.build_overview_row(job, load.as_ref(), &job_findings[0]);
            *overview.jobs.entry(row.state.clone()).or_default() += 1;
            overview.rows_in_per_second += row.rows_in_per_second.unwrap_or_default();
            overview.rows_out_per_second += row.rows_out_per_second.unwrap_or_default();
            overview.job_rows.push(row);

            job_findings.retain(|finding| self.should_show_finding_in_overview(job, finding, now));
            findings.extend(job_findings);
        }

        overview.job_rows.sort_by(|a, b| (a.submitted_at_ms, &a.id).cmp(&(b.submitted_at_ms, &b.id)));
        overview.rows_in_per_second = round_rate(overview.rows_in_per_second);
        overview.rows_out_per_second = round_rate(overview.rows_out_per_second);
        overview.findings = Some(Findings { findings, more: 0 });
        overview
    }

    fn build_overview_row(&self, job: &JobRecord, load: Option<&JobLoad<'_>>, main_finding: &Finding) -> JobRow {
        let tasks = self.executions.get(&job.id).map(|execution| execution.tasks.tasks.as_slice()).unwrap_or_default();
        let (input_rate, output_rate) = load.map(JobLoad::source_and_sink_row_rates).unwrap_or_default();

        JobRow {
            id: job.id.0.clone(),
            name: job.name.clone(),
            state: self.displayed_state_name(job).into(),
            severity: main_finding.severity.clone(),
            finding: main_finding.kind.clone(),
            parallelism: tasks.iter().map(|task| task.parallelism).max().unwrap_or(0),
            subtasks: tasks.iter().map(|task| task.parallelism).sum(),
            submitted_at_ms: job.submitted_at_ms,
            since_ms: job.since_ms,
            restarts: job.restarts,
            last_checkpoint_at_ms: self.last_checkpoint_time_ms(job),
            rows_in_per_second: input_rate.map(round_rate),
            rows_out_per_second: output_rate.map(round_rate),
            // Milliseconds per second, rounded to tens.
            busy_ms: load.and_then(JobLoad::highest_busy_ratio).map(|busy| (busy * 100.0).round() as u32 * 10),
        }
    }
}
