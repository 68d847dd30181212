//! `efctl serve`: a whole cluster in one process, for a machine at the edge or a small server. The replicated log, the
//! worker and, unless it is elsewhere, the state store are in its data directory: killed at any moment, it goes on where it
//! was.

mod code;
mod disk;

use super::exit::Exit;
use disk::Disk;
use ef_client::embedded::here;
use ef_client::output::print;
use ef_client::resources;
use ef_coordinator::flags::{Place, Tls};
use ef_coordinator::leader::Config;
use ef_coordinator::process::{Coordinator, Options, state_place};
use ef_proto::error::{Code, Error};
use ef_proto::place::Tier;
use ef_proto::rpc::Hello;
use ef_tls::{Way, inside};
use ef_worker::agent::{Home, Host, Logs, nonce};
use ef_worker::clock::Clock;
use ef_worker::config::{self, Bugs, Positions};
use ef_worker::connector::Bridges;
use ef_worker::secrets::Secrets;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Server;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{EnvFilter, fmt};

/// By then the start is over, and most of its code is not needed again.
const STARTED: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub struct Args {
    /// Jobs, checkpoints and live state of this machine; created if need be
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Where checkpoints go: a directory, or s3://, gs://, az://, abfs:// (default: state in the data directory)
    #[arg(long, value_name = "DIR|URL")]
    state: Option<String>,
    /// Where efctl dials in; port 0 takes a free one
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7070")]
    listen: SocketAddr,
    /// Health, metrics and the HTTP API (default: 127.0.0.1:7071, or a free port if that is taken)
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<SocketAddr>,
    /// How many subtasks of a job may run here (default: four for each core)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    slots: Option<u32>,
    /// Memory for state: 512MiB, or 60% of the machine's (default: half of it, 4 GiB at most)
    #[arg(long, value_name = "SIZE|SHARE")]
    memory: Option<String>,
    /// Room for the data directory: 10GiB, or 50% of the disk (default: the whole disk)
    #[arg(long, value_name = "SIZE|SHARE")]
    disk: Option<String>,
    #[command(flatten)]
    place: Place,
    /// Where connectors find secrets, one a file (default: EDGEFLOW_SECRETS_DIR); then in variables EDGEFLOW_SECRET_<NAME>
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    /// Listen on other addresses than this machine's own without TLS and login: in a network that you trust
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    tls: Tls,
}

/// For the project's own tests: publish before the checkpoint has completed; sources do not go back to their checkpoint.
const TEST_COMMIT_EARLY: &str = "EDGEFLOW_TEST_COMMIT_BEFORE_COMPLETION";
const TEST_SKIP_REPLAY: &str = "EDGEFLOW_TEST_SKIP_REPLAY";

pub fn run(args: Args) -> Result<(), Exit> {
    let clock = Arc::new(Clock::new());
    let logs = Logs::new(clock.clone());
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "info".into());
    // What cannot be written is let go: by default the library says so on standard error, and panics if it cannot.
    let stderr = fmt::layer().with_writer(std::io::stderr).log_internal_errors(false).with_filter(filter);
    tracing_subscriber::registry().with(stderr).with(logs.clone().with_filter(LevelFilter::INFO)).init();
    match ef_store::raise_descriptors() {
        Ok(most) => tracing::info!("{most} files and connections may be open at a time"),
        Err(error) => tracing::warn!(%error, "the limit of open files stays as it is"),
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.map_err(|error| Exit::Failed(format!("cannot start the runtime: {error}")))?;
    let ended = runtime.block_on(serve(args, clock, logs));
    runtime.shutdown_timeout(Duration::from_millis(500));
    ended.map_err(|error| match error.code {
        Code::Invalid => Exit::Usage(error.message),
        _ => Exit::Failed(error.message),
    })
}

