//! A job's rows as `efctl tail` and the web UI show them: the recent rows of each table, and the current table of each
//! updating result.

use super::ClusterView;
use crate::insight::rows::SampledRows;
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::plans::{has_operators_at_sites, is_sink};
use crate::meta::JobRecord;
use ef_proto::counters::Counter;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Incarnation, OperatorId};
use ef_proto::plan::{Plan, PlanOperator, ResultOrigin};
use ef_proto::wire::generated::results::{CurrentTable, JobResults, RecentRows, ResultColumn, TableResult};
use std::collections::BTreeSet;

/// Bounds the size of a response.
const TABLES_MAX: usize = 32;
/// A reported part counts as current for a heartbeat interval and this much longer.
const PART_GRACE_MS: u64 = 2_000;

const SITES_NOTICE: &str = "Tables at sites are not shown here, because their rows stay there. Use a site's web UI, \
                            or `efctl tail` with that site's `--coordinator`.";

impl ClusterView<'_> {
    pub(super) fn collect_results(&self, job: &JobRecord, table: &str, now: u64) -> Result<JobResults, Error> {
        let plan = self.load_plan(job)?;
        let operators = select_tables(job, &plan, table)?;

        Ok(JobResults {
            job: job.id.0.clone(),
            state: job.state.name().into(),
            has_ended: job.state.has_ended(),
            tables: operators.into_iter().map(|operator| self.describe_result(job, &plan, operator, now)).collect(),
            notice: if has_operators_at_sites(job) { SITES_NOTICE.into() } else { String::new() },
        })
    }

    fn describe_result(&self, job: &JobRecord, plan: &Plan, operator: &PlanOperator, now: u64) -> TableResult {
        let (table, changelog) = operator.kind.sampled().unwrap_or_default();
        let withheld_columns = plan.list_withheld_columns(operator.id);
        // The last field of a changelog is the kind of change, not a column of the table.
        let fields = &operator.schema.fields[..operator.schema.len() - usize::from(changelog)];
        let columns = fields.iter().enumerate().map(|(index, field)| ResultColumn {
            name: field.name.clone(),
            sql_type: field.ty.to_string(),
            withheld: withheld_columns.contains(&index),
        });

        let recent = self.executions.get(&job.id).map(|execution| list_recent_rows(execution, operator));
        TableResult {
            operator: operator.id.to_string(),
            table: table.into(),
            columns: columns.collect(),
            recent: Some(RecentRows { changelog, ..recent.unwrap_or_default() }),
            current: ResultOrigin::find(plan, operator).map(|origin| self.build_table(job, origin.reporter, now)),
        }
    }

    fn build_table(&self, job: &JobRecord, reporter: &PlanOperator, now: u64) -> CurrentTable {
        let execution = self.executions.get(&job.id);
        let incarnation = execution.and_then(|execution| find_incarnation(execution, reporter.id));
        let lifetime_ms = self.config.heartbeat_interval_ms + PART_GRACE_MS;
        let recent_since_ms = (!job.state.has_ended()).then(|| now.saturating_sub(lifetime_ms));

        let no_sample = SampledRows::default();
        let sample = execution.and_then(|execution| execution.diagnostics.sampled_rows(reporter.id));
        sample.unwrap_or(&no_sample).result.build_table(reporter.parallelism, incarnation, recent_since_ms)
    }
}

/// The operators that `table` names, or all sinks if it is empty. A table that is both read and written means its sink.
pub fn select_tables<'a>(job: &JobRecord, plan: &'a Plan, table: &str) -> Result<Vec<&'a PlanOperator>, Error> {
    let mut names = BTreeSet::new();
    let mut selected = Vec::new();
    for operator in &plan.operators {
        let Some((name, _)) = operator.kind.sampled() else { continue };
        names.insert(name);
        if (table.is_empty() && is_sink(operator)) || name == table || operator.id.to_string() == table {
            selected.push(operator);
        }
    }
    if selected.iter().copied().any(is_sink) {
        selected.retain(|operator| is_sink(operator));
    }

    let (code, problem) = match selected.len() {
        0 if table.is_empty() => (ErrorCode::NotFound, "writes no table here".to_string()),
        0 => (ErrorCode::NotFound, format!("has no table `{table}` here")),
        1..=TABLES_MAX => return Ok(selected),
        _ => (ErrorCode::Invalid, format!("has more than {TABLES_MAX} tables to show")),
    };
    let mut message = format!("job `{}` {problem}", job.name);
    if !names.is_empty() {
        message += &format!("; name one of these tables: {}", Vec::from_iter(names).join(", "));
    }
    if has_operators_at_sites(job) {
        message += &format!(". {SITES_NOTICE}");
    }
    Err(Error::new(code, message))
}

/// The deployment of an operator that is current or, once the job has ended, was its last. None until it has reported.
fn find_incarnation(execution: &JobExecution, operator: OperatorId) -> Option<Incarnation> {
    let loads = execution.metrics.iter_operator_loads(operator);
    loads.filter(|load| execution.is_from_current_attempt(load)).map(|load| load.deployment.incarnation).max()
}

fn list_recent_rows(execution: &JobExecution, operator: &PlanOperator) -> RecentRows {
    let counter = if is_sink(operator) { Counter::RowsIn } else { Counter::RowsOut };
    let total = execution.metrics.iter_operator_loads(operator.id).map(|load| load.counts[counter]).sum();
    let incarnation = find_incarnation(execution, operator.id);
    let recent = execution.diagnostics.sampled_rows(operator.id).map(|sample| sample.list_series(incarnation));
    RecentRows { total, ..recent.unwrap_or_default() }
}
