//! Plans the SQL of `efctl run`: declares the files that a query names, and chooses between changes and final rows.

use crate::job::SqlFile;
use ef_client::embedded::{Files, plan_with_options};
use ef_client::includes::locate_message;
use ef_client::output::tell;
use ef_coordinator::planner::PlanOptions;
use ef_proto::job_config::find_recovery_path;
use ef_proto::plan::{OperatorKind, Plan};
use ef_worker::sample::infer_file_table;
use std::collections::BTreeMap;
use std::path::Path;

/// What a SELECT over bounded tables prints.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    Changes,
    /// The changes are the fallback, because the user has asked for neither.
    FinalIfPossible,
    Final,
}

pub struct PlanRequest<'a> {
    pub file: &'a SqlFile,
    pub vars: BTreeMap<String, String>,
    pub parallelism: Option<u32>,
    pub infers_files: bool,
    pub answer: Answer,
}

impl PlanRequest<'_> {
    /// Returns the plan, and prints the planner's notices.
    pub fn plan_job(&self) -> Result<Plan, String> {
        let mut options = PlanOptions {
            name: self.file.name.clone(),
            parallelism: self.parallelism,
            wants_final_answer: self.answer == Answer::Final,
            ..PlanOptions::default()
        };
        let (plan, files) = self.plan_with_file_tables(&mut options)?;
        files.notices.iter().for_each(tell);

        if self.answer != Answer::FinalIfPossible || may_retract_unseen_rows(&plan) {
            return Ok(plan);
        }
        options.wants_final_answer = true;
        Ok(plan_with_options(&self.file.sql, &self.vars, &options).map_or(plan, |(with_answer, _)| with_answer))
    }

    /// Only the planner knows which names are undeclared tables, so each attempt finds one more file.
    fn plan_with_file_tables(&self, options: &mut PlanOptions) -> Result<(Plan, Files), String> {
        loop {
            let error = match plan_with_options(&self.file.sql, &self.vars, options) {
                Ok(planned) => return Ok(planned),
                Err(error) => error,
            };

            match error.missing_table.as_deref() {
                Some(path) if self.infers_files && is_path(path) && !options.file_tables.contains_key(path) => {
                    options.file_tables.insert(path.into(), declare_file(path)?);
                }
                _ => return Err(locate_message(&self.file.sql, &error.to_string())),
            }
        }
    }
}

fn is_path(name: &str) -> bool {
    name.contains(['.', '/', '*']) || Path::new(name).exists()
}

fn declare_file(path: &str) -> Result<String, String> {
    let table = infer_file_table(path, path).map_err(|error| error.message)?;
    for note in &table.notes {
        tell(format_args!("{path}: {}", note.replace(char::is_control, " ")));
    }
    Ok(table.format_line())
}

/// A savepoint or a changelog may begin after the insertion of a row that it updates.
fn may_retract_unseen_rows(plan: &Plan) -> bool {
    let mut kinds = plan.operators.iter().map(|operator| &operator.kind);
    find_recovery_path(&plan.config).is_some()
        || kinds.any(|kind| matches!(kind, OperatorKind::Source(source) if source.is_changelog()))
}
