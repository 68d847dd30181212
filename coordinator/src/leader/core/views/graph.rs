//! One job as the web UI shows it: its graph with the load of each task, and the subtasks of an operator.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A job's split (the
//! field `part`) records how it is divided among tiers, and the id by which sites know it.

use super::ClusterView;
use super::findings::SITE_FINDINGS_MAX;
use super::job_lookup::find_operator_by_id;
use super::jobs::checkpointed_state_bytes;
use super::workers::find_worker_of_subtask;
use crate::insight;
use crate::insight::bottleneck::{JobLoad, TaskLoad};
use crate::insight::subtask_rates::{RecentRates, round_rate};
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::metrics::sum_counters;
use crate::meta::{JobRecord, JobState};
use ef_proto::counters::Counter;
use ef_proto::error::Error;
use ef_proto::ids::SubtaskId;
use ef_proto::plan::{self, ExchangeStrategy, Plan, PlanEdge, PlanOperator, PlanTask};
use ef_proto::wire::generated::control::{
    Finding, GraphEdge, GraphOperator, GraphTask, JobGraph, SiteRow, SubtaskRow, Subtasks,
};
use std::collections::BTreeMap;

/// Maximum number of workers for which the graph explains why they cannot run a pending job.
const EXPLAINED_WORKERS_MAX: usize = 100;

/// A job's sites, each with its backlog of unsent rows, and the most severe problems diagnosed at those sites.
#[derive(Default)]
struct JobSites {
    rows: Vec<SiteRow>,
    findings: Vec<Finding>,
}

impl ClusterView<'_> {
    /// The current rates of a running job's subtasks, for those whose workers have reported recently.
    fn recent_subtask_rates<'e>(&self, job: &JobRecord, execution: &'e JobExecution, now: u64) -> RecentRates<'e> {
        let is_running = matches!(job.state, JobState::Running | JobState::Stopping);
        // No report is as recent as `u64::MAX`, so a job that is not running has no rates.
        let since_ms = if is_running { now.saturating_sub(self.config.heartbeat_timeout_ms) } else { u64::MAX };
        execution.diagnostics.rates_reported_since(since_ms)
    }

    pub(super) fn compute_job_load<'e>(&self, job: &JobRecord, execution: &'e JobExecution, now: u64) -> JobLoad<'e> {
        JobLoad::new(&execution.plan, &execution.tasks, self.recent_subtask_rates(job, execution, now))
    }

    pub(super) fn build_job_graph(&self, job: &JobRecord, now: u64) -> Result<JobGraph, Error> {
        let plan = self.load_plan(job)?;
        let tasks = plan.tasks();
        let execution = self.executions.get(&job.id);
        let rates = execution.map(|execution| self.recent_subtask_rates(job, execution, now));
        let job_load = rates.map(|rates| JobLoad::new(&plan, &tasks, rates));
        let sites = self.describe_sites_of_job(job, now);

        let mut graph = JobGraph {
            job: job.id.0.clone(),
            findings: self.diagnose_job(job, job_load.as_ref(), sites.findings, now),
            edges: plan.edges.iter().map(|edge| build_graph_edge(edge, &plan)).collect(),
            sites: sites.rows,
            refusals: self.explain_why_workers_cannot_run_job(job, &tasks.tasks),
            checkpoint_interval_ms: execution.and_then(|execution| execution.checkpoints.config().interval_ms),
            max_parallelism: plan.max_parallelism.into(),
            ..JobGraph::default()
        };

        // The fraction of the time for which each operator keeps its task busy.
        let mut busy_shares = BTreeMap::new();
        for task in &tasks.tasks {
            let task_load = job_load.iter().flat_map(|load| &load.loads).find(|load| load.task.root == task.root);
            if let (Some(load), Some(rates)) = (task_load, rates) {
                busy_shares.extend(load.split_busy_time_by_operator(&plan, rates));
            }
            graph.tasks.push(build_graph_task(task, task_load));
        }

        for operator in &plan.operators {
            let busy_share = busy_shares.get(&operator.id).copied();
            graph.operators.push(build_graph_operator(operator, &plan, execution, rates, busy_share));
        }

        let operators = graph.operators.iter_mut().map(|operator| &mut operator.description);
        self.redact_texts(job, operators.chain(graph.edges.iter_mut().map(|edge| &mut edge.description)));
        Ok(graph)
    }

    fn describe_sites_of_job(&self, job: &JobRecord, now: u64) -> JobSites {
        let mut sites = JobSites::default();
        let Some(split) = &job.part else { return sites };
        if job.state.has_ended() {
            return sites;
        }

        for site in self.list_sites(now) {
            let Some(report) = site.jobs.iter().find(|report| report.job == split.job.0) else { continue };
            sites.rows.push(insight::sites::build_site_row(&site, std::slice::from_ref(report), now));
            sites.findings.extend(insight::sites::diagnose_worst_site_problem(
                &site,
                std::slice::from_ref(report),
                now,
            ));
        }

        insight::finding::sort_findings_by_severity(&mut sites.findings);
        sites.findings.truncate(SITE_FINDINGS_MAX);
        sites
    }

    /// The reasons by worker id. Empty unless the job is pending.
    fn explain_why_workers_cannot_run_job(&self, job: &JobRecord, tasks: &[PlanTask]) -> BTreeMap<String, String> {
        if job.state != JobState::Pending || job.is_paused_for_parent() {
            return BTreeMap::new();
        }

        let usage = self.compute_worker_usage();
        let mut reasons = BTreeMap::new();
        for (id, worker) in self.workers.iter().take(EXPLAINED_WORKERS_MAX) {
            let hello = &worker.hello;
            let reason = if worker.session.is_none() {
                "is not connected".into()
            } else if !tasks.iter().any(|task| task.constraint.matches(hello.tier, &hello.site, &hello.labels)) {
                format!("is in tier {}, and no table of the job matches its location", hello.tier)
            } else if self.meta.cordoned.contains(id) {
                "is cordoned".into()
            } else {
                let free = usage.count_free_slots(worker);
                format!("has {free} of {} slots free; all workers together have too few", hello.slots)
            };
            reasons.insert(id.0.clone(), reason);
        }
        reasons
    }

    pub(super) fn list_operator_subtasks(
        &self,
        job: &JobRecord,
        operator_id: &str,
        now: u64,
    ) -> Result<Subtasks, Error> {
        let plan = self.load_plan(job)?;
        let operator = find_operator_by_id(&plan, operator_id)?;
        let tasks = plan.tasks();
        // A task is a chain of operators. Its first one (the root) reports the busy and idle time of all.
        let task_root = tasks.of(operator.id).map_or(operator.id, |task| task.root);
        let execution = self.executions.get(&job.id);
        let rates = execution.map(|execution| self.recent_subtask_rates(job, execution, now));

        let mut subtasks = Vec::new();
        for index in 0..operator.parallelism {
            let subtask = SubtaskId { operator: operator.id, index };
            let load = execution.and_then(|execution| execution.metrics.subtask_load(&subtask));
            let counts = load.map(|load| load.counts).unwrap_or_default();
            let subtask_rates = rates.and_then(|rates| rates.get(operator.id, index));
            let worker = find_worker_of_subtask(job, &tasks, operator.id, index);

            subtasks.push(SubtaskRow {
                index,
                worker: worker.map(|worker| worker.0.clone()).unwrap_or_default(),
                rows_in: counts[Counter::RowsIn],
                rows_out: counts[Counter::RowsOut],
                rows_in_per_second: subtask_rates.map(|rates| round_rate(rates.rows_in)),
                rows_out_per_second: subtask_rates.map(|rates| round_rate(rates.rows_out)),
                time: rates.and_then(|rates| rates.get(task_root, index)).map(|rates| rates.time()),
                watermark_ms: hide_sentinel_watermark(load.and_then(|load| load.watermark_ms)),
                memory_bytes: counts[Counter::MemoryBytes],
            });
        }
        Ok(Subtasks { subtasks })
    }
}

