//! `efctl run FILE`: plan, run, checkpoint, resume, in this process.

use super::Exit;
use super::explain;
use super::job::JobArgs;
use super::live;
use ef_client::embedded::{self, Ended, Ports, Resume, RunOptions};
use ef_client::output::tell;
use ef_client::resources;
use ef_coordinator::flags::Labels;
use ef_worker::config;
use std::net::SocketAddr;
use std::path::PathBuf;

/// For the project's own tests: publish before the checkpoint has completed.
const TEST_COMMIT_EARLY: &str = "EDGEFLOW_TEST_COMMIT_BEFORE_COMPLETION";

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    job: JobArgs,
    /// Keep checkpoints here (a directory or s3://, gs://, az://, abfs://) and resume from the last one
    #[arg(long, value_name = "DIR|URL")]
    state_dir: Option<String>,
    /// Start from this checkpoint instead of the last one
    #[arg(long, value_name = "PATH", conflicts_with = "fresh")]
    restore: Option<String>,
    /// Ignore the checkpoints in the state directory and start empty
    #[arg(long)]
    fresh: bool,
    /// Write what the run did to this file as JSON
    #[arg(long, value_name = "FILE")]
    summary_json: Option<PathBuf>,
    /// Memory for state, as in 256mb or 50% (default: SET 'worker.memory', or half of the machine, 4 GiB at most)
    #[arg(long, value_name = "SIZE")]
    memory: Option<String>,
    /// Where connectors find secrets, one a file (default: EDGEFLOW_SECRETS_DIR); then in variables EDGEFLOW_SECRET_<NAME>
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    #[command(flatten)]
    labels: Labels,
    /// Answer efctl and other tools here while the job runs, as a coordinator does; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<SocketAddr>,
    /// Serve health, metrics and read-only JSON here (default: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT", requires = "listen")]
    http: Option<SocketAddr>,
    /// Listen on other addresses than this machine's own without TLS: in a network that you trust
    #[arg(long, requires = "listen")]
    insecure: bool,
    /// No live line and no summary table
    #[arg(short, long)]
    quiet: bool,
}

pub fn run(args: Args) -> Result<(), Exit> {
    let (sql, plan) = explain::plan(&args.job)?;
    let machine_bytes = resources::machine_memory_bytes();
    let memory_bytes = args.memory.as_deref().map(|text| config::memory_bytes(Some(text), machine_bytes)).transpose();
    let memory_bytes = memory_bytes.map_err(|error| Exit::Usage(error.message))?;
    let labels = args.labels.read().map_err(|error| Exit::Usage(error.message))?;
    let resume = match args.restore {
        Some(path) => Resume::From(path),
        None if args.fresh => Resume::Fresh,
        None => Resume::Last,
    };
    let options = RunOptions {
        plan,
        state_dir: args.state_dir,
        resume,
        memory_bytes,
        secrets_dir: args.secrets_dir,
        commit_early: std::env::var_os(TEST_COMMIT_EARLY).is_some(),
    };
    start_log();
    if let Err(error) = ef_store::raise_descriptors() {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let (http, insecure) = (args.http, args.insecure);
    let ports = args.listen.map(|grpc| Ports { grpc, http, insecure });
    let ended = live::shown(!args.quiet, |watch| embedded::run_in(options, labels, ports, &sql, watch));
    finish(ended, args.summary_json.as_deref(), args.quiet)
}

/// Warnings of the runtime go to stderr; RUST_LOG says otherwise.
pub fn start_log() {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    // What cannot be written is let go: by default the library says so on standard error, and panics if it cannot.
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Fails only if a log is set up already.
    let _ = log.log_internal_errors(false).try_init();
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
