//! Flink's own dashboard and command line work against the coordinator's HTTP port.

use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::scene::UiSceneRunner;
use ef_tests::servers::flink::FlinkClients;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{ask, page};
use serde_json::json;

const SQL: &str = "SET 'execution.checkpointing.interval' = '1 s';
    CREATE TABLE readings (room INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (
      'connector' = 'datagen', 'rows-per-second' = '100', 'fields.room.min' = '1', 'fields.room.max' = '9');
    CREATE TABLE `<b>sums` (room INT, n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO `<b>sums` SELECT room, COUNT(*) FROM readings GROUP BY room;";

#[test]
fn dashboard_shows_jobs_and_command_line_saves_stops_and_cancels_them() {
    let scenes = UiSceneRunner::find();
    let flink = FlinkClients::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(2));
    let address = cluster.http().to_string();
    let [rooms, halls] = ["rooms", "halls"].map(|name| cluster.submit(name, SQL, &["-p", "2"]));
    [&rooms, &halls].iter().for_each(|job| drop(cluster.wait_checkpoint(job, 1)));
    let given = json!({ "url": format!("http://{address}/"), "files": flink.dashboard(work.path()) });
    scenes.play("flink", given, |what| panic!("the scene asks for {what}"));

    let jobs = page(&address, "/jobs/overview").expect("it answers").json();
    let id = |name: &str| {
        let job =
            jobs["jobs"].as_array().expect("a list").iter().find(|job| job["name"] == name).expect("it is listed");
        job["jid"].as_str().expect("an id").to_string()
    };
    // A cross-origin HTML form could send this request.
    let form = ask(&address, "POST", &format!("/jobs/{}/stop", id("rooms")), &[("content-type", "text/plain")], "{}");
    assert_eq!(form.expect("it answers").status, 403);
    let run = |action: &str, args: &[&str]| flink.command(work.path(), &address, action, args);
    let listed = run("list", &[]);
    assert!(listed.contains(&format!("{} : rooms (RUNNING)", id("rooms"))), "{listed}");
    let triggered = run("checkpoint", &[&id("rooms")]);
    assert!(triggered.contains("completed"), "{triggered}");
    let under_a_file = format!("{}/config.yaml/saved", work.path().display());
    let failed = flink.failing_command(work.path(), &address, "savepoint", &[&id("rooms"), &under_a_file]);
    assert!(failed.contains("Not a directory") && !failed.contains("NullPointerException"), "{failed}");
    let saved = work.path().join("saved").display().to_string();
    for printed in [run("savepoint", &[&id("rooms"), &saved]), run("stop", &["-p", &saved, &id("rooms")])] {
        let path =
            printed.split("Path: ").nth(1).expect("it names the savepoint").split_whitespace().next().expect("a path");
        assert!(path.starts_with(&saved), "{printed}");
        cluster.efctl(&["describe", "savepoint", path]).success();
    }
    cluster.wait_state(&rooms, "FINISHED", PATIENCE);
    run("cancel", &[&id("halls")]);
    cluster.wait_state(&halls, "CANCELLED", PATIENCE);
}

#[test]
fn repeated_trigger_id_takes_one_savepoint() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let address = cluster.http().to_string();
    cluster.wait_checkpoint(&cluster.submit("rooms", SQL, &[]), 1);
    let jobs = page(&address, "/jobs").expect("it answers").json();
    let route = format!("/v1/jobs/{}/savepoints", jobs["jobs"][0]["id"].as_str().expect("an id"));
    let saved = work.path().join("saved");
    let trigger = |id: &str| {
        let body = json!({ "target-directory": saved, "triggerId": id }).to_string();
        ask(&address, "POST", &route, &[("content-type", "application/json")], &body).expect("it answers")
    };
    let id = "0123456789abcdef0123456789abcdef";
    for _ in 0..2 {
        assert_eq!(trigger(id).json(), json!({ "request-id": id }));
        let status = || page(&address, &format!("{route}/{id}")).expect("it answers").json();
        let done = wait::found(PATIENCE, || Some(status()).filter(|it| it["status"]["id"] == "COMPLETED"));
        assert!(done.expect("it completes")["operation"]["location"].is_string());
    }
    assert_eq!(std::fs::read_dir(&saved).expect("it exists").count(), 1);
    assert_eq!(trigger("mine").status, 400);
    let unsupported = page(&address, "/v1/datasets").expect("it answers");
    assert_eq!((unsupported.status, unsupported.json()["errors"].is_array()), (404, true));
}
