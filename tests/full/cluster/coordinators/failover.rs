//! Jobs and requests while the leader is killed, cut off, frozen or upgraded.

use ef_tests::ctl::EfctlClient;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{ask, page};
use ef_tests::{FinishedRun, onnx};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

pub const ONE_ROW: &str =
    "CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole'); INSERT INTO nowhere VALUES (1);";

/// Checks that a submit has created one job, or has reported that its outcome is unknown. Returns whether it succeeded.
#[track_caller]
pub fn took_effect_once(ctl: &EfctlClient, name: &str, submit: &FinishedRun) -> bool {
    let jobs = wait::found(PATIENCE, || ctl.jobs()).expect("an answer");
    let created = jobs.iter().filter(|job| job["name"] == name).count();
    let is_unknown = submit.stderr.contains("may or may not have been carried out");
    assert!(
        (submit.code, created) == (Some(0), 1) || (is_unknown && created <= 1),
        "{created} jobs: {}",
        submit.stderr
    );
    submit.code == Some(0)
}

const SCORING: &str = "
    SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE parts (x DOUBLE) WITH ('connector' = 'datagen', 'rows-per-second' = '1000', 'fields.x.min' = '0', 'fields.x.max' = '9');
    CREATE MODEL m INPUT (x DOUBLE) OUTPUT (alerted BOOLEAN) WITH ('provider' = 'registry');
    CREATE TABLE alerts (x DOUBLE) WITH ('connector' = 'blackhole');
    INSERT INTO alerts SELECT x FROM ML_PREDICT(TABLE parts, MODEL m, DESCRIPTOR(x)) WHERE alerted;";

/// Takes a savepoint, and returns its id and path.
pub fn savepoint(ctl: &EfctlClient, job: &str) -> [String; 2] {
    ctl.efctl(&["savepoint", job, "--wait"]).success();
    let savepoints = ctl.savepoints(job).expect("an answer");
    let newest = savepoints.iter().max_by_key(|it| it["epoch"].as_u64()).expect("it was taken");
    ["id", "path"].map(|field| newest[field].as_str().expect("a string").into())
}

pub fn has_files(path: impl AsRef<Path>) -> bool {
    path.as_ref().is_file() || std::fs::read_dir(path).into_iter().flatten().flatten().any(|it| has_files(it.path()))
}

#[test]
fn leader_that_was_frozen_changes_nothing_and_serves_no_stale_read() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    group.add_workers(2, 0);
    std::fs::write(work.path().join("m.onnx"), onnx::logistic(&[1.0], -5.0)).expect("writable");
    (0..2).for_each(|_| drop(group.ctl.efctl(&["model", "register", "m", "m.onnx"]).success()));
    let job = group.ctl.submit("scoring", SCORING, &[]);
    group.ctl.wait_checkpoint(&job, 0);
    let ([disposed, path], [kept, kept_path]) = (savepoint(&group.ctl, &job), savepoint(&group.ctl, &job));
    assert!(has_files(&path));
    let frozen = group.await_voters(3);
    let old = &group.members[frozen].owner;
    old.efctl(&["model", "rollout", "m", "2", "--steps", "10%,50%,100%", "--every", "1s", "--min-rows", "10"])
        .success();
    let dispose = old.efctl_started(&["delete", "savepoint", &disposed]);
    wait::lasting(Duration::from_millis(seed() % 30));
    group.signal(frozen, libc::SIGSTOP);
    let since = Instant::now();

    let new = &group.members[group.await_leader(frozen)].owner;
    let is_promoted = |model: Value| model["change"]["kind"] == "PROMOTE";
    assert!(wait::until(PATIENCE, || new.try_json(&["describe", "model", "m"]).is_some_and(is_promoted)));
    new.efctl(&["model", "rollback", "m"]).success();
    let history = new.json(&["model", "history", "m"]);
    wait::lasting(Duration::from_secs(15).saturating_sub(since.elapsed()));
    new.efctl(&["cordon", "w2"]).success();
    // The frozen process finds this request waiting, and still believes that it is the leader.
    let read = old.efctl_started(&["get", "workers", "-o", "json"]);
    wait::lasting(Duration::from_millis(200));
    group.signal(frozen, libc::SIGCONT);
    let workers: Value = serde_json::from_str(&read.wait().expect("efctl ends").success().stdout).expect("JSON");
    assert_eq!((&workers[1]["id"], &workers[1]["cordoned"]), (&json!("w2"), &json!(true)));

    let dispose = dispose.wait().expect("efctl ends");
    assert_ne!(group.await_voters(3), frozen);
    let state = |id: &str| old.savepoints(&job)?.into_iter().find(|it| it["id"] == id).map(|it| it["state"].clone());
    // Either the savepoint is complete and can be used, or it is gone with all its files.
    let is_gone = || !has_files(&path) && state(&disposed).is_none_or(|state| state == "DISPOSED");
    let is_intact = || dispose.code != Some(0) && has_files(&path) && state(&disposed) == Some("COMPLETED".into());
    assert!(wait::until(PATIENCE, || is_gone() || is_intact()), "{:?}: {}", state(&disposed), dispose.stderr);
    assert!(has_files(kept_path) && state(&kept) == Some("COMPLETED".into()));
    assert_eq!(old.json(&["model", "history", "m"]), history);
    // A model switch whose checkpoint was lost with the leader is the only reason for a restart.
    let (restarts, events) =
        (old.wait_state(&job, "RUNNING", PATIENCE)["restarts"].clone(), old.efctl(&["events", &job]).stdout);
    assert_eq!(restarts, u32::from(events.contains("models were to switch has not completed")), "{events}");
}

