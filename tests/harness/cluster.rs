//! A cluster of real processes: one coordinator and any number of workers, on loopback or in network namespaces; or a
//! single `efctl serve` that is both.
//!
//! A restarted process keeps its data directory and its ports, as a service on a host does. All processes run in the
//! test's directory, so that relative paths in SQL mean the same to each. When the test fails, the end of their logs is
//! printed.

use crate::cluster_limit::ClusterPermit;
use crate::ctl::EfctlClient;
use crate::process::{TestHost, TestProcess, binary};
use crate::proxy::LinkProxy;
use crate::s3::{ACCESS_KEY, BUCKET, SECRET_KEY, TestS3Server};
use crate::servers::ports;
use crate::wait::PATIENCE;
use crate::workload_fixture::placement;
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The coordinator's data directory, relative to the test's directory.
const COORDINATOR_DATA: &str = "data-coordinator";

/// Number of log lines per process that a failed test prints.
const TAIL_LINES: usize = 40;

/// Where a test cluster stores its checkpoints: in a local directory or in S3.
#[derive(Clone, Debug)]
pub enum StateLocation {
    /// The subdirectory `state` of the test's directory.
    Directory,
    S3 {
        url: String,
        /// Environment variables for the coordinator and the workers.
        environment: Vec<(String, String)>,
        /// The local directory in which the test's S3 server stores the checkpoint objects.
        files: PathBuf,
    },
}

impl StateLocation {
    /// Stores state under `prefix` in the server's bucket. The job's SQL also needs [`TestS3Server::options`].
    pub fn in_s3(server: &TestS3Server, prefix: &str) -> StateLocation {
        let mut environment = server.environment().map(|(key, value)| (key.to_string(), value.to_string())).to_vec();
        // A coordinator lists the store at its first start, before any job has named the endpoint and the keys.
        let endpoint = format!("http://{}", server.address());
        let own =
            [("AWS_ENDPOINT", &*endpoint), ("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)];
        environment.extend(own.map(|(key, value)| (key.to_string(), value.to_string())));
        StateLocation::S3 { url: format!("s3://{BUCKET}/{prefix}"), environment, files: server.file(prefix) }
    }

    pub(crate) fn environment(&self) -> &[(String, String)] {
        match self {
            StateLocation::Directory => &[],
            StateLocation::S3 { environment, .. } => environment,
        }
    }
}

/// How one worker of a test cluster is started.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    pub id: String,
    pub tier: String,
    pub site: String,
    pub labels: Vec<(String, String)>,
    pub slots: u32,
    pub memory: String,
    pub host: TestHost,
    /// Whether to put proxies in front of the worker's data port and on its connection to the coordinator. Only on loopback.
    pub linked: bool,
    /// The worker's data directory. None: a subdirectory of the test's directory.
    pub data_dir: Option<PathBuf>,
    pub flags: Vec<String>,
}

impl WorkerOptions {
    /// A worker with two slots in the cloud tier.
    pub fn new(id: &str) -> WorkerOptions {
        WorkerOptions {
            id: id.into(),
            tier: "cloud".into(),
            site: String::new(),
            labels: Vec::new(),
            slots: 2,
            memory: "256MiB".into(),
            host: TestHost::loopback(),
            linked: false,
            data_dir: None,
            flags: Vec::new(),
        }
    }
}

/// How a test cluster of real processes is started: its workers, checkpoint location, timeouts and security.
#[derive(Clone, Debug)]
pub struct TestClusterOptions {
    pub workers: Vec<WorkerOptions>,
    pub state: StateLocation,
    pub heartbeat_interval: String,
    pub heartbeat_timeout: String,
    /// The (possibly simulated) host on which the coordinator runs.
    pub host: TestHost,
    pub flags: Vec<String>,
    /// If set, the coordinator runs as `efctl serve`, and these are the options of its built-in worker (only slots and
    /// memory apply).
    pub serve: Option<WorkerOptions>,
    /// Whether to use TLS and logins even on loopback: workers join with a token, and `efctl` authenticates as the
    /// owner of the coordinator's data directory.
    pub tls: bool,
    /// How long certificates are valid, as in `6s`.
    pub certificate_life: Option<String>,
    /// Seed of the random delays (jitter) that the network proxies add.
    pub seed: u64,
}

impl TestClusterOptions {
    /// Options for a cluster of `count` workers with two task slots each, named `w1`, `w2`, …
    pub fn workers(count: usize) -> TestClusterOptions {
        TestClusterOptions {
            workers: (1..=count).map(|n| WorkerOptions::new(&format!("w{n}"))).collect(),
            state: StateLocation::Directory,
            heartbeat_interval: "200ms".into(),
            heartbeat_timeout: "2s".into(),
            host: TestHost::loopback(),
            flags: Vec::new(),
            serve: None,
            tls: false,
            certificate_life: None,
            seed: 0,
        }
    }

