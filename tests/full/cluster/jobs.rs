//! Behaviour of a cluster without faults: a job gives the same result on several workers as in one process; jobs wait
//! for workers, and placement respects table options, cordons and drains; commands accept names and ids, dry runs
//! change nothing, and exit codes report the outcome.

use ef_tests::checker::CheckedCounts;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use ef_tests::rows::{assert_same, csv, directory, ndjson};
use ef_tests::seed::seed;
use ef_tests::shared;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload_fixture::{WorkloadFixture, placement};
use serde_json::Value;
use std::collections::BTreeSet;

/// An unbounded job.
const ENDLESS: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
CREATE TABLE result (n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO result SELECT n FROM numbers;";

/// The JSON entry of worker `id` in the output of `efctl get workers`.
#[track_caller]
fn worker(cluster: &TestCluster, id: &str) -> Value {
    let workers = wait::found(PATIENCE, || cluster.workers_listed()).expect("the coordinator answers");
    workers.into_iter().find(|row| row["id"] == id).unwrap_or_else(|| panic!("no worker {id}"))
}

/// The workers that run at least one subtask in `placement`.
fn workers_of(placement: &[(String, Vec<String>)]) -> BTreeSet<String> {
    placement.iter().flat_map(|(_, workers)| workers.iter().cloned()).collect()
}

#[test]
fn hot_items_on_two_workers_match_recorded_output() {
    let nexmark = ef_tests::data("nexmark");
    let work = tempfile::tempdir().expect("a temporary directory");
    let events = shared::text(&nexmark.join("events_100k.ndjson.gz"));
    std::fs::write(work.path().join("events.ndjson"), events).expect("writable");
    let (columns, expected) = csv(&shared::text(&shared::either(&nexmark, "expected/q5.csv")));
    let (ddl, query) = (shared::text(&nexmark.join("queries/ddl.sql")), shared::text(&nexmark.join("queries/q5.sql")));
    let cluster = TestCluster::start(work.path(), TestClusterOptions::workers(2));
    let mut ran = 0;
    for backend in ["memory", "rocksdb"] {
        let _ = std::fs::remove_dir_all(work.path().join("out"));
        // Use small splits, so that each source subtask gets some.
        let ddl = ddl.replace("'format' = 'json'", "'format' = 'json', 'source.split-size' = '1mb'");
        let sql = format!("SET 'state.backend' = '{backend}';\n{ddl}\n{query}");
        let job = cluster.submit("q5", &sql, &["-p", "4"]);
        cluster.wait_state(&job, "FINISHED", PATIENCE);
        let found = ndjson(&directory(&work.path().join("out/q5")), &columns);
        assert_same(&format!("q5 over two workers on {backend}"), found, expected.clone(), 1e-9);
        for worker in ["w1", "w2"] {
            let log = std::fs::read_to_string(work.path().join(format!("logs/{worker}.err"))).expect("it has a log");
            assert!(log.contains(&format!("a deployment starts job={job}")), "{worker} ran nothing of it:\n{log}");
        }
        // The job is shorter than the heartbeat interval, but its rows must still be counted.
        let counted = || cluster.job(&job).is_some_and(|row| row["rows_in"] == 100_000);
        assert!(wait::until(PATIENCE, counted), "{:#}", cluster.job(&job).unwrap_or_default());
        ran += 1;
    }
    shared::say(&format!("recorded cases: {ran} ran (auction query over two workers)"));
}

#[test]
fn undisturbed_job_over_two_workers_counts_every_row_once_and_leaves_nothing_behind() {
    let seed = seed();
    let mut following =
        WorkloadFixture::start_with(seed, TestClusterOptions::patient(2), 4, |job| job.backend = "rocksdb".into());
    following.feed(10);
    assert_eq!(workers_of(&following.placement()).len(), 2);
    let rows = following.feeder.fed.len() + 2 * 200;
    let CheckedCounts { rows: found, leftovers, .. } = following.finish();
    assert_eq!((found, leftovers), (rows, 0), "EDGEFLOW_SEED={seed}");
}

/// Waits until the job is PENDING with `reason`. A job starts as PENDING; the reason appears only after placement has failed.
#[track_caller]
fn wait_pending(cluster: &TestCluster, job: &str, reason: &str) {
    let is_it = |row: &Value| row["state"] == "PENDING" && row["reason"].as_str().is_some_and(|r| r.contains(reason));
    cluster.wait_job(job, &format!("PENDING for \"{reason}\""), PATIENCE, is_it);
}

#[test]
fn job_waits_with_a_reason_until_there_are_slots_for_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), TestClusterOptions::workers(0));
    let job = cluster.submit("waiting", ENDLESS, &["-p", "3"]);
    wait_pending(&cluster, &job, "slot");
    // Add a worker with two task slots, which are not enough for the job's three subtasks.
    cluster.add_worker(WorkerOptions::new("w1"));
    cluster.await_ready(ClusterProcessId::Worker(0));
    assert_eq!(cluster.job_state(&job).as_deref(), Some("PENDING"));
    cluster.add_worker(WorkerOptions::new("w2"));
    cluster.wait_state(&job, "RUNNING", PATIENCE);
    cluster.wait_checkpoint(&job, 0);
    assert_eq!(
        worker(&cluster, "w1")["slots_free"]
            .as_u64()
            .zip(worker(&cluster, "w2")["slots_free"].as_u64())
            .map(|(a, b)| a + b),
        Some(1)
    );
}

