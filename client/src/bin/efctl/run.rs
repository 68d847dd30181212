//! `efctl run FILE`: plan, run, checkpoint, resume, in this process.

use super::Exit;
use super::explain;
use super::job::JobArgs;
use ef_client::cli::live;
use ef_client::cli::run::Flags;
use ef_client::embedded::{self, Ports};
use ef_client::service;
use std::net::SocketAddr;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    run: Flags,
    /// Answer efctl and other tools here while the job runs, as a coordinator does; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<SocketAddr>,
    /// Serve health, metrics and read-only JSON here (default: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT", requires = "listen")]
    http: Option<SocketAddr>,
    /// Listen on other addresses than this machine's own without TLS: in a network that you trust
    #[arg(long, requires = "listen")]
    insecure: bool,
}

pub fn run(args: Args) -> Result<(), Exit> {
    let (sql, plan) = explain::plan(&args.job)?;
    let (options, labels) = args.run.options(plan)?;
    start_log();
    service::prepare_process();
    let (http, insecure) = (args.http, args.insecure);
    let ports = args.listen.map(|grpc| Ports { grpc, http, insecure });
    let ended = live::shown(!args.run.quiet, |watch| embedded::run_in(options, labels, ports, &sql, watch));
    args.run.finish(ended)
}

/// Warnings of the runtime go to stderr; RUST_LOG says otherwise.
pub fn start_log() {
    let filter = tracing_subscriber::EnvFilter::try_from_default_env().unwrap_or_else(|_| "warn".into());
    // What cannot be written is let go: by default the library says so on standard error, and panics if it cannot.
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Fails only if a log is set up already.
    let _ = log.log_internal_errors(false).try_init();
}
