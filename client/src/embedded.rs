//! Runs a job in this process, as `efctl run` does by default. Leader, worker and tasks are the same as in a cluster,
//! but leader and worker communicate over an in-process channel, and the leader's replicated log is in memory.
//!
//! ```no_run
//! use ef_client::embedded::{self, Resume, RunOptions};
//!
//! let sql = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'number-of-rows' = '3'); SELECT n FROM t";
//! let options = RunOptions {
//!     plan: embedded::plan(sql, &Default::default(), "example", None)?,
//!     state_dir: Some("state".into()),
//!     resume: Resume::Last,
//!     memory_bytes: None,
//!     secrets_dir: None,
//!     commit_early: false,
//! };
//! println!("{}", embedded::run(options, &mut |_| {})?.summary.status);
//! # Ok::<(), String>(())
//! ```

mod directories;
#[cfg(feature = "small")]
mod planning;
mod ports;
mod row_limit;
mod running;
mod screen;
mod settings;
mod start;
#[cfg(test)]
mod tests;
mod versions;

use crate::output::tell;
use crate::summary::Summary;
use ef_coordinator::leader::{self, single_job};
use ef_coordinator::meta::SubmittedJob;
use ef_coordinator::models::ModelCoordinator;
use ef_coordinator::workers;
pub use ef_proto::connector::MEMORY_BYTES_MIN;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use ef_proto::ids::WorkerId;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;
use ef_proto::rpc::WorkerHello;
use ef_worker::agent::{
    CoordinatorEndpoint, InProcessSession, LogBufferLayer, SharedTaskMetrics, WorkerDataDir, WorkerHost,
};
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::config::{self, PlantedWorkerBugs};
use ef_worker::connector::BridgeRegistry;
pub use ef_worker::module::native;
use ef_worker::resources;
use ef_worker::secrets::SecretResolver;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot, watch};

#[cfg(feature = "small")]
pub use planning::{
    Files, cloud_operators, plan, plan_editions, plan_for_resumption, plan_with_models, plan_with_options,
};
pub use ports::{Listen, Ports};
pub(crate) use versions::Version;

use directories::Directories;
use row_limit::RowLimit;
use running::{FinalCheckpoint, Outcome, RunningEmbeddedJob, interrupts};
use screen::Screen;
use start::Start;

/// How many times the worker checks that the leader is ready before it connects anyway.
const TRIES: usize = 500;
/// While the worker waits for the leader to be ready, this many of its first retries yield to the async runtime instead
/// of sleeping.
const TURNS: usize = 8;

/// The state that a job starts from: its last checkpoint, a given checkpoint, or empty state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resume {
    /// The last completed checkpoint in the state directory, or empty state if there is none.
    Last,
    /// The checkpoint at this path.
    From(String),
    /// Empty state, ignoring the checkpoints in the state directory.
    Fresh,
}

/// The plan and settings of a job that runs in this process.
pub struct RunOptions {
    pub plan: Plan,
    /// A directory or an object store's URL. None: checkpoints are written to a temporary directory that is deleted on exit.
    pub state_dir: Option<String>,
    pub resume: Resume,
    /// The worker's memory budget. None: `SET 'worker.memory'`, or half of the machine's memory up to 4 GiB.
    pub memory_bytes: Option<u64>,
    /// The directory of connector secrets. None: the directory in `EDGEFLOW_SECRETS_DIR`.
    pub secrets_dir: Option<PathBuf>,
    /// Injects a bug for tests: sinks publish before the checkpoint has completed.
    #[doc(hidden)]
    pub commit_early: bool,
}

/// A snapshot of a running job's metrics, for the live status line.
#[derive(Clone, Debug, Default)]
pub struct View {
    pub rows_in_per_second: u64,
    pub rows_out_per_second: u64,
    pub watermark_delay_ms: Option<u64>,
    /// Epoch of the last checkpoint, and its age in ms.
    pub last_checkpoint: Option<(u64, u64)>,
    pub resident_bytes: u64,
}

/// The result of a job that has run in this process.
#[derive(Debug)]
pub struct Ended {
    pub summary: Summary,
}

/// Runs a job until it ends or Ctrl-C is pressed. Returns an error if the job could not be started.
pub fn run(options: RunOptions, show: &mut dyn FnMut(&View)) -> Result<Ended, String> {
    run_served(options, None, "", show)
}

/// Runs a job in this process until it ends, and serves the coordinator's API. `sql` is the job's SQL, which the API
/// returns on request.
pub fn run_served(
    options: RunOptions,
    listen: Option<Listen>,
    sql: &str,
    show: &mut dyn FnMut(&View),
) -> Result<Ended, String> {
    run_at(options, listen.map(Ports::from), sql, show)
}