#[test]
fn terminated_worker_exits_with_0_and_its_tasks_go_elsewhere() {
    let seed = seed();
    let mut following = WorkloadFixture::start(seed, TestClusterOptions::workers(2), 2);
    following.feed(2);
    let used = workers_of(&following.placement());
    let leaving = (0..2).find(|n| used.contains(following.cluster.worker_id(*n))).expect("one of them runs it");
    assert_eq!(following.cluster.terminate(ClusterProcessId::Worker(leaving)), Some(0));
    following.feed(4);
    following.finish();
}

#[test]
fn table_options_select_tier_and_site_of_tasks() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options = TestClusterOptions::workers(2);
    let gateway = &mut options.workers[1];
    (gateway.tier, gateway.site) = ("gateway".into(), "plant-a/line-1".into());
    gateway.labels = vec![("plant".into(), "a".into()), ("line".into(), "1".into())];
    let mut cluster = TestCluster::start(work.path(), options);
    let sql = |selector: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE readings (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '100',
               'tier' = 'gateway', 'site.selector' = '{selector}');
             CREATE TABLE verdict (n BIGINT) WITH ('connector' = 'blackhole', 'tier' = 'cloud');
             INSERT INTO verdict SELECT n FROM readings WHERE n > 0;"
        )
    };
    let here = cluster.submit("here", &sql("plant=a,line=*"), &[]);
    cluster.wait_state(&here, "RUNNING", PATIENCE);
    cluster.wait_checkpoint(&here, 0);
    let placement = placement(&cluster.json(&["describe", "job", &here]));
    let of = |table: &str| -> Vec<String> {
        let found = placement.iter().filter(|(name, _)| name.contains(table));
        found.flat_map(|(_, workers)| workers.clone()).collect()
    };
    assert_eq!((of("readings"), of("verdict")), (vec!["w2".to_string()], vec!["w1".to_string()]), "{placement:?}");
    let tasks = cluster.json(&["describe", "worker", "w2"])["tasks"].clone();
    assert!(
        tasks.as_array().is_some_and(|tasks| tasks.iter().all(|task| task["job"] == *here) && !tasks.is_empty()),
        "{tasks:#}"
    );
    // The job requires a site that has no worker yet, so it runs only once a worker joins there.
    let elsewhere = cluster.submit("elsewhere", &sql("plant=b"), &[]);
    wait_pending(&cluster, &elsewhere, "plant=b");
    let mut late = WorkerOptions::new("w3");
    (late.tier, late.site) = ("gateway".into(), "plant-b".into());
    late.labels = vec![("plant".into(), "b".into())];
    cluster.add_worker(late);
    cluster.wait_state(&elsewhere, "RUNNING", PATIENCE);
}

