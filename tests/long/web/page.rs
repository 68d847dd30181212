//! The web UI in Chromium, against real clusters. The test scripts (scenes) are in `coordinator/ui/tests`; with
//! `EDGEFLOW_SCREENSHOTS=DIR` they save a screenshot of each view.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::fleet::jobs::{await_site, await_sites};
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::onnx;
use ef_tests::process::ready_line;
use ef_tests::scene::UiSceneRunner;
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;
use serde_json::json;

/// A name with markup that would run a script if it were not escaped.
const MARKUP: &str = "<img src=x onerror=alert(1)>";

fn nothing_asked(what: &str) {
    panic!("the scene asks for {what}");
}

fn workers(slots: u32) -> TestClusterOptions {
    let mut options = TestClusterOptions { heartbeat_interval: "1s".into(), ..TestClusterOptions::patient(2) };
    options.workers.iter_mut().for_each(|worker| worker.slots = slots);
    options
}

#[test]
fn user_writes_previews_submits_and_replaces_a_job_by_keyboard() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), workers(4));
    scenes.play("editor", json!({ "url": format!("http://{}/", cluster.http()) }), nothing_asked);
    let job = cluster.job("rooms").expect("it was submitted");
    assert_eq!((&job["state"], &job["revision"]), (&json!("CANCELLED"), &json!(2)), "{job:#}");
}

#[test]
fn user_reads_current_totals_and_resumes_their_job() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), workers(4));
    scenes.play("results", json!({ "url": format!("http://{}/", cluster.http()) }), nothing_asked);
}

#[test]
fn page_names_the_slow_operator_and_the_skewed_subtask() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), workers(4));
    scenes.play("bottleneck", json!({ "url": format!("http://{}/", cluster.http()) }), |job| {
        let why = cluster.efctl(&["why", job]).success().stdout;
        assert!(why.contains("LookupJoin") && why.contains("is the bottleneck") && why.contains("Fix: "), "{why}");
    });
}

#[test]
fn page_names_the_site_whose_disk_fills_and_keeps_markup_text() {
    let scenes = UiSceneRunner::find();
    let fleet = TestFleet::start(seed(), &["plant-a", MARKUP]);
    let cloud = &fleet.cloud.ctl;
    for version in [1.0, 2.0] {
        std::fs::write(cloud.directory().join("wear.onnx"), onnx::linear(&[0.5], version)).expect("it is ours");
        cloud.efctl(&["model", "register", "wear", "wear.onnx"]).success();
    }
    let sql = "SET 'execution.checkpointing.interval' = '1 s';
        CREATE TABLE pumps (pump INT, vibration DOUBLE, spectrum STRING) WITH (
          'connector' = 'datagen', 'rows-per-second' = '200', 'fields.pump.min' = '1', 'fields.pump.max' = '3',
          'fields.vibration.min' = '0', 'fields.vibration.max' = '4', 'tier' = 'gateway', 'offline.max-size' = '8 mb');
        CREATE MODEL wear INPUT (vibration DOUBLE) OUTPUT (wear DOUBLE) WITH ('provider' = 'registry');
        CREATE TABLE archive (pump INT, wear DOUBLE, spectrum STRING) WITH ('connector' = 'blackhole');
        INSERT INTO archive SELECT pump, wear, spectrum FROM ML_PREDICT(TABLE pumps, MODEL wear, DESCRIPTOR(vibration));";
    let job = cloud.submit("pumps", sql, &[]);
    await_sites(&fleet, &job, 2);
    scenes.play("fleet", json!({ "url": format!("http://{}/", fleet.cloud.http()), "markup": MARKUP }), |what| {
        match what {
            "cut" => fleet.sites[0].link.cut(),
            other => nothing_asked(other),
        }
    });
}

#[test]
fn job_is_drawn_across_three_tiers() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let north = cloud.child(&work.path().join("north"), "regional", "north");
    let _moss = north.child(&work.path().join("moss"), "gateway", "north/moss");
    await_site(&cloud, "north/moss", "its connection", |site| site["state"] == "CONNECTED");
    let given = json!({ "url": format!("http://{}/", cloud.http()), "regional": format!("http://{}/", north.http()) });
    scenes.play("tiers", given, nothing_asked);
}

#[test]
fn seven_tabs_stay_alive_and_outlive_the_leader() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = TestCluster::start(work.path(), workers(2));
    let sql =
        "CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '20'); SELECT n FROM ticks;";
    cluster.submit("ticks", sql, &[]);
    scenes.play("tabs", json!({ "url": format!("http://{}/", cluster.http()) }), |what| match what {
        "kill" => cluster.kill(ClusterProcessId::Coordinator),
        "start" => cluster.restart(ClusterProcessId::Coordinator),
        other => nothing_asked(other),
    });
}

#[test]
fn page_has_the_login_and_the_roles_of_the_api() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions { tls: true, ..workers(2) });
    let sql =
        "CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '5'); SELECT n FROM ticks;";
    ["open", "secret"].iter().for_each(|name| drop(cluster.submit(name, sql, &[])));
    let token =
        |args: &[&str]| cluster.efctl(&[&["token", "create"], args].concat()).success().stdout.trim().to_string();
    let viewer = token(&["--role", "viewer", "--name", "anna", "--jobs", "open"]);
    let operator = token(&["--role", "operator", "--name", "bert"]);
    let given = json!({ "url": format!("https://{}/", cluster.http()), "viewer": viewer, "operator": operator });
    scenes.play("login", given, |_| {
        let tokens = cluster.json(&["get", "tokens"]);
        let anna =
            tokens.as_array().expect("a list").iter().find(|token| token["name"] == "anna").expect("it was made");
        cluster.efctl(&["delete", "token", anna["id"].as_str().expect("an id")]).success();
    });
}

#[test]
fn job_of_efctl_run_has_the_page_and_its_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = "CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '50', 'fields.n.kind' = 'sequence',
        'fields.n.start' = '7', 'fields.n.end' = '1000000'); SELECT n FROM ticks;";
    let said = work.path().join("said");
    let run =
        EfctlRun::sql(work.path(), sql).args(&["--http", "127.0.0.1:0"]).output(work.path().join("rows"), said.clone());
    let _running = run.start().expect("efctl starts");
    let ready =
        wait::found(PATIENCE, || ready_line(&std::fs::read_to_string(&said).ok()?)).expect("it says where it listens");
    let get = |path: &str| page(&ready["http"], path).expect("it answers");
    assert!(get("/").body.contains("ui/app.js") && get("/ui/app.js").body.contains("Nothing needs attention"));
    assert_eq!(get("/api/v1/whoami").json()["single_job"], true);
    let first_row = wait::found(PATIENCE, || {
        let graph = get("/api/v1/jobs/job/graph").json();
        let sink = graph["operators"].as_array()?.last()?["id"].as_str()?;
        get(&format!("/api/v1/jobs/job/operators/{sink}/rows")).json()["rows"][0].as_str().map(String::from)
    });
    assert_eq!(first_row.as_deref(), Some(r#"{"n":7}"#));
}

#[test]
fn page_of_a_follower_shows_the_coordinators_across_a_change_of_leader() {
    let scenes = UiSceneRunner::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    group.add_workers(1, 0);
    let leader = group.await_voters(3);
    let url = format!("http://{}/", group.members[(leader + 1) % 3].http);
    scenes.play("coordinators", json!({ "url": url }), |_| group.kill(leader));
}
