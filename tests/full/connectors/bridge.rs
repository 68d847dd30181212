//! Tests the `bridge` connector, which sends rows from one job to another, with real processes: a sending and a
//! receiving job produce the same result as one process, whichever is killed, and a disconnected site keeps running.

use ef_tests::disk::TmpfsDisk;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::proxy::LinkProxy;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::ports;
use ef_tests::table::json;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, RunningEfctl};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::path::{Path, PathBuf};
use std::time::Duration;

const COLUMNS: &str = "n BIGINT, device STRING, v BIGINT, ts TIMESTAMP(3)";

/// Generates one row per 50 ms of event time, up to two seconds out of order. `pace`: rows per second.
fn datagen(rows: u64, seed: u64, pace: Option<u64>) -> String {
    let pace = pace.map_or(String::new(), |pace| format!("'rows-per-second' = '{pace}', "));
    format!(
        "'connector' = 'datagen', {pace}'seed' = '{seed}', 'fields.n.kind' = 'sequence', 'fields.n.start' = '0',
         'fields.n.end' = '{}', 'fields.device.length' = '2', 'fields.device.distinct' = '5', 'fields.v.min' = '0',
         'fields.v.max' = '1000', 'fields.ts.event-time.start' = '2026-01-01 00:00:00',
         'fields.ts.event-time.step' = '50 ms', 'fields.ts.event-time.max-disorder' = '2 s'",
        rows - 1
    )
}

/// SQL of the receiving job: stores all rows, and sums them by device and ten-second window.
fn above(table: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE readings ({COLUMNS}, WATERMARK FOR ts AS ts - INTERVAL '3' SECOND) WITH ({table});
         CREATE TABLE kept ({COLUMNS}) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         CREATE TABLE sums (window_start TIMESTAMP(3), device STRING, c BIGINT, total BIGINT)
         WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
         INSERT INTO kept SELECT n, device, v, ts FROM readings;
         INSERT INTO sums SELECT window_start, device, COUNT(*), SUM(v)
         FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '10' SECOND))
         GROUP BY device, window_start, window_end;"
    )
}

fn below(input: &str, site: &str, address: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE input ({COLUMNS}) WITH ({input});
         CREATE TABLE up ({COLUMNS}) WITH ('connector' = 'bridge', 'stream' = 'readings', 'site' = '{site}',
             'address' = '{address}');
         INSERT INTO up SELECT n, device, v, ts FROM input;"
    )
}

/// Starts a job with one subtask: several sending subtasks would reorder rows more than the receiving table's watermark allows.
fn start(work: &Path, sql: &str) -> RunningEfctl {
    EfctlRun::sql(work, sql).args(&["--state-dir", "state", "-p", "1"]).start().expect("efctl starts")
}

/// Lists the checkpoints in the job's state directory.
fn checkpoints(work: &Path) -> Vec<PathBuf> {
    let entries = |path: PathBuf| std::fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    entries(work.join("state/jobs")).flat_map(|job| entries(job.join("chk"))).collect()
}

