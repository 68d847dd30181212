//! Standalone binaries: a runtime executable with a job's plan and models appended to the same file. `efctl build` writes such a
//! file, and [`main`] runs it. The runtime is either `ef-runtime`, which has no planner, or `efctl` itself.

mod about;
mod device;
pub mod file;
pub mod runtime;
pub mod variables;

use crate::cli::exit::{self, Exit};
use crate::cli::{key_value, live, run};
use crate::embedded::{self, Version};
use crate::service;
use clap::{CommandFactory, FromArgMatches, Parser};
use ef_coordinator::planner::PlannedJob;
use ef_proto::compact::CompactCollect;
use ef_proto::features::Feature;
use ef_proto::plan::Plan;
use ef_worker::agent::LogBufferLayer;
use file::Job;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

#[derive(Parser)]
struct StandaloneArgs {
    /// Set one of the job's SQL variables, which are listed below; may be given several times
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = key_value)]
    define: Vec<(String, String)>,
    #[command(flatten)]
    run: run::Flags,
    /// Discard saved state of an older version of the job for which this version has no operator
    #[arg(long)]
    allow_non_restored_state: bool,
    /// Show the tables, the variables and the operator graph without running the job
    #[arg(long)]
    explain: bool,
    #[command(flatten)]
    fleet: FleetArgs,
}

#[derive(clap::Args)]
#[command(next_help_heading = "In a fleet")]
struct FleetArgs {
    /// Run as a child site of this coordinator: HOST:PORT or a URL; several are tried in turn. --parent, --join and
    /// --site are saved in the state directory
    #[arg(long, value_name = "URL", value_delimiter = ',', requires = "state_dir", hide = !Feature::Site.is_built())]
    parent: Vec<String>,
    /// The token from `efctl token create --role site` at the parent, or a file that contains it
    #[arg(long, value_name = "TOKEN|FILE", requires = "state_dir", hide = !Feature::Site.is_built())]
    join: Option<String>,
    /// The name of this device, like plant-a/pump-7
    #[arg(long, value_name = "SITE", requires = "state_dir", hide = !Feature::Site.is_built())]
    site: Option<String>,
    /// Disk budget of the state directory, such as 1GiB or 50% (default: the whole disk)
    #[arg(long, value_name = "SIZE|SHARE", requires = "state_dir", hide = !Feature::Site.is_built())]
    disk: Option<String>,
    /// Allow connecting to a parent on another machine without TLS; use only in a trusted network
    #[arg(long, requires = "state_dir", hide = !Feature::Site.is_built())]
    insecure: bool,
}

impl StandaloneArgs {
    /// Whether the binary runs as a device under a parent coordinator, judging by its flags and its state directory.
    fn is_in_fleet(&self) -> bool {
        let FleetArgs { parent, join, site, disk, insecure } = &self.fleet;
        let was = |directory: &String| Path::new(directory).join("parent/site.json").exists();
        !parent.is_empty()
            || join.is_some()
            || site.is_some()
            || disk.is_some()
            || *insecure
            || self.run.state_dir.as_ref().is_some_and(was)
    }
}

/// Runs the job appended to this process's executable. Returns None if there is no job.
pub fn main() -> Option<ExitCode> {
    if let Some(tried) = Feature::Learning.is_built().then(ef_worker::model::trial::main).flatten() {
        return Some(tried);
    }
    let ended = file::own().map_err(Exit::Failed).transpose()?.and_then(start);
    Some(ended.err().unwrap_or(Exit::Done).report())
}

fn start(job: Job) -> Result<(), Exit> {
    let planned = job.plans.iter().map(|planned| PlannedJob::from_wire(planned.clone()));
    let planned: Vec<PlannedJob> = planned.collect::<Result<_, _>>().map_err(|error| Exit::Failed(error.message))?;
    let (newest, earlier) =
        planned.split_first().ok_or_else(|| Exit::Failed("this binary contains no job plan to run".into()))?;
    let args = parse(&job, &newest.plan);
    let given: BTreeMap<String, String> = args.define.iter().cloned().compact_collect();
    let record_failure = |exit: &Exit| run::record_failed_start(exit, args.run.summary_json.as_deref());
    let values = variables::values(&job, &given).map_err(Exit::Usage).inspect_err(record_failure)?;
    let bind = |planned: &PlannedJob| variables::bind(planned.plan.clone(), &values).map_err(Exit::Usage);
    if args.explain {
        return exit::print(&about::explain(&job, &bind(newest)?, &values));
    }

    if args.is_in_fleet() {
        if !Feature::Site.is_built() {
            return Err(Exit::Usage(Feature::Site.missing().message));
        }
        // Reject invalid variable values now rather than when the parent coordinator sends the job.
        bind(newest)?;
        return device::run(args, job, given);
    }

    let bind_versions = || {
        if let Some(tier) = &job.tier {
            return Err(Exit::Usage(format!(
                "this binary runs the part of the job in tier {tier}; give --state-dir DIR, and at the first \
                 start --parent URL and --site NAME"
            )));
        }

        variables::check_complete(&job, &values).map_err(Exit::Usage)?;
        Ok(Plan { earlier: earlier.iter().map(bind).collect::<Result<_, _>>()?, ..bind(newest)? })
    };
    let plan = bind_versions().inspect_err(record_failure)?;
    let version = Version { planned: newest.clone(), lets_state_go: args.allow_non_restored_state };
    drop((planned, job));

    let (options, labels) = args.run.options(plan).inspect_err(record_failure)?;
    start_log(LevelFilter::WARN, None);
    service::prepare_process();
    args.run.finish(live::shown(!args.run.quiet, |show| embedded::run_version(options, labels, version, show)))
}

/// Parses the command line. Exits the process on `--help`, `--version` and invalid flags.
fn parse(job: &Job, plan: &Plan) -> StandaloneArgs {
    let keep = |text: String| -> &'static str { text.leak() };
    let command = StandaloneArgs::command()
        .name(keep(plan.name.clone()))
        .about(format!("The EdgeFlow job `{}`", plan.name))
        .version(keep(about::version(job)))
        .after_help(about::tables_and_variables(job, plan, &variables::defaults(job)));
    StandaloneArgs::from_arg_matches(&command.get_matches()).unwrap_or_else(|error| error.exit())
}

/// `RUST_LOG` may set a global level and levels per module. The full filter syntax of `efctl` would need a regex library.
fn start_log(level: LevelFilter, logs: Option<LogBufferLayer>) {
    let given = std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty());
    let filter = given.and_then(|text| text.parse().ok()).unwrap_or_else(|| Targets::new().with_default(level));
    // Ignore log write errors: by default the library reports them on standard error, and panics if that fails too.
    let stderr = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).log_internal_errors(false);
    let logs = logs.map(|logs| logs.with_filter(LevelFilter::INFO));
    tracing_subscriber::registry().with(stderr.with_filter(filter)).with(logs).init();
}
