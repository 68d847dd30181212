//! The web UI's cluster overview: a summary of each job, all diagnosed problems, and the latest values for the charts.

use super::run::JobExecution;
use super::{LeaderCore, view};
use crate::insight::bottleneck::JobLoad;
use crate::insight::finding::{FindingSubject, needs_attention};
use crate::insight::history::{self, ChartValues, values};
use crate::insight::subtask_rates::rounded;
use crate::insight::{cluster, sites, upgrades};
use crate::meta::{JobRecord, JobState};
use crate::stall::StallKind;
use ef_proto::backlog::by_now;
use ef_proto::counters::Counter;
use ef_proto::wire::generated::control::{ClusterResponse, Finding, Findings, JobRow, Overview, Site};

/// A failed job is reported by `efctl why` for this long, unless a newer job has the same name.
const FAILED_MS: u64 = 24 * 3_600_000;

/// Grace period before `efctl why` reports a problem: every job briefly waits for workers after submission, and a worker
/// reconnects after a broken stream.
const MOMENT_MS: u64 = 3_000;

impl LeaderCore {
    pub(super) fn cluster(&self) -> ClusterResponse {
        ClusterResponse {
            version: env!("CARGO_PKG_VERSION").into(),
            term: self.term().unwrap_or_default(),
            started_at_ms: self.started_at_ms,
            state: self.config.state.clone(),
        }
    }

