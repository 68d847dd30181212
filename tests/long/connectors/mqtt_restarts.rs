//! The tutorial's job, without any option, counts each reading once through ten kills and three stops with resume.

use crate::full::connectors::mqtt::{start_broker, subscribed};
use ef_tests::fleet::ServeProcess;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::{MosquittoOptions, TestMqttLogin, TestMqttSession};
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

const READINGS: usize = 48_000;
const FAULTS: usize = 13;
const STOPS: [usize; 3] = [2, 6, 10];

/// Copies the statements from the tutorial, and adds one that keeps each reading.
fn read_tutorial_job(port: u16) -> String {
    let tutorial = std::fs::read_to_string(ef_tests::repository().join("docs/start/tutorial.md")).expect("readable");
    let parts = tutorial.split("pumps.sql <<'SQL'\n").skip(1).filter_map(|rest| Some(rest.split_once("\nSQL\n")?.0));
    let sql = parts.collect::<String>().replace(":1884", &format!(":{port}"));
    assert!(sql.contains("INSERT INTO averages") && !sql.contains("'qos'"), "{sql}");

    sql + "CREATE TABLE copies WITH ('connector' = 'filesystem', 'path' = 'copies', 'format' = 'json')
           AS SELECT pump FROM readings;"
}

/// Publishes in small bursts, with ten readings per second of event time.
fn publish_readings(port: u16, qos: u8, numbers: Range<usize>) {
    let encode = |number: usize| {
        let time = format!("{:02}:{:02}:{:02}", 7 + number / 36_000, number / 600 % 60, number / 10 % 60);
        format!(r#"{{"pump":"p{number}","ts":"2026-03-14 {time}","celsius":70}}"#).into_bytes()
    };

    let mut session = TestMqttSession::open(port, &TestMqttLogin::new("pumps")).expect("it connects");
    for burst in numbers.map(encode).collect::<Vec<_>>().chunks(20) {
        session.publish_with_qos(qos, "readings", burst).expect("they are taken");
        wait::nap(Duration::from_millis(2));
    }
}

fn read_rows(folder: &Path) -> Vec<Value> {
    directory(folder).lines().map(|line| serde_json::from_str(line).expect("a row")).collect()
}

fn check_tutorial_job(qos: u8) {
    let broker = start_broker(MosquittoOptions::default());
    let port = broker.port();
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut server = ServeProcess::start(work.path(), &[]);
    server.ctl.submit("pumps", &read_tutorial_job(port), &[]);
    assert!(subscribed(&broker, 1), "{}", server.tail());

    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let await_copies = |count: usize, server: &ServeProcess| {
        let found = || directory(&work.path().join("copies")).lines().count();
        assert!(
            wait::until(PATIENCE, || found() >= count),
            "EDGEFLOW_SEED={seed}: {} of {count}\n{}",
            found(),
            server.tail()
        );
    };

    // Each fault strikes while readings are in flight.
    let bound = |part: usize| part * READINGS / (FAULTS + 1);
    publish_readings(port, qos, 0..bound(1));
    for fault in 0..FAULTS {
        await_copies(bound(fault + 1), &server);
        let publisher = std::thread::spawn(move || publish_readings(port, qos, bound(fault + 1)..bound(fault + 2)));
        wait::nap(Duration::from_millis(rng.random_range(20..300)));

        if STOPS.contains(&fault) {
            server.ctl.efctl(&["stop", "pumps"]).success();
            publisher.join().expect("no panic");
            server.ctl.efctl(&["resume", "pumps"]).success();
        } else {
            // The frozen broker has not seen the last acknowledgements when the connection is reset.
            broker.freeze();
            wait::nap(Duration::from_millis(rng.random_range(0..50)));
            server.kill();
            broker.thaw();
            server.restart();
            publisher.join().expect("no panic");
        }
    }

    await_copies(READINGS, &server);
    server.ctl.drain("pumps");

    let mut pumps: Vec<String> =
        read_rows(&work.path().join("copies")).iter().map(|row| row["pump"].to_string()).collect();
    let rows = pumps.len();
    pumps.sort_unstable();
    pumps.dedup();
    let counted: u64 = read_rows(&work.path().join("averages")).iter().filter_map(|row| row["n"].as_u64()).sum();
    assert_eq!([rows, pumps.len(), counted as usize], [READINGS; 3], "EDGEFLOW_SEED={seed}\n{}", server.tail());

    let repeats = broker.said().matches("(d1, ").count();
    ef_tests::shared::say(&format!("MQTT with QoS {qos}: {rows} rows; the broker has sent {repeats} messages again"));
}

#[test]
fn readings_with_qos_1_count_once_through_kills_and_stops() {
    check_tutorial_job(1);
}

#[test]
fn readings_with_qos_2_count_once_through_kills_and_stops() {
    check_tutorial_job(2);
}
