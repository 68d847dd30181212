//! A gateway's alarms while the cloud's servers are down, its disk while nothing happens, and its move to another parent.

use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{await_site, listed};
use ef_tests::fleet::station::{ALARMS, HISTORY, PumpStation, read_table};
use ef_tests::numbered::{self, NumberFeeder};
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::wait::{self, PATIENCE};
use std::time::Duration;

#[test]
fn unreachable_table_is_neither_empty_nor_current() {
    let mut station = PumpStation::start();
    station.limits_broker.stop().expect("it stops");
    station.submit(&(station.declare_tables("") + ALARMS));
    station.publish_until("eight seconds", |station| station.readings >= 40);
    assert_eq!(listed(&station.cloud, "g").expect("a site")["jobs"][0]["copies"][0]["checksum"], "");

    station.limits_broker.start_again().expect("it starts");
    station.await_all_readings(&station.gateway, "alarms");
    await_site(&station.cloud, "g", "a current copy", |site| site["jobs"][0]["copies"][0]["current_until_ms"] == 0);

    station.limits_broker.kill();
    await_site(&station.cloud, "g", "an age", |site| {
        site["jobs"][0]["copies"][0]["current_until_ms"].as_u64() > Some(0)
    });
}

#[test]
fn unrelated_sink_does_not_hold_rules_back() {
    let mut station = PumpStation::start();
    let mut results = MosquittoServer::start(MosquittoOptions::default());
    let query = format!(
        "CREATE TABLE results (seq BIGINT) WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'results',
           'format' = 'json', 'tier' = 'cloud', 'sink.flush-timeout' = '1 h');
         INSERT INTO results SELECT seq FROM readings;",
        results.port()
    );
    station.submit(&(station.declare_tables("") + ALARMS + &query));
    station.await_alarm(5);

    results.kill();
    station.publish_until("a stall", |it| it.cloud.ctl.job("pumps").is_some_and(|job| job["waits"] == "server"));
    station.set_limit(1, "4");
    station.await_alarm(4);
}

#[test]
fn old_revision_runs_until_the_new_copy_has_arrived() {
    let mut station = PumpStation::start();
    let tables = station.declare_tables("");
    let job = station.submit(&(tables.clone() + ALARMS));
    station.await_alarm(5);

    station.set_limit(1, "4");
    station.await_alarm(4);
    station.limits_broker.stop().expect("it stops");
    let new_alarms = ALARMS.replace("JOIN limits", "JOIN new_limits").replace("seq, most", "seq, most + 100");
    let file = station.cloud.ctl.write_sql("new", &(tables + "CREATE TABLE new_limits LIKE limits;" + &new_alarms));
    station.cloud.ctl.efctl(&["submit", &file, "--replace", &job, "--allow-non-restored-state"]).success();
    await_site(&station.cloud, "g", "the cause", |site| {
        site.to_string().contains("the previous revision keeps running")
    });
    station.await_alarm(4);

    station.limits_broker.start_again().expect("it starts");
    station.await_alarm(104);
    station.await_all_readings(&station.gateway, "alarms");
}

#[test]
fn idle_gateway_stops_its_checkpoints_and_a_large_copy_is_stored_once() {
    let mut station = PumpStation::start();
    station.submit(&(station.declare_tables("") + ALARMS + HISTORY));
    let limits: Vec<Vec<u8>> =
        (2..=4_000).map(|pump| format!(r#"{{"pump":{pump},"most":{}}}"#, pump * pump).into()).collect();
    let mut publisher = station.limits_broker.session(&TestMqttLogin::new("many")).expect("it connects");
    publisher.publish("limits/many", &limits).expect("they are taken");
    await_site(&station.cloud, "g", "all rules", |site| site["jobs"][0]["copies"][0]["rows"] == 4_000);
    station.await_alarm(5);

    let read_job = || station.gateway.ctl.job("pumps").expect("a job");
    assert!(wait::until(PATIENCE, || {
        let before = read_job();
        wait::nap(Duration::from_secs(3));
        let after = read_job();
        after["last_checkpoint"] == before["last_checkpoint"]
            && after["last_checkpoint_at_ms"] != before["last_checkpoint_at_ms"]
    }));
    let checkpoints = station.gateway.ctl.checkpoints("pumps").expect("a list");
    assert!(checkpoints[0]["bytes"].as_u64() > Some(8_000) && checkpoints[0]["new_bytes"] == 0, "{}", checkpoints[0]);

    station.publish_reading(1);
    station.await_all_readings(&station.cloud, "history");
    station.link.cut();
    station.gateway.restart();
    station.await_alarm(5);
    assert!(!read_table(&station.gateway, "alarms").is_empty());
}

/// The manual's "Moving a site".
#[test]
fn gateway_moves_to_the_cloud_and_to_another_region_with_its_backlog() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let [mut north, south] = ["north", "south"].map(|name| cloud.child(&work.path().join(name), "regional", name));
    let directory = work.path().join("g");
    let mut gateway = north.child(&directory, "gateway", "north/g");
    await_site(&cloud, "north/g", "its link", |site| site["state"] == "CONNECTED");

    cloud.ctl.efctl(&["label", "site", "north/g", "role=pump"]).success();
    await_site(&cloud, "north/g", "its label", |site| site["labels"]["role"] == "pump");

    let feeder = NumberFeeder::start(std::slice::from_ref(&directory), cloud.ctl.directory(), 4, 50);
    cloud.ctl.submit(
        "counts",
        &numbered::sql(".", ", 'tier' = 'gateway', 'site.key' = 'k', 'site.selector' = 'role=pump'"),
        &[],
    );
    feeder.await_progress();

    north.kill();
    gateway.kill();
    gateway = cloud.child(&directory, "gateway", "north/g");
    feeder.await_progress();
    assert_eq!(cloud.ctl.efctl(&["get", "sites"]).stdout.matches("north/g").count(), 1);
    feeder.finish();

    cloud.ctl.efctl(&["label", "site", "north/g", "role-"]).success();
    await_site(&cloud, "north/g", "no jobs", |site| site["jobs"].as_array().is_some_and(Vec::is_empty));
    gateway.kill();
    gateway = south.child(&directory, "gateway", "south/g");
    await_site(&cloud, "south/g", "its link", |site| site["state"] == "CONNECTED");
    cloud.ctl.efctl(&["label", "site", "south/g", "role=pump"]).success();
    cloud.ctl.efctl(&["delete", "site", "north/g"]).success();
    await_site(&cloud, "south/g", "its job", |site| site["jobs"][0]["state"] == "RUNNING");
    drop(gateway);
}
