//! The `ef-worker` command, which runs the tasks that a coordinator places on this machine. It validates the flags and
//! assembles the worker, and prints one line to standard output when the coordinator has accepted it.

use crate::agent::identity::TlsFiles;
use crate::agent::{
    CoordinatorEndpoint, LogBufferLayer, ResolvedWorkerSetup, WorkerHost, WorkerStartFlags, random_nonce,
    validate_worker_id,
};
use crate::clock::ForwardOnlyClock;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::faults::FaultFlags;
use crate::secrets::SecretResolver;
use crate::{config, resources};
use clap::Parser;
use ef_logs::LogFlags;
use ef_proto::placement::{self, Tier};
use ef_proto::rpc::WorkerHello;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

/// How long in-flight uploads and downloads may continue after the worker has disconnected.
const LEAVE: Duration = Duration::from_millis(200);

#[derive(Parser)]
#[command(
    name = "ef-worker",
    version,
    about = "EdgeFlow's worker: runs the tasks that a coordinator places on it",
    after_help = "Each flag can also be set in the environment: --data-dir as EDGEFLOW_DATA_DIR."
)]
struct Args {
    /// Coordinator address: HOST, HOST:PORT (default port: 7070) or a URL; required at the first start
    #[arg(value_name = "COORDINATOR", value_delimiter = ',', conflicts_with = "coordinator")]
    at: Vec<String>,
    /// Coordinator address, as an option; several addresses of a replicated coordinator are tried in turn
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    coordinator: Vec<String>,
    /// Join the cluster with this token, or with the token in this file; `efctl token create --role worker` prints one
    #[arg(long, value_name = "TOKEN|FILE")]
    join: Option<String>,
    /// Externally issued certificate for this worker, in PEM; reloaded when it changes
    #[arg(long, value_name = "FILE", requires = "tls_key", requires = "tls_ca", conflicts_with = "join")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Root certificates that authenticate the coordinator and other workers
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// Directory private to this worker, for its id, certificate, highest term and live state. Created if missing
    /// (default: /var/lib/edgeflow/worker for root, else ~/.local/state/edgeflow/worker)
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Worker name in the cluster, stored in the data directory (default: the host name when joining with a token, else
    /// generated at the first start)
    #[arg(long, value_name = "NAME", value_parser = id)]
    id: Option<String>,
    /// Tier of this worker: device, gateway, regional or cloud (default: the token's, else cloud)
    #[arg(long, value_name = "TIER", value_parser = config::tier)]
    tier: Option<Tier>,
    /// Site of this worker within its tier (default: the token's)
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// Label for site selectors and for ${site:KEY} in table options; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = config::label)]
    label: Vec<(String, String)>,
    /// File with more labels, one per line; EDGEFLOW_LABELS can also set labels, separated by `;`
    #[arg(long, value_name = "FILE")]
    label_file: Option<PathBuf>,
    /// How many subtasks of a job may run here (default: the number of cores)
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    slots: Option<u32>,
    /// Memory for state: 512MiB, or 60% of the machine's (default: half of it, 4 GiB at most)
    #[arg(long, value_name = "SIZE|SHARE")]
    memory: Option<String>,
    /// Listen address for rows from other workers; port 0 picks a free port (default: the local address on the route to
    /// the coordinator, or 127.0.0.1 without TLS)
    #[arg(long, value_name = "ADDRESS:PORT")]
    data_listen: Option<SocketAddr>,
    /// Address that other workers connect to, if it differs from the listen address
    #[arg(long, value_name = "HOST:PORT")]
    data_address: Option<String>,
    /// Serve /health, /ready and /metrics at this address, without TLS or login
    #[arg(long, value_name = "ADDRESS:PORT")]
    http: Option<SocketAddr>,
    /// Directory of connector secrets, one per file (default: EDGEFLOW_SECRETS_DIR); the fallback is the variables
    /// `EDGEFLOW_SECRET_<NAME>`
    #[arg(long, value_name = "DIR")]
    secrets_dir: Option<PathBuf>,
    /// After SIGTERM, how long to wait for the tasks to move to other workers before cancelling them; 0s exits at once
    #[arg(long, value_name = "DURATION", default_value = "25s", value_parser = config::shutdown_timeout)]
    shutdown_timeout: Duration,
    /// Allow connections to other machines without encryption
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    log: LogFlags,
    #[cfg_attr(feature = "failpoints", command(flatten))]
    #[cfg_attr(not(feature = "failpoints"), arg(skip))]
    faults: FaultFlags,
}

fn id(text: &str) -> std::result::Result<String, String> {
    validate_worker_id(text).map(|()| text.to_string())
}

pub fn main() -> ExitCode {
    if let Some(ended) = crate::model::trial::main() {
        return ended;
    }

    let args = ef_logs::parse_with_environment::<Args>(None);
    let clock = Arc::new(ForwardOnlyClock::new());
    let logs = LogBufferLayer::new(clock.clone());
    let log = args.log;
    tracing_subscriber::registry().with(log.layer("info")).with(logs.clone().with_filter(LevelFilter::INFO)).init();
    match ef_store::raise_descriptors() {
        Ok(most) => tracing::info!("this process may have up to {most} files and connections open at a time"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }

    match run(args, clock, logs) {
        Ok(0) => ExitCode::SUCCESS,
        Ok(left) => {
            tracing::warn!(
                "the tasks of {left} deployments have not stopped; they will end when the worker process exits"
            );
            // Avoid `exit`, whose handlers would free resources that the threads of hanging tasks still use.
            // SAFETY: ends the process; standard output is flushed line by line.
            unsafe { libc::_exit(0) }
        }
        Err(error) => {
            log.fatal(&error);
            // Exit with 2 for invalid flags, as clap does.
            ExitCode::from(if error.code == ErrorCode::Invalid { 2 } else { 1 })
        }
    }
}

fn run(args: Args, clock: Arc<ForwardOnlyClock>, logs: LogBufferLayer) -> Result<usize> {
    let memory_bytes = config::memory_bytes(args.memory.as_deref(), resources::machine_memory_bytes())?;
    let file = args.label_file.as_deref().map(|path| (path, std::fs::read_to_string(path)));
    let mut labels = placement::labels(file, std::env::var(placement::LABELS).ok().as_deref(), &args.label)
        .map_err(Error::invalid)?;
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .unavailable(|| "cannot start the runtime for async tasks (tokio)".into())?;

    let left = runtime.block_on(async {
        // Install the signal handlers first, so that a signal during startup is handled too.
        let is_ready = Arc::new(AtomicBool::new(false));
        let mut shutdown = std::pin::pin!(shutdown(args.shutdown_timeout, is_ready.clone())?);
        if let Some(address) = args.http {
            let address = crate::probes::serve(address, is_ready.clone()).await?;
            tracing::info!("probes and metrics are at http://{address}/");
        }

        let files = match (args.tls_cert, args.tls_key, args.tls_ca) {
            (Some(certificate), Some(key), Some(roots)) => Some(TlsFiles { certificate, key, roots }),
            _ => None,
        };

        let given = WorkerStartFlags {
            coordinator: args.at.into_iter().chain(args.coordinator).collect(),
            data_dir: args.data_dir,
            id: args.id,
            tier: args.tier,
            site: args.site,
            join: args.join,
            files,
            data_listen: args.data_listen,
            insecure: args.insecure,
        };

        let ResolvedWorkerSetup { data_dir: home, worker, tier, site, membership, urls, coordinator, exchange } = tokio::select! {
            ready = given.resolve_setup(&clock) => ready?,
            _ = &mut shutdown => return Ok(0),
        };

        membership.apply_fixed_labels(&mut labels);

        let identity = WorkerHello {
            worker: worker.clone(),
            boot: random_nonce(),
            version: args.faults.version(),
            tier,
            site,
            labels,
            slots: args.slots.unwrap_or(cores),
            memory_bytes,
            data_address: config::data_address(args.data_address.as_deref(), exchange.local_addr())?,
            term: 0,
            deployments: Vec::new(),
            prefetches: true,
        };

        let line = format!("ready worker={worker} data={}", identity.data_address);
        tracing::info!(worker = %worker, slots = identity.slots, memory_bytes, "connecting to {}", urls.join(", "));
        let bugs = args.faults.bugs();
        let secrets = SecretResolver::given(args.secrets_dir);
        let time = clock.clone();
        let task_clock = Arc::new(move || time.wall_ms());
        let bridges = match &coordinator {
            CoordinatorEndpoint::At(urls) => exchange.bridges().through(None, urls.clone()),
            CoordinatorEndpoint::Known(urls, member) => {
                exchange.bridges().through(Some(member.current().clone()), urls.clone())
            }
            CoordinatorEndpoint::Here(_) => exchange.bridges(),
        };

        let exchange = Some(exchange);
        let resumable = true;
        let seen = None;
        let host = WorkerHost {
            data_dir: home,
            identity,
            coordinator,
            clock,
            task_clock,
            logs,
            exchange,
            secrets,
            bridges,
            resumable,
            shared_metrics: seen,
            bugs,
        };

        let mut ready = || {
            is_ready.store(true, Ordering::Relaxed);
            print_line(&line);
        };
        host.run(&mut ready, shutdown).await
    })?;

    // Do not wait long for abandoned uploads and downloads.
    runtime.shutdown_timeout(LEAVE);
    Ok(left)
}

/// Prints a line to standard output, ignoring errors: the parent process may have closed the pipe.
fn print_line(line: &str) {
    let mut out = std::io::stdout();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// Resolves at SIGTERM or SIGINT, to the time that the tasks have to move. The handlers are in place when this returns.
fn shutdown(timeout: Duration, is_ready: Arc<AtomicBool>) -> Result<impl Future<Output = Duration> + Send> {
    let handler = |kind| signal(kind).unavailable(|| "cannot handle signals".into());
    let mut terminate = handler(SignalKind::terminate())?;
    let mut interrupt = handler(SignalKind::interrupt())?;

    // With a SIGXFSZ handler, exceeding the file size limit fails the write instead of killing the process.
    drop(handler(SignalKind::from_raw(libc::SIGXFSZ))?);
    Ok(async move {
        let within = tokio::select! {
            _ = terminate.recv() => timeout,
            _ = interrupt.recv() => Duration::ZERO,
        };
        tracing::info!("shutting down");
        is_ready.store(false, Ordering::Relaxed);
        within
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn flags_match_the_help() {
        Args::command().debug_assert();
        let args = Args::try_parse_from([
            "ef-worker",
            "--coordinator",
            "http://127.0.0.1:1,http://127.0.0.1:2",
            "--data-dir",
            "d",
            "--tier",
            "Gateway",
            "--label",
            "plant=a",
            "--label",
            "line=3",
        ])
        .unwrap_or_else(|e| panic!("{e}"));
        assert_eq!((args.coordinator.len(), args.tier, args.label.len()), (2, Some(Tier::Gateway), 2));
        let args =
            Args::try_parse_from(["ef-worker", "--join", "ef1.a.b.c", "c1,c2:7"]).unwrap_or_else(|e| panic!("{e}"));
        assert_eq!((args.at, args.join.as_deref()), (vec!["c1".into(), "c2:7".into()], Some("ef1.a.b.c")));
        for wrong in [["--tier", "moon"], ["--label", "plant"], ["--slots", "0"], ["--id", "a b"], ["--tls-cert", "c"]]
        {
            let base = ["ef-worker", "--coordinator", "http://127.0.0.1:1", "--data-dir", "d"];
            assert!(Args::try_parse_from(base.into_iter().chain(wrong)).is_err(), "{wrong:?}");
        }
    }
}
