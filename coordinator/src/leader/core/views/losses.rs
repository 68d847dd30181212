//! Adds up the rows that a job has dropped without a result, here and at its sites, and collects the warnings about
//! its inputs and ML models.
//!
//! A site is a child coordinator, such as a gateway, that runs a part of this coordinator's jobs. A subtask's load is
//! the metrics that its worker last reported.

use super::ClusterView;
use crate::insight::losses::{JobLoss, describe_late_row, is_diagnosed};
use crate::leader::core::job::JobExecution;
use crate::leader::core::job::notices::NOTICE_ROWS_MIN;
use crate::leader::core::outbox::event_kind;
use crate::losses::select_warnings;
use crate::meta::JobRecord;
use ef_proto::checkpoint::LossCounts;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::features::Feature;
use ef_proto::plan::OperatorKind;
use ef_proto::rpc::InputWarning;
use ef_proto::wire::generated::control::Losses;

/// Maximum number of job events about lost rows that are forwarded to the parent coordinator.
const FORWARDED_EVENTS_MAX: usize = 4;

const MODEL_WARNINGS_MAX: usize = 8;

/// The counts of a job's lost rows.
pub(super) struct JobLosses {
    pub total: Losses,
    /// The rows lost at edge sites or dropped from send buffers. None until every subtask and site has reported, because
    /// a lower total would look like a counter reset.
    pub elsewhere: Option<Losses>,
}

/// Where a warning is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WarningAudience {
    ThisCluster,
    /// The warning may be forwarded to another tier.
    Parent,
}

impl ClusterView<'_> {
    pub(super) fn sum_job_losses(&self, job: &JobRecord) -> JobLosses {
        let (total, elsewhere) = self.count_job_losses(job);
        let model_warnings = self.list_model_warnings(job, WarningAudience::Parent);
        let mut losses = Losses { said: list_latest_loss_messages(job), model_warnings, ..Losses::new(&total.counts) };

        // The examples quote rows, and this message goes to the parent.
        let has_examples = !total.first_bad_row.is_empty() || !total.first_bad_field.is_empty();
        if has_examples && !mentions_residency_options(job) {
            losses.first_bad_row = total.first_bad_row;
            losses.first_bad_field = total.first_bad_field;
        }
        JobLosses { total: losses, elsewhere: elsewhere.as_ref().map(Losses::new) }
    }

    /// All that a job has lost, and the counts of [`JobLosses::elsewhere`].
    fn count_job_losses(&self, job: &JobRecord) -> (LossCounts, Option<CounterValues>) {
        let execution = self.executions.get(&job.id);
        let stored = job.totals.as_deref().and_then(|totals| totals.reported.as_deref());
        let reported = execution.map(|execution| &*execution.losses).or(stored);

        let mut total = reported.map(|reported| reported.highest.clone()).unwrap_or_default();
        if let Some(checkpointed) = job.checkpointed_losses() {
            total.raise_to(&checkpointed.total);
        }
        if let Some(totals) = &job.totals {
            total.counts.add(&totals.lost);
        }

        let mut elsewhere = self.sites.sum_losses_at_sites(job);
        if let Some(execution) = execution {
            execution.metrics.add_rows_dropped_from_buffers(&mut elsewhere.counts);
        }

        let have_subtasks_reported =
            execution.is_some_and(|execution| execution.metrics.have_all_subtasks_reported(&execution.plan));
        let awaits_site_reports = self.sites.is_in_reconnect_grace_period()
            && self.sites.list_sites_of_job(job).iter().any(|part| !self.sites.has_reported_jobs(part.site));
        let is_current = have_subtasks_reported && !awaits_site_reports && !job.state.has_ended();
        if !is_current && let Some(reported) = reported {
            elsewhere.raise_to(&reported.elsewhere);
        }

        total.counts.add(&elsewhere.counts);
        total.fill_examples(&elsewhere);
        (total, (is_current || job.state.has_ended()).then_some(elsewhere.counts))
    }

    /// Every kind of loss that a job has had, for its diagnosis.
    pub(super) fn list_diagnosed_losses(&self, job: &JobRecord, now: u64) -> Vec<JobLoss> {
        let (total, _) = self.count_job_losses(job);
        let execution = self.executions.get(&job.id);

        let mut losses = Vec::new();
        for (counter, count) in total.counts.iter().filter(|(counter, _)| is_diagnosed(*counter)) {
            let first = total.example(counter).map(str::to_string);
            let first_since_restart =
                execution.and_then(|execution| describe_first_since_deployment(execution, counter));
            let is_recent = execution.is_some_and(|execution| execution.diagnostics.has_grown_recently(counter, now));
            losses.push(JobLoss { counter, count, is_recent, first, first_since_restart });
        }
        losses
    }

    /// The current problems of a job's learners, such as a version that is held back. Each warning is a line with the
    /// problem and a line with its remedy.
    pub(super) fn list_model_warnings(&self, job: &JobRecord, audience: WarningAudience) -> Vec<String> {
        if !Feature::Learning.is_built() {
            return Vec::new();
        }
        let Some(execution) = self.find_execution_if_active(job) else { return Vec::new() };

        let mut warnings = list_local_model_warnings(job, execution, audience);
        for part in self.sites.list_sites_of_job(job) {
            let Some(losses) = part.report.and_then(|report| report.losses.as_ref()) else { continue };
            warnings.extend(losses.model_warnings.iter().map(|warning| format!("Site `{}`: {warning}", part.site)));
        }

        warnings.truncate(MODEL_WARNINGS_MAX);
        warnings
    }
}

