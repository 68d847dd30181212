//! The job embedded in a device's standalone binary, and how it overrides the parent's job of the same name.
//!
//! The later change wins. A device starts with the parent's SQL. A binary whose SQL differs from the previous binary's
//! replaces it, until the parent sends a new revision. Variable values that the binary is started with apply to every
//! revision.

use super::reconciler::{DesiredJobs, DesiredRevision};
use crate::planner::identify_whole_sql;
use ef_proto::error::Error;
use ef_proto::keys::hash_bytes;
use ef_proto::wire::generated::control::SubmitRequest;
use ef_tls::write_private;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

const SEEN: &str = "program.json";

/// The SQL job compiled into an edge device's standalone binary, with the variable values that the binary was started with.
#[derive(Clone, Debug, Default)]
pub struct DeviceEmbeddedJob {
    /// The job's name, SQL, models and fixed variables, and whether it may drop state.
    pub job: SubmitRequest,
    /// Default values for the SQL variables that the parent coordinator's version of the job does not set.
    pub defaults: BTreeMap<String, String>,
    /// The values of the SQL variables that the binary was started with, formatted as they appear in SQL.
    pub values: BTreeMap<String, String>,
}

/// Hashes of a standalone binary's embedded job and of its variable values, as of the previous start, for detecting changes.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct LastStartHashes {
    job: u64,
    values: u64,
}

fn hash(value: &impl Serialize) -> u64 {
    hash_bytes(&serde_json::to_vec(value).expect("plain data always serializes"))
}

/// The parent sends only the device's part of a job's SQL, whereas the binary has all of it.
fn text_hash(request: &SubmitRequest) -> u64 {
    hash_bytes(identify_whole_sql(&request.sql).as_bytes())
}

impl DeviceEmbeddedJob {
    pub(super) fn give_values(&self, request: &mut SubmitRequest) {
        if request.name == self.job.name {
            request.vars.extend(self.values.clone());
        }
    }

    /// Detects whether the job built into this device's binary has changed since the last start. If so, updates the
    /// stored job list through `change_wanted` before recording this start, so that a crash in between just repeats the
    /// update.
    pub(super) fn settle(
        &self,
        directory: &Path,
        change_wanted: impl FnOnce(&dyn Fn(&mut DesiredJobs)) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let path = directory.join(SEEN);
        let before: Option<LastStartHashes> =
            std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let now = self.seen();
        match before {
            Some(before) if before == now => return Ok(()),
            Some(before) => change_wanted(&|wanted| self.change(before, wanted))?,
            None => {}
        }
        write_private(&path, &serde_json::to_string(&now).expect("plain data always serializes"))
    }

    fn seen(&self) -> LastStartHashes {
        LastStartHashes { job: hash(&self.job), values: hash(&self.values) }
    }

    /// Updates the device's stored job list after its built-in SQL or variables have changed, so that the job is submitted again.
    fn change(&self, before: LastStartHashes, wanted: &mut DesiredJobs) {
        for text in wanted.jobs.values_mut().filter(|text| text.request.name == self.job.name) {
            if before.job != self.seen().job {
                self.replace(text);
            }
            text.before = text.runs();
            text.here.clear();
        }
    }

    fn replace(&self, text: &mut DesiredRevision) {
        let request = &mut text.request;
        let above = text.replaced.unwrap_or_else(|| text_hash(request));
        let has_other_inputs = request.models.iter().any(|(path, model)| self.job.models.get(path) != Some(model))
            || request.vars.iter().any(|(name, value)| self.job.vars.get(name).is_some_and(|fixed| fixed != value));
        let was_from_parent = text.replaced.is_none();
        request.sql.clone_from(&self.job.sql);
        request.models.clone_from(&self.job.models);
        request.allow_non_restored_state = self.job.allow_non_restored_state;
        request.vars.extend(self.job.vars.clone());
        for (name, value) in &self.defaults {
            request.vars.entry(name.clone()).or_insert_with(|| value.clone());
        }
        text.replaced = (text_hash(request) != above || (was_from_parent && has_other_inputs)).then_some(above);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(sql: &str, url: &str) -> DeviceEmbeddedJob {
        let job = SubmitRequest { name: "pumps".into(), sql: sql.into(), ..SubmitRequest::default() };
        DeviceEmbeddedJob { job, values: [("url".into(), url.into())].into(), ..DeviceEmbeddedJob::default() }
    }

    fn running(name: &str) -> DesiredRevision {
        let request = SubmitRequest { name: name.into(), sql: "above".into(), ..SubmitRequest::default() };
        DesiredRevision { revision: 3, request, here: "j".into(), ..DesiredRevision::default() }
    }

    /// Starts a test device with each of the embedded jobs in turn, and returns its stored entry for the job `pumps`.
    /// The fake leader accepts all SQL.
    fn after(programs: &[DeviceEmbeddedJob]) -> DesiredRevision {
        let directory = tempfile::tempdir().expect("a directory");
        let jobs = [("a".into(), running("pumps")), ("b".into(), running("other"))].into();
        let mut wanted = DesiredJobs { jobs, ..DesiredJobs::default() };
        for program in programs {
            wanted.jobs.values_mut().for_each(|text| text.here = "j".into());
            let change_wanted = |change: &dyn Fn(&mut DesiredJobs)| {
                change(&mut wanted);
                Ok(())
            };
            program.settle(directory.path(), change_wanted).expect("writable");
        }
        assert_eq!(wanted.jobs["b"], running("other"));
        wanted.jobs["a"].clone()
    }

    #[test]
    fn first_binary_and_an_unchanged_one_change_nothing() {
        assert_eq!(after(&[program("one", "x"), program("one", "x")]), running("pumps"));
    }

    #[test]
    fn changed_values_resubmit_the_sql_of_the_parent() {
        let text = after(&[program("one", "x"), program("one", "y")]);
        assert_eq!(text, DesiredRevision { here: String::new(), before: 3, ..running("pumps") });
    }

    #[test]
    fn new_binary_overrides_the_sql_while_it_differs_from_the_parent() {
        let text = after(&[program("one", "x"), program("two", "x")]);
        assert_eq!((text.request.sql.as_str(), text.here.as_str(), text.replaced.is_some()), ("two", "", true));
        let text = after(&[program("one", "x"), program("two", "x"), program("above", "x")]);
        assert_eq!((text.request.sql.as_str(), text.replaced), ("above", None));
    }
}
