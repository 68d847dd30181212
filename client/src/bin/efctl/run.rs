//! `efctl run FILE` and `efctl run -e SQL`: plan, run, checkpoint, resume, in this process.

mod output;
mod planning;

use super::Exit;
use super::job::{JobArgs, SqlFile};
use ef_client::cli::live;
use ef_client::cli::run::{Flags, finish, record_failed_start};
use ef_client::embedded::{self, Ended, Ports};
use ef_client::includes::expand_includes;
use ef_client::output::tell;
use ef_client::service;
use ef_logs::LogFlags;
use ef_proto::plan::{IGNORE_UNCLAIMED_STATE, Plan};
use output::{ResultOutput, set_result_format};
use planning::{Answer, PlanRequest};
use std::io::{IsTerminal, stdout};
use std::net::{Ipv4Addr, SocketAddr};
use tracing_subscriber::prelude::*;

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("ports").args(["listen", "http"]).multiple(true)))]
#[command(mut_arg("file", |file| file.required(false).required_unless_present("execute")))]
pub struct RunArgs {
    #[command(flatten)]
    job: JobArgs,
    /// Run this SQL instead of a file; FROM 'readings.csv' reads a file without declaring its columns
    #[arg(short = 'e', long, value_name = "SQL", conflicts_with = "file", allow_hyphen_values = true)]
    execute: Option<String>,
    /// Print the result of the SELECT in this format; over bounded tables, only its final rows (default: table on a
    /// terminal; in a pipe, json with -e, and changelog for a file)
    #[arg(short = 'o', long, value_enum, value_name = "FORMAT")]
    output: Option<ResultOutput>,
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
    let record_failure = |exit: &Exit| record_failed_start(exit, args.run.summary_json.as_deref());
    let (file, plan) = prepare_job(&args).map_err(Exit::Usage).inspect_err(record_failure)?;

    let has_final_answer = plan.has_final_answer();
    let (options, labels) = args.run.options(plan).inspect_err(record_failure)?;
    start_log(args.log);
    service::prepare_process();
    let http = args.http;
    let insecure = args.insecure;
    let grpc = args.listen.or(http.map(|_| SocketAddr::from((Ipv4Addr::LOCALHOST, 0))));
    let ports = grpc.map(|grpc| Ports { grpc, http, insecure });
    let ended = live::shown(!args.run.quiet, |watch| embedded::run_in(options, labels, ports, &file.sql, watch));

    let omits_summary = args.run.quiet || args.execute.is_some() && !ended.as_ref().is_ok_and(has_notices);
    let outcome = finish(ended, args.run.summary_json.as_deref(), omits_summary);
    if has_final_answer && outcome == Err(Exit::Interrupted) {
        tell("the job was stopped; a query writes its final answer only once it has read all of its input");
    }
    outcome
}

fn prepare_job(args: &RunArgs) -> Result<(SqlFile, Plan), String> {
    let file = read_sql(args)?;
    let mut plan = plan_job(args, &file)?;
    set_result_format(&mut plan, args.output, args.execute.is_some())?;
    if args.allow_non_restored_state {
        plan.config.insert(IGNORE_UNCLAIMED_STATE.into(), "true".into());
    }
    Ok((file, plan))
}

fn read_sql(args: &RunArgs) -> Result<SqlFile, String> {
    match &args.execute {
        Some(sql) => Ok(SqlFile { sql: expand_includes(sql, None)?.sql, name: "query".into() }),
        None => args.job.read(),
    }
}

/// A job of an earlier release resumes even if its SQL is now refused.
fn plan_job(args: &RunArgs, file: &SqlFile) -> Result<Plan, String> {
    let job = &args.job;
    let request = PlanRequest {
        file,
        vars: job.vars(),
        parallelism: job.parallelism,
        infers_files: args.execute.is_some(),
        answer: choose_answer(args),
    };

    let may_resume = args.run.state_dir.is_some() && !args.run.fresh || args.run.restore.is_some();
    match request.plan_job() {
        Err(refusal) if may_resume => {
            embedded::plan_for_resumption(&file.sql, &request.vars, &file.name, job.parallelism, &refusal)
                .ok_or(refusal)
        }
        planned => planned,
    }
}

fn choose_answer(args: &RunArgs) -> Answer {
    // The operators of a job with state must not depend on where its output goes.
    let has_state = args.run.state_dir.is_some() || args.run.restore.is_some();
    match args.output {
        Some(ResultOutput::Changelog) => Answer::Changes,
        Some(_) => Answer::Final,
        None if args.execute.is_some() || stdout().is_terminal() && !has_state => Answer::FinalIfPossible,
        None => Answer::Changes,
    }
}

/// Whether the summary reports something about the answer, such as late rows.
fn has_notices(ended: &Ended) -> bool {
    ended.summary.counts.0.iter().any(|(counter, _)| counter.is_told())
}

/// Logs warnings to stderr. `RUST_LOG` overrides the level.
pub fn start_log(log: LogFlags) {
    // Fails only if logging is already initialized.
    let _ = tracing_subscriber::registry().with(log.layer("warn")).try_init();
}
