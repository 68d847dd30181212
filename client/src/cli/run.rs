//! The flags of a job that runs in this process, and the summary printed at its end.

use super::exit::Exit;
use crate::embedded::{Ended, Resume, RunOptions};
use crate::output::tell;
use crate::resources;
use crate::service::{TEST_COMMIT_EARLY, is_planted};
use crate::summary::Summary;
use ef_coordinator::flags::LabelFlags;
use ef_proto::plan::Plan;
use ef_worker::config;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
pub struct Flags {
    /// Store checkpoints here (a directory or s3://, gs://, az://, abfs://, hdfs://) and resume from the last one
    #[arg(long, value_name = "DIR|URL")]
    pub state_dir: Option<String>,
    /// Start from this savepoint or checkpoint instead of the last checkpoint
    #[arg(long = "from-savepoint", value_name = "PATH", conflicts_with = "fresh")]
    pub restore: Option<String>,
    /// Ignore the checkpoints in the state directory and start empty
    #[arg(long)]
    pub fresh: bool,
    /// Location of the model registry (default: the state directory)
    #[arg(long, value_name = "DIR|URL")]
    pub registry: Option<String>,
    /// Write a summary of the run to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub summary_json: Option<PathBuf>,
    /// Memory for state, such as 256mb or 50% (default: SET 'worker.memory', or half of the machine's memory, at most 4 GiB)
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Directory with one file per connector secret (default: EDGEFLOW_SECRETS_DIR); the variables
    /// `EDGEFLOW_SECRET_<NAME>` are the fallback
    #[arg(long, value_name = "DIR")]
    pub secrets_dir: Option<PathBuf>,
    #[command(flatten)]
    pub labels: LabelFlags,
    /// Do not show the live status line or the summary table
    #[arg(short, long)]
    pub quiet: bool,
}

impl Flags {
    /// Returns the run options and the labels given on the command line.
    pub fn options(&self, mut plan: Plan) -> Result<(RunOptions, BTreeMap<String, String>), Exit> {
        plan.config.extend(self.registry.clone().map(|registry| (ef_proto::model::REGISTRY.into(), registry)));
        let machine_bytes = resources::machine_memory_bytes();
        let memory_bytes =
            self.memory.as_deref().map(|text| config::memory_bytes(Some(text), machine_bytes)).transpose();
        let memory_bytes = memory_bytes.map_err(|error| Exit::Usage(error.message))?;
        let labels = self.labels.read().map_err(|error| Exit::Usage(error.message))?;
        let resume = match self.restore.clone() {
            Some(path) => Resume::From(path),
            None if self.fresh => Resume::Fresh,
            None => Resume::Last,
        };

        let options = RunOptions {
            plan,
            state_dir: self.state_dir.clone(),
            resume,
            memory_bytes,
            secrets_dir: self.secrets_dir.clone(),
            commit_early: is_planted(TEST_COMMIT_EARLY),
        };
        Ok((options, labels))
    }

    pub fn finish(&self, ended: Result<Ended, String>) -> Result<(), Exit> {
        finish(ended, self.summary_json.as_deref(), self.quiet)
    }
}

/// Writes the summary of a job that did not start, so that scripts do not find the summary of an earlier run.
pub fn record_failed_start(exit: &Exit, summary_json: Option<&Path>) {
    let summary = Summary { status: "failed".into(), error: exit.message().map(String::from), ..Summary::default() };
    if let Err(error) = write_summary(&summary, summary_json) {
        tell(format_args!("warning: {error}"));
    }
}

fn write_summary(summary: &Summary, summary_json: Option<&Path>) -> Result<(), String> {
    let Some(path) = summary_json else { return Ok(()) };
    let json = serde_json::to_vec_pretty(summary).expect("plain numbers and strings");
    std::fs::write(path, json).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

pub fn finish(ended: Result<Ended, String>, summary_json: Option<&Path>, quiet: bool) -> Result<(), Exit> {
    let ended = ended.map_err(Exit::Failed).inspect_err(|exit| record_failed_start(exit, summary_json))?;
    write_summary(&ended.summary, summary_json).map_err(Exit::Failed)?;

    if !quiet {
        tell(&ended.summary);
    }

    match (ended.summary.status.as_str(), ended.summary.error) {
        ("failed", error) => Err(Exit::Failed(error.unwrap_or_else(|| "the job failed".into()))),
        ("stopped", Some(error)) => Err(Exit::Failed(format!("stopped without a last checkpoint: {error}"))),
        ("stopped", None) => Err(Exit::Interrupted),
        _ => Ok(()),
    }
}