#[test]
fn drained_worker_has_no_tasks_and_cordoned_ones_get_none() {
    let seed = seed();
    let mut following = WorkloadFixture::start(seed, TestClusterOptions::workers(2), 2);
    following.feed(2);
    let used = workers_of(&following.placement());
    let (drained, other) = if used.contains("w1") { ("w1", "w2") } else { ("w2", "w1") };
    let done = following.cluster.efctl(&["drain", drained]);
    assert_eq!(done.code, Some(0), "{}", done.stderr);
    assert!(wait::until(PATIENCE, || worker(&following.cluster, drained)["tasks"] == 0), "EDGEFLOW_SEED={seed}");
    assert_eq!(worker(&following.cluster, drained)["cordoned"], true);
    following.feed(2);
    assert_eq!(workers_of(&following.placement()), BTreeSet::from([other.to_string()]));
    // Submit a job for which no slots are free: one worker is full, and the drained one accepts no tasks until it is uncordoned.
    let second = following.cluster.submit("second", ENDLESS, &["-p", "2"]);
    wait_pending(&following.cluster, &second, "slot");
    following.cluster.efctl(&["uncordon", drained]).success();
    following.cluster.wait_state(&second, "RUNNING", PATIENCE);
    let placement = placement(&following.cluster.json(&["describe", "job", &second]));
    assert_eq!(workers_of(&placement), BTreeSet::from([drained.to_string()]));
    following.finish();
}

#[test]
fn cancelled_job_ends_all_its_task_threads() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::workers(2));
    // Count the actual task threads, not the state that the coordinator reports.
    let tasks = || {
        let threads = (0..2).flat_map(|n| cluster.threads(ClusterProcessId::Worker(n)));
        threads.filter(|name| name.starts_with("Source(numb")).count()
    };

    let job = cluster.submit("endless", ENDLESS, &["-p", "4"]);
    cluster.wait_checkpoint(&job, 0);
    assert_eq!(tasks(), 4);

    cluster.efctl(&["cancel", &job]).success();
    assert!(wait::until(PATIENCE, || tasks() == 0));
    cluster.wait_state(&job, "CANCELLED", PATIENCE);
}

#[test]
fn drain_fires_the_windows_that_are_open_and_a_plain_stop_does_not() {
    let seed = seed();
    let mut windows = Vec::new();
    for drain in [false, true] {
        let mut following = WorkloadFixture::start(seed, TestClusterOptions::workers(1), 2);
        following.feed(4);
        let args: &[&str] = if drain { &["--drain", "--wait"] } else { &["--wait"] };
        following.cluster.efctl(&[&["stop", following.id.as_str()], args].concat()).success();
        following.cluster.wait_state(&following.id, "FINISHED", PATIENCE);
        windows.push(directory(&following.job.windows()).lines().count());
        let checked = following.outputs.check(seed, &following.feeder.fed);
        match drain {
            true => drop(checked.unwrap_or_else(|wrong| panic!("{wrong}"))),
            // After a stop without drain, all input rows are in the output, but the results of open windows are missing.
            false => {
                let text = checked.expect_err("open windows have not fired");
                assert!(
                    text.contains("window lost") && !text.contains("row lost") && !text.contains("again"),
                    "{text}"
                );
            }
        }
    }
    assert!(windows[0] < windows[1], "EDGEFLOW_SEED={seed}: {windows:?}");
}