/// Runs a job in this process until it ends, and serves the coordinator's API if `ports` is given.
pub fn run_at(
    options: RunOptions,
    ports: Option<Ports>,
    sql: &str,
    show: &mut dyn FnMut(&View),
) -> Result<Ended, String> {
    run_in(options, BTreeMap::new(), ports, sql, show)
}

/// Runs a job in this process like [`run_at`]. `labels` are the site labels that table options may refer to.
pub fn run_in(
    options: RunOptions,
    labels: BTreeMap<String, String>,
    ports: Option<Ports>,
    sql: &str,
    show: &mut dyn FnMut(&View),
) -> Result<Ended, String> {
    let serve = async |handle, models, stopped| match ports {
        Some(ports) => ports.serve(handle, models, until(stopped)).await,
        None => Ok(()),
    };
    let running = run_async(options, labels, serve, (sql, None), SharedTaskMetrics::default(), show);
    block_on(Builder::new_multi_thread().worker_threads(2), running)
}

/// Runs the job of a standalone binary in this process, without serving an API. The job may resume from state that an
/// older build of the binary wrote.
pub(crate) fn run_version(
    options: RunOptions,
    labels: BTreeMap<String, String>,
    version: Version,
    show: &mut dyn FnMut(&View),
) -> Result<Ended, String> {
    let running =
        run_async(options, labels, async |_, _, _| Ok(()), ("", Some(version)), SharedTaskMetrics::default(), show);
    block_on(&mut Builder::new_current_thread(), running)
}

fn block_on(runtime: &mut Builder, running: impl Future<Output = Result<Ended, Error>>) -> Result<Ended, String> {
    let runtime = runtime.enable_all().build().map_err(|e| format!("cannot start the async runtime: {e}"))?;
    let ended = runtime.block_on(running).map_err(|e| e.message);
    // Do not wait for uploads of an abandoned checkpoint that may still be in flight.
    runtime.shutdown_timeout(Duration::from_millis(200));
    ended
}