fn describe_first_since_deployment(execution: &JobExecution, counter: Counter) -> Option<String> {
    if counter == Counter::LateRows {
        return execution.metrics.iter_loads().find_map(|load| load.first_late).map(describe_late_row);
    }
    execution.metrics.list_current_losses(&execution.plan).examples().example(counter).map(str::to_string)
}

fn list_local_model_warnings(job: &JobRecord, execution: &JobExecution, audience: WarningAudience) -> Vec<String> {
    let mut warnings = Vec::new();
    for operator in &execution.plan.operators {
        let OperatorKind::Learn(learn) = &operator.kind else { continue };
        let loads = execution.metrics.iter_operator_loads(operator.id);
        for InputWarning { subject, detail, remedy, .. } in loads.flat_map(|load| &load.warnings) {
            // The details may quote rows, which residency options forbid sending to another tier.
            let is_withheld = audience == WarningAudience::Parent && mentions_residency_options(job);
            let detail = if is_withheld { "`efctl why` at the site has the details" } else { detail };
            warnings.push(format!("Model `{}`: {subject}: {detail}.\n{remedy}", learn.model.name));
        }
    }
    warnings
}

/// The lasting problems of the job's inputs, each with its table.
pub(super) fn list_input_warnings(execution: &JobExecution) -> Vec<(&str, &InputWarning)> {
    let mut warnings = Vec::new();
    for operator in &execution.plan.operators {
        let OperatorKind::Source(source) = &operator.kind else { continue };
        let loads: Vec<_> = execution.metrics.iter_operator_loads(operator.id).collect();
        for warning in select_warnings(&loads, NOTICE_ROWS_MIN) {
            warnings.push((source.table.as_str(), warning));
        }
    }
    warnings
}

fn list_latest_loss_messages(job: &JobRecord) -> Vec<String> {
    let events = job.events.iter().filter(|event| event.kind == event_kind::LOSS);
    let older_count = events.clone().count().saturating_sub(FORWARDED_EVENTS_MAX);
    events.skip(older_count).map(|event| event.message.clone()).collect()
}

/// Whether values of the job's rows may have to stay in their tier. Plans do not keep these options.
fn mentions_residency_options(job: &JobRecord) -> bool {
    job.vars.values().chain([&job.sql]).any(|sql| sql.to_ascii_lowercase().contains("residency."))
}