#[test]
fn commands_accept_names_and_ids_and_set_exit_codes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::workers(1));
    let id = cluster.submit("endless", ENDLESS, &[]);
    cluster.wait_checkpoint(&id, 0);
    for name in [id.as_str(), "endless"] {
        assert_eq!(cluster.json(&["describe", "job", name])["job"]["id"], *id);
        assert!(!cluster.checkpoints(name).expect("it has some").is_empty());
    }
    let code = |args: &[&str]| cluster.efctl(args).code;
    for args in [
        ["describe", "job", "nobody"].as_slice(),
        &["describe", "worker", "nobody"],
        &["get", "checkpoints", "nobody"],
        &["stop", "nobody"],
        &["cancel", "nobody"],
        &["rescale", "nobody", "-p", "2"],
        &["savepoint", "nobody"],
        &["drain", "nobody"],
    ] {
        assert_eq!(code(args), Some(3), "{args:?}");
    }
    let file = cluster.write_sql("second", ENDLESS);
    assert_eq!(code(&["submit", &file, "--wait=300ms"]), Some(4), "it is still running");
    cluster.efctl(&["cancel", "second"]).success();
    let file = cluster.write_sql("broken", "SELECT nothing FROM nowhere;");
    let done = cluster.efctl(&["submit", &file]);
    assert!(done.code == Some(2) && done.stderr.contains("line 1"), "{done:?}");
    assert_eq!(code(&["stop", "endless", "--no-such-flag"]), Some(2));
    assert_eq!(code(&["cancel", "endless"]), Some(0));
    cluster.wait_state(&id, "CANCELLED", PATIENCE);
    assert_eq!(code(&["rescale", &id, "-p", "2"]), Some(1), "it has ended");
}

#[test]
fn dry_runs_change_nothing() {
    let seed = seed();
    let mut following = WorkloadFixture::start(seed, TestClusterOptions::patient(2), 2);
    following.feed(2);
    let file = following.cluster.write_sql("second", ENDLESS);
    let cluster = &following.cluster;
    let id = following.id.as_str();
    let used = workers_of(&following.placement()).pop_first().expect("somebody runs it");
    for args in [
        ["submit", &file].as_slice(),
        &["rescale", id, "-p", "4"],
        &["savepoint", id],
        &["stop", id],
        &["stop", id, "--drain"],
        &["cancel", id],
        &["drain", &used],
        &["cordon", &used],
    ] {
        let done = cluster.efctl(&[args, &["--dry-run"]].concat());
        assert_eq!(done.code, Some(0), "{args:?}: {}", done.stderr);
    }
    let wrong = cluster.efctl(&["rescale", "nobody", "-p", "4", "--dry-run"]);
    assert_eq!(wrong.code, Some(3), "a dry run checks what the command would: {}", wrong.stderr);
    following.feed(2);
    let row = following.row();
    assert_eq!(
        (row["state"].as_str(), row["parallelism"].as_u64(), row["restarts"].as_u64()),
        (Some("RUNNING"), Some(2), Some(0))
    );
    let cluster = &following.cluster;
    assert_eq!(cluster.jobs().expect("it answers").len(), 1);
    assert_eq!(cluster.savepoints(&following.id).expect("it answers"), Vec::<Value>::new());
    assert!((1..=2).all(|n| worker(cluster, &format!("w{n}"))["cordoned"] == false));
    following.finish();
}

#[test]
fn job_with_oversized_batches_fails_and_its_neighbour_keeps_running() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let sql = |rate: u32, value: &str| {
        format!(
            "SET 'restart-strategy.type' = 'none'; SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE src (k INT, v STRING, pt AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '{rate}',
               'fields.k.min' = '1', 'fields.k.max' = '1', 'fields.v.length' = '100');
             CREATE TABLE o (k INT, v STRING) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT k, {value} FROM src;"
        )
    };
    let neighbour = cluster.submit("neighbour", &sql(10, "v"), &[]);
    let whole_history = "LISTAGG(v) OVER (PARTITION BY k ORDER BY pt ROWS BETWEEN UNBOUNDED PRECEDING AND CURRENT ROW)";
    // With buffer debloating, a slow machine would read so few rows at once that their results fit.
    let full_batches = "SET 'taskmanager.network.memory.buffer-debloat.enabled' = 'false';".to_string();
    let greedy = cluster.submit("greedy", &(full_batches + &sql(100_000, whole_history)), &[]);
    let failed = cluster.wait_state(&greedy, "FAILED", PATIENCE).to_string();
    assert!(failed.contains("Over") && failed.contains("one batch of the operator's results"), "{failed}");
    let checkpoint = cluster.wait_checkpoint(&neighbour, 0)["last_checkpoint"].as_u64().expect("a number");
    assert_eq!(cluster.wait_checkpoint(&neighbour, checkpoint)["restarts"], 0);
}