async fn serve(args: Args, clock: Arc<Clock>, logs: Logs) -> Result<(), Error> {
    let unavailable = |what: &str, e: std::io::Error| Error::new(Code::Unavailable, format!("{what}: {e}"));
    let handler = |kind| signal(kind).map_err(|e| unavailable("cannot handle signals", e));
    let (mut terminate, mut interrupt) = (handler(SignalKind::terminate())?, handler(SignalKind::interrupt())?);
    // With a handler a file that may grow no further is an error of the write, and not the end of the process.
    drop(handler(SignalKind::from_raw(libc::SIGXFSZ))?);
    let memory_bytes = config::memory_bytes(args.memory.as_deref(), resources::machine_memory_bytes())?;
    let disk = Disk::open(&args.data_dir, args.disk.as_deref())?;
    let mut home = Home::open(&args.data_dir.join("worker"))?;
    home.room = disk.room.clone();
    let state = state_place(&args.state.map_or_else(|| args.data_dir.join("state"), PathBuf::from))?;
    let nonce = nonce();
    let labels = args.place.labels.read()?;
    let given = args.place.given(labels.clone(), args.tls.files(), args.insecure);
    let parent = given.settle(&args.data_dir, nonce).await?;
    if parent.is_some() {
        disk.tell();
    }
    tokio::spawn(disk.watch());
    // With a parent the coordinator is in a place; the worker is where the coordinator is.
    let (tier, site, labels) = match &parent {
        Some(parent) => (parent.tier, parent.site.clone(), parent.labels.clone()),
        None => (args.place.tier.unwrap_or(Tier::Cloud), args.place.site.unwrap_or_default(), labels),
    };
    let config = Config {
        tier,
        site: parent.as_ref().map(|parent| parent.site.clone()).unwrap_or_default(),
        rows_site: site.clone(),
        labels: labels.clone(),
        ..Config::new(state)
    };
    // Rows between the worker's bridges and the coordinator need no port.
    let (sources, sources_within) = inside();
    let (relay, relay_within) = inside();
    let bridges = Bridges::new(Some((Way::Inside(relay), vec!["http://coordinator".into()])));
    tokio::spawn(Server::builder().add_service(bridges.service()).serve_with_incoming(sources_within));
    let (time, wall) = (clock.clone(), clock.clone());
    let mut coordinator = Coordinator::start(Options {
        listen: args.listen,
        http: args.http,
        insecure: args.insecure,
        tls: args.tls.tls,
        certificates: args.tls.files(),
        lives: args.tls.lives(),
        names: args.tls.name,
        data_dir: args.data_dir,
        config,
        clock: Arc::new(move || time.steady_ms()),
        wall: Arc::new(move || wall.now_ms().max(0) as u64),
        nonce,
        parent,
        local: Some(Way::Inside(sources)),
        inside: Some(relay_within),
    })
    .await?;
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let identity = Hello {
        worker: home.id()?,
        boot: nonce,
        version: env!("CARGO_PKG_VERSION").into(),
        tier,
        site,
        labels,
        slots: args.slots.unwrap_or(4 * cores),
        memory_bytes,
        data_address: String::new(),
        term: 0,
        deployments: Vec::new(),
    };
    let time = clock.clone();
    let worker = Host {
        home,
        identity,
        coordinator: here(coordinator.handle.clone()),
        clock,
        task_clock: Arc::new(move || time.now_ms()),
        logs,
        exchange: None,
        bridges,
        secrets: Secrets::given(args.secrets_dir),
        resumable: true,
        seen: None,
        bugs: Bugs {
            commit_early: std::env::var_os(TEST_COMMIT_EARLY).is_some(),
            skip_replay: std::env::var_os(TEST_SKIP_REPLAY).map(|_| Positions::default()),
            ..Bugs::default()
        },
    };
    let line = format!("{}\n", coordinator.ready);
    // The process that started this one may have closed the pipe; the service works on.
    let mut ready = move || drop(print(&line));
    tokio::spawn(async {
        tokio::time::sleep(STARTED).await;
        code::release();
    });
    let mut failure = None;
    let ended = worker.run(&mut ready, async {
        failure = tokio::select! {
            _ = terminate.recv() => None,
            _ = interrupt.recv() => None,
            error = coordinator.ended() => Some(error),
        };
    });
    let left = ended.await?;
    if left > 0 {
        tracing::warn!("the tasks of {left} deployments have not left; they end with the process");
    }
    coordinator.stop().await;
    failure.map_or(Ok(()), Err)
}
