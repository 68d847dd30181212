//! Answers the read-only queries of the web UI and `efctl why`.

use super::ClusterView;
use super::job_lookup::find_operator_by_id;
use crate::failure::JobFailure;
use crate::insight::{failures, sites};
use crate::leader::mailbox::{InsightQuery, InsightResponse};
use crate::meta::{EventDetail, JobRecord};
use ef_proto::error::Error;
use ef_proto::wire::generated::control::{Failures, Fleet, LogLines, TableColumn, TableRows, Trace, Traces};

const LOG_LINES_MAX: usize = 500;

impl<'a> ClusterView<'a> {
    pub fn answer_insight_query(&self, query: &InsightQuery, now: u64) -> Result<InsightResponse, Error> {
        Ok(match query {
            InsightQuery::Overview => InsightResponse::Overview(self.build_overview(now)),
            InsightQuery::Pulse => InsightResponse::Pulse(self.sample_chart_values(now)),
            InsightQuery::Graph { job } => InsightResponse::Graph(self.build_job_graph(self.find_job(job)?, now)?),
            InsightQuery::Subtasks { job, operator } => {
                InsightResponse::Subtasks(self.list_operator_subtasks(self.find_job(job)?, operator, now)?)
            }
            InsightQuery::Rows { job, operator } => {
                InsightResponse::Rows(self.list_sampled_rows(self.find_job(job)?, operator)?)
            }
            InsightQuery::Results { job, table } => {
                InsightResponse::Results(self.collect_results(self.find_job(job)?, table, now)?)
            }
            InsightQuery::Failures { job } => InsightResponse::Failures(self.list_job_failures(self.find_job(job)?)),
            InsightQuery::Logs { job } => {
                let any_worker = "";
                let after_sequence = 0;
                InsightResponse::Logs(LogLines {
                    lines: self.list_log_lines(job, any_worker, after_sequence, LOG_LINES_MAX)?,
                })
            }
            InsightQuery::Traces { job } => {
                InsightResponse::Traces(self.collect_traces([self.find_job(job)?], |_| true))
            }
            InsightQuery::EndedTraces(period) => InsightResponse::Traces(
                self.collect_traces(self.iter_visible_jobs(), |end_ms| period.contains(&end_ms)),
            ),
            InsightQuery::Fleet => {
                let rows =
                    self.list_sites(now).iter().map(|site| sites::build_site_row(site, &site.jobs, now)).collect();
                InsightResponse::Fleet(Fleet { sites: rows })
            }
        })
    }

    fn list_job_failures(&self, job: &JobRecord) -> Failures {
        // Redact the events first, because their messages are then split into causes.
        let mut events = job.events.clone();
        let mut texts = Vec::new();
        for event in &mut events {
            texts.push(&mut event.message);
            if let Some(EventDetail::Failed { failure, .. }) = &mut event.detail {
                let JobFailure { message, detail } = &mut **failure;
                texts.extend([message, &mut detail.error]);
            }
        }

        self.redact_texts(job, texts);
        Failures { failures: failures::list_failures_from_events(&events) }
    }

    /// The timing traces of these jobs' checkpoints and changes.
    fn collect_traces(
        &self,
        jobs: impl IntoIterator<Item = &'a JobRecord>,
        accepts_end_ms: impl Fn(u64) -> bool,
    ) -> Traces {
        let mut traces = Vec::new();
        for job in jobs {
            if let Some(execution) = self.executions.get(&job.id) {
                let first = traces.len();
                let recorded = execution.diagnostics.traces();
                traces.extend(recorded.export_traces(&job.id, &job.name, &execution.plan, &accepts_end_ms));
                self.redact_texts(job, traces[first..].iter_mut().map(|trace: &mut Trace| &mut trace.error));
            }
        }
        Traces { traces }
    }

    fn list_sampled_rows(&self, job: &JobRecord, operator_id: &str) -> Result<TableRows, Error> {
        let plan = self.load_plan(job)?;
        let operator = find_operator_by_id(&plan, operator_id)?;
        let Some((table, is_changelog)) = operator.kind.sampled() else {
            let message =
                format!("operator `{}` has no table; only sources and sinks have rows to show", operator.name);
            return Err(Error::invalid(message));
        };

        // The last field of a changelog is the kind of change, not a column of the table.
        let column_count = operator.schema.len() - usize::from(is_changelog);
        let columns = operator.schema.fields[..column_count]
            .iter()
            .map(|field| TableColumn { name: field.name.clone(), sql_type: field.ty.to_string() })
            .collect();
        let mut response = TableRows {
            operator: operator_id.into(),
            table: table.into(),
            columns,
            changelog: is_changelog,
            ..TableRows::default()
        };

        if let Some(execution) = self.executions.get(&job.id)
            && let Some(sample) = execution.diagnostics.sampled_rows(operator.id)
        {
            response.rows = sample.rows.iter().cloned().collect();
            response.first = sample.first;
            response.skipped = sample.skipped;
        }
        Ok(response)
    }
}
