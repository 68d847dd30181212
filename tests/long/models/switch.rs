//! Model versions switch only at barriers, even when processes are killed: the rows between two checkpoints use one
//! set of model versions, each row has the score of the version that it names, and no row is published twice.
//!
//! `EDGEFLOW_KILLS` sets the number of kills.

use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::onnx::{self, OnnxGraphBuilder};
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

const VERSIONS: u64 = 6;

/// SQL in which one sink subtask writes the rows of all eight scoring subtasks, and starts a new file at each barrier.
fn job(directory: &Path) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         SET 'restart-strategy.type' = 'fixed-delay';
         SET 'restart-strategy.fixed-delay.attempts' = '100000';
         SET 'restart-strategy.fixed-delay.delay' = '50 ms';
         CREATE TABLE readings (seq BIGINT, device AS MOD(seq, 50), x AS CAST(MOD(seq, 1000) AS DOUBLE)) WITH (
           'connector' = 'datagen', 'rows-per-second' = '2000', 'fields.seq.kind' = 'sequence', 'fields.seq.start' = '0',
           'fields.seq.end' = '1000000000');
         CREATE MODEL m INPUT (x DOUBLE) OUTPUT (y DOUBLE, version BIGINT METADATA, variant STRING METADATA)
           WITH ('provider' = 'registry');
         CREATE TABLE scores (seq BIGINT, y DOUBLE, version BIGINT, variant STRING, place BIGINT)
           WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'json');
         CREATE VIEW scored AS SELECT *, PROCTIME() AS now
           FROM ML_PREDICT(TABLE readings, MODEL m, DESCRIPTOR(x), MAP['split-key', 'device']);
         INSERT INTO scores SELECT seq, y, version, variant, COUNT(*) OVER (ORDER BY now ROWS 1 PRECEDING) FROM scored;",
        directory.join("scores").display()
    )
}

fn register(ctl: &EfctlClient, file: &[u8]) {
    std::fs::write(ctl.directory().join("m.onnx"), file).expect("the test's own directory is writable");
    ctl.efctl(&["model", "register", "m", "m.onnx"]).success();
}

/// Starts the cluster and the job. Version v of the model predicts 1000 v + x.
fn start(directory: &Path, options: TestClusterOptions) -> (TestCluster, String) {
    let cluster = TestCluster::start(directory, options);
    (1..=VERSIONS).for_each(|version| register(&cluster, &onnx::linear(&[1.0], 1000.0 * version as f32)));
    let id = cluster.submit("scores", &job(directory), &["-p", "8"]);
    cluster.wait_checkpoint(&id, 1);
    (cluster, id)
}

fn workers(flags: &[&str]) -> TestClusterOptions {
    let mut options = TestClusterOptions::patient(2);
    for worker in &mut options.workers {
        (worker.slots, worker.flags) = (4, flags.iter().map(|flag| flag.to_string()).collect());
    }
    options
}

/// Checks the published output. Returns the number of model version switches, or the violated guarantee.
fn check(directory: &Path) -> Result<usize, String> {
    let (mut seen, mut assignments) = (BTreeSet::new(), BTreeMap::new());
    for file in std::fs::read_dir(directory.join("scores")).expect("the job has written").flatten() {
        let name = file.file_name().to_string_lossy().into_owned();
        let text =
            if name.starts_with("part-") { std::fs::read_to_string(file.path()).expect("text") } else { continue };
        let (mut by_variant, mut by_device) = (BTreeMap::new(), BTreeMap::new());
        for row in objects(&text) {
            let [seq, version] = ["seq", "version"].map(|column| row[column].as_u64().expect("a number"));
            if !seen.insert(seq) {
                return Err(format!("row {seq} is published twice"));
            }
            if row["y"].as_f64() != Some((1000 * version + seq % 1000) as f64) {
                return Err(format!("{row:?} has not the score of its version"));
            }
            if *by_variant.entry(row["variant"].to_string()).or_insert(version) != version
                || *by_device.entry(seq % 50).or_insert(version) != version
            {
                return Err(format!("two assignments between two checkpoints, in {name}"));
            }
        }
        let order: Vec<u64> = name.split(['-', '.']).filter_map(|part| part.parse().ok()).collect();
        assignments.insert(order, by_variant);
    }
    let assignments: Vec<_> = assignments.into_values().collect();
    println!("{} rows in {} checkpoints", seen.len(), assignments.len());
    Ok(assignments.windows(2).filter(|pair| pair[0] != pair[1]).count())
}

/// Requests a random change of the model. The registry may reject it, for example a second concurrent rollout.
fn change(ctl: &EfctlClient, rng: &mut SmallRng) {
    let version = rng.random_range(1..=VERSIONS).to_string();
    let rollout = ["rollout", "m", &version, "--steps", "shadow,30%,100%", "--every", "1ms", "--min-rows", "200"];
    let args: &[&str] = match rng.random_range(0..5) {
        0 | 1 => &["promote", "m", &version],
        2 | 3 => &rollout,
        _ => &["rollback", "m"],
    };
    ctl.efctl(&[&["model"], args].concat());
}

