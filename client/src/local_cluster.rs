//! A cluster on this machine for experiments, development and tests: `ef-coordinator` and `ef-worker`
//! processes on loopback ports, with all their files in one directory.
//!
//! No process outlives the [`Cluster`] or the process that owns it, however that ends. A process that dies is reported
//! but not restarted, so that users can observe what happens when a worker is killed.

pub(crate) mod process;
#[cfg(test)]
mod tests;

use crate::remote::Client;
use crate::show::tiers::is_ready;
use ef_proto::status::CoordinatorStatus;
use ef_proto::wire::generated::control::{ListCoordinatorsRequest, ListWorkersRequest};
use ef_store::FileLock;
use process::ClusterProcess;
use std::ops::ControlFlow::{Break, Continue};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long processes may take to be ready; the first start of a worker on a busy machine takes seconds.
const START_LIMIT: Duration = Duration::from_secs(60);
/// How long processes may take to exit after SIGTERM.
const END_LIMIT: Duration = Duration::from_secs(5);
/// Interval at which the local cluster's processes are checked for readiness or exit.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The size, ports and directories of a local cluster.
pub struct Options {
    /// The directory that contains `ef-coordinator` and `ef-worker`.
    pub binaries: PathBuf,
    pub workers: usize,
    pub slots: u32,
    /// Total memory of all workers.
    pub memory_bytes: u64,
    /// The coordinator's port; 0 picks a free port.
    pub port: u16,
    /// The directory for all files of the cluster. None: a temporary directory, which is removed when the cluster stops.
    pub data_dir: Option<PathBuf>,
    /// Tiers and sites, assigned to the workers round-robin. If empty, all workers are in `cloud`.
    pub tiers: Vec<(String, Option<String>)>,
}

/// A running local cluster. Dropping it kills its processes.
pub struct Cluster {
    /// The coordinators, then the workers. Declared before the directory fields, so that the processes are killed before
    /// their directory is removed.
    processes: Vec<ClusterProcess>,
    coordinators: usize,
    /// The coordinators' URLs, separated by commas.
    pub url: String,
    /// URL of the web UI and the metrics.
    pub http: String,
    /// The link to the web UI, with a token that grants full access.
    pub link: String,
    pub data_dir: PathBuf,
    _temporary: Option<tempfile::TempDir>,
    _lock: FileLock,
}

/// A process of a local cluster that has exited unexpectedly.
#[derive(Debug, PartialEq, Eq)]
pub struct Death {
    pub is_coordinator: bool,
    /// Names the process and its exit status, with the last lines of its log.
    pub report: String,
}

impl Cluster {
    /// Starts all processes and returns when all workers are ready.
    pub async fn start(options: Options) -> Result<Cluster, String> {
        Cluster::start_with(options, 1).await
    }

