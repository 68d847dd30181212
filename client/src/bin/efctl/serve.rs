//! `efctl serve`: a whole cluster in one process, for an edge machine or a small server. The data directory holds the
//! replicated log, the worker's files and, by default, the state store, so the process resumes after being killed at
//! any moment.

use super::exit::Exit;
use ef_client::output::print;
use ef_client::service::{self, Budget, Service, launcher};
use ef_coordinator::flags::{SiteFlags, TlsFlags, state_place};
use ef_coordinator::fleet::{LaunchedProcess, SiteProcess};
use ef_coordinator::group::{self, GroupIdentity};
use ef_coordinator::launcher_state::{LauncherState, RESTART};
use ef_coordinator::leader::LeaderConfig;
use ef_coordinator::process::{CoordinatorOptions, RunningCoordinator};
use ef_coordinator::shared_secrets::SharedSecrets;
use ef_coordinator::uplink::settings;
use ef_logs::LogFlags;
use ef_proto::error::Error;
use ef_proto::placement::Tier;
use ef_tls::{ClientTransport, TrustedReleaseKeys, inside};
use ef_worker::agent::LogBufferLayer;
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::connector::BridgeRegistry;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tonic::transport::Server;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

#[derive(clap::Args)]
#[command(after_help = "Each flag can also be set in the environment: --data-dir as EDGEFLOW_DATA_DIR.")]
pub struct ServeArgs {
    /// Directory for this machine's jobs, checkpoints and working state; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Checkpoint storage: a directory, or s3://, gs://, az://, abfs://, hdfs:// (default: state in the data directory)
    #[arg(long, alias = "state", value_name = "DIR|URL")]
    state_dir: Option<String>,
    /// Start with a new data directory although --state-dir has checkpoints of jobs
    #[arg(long)]
    new_cluster: bool,
    /// Fill an empty data directory from the copy of the metadata in --state-dir; FILE is a copy of `cluster.key`
    #[arg(long, value_name = "FILE", requires = "state_dir", conflicts_with = "new_cluster")]
    restore: Option<PathBuf>,
    /// Restore even if the cluster is still running; its coordinators then stop
    #[arg(long, requires = "restore")]
    force_restore: bool,
    /// Address that efctl connects to; port 0 picks a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7070")]
    listen: SocketAddr,
    /// Address of the web UI, the HTTP API and metrics (default: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<SocketAddr>,
    /// Number of task slots, which limits a job's parallelism here (default: four per core)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    slots: Option<u32>,
    /// Memory for state, such as 512MiB or 60% (default: half of the machine's memory, at most 4 GiB)
    #[arg(long, value_name = "SIZE|SHARE")]
    memory: Option<String>,
    /// Disk budget of the data directory, such as 10GiB or 50% (default: the whole disk)
    #[arg(long, value_name = "SIZE|SHARE")]
    disk: Option<String>,
    #[command(flatten)]
    place: SiteFlags,
    /// Accept upgrades from the parent that are signed by a public key in this file
    #[arg(long, value_name = "FILE")]
    upgrade_key: Option<PathBuf>,
    /// Roll an upgrade back unless the jobs have completed a checkpoint and the parent was reached within this time
    #[arg(long, value_name = "DURATION", default_value = "5min", value_parser = super::wait::limit)]
    upgrade_timeout: Duration,
    /// Directory with one file per connector secret (default: EDGEFLOW_SECRETS_DIR); the variables
    /// `EDGEFLOW_SECRET_<NAME>` are the fallback
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    /// Allow listening on non-loopback addresses without TLS and login; use only in a trusted network
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    tls: TlsFlags,
    #[command(flatten)]
    log: LogFlags,
}

pub fn run(args: ServeArgs) -> Result<(), Exit> {
    let clock = Arc::new(ForwardOnlyClock::new());
    let logs = LogBufferLayer::new(clock.clone());
    let stderr = args.log.layer("info");
    tracing_subscriber::registry().with(stderr).with(logs.clone().with_filter(LevelFilter::INFO)).init();

    let keys = args.upgrade_key.as_deref().map(read_keys).transpose().map_err(Exit::Usage)?;
    let launcher_state = launcher::inherited_state();
    if keys.is_some() && launcher_state.is_none() {
        let launched = async { std::process::exit(launcher::run(&args.data_dir, args.upgrade_timeout).await?.into()) };
        return super::block_on(launched);
    }

    let is_launched = launcher_state.is_some();
    let restarts = Arc::new(AtomicBool::new(false));
    let serving = serve(args, clock, logs, keys.zip(launcher_state), restarts.clone());
    service::run(tokio::runtime::Builder::new_multi_thread().worker_threads(2), serving)?;
    match restarts.load(Ordering::Relaxed) {
        false => Ok(()),
        // SAFETY: ends the process, without the exit handlers that the threads of hanging tasks may not survive.
        true if is_launched => unsafe { libc::_exit(RESTART.into()) },
        true => Err(Exit::Failed(format!("cannot restart: {}", launcher::same_command(None).exec()))),
    }
}

