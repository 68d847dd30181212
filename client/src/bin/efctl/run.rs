//! `efctl run FILE`: plan, run, checkpoint, resume, in this process.

use super::Exit;
use super::job::JobArgs;
use ef_client::cli::live;
use ef_client::cli::run::Flags;
use ef_client::embedded::{self, Ports};
use ef_client::output::tell;
use ef_client::service;
use ef_logs::LogFlags;
use ef_proto::plan::{IGNORE_UNCLAIMED_STATE, Plan};
use std::net::{Ipv4Addr, SocketAddr};
use tracing_subscriber::prelude::*;

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("ports").args(["listen", "http"]).multiple(true)))]
pub struct RunArgs {
    #[command(flatten)]
    job: JobArgs,
    #[command(flatten)]
    run: Flags,
    /// Resume even if the changed SQL loses some of the saved state
    #[arg(long)]
    allow_non_restored_state: bool,
    /// Serve the coordinator API for efctl and other tools here while the job runs; port 0 picks a free port
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<SocketAddr>,
    /// Serve the web UI, the HTTP API and metrics here (with --listen: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<SocketAddr>,
    /// Allow listening on non-loopback addresses without TLS; use only in a trusted network
    #[arg(long, requires = "ports")]
    insecure: bool,
    #[command(flatten)]
    log: LogFlags,
}

pub fn run(args: RunArgs) -> Result<(), Exit> {
    let (sql, mut plan) = plan_job(&args)?;
    if args.allow_non_restored_state {
        plan.config.insert(IGNORE_UNCLAIMED_STATE.into(), "true".into());
    }

    let (options, labels) = args.run.options(plan)?;
    start_log(args.log);
    service::prepare_process();
    let http = args.http;
    let insecure = args.insecure;
    let grpc = args.listen.or(http.map(|_| SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
    let ports = grpc.map(|grpc| Ports { grpc, http, insecure });
    let ended = live::shown(!args.run.quiet, |watch| embedded::run_in(options, labels, ports, &sql, watch));
    args.run.finish(ended)
}

/// A job of an earlier release resumes even if its SQL is now refused.
fn plan_job(args: &RunArgs) -> Result<(String, Plan), Exit> {
    let job = &args.job;
    let file = job.read().map_err(Exit::Usage)?;
    let may_resume = args.run.state_dir.is_some() && !args.run.fresh || args.run.restore.is_some();

    let plan = match embedded::plan_with_models(&file.sql, &job.vars(), &file.name, job.parallelism) {
        Ok((plan, files)) => {
            files.notices.iter().for_each(tell);
            plan
        }
        Err(refusal) if may_resume => {
            embedded::plan_for_resumption(&file.sql, &job.vars(), &file.name, job.parallelism, &refusal)
                .ok_or(Exit::Usage(refusal))?
        }
        Err(refusal) => return Err(Exit::Usage(refusal)),
    };
    Ok((file.sql, plan))
}

/// Logs warnings to stderr. `RUST_LOG` overrides the level.
pub fn start_log(log: LogFlags) {
    // Fails only if logging is already initialized.
    let _ = tracing_subscriber::registry().with(log.layer("warn")).try_init();
}
