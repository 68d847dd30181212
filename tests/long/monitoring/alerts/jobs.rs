//! Alerts for faults of jobs, of the servers that they connect to, and of the state store.

use super::watch::{AlertWatcher, apply_fix, await_fixed, says};
use ef_tests::fleet::ServeProcess;
use ef_tests::onnx;
use ef_tests::s3::{self, BUCKET};
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

fn watch(place: &ServeProcess) -> AlertWatcher {
    let targets = json!([{ "targets": [place.http()] }]);
    AlertWatcher::start(
        json!([{ "job_name": "edgeflow", "params": { "names": ["edgeflow,flink"] }, "static_configs": targets }]),
    )
}

fn files(name: &str, columns: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = 'in/{name}', 'format' = 'json',
           'source.monitor-interval' = '1 s'{options});"
    )
}

const READINGS: &str =
    "CREATE TABLE readings (n BIGINT, ts TIMESTAMP(3), proc AS PROCTIME(), WATERMARK FOR ts AS ts) WITH (
    'connector' = 'datagen', 'rows-per-second' = '100', 'fields.n.min' = '0', 'fields.n.max' = '999');
    CREATE TABLE sums (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');";

const WINDOWS: &str = "SET 'execution.checkpointing.interval' = '1 s'; SET 'state.backend' = 'rocksdb';
    INSERT INTO sums SELECT n, COUNT(*) FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' SECOND))
    GROUP BY n, window_start, window_end;";

/// Starts a mock HTTP service that takes 25 ms for each request while `is_slow` is set.
fn slow_service(is_slow: &Arc<AtomicBool>) -> MockHttpServer {
    let is_slow = is_slow.clone();
    MockHttpServer::start(move |_, _| {
        std::thread::sleep(Duration::from_millis(if is_slow.load(Ordering::Relaxed) { 25 } else { 0 }));
        Some(MockHttpResponse::new(200, "{}"))
    })
}

fn hook(service: &MockHttpServer) -> String {
    format!(
        "CREATE TABLE hook (n BIGINT, pad STRING) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.max-rows' = '1');",
        service.url()
    )
}

#[test]
fn job_faults_fire_alerts_and_fixes_resolve_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let place = ServeProcess::start(work.path(), &[]);
    let watch = watch(&place);
    let ctl = &place.ctl;
    ctl.submit("well", &[READINGS, WINDOWS].concat(), &["-p", "2"]);
    watch.answers("job.json", "well", |_| true);
    let flink = r#"flink_taskmanager_job_task_numRecordsInPerSecond{job_name="well"} * on () group_left flink_jobmanager_numRunningJobs"#;
    assert!(wait::until(PATIENCE, || watch.0.query(flink).len() == 4), "two tasks of two subtasks have Flink's names");
    assert_eq!(watch.firing(), Vec::<serde_json::Value>::new(), "all is well");
    check_metrics(&place);

    let write = |table: &str, text: &str| {
        std::fs::create_dir_all(work.path().join("in").join(table)).expect("it is ours");
        std::fs::write(work.path().join(format!("in/{table}/a.json")), text).expect("it is ours");
    };
    write("poisoned", "{\"n\": 1}\n{\"n\": \"seven\"}\n");
    let poisoned = |options: &str| files("poisoned", "n BIGINT", options) + "SELECT n FROM poisoned;";
    let skips = poisoned(", 'json.ignore-parse-errors' = 'true'");
    ctl.submit("poisoned", &poisoned(""), &[]);
    ctl.submit("fails", &format!("SET 'restart-strategy.type' = 'none'; {}", poisoned("")), &[]);
    ctl.submit("wide", &[READINGS, WINDOWS].concat(), &["-p", "64"]);
    write("silent", "{\"n\": 1, \"ts\": \"2026-03-14 07:00:00\"}\n");
    let both = "CREATE VIEW every AS SELECT n, ts FROM readings UNION ALL SELECT n, ts FROM silent;";
    let silent = files("silent", "n BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts", "");
    ctl.submit("held", &[READINGS, &silent, both, &WINDOWS.replace("TABLE readings", "TABLE every")].concat(), &[]);
    let is_slow = Arc::new(AtomicBool::new(true));
    write("big", &format!("{{\"n\": 1, \"pad\": \"{}\"}}\n", "x".repeat(4000)).repeat(15_000));
    ctl.submit(
        "slow",
        &(files("big", "n BIGINT, pad STRING", "")
            + &hook(&slow_service(&is_slow))
            + "INSERT INTO hook SELECT * FROM big;"),
        &[],
    );
    // With buffer debloating, the checkpoints would pass the slow sink.
    let hot = "SET 'execution.checkpointing.interval' = '1 s'; SET 'execution.checkpointing.timeout' = '2 s';
        SET 'taskmanager.network.memory.buffer-debloat.enabled' = 'false';
        SET 'execution.checkpointing.tolerable-failed-checkpoints' = '1000';
        CREATE VIEW keyed AS SELECT *, IF(n < 950, 0, n) AS device FROM readings;
        INSERT INTO hook SELECT COUNT(*) OVER (PARTITION BY device ORDER BY proc ROWS 1 PRECEDING), '' FROM keyed;";
    ctl.submit("skewed", &[READINGS, &hook(&slow_service(&is_slow)), hot].concat(), &["-p", "4"]);
    // The second version has one input more than the job declares.
    for weights in [&[1.0][..], &[1.0, 1.0]] {
        std::fs::write(ctl.directory().join("m.onnx"), onnx::linear(weights, 0.0)).expect("writable");
        ctl.efctl(&["model", "register", "m", "m.onnx"]).success();
    }
    let scores = "SET 'execution.checkpointing.interval' = '1 s';
        CREATE MODEL m INPUT (n DOUBLE) OUTPUT (y DOUBLE) WITH ('provider' = 'registry');
        INSERT INTO sums SELECT n, CAST(y AS BIGINT) FROM ML_PREDICT(TABLE readings, MODEL m, DESCRIPTOR(n));";
    ctl.wait_checkpoint(&ctl.submit("scores", &[READINGS, scores].concat(), &[]), 1);
    ctl.efctl(&["model", "promote", "m", "2"]).success();

    watch.fires("JobRestarts", "poisoned");
    apply_fix(
        ctl,
        &says(ctl, "poisoned", &["seven", "a.json", "ignore-parse-errors"]),
        "--replace",
        &ctl.write_sql("skips", &skips),
    );
    await_fixed(ctl, "poisoned", &["is restarting"]);
    watch.fires("RowsAreLost", "poisoned");
    says(ctl, "poisoned", &["skips some input", "seven"]);
    watch.fires("JobFailed", "fails");
    apply_fix(ctl, &says(ctl, "fails", &["has failed", "seven"]), "submit", &ctl.write_sql("fails", &skips));
    await_fixed(ctl, "fails", &["has failed"]);
    watch.fires("JobWaitsForSlots", "wide");
    apply_fix(ctl, &says(ctl, "wide", &["needs 64 slots"]), "rescale", "");
    await_fixed(ctl, "wide", &["slots"]);
    watch.fires("EventTimeStands", "held");
    says(ctl, "held", &["`silent`", "idle-timeout"]);
    watch.fires("JobCannotLoadModel", "scores");
    says(ctl, "scores", &["uses version 1"]);
    ctl.efctl(&["model", "rollback", "m"]).success();
    watch.fires("JobHasBottleneck", "slow");
    watch.fires("SourceFallsBehind", "slow");
    says(ctl, "slow", &["`Sink(hook)` is the bottleneck", "server"]);
    watch.fires("JobIsSkewed", "skewed");
    says(ctl, "skewed", &["subtask", "hash(device)", "bottleneck"]);
    watch.fires("CheckpointsStale", "skewed");
    watch.fires("CheckpointsFail", "skewed");
    is_slow.store(false, Ordering::Relaxed);
    await_fixed(ctl, "slow", &["bottleneck"]);
    await_fixed(ctl, "scores", &["uses version 1"]);
}

