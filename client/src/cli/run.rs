//! The flags of a job that runs in this process, and what is said at its end.

use super::exit::Exit;
use crate::embedded::{Ended, Resume, RunOptions};
use crate::output::tell;
use crate::resources;
use crate::service::TEST_COMMIT_EARLY;
use ef_coordinator::flags::Labels;
use ef_proto::plan::Plan;
use ef_worker::config;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Flags {
    /// Keep checkpoints here (a directory or s3://, gs://, az://, abfs://) and resume from the last one
    #[arg(long, value_name = "DIR|URL")]
    pub state_dir: Option<String>,
    /// Start from this checkpoint instead of the last one
    #[arg(long, value_name = "PATH", conflicts_with = "fresh")]
    pub restore: Option<String>,
    /// Ignore the checkpoints in the state directory and start empty
    #[arg(long)]
    pub fresh: bool,
    /// The registry of models (default: the state directory)
    #[arg(long, value_name = "DIR|URL")]
    pub registry: Option<String>,
    /// Write what the run did to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub summary_json: Option<PathBuf>,
    /// Memory for state, as in 256mb or 50% (default: SET 'worker.memory', or half of the machine, 4 GiB at most)
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<String>,
    /// Where connectors find secrets, one a file (default: EDGEFLOW_SECRETS_DIR); then in variables EDGEFLOW_SECRET_<NAME>
    #[arg(long, value_name = "DIR")]
    pub secrets_dir: Option<PathBuf>,
    #[command(flatten)]
    pub labels: Labels,
    /// No live line and no summary table
    #[arg(short, long)]
    pub quiet: bool,
}

impl Flags {
    /// The options of the run, and the labels of its place.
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
            commit_early: std::env::var_os(TEST_COMMIT_EARLY).is_some(),
        };
        Ok((options, labels))
    }

    pub fn finish(&self, ended: Result<Ended, String>) -> Result<(), Exit> {
        finish(ended, self.summary_json.as_deref(), self.quiet)
    }
}

pub fn finish(ended: Result<Ended, String>, summary_json: Option<&std::path::Path>, quiet: bool) -> Result<(), Exit> {
    let ended = ended.map_err(Exit::Failed)?;
    if let Some(path) = summary_json {
        let json = serde_json::to_vec_pretty(&ended.summary).expect("plain numbers and strings");
        std::fs::write(path, json)
            .map_err(|error| Exit::Failed(format!("cannot write {}: {error}", path.display())))?;
    }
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
