//! A process with one worker that stores its jobs in a data directory: `efctl serve`, or a standalone binary that is a
//! device of a fleet. The caller starts the coordinator.

mod code;
mod disk;
#[cfg(feature = "embedded")]
pub mod launcher;

use crate::cli::exit::Exit;
use crate::embedded::here;
use disk::Disk;
use ef_coordinator::leader::{LeaderConfig, LeaderHandle};
use ef_coordinator::uplink::UplinkConfig;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::rpc::WorkerHello;
use ef_tls::member::RenewalClocks;
use ef_worker::agent::{LogBufferLayer, WorkerDataDir, WorkerHost, random_nonce};
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::config::{self, PlantedWorkerBugs, ReachedPositions};
use ef_worker::connector::BridgeRegistry;
use ef_worker::resources;
use ef_worker::secrets::SecretResolver;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Variables that inject bugs for EdgeFlow's own tests: sinks publish before the checkpoint has completed; sources do
/// not rewind to their checkpoint.
pub const TEST_COMMIT_EARLY: &str = "EDGEFLOW_TEST_COMMIT_BEFORE_COMPLETION";
const TEST_SKIP_REPLAY: &str = "EDGEFLOW_TEST_SKIP_REPLAY";

/// Whether a test has planted a bug with this environment variable. Always false without the cargo feature `failpoints`.
#[inline(always)]
pub(crate) fn is_planted(variable: &str) -> bool {
    cfg!(feature = "failpoints") && std::env::var_os(variable).is_some()
}

/// Prepares a process for running jobs: raises its open file limit to the maximum, and releases memory used only at startup.
pub fn prepare_process() {
    code::release_after_start();
    match ef_store::raise_descriptors() {
        Ok(most) => tracing::info!("{most} files and connections may be open at a time"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }
}

/// Builds the async runtime and runs the `service` future on it until it ends.
pub fn run(runtime: &mut Builder, service: impl Future<Output = Result<(), Error>>) -> Result<(), Exit> {
    prepare_process();
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| Exit::Failed(format!("cannot start the async runtime: {error}")))?;
    let ended = runtime.block_on(service);
    runtime.shutdown_timeout(Duration::from_millis(500));
    ended.map_err(|error| match error.code {
        ErrorCode::Invalid => Exit::Usage(error.message),
        _ => Exit::Failed(error.message),
    })
}

/// Checks a value of `--disk` for this data directory.
pub fn check_disk_budget(data_dir: &Path, budget: &str) -> Result<(), Error> {
    disk::parse_limit(budget, ef_store::space(data_dir).unwrap_or_default().total).map(drop)
}

/// After SIGTERM, how long the jobs of `efctl serve` have for a last checkpoint.
const LAST_CHECKPOINT: Duration = Duration::from_secs(10);

/// The resource limits of the worker in `efctl serve` or on a fleet device, from the command line.
pub struct Budget<'a> {
    pub memory: Option<&'a str>,
    pub disk: Option<&'a str>,
    /// The worker's task slots. None: four per core.
    pub slots: Option<u32>,
}

/// A long-running process with one worker and a data directory: `efctl serve`, or a device of a fleet.
pub struct Service {
    /// Random id of this run of the process.
    pub nonce: u64,
    clock: Arc<ForwardOnlyClock>,
    logs: LogBufferLayer,
    home: WorkerDataDir,
    disk: Option<Disk>,
    memory_bytes: u64,
    slots: u32,
    signals: [Signal; 2],
}

