//! The steps of docs/operate/upgrade.md with real processes: a service and a fleet are upgraded and rolled back, and a backup
//! is restored, moved to another directory, and inspected beside the original.

use ef_tests::ctl::EfctlClient;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::rows::directory;
use ef_tests::servers::ports;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// An `efctl serve` that keeps its address across restarts, with its paths under `work`.
pub struct UpgradableService {
    pub ctl: EfctlClient,
    address: String,
    process: Option<TestProcess>,
}

impl UpgradableService {
    pub fn new(work: &Path) -> UpgradableService {
        let address = format!("127.0.0.1:{}", ports::free(1)[0]);
        UpgradableService { ctl: EfctlClient::new(work, TestHost::loopback(), &address), address, process: None }
    }

    /// Stops the service as systemd does, if it is running, and starts `program` on the data directory `data`.
    #[track_caller]
    pub fn start(&mut self, program: &Path, data: &str, flags: &[&str]) {
        self.stop();
        let mut command = Command::new(program);
        command.args([
            "serve",
            "--data-dir",
            data,
            "--listen",
            &self.address,
            "--http",
            "127.0.0.1:0",
            "--memory",
            "128mb",
        ]);
        command.args(flags).current_dir(self.ctl.directory());
        let mut process =
            TestProcess::start("serve", command, self.ctl.directory()).unwrap_or_else(|e| panic!("{e:#}"));
        process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        self.process = Some(process);
    }

    #[track_caller]
    pub fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        process.signal(libc::SIGTERM);
        let ended = wait::found(PATIENCE, || process.ended()).expect("it ends");
        assert_eq!(ended.code(), Some(0), "{}", process.tail(20));
    }

    /// Waits until the job has completed another checkpoint.
    #[track_caller]
    fn await_progress(&self, job: &str) {
        let last = self.ctl.wait_state(job, "RUNNING", PATIENCE)["last_checkpoint"].as_u64().expect("a number");
        self.ctl.wait_checkpoint(job, last);
    }
}

#[track_caller]
fn copy(work: &Path, from: &str, to: &str) {
    let _ = std::fs::remove_dir_all(work.join(to));
    let status = Command::new("cp").args(["-a", from, to]).current_dir(work).status().expect("cp is there");
    assert!(status.success(), "{status}");
}

/// Counts how often the job wrote each number of its input sequence ([`numbers`]) to `kept`, and asserts that none is missing.
#[track_caller]
pub fn written(kept: &Path) -> BTreeMap<u64, usize> {
    let mut times = BTreeMap::new();
    for row in objects(&directory(kept)) {
        *times.entry(row["n"].as_u64().expect("a number")).or_default() += 1;
    }
    let last = times.last_key_value().map_or(0, |(last, _)| *last);
    assert!(last > 0 && times.len() as u64 == last, "{} numbers up to {last}", times.len());
    times
}

pub fn numbers(place: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '500', {place}
             'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000000');
         CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT n FROM numbers;"
    )
}

/// Lets the sink of [`numbers`] write the rows since a backup again.
pub fn allow_rewind(sql: &str) -> String {
    sql.replace("'path' = 'kept',", "'path' = 'kept', 'sink.allow-output-rewind' = 'true',")
}

#[test]
fn backup_is_restored_and_moved_and_leaves_the_original_alone() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (work, program) = (work.path(), binary("efctl"));
    let mut service = UpgradableService::new(work);
    service.start(&program, "data", &[]);
    let job = service.ctl.submit("numbers", &numbers(""), &["-p", "1"]);
    service.await_progress(&job);
    service.stop();
    copy(work, "data", "backup");
    copy(work, "kept", "kept-then");
    service.start(&program, "data", &[]);
    service.await_progress(&job);

    // Start a second service on the backup while the original is running: each must write its own checkpoints.
    let beside = work.join("beside");
    std::fs::create_dir(&beside).expect("writable");
    copy(work, "backup", "beside/data");
    copy(work, "kept-then", "beside/kept");
    let mut other = UpgradableService::new(&beside);
    other.start(&program, "data", &[]);
    (0..3).for_each(|_| other.await_progress(&job));
    other.stop();
    service.start(&program, "data", &[]);
    service.await_progress(&job);
    service.stop();
    assert!(written(&work.join("kept")).values().all(|times| *times == 1), "nothing has come twice so far");

    // Restore the backup in another directory: the rows since the backup are written again only with consent.
    std::fs::remove_dir_all(work.join("data")).expect("writable");
    std::fs::rename(work.join("backup"), work.join("moved")).expect("writable");
    service.start(&program, "moved", &[]);
    service
        .ctl
        .wait_job(&job, "a refusal", PATIENCE, |row| row["cause"].to_string().contains("sink.allow-output-rewind"));
    let rewinding = allow_rewind(&numbers(""));
    service.ctl.efctl(&["submit", &service.ctl.write_sql("numbers", &rewinding), "--replace", &job]).success();
    service.await_progress(&job);
    service.ctl.efctl(&["stop", &job, "--wait"]).success();
    let times = written(&work.join("kept"));
    assert!(times.values().all(|times| *times <= 2) && times[&1] == 1, "{times:?}");
}

#[test]
fn cloud_and_site_restart_in_turn() {
    replace_binaries(binary("efctl"));
}

/// Replaces the binary `before` by this build in the cloud and at a site, and then back, while a job runs over both.
pub fn replace_binaries(before: PathBuf) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let at = |name: &str| {
        std::fs::create_dir(work.path().join(name)).expect("writable");
        UpgradableService::new(&work.path().join(name))
    };
    let (mut cloud, mut site, now) = (at("cloud"), at("site"), binary("efctl"));
    cloud.start(&before, "data", &[]);
    let parent = format!("http://{}", cloud.address);
    site.start(&before, "data", &["--parent", &parent, "--site", "plant-a/line-1"]);
    let job = cloud.ctl.submit("numbers", &numbers("'tier' = 'gateway',"), &[]);
    let kept = work.path().join("cloud/kept");
    let arrives = |what: &str| {
        let before = objects(&directory(&kept)).len();
        assert!(wait::until(PATIENCE, || objects(&directory(&kept)).len() > before + 500), "no more rows: {what}");
    };
    arrives("the first");
    cloud.start(&now, "data", &[]);
    arrives("a newer cloud over an older site");
    site.start(&now, "data", &[]);
    arrives("both are newer");
    site.start(&before, "data", &[]);
    arrives("the site has gone back");
    cloud.start(&before, "data", &[]);
    arrives("the cloud has gone back");
    cloud.ctl.efctl(&["stop", &job, "--wait"]).success();
    assert!(written(&kept).values().all(|times| *times == 1), "each number once");
}
