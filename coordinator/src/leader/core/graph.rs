//! One job as the web UI shows it: its diagnosed problems, its graph with the load of each task, and the subtasks of an operator.

use super::insight_queries::operator_of;
use super::run::JobExecution;
use super::{LeaderCore, tasks};
use crate::insight::bottleneck::{JobLoad, TaskLoad};
use crate::insight::finding::FindingSubject;
use crate::insight::subtask_rates::{RecentRates, SubtaskRates, rounded};
use crate::insight::{job, sites};
use crate::meta::{JobRecord, JobState};
use ef_proto::counters::Counter;
use ef_proto::error::Error;
use ef_proto::ids::SubtaskId;
use ef_proto::plan::{self, ExchangeStrategy, Plan, PlanOperator, PlanTask};
use ef_proto::wire::generated::control::*;
use std::collections::{BTreeMap, BTreeSet};

/// `efctl why` warns that a job loses rows until this long after its count of lost rows last grew.
const LOSS_MS: u64 = 300_000;

/// Maximum number of edge site problems listed in a job's diagnosis. Also limits the list of workers that cannot run a
/// pending job.
const SITE_FINDINGS_MAX: usize = 5;

/// A site that was restored is reported for this long.
const RESTORED_MS: u64 = 24 * 3_600_000;
const REFUSALS_MAX: usize = 100;

/// Maps the sentinel watermarks for "no watermark yet" and "end of input" to None.
fn watermark(watermark_ms: Option<i64>) -> Option<i64> {
    watermark_ms.filter(|ms| !matches!(*ms, i64::MIN | i64::MAX))
}