/// Waits until the job has loaded the versions of the last change. On a busy machine, the next kill could come first.
fn await_switch(ctl: &EfctlClient) {
    let is_current = || ctl.try_json(&["describe", "model", "m"]).is_some_and(|it| it["uses"][0]["state"] == "CURRENT");
    assert!(wait::until(PATIENCE, is_current), "{:#}", ctl.json(&["describe", "model", "m"]));
}

#[test]
fn versions_switch_at_barriers_despite_kills_during_rollouts() {
    let kills: usize = std::env::var("EDGEFLOW_KILLS").map_or(8, |text| text.parse().expect("a number"));
    let (work, mut rng) = (tempfile::tempdir().expect("a temporary directory"), SmallRng::seed_from_u64(seed()));
    let (mut cluster, id) = start(work.path(), workers(&[]));
    for _ in 0..kills {
        change(&cluster, &mut rng);
        // Pause for a random, mostly short time, to hit model version switches: each takes tens of milliseconds, and a
        // rollout causes several within a second.
        wait::nap(Duration::from_secs_f64(0.6 * rng.random::<f64>().powi(4)));
        let who = [ClusterProcessId::Coordinator, ClusterProcessId::Worker(0), ClusterProcessId::Worker(1)]
            [rng.random_range(0..3)];
        cluster.kill(who);
        cluster.restart(who);
        cluster.await_ready(who);
        let last = cluster.wait_state(&id, "RUNNING", PATIENCE)["last_checkpoint"].as_u64().expect("an epoch");
        cluster.wait_checkpoint(&id, last + 1);
        await_switch(&cluster);
    }
    for version in ["1", "2", "3"] {
        cluster.efctl(&["model", "promote", "m", version, "--wait=60s"]).success();
    }
    cluster.drain(&id);
    let switches = check(work.path()).unwrap_or_else(|broken| panic!("{broken}\n{}", cluster.tails()));
    println!("{kills} kills, {switches} switches");
    assert!(switches > kills / 4, "{switches} switches");
}

#[test]
fn workers_that_switch_before_the_barrier_are_caught() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (cluster, id) = start(work.path(), workers(&["--test-switch-at-once"]));
    let is_found = |version: u64| {
        cluster.efctl(&["model", "promote", "m", &(1 + version % VERSIONS).to_string(), "--wait=60s"]).success();
        check(work.path()).err()
    };
    let broken = (1..300).find_map(is_found).expect("the bug shows");
    cluster.drain(&id);
    assert!(broken.contains("two assignments"), "{broken}");
}

#[test]
fn files_that_cannot_be_loaded_are_refused_and_the_job_scores_on() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (mut cluster, id) = start(work.path(), workers(&[]));
    let good = onnx::linear(&[1.0], 0.0);
    // This model would allocate terabytes for one row.
    let greedy = OnnxGraphBuilder::default()
        .integers("shape", &[100_000, 100_000, 100, 1])
        .node("Expand", &["x", "shape"], "y")
        .file(1);
    for (file, says) in [(&b"no model"[..], "ONNX"), (&good[..good.len() / 2], "ONNX"), (&greedy, "m.onnx")] {
        std::fs::write(cluster.directory().join("m.onnx"), file).expect("writable");
        let done = cluster.efctl(&["model", "register", "m", "m.onnx"]);
        assert!(done.code == Some(2) && done.stderr.contains(says), "{done:?}");
    }
    register(&cluster, &onnx::linear(&[1.0, 2.0], 0.0));
    let wide = (VERSIONS + 1).to_string();
    for how in ["rollout", "promote"] {
        let done = cluster.efctl(&["model", how, "m", &wide, "--wait=60s"]);
        assert!(done.code == Some(1) && done.stderr.contains("does not fit the graph's inputs"), "{done:?}");
    }
    // A job that has never run starts as soon as the model's champion (current version) is one that it can load.
    let other = job(work.path()).replace("/scores'", "/others'");
    let (rows, restarts) = (cluster.job(&id).expect("it runs")["rows_in"].clone(), |id: &str| {
        cluster.job(id).map(|it| it["restarts"].clone())
    });
    assert_eq!(restarts(&id), Some(0.into()), "after {rows} rows");
    cluster.drain(&id);
    let second = cluster.submit("others", &other, &["-p", "2"]);
    cluster.wait_job(&second, "a failure", PATIENCE, |row| row["restarts"].as_u64() > Some(0));
    cluster.efctl(&["model", "rollback", "m", "--wait=60s"]).success();
    cluster.wait_checkpoint(&second, 1);
    assert!((0..2).all(|worker| cluster.is_up(ClusterProcessId::Worker(worker))));
    assert_eq!(check(work.path()), Ok(0));
}