    /// Options for a cluster that is a single `efctl serve` process with two task slots.
    pub fn one_process() -> TestClusterOptions {
        TestClusterOptions { serve: Some(WorkerOptions::new("own")), ..TestClusterOptions::workers(0) }
    }

    /// Options for a cluster of `count` workers with a long heartbeat timeout, so that a worker that is starved of CPU
    /// is not declared lost.
    pub fn patient(count: usize) -> TestClusterOptions {
        TestClusterOptions { heartbeat_timeout: "20s".into(), ..TestClusterOptions::workers(count) }
    }
}

/// Identifies one process of a test cluster: the coordinator or a worker. Workers are numbered in the order they were added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ClusterProcessId {
    Coordinator,
    Worker(usize),
}

/// The TCP proxies through which a worker's connections run, so that a test can cut them.
pub struct WorkerProxies {
    /// Proxy for the connection from this worker to the coordinator.
    pub control: LinkProxy,
    /// Proxy for the connections from other workers to this worker.
    pub data: LinkProxy,
}

struct Worker {
    options: WorkerOptions,
    /// The worker's process; None while the worker is down.
    process: Option<TestProcess>,
    port: u16,
    links: Option<WorkerProxies>,
}

/// A coordinator and its workers as real processes, which a test can kill, freeze and restart.
pub struct TestCluster {
    ctl: EfctlClient,
    options: TestClusterOptions,
    coordinator: Option<TestProcess>,
    ports: Ports,
    workers: Vec<Worker>,
    _permit: ClusterPermit,
}

/// Makes all `efctl` calls of `EfctlClient` available on the cluster.
impl Deref for TestCluster {
    type Target = EfctlClient;

    fn deref(&self) -> &EfctlClient {
        &self.ctl
    }
}

#[derive(Clone, Copy)]
struct Ports {
    grpc: u16,
    http: u16,
}

impl TestCluster {
    /// Starts all processes and waits until each is ready.
    #[track_caller]
    pub fn start(directory: &Path, options: TestClusterOptions) -> TestCluster {
        let mut cluster = TestCluster::start_without_waiting(directory, options);
        cluster.await_ready(ClusterProcessId::Coordinator);
        (0..cluster.workers.len()).for_each(|n| cluster.await_ready(ClusterProcessId::Worker(n)));
        cluster
    }

    #[track_caller]
    fn start_without_waiting(directory: &Path, mut options: TestClusterOptions) -> TestCluster {
        let permit = ClusterPermit::take();
        std::fs::create_dir_all(directory.join("logs")).expect("the test's own directory is writable");
        let ports = match options.host.ip.is_loopback() {
            true => Ports { grpc: free_port(), http: free_port() },
            // Fixed ports cannot collide here, because the coordinator has its own network namespace.
            false => Ports { grpc: 7070, http: 7071 },
        };
        let workers = std::mem::take(&mut options.workers);
        let mut ctl = EfctlClient::new(directory, options.host.clone(), &format!("{}:{}", options.host.ip, ports.grpc));
        ctl.environment = options.state.environment().to_vec();
        let tls = options.tls;
        if tls {
            ctl.coordinator = directory.join(COORDINATOR_DATA).display().to_string();
        }
        let mut cluster = TestCluster { ctl, options, coordinator: None, ports, workers: Vec::new(), _permit: permit };
        cluster.restart(ClusterProcessId::Coordinator);
        if tls {
            // The coordinator must be ready to create the workers' join tokens.
            cluster.await_ready(ClusterProcessId::Coordinator);
        }
        for options in workers {
            cluster.add_worker(options);
        }
        cluster
    }