impl LeaderCore {
    /// The current rates of a running job's subtasks, for those whose workers have reported recently.
    pub(super) fn paces<'a>(&self, job: &JobRecord, run: &'a JobExecution, now: u64) -> RecentRates<'a> {
        let runs = matches!(job.state, JobState::Running | JobState::Stopping);
        run.observed.paces.since(if runs { now.saturating_sub(self.config.heartbeat_timeout_ms) } else { u64::MAX })
    }

    pub(super) fn findings(
        &self,
        job: &JobRecord,
        loads: Option<&JobLoad<'_>>,
        sites: Vec<Finding>,
        now: u64,
    ) -> Vec<Finding> {
        let run = self.runs.get(&job.id);
        let (reason, waits) = self.reason(job, run);
        let mut losses = Vec::new();
        let mut slow_clocks = Vec::new();
        if let Some(run) = run.filter(|_| !job.state.has_ended()) {
            slow_clocks.extend(run.slow_clocks().into_iter().take(SITE_FINDINGS_MAX));
            for (counter, _) in run.observed.lost_at_ms.iter().filter(|(_, at_ms)| now < *at_ms + LOSS_MS) {
                let first = run.loads.values().find_map(|load| load.first_bad.as_deref());
                let is_bad = matches!(counter, Counter::BadRows | Counter::FailedFields);
                losses.push((*counter, self.losses_of(job, Some(run)).0.counts()[*counter], first.filter(|_| is_bad)));
            }
        }
        let notices = run
            .iter()
            .filter(|_| !job.state.has_ended())
            .flat_map(|run| run.loads.values())
            .flat_map(|load| &load.absent);
        let recent = notices.filter(|it| it.rewind.is_some() && now.abs_diff(it.since_ms.unsigned_abs()) < RESTORED_MS);
        let restored_sites: BTreeSet<&str> = recent.map(|notice| notice.site.as_str()).collect();

        let last = job.newest().filter(|_| job.state == JobState::Failed);
        job::findings(job::JobDiagnosisInput {
            job: FindingSubject { about: "job", id: &job.id.0, name: &job.name },
            state: job.state,
            reason: if reason.is_empty() { &job.cause } else { &reason },
            waits,
            cause: self.reason_kind(job, run),
            is_changing: job.pending.is_some(),
            checkpoint: last.map(|record| job.checkpoint_path(record.epoch)),
            loads,
            losses,
            input_warnings: run
                .filter(|_| !job.state.has_ended())
                .map(|run| run.list_input_warnings())
                .unwrap_or_default(),
            model_warnings: self.list_model_warnings(job, || true),
            slow_clocks,
            restored_sites: restored_sites.into_iter().take(SITE_FINDINGS_MAX).collect(),
            sites,
            autoscale: self.autoscale_finding(job),
            plan: run.filter(|_| !job.state.has_ended()).map(|run| &*run.plan),
        })
    }

    pub(super) fn graph(&self, job: &JobRecord, now: u64) -> Result<JobGraph, Error> {
        let plan = self.plan_of(job)?;
        let run = self.runs.get(&job.id);
        let tasks = plan.tasks();
        let paces = run.map(|run| self.paces(job, run, now));
        let loads = paces.map(|paces| JobLoad::new(&plan, &tasks, paces));
        let (sites, at_sites) = self.job_sites(job, now);

        let mut graph = JobGraph {
            job: job.id.0.clone(),
            findings: self.findings(job, loads.as_ref(), at_sites, now),
            edges: plan.edges.iter().map(|edge| show_edge(&plan, edge)).collect(),
            sites,
            refusals: self.refusals(job, &tasks.tasks),
            checkpoint_interval_ms: run.and_then(|run| run.config.interval_ms),
            max_parallelism: plan.max_parallelism.into(),
            ..JobGraph::default()
        };

        let mut shares = BTreeMap::new();
        for task in &tasks.tasks {
            let load = loads.iter().flat_map(|loads| &loads.loads).find(|load| load.task.root == task.root);
            shares.extend(load.zip(paces).into_iter().flat_map(|(load, paces)| load.shares(&plan, paces)));
            graph.tasks.push(GraphTask {
                id: task.root.to_string(),
                operators: task.operators.iter().map(ToString::to_string).collect(),
                parallelism: task.parallelism,
                time: load.map(|load| load.pace.time()),
                subtask: load.map_or(0, |load| load.index),
                skew: load.and_then(TaskLoad::skew).map(rounded),
            });
        }

        let busy_ms = |op: &PlanOperator| shares.get(&op.id).map(|share| (share.min(1.0) * 1000.0).round() as u32);
        graph.operators = plan.operators.iter().map(|op| show_operator(&plan, op, run, paces, busy_ms(op))).collect();
        Ok(graph)
    }

    /// Returns a job's sites, each with its backlog of unsent rows, and the most severe problems diagnosed at those sites.
    fn job_sites(&self, job: &JobRecord, now: u64) -> (Vec<SiteRow>, Vec<Finding>) {
        let mut rows = Vec::new();
        let mut findings = Vec::new();
        let Some(part) = job.part.as_ref().filter(|_| !job.state.has_ended()) else { return (rows, findings) };
        for site in self.list_sites(now).sites {
            if let Some(own) = site.jobs.iter().find(|at_site| at_site.job == part.job.0).map(std::slice::from_ref) {
                rows.push(sites::row(&site, own, now));
                findings.extend(sites::finding(&site, own, now));
            }
        }
        crate::insight::finding::sort(&mut findings);
        findings.truncate(SITE_FINDINGS_MAX);
        (rows, findings)
    }

    /// For a pending job, the reason why each worker cannot run it.
    fn refusals(&self, job: &JobRecord, tasks: &[PlanTask]) -> BTreeMap<String, String> {
        if job.state != JobState::Pending || job.is_held() {
            return BTreeMap::new();
        }

        let placed = self.placed();
        let known = self.workers.known.iter().take(REFUSALS_MAX).map(|(id, worker)| {
            let hello = &worker.hello;
            let free = hello.slots.saturating_sub(placed.get(id).map_or(0, |(slots, _)| *slots));
            let matches = tasks.iter().any(|task| task.constraint.matches(hello.tier, &hello.site, &hello.labels));
            let reason = match worker.session {
                None => "is not connected".into(),
                Some(_) if !matches => {
                    format!("is in tier {}, and no table of the job matches its location", hello.tier)
                }
                Some(_) if self.meta.cordoned.contains(id) => "is cordoned".into(),
                Some(_) => format!("has {free} of {} slots free; all workers together have too few", hello.slots),
            };
            (id.0.clone(), reason)
        });
        known.collect()
    }

    pub(super) fn show_subtasks(&self, job: &JobRecord, operator: &str, now: u64) -> Result<Subtasks, Error> {
        let plan = self.plan_of(job)?;
        let run = self.runs.get(&job.id);
        let op = operator_of(&plan, operator)?;
        let tasks = plan.tasks();
        let paces = run.map(|run| self.paces(job, run, now));
        let task = tasks.of(op.id);
        let root = task.map_or(op.id, |task| task.root);
        let region = task.and_then(|task| job.regions.get(&task.region));

        let row = |index: u32| {
            let load = run.and_then(|run| run.loads.get(&SubtaskId { operator: op.id, index }));
            let count = |counter| load.map_or(0, |load| load.counts[counter]);
            let pace = paces.and_then(|paces| paces.get(op.id, index));
            let worker = region.and_then(|region| region.tasks.get(&SubtaskId { operator: root, index }));

            SubtaskRow {
                index,
                worker: worker.map(|worker| worker.0.clone()).unwrap_or_default(),
                rows_in: count(Counter::RowsIn),
                rows_out: count(Counter::RowsOut),
                rows_in_per_second: pace.map(|pace| rounded(pace.rows_in)),
                rows_out_per_second: pace.map(|pace| rounded(pace.rows_out)),
                time: paces.and_then(|paces| paces.get(root, index)).map(|pace| pace.time()),
                watermark_ms: watermark(load.and_then(|load| load.watermark_ms)),
                memory_bytes: count(Counter::MemoryBytes),
            }
        };
        Ok(Subtasks { subtasks: (0..op.parallelism).map(row).collect() })
    }
}

