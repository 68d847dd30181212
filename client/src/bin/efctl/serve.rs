//! `efctl serve`: a whole cluster in one process, for an edge machine or a small server. The data directory holds the
//! replicated log, the worker's files and, by default, the state store, so the process resumes after being killed at
//! any moment.

use super::exit::Exit;
use ef_client::output::print;
use ef_client::service::{self, Budget, Service};
use ef_coordinator::flags::{SiteFlags, TlsFlags, state_place};
use ef_coordinator::group::{self, GroupIdentity};
use ef_coordinator::leader::LeaderConfig;
use ef_coordinator::process::{CoordinatorOptions, RunningCoordinator};
use ef_logs::LogFlags;
use ef_proto::error::Error;
use ef_proto::placement::Tier;
use ef_tls::{ClientTransport, inside};
use ef_worker::agent::LogBufferLayer;
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::connector::BridgeRegistry;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tonic::transport::Server;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

#[derive(clap::Args)]
pub struct ServeArgs {
    /// Directory for this machine's jobs, checkpoints and working state; created if missing
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Checkpoint storage: a directory, or s3://, gs://, az://, abfs:// (default: state in the data directory)
    #[arg(long, value_name = "DIR|URL")]
    state: Option<String>,
    /// Start with a new data directory although --state has checkpoints of jobs
    #[arg(long)]
    new_cluster: bool,
    /// Fill an empty data directory from the copy of the metadata in --state; FILE is a copy of `cluster.key`
    #[arg(long, value_name = "FILE", requires = "state", conflicts_with = "new_cluster")]
    restore: Option<PathBuf>,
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
    service::run(tokio::runtime::Builder::new_multi_thread().worker_threads(2), serve(args, clock, logs))
}

async fn serve(args: ServeArgs, clock: Arc<ForwardOnlyClock>, logs: LogBufferLayer) -> Result<(), Error> {
    let budget = Budget { memory: args.memory.as_deref(), disk: args.disk.as_deref(), slots: args.slots };
    let mut service = Service::open(&args.data_dir, budget, clock, logs)?;
    let state = state_place(&args.state.map_or_else(|| args.data_dir.join("state"), PathBuf::from))?;
    let nonce = service.nonce;
    let labels = args.place.labels.read()?;
    let given = args.place.given(labels.clone(), args.tls.files(), args.insecure);
    if let Some(key) = &args.restore {
        group::restore(&args.data_dir, &state, key, None, (service.clocks().wall)()).await?;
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