/// Checks that Prometheus's own linter accepts the metrics endpoint's output.
fn check_metrics(place: &ServeProcess) {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it comes with Prometheus");
    let metrics_text = page(&place.http(), "/metrics").expect("it answers").body;
    promtool.stdin.take().expect("piped").write_all(metrics_text.as_bytes()).expect("it reads");
    let done = promtool.wait_with_output().expect("it is our child");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn lost_store_and_deleted_bucket_fire_alerts_and_fixes_resolve_them() {
    let (work, mut store) = (tempfile::tempdir().expect("a temporary directory"), s3::TestS3Server::start());
    let mut place = ServeProcess::start(work.path(), &[]);
    place.environment.extend(store.environment().map(|(key, value)| (key.to_string(), value.to_string())));
    place.restart();
    let watch = watch(&place);
    let ctl = &place.ctl;
    let state = format!("{} SET 'execution.checkpointing.dir' = 's3://{BUCKET}/jobs';", store.options());
    let job = ctl.submit("sums", &[&state, READINGS, WINDOWS].concat(), &[]);
    let await_progress = || {
        let epoch = ctl.job(&job).expect("it is listed")["last_checkpoint"].as_u64().expect("a number");
        ctl.wait_checkpoint(&job, epoch + 1);
        await_fixed(ctl, "sums", &["critical"]);
    };
    await_progress();

    store.down();
    watch.fires("JobWaitsForServer", "sums");
    says(ctl, "sums", &["Start the state store", "keeps its state"]);
    store.up();
    await_progress();

    store.rename_bucket(BUCKET, "backup");
    watch.fires("JobRestarts", "sums");
    says(ctl, "sums", &["restore it from a backup"]);
    store.rename_bucket("backup", BUCKET);
    await_progress();
}