    pub fn http(&self) -> SocketAddr {
        SocketAddr::from((self.options.host.ip, self.ports.http))
    }

    /// The local directory that contains all checkpoints; for S3, the folder that backs the URL.
    pub fn state_files(&self) -> PathBuf {
        match &self.options.state {
            StateLocation::Directory => self.directory.join("state"),
            StateLocation::S3 { files, .. } => files.clone(),
        }
    }

    /// Sets where the coordinator stores checkpoints from its next start.
    pub fn set_state(&mut self, state: StateLocation) {
        self.ctl.environment = state.environment().to_vec();
        self.options.state = state;
    }

    /// The directory of one job's files in the state store.
    pub fn job_files(&self, job: &str) -> PathBuf {
        self.state_files().join("jobs").join(job)
    }

    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    pub fn worker_id(&self, worker: usize) -> &str {
        &self.workers[worker].options.id
    }

    pub fn worker_data_dir(&self, worker: usize) -> PathBuf {
        let options = &self.workers[worker].options;
        options.data_dir.clone().unwrap_or_else(|| self.directory.join(format!("data-{}", options.id)))
    }

    /// The proxies on a worker's connections. Panics unless the worker was started with `linked`.
    #[track_caller]
    pub fn links(&self, worker: usize) -> &WorkerProxies {
        self.workers[worker].links.as_ref().expect("the worker was started with `linked`")
    }

    /// Starts another worker and returns its index, without waiting until it is ready.
    #[track_caller]
    pub fn add_worker(&mut self, options: WorkerOptions) -> usize {
        assert!(self.workers.iter().all(|worker| worker.options.id != options.id), "worker ids are unique");
        let loopback = options.host.ip.is_loopback();
        let port = if loopback { free_port() } else { 7072 };
        let number = self.workers.len();
        let links = options.linked.then(|| {
            assert!(loopback, "in a namespace there are better ways to cut a link");
            let seed = self.options.seed.wrapping_add(2 * number as u64);
            WorkerProxies {
                control: LinkProxy::start(SocketAddr::from((self.options.host.ip, self.ports.grpc)), seed),
                data: LinkProxy::start(SocketAddr::from((options.host.ip, port)), seed.wrapping_add(1)),
            }
        });
        if self.options.tls {
            let token = self.efctl(&["token", "create", "--role", "worker"]).success();
            std::fs::write(self.token_file(&options.id), token.stdout).expect("the test's own directory is writable");
        }
        self.workers.push(Worker { options, process: None, port, links });
        self.restart(ClusterProcessId::Worker(number));
        number
    }

    fn token_file(&self, worker: &str) -> PathBuf {
        self.directory.join(format!("token-{worker}"))
    }

    /// Starts or restarts the process with the same port and data directory. Does not wait until it is ready.
    #[track_caller]
    pub fn restart(&mut self, who: ClusterProcessId) {
        assert!(!self.is_up(who), "{who:?} is running");
        // A process that has already exited must still be reaped.
        self.kill(who);
        let (name, command) = match who {
            ClusterProcessId::Coordinator => ("coordinator", self.coordinator_command()),
            ClusterProcessId::Worker(n) => (self.workers[n].options.id.as_str(), self.worker_command(n)),
        };
        let process =
            TestProcess::start(name, command, &self.directory.join("logs")).unwrap_or_else(|e| panic!("{e:#}"));
        match who {
            ClusterProcessId::Coordinator => self.coordinator = Some(process),
            ClusterProcessId::Worker(n) => self.workers[n].process = Some(process),
        }
    }