fn show_operator(
    plan: &Plan,
    op: &PlanOperator,
    run: Option<&JobExecution>,
    paces: Option<RecentRates<'_>>,
    busy_ms: Option<u32>,
) -> GraphOperator {
    let rate = |rate: fn(&SubtaskRates) -> f64| paces?.sum(op.id, rate).map(rounded);
    let loads = run.into_iter().flat_map(|run| run.loads_of(Some(op.id)));
    GraphOperator {
        id: op.id.to_string(),
        name: op.name.clone(),
        kind: op.kind.name().into(),
        description: plan::describe(plan, op),
        table: op.kind.sampled().map_or("", |(table, _)| table).into(),
        rows_in_per_second: rate(|pace| pace.rows_in),
        rows_out_per_second: rate(|pace| pace.rows_out),
        busy_ms,
        watermark_ms: watermark(loads.filter_map(|load| load.watermark_ms).min()),
        counters: run.map(|run| run.counted(Some(op.id))).unwrap_or_default().into(),
        state_bytes: run.and_then(|run| run.manifest.as_ref()).map_or(0, |last| tasks::state_bytes(last, op.id)),
    }
}

fn show_edge(plan: &Plan, edge: &plan::PlanEdge) -> GraphEdge {
    let exchange = match edge.exchange {
        ExchangeStrategy::Forward => "forward",
        ExchangeStrategy::Hash(_) => "hash",
        ExchangeStrategy::Rebalance => "rebalance",
        ExchangeStrategy::Gather => "gather",
        ExchangeStrategy::Broadcast => "broadcast",
    };
    let from = edge.from.to_string();
    let to = edge.to.to_string();
    GraphEdge { from, to, exchange: exchange.into(), description: plan::edge_text(plan, edge) }
}