fn sorted(path: &Path) -> Vec<String> {
    let mut lines: Vec<String> = directory(path).lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

fn said(work: &Path) -> String {
    std::fs::read_to_string(work.join(".stderr")).unwrap_or_default()
}

#[test]
fn bridged_jobs_match_single_job_despite_kills_and_link_cuts() {
    const ROWS: u64 = 60_000;
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let [one, low, high] = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let port = ports::free(1)[0];
    let proxy = LinkProxy::start(([127, 0, 0, 1], port).into(), seed);
    let upper = above(&format!("'connector' = 'bridge', 'stream' = 'readings', 'listen' = '127.0.0.1:{port}'"));
    let lower = below(&datagen(ROWS, seed, Some(5_000)), "plant-a/line-3", &proxy.address().to_string());
    let (mut site, mut cloud) = (start(low.path(), &lower), start(high.path(), &upper));

    let mut faults = ["site", "cloud", "link"].repeat(4);
    faults.shuffle(&mut rng);
    for fault in &faults {
        wait::lasting(Duration::from_millis(rng.random_range(100..1200)));
        match *fault {
            "site" => {
                site.signal(libc::SIGKILL);
                site.wait().expect("it is gone");
                site = start(low.path(), &lower);
            }
            "cloud" => {
                cloud.signal(libc::SIGKILL);
                cloud.wait().expect("it is gone");
                cloud = start(high.path(), &upper);
            }
            _ => {
                proxy.cut();
                wait::lasting(Duration::from_millis(rng.random_range(0..300)));
                proxy.heal();
            }
        }
    }
    // The sending job ends once the receiving job has checkpointed all its rows.
    let what = format!("EDGEFLOW_SEED={seed}, after {faults:?}");
    let done = site.wait().unwrap_or_else(|error| panic!("{what}: {error}\nabove:\n{}", said(high.path())));
    assert_eq!(done.code, Some(0), "{what}: {}", done.stderr);

    EfctlRun::sql(one.path(), &above(&datagen(ROWS, seed, None))).done().success();
    let expected = sorted(&one.path().join("kept"));
    assert_eq!(expected.len() as u64, ROWS);
    let mut sums = sorted(&one.path().join("sums"));
    // The job that receives the rows is unbounded, so its last window never closes.
    let start_of = |line: &str| line.split(',').next().map(str::to_owned);
    let last = sums.last().and_then(|line| start_of(line));
    sums.retain(|line| start_of(line) != last);
    let all = wait::until(PATIENCE, || {
        directory(&high.path().join("kept")).lines().count() as u64 >= ROWS
            && directory(&high.path().join("sums")).lines().count() >= sums.len()
    });
    cloud.signal(libc::SIGINT);
    let done = cloud.wait().expect("it stops");
    assert!(all && done.code == Some(130), "{what}: {}", done.stderr);
    assert!(sorted(&high.path().join("kept")) == expected, "{what}: other rows");
    assert_eq!(sorted(&high.path().join("sums")), sums, "{what}");
}

#[test]
fn sites_run_without_their_parent_and_rows_arrive_in_order() {
    const ROWS: u64 = 20_000;
    let port = ports::free(1)[0];
    let sites = ["plant-a", "plant-b"].map(|site| {
        let work = tempfile::tempdir().expect("a temporary directory");
        let sql = below(&datagen(ROWS, 1, Some(10_000)), site, &format!("127.0.0.1:{port}"));
        // Kill the job, and in a second round stop it gracefully: neither may wait for the site's parent coordinator.
        for signal in [libc::SIGKILL, libc::SIGINT] {
            let before = checkpoints(work.path());
            let mut running = start(work.path(), &sql);
            let is_new = || checkpoints(work.path()).iter().any(|checkpoint| !before.contains(checkpoint));
            running.until(is_new).expect("it takes checkpoints");
            running.signal(signal);
            let done = running.wait().expect("it ends");
            assert_eq!(done.code, (signal == libc::SIGINT).then_some(130), "{site}: {}", done.stderr);
        }
        (start(work.path(), &sql), work, site)
    });
    let high = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE readings (n BIGINT, place STRING METADATA FROM 'site')
         WITH ('connector' = 'bridge', 'stream' = 'readings', 'listen' = '127.0.0.1:{port}');
         CREATE TABLE kept (n BIGINT, place STRING) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT n, place FROM readings;"
    );
    let cloud = start(high.path(), &sql);
    for (running, _work, site) in sites {
        let done = running.wait().unwrap_or_else(|error| panic!("{site}: {error}\nabove:\n{}", said(high.path())));
        assert_eq!(done.code, Some(0), "{site}: {}", done.stderr);
    }
    cloud.signal(libc::SIGINT);
    let done = cloud.wait().expect("it stops");
    assert_eq!(done.code, Some(130), "{}", done.stderr);
    let kept = directory(&high.path().join("kept"));
    let rows: Vec<serde_json::Value> = kept.lines().map(|line| serde_json::from_str(line).expect("a row")).collect();
    for site in ["plant-a", "plant-b"] {
        let found: Vec<u64> =
            rows.iter().filter(|row| row["place"] == site).filter_map(|row| row["n"].as_u64()).collect();
        assert!(found.iter().copied().eq(0..ROWS), "{site}: {} rows, or not in order", found.len());
    }
}