    /// Starts a cluster with several coordinators. `options.port` is the first one's; the others take free ports.
    pub async fn start_with(options: Options, coordinators: usize) -> Result<Cluster, String> {
        let program = |name: &str| {
            let path = options.binaries.join(name);
            let missing =
                || format!("`{name}` is not beside efctl in {}; `make build` builds it", options.binaries.display());
            if path.is_file() { Ok(path) } else { Err(missing()) }
        };
        let coordinator = program("ef-coordinator")?;
        let worker = program("ef-worker")?;
        check_port(options.port)?;
        let (data_dir, temporary) = match &options.data_dir {
            Some(given) => (std::path::absolute(given).map_err(|e| format!("{}: {e}", given.display()))?, None),
            None => {
                let temporary = tempfile::Builder::new().prefix("edgeflow-cluster-").tempdir();
                let temporary = temporary.map_err(|e| format!("cannot create a temporary directory: {e}"))?;
                (temporary.path().to_path_buf(), Some(temporary))
            }
        };
        for name in ["logs", "state"] {
            let path = data_dir.join(name);
            ef_store::claim_state_directory(&path).map_err(|e| format!("cannot create {}: {e}", path.display()))?;
        }
        let lock = lock(&data_dir)?;
        let logs = data_dir.join("logs");

        let text = |path: &Path| path.display().to_string();
        // Use the port after the API's port for HTTP if it is free, so that it is easy to guess.
        let beside = options.port.checked_add(1).filter(|port| options.port > 0 && check_port(*port).is_ok());
        let http = beside.unwrap_or(0);
        let mut args = vec![
            ("--listen", format!("127.0.0.1:{}", options.port)),
            ("--http", format!("127.0.0.1:{http}")),
            ("--data-dir", text(&data_dir.join("coordinator"))),
            ("--state", text(&data_dir.join("state"))),
        ];
        let ports = peer_ports(&data_dir, coordinators)?;
        args.extend((coordinators > 1).then(|| ("--id", "coordinator".into())));
        let mut first = ClusterProcess::start("coordinator", &coordinator, &args, &logs)?;
        let ready = first.ready(START_LIMIT).await?;
        let address = |key: &str| {
            let found = ready.get(key).map(|address| format!("http://{address}"));
            found.ok_or_else(|| format!("the coordinator is ready, but did not report its address for {key}"))
        };
        let mut url = address("grpc")?;
        let http = address("http")?;
        let link = ready.get("ui").unwrap_or(&http).clone();
        let mut processes = vec![first];
        let peer = url.clone();
        for (number, port) in (2..).zip(ports) {
            let name = format!("coordinator-{number}");
            let args = [
                ("--listen", format!("127.0.0.1:{port}")),
                ("--http", "127.0.0.1:0".into()),
                ("--data-dir", text(&data_dir.join(&name))),
                ("--state", text(&data_dir.join("state"))),
                ("--id", name.clone()),
                ("--peer", peer.clone()),
            ];

            let mut process = ClusterProcess::start(&name, &coordinator, &args, &logs)?;
            process.ready(START_LIMIT).await?;
            processes.push(process);
            url += &format!(",http://127.0.0.1:{port}");
        }
        let coordinators = processes.len();
        if coordinators > 1 {
            coordinators_ready(&url, coordinators).await?;
        }

        for index in 0..options.workers {
            let name = format!("worker-{}", index + 1);
            let (tier, site) = match options.tiers.len() {
                0 => ("cloud".to_string(), None),
                count => options.tiers[index % count].clone(),
            };

            let mut args = vec![
                ("--coordinator", url.clone()),
                ("--id", name.clone()),
                ("--data-dir", text(&data_dir.join(&name))),
                ("--data-listen", "127.0.0.1:0".to_string()),
                ("--slots", options.slots.to_string()),
                ("--memory", (options.memory_bytes / options.workers as u64).to_string()),
                ("--tier", tier),
            ];

            args.extend(site.map(|site| ("--site", site)));
            processes.push(ClusterProcess::start(&name, &worker, &args, &logs)?);
        }
        let mut ids = vec![];
        for process in &mut processes[coordinators..] {
            let ready = process.ready(START_LIMIT).await?;
            ids.push(ready.get("worker").cloned().unwrap_or_else(|| process.name.clone()));
        }
        workers_ready(&url, &ids).await?;
        Ok(Cluster { processes, coordinators, url, http, link, data_dir, _temporary: temporary, _lock: lock })
    }

    /// The local cluster's processes that have exited since the last call.
    pub fn deaths(&mut self) -> Vec<Death> {
        let mut deaths = vec![];
        for (index, process) in self.processes.iter_mut().enumerate() {
            if let Some(report) = process.died() {
                deaths.push(Death { is_coordinator: index < self.coordinators, report });
            }
        }
        deaths
    }

    /// The name and id of each process, starting with the coordinator.
    pub fn processes(&self) -> Vec<(String, u32)> {
        self.processes.iter().map(|process| (process.name.clone(), process.id())).collect()
    }

