//! Finds the output that a new job would repeat: that of a running job, of an ended job whose state it ignores, or of a job
//! that has run on after the savepoint that it starts from.

use super::resumption::{explain_why_not_resumable, is_new_job_without_state};
use crate::consent::{ExpectedLoss, LossKind};
use crate::leader::core::views::ClusterView;
use crate::meta::{ClusterMetadata, JobEndpoints, JobRecord, SubmittedJob};
use ef_proto::error::{Error, ErrorCode};

/// Refuses a job if an active one has started from the same savepoint, with the same name and SQL: this is a retry.
pub(super) fn check_not_started_twice(submitted: &SubmittedJob, meta: &ClusterMetadata) -> Result<(), Error> {
    let Some((path, _)) = &submitted.restore else { return Ok(()) };
    let is_same = |job: &&JobRecord| {
        !job.state.has_ended()
            && job.name == submitted.name
            && job.restored_from == *path
            && has_same_sql(job, submitted)
    };
    let Some(job) = meta.list_user_jobs().into_iter().find(is_same) else { return Ok(()) };

    let message = format!(
        "job `{}` has already started from this savepoint with this SQL; to run a second one, give it another --name",
        job.id
    );
    Err(Error::new(ErrorCode::Conflict, message))
}

pub(super) fn list_repeated_output(submitted: &SubmittedJob, view: &ClusterView<'_>) -> Vec<ExpectedLoss> {
    let new_job = NewJob { submitted, endpoints: JobEndpoints::from_plan(&submitted.plan), meta: view.meta };
    let mut jobs = view.meta.list_user_jobs();
    jobs.retain(|job| view.caller.sees(&job.name));

    let doubled = jobs.iter().filter_map(|job| new_job.describe_doubled_output(job));
    let mut losses: Vec<ExpectedLoss> = doubled.map(|text| ExpectedLoss::new(LossKind::DoubledOutput, text)).collect();

    // The user has decided about older jobs when submitting the newest one.
    if is_new_job_without_state(submitted)
        && let Some(job) = jobs.iter().find(|job| new_job.repeats_rows_of(job))
        && job.state.has_ended()
    {
        losses.push(ExpectedLoss::new(LossKind::Rerun, new_job.describe_rerun(job)));
    }
    losses
}

struct NewJob<'a> {
    submitted: &'a SubmittedJob,
    endpoints: JobEndpoints,
    meta: &'a ClusterMetadata,
}

impl NewJob<'_> {
    fn describe_doubled_output(&self, job: &JobRecord) -> Option<String> {
        let JobRecord { id, name, .. } = job;
        let is_active = !job.state.has_ended();

        if is_active && *name == self.submitted.name {
            return Some(format!(
                "job `{id}` is also named `{name}`, so both would run and write their rows. To change its SQL instead, \
                 submit with --replace {id}; for a separate job, choose another --name"
            ));
        }
        if is_active && job.has_output() && has_same_sql(job, self.submitted) {
            return Some(format!("job `{id}` runs the same SQL, so each row would be written twice"));
        }

        let (path, restored) = self.submitted.restore.as_ref()?;
        let owner = self.meta.jobs.values().find(|owner| self.meta.is_state_of(owner, path));
        let shares_history = job.restored_from == *path
            || owner.is_some_and(|owner| owner.id == *id || self.meta.is_state_of(owner, &job.restored_from));
        if !shares_history {
            return None;
        }
        if is_active {
            let text =
                format!("job `{id}` runs on from the same state into the same table, so rows would be written twice");
            return self.endpoints.overlaps(job).then_some(text);
        }

        // A new leader may repeat the last checkpoint of a stopped job, with the same state as its savepoint.
        let is_final_state = self.meta.find_stop_savepoint(job).is_some_and(|savepoint| savepoint.path == *path);
        let has_run_on = !is_final_state && job.latest_checkpoint().is_some_and(|last| last.epoch > restored.epoch);
        let output = self.endpoints.find_shared_appended_output(job).filter(|_| has_run_on)?;
        Some(format!(
            "job `{id}` has run on after this state, so its later rows would be written to table `{output}` again"
        ))
    }

    /// A job that has read all its input is only repeated by the same SQL: other SQL computes other rows from that input.
    fn repeats_rows_of(&self, job: &JobRecord) -> bool {
        let has_written = job.has_output() && (job.has_state() || job.part.is_some() && job.state.has_ended());
        let is_split_namesake = job.part.is_some() && job.name == self.submitted.name;
        let shares_tables = if job.part.is_some() { is_split_namesake } else { self.endpoints.overlaps(job) };

        has_written && (has_same_sql(job, self.submitted) || shares_tables && !job.has_read_all_input())
    }

    fn describe_rerun(&self, job: &JobRecord) -> String {
        let id = &job.id;
        let keeps_sql = true;
        let resumption = match explain_why_not_resumable(job, keeps_sql, self.meta) {
            Some(_) => String::new(),
            None if has_same_sql(job, self.submitted) => {
                format!("To continue that job instead, run `efctl resume {id}`. ")
            }
            None => match self.meta.locate_saved_state(job) {
                Some(location) => format!("To continue that job instead, submit with --from-savepoint {location}. "),
                None => format!("To continue that job instead, run `efctl resume {id}`, and replace its SQL. "),
            },
        };
        format!(
            "the job starts from scratch, and may write the rows of job `{id}` again. {resumption}--fresh accepts this too"
        )
    }
}

fn has_same_sql(job: &JobRecord, submitted: &SubmittedJob) -> bool {
    job.vars == submitted.vars && list_significant_lines(&job.sql).eq(list_significant_lines(&submitted.sql))
}

/// Leaves out comments, and the statement with which `efctl submit --name` names a job.
fn list_significant_lines(sql: &str) -> impl Iterator<Item = &str> {
    let is_name = |line: &str| line.starts_with("SET 'pipeline.name'") && line.matches(';').count() == 1;
    sql.lines()
        .map(str::trim)
        .filter(move |line| !matches!(*line, "" | ";") && !line.starts_with("--") && !is_name(line))
}
