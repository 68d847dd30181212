//! A cluster with several coordinators keeps its jobs, and everything that it has acknowledged, when coordinators fail.

pub mod failover;
mod fencing;
mod health;
mod joining;
pub mod recovery;

use ef_tests::EfctlRun;
use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_rows, sorted, totals};
use ef_tests::netns::NamespaceNetwork;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::wait::PATIENCE;
use ef_tests::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use std::path::{Path, PathBuf};

/// A job that reads a monitored directory. Its output is compared with that of one process over the same files.
pub struct CheckedJob {
    pub id: String,
    feeder: WorkloadFeeder,
    directory: PathBuf,
}

fn cloud_totals(options: &str) -> String {
    totals(options).replace(", 'tier' = 'gateway'", "")
}

impl CheckedJob {
    /// Submits the job, and waits until its first rows are committed.
    pub fn submit(ctl: &EfctlClient, args: &[&str]) -> CheckedJob {
        let directory = ctl.directory().to_path_buf();
        let feeder = WorkloadFeeder::new(WorkloadGenerator::new(seed()), &WorkloadJob::new(&directory));
        let mut job = CheckedJob { id: ctl.submit("totals", &cloud_totals(FOLLOW), args), feeder, directory };
        job.progresses();
        job
    }

    /// Adds input, and waits until all input is committed.
    #[track_caller]
    pub fn progresses(&mut self) {
        self.feeder.feed(1);
        let rows = self.feeder.fed.iter().filter(|row| row.amount > 0).count();
        await_rows("the job's progress", &self.directory.join("kept"), rows);
    }

    #[track_caller]
    pub fn restarts(&self, ctl: &EfctlClient) -> u64 {
        let row = ctl.wait_state(&self.id, "RUNNING", PATIENCE);
        row["restarts"].as_u64().expect("a count")
    }

    #[track_caller]
    pub fn finish(mut self, ctl: &EfctlClient) {
        self.progresses();
        ctl.drain(&self.id);
        assert_totals(&self.directory, &[&self.directory]);
    }
}

/// Compares the output in `cloud` with that of one process that reads the input of all `sources`.
#[track_caller]
pub fn assert_totals(cloud: &Path, sources: &[&Path]) {
    let one = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(one.path().join("in")).expect("writable");
    for (number, source) in sources.iter().enumerate() {
        for file in std::fs::read_dir(source.join("in")).expect("it was fed").flatten() {
            let to = one.path().join("in").join(format!("{number}-{}", file.file_name().display()));
            std::fs::copy(file.path(), to).expect("writable");
        }
    }
    EfctlRun::sql(one.path(), &cloud_totals("")).done().success();
    for table in ["kept", "sums"] {
        assert!(!directory(&one.path().join(table)).is_empty());
        assert_same(table, &sorted(&cloud.join(table)), &sorted(&one.path().join(table)));
    }
}

/// Three hosts for coordinators, and one for everything else.
pub fn network() -> NamespaceNetwork {
    NamespaceNetwork::new(4).required()
}

/// Drops all packets to and from a coordinator's host, as after a power loss.
pub fn isolate(net: &NamespaceNetwork, host: usize) {
    (0..4).filter(|other| *other != host).for_each(|other| net.cut(host, other));
}

/// A number from the environment, for `make failover-test`.
pub fn scale(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |number| number.parse().expect("a number"))
}
