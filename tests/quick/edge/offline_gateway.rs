//! A gateway keeps raising alarms while its link is cut, also after `kill -9`, and the cloud's totals are exact afterwards.
//! The gateway is a standalone binary made from `efctl`; `offline_gateway/cloud.rs` is the cloud.

use ef_tests::ctl::EfctlClient;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::proxy::LinkProxy;
use ef_tests::seed::seed;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{efctl, program, rows};
use std::fs;
use std::path::Path;
use std::process::Command;

const SQL: &str = "
SET 'execution.checkpointing.interval' = '100 ms';
CREATE TABLE readings (n INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms', 'tier' = 'gateway');
CREATE TABLE alarms WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'csv', 'tier' = 'gateway') AS
  SELECT n FROM readings WHERE MOD(n, 60) = 59;
CREATE TABLE totals WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'csv') AS
  SELECT COUNT(*) AS readings, SUM(n) AS total FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
  GROUP BY window_start, window_end;";

fn start_process(executable: &Path, directory: &Path, args: &[&str]) -> TestProcess {
    let mut command = Command::new(executable);
    command.args(args).current_dir(directory);

    let mut process = TestProcess::start("process", command, directory).expect("it starts");
    process.ready(PATIENCE).unwrap_or_else(|error| panic!("{error:#}"));
    process
}

/// Gives the gateway a reading for each second of this minute, and waits for its alarm.
#[track_caller]
fn feed_minute(gateway: &Path, minute: u32) {
    let lines = (0..60).map(|second| format!("{},2026-03-14 06:{minute:02}:{second:02}\n", 60 * minute + second));
    fs::write(gateway.join("next"), lines.collect::<String>()).expect("writable");
    fs::rename(gateway.join("next"), gateway.join(format!("in/{minute}.csv"))).expect("writable");

    await_rows(&gateway.join("alarms"), (0..=minute).map(|minute| (60 * minute + 59).to_string()).collect());
}

/// Waits until the cloud has the totals of exactly this many minutes.
#[track_caller]
fn await_totals(cloud: &Path, minutes: u32) {
    let totals = (0..minutes).map(|minute| format!("60,{}", (60 * minute..60 * (minute + 1)).sum::<u32>()));
    await_rows(&cloud.join("totals"), totals.collect());
}

#[track_caller]
fn await_rows(directory: &Path, mut expected: Vec<String>) {
    wait::until(PATIENCE, || directory.exists() && rows::directory(directory).lines().count() >= expected.len());

    let mut found: Vec<String> = rows::directory(directory).lines().map(String::from).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn gateway_raises_alarms_offline_and_the_cloud_catches_up() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud_dir = work.path();
    let gateway_dir = &work.path().join("gateway");
    fs::create_dir_all(gateway_dir.join("in")).expect("writable");

    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let start_cloud = || start_process(&binary("examples/small-cloud"), cloud_dir, &[&address]);
    let cloud = start_cloud();

    let link = LinkProxy::start(address.parse().expect("an address"), seed());
    let executable = program::build(gateway_dir, SQL, &["--tier", "gateway", "--runtime", &efctl().to_string_lossy()]);
    let gateway_args = ["--state-dir", "data", "--site", "plant", "--parent", &link.address().to_string()];
    let gateway = start_process(&executable, gateway_dir, &gateway_args);

    EfctlClient::new(cloud_dir, TestHost::loopback(), &address).submit("pump", SQL, &[]);
    feed_minute(gateway_dir, 0);
    feed_minute(gateway_dir, 1);
    await_totals(cloud_dir, 1);

    // Both sides are killed with an open window, and the gateway starts without its cloud.
    link.cut();
    feed_minute(gateway_dir, 2);
    drop(gateway);
    drop(cloud);
    let _gateway = start_process(&executable, gateway_dir, &gateway_args);
    let _cloud = start_cloud();
    feed_minute(gateway_dir, 3);
    feed_minute(gateway_dir, 4);
    await_totals(cloud_dir, 1);

    link.heal();
    await_totals(cloud_dir, 4);
    feed_minute(gateway_dir, 5);
    await_totals(cloud_dir, 5);
}

/// Starts a cloud and a gateway in `work`, and submits the job with an idle timeout.
fn start_idle_job(work: &Path, sql: &str) -> [TestProcess; 2] {
    let gateway_dir = &work.join("gateway");
    fs::create_dir_all(gateway_dir.join("in")).expect("writable");
    let sql = format!("SET 'table.exec.source.idle-timeout' = '500 ms';{sql}");

    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let cloud = start_process(&binary("examples/small-cloud"), work, &[&address]);
    let executable = program::build(gateway_dir, &sql, &["--tier", "gateway", "--runtime", &efctl().to_string_lossy()]);
    let gateway =
        start_process(&executable, gateway_dir, &["--state-dir", "data", "--site", "plant", "--parent", &address]);

    EfctlClient::new(work, TestHost::loopback(), &address).submit("pump", &sql, &[]);
    [gateway, cloud]
}

#[test]
fn last_window_fires_when_all_sites_are_idle() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let _processes = start_idle_job(work.path(), SQL);

    for minute in 0..2 {
        feed_minute(&work.path().join("gateway"), minute);
        await_totals(work.path(), minute + 1);
    }
}

#[test]
fn cloud_adds_the_window_of_an_idle_site_once() {
    let (at_site, _) = SQL.split_once("CREATE TABLE totals").expect("the last statement");
    let sql = at_site.replace("n INT,", "n INT, site STRING METADATA VIRTUAL,")
        + "CREATE VIEW by_site AS SELECT window_time AS ts, COUNT(*) AS readings, SUM(n) AS total
             FROM TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
             GROUP BY site, window_start, window_end, window_time;
           CREATE TABLE totals WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'csv') AS
             SELECT SUM(readings) AS readings, SUM(total) AS total FROM TUMBLE(TABLE by_site, DESCRIPTOR(ts), INTERVAL '1' MINUTE)
             GROUP BY window_start, window_end;";
    let work = tempfile::tempdir().expect("a temporary directory");
    let gateway_dir = &work.path().join("gateway");
    let _processes = start_idle_job(work.path(), &sql);

    feed_minute(gateway_dir, 0);
    await_totals(work.path(), 1);

    // This row is late. If the site sent its window again, the cloud would count 121 readings.
    fs::write(gateway_dir.join("in/0-rest.csv"), "0,2026-03-14 06:00:59.500\n").expect("writable");
    feed_minute(gateway_dir, 1);
    await_totals(work.path(), 2);
}
