//! `efctl serve`: one process that is a whole cluster. Its jobs survive kill -9, SIGTERM and a reboot; every row counts
//! once whatever stops it, including a full disk; and it uses little memory when idle.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestClusterOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::disk::TmpfsDisk;
use ef_tests::faults::{FaultKind, FaultPlan, FaultRunFailure, UnreliableStateStore, run};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::shared::say;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;
use ef_tests::workload::FailingWebhook;
use ef_tests::workload_fixture::WorkloadFixture;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Number of faults to inject unless EDGEFLOW_CHAOS_FAULTS is set.
const FAULTS_SHORT: usize = 8;
/// Maximum resident memory without a job.
const RESIDENT_BYTES_MAX: u64 = 60_000_000;
/// Time for a process to release the memory that it used at startup.
const SETTLES: Duration = Duration::from_secs(10);

const NUMBERS: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
    'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '1000000000');
CREATE TABLE kept (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
INSERT INTO kept SELECT n FROM numbers;";

/// Flags that let the process choose free ports and store everything in `data`.
const FLAGS: [&str; 7] = ["serve", "--data-dir", "data", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"];

/// Starts `efctl serve` in `work`, with an empty temporary directory, as after a reboot.
fn serve(work: &Path) -> (TestProcess, EfctlClient, String) {
    let temporary = work.join("tmp");
    let _ = std::fs::remove_dir_all(&temporary);
    std::fs::create_dir(&temporary).expect("the test's own directory is writable");
    // Start it as systemd starts services: with a low soft limit of open files.
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 256 && exec \"$0\" \"$@\""]).arg(binary("efctl"));
    command.args(FLAGS).args(["--slots", "3", "--memory", "128mb"]).current_dir(work).env("TMPDIR", temporary);
    let mut process = TestProcess::start("serve", command, work).unwrap_or_else(|e| panic!("{e:#}"));
    let ready = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
    (process, EfctlClient::new(work, TestHost::loopback(), &ready["grpc"]), ready["http"].clone())
}

#[test]
fn one_process_takes_jobs_and_keeps_them_over_kill_sigterm_and_a_reboot() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let (mut process, mut ctl, mut http) = serve(work);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", process.pid())).expect("it runs");
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).expect("the kernel has this limit");
    let [soft, hard, _] = files.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{limits}") };
    assert!(soft == hard && soft != "256", "each site needs an open file or two: {files}");
    let workers = ctl.workers_listed().expect("it answers");
    assert_eq!(workers.len(), 1, "its own: {workers:?}");
    let own = (&workers[0]["state"], &workers[0]["slots"], &workers[0]["memory_bytes"]);
    assert_eq!(own, (&"READY".into(), &3.into(), &(128u64 << 20).into()), "ready means that its worker is taken");
    let job = ctl.submit("numbers", NUMBERS, &["-p", "1"]);
    ctl.wait_checkpoint(&job, 0);
    // A worker's log lines arrive with its heartbeats.
    let logged = || !ctl.efctl(&["logs", &job]).success().stdout.is_empty();
    assert!(wait::until(PATIENCE, logged), "it has no log");
    for args in [
        ["get", "tiers"].as_slice(),
        &["describe", "job", &job],
        &["events", &job],
        &["top", "--once"],
        &["checkpoint", &job, "--wait"],
        &["savepoint", &job, "--wait"],
        &["get", "savepoints"],
        &["rescale", &job, "-p", "2", "--dry-run"],
        &["stop", &job, "--dry-run"],
    ] {
        assert!(!ctl.efctl(args).success().stdout.is_empty(), "{args:?}");
    }
    for signal in [libc::SIGKILL, libc::SIGTERM, libc::SIGKILL] {
        let before = ctl.wait_checkpoint(&job, 0)["last_checkpoint"].as_u64().expect("a number");
        let checkpoints = ctl.checkpoints(&job).expect("it answers");
        let is_inside = |path: &str| Path::new(path).starts_with(work.join("data"));
        assert!(checkpoints.iter().any(|row| row["path"].as_str().is_some_and(is_inside)), "{checkpoints:?}");
        for (path, says) in [("/health", "ok"), ("/ready", "version"), ("/api/v1/jobs", &job), ("/metrics", &job)] {
            let page = page(&http, path).expect("it answers");
            assert!(page.status == 200 && page.body.contains(says), "{path}: {page:?}");
        }
        let second = EfctlRun::new(work, &FLAGS).done();
        assert_eq!(second.code, Some(1), "one process uses a data directory: {}", second.stderr);
        process.signal(signal);
        let ended = wait::found(PATIENCE, || process.ended()).expect("it ends");
        assert_eq!(ended.code(), (signal == libc::SIGTERM).then_some(0), "{}", process.tail(20));
        (process, ctl, http) = serve(work);
        ctl.wait_checkpoint(&job, before);
    }
    // Wait until the job runs again: its newest checkpoint may date from before the process was last killed.
    ctl.wait_state(&job, "RUNNING", PATIENCE);
    ctl.efctl(&["stop", &job, "--wait"]).success();
    let mut kept: Vec<u64> =
        objects(&directory(&work.join("kept"))).iter().map(|row| row["n"].as_u64().expect("a number")).collect();
    kept.sort_unstable();
    let all: Vec<u64> = (1..=kept.len() as u64).collect();
    assert!(!kept.is_empty() && kept == all, "{} rows, the last is {:?}", kept.len(), kept.last());
}