fn build_graph_task(task: &PlanTask, load: Option<&TaskLoad<'_>>) -> GraphTask {
    GraphTask {
        id: task.root.to_string(),
        operators: task.operators.iter().map(ToString::to_string).collect(),
        parallelism: task.parallelism,
        time: load.map(|load| load.pace.time()),
        subtask: load.map_or(0, |load| load.index),
        skew: load.and_then(TaskLoad::input_skew_ratio).map(round_rate),
    }
}

fn build_graph_operator(
    operator: &PlanOperator,
    plan: &Plan,
    execution: Option<&JobExecution>,
    rates: Option<RecentRates<'_>>,
    busy_share: Option<f64>,
) -> GraphOperator {
    let loads: Vec<_> =
        execution.iter().flat_map(|execution| execution.metrics.iter_operator_loads(operator.id)).collect();

    GraphOperator {
        id: operator.id.to_string(),
        name: operator.name.clone(),
        kind: operator.kind.name().into(),
        description: plan::describe(plan, operator),
        table: operator.kind.sampled().map_or("", |(table, _)| table).into(),
        rows_in_per_second: rates
            .and_then(|rates| rates.sum_over_subtasks(operator.id, |subtask| subtask.rows_in))
            .map(round_rate),
        rows_out_per_second: rates
            .and_then(|rates| rates.sum_over_subtasks(operator.id, |subtask| subtask.rows_out))
            .map(round_rate),
        busy_ms: busy_share.map(|share| (share.min(1.0) * 1000.0).round() as u32),
        watermark_ms: hide_sentinel_watermark(loads.iter().filter_map(|load| load.watermark_ms).min()),
        counters: sum_counters(loads.iter().copied()).into(),
        state_bytes: execution.map_or(0, |execution| checkpointed_state_bytes(execution, operator.id)),
    }
}

fn build_graph_edge(edge: &PlanEdge, plan: &Plan) -> GraphEdge {
    let exchange = match edge.exchange {
        ExchangeStrategy::Forward => "forward",
        ExchangeStrategy::Hash(_) => "hash",
        ExchangeStrategy::Rebalance => "rebalance",
        ExchangeStrategy::Gather => "gather",
        ExchangeStrategy::Broadcast => "broadcast",
    };

    GraphEdge {
        from: edge.from.to_string(),
        to: edge.to.to_string(),
        exchange: exchange.into(),
        description: plan::edge_text(plan, edge),
    }
}

/// Maps the watermarks for "no watermark yet" and "end of input" to None.
fn hide_sentinel_watermark(watermark_ms: Option<i64>) -> Option<i64> {
    watermark_ms.filter(|ms| !matches!(*ms, i64::MIN | i64::MAX))
}