fn read_keys(path: &Path) -> Result<TrustedReleaseKeys, String> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    let keys = text.and_then(|text| TrustedReleaseKeys::parse(&text).map_err(|error| error.message));
    keys.map_err(|error| format!("--upgrade-key {}: {error}", path.display()))
}

/// Lets the parent restart this process. It then ends as after SIGTERM, with a last checkpoint, and sets `restarts`.
fn site_process(data_dir: PathBuf, launched: Option<LaunchedProcess>, restarts: Arc<AtomicBool>) -> SiteProcess {
    let restart = Arc::new(Notify::new());
    let requested = restart.clone();
    tokio::spawn(async move {
        requested.notified().await;
        restarts.store(true, Ordering::Relaxed);
        let _ = rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::TERM);
    });
    SiteProcess { restart, check_disk: Arc::new(move |budget| service::check_disk_budget(&data_dir, budget)), launched }
}

async fn serve(
    args: ServeArgs,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
    launcher: Option<(TrustedReleaseKeys, LauncherState)>,
    restarts: Arc<AtomicBool>,
) -> Result<(), Error> {
    let from_parent = Some(settings::load(&args.data_dir).disk);
    let disk = from_parent.filter(|budget| service::check_disk_budget(&args.data_dir, budget).is_ok()).or(args.disk);
    let budget = Budget { memory: args.memory.as_deref(), disk: disk.as_deref(), slots: args.slots };
    let mut service = Service::open(&args.data_dir, budget, clock, logs)?;
    let launched = launcher.map(|(keys, state)| LaunchedProcess { keys, state, free_bytes: service.free_bytes() });
    let state = state_place(&args.state_dir.map_or_else(|| args.data_dir.join("state"), PathBuf::from))?;
    let nonce = service.nonce;
    let labels = args.place.labels.read()?;
    let given = args.place.given(labels.clone(), args.tls.files(), args.insecure);
    if let Some(key) = &args.restore {
        group::restore(&args.data_dir, &state, key, None, args.force_restore, (service.clocks().wall)()).await?;
    }

    if let Some(key) = args.tls.find_cluster_key().filter(|_| !args.new_cluster) {
        group::found_with_key(&args.data_dir, &state, &key, None, (service.clocks().wall)()).await?;
    }

    if GroupIdentity::has_peers(&args.data_dir)? {
        let shown = args.data_dir.display();
        return Err(Error::invalid(format!(
            "`{shown}` belongs to one of several coordinators; start it with `ef-coordinator`"
        )));
    }

    let parent = given.clone().settle(&args.data_dir, nonce).await?;
    service.watch_disk(parent.as_ref());
    // If this process has a parent coordinator, take its tier, site and labels from the settings for the link to that
    // parent. The worker and the local coordinator both use them.
    let (tier, site, labels) = match &parent {
        Some(parent) => (parent.tier, parent.site.clone(), parent.labels.clone()),
        None => (args.place.tier.unwrap_or(Tier::Cloud), args.place.site.unwrap_or_default(), labels),
    };
    let config = LeaderConfig {
        tier,
        site: parent.as_ref().map(|parent| parent.site.clone()).unwrap_or_default(),
        rows_site: site,
        labels,
        ..LeaderConfig::new(state)
    };

    // Rows sent between tiers pass between the worker and its coordinator inside this process, without a network port.
    let (sources, sources_within) = inside();
    let (relay, relay_within) = inside();
    let bridges = BridgeRegistry::new(Some((ClientTransport::Inside(relay), vec!["http://coordinator".into()])));
    tokio::spawn(Server::builder().add_service(bridges.service()).serve_with_incoming(sources_within));

    let clocks = service.clocks();
    let mut coordinator = RunningCoordinator::start(CoordinatorOptions {
        listen: args.listen,
        http: args.http,
        insecure: args.insecure,
        tls: args.tls.tls,
        certificates: args.tls.files(),
        lives: args.tls.lives(),
        shared_secrets: SharedSecrets::read(args.tls.access_secrets.as_deref())?,
        upgrades: Some(site_process(args.data_dir.clone(), launched, restarts)),
        names: args.tls.name,
        data_dir: args.data_dir,
        new_cluster: args.new_cluster,
        membership: Default::default(),
        config: config.clone(),
        clock: clocks.steady,
        wall: clocks.wall,
        nonce,
        parent: parent.map(|parent| (given, parent)),
        local: Some(ClientTransport::Inside(sources)),
        inside: Some(relay_within),
    })
    .await?;

    let line = format!("{}\n", coordinator.ready);
    // Ignore errors when printing the `ready` line: the parent process may have closed the pipe, and the service must
    // keep running.
    let mut ready = move || drop(print(&line));
    let leader = (&config, coordinator.handle.clone());
    let ended = service.work(leader, bridges, args.secrets_dir, &mut ready, coordinator.ended()).await;
    coordinator.stop().await;
    ended
}