#[test]
fn idle_serve_uses_little_memory() {
    let work = tempfile::tempdir().expect("a temporary directory");
    // Measure the second start, when the data directory exists and the binary is in the page cache.
    drop(serve(work.path()));
    let (process, ctl, _) = serve(work.path());
    assert_eq!(ctl.jobs().expect("it answers").len(), 0);
    let resident = || process.resident_bytes().expect("it runs");
    let small = wait::until(SETTLES, || resident() <= RESIDENT_BYTES_MAX);
    let megabytes = resident() as f64 / 1e6;
    say(&format!("efctl serve at rest: {megabytes:.1} MB"));
    assert!(small, "{megabytes:.1} MB at rest, {} are allowed", RESIDENT_BYTES_MAX / 1_000_000);
}

#[test]
fn killed_and_frozen_at_any_moment_it_counts_every_row_once() {
    let seed = seed();
    let faults = std::env::var("EDGEFLOW_CHAOS_FAULTS");
    let plan = FaultPlan {
        seed,
        faults: faults.map_or(FAULTS_SHORT, |text| text.parse().expect("EDGEFLOW_CHAOS_FAULTS is a number")),
        kinds: vec![FaultKind::KillCoordinator, FaultKind::FreezeCoordinator],
        workers: 0,
        parallelism: 2,
        freeze_ms: 0..=0,
        pause_ms: 200..=1500,
        feed_every: Duration::from_millis(250),
        checkpoint_interval: "200 ms".into(),
        in_s3: false,
        backend: if seed.is_multiple_of(2) { "rocksdb".into() } else { "memory".into() },
        coordinator_flags: Vec::new(),
        worker_flags: Vec::new(),
        tls: false,
    };
    let work = tempfile::tempdir().expect("a temporary directory");
    match run(work.path(), &plan) {
        Ok(report) => {
            let rows = report.checked.rows;
            say(&format!("efctl serve: EDGEFLOW_SEED={seed}, {} faults, {rows} rows: exact", report.faults));
        }
        Err(FaultRunFailure::Output(what) | FaultRunFailure::Job(what)) => panic!("{what}"),
    }
}