    fn coordinator_command(&self) -> Command {
        let TestClusterOptions { host, state, heartbeat_interval, heartbeat_timeout, flags, serve, .. } = &self.options;
        let mut command = host.command(&binary(if serve.is_some() { "efctl" } else { "ef-coordinator" }));
        if serve.is_some() {
            command.arg("serve");
        }
        command.current_dir(&self.directory).envs(state.environment().iter().cloned());
        command.args(["--listen", &format!("{}:{}", host.ip, self.ports.grpc)]);
        command.args(["--http", &format!("{}:{}", host.ip, self.ports.http)]);
        command.arg("--data-dir").arg(self.directory.join(COORDINATOR_DATA));
        if self.options.tls {
            command.arg("--tls");
            let life = self.options.certificate_life.iter();
            command.envs(life.map(|life| ("EDGEFLOW_TEST_CERTIFICATE_LIFE", life)));
        }
        match state {
            StateLocation::Directory => command.arg("--state").arg(self.state_files()),
            StateLocation::S3 { url, .. } => command.args(["--state", url]),
        };
        match serve {
            None => {
                command.args(["--heartbeat-interval", heartbeat_interval, "--heartbeat-timeout", heartbeat_timeout])
            }
            Some(own) => command.args(["--slots", &own.slots.to_string(), "--memory", &own.memory]),
        };
        if !host.ip.is_loopback() {
            command.arg("--insecure");
        }
        for flag in flags {
            match flag.strip_prefix("--test-").filter(|_| serve.is_some()) {
                Some(bug) => command.env(format!("EDGEFLOW_TEST_{}", bug.to_uppercase().replace('-', "_")), "1"),
                None => command.arg(flag),
            };
        }
        command
    }

    fn worker_command(&self, worker: usize) -> Command {
        let Worker { options, port, links, .. } = &self.workers[worker];
        let mut command = options.host.command(&binary("ef-worker"));
        command.current_dir(&self.directory).envs(self.environment.iter().cloned());
        let direct = SocketAddr::from((self.options.host.ip, self.ports.grpc));
        let coordinator = links.as_ref().map_or(direct, |links| links.control.address());
        match self.options.tls {
            // Pass the join token at every start, as a systemd unit with a fixed command would.
            true => command.arg("--join").arg(self.token_file(&options.id)).arg(coordinator.to_string()),
            false => command.args(["--coordinator", &format!("http://{coordinator}")]),
        };
        command.args(["--id", &options.id, "--tier", &options.tier]);
        command.arg("--data-dir").arg(self.worker_data_dir(worker));
        command.args(["--slots", &options.slots.to_string(), "--memory", &options.memory]);
        if !options.site.is_empty() {
            command.args(["--site", &options.site]);
        }
        for (key, value) in &options.labels {
            command.args(["--label", &format!("{key}={value}")]);
        }
        let listen = format!("{}:{port}", options.host.ip);
        command.args(["--data-listen", &listen]);
        if let Some(links) = links {
            command.args(["--data-address", &links.data.address().to_string()]);
        }
        if !options.host.ip.is_loopback() {
            command.args(["--data-address", &listen, "--insecure"]);
        }
        command.args(&options.flags);
        command
    }

    /// Sets a worker's flags for its next start.
    pub fn set_flags(&mut self, worker: usize, flags: &[&str]) {
        self.workers[worker].options.flags = flags.iter().map(|flag| flag.to_string()).collect();
    }

