//! Rollouts and promotions in a running job: labels that come a week late, a candidate with swapped classes, and a
//! champion that the job cannot load.

use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, onnx};
use serde_json::Value;
use std::path::Path;

/// One part every ten minutes of event time, and a guard whose labels take seven days. The view `scored` is read twice.
fn job(failures: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE parts (id BIGINT, x AS CAST(MOD(id, 100) AS DOUBLE), ts AS TO_TIMESTAMP_LTZ(id * 600, 0), WATERMARK FOR ts AS ts)
           WITH ('connector' = 'datagen', 'rows-per-second' = '2000', 'fields.id.kind' = 'sequence', 'fields.id.start' = '0',
           'fields.id.end' = '2000000', 'scan.parallelism' = '1');
         {failures};
         CREATE MODEL m INPUT (x DOUBLE) OUTPUT (alerted BOOLEAN, version BIGINT METADATA) WITH ('provider' = 'registry');
         CREATE TABLE guards (version BIGINT, judged BIGINT, wrong BIGINT) WITH ('connector' = 'model-guard', 'model' = 'm');
         CREATE TABLE alerts (x DOUBLE) WITH ('connector' = 'blackhole');
         CREATE VIEW scored AS SELECT * FROM ML_PREDICT(TABLE parts, MODEL m, DESCRIPTOR(x), MAP['split-key', 'id']);
         INSERT INTO alerts SELECT x FROM scored WHERE alerted;
         INSERT INTO guards SELECT version, 1, IF(alerted <> (f.id IS NOT NULL), 1, 0)
           FROM scored p LEFT JOIN failures f ON f.id = p.id AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '7' DAY;"
    )
}

/// A model that alerts for 3 % of the parts, or with `sign` -1 for all others.
pub fn model(sign: f32) -> Vec<u8> {
    onnx::logistic(&[sign], sign * -96.5)
}

/// Registers the files as versions, starts the job, and waits until the guard has judged rows of the champion.
pub fn start(directory: &Path, failures: &str, files: &[Vec<u8>]) -> (TestCluster, String) {
    let cluster = TestCluster::start(directory, TestClusterOptions::patient(2));
    for file in files {
        std::fs::write(cluster.directory().join("m.onnx"), file).expect("writable");
        cluster.efctl(&["model", "register", "m", "m.onnx"]).success();
    }
    let id = cluster.submit("judge", &job(failures), &["-p", "2"]);
    until(&cluster, "judged", |model| rows(model, 1, "wrong") > 500);
    (cluster, id)
}

#[track_caller]
pub fn until(ctl: &EfctlClient, what: &str, is_it: impl Fn(&Value) -> bool) -> Value {
    let describe = || ctl.try_json(&["describe", "model", "m"]);
    wait::found(PATIENCE, || describe().filter(&is_it)).unwrap_or_else(|| panic!("not {what}: {:?}", describe()))
}

pub fn rows(model: &Value, version: u64, guard: &str) -> u64 {
    let mut tallies = model["tallies"].as_array().into_iter().flatten();
    let found = tallies.find(|tally| tally["version"] == version && tally["guard"] == guard);
    found.and_then(|tally| tally["rows"].as_u64()).unwrap_or(0)
}

/// Waits for the end of the rollout, and returns its last entry.
pub fn outcome(ctl: &EfctlClient) -> Value {
    until(ctl, "ended", |model| model["change"]["state"]["rollout"].is_null())["change"].clone()
}

#[test]
fn rows_are_judged_while_nothing_fails_and_swapped_classes_end_in_the_shadow() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let empty = work.path().join("failures");
    std::fs::create_dir(&empty).expect("writable");
    let failures = format!(
        "CREATE TABLE failures (id BIGINT, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem',
           'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '50 ms', 'scan.watermark.idle-timeout' = '200 ms')",
        empty.display()
    );
    let (cluster, _) = start(work.path(), &failures, &[model(1.0), model(-1.0)]);
    cluster.efctl(&["model", "rollout", "m", "2", "--every", "1ms", "--min-rows", "200"]).success();
    let change = outcome(&cluster);
    assert!(change["message"].as_str().is_some_and(|text| text.contains("in shadow mode, guard `alerts`")), "{change}");
    let model = cluster.json(&["describe", "model", "m"]);
    let (shadow, differing) = (rows(&model, 2, "errors"), rows(&model, 2, "shadow.disagrees"));
    assert!(shadow > 0 && shadow == differing, "{model}");
}

#[test]
fn champion_that_a_job_cannot_load_is_reported_by_promote_get_jobs_and_why() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let failures = "CREATE VIEW failures AS SELECT id, ts FROM parts WHERE id < 0";
    let (cluster, id) = start(work.path(), failures, &[model(1.0), onnx::logistic(&[1.0, 1.0], 0.0)]);
    let said = |args: &[&str]| cluster.efctl(args).stdout;
    let graph = said(&["describe", "model", "m"]);
    assert!(graph.lines().any(|line| line.starts_with("Graph:") && line.contains("[N, 1] →")), "{graph}");
    let promoted = said(&["model", "promote", "m", "2"]);
    assert!(promoted.contains("warning: version 2 has 2 inputs and version 1 has 1"), "{promoted}");
    cluster.wait_job(&id, "a reason", PATIENCE, |job| job["waits"] == "model");
    for output in [said(&["get", "jobs"]), said(&["why", &id])] {
        assert!(output.contains("`m@champion`") && output.contains("uses version 1"), "{output}");
    }
    cluster.efctl(&["model", "rollback", "m"]).success();
    cluster.wait_job(&id, "no reason", PATIENCE, |job| job["waits"] == "");
}

#[test]
fn job_that_waits_for_a_first_version_gets_advice_that_starts_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(2));
    let sql = job("CREATE VIEW failures AS SELECT id, ts FROM parts WHERE id < 0");
    let id = cluster.submit("judge", &sql, &["-p", "2"]);

    cluster.wait_job(&id, "a reason", PATIENCE, |job| job["reason"].as_str().is_some_and(|text| text.contains("`m`")));
    let advice = cluster.efctl(&["why", &id]).stdout;
    assert!(advice.contains("Register a version") && !advice.contains("Start another worker"), "{advice}");

    std::fs::write(cluster.directory().join("m.onnx"), model(1.0)).expect("writable");
    cluster.efctl(&["model", "register", "m", "m.onnx"]).success();
    cluster.wait_job(&id, "running", PATIENCE, |job| job["state"] == "RUNNING");
}

#[test]
fn registry_alone_does_not_claim_that_no_job_uses_a_model() {
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("m.onnx"), model(1.0)).expect("writable");
    let said = |args: &[&str]| {
        EfctlRun::new(work.path(), &[args, &["--registry", "registry"]].concat()).done().success().stdout
    };
    said(&["model", "register", "m", "m.onnx"]);
    for output in [said(&["describe", "model", "m"]), said(&["get", "models"])] {
        assert!(output.contains("unknown") && !output.contains("none"), "{output}");
    }
}