/// Runs the job on the current async runtime. `serve` serves the leader's API until its channel signals the end of the
/// run. The worker publishes its tasks' counters in `seen`.
async fn run_async(
    options: RunOptions,
    labels: BTreeMap<String, String>,
    serve: impl AsyncFnOnce(leader::LeaderHandle, Option<ModelCoordinator>, watch::Receiver<bool>) -> Result<(), Error>,
    (sql, version): (&str, Option<Version>),
    seen: SharedTaskMetrics,
    show: &mut dyn FnMut(&View),
) -> Result<Ended, Error> {
    let RunOptions { mut plan, state_dir, resume, memory_bytes, secrets_dir, commit_early } = options;
    // Install the signal handlers first, so that a Ctrl-C during startup is handled too.
    let (requests, requests_rx) = mpsc::channel(4);
    tokio::spawn(interrupts(requests).map_err(Error::invalid)?);

    let clock = Arc::new(ForwardOnlyClock::new());
    let directories = Directories::open(state_dir.as_deref()).map_err(Error::invalid)?;
    let nonce = directories::nonce();
    let is_standalone = !CLUSTER || version.is_some();
    let version = version.filter(|_| state_dir.is_some());
    let start = Start::find(&directories, &mut plan, &resume, version, nonce, clock.now_ms()).await?;
    let name = plan.name.clone();
    let restored_epoch = start.restore.as_ref().map(|manifest| manifest.epoch.0);
    if resume == Resume::Last && start.has_finished().await? {
        tell("the job has finished already; --fresh runs it again");
        let summary = Summary { job: name, status: "finished".into(), restored_epoch, ..Summary::default() };
        return Ok(Ended { summary });
    }

    let set = plan.config.get("worker.memory").map(String::as_str);
    let memory_bytes = memory_bytes.map_or_else(|| config::memory_bytes(set, resources::machine_memory_bytes()), Ok)?;
    settings::defaults(&mut plan, state_dir.is_some());
    let state = directories.state.to_string();

    let submitted = SubmittedJob {
        part: None,
        job: start.manifests.job().clone(),
        at_ms: clock.steady_ms(),
        name: name.clone(),
        sql: sql.into(),
        vars: BTreeMap::new(),
        models: BTreeMap::new(),
        parallelism: None,
        plan: plan.encode(),
        state: state.clone(),
        restore: None,
        owned: None,
    };

    let id = submitted.job.clone();
    let registry =
        Feature::Learning.is_built().then(|| settings::registry(&plan, &state, clock.clone())).transpose()?;
    let config = leader::LeaderConfig { alone: true, ..leader::LeaderConfig::new(state) };
    let time = clock.clone();
    let (leader, handle, progress) =
        single_job::create_leader(start.job(submitted), config, Arc::new(move || time.steady_ms()), nonce);
    let (stop, stopped) = watch::channel(false);
    let leading = tokio::spawn(leader.run(until(stopped.clone())));
    let (models, _serving) = registry.map(|registry| ModelCoordinator::start(registry, handle.clone())).unzip();
    serve(handle.clone(), models, stopped).await?;

    let time = clock.clone();
    let worker = WorkerHost {
        data_dir: WorkerDataDir::without_persistence(directories.work.clone(), directories.durable.clone()),
        identity: WorkerHello { labels, ..identity(&plan, nonce, memory_bytes) },
        coordinator: here(handle.clone()),
        clock: clock.clone(),
        task_clock: Arc::new(move || time.wall_ms()),
        logs: LogBufferLayer::new(clock.clone()),
        exchange: None,
        bridges: BridgeRegistry::default(),
        secrets: SecretResolver::given(secrets_dir),
        resumable: state_dir.is_some(),
        shared_metrics: Some(seen.clone()),
        bugs: PlantedWorkerBugs { commit_early, ..PlantedWorkerBugs::default() },
    };

    let (leave, left) = oneshot::channel::<()>();
    let working = tokio::spawn(async move {
        // Ignore the error: a closed channel, like a stop signal, means that the job has ended.
        worker
            .run(&mut || {}, async {
                let _ = left.await;
                std::time::Duration::ZERO
            })
            .await
    });

    #[expect(clippy::disallowed_methods, reason = "elapsed time for the person who runs the job")]
    let started = Instant::now();
    // A service manager would start a standalone binary again if it ended.
    let limit = if is_standalone { None } else { RowLimit::find(&plan, state_dir.is_some(), &seen) };
    let mut screen = Screen::new(plan, seen, clock);
    let mut job = RunningEmbeddedJob {
        id,
        handle,
        progress,
        leading,
        requests: requests_rx,
        last: FinalCheckpoint::default(),
        limit,
    };
    let outcome = job.watch(&mut |progress| show(&screen.look(progress))).await;
    drop(leave);
    match working.await {
        Ok(Ok(0)) => {}
        Ok(Ok(_)) => tracing::warn!("some tasks did not stop in time; they end with the process"),
        Ok(Err(error)) => tracing::warn!(%error, "the worker has failed"),
        Err(error) => tracing::warn!(%error, "the worker has failed"),
    }

    stop.send_replace(true);
    if !job.leading.is_finished() {
        let _ = job.leading.await;
    }

    let mut summary = screen.sum_up(name, &job.progress.borrow());
    summary.restored_epoch = restored_epoch;
    summary.elapsed_seconds = started.elapsed().as_secs_f64();
    (summary.status, summary.error) = match outcome {
        // `efctl stop` finishes a job too, and its empty output must not pass for the answer.
        Outcome::Finished if CLUSTER && screen.lacks_final_answer() => ("stopped".into(), None),
        Outcome::Finished => ("finished".into(), None),
        Outcome::Stopped(Ok(())) => ("stopped".into(), None),
        Outcome::Stopped(Err(reason)) => ("stopped".into(), Some(reason)),
        Outcome::Failed(reason) => ("failed".into(), Some(reason)),
    };
    Ok(Ended { summary })
}

/// The registration message of a worker that runs only this job.
fn identity(plan: &Plan, boot: u64, memory_bytes: u64) -> WorkerHello {
    let tasks = plan.tasks();
    let widest = |region| tasks.in_region(region).map(|task| task.parallelism).max().unwrap_or(0);
    WorkerHello {
        worker: WorkerId("local".into()),
        boot,
        version: env!("CARGO_PKG_VERSION").into(),
        tier: Tier::Cloud,
        site: String::new(),
        labels: BTreeMap::new(),
        slots: (0..tasks.regions).map(widest).sum(),
        memory_bytes,
        data_address: String::new(),
        term: 0,
        deployments: Vec::new(),
        prefetches: false,
    }
}

/// Connects a worker in this process to the leader.
pub fn here(handle: leader::LeaderHandle) -> CoordinatorEndpoint {
    let (connections, mut sessions) = mpsc::channel::<InProcessSession>(1);
    tokio::spawn(async move {
        // A leader that has just started does not accept workers yet.
        for attempt in 0..TRIES {
            if handle.confirm_leadership().await.is_ok() {
                break;
            }
            // A leader with an in-memory log is ready almost at once, so the first attempts yield instead of sleeping.
            if attempt < TURNS {
                tokio::task::yield_now().await
            } else {
                tokio::time::sleep(Duration::from_millis(2)).await
            }
        }

        for number in 0.. {
            let Some(InProcessSession { reports, orders }) = sessions.recv().await else { return };
            workers::attach(handle.clone(), number, reports, orders).await;
        }
    });
    CoordinatorEndpoint::Here(connections)
}

async fn until(mut stopped: watch::Receiver<bool>) {
    // Ignore the error: a closed channel, like a stop signal, means that the job has ended.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}
