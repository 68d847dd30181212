//! Answers the read-only queries of the web UI and `efctl why`.

use super::LeaderCore;
use super::run::JobExecution;
use crate::insight::{failures, sites};
use crate::leader::mailbox::{InsightQuery, InsightResponse};
use crate::meta::JobRecord;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::SubtaskId;
use ef_proto::plan::{Plan, PlanOperator};
use ef_proto::rpc::{AgentCommand, CoordinatorMessageBody, RowSample};
use ef_proto::wire::generated::control::{Failures, Fleet, LogLines, TableColumn, TableRows, Traces};
use std::collections::BTreeSet;
use std::sync::Arc;

const LOG_LINES: usize = 500;

impl LeaderCore {
    pub(super) fn look(&mut self, look: InsightQuery, now: u64) -> Result<InsightResponse, Error> {
        Ok(match look {
            InsightQuery::Overview => InsightResponse::Overview(self.overview(now)),
            InsightQuery::Pulse => InsightResponse::Pulse(self.pulse(now)),
            InsightQuery::Graph { job } => InsightResponse::Graph(self.graph(self.job(&job)?, now)?),
            InsightQuery::Subtasks { job, operator } => {
                InsightResponse::Subtasks(self.show_subtasks(self.job(&job)?, &operator, now)?)
            }
            InsightQuery::Rows { job, operator } => InsightResponse::Rows(self.table_rows(&job, &operator, now)?),
            InsightQuery::Failures { job } => {
                InsightResponse::Failures(Failures { failures: failures::failures(&self.job(&job)?.events) })
            }
            InsightQuery::Logs { job } => InsightResponse::Logs(LogLines { lines: self.logs(&job, "", 0, LOG_LINES)? }),
            InsightQuery::Traces { job } => {
                InsightResponse::Traces(self.traces(std::iter::once(self.job(&job)?), |_| true))
            }
            InsightQuery::EndedTraces(within) => {
                InsightResponse::Traces(self.traces(self.listed_jobs(), |end_ms| within.contains(&end_ms)))
            }
            InsightQuery::Fleet => {
                let all = self.list_sites(now).sites;
                InsightResponse::Fleet(Fleet {
                    sites: all.iter().map(|site| sites::row(site, &site.jobs, now)).collect(),
                })
            }
        })
    }

    /// Returns a job's plan, even if the job ended under an earlier leader.
    pub(super) fn plan_of(&self, job: &JobRecord) -> Result<Arc<Plan>, Error> {
        self.runs.get(&job.id).map_or_else(|| Plan::decode(&job.plan).map(Arc::new), |run| Ok(run.plan.clone()))
    }

    fn traces<'a>(&self, jobs: impl Iterator<Item = &'a JobRecord>, wanted: impl Fn(u64) -> bool) -> Traces {
        let of = |job: &JobRecord| {
            self.runs.get(&job.id).map(|run| run.observed.traces.show(&job.id, &job.name, &run.plan, &wanted))
        };
        Traces { traces: jobs.filter_map(of).flatten().collect() }
    }

    fn table_rows(&mut self, job: &str, operator: &str, now: u64) -> Result<TableRows, Error> {
        let job = self.job(job)?;
        let plan = self.plan_of(job)?;
        let op = operator_of(&plan, operator)?;
        let without =
            || Error::invalid(format!("operator `{}` has no table; only sources and sinks have rows to show", op.name));
        let (table, changelog) = op.kind.sampled().ok_or_else(without)?;
        let columns = op.schema.fields[..op.schema.len() - usize::from(changelog)].iter();

        let mut shown = TableRows {
            operator: operator.into(),
            table: table.into(),
            columns: columns
                .map(|field| TableColumn { name: field.name.clone(), sql_type: field.ty.to_string() })
                .collect(),
            changelog,
            ..TableRows::default()
        };

        let id = job.id.clone();
        let Some(JobExecution { observed, loads, .. }) = self.runs.get_mut(&id) else { return Ok(shown) };
        let regions = &self.meta.jobs[&id].regions;
        let rows = observed.rows.entry(op.id).or_default();
        (shown.rows, shown.first, shown.skipped) = (rows.rows.iter().cloned().collect(), rows.first, rows.skipped);

        // Workers sample rows for the web UI only for a limited time after a request. Renew that request well before it
        // expires, but not on every query.
        if now < rows.asked_ms + self.config.heartbeat_interval_ms * u64::from(RowSample::HEARTBEATS) / 4 {
            return Ok(shown);
        }

        let root = plan.tasks().of(op.id).map_or(op.id, |task| task.root);
        let sampling = loads.values().filter(|load| load.subtask.operator == op.id && load.sample.is_some());
        let place = |load: &ef_proto::rpc::SubtaskLoad| {
            let task = SubtaskId { operator: root, index: load.subtask.index };
            Some((regions.get(&load.deployment.region)?.tasks.get(&task)?.clone(), load.deployment.clone()))
        };
        let places: BTreeSet<_> = sampling.filter_map(place).collect();
        rows.asked_ms = if places.is_empty() { 0 } else { now };

        let command = AgentCommand::Sample { operator: op.id, rows: RowSample::ROWS.div_ceil(op.parallelism.max(1)) };
        for (worker, deployment) in places {
            self.send(&worker, CoordinatorMessageBody::Command { deployment, command: command.clone() });
        }
        Ok(shown)
    }
}

pub fn operator_of<'a>(plan: &'a Plan, id: &str) -> Result<&'a PlanOperator, Error> {
    let found = plan.operators.iter().find(|op| op.id.to_string() == id);
    found.ok_or_else(|| {
        Error::new(ErrorCode::NotFound, format!("job `{}` has no operator with the id `{id}`", plan.name))
    })
}