    fn loads<'a>(&self, job: &JobRecord, run: &'a JobExecution, now: u64) -> JobLoad<'a> {
        JobLoad::new(&run.plan, &run.tasks, self.paces(job, run, now))
    }

    pub(super) fn overview(&self, now: u64) -> Overview {
        let tier = self.config.tier.name().into();
        let site = self.config.site.clone();
        let mut all = Overview { cluster: Some(self.cluster()), tier, site, ..Overview::default() };
        let sites = self.list_sites(now).sites;
        let mut findings = self.machine_findings(&sites, now);

        for job in self.listed_jobs().filter(|job| !job.id.is_preview()) {
            let (row, found) = self.job_row(job, now);
            *all.jobs.entry(row.state.clone()).or_default() += 1;
            all.rows_in_per_second += row.rows_in_per_second.unwrap_or_default();
            all.rows_out_per_second += row.rows_out_per_second.unwrap_or_default();
            all.job_rows.push(row);
            findings.extend(found.into_iter().filter(|finding| self.is_news(job, finding, now)));
        }

        all.job_rows.sort_by(|a, b| (a.submitted_at_ms, &a.id).cmp(&(b.submitted_at_ms, &b.id)));
        let placed = self.placed();
        for (id, worker) in self.workers.known.iter().filter(|(_, worker)| worker.session.is_some()) {
            let free = worker.hello.slots.saturating_sub(placed.get(id).map_or(0, |(slots, _)| *slots));
            (all.workers_ready, all.slots, all.slots_free) =
                (all.workers_ready + 1, all.slots + worker.hello.slots, all.slots_free + free);
        }

        Overview {
            workers: self.workers.known.len() as u32,
            sites: sites.len() as u32,
            sites_connected: sites.iter().filter(|site| site.is_connected()).count() as u32,
            rows_in_per_second: rounded(all.rows_in_per_second),
            rows_out_per_second: rounded(all.rows_out_per_second),
            findings: Some(Findings { findings, more: 0 }),
            ..all
        }
    }

    fn job_row(&self, job: &JobRecord, now: u64) -> (JobRow, Vec<Finding>) {
        let run = self.runs.get(&job.id);
        let loads = run.map(|run| self.loads(job, run, now));
        let (rows_in, rows_out) = loads.as_ref().map(JobLoad::rows).unwrap_or_default();
        let widths = || run.into_iter().flat_map(|run| &run.tasks.tasks).map(|task| task.parallelism);
        let found = self.findings(job, loads.as_ref(), Vec::new(), now);

        let row = JobRow {
            id: job.id.0.clone(),
            name: job.name.clone(),
            state: view::state_name(job).into(),
            severity: found[0].severity.clone(),
            finding: found[0].kind.clone(),
            parallelism: widths().max().unwrap_or(0),
            subtasks: widths().sum(),
            submitted_at_ms: job.submitted_at_ms,
            since_ms: job.since_ms,
            restarts: job.restarts,
            last_checkpoint_at_ms: self.find_checkpointed_ms(job),
            rows_in_per_second: rows_in.map(rounded),
            rows_out_per_second: rows_out.map(rounded),
            busy_ms: loads.as_ref().and_then(JobLoad::busiest).map(|busy| (busy * 100.0).round() as u32 * 10),
        };
        (row, found)
    }

    /// Whether a problem diagnosed in a job should appear in the cluster-wide list.
    fn is_news(&self, job: &JobRecord, finding: &Finding, now: u64) -> bool {
        let is_replaced =
            || self.meta.jobs.values().any(|other| other.name == job.name && other.submitted_at_ms > job.since_ms);
        match job.state {
            JobState::Failed => now < job.since_ms + FAILED_MS && !is_replaced(),
            JobState::Pending if finding.kind == StallKind::Workers.name() => now >= job.since_ms + MOMENT_MS,
            _ => needs_attention(finding),
        }
    }

    fn machine_findings(&self, sites: &[Site], now: u64) -> Vec<Finding> {
        let workers = self.workers.known.iter().filter(|(id, _)| !self.meta.cordoned.contains(*id));
        let lost = workers
            .filter(|(_, worker)| worker.lost || (worker.session.is_none() && now >= worker.seen_ms + MOMENT_MS));
        let mut found: Vec<Finding> =
            lost.map(|(id, worker)| cluster::lost_worker(&id.0, now.saturating_sub(worker.seen_ms))).collect();
        let missing = self.missing_workers().filter(|id| !self.meta.cordoned.contains(id));
        found.extend(missing.map(|id| cluster::lost_worker(&id.0, now.saturating_sub(self.sites.since_ms))));
        found.extend(self.list_blocked_workers(now));
        found.extend(sites.iter().filter_map(|site| sites::finding(site, &site.jobs, now)));
        if let Some(upgrade) = self.meta.fleet.as_ref().and_then(|fleet| fleet.upgrade.as_ref()) {
            found.extend(upgrades::list_findings(upgrade, sites));
        }

        let ready = self.workers.known.iter().filter(|(_, worker)| worker.session.is_some());
        let ready = ready.map(|(id, worker)| (FindingSubject::named("worker", &id.0), worker.hello.version.as_str()));
        let connected = sites.iter().filter(|site| site.is_connected());
        let connected = connected.map(|site| (FindingSubject::named("site", &site.name), site.version.as_str()));
        found.extend(cluster::versions(env!("CARGO_PKG_VERSION"), ready.chain(connected)));

        let members = self.meta.access.members.values().filter(|member| !member.revoked);
        found.extend(members.filter_map(|member| {
            let holder = FindingSubject::named(member.role.name(), &member.name);
            cluster::certificate(holder, member.issued_at_ms, member.expires_at_ms, now)
        }));
        found
    }

    pub(super) fn pulse(&self, now: u64) -> Vec<(String, ChartValues)> {
        let mut points = Vec::new();
        let mut all_in = 0.0;
        let mut all_out = 0.0;
        let mut running = 0u32;

        for job in self.meta.jobs.values().filter(|job| !job.state.has_ended() && !job.id.is_preview()) {
            let Some(run) = self.runs.get(&job.id) else { continue };
            let loads = self.loads(job, run, now);
            let (rows_in, rows_out) = loads.rows();
            let lag_ms = run.clocks.event_time_ms().map(|time_ms| (now as i64).saturating_sub(time_ms).max(0) as f64);
            let waiting: u64 = run.loads.values().map(|load| load.counts[Counter::WaitingRows]).sum();

            let point = [
                rows_in,
                rows_out,
                loads.busiest(),
                loads.most_blocked(),
                lag_ms,
                rows_in.map(|_| waiting as f64),
                job.newest().map(|last| last.completed_at_ms.saturating_sub(last.triggered_at_ms) as f64),
                job.newest().map(|last| last.bytes as f64),
            ];

            points.push((format!("{}{}", history::JOB, job.id), values(&point)));
            (all_in, all_out) = (all_in + rows_in.unwrap_or_default(), all_out + rows_out.unwrap_or_default());
            running += u32::from(job.state == JobState::Running);
        }

        let sites = self.list_sites(now).sites;
        for site in &sites {
            let (backlog, _) = by_now(site, &site.jobs, now);
            let point = [Some(backlog.rows), Some(backlog.bytes), Some(site.free_bytes).filter(|free| *free > 0)];
            points.push((
                format!("{}{}", history::SITE, site.name),
                values(&point.map(|value| value.map(|value| value as f64))),
            ));
        }

        let ready = self.workers.known.values().filter(|worker| worker.session.is_some()).count();
        let connected = sites.iter().filter(|site| site.is_connected()).count();
        let point = [all_in, all_out, running.into(), ready as f64, connected as f64];
        points.push((history::CLUSTER.into(), values(&point.map(Some))));
        points
    }
}