#[test]
fn receiver_without_a_state_directory_is_refused() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let port = ports::free(1)[0];
    let sql = above(&format!("'connector' = 'bridge', 'stream' = 'readings', 'listen' = '127.0.0.1:{port}'"));

    let refused = EfctlRun::sql(work.path(), &sql).done();
    assert!(refused.code == Some(1) && refused.stderr.contains("start it with --state-dir"), "{refused:?}");
}

#[test]
fn summary_counts_the_rows_that_a_full_buffer_has_dropped() {
    const ROWS: u64 = 12_000;
    let [low, high] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let port = ports::free(1)[0];
    let run = |work: &Path, sql: &str| {
        let sql = format!("SET 'execution.checkpointing.interval' = '200 ms'; {sql}");
        let args = ["--state-dir", "state", "-p", "1", "--summary-json", "summary.json"];
        EfctlRun::sql(work, &sql).args(&args).start().expect("efctl starts")
    };
    let sender_sql = format!(
        "CREATE TABLE input (v STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '6000',
             'number-of-rows' = '{ROWS}', 'fields.v.length' = '1000');
         CREATE TABLE up (v STRING) WITH ('connector' = 'bridge', 'stream' = 'readings', 'site' = 'plant-a',
             'address' = '127.0.0.1:{port}', 'log.max-size' = '4 mb', 'offline.on-full' = 'drop-oldest');
         INSERT INTO up SELECT v FROM input;"
    );
    let receiver_sql = format!(
        "CREATE TABLE readings (v STRING) WITH ('connector' = 'bridge', 'stream' = 'readings',
             'listen' = '127.0.0.1:{port}', 'on-gap' = 'continue');
         CREATE TABLE kept (n INT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT CHAR_LENGTH(v) FROM readings;"
    );

    let mut sender = run(low.path(), &sender_sql);
    sender.until(|| said(low.path()).contains("'log.max-size' sets its size")).expect("it warns");
    let receiver = run(high.path(), &receiver_sql);
    sender.wait().expect("it ends").success();
    receiver.signal(libc::SIGINT);
    receiver.wait().expect("it stops");

    let dropped_rows = json(&low.path().join("summary.json"))["dropped_rows"].as_u64().expect("a number");
    let arrived_rows = sorted(&high.path().join("kept")).len() as u64;
    // A row can be dropped after it was sent, while its acknowledgement is outstanding.
    assert!(dropped_rows > 0 && dropped_rows + arrived_rows >= ROWS, "{dropped_rows} dropped, {arrived_rows} arrived");
}

#[test]
fn site_with_externally_filled_disk_waits_and_loses_nothing() {
    const ROWS: u64 = 20_000;
    let [low, high] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let disk = TmpfsDisk::new(&low.path().join("state"), 64).required();
    let port = ports::free(1)[0];
    let mut site = start(low.path(), &below(&datagen(ROWS, 1, Some(5_000)), "plant-a", &format!("127.0.0.1:{port}")));
    site.until(|| !checkpoints(low.path()).is_empty()).expect("it takes checkpoints");
    disk.fill();
    site.until(|| said(low.path()).contains("the job waits until there is free space")).expect("it says so");
    assert!(!site.ended(), "{}", said(low.path()));
    let table = format!("'connector' = 'bridge', 'stream' = 'readings', 'listen' = '127.0.0.1:{port}'");
    let cloud = start(high.path(), &above(&table));
    disk.free();
    let done = site.wait().unwrap_or_else(|error| panic!("{error}\nabove:\n{}", said(high.path())));
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    cloud.signal(libc::SIGINT);
    assert_eq!(cloud.wait().expect("it stops").code, Some(130));
    assert_eq!(directory(&high.path().join("kept")).lines().count() as u64, ROWS);
}