    /// Sends SIGTERM to all processes, and kills those that have not exited after a timeout.
    pub async fn stop(mut self) {
        for process in &mut self.processes {
            process.terminate();
        }
        let all_ended = async {
            while self.processes.iter_mut().any(|process| process.runs()) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // Ignore a timeout: processes that are still running are killed when the cluster is dropped.
        let _ = tokio::time::timeout(END_LIMIT, all_ended).await;
    }
}

/// The ports of the coordinators after the first. They are stored, because the coordinators find each other by them.
fn peer_ports(data_dir: &Path, coordinators: usize) -> Result<Vec<u16>, String> {
    let path = data_dir.join("coordinator-ports");
    let mut ports: Vec<u16> =
        std::fs::read_to_string(&path).unwrap_or_default().lines().filter_map(|it| it.parse().ok()).collect();
    if ports.len() >= coordinators {
        let shown = data_dir.display();
        let known = ports.len() + 1;
        return Err(format!("the cluster in {shown} has {known} coordinators; give --coordinators {known}"));
    }

    let free = (ports.len() + 1..coordinators).map(|_| std::net::TcpListener::bind(("127.0.0.1", 0)));
    let free: Vec<_> = free.collect::<Result<_, _>>().map_err(|e| format!("cannot find a free port: {e}"))?;
    if !free.is_empty() {
        ports.extend(free.iter().filter_map(|listener| listener.local_addr().ok()).map(|address| address.port()));
        let text: String = ports.iter().map(|port| format!("{port}\n")).collect();
        std::fs::write(&path, text).map_err(|e| format!("cannot write {}: {e}", path.display()))?;
    }
    Ok(ports)
}

/// Waits until all coordinators vote, so that the cluster survives a failure from its first moment.
async fn coordinators_ready(url: &str, count: usize) -> Result<(), String> {
    let client = Client::connect(url, false).map_err(|e| e.message)?;
    let looked = client.until(Some(START_LIMIT), async |client| {
        let listed = client.list_coordinators(ListCoordinatorsRequest {}).await?.coordinators;
        let voters = listed
            .iter()
            .filter(|it| it.role != "LEARNER" && CoordinatorStatus::parse(&it.state) == CoordinatorStatus::Ready)
            .count();
        Ok(if voters >= count { Break(voters) } else { Continue(voters) })
    });
    match looked.await.map_err(|e| e.message)? {
        crate::remote::Waited::Done(_) => Ok(()),
        crate::remote::Waited::Limit(voters) => {
            Err(format!("only {voters} of {count} coordinators are ready after {} s", START_LIMIT.as_secs()))
        }
    }
}

/// Waits until the coordinator lists the workers as ready, so that a job submitted next can be scheduled on them.
async fn workers_ready(url: &str, ids: &[String]) -> Result<(), String> {
    let client = Client::connect(url, false).map_err(|e| e.message)?;
    let looked = client.until(Some(START_LIMIT), async |client| {
        let workers = client.list_workers(ListWorkersRequest {}).await?.workers;
        let missing = ids.iter().filter(|id| !workers.iter().any(|worker| worker.id == **id && is_ready(worker)));
        let missing: Vec<&str> = missing.map(String::as_str).collect();
        Ok(if missing.is_empty() { Break(String::new()) } else { Continue(missing.join(", ")) })
    });

    match looked.await.map_err(|e| e.message)? {
        crate::remote::Waited::Done(_) => Ok(()),
        crate::remote::Waited::Limit(missing) => Err(format!(
            "these workers have not registered with the coordinator after {} s: {missing}",
            START_LIMIT.as_secs()
        )),
    }
}

/// Checks the port up front, because the coordinator's own error would only appear in its log.
fn check_port(port: u16) -> Result<(), String> {
    match std::net::TcpListener::bind(("127.0.0.1", port)) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "port {port} is not free ({error}); perhaps another cluster is running; --port 0 takes a free port"
        )),
    }
}

/// Locks the directory: two clusters in it would overwrite each other's state and logs.
fn lock(data_dir: &Path) -> Result<FileLock, String> {
    let lock = FileLock::take(&data_dir.join(".edgeflow-cluster-lock"));
    let lock = lock.map_err(|e| format!("cannot write to {}: {e}", data_dir.display()))?;
    lock.ok_or_else(|| format!("another cluster is running in {}", data_dir.display()))
}