    /// Waits for the process's `ready` line: the coordinator then accepts requests, and a worker is registered.
    #[track_caller]
    pub fn await_ready(&mut self, who: ClusterProcessId) {
        let ports = self.ports;
        let process = self.process_mut(who).unwrap_or_else(|| panic!("{who:?} is not running"));
        let ready = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        let says = |key: &str| ready.get(key).unwrap_or_else(|| panic!("{who:?} is ready without `{key}`: {ready:?}"));
        match who {
            ClusterProcessId::Coordinator => {
                let port = |key: &str| says(key).rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
                assert_eq!((port("grpc"), port("http")), (Some(ports.grpc), Some(ports.http)), "{ready:?}");
            }
            ClusterProcessId::Worker(n) => assert_eq!(says("worker"), &self.workers[n].options.id),
        }
    }

    fn process_mut(&mut self, who: ClusterProcessId) -> Option<&mut TestProcess> {
        match who {
            ClusterProcessId::Coordinator => self.coordinator.as_mut(),
            ClusterProcessId::Worker(n) => self.workers[n].process.as_mut(),
        }
    }

    fn process(&self, who: ClusterProcessId) -> Option<&TestProcess> {
        match who {
            ClusterProcessId::Coordinator => self.coordinator.as_ref(),
            ClusterProcessId::Worker(n) => self.workers[n].process.as_ref(),
        }
    }

    /// Whether the process was started and has neither been killed nor exited.
    pub fn is_up(&mut self, who: ClusterProcessId) -> bool {
        self.process_mut(who).is_some_and(|process| process.ended().is_none())
    }

    /// Whether the process has printed its `ready` line since its last start. Does not wait.
    pub fn is_ready(&self, who: ClusterProcessId) -> bool {
        self.process(who).is_some_and(|process| process.is_ready())
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self, who: ClusterProcessId) {
        match who {
            ClusterProcessId::Coordinator => drop(self.coordinator.take()),
            ClusterProcessId::Worker(n) => drop(self.workers[n].process.take()),
        }
    }

    #[track_caller]
    pub fn signal(&self, who: ClusterProcessId, signal: i32) {
        self.process(who).unwrap_or_else(|| panic!("{who:?} is not running")).signal(signal);
    }

    /// Suspends the process with SIGSTOP. Its connections stay open, and it does not notice the pause.
    #[track_caller]
    pub fn freeze(&self, who: ClusterProcessId) {
        self.signal(who, libc::SIGSTOP);
    }

    #[track_caller]
    pub fn thaw(&self, who: ClusterProcessId) {
        self.signal(who, libc::SIGCONT);
    }

    /// Sends SIGTERM and returns the exit code. None if the process did not exit in time, or was killed by a signal.
    #[track_caller]
    pub fn terminate(&mut self, who: ClusterProcessId) -> Option<i32> {
        self.signal(who, libc::SIGTERM);
        let process = self.process_mut(who).expect("it was there for the signal");
        let code = crate::wait::found(PATIENCE, || process.ended()).and_then(|status| status.code());
        self.kill(who);
        code
    }

    /// The index of a worker that runs tasks of this job; None if there is none or the coordinator does not respond.
    pub fn busy_worker(&self, job: &str) -> Option<usize> {
        let placed = placement(&self.try_json(&["describe", "job", job])?);
        let runs = |id: &str| placed.iter().any(|(_, workers)| workers.iter().any(|worker| worker == id));
        (0..self.workers()).find(|n| runs(self.worker_id(*n)))
    }

    /// Names of the process's threads. A task thread's name begins with the name of its first operator.
    pub fn threads(&self, who: ClusterProcessId) -> Vec<String> {
        self.process(who).map(TestProcess::threads).unwrap_or_default()
    }

    /// The last log lines of all processes.
    pub fn tails(&self) -> String {
        let all = self.coordinator.iter().chain(self.workers.iter().filter_map(|worker| worker.process.as_ref()));
        all.map(|process| process.tail(TAIL_LINES)).collect()
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.tails());
        }
    }
}

/// Returns an unused TCP port on loopback, allocated by [`ports`].
fn free_port() -> u16 {
    ports::free(1)[0]
}
