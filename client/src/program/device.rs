//! Runs a standalone binary as a device of a fleet: a site that runs its part of the jobs that its parent assigns.

use super::file::Job;
use super::variables::{self, Values};
use super::{StandaloneArgs, start_log};
use crate::cli::exit::Exit;
use crate::output::print;
use crate::service::{self, Budget, Service};
use ef_coordinator::device::DeviceCoordinator;
use ef_coordinator::flags::state_place;
use ef_coordinator::leader::LeaderConfig;
use ef_coordinator::uplink::{DeviceEmbeddedJob, ParentFlags};
use ef_proto::error::Error;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::SubmitRequest;
use ef_tls::{ClientTransport, inside};
use ef_worker::agent::LogBufferLayer;
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::connector::BridgeRegistry;
use std::path::Path;
use std::sync::Arc;
use tracing_subscriber::filter::LevelFilter;

/// Runs the standalone binary as a device of a fleet. `given` holds the variables from the command line.
pub fn run(args: StandaloneArgs, job: Job, mut given: Values) -> Result<(), Exit> {
    let directory = args.run.state_dir.clone().unwrap_or_default();
    check(&args, &directory).map_err(Exit::Usage)?;
    let clock = Arc::new(ForwardOnlyClock::new());
    let logs = LogBufferLayer::new(clock.clone());
    start_log(if args.run.quiet { LevelFilter::WARN } else { LevelFilter::INFO }, Some(logs.clone()));

    let tier = Tier::parse(job.tier()).unwrap_or(Tier::Device);
    given.retain(|name, _| !job.text.vars.contains_key(name));
    let program = DeviceEmbeddedJob {
        defaults: in_literals(variables::defaults(&job)),
        values: in_literals(given),
        job: SubmitRequest { allow_non_restored_state: args.allow_non_restored_state, ..job.text },
    };
    let device = serve(args, Path::new(&directory), tier, program, clock, logs);
    service::run(&mut tokio::runtime::Builder::new_current_thread(), device)
}

/// Escapes quotes in variable values, because the parent coordinator's planner inserts the values into SQL string literals.
fn in_literals(values: Values) -> Values {
    values.into_iter().map(|(name, value)| (name, value.replace('\'', "''"))).collect()
}

/// Rejects flags that apply only outside a fleet, and state directories whose data a device cannot use.
fn check(args: &StandaloneArgs, directory: &str) -> Result<(), String> {
    let has = |name: &str| Path::new(directory).join(name).exists();
    if args.run.fresh || args.run.restore.is_some() || args.run.summary_json.is_some() {
        Err("--fresh, --from-savepoint and --summary-json cannot be used on a device of a fleet: its parent coordinator \
         starts and ends its jobs"
            .into())
    } else if directory.contains("://") {
        Err(format!("--state-dir {directory}: a device of a fleet needs a directory on its own disk"))
    } else if has("jobs") {
        Err(format!(
            "`{directory}` has the state of a job that ran without a parent coordinator; use a different \
             --state-dir for this device"
        ))
    } else if has("log") {
        Err(format!(
            "`{directory}` is the data directory of a coordinator; use a different --state-dir for this device"
        ))
    } else {
        Ok(())
    }
}

async fn serve(
    args: StandaloneArgs,
    directory: &Path,
    tier: Tier,
    program: DeviceEmbeddedJob,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
) -> Result<(), Error> {
    let StandaloneArgs { run, fleet, .. } = args;
    let budget = Budget { memory: run.memory.as_deref(), disk: fleet.disk.as_deref(), slots: None };
    let mut service = Service::open(directory, budget, clock, logs)?;
    let given = ParentFlags {
        parent: fleet.parent,
        join: fleet.join,
        site: fleet.site,
        tier: Some(tier),
        labels: run.labels.read()?,
        files: None,
        insecure: fleet.insecure,
    };

    let parent = given.settle(directory, service.nonce).await?;
    let mut parent =
        parent.ok_or_else(|| Error::invalid("give the parent coordinator of this device with --parent URL"))?;
    let line = format!("ready site={} job={}\n", parent.site, program.job.name);
    parent.run_program(program)?;
    service.watch_disk(Some(&parent));

    let config = LeaderConfig {
        tier: parent.tier,
        site: parent.site.clone(),
        rows_site: parent.site.clone(),
        labels: parent.labels.clone(),
        ..LeaderConfig::new(state_place(&directory.join("state"))?)
    };

    // Rows bound for the parent coordinator pass from the worker to the local coordinator inside this process, without
    // a network port.
    let (relay, within) = inside();
    let bridges = BridgeRegistry::new(Some((ClientTransport::Inside(relay), vec!["http://coordinator".into()])));
    let mut device =
        DeviceCoordinator::start(directory, config.clone(), parent, service.clocks(), service.nonce, within)?;

    // Ignore errors when printing the `ready` line: the parent process may have closed the pipe, and the device must
    // keep running.
    let mut ready = move || drop(print(&line));
    service.work((&config, device.handle.clone()), bridges, run.secrets_dir, &mut ready, device.ended()).await
}