#[test]
fn serve_waits_for_free_space_on_full_disk_and_loses_nothing() {
    const MEGABYTES: u32 = 96;
    let seed = seed();
    let mut disk = Err("not mounted".to_string());
    let mut following = WorkloadFixture::start_with(seed, TestClusterOptions::one_process(), 2, |job| {
        job.backend = "rocksdb".into();
        disk = TmpfsDisk::new(&job.directory.join("disk"), MEGABYTES);
        if let Ok(disk) = &disk {
            // Put everything that the process stores on the small disk: its log, live state and checkpoints.
            for name in ["data-coordinator", "state"] {
                let there = disk.directory().join(name);
                std::fs::create_dir(&there).and_then(|()| symlink(&there, job.directory.join(name))).expect("writable");
            }
        }
    });
    let disk = disk.required();
    for _ in 0..2 {
        following.feed(4);
        disk.fill();
        following.feeder.feed(4);
        wait::lasting(Duration::from_secs(3));
        assert!(
            following.cluster.is_up(ClusterProcessId::Coordinator),
            "EDGEFLOW_SEED={seed}: it ended on a full disk"
        );
        disk.free();
        following.feed(2);
    }
    following.finish();
}

/// Runs a job that fails midway and is restarted by the same process, and returns the checker's verdict.
fn after_a_failure(flags: &[&str]) -> Result<(), String> {
    let (seed, hook) = (seed(), FailingWebhook::default());
    let flags = flags.iter().map(|flag| flag.to_string()).collect();
    let options = TestClusterOptions { flags, ..TestClusterOptions::one_process() };
    let mut following = WorkloadFixture::start_with(seed, options, 2, |job| job.more = hook.sql());
    following.feed(4);
    hook.refuse(true);
    following.feeder.feed(4);
    assert!(wait::until(PATIENCE, || hook.refused() > 0), "EDGEFLOW_SEED={seed}: {:#}", following.row());
    hook.refuse(false);
    following.feeder.feed(2);
    let last = following.feeder.partitions() - 1;
    assert!(wait::until(PATIENCE, || hook.has(last)), "EDGEFLOW_SEED={seed}: {:#}", following.row());
    assert!(following.row()["restarts"].as_u64() >= Some(1), "EDGEFLOW_SEED={seed}: {:#}", following.row());
    following.cluster.wait_state(&following.id, "RUNNING", PATIENCE);
    following.cluster.drain(&following.id);
    following.outputs.check(seed, &following.feeder.fed).map(drop)
}

#[test]
fn failed_job_resumes_from_checkpoint_and_source_that_does_not_is_caught() {
    after_a_failure(&[]).unwrap_or_else(|wrong| panic!("{wrong}"));
    let wrong = after_a_failure(&["--test-skip-replay"]).expect_err("rows that were not read again are missed");
    assert!(wrong.contains("row lost"), "{wrong}");
}

#[test]
fn sink_that_publishes_before_completion_is_caught() {
    let (seed, mut store) = (seed(), None);
    let options = TestClusterOptions {
        flags: vec!["--test-commit-before-completion".into()],
        ..TestClusterOptions::one_process()
    };
    let mut following = WorkloadFixture::start_with(seed, options, 2, |job| {
        store = Some(UnreliableStateStore::directory(&job.directory))
    });
    let mut store = store.expect("made before the start");
    following.feed(4);
    // Take the state store down, so that no checkpoint completes: a sink with the deliberate early-commit bug still
    // publishes rows.
    store.down();
    following.feed(4);
    following.cluster.kill(ClusterProcessId::Coordinator);
    store.up();
    following.cluster.restart(ClusterProcessId::Coordinator);
    following.cluster.await_ready(ClusterProcessId::Coordinator);
    let fed = following.feeder.fed.len();
    assert!(wait::until(PATIENCE, || following.outputs.rows_visible() > fed), "EDGEFLOW_SEED={seed}: read once only");
    following.cluster.drain(&following.id);
    let wrong = following.outputs.check(seed, &following.feeder.fed).expect_err("rows came twice");
    assert!(wrong.contains("row came again"), "{wrong}");
}
