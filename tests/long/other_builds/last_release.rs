//! A cloud and a site are upgraded from the last release to this build, and back. The cloud is either one `efctl serve`, or a
//! cluster whose processes restart one at a time, as docs/operate/upgrade.md describes.

mod connectors;

use crate::full::cluster::coordinators::assert_totals;
use crate::full::releases::upkeep::{UpgradableService, replace_binaries};
use ef_tests::fleet::jobs::{FOLLOW, await_rows, totals};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::process::binary;
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use std::path::{Path, PathBuf};
use std::process::Command;

const COORDINATORS: usize = 3;
const WORKERS: [&str; 3] = ["w1", "w2", "w3"];

#[test]
#[ignore = "builds the last release: `make upgrade-test`"]
fn upgrade_from_the_last_release_and_back() {
    replace_binaries(find_released_binary());
}

#[test]
#[ignore = "builds the last release: `make upgrade-test`"]
fn rolling_upgrade_and_downgrade_of_cluster_and_site_keep_exact_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let old = link_binaries(&find_released_binary(), work.path().join("old"));
    let new = link_binaries(&binary("efctl"), work.path().join("new"));
    let mut cluster = ClusterWithSite::start(work.path(), &old);

    cluster.restart_coordinators(&new);
    cluster.restart_workers(&new);
    cluster.restart_site(&new);

    cluster.restart_site(&old);
    cluster.restart_workers(&old);
    cluster.restart_coordinators(&old);

    cluster.numbers.finish();
    cluster.group.ctl.drain(&cluster.site_job);
    assert_totals(work.path(), &[&work.path().join("site")]);
}

fn find_released_binary() -> PathBuf {
    let released = PathBuf::from(std::env::var_os("EDGEFLOW_RELEASED").expect("`make upgrade-test` names the release"));
    let version = |efctl: &Path| Command::new(efctl).arg("version").output().expect("efctl starts").stdout;
    assert_ne!(version(&released), version(&binary("efctl")), "EDGEFLOW_RELEASED must be another release");
    released
}

/// Creates and returns a directory in which `efctl` has its three names.
fn link_binaries(efctl: &Path, directory: PathBuf) -> PathBuf {
    std::fs::create_dir(&directory).expect("writable");
    for name in ["efctl", "ef-coordinator", "ef-worker"] {
        std::os::unix::fs::symlink(efctl, directory.join(name)).expect("writable");
    }
    directory
}

/// A cluster with TLS and two stateful jobs. One counts `numbers` by key, and the other sums the site's `readings` in windows.
struct ClusterWithSite {
    group: TestGroup,
    worker_flags: [String; 3],
    site: UpgradableService,
    site_job: String,
    numbers: NumberFeeder,
    readings: WorkloadFeeder,
}

impl ClusterWithSite {
    fn start(work: &Path, binaries: &Path) -> ClusterWithSite {
        let options =
            TestGroupOptions { binaries: Some(binaries.into()), ..TestGroupOptions::loopback(COORDINATORS, true) };
        let mut group = TestGroup::start(work, options);
        let worker_token = group.token(0, &["worker", "--uses", "3"]);
        let worker_flags = ["--join".to_owned(), worker_token, group.members[0].grpc.to_string()];
        for name in WORKERS {
            let worker = group.start_worker(name, &worker_flags.each_ref().map(String::as_str));
            group.workers.push(worker);
        }

        // Five subtasks do not fit on one worker, so workers of both releases exchange rows.
        let numbers = NumberFeeder::start(&[work.to_path_buf()], work, 5, 200);
        group.ctl.submit("counts", &numbered::sql(&work.to_string_lossy(), ""), &["-p", "5"]);

        let site_directory = work.join("site");
        std::fs::create_dir_all(site_directory.join("in")).expect("writable");
        let mut site = UpgradableService::new(&site_directory);
        let site_token = group.token(0, &["site"]);
        let site_flags = ["--slots", "16", "--site", "plant", "--parent", &group.url(0), "--join", &site_token];
        site.start(&binaries.join("efctl"), "data", &site_flags);
        let is_connected = wait::until(PATIENCE, || {
            group.ctl.try_json(&["get", "sites", "plant"]).is_some_and(|site| site["state"] == "CONNECTED")
        });
        assert!(is_connected, "the site does not connect");

        let readings = WorkloadFeeder::new(WorkloadGenerator::new(seed()), &WorkloadJob::new(&site_directory));
        let site_job = group.ctl.submit("totals", &totals(FOLLOW), &["-p", "1"]);

        let mut cluster = ClusterWithSite { group, worker_flags, site, site_job, numbers, readings };
        cluster.await_progress("the cluster", binaries);
        cluster
    }

    fn restart_coordinators(&mut self, binaries: &Path) {
        self.group.use_binaries(binaries);
        for member in 0..COORDINATORS {
            self.readings.feed(1);
            self.group.signal(member, libc::SIGTERM);
            let (code, log) = self.group.await_exit(member);
            assert_eq!(code, Some(0), "{log}");

            self.group.restart(member);
            self.group.await_voters(COORDINATORS);
            self.await_progress(&format!("c{}", member + 1), binaries);
        }
    }

    fn restart_workers(&mut self, binaries: &Path) {
        self.group.use_binaries(binaries);
        for (index, name) in WORKERS.into_iter().enumerate() {
            self.readings.feed(1);
            let worker = &mut self.group.workers[index];
            worker.signal(libc::SIGTERM);
            let status = wait::found(PATIENCE, || worker.ended()).expect("the worker exits");
            assert_eq!(status.code(), Some(0), "{}", worker.tail(20));

            self.group.workers[index] =
                self.group.start_worker(name, &self.worker_flags.each_ref().map(String::as_str));
            self.await_progress(name, binaries);
        }
    }

    fn restart_site(&mut self, binaries: &Path) {
        self.readings.feed(1);
        self.site.start(&binaries.join("efctl"), "data", &["--slots", "16"]);
        self.await_progress("the site", binaries);
    }

    /// Waits until both jobs have committed input that was written after `process` started.
    fn await_progress(&mut self, process: &str, binaries: &Path) {
        println!("{process} has started from {}", binaries.display());
        self.readings.feed(1);

        let rows = self.readings.fed.iter().filter(|row| row.amount > 0).count();
        await_rows(process, &self.group.ctl.directory().join("kept"), rows);
        self.numbers.await_progress();
    }
}