impl Service {
    /// Opens and locks the data directory, and installs the signal handlers.
    pub fn open(
        data_dir: &Path,
        budget: Budget<'_>,
        clock: Arc<ForwardOnlyClock>,
        logs: LogBufferLayer,
    ) -> Result<Service, Error> {
        let handler =
            |kind| signal(kind).map_err(|e| Error::new(ErrorCode::Unavailable, format!("cannot handle signals: {e}")));
        let signals = [handler(SignalKind::terminate())?, handler(SignalKind::interrupt())?];
        // With a SIGXFSZ handler, exceeding the file size limit fails the write instead of killing the process.
        drop(handler(SignalKind::from_raw(libc::SIGXFSZ))?);
        let memory_bytes = config::memory_bytes(budget.memory, resources::machine_memory_bytes())?;
        let disk = Disk::open(data_dir, budget.disk)?;
        let mut home = WorkerDataDir::open(&data_dir.join("worker"))?;
        home.disk_budget = disk.room.clone();
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32);
        let slots = budget.slots.unwrap_or(4 * cores);
        Ok(Service { nonce: random_nonce(), clock, logs, home, disk: Some(disk), memory_bytes, slots, signals })
    }

    /// Starts monitoring the disk. A site with a parent coordinator also logs how long the free space will last for
    /// buffered rows.
    pub fn watch_disk(&mut self, parent: Option<&UplinkConfig>) {
        let Some(disk) = self.disk.take() else { return };
        if parent.is_some() {
            disk.tell();
        }
        tokio::spawn(disk.watch());
    }

    /// Returns a function that reads the free space within the disk budget.
    pub fn free_bytes(&self) -> Arc<dyn Fn() -> u64 + Send + Sync> {
        let budget = self.home.disk_budget.clone();
        Arc::new(move || budget.space().map_or(0, |space| space.free))
    }

    pub fn clocks(&self) -> RenewalClocks {
        let time = self.clock.clone();
        let wall = self.clock.clone();
        RenewalClocks {
            steady: Arc::new(move || time.steady_ms()),
            wall: Arc::new(move || wall.wall_ms().max(0) as u64),
        }
    }

    /// Runs this process's worker until a shutdown signal arrives or `fails` reports that the local coordinator has
    /// failed. The worker has that coordinator's tier and site.
    pub async fn work(
        self,
        (config, handle): (&LeaderConfig, LeaderHandle),
        bridges: BridgeRegistry,
        secrets_dir: Option<PathBuf>,
        ready: &mut (dyn FnMut() + Send),
        fails: impl Future<Output = Error> + Send,
    ) -> Result<(), Error> {
        let Service { nonce, clock, logs, home, memory_bytes, slots, signals: [mut terminate, mut interrupt], .. } =
            self;
        let identity = WorkerHello {
            worker: home.load_or_generate_id()?,
            boot: nonce,
            version: env!("CARGO_PKG_VERSION").into(),
            tier: config.tier,
            site: config.rows_site.clone(),
            labels: config.labels.clone(),
            slots,
            memory_bytes,
            data_address: String::new(),
            term: 0,
            deployments: Vec::new(),
            prefetches: false,
        };

        let time = clock.clone();
        let worker = WorkerHost {
            data_dir: home,
            identity,
            coordinator: here(handle),
            clock,
            task_clock: Arc::new(move || time.wall_ms()),
            logs,
            exchange: None,
            bridges,
            secrets: SecretResolver::given(secrets_dir),
            resumable: true,
            shared_metrics: None,
            bugs: PlantedWorkerBugs {
                commit_early: is_planted(TEST_COMMIT_EARLY),
                skip_replay: is_planted(TEST_SKIP_REPLAY).then(ReachedPositions::default),
                ..PlantedWorkerBugs::default()
            },
        };

        let mut failure = None;
        let ended = worker.run(ready, async {
            tokio::select! {
                _ = terminate.recv() => return if CLUSTER { LAST_CHECKPOINT } else { Duration::ZERO },
                _ = interrupt.recv() => {}
                error = fails => failure = Some(error),
            }
            Duration::ZERO
        });

        let left = ended.await?;
        if left > 0 {
            tracing::warn!("the tasks of {left} deployments have not stopped; they end with the process");
        }
        failure.map_or(Ok(()), Err)
    }
}