#[test]
fn new_leader_keeps_the_charts_and_counts_restart_attempts_on() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    group.add_workers(1, 0);
    let sql = "SET 'execution.checkpointing.interval' = '200 ms';
        SET 'restart-strategy.type' = 'fixed-delay'; SET 'restart-strategy.fixed-delay.attempts' = '1';
        CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
        CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');
        INSERT INTO nowhere SELECT n FROM numbers;";
    let job = group.ctl.submit("numbers", sql, &[]);
    let crash_worker = |group: &mut TestGroup, through: usize| {
        group.workers.clear();
        group.add_workers(1, through);
    };
    group.ctl.wait_checkpoint(&job, 0);
    crash_worker(&mut group, 0);
    group.ctl.wait_job(&job, "one restart", PATIENCE, |row| row["state"] == "RUNNING" && row["restarts"] == 1);
    let leader = group.await_voters(3);
    let follower = group.members[(leader + 1) % 3].http.clone();
    let times = || {
        let charts = page(&follower, "/api/v1/charts").ok().filter(|it| it.status == 200)?.json();
        charts["charts"][0]["at_ms"].as_array().cloned()
    };
    // Followers fetch the points as often as the leader adds one.
    let before = wait::found(PATIENCE, || times().filter(|times| times.len() >= 3)).expect("three points");

    group.kill(leader);
    let successor = group.await_leader(leader);
    assert_eq!(wait::found(PATIENCE, times).expect("an answer").first(), before.first());
    crash_worker(&mut group, successor);
    assert_eq!(group.ctl.wait_state(&job, "FAILED", PATIENCE)["restarts"], 1);
}

#[test]
fn follower_forwards_http_and_reports_on_itself_even_without_a_leader() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    let leader = group.await_voters(3);
    let follower = (leader + 1) % 3;
    group.add_workers(1, follower);
    let addresses: Vec<String> = group.members.iter().map(|member| member.http.clone()).collect();
    let get = |member: usize, path: &str| page(&addresses[member], path).expect("an answer");
    let body = json!({ "sql": ONE_ROW, "name": "once" }).to_string();
    let submit = |member: usize| {
        let headers = [("content-type", "application/json"), ("x-edgeflow", "1"), ("idempotency-key", "k-1")];
        ask(&addresses[member], "POST", "/api/v1/jobs", &headers, &body).expect("an answer")
    };
    let first = submit(follower);
    assert_eq!(first.status, 200, "{}", first.body);
    assert_eq!(get(follower, "/api/v1/workers").json()["workers"][0]["id"], "w1");
    assert_eq!(
        [leader, follower].map(|at| (get(at, "/ready").status, get(at, "/leader").status)),
        [(200, 200), (200, 503)]
    );
    let metrics = get(follower, "/metrics").body;
    assert!(metrics.contains("edgeflow_coordinator_is_leader 0") && !metrics.contains("edgeflow_worker"), "{metrics}");

    group.kill(leader);
    let successor = group.await_leader(leader);
    assert_eq!(submit(successor).body, first.body);
    assert_eq!(group.ctl.jobs().expect("an answer").len(), 1);

    group.kill(successor);
    let last = 3 - leader - successor;
    let roles = || group.listed(last).iter().map(|it| format!("{} {}", it["role"], it["state"])).collect::<Vec<_>>();
    let lost = || roles().iter().filter(|it| *it == r#""FOLLOWER" "UNREACHABLE""#).count();
    assert!(wait::until(PATIENCE, || lost() == 2), "{:?}", roles());
    assert_eq!([get(last, "/health").status, get(last, "/ready").status], [200, 503]);
    assert_eq!(get(last, "/api/v1/coordinators").json()["leader"], "");
}
