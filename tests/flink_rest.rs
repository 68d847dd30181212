//! Flink's own dashboard and command line work against the coordinator's HTTP port.

use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::scene::UiSceneRunner;
use ef_tests::servers::flink::FlinkClients;
use ef_tests::wait::PATIENCE;
use ef_tests::web::{ask, page};
use serde_json::json;

const SQL: &str = "SET 'execution.checkpointing.interval' = '1 s';
    CREATE TABLE readings (room INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (
      'connector' = 'datagen', 'rows-per-second' = '100', 'fields.room.min' = '1', 'fields.room.max' = '9');
    CREATE TABLE `<b>sums` (room INT, n BIGINT) WITH ('connector' = 'blackhole');
    INSERT INTO `<b>sums` SELECT room, COUNT(*) FROM readings GROUP BY room;";

#[test]
fn dashboard_shows_jobs_and_command_line_saves_stops_and_cancels_them() {
    let (Some(scenes), Some(flink)) =
        (UiSceneRunner::find("Flink's dashboard"), FlinkClients::find("Flink's dashboard"))
    else {
        return;
    };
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
