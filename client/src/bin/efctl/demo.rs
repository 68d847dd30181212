//! `efctl demo`: runs a job on simulated pumps with injected faults (cleaning, 5 s windows, a tree model, alerts), then
//! reports how many of the faults were detected. A terminal gets a guided tour; a pipe gets the alerts as JSON.

mod job;
mod tour;
mod verdicts;

use super::exit::{self, Exit};
use super::run::start_log;
use ef_client::cli::live;
use ef_client::cli::run::finish;
use ef_client::embedded::{self, Resume, RunOptions};
use ef_client::output::tell;
use job::{DemoJob, SQL};
use std::io::IsTerminal;

#[derive(clap::Args)]
pub struct DemoArgs {
    /// Number of readings to simulate
    #[arg(long, default_value_t = 400_000)]
    rows: u64,
    /// Readings per second; 0 for as fast as possible
    #[arg(long, default_value_t = 20_000)]
    rows_per_second: u64,
    /// Parallel subtasks of each operator
    #[arg(short, long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    parallelism: u32,
    /// Explain the job, kill and resume it, and show its alarms as a table (the default on a terminal)
    #[arg(long)]
    tour: bool,
    /// Print the job's SQL and exit
    #[arg(long)]
    print_sql: bool,
    /// Print the job's operator graph and exit
    #[arg(long)]
    explain: bool,
}

pub fn run(args: DemoArgs) -> Result<(), Exit> {
    if args.print_sql {
        print!("{SQL}");
        return Ok(());
    }

    let folder = tempfile::Builder::new().prefix("efctl-demo-").tempdir();
    let folder = folder.map_err(|error| Exit::Failed(format!("cannot create a temporary directory: {error}")))?;
    let job = DemoJob::create(folder.path(), args.rows, args.parallelism)?;
    let variables = job.list_variables("verdicts", args.rows_per_second);
    let plan = embedded::plan(SQL, &variables, "demo", Some(args.parallelism)).map_err(Exit::Usage)?;
    if args.explain {
        return exit::print(&format!("{}\n", ef_proto::plan::text(&plan).trim_end()));
    }
    if args.tour || std::io::stdout().is_terminal() {
        return super::block_on(tour::run(&job, args.rows_per_second));
    }

    tell(format_args!("{} readings of simulated pumps; alerts as the model raises them:", args.rows));
    start_log(ef_logs::LogFlags::default());
    let options = RunOptions {
        plan,
        state_dir: None,
        resume: Resume::Fresh,
        memory_bytes: None,
        secrets_dir: None,
        commit_early: false,
    };
    finish(live::shown(true, |watch| embedded::run(options, watch)), None, false)?;
    exit::print(&format!("{}\n", verdicts::describe_detections(&job.read_verdicts("verdicts")?)))
}
