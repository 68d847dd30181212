//! A cloud and its child sites, each an `efctl serve` in its own directory. Each site has a link to the cloud that can
//! be cut, and its own input rows, which it reads from files in `in`.

pub mod clock;
pub mod cold_stores;
pub mod factories;
pub mod faults;
mod image;
pub mod jobs;
pub mod resource_usage;
pub mod station;

use crate::ctl::EfctlClient;
use crate::disk::TmpfsDisk;
use crate::process::{TestHost, TestProcess, binary, ready_line};
use crate::proxy::LinkProxy;
use crate::servers::ports;
use crate::wait::PATIENCE;
use crate::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Number of log lines per process that a failed test prints.
const TAIL_LINES: usize = 40;

/// One `efctl serve` process in a test: the cloud or an edge site. It keeps its address across restarts.
pub struct ServeProcess {
    pub ctl: EfctlClient,
    pub address: SocketAddr,
    /// Flags for the next start.
    pub flags: Vec<String>,
    /// Environment variables for the next start.
    pub environment: Vec<(String, String)>,
    process: Option<TestProcess>,
}

impl ServeProcess {
    /// Starts the process with `directory` as its working directory.
    #[track_caller]
    pub fn start(directory: &Path, flags: &[&str]) -> ServeProcess {
        std::fs::create_dir_all(directory.join("in")).expect("the test's own directory is writable");
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports::free(1)[0]));
        let ctl = EfctlClient::new(directory, TestHost::loopback(), &address.to_string());
        let flags = flags.iter().map(|flag| flag.to_string()).collect();
        let mut place = ServeProcess { ctl, address, flags, environment: Vec::new(), process: None };
        place.restart();
        place
    }

    /// Starts a site that connects directly to this process.
    #[track_caller]
    pub fn child(&self, directory: &Path, tier: &str, name: &str) -> ServeProcess {
        ServeProcess::start(
            directory,
            &["--tier", tier, "--site", name, "--parent", &format!("http://{}", self.address)],
        )
    }

    pub fn signal(&self, signal: i32) {
        self.process.as_ref().expect("it runs").signal(signal);
    }

    /// Restarts the process, killing it if it is running, and waits until it accepts requests.
    #[track_caller]
    pub fn restart(&mut self) {
        self.begin();
        self.process.as_mut().expect("just started").ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
    }

    /// Restarts the process, killing it if it is running, without waiting.
    #[track_caller]
    pub fn begin(&mut self) {
        self.kill();
        let directory = self.ctl.directory();
        let mut command = Command::new(binary("efctl"));
        command.args(["serve", "--data-dir", "data", "--http", "127.0.0.1:0", "--slots", "16", "--memory", "128mb"]);
        command.args(["--listen", &self.address.to_string()]).args(&self.flags).current_dir(directory);
        command.envs(self.environment.iter().cloned());
        self.process = Some(TestProcess::start("serve", command, directory).unwrap_or_else(|e| panic!("{e:#}")));
    }

    /// Whether the process has exited without being killed by the test.
    pub fn has_failed(&mut self) -> bool {
        self.process.as_mut().is_some_and(|process| process.ended().is_some())
    }

    pub fn is_ready(&self) -> bool {
        self.process.as_ref().is_some_and(TestProcess::is_ready)
    }

    /// The HTTP address of the process since its last start.
    #[track_caller]
    pub fn http(&self) -> String {
        let ready = self.process.as_ref().and_then(|process| ready_line(&process.said()));
        ready.expect("it runs")["http"].clone()
    }

    /// Kills the process with SIGKILL.
    pub fn kill(&mut self) {
        drop(self.process.take());
    }

    /// The process's whole output.
    pub fn read_output(&self) -> String {
        self.process.as_ref().map(|process| process.tail(usize::MAX)).unwrap_or_default()
    }

    /// The last lines of the process's output.
    pub fn tail(&self) -> String {
        self.process.as_ref().map(|process| process.tail(TAIL_LINES)).unwrap_or_default()
    }
}

/// An edge site of a test fleet: its `efctl serve` process, its link to the cloud, and its input.
pub struct TestSite {
    pub name: String,
    pub place: ServeProcess,
    /// The small disk that holds the site's data directory, if any. Declared after the process that uses it, so that it
    /// is dropped later.
    pub disk: Option<TmpfsDisk>,
    /// The proxy on the link to the cloud.
    pub link: LinkProxy,
    /// Generates the site's input rows; their `source` is the site's name.
    pub feeder: WorkloadFeeder,
}

/// A cloud and its edge sites, each a real `efctl serve` process.
pub struct TestFleet {
    pub cloud: ServeProcess,
    pub sites: Vec<TestSite>,
    seed: u64,
    // The temporary directory is the last field, so that it is dropped after the processes that use it.
    work: TempDir,
}

impl TestFleet {
    #[track_caller]
    pub fn start(seed: u64, sites: &[&str]) -> TestFleet {
        let work = tempfile::tempdir().expect("a temporary directory");
        let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
        let mut fleet = TestFleet { cloud, sites: Vec::new(), seed, work };
        for site in sites {
            fleet.add(site);
        }
        fleet
    }

    /// Starts another site.
    #[track_caller]
    pub fn add(&mut self, name: &str) {
        self.add_on(name, |_| None);
    }

    /// Starts another site. `disk` may mount a small disk for its data directory.
    #[track_caller]
    pub fn add_on(&mut self, name: &str, disk: impl FnOnce(&Path) -> Option<TmpfsDisk>) {
        let seed = self.seed.wrapping_add(self.sites.len() as u64);
        let link = LinkProxy::start(self.cloud.address, seed);
        let directory = self.work.path().join(name);
        let disk = disk(&directory.join("data"));
        let parent = format!("http://{}", link.address());
        let place = ServeProcess::start(&directory, &["--tier", "gateway", "--site", name, "--parent", &parent]);
        let workload = WorkloadGenerator { source: name.into(), ..WorkloadGenerator::new(seed) };
        let feeder = WorkloadFeeder::new(workload, &WorkloadJob::new(&directory));
        self.sites.push(TestSite { name: name.into(), place, disk, link, feeder });
    }

    /// Feeds each site `partitions` more input partitions.
    pub fn feed(&mut self, partitions: u32) {
        self.sites.iter_mut().for_each(|site| site.feeder.feed(partitions));
    }

    /// Copies all sites' files into one directory `in` for an `efctl run` over all the data.
    pub fn collect(&self, directory: &Path) {
        let to = directory.join("in");
        std::fs::create_dir_all(&to).expect("the test's own directory is writable");
        for (number, site) in self.sites.iter().enumerate() {
            for file in std::fs::read_dir(site.place.ctl.directory().join("in")).expect("made at its start") {
                let file = file.expect("readable").path();
                let name = file.file_name().expect("a file").to_string_lossy().into_owned();
                std::fs::copy(&file, to.join(format!("{number}-{name}"))).expect("writable");
            }
        }
    }

    pub fn tails(&self) -> String {
        let places = std::iter::once(&self.cloud).chain(self.sites.iter().map(|site| &site.place));
        places.map(ServeProcess::tail).collect()
    }
}

impl Drop for TestFleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.tails());
        }
    }
}
