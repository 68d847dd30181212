//! A site with a small disk: when it fills up, the backlog of rows for the cloud is limited before anything else, and
//! everything recovers automatically.

use crate::full::connectors::mqtt::{start_broker, subscribed, url};
use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::jobs::{await_site, await_sites};
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

const MEGABYTES: u32 = 32;
/// Number of 1 kB test rows: about twice the capacity of the edge site's disk.
const ROWS: u64 = 60_000;
/// Each row whose id is a multiple of this number is an alarm.
const ALARM: u64 = 100;

/// SQL that sends all rows to the cloud and writes alarms at the site.
fn job(broker: &MosquittoServer, on_full: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '1 s';
         CREATE TABLE message (id BIGINT, pad STRING)
           WITH ('connector' = 'mqtt', 'url' = '{}', 'topic' = 'a', 'format' = 'json', 'tier' = 'gateway',
                 'offline.on-full' = '{on_full}');
         CREATE TABLE alarms (id BIGINT)
           WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway');
         CREATE TABLE kept (id BIGINT, pad STRING)
           WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO alarms SELECT id FROM message WHERE MOD(id, {ALARM}) = 0;
         INSERT INTO kept SELECT id, pad FROM message;",
        url(broker)
    )
}

/// Publishes rows at QoS 1. Each payload is different, so that compression cannot shrink it on disk.
fn publish(broker: &MosquittoServer, ids: Range<u64>) {
    let mut random = SmallRng::seed_from_u64(ids.start);
    let mut session = broker.session(&TestMqttLogin::new("publisher")).expect("it connects");
    let mut text = || (0..1000).map(|_| char::from(random.random_range(b'a'..=b'z'))).collect::<String>();
    let ids: Vec<u64> = ids.collect();
    for ids in ids.chunks(100) {
        let rows = ids.iter().map(|id| format!("{{\"id\":{id},\"pad\":\"{}\"}}", text()).into_bytes());
        session.publish("a", &rows.collect::<Vec<_>>()).expect("the broker takes them");
    }
}

fn rows(place: &ServeProcess, table: &str) -> u64 {
    directory(&place.ctl.directory().join(table)).lines().count() as u64
}

/// Counts how often each id occurs in a table's files.
fn ids(place: &ServeProcess, table: &str) -> BTreeMap<u64, usize> {
    let mut ids = BTreeMap::new();
    for row in objects(&directory(&place.ctl.directory().join(table))) {
        *ids.entry(row["id"].as_u64().expect("an id")).or_default() += 1;
    }
    ids
}

/// Waits until each expected id is in the table exactly once, or panics with the ids that are not.
#[track_caller]
fn await_once(
    what: &str,
    fleet: &TestFleet,
    place: &ServeProcess,
    table: &str,
    expected: impl Iterator<Item = u64> + Clone,
) {
    let count = expected.clone().count();
    let came = wait::until(PATIENCE, || rows(place, table) >= count as u64);
    assert!(came, "{what}: {} of {count} rows are in `{table}`\n{}", rows(place, table), fleet.tails());
    let found = ids(place, table);
    let wrong: Vec<_> = expected.filter(|id| found.get(id) != Some(&1)).take(5).collect();
    assert!(wrong.is_empty() && found.len() == count, "{what}: not once in `{table}`: {wrong:?}");
}

/// Starts the site on its small disk, and waits until rows reach the cloud.
fn start(on_full: &str) -> (TestFleet, MosquittoServer) {
    let broker = start_broker(MosquittoOptions::default());
    let mut fleet = TestFleet::start(seed(), &[]);
    fleet.add_on("plant", |directory| Some(TmpfsDisk::new(directory, MEGABYTES).required()));
    let job = fleet.cloud.ctl.submit("fleet", &job(&broker, on_full), &[]);
    await_sites(&fleet, &job, 1);
    assert!(subscribed(&broker, 1), "{}", fleet.tails());
    publish(&broker, 0..ROWS / 20);
    await_once("before the cut", &fleet, &fleet.cloud, "kept", 0..ROWS / 20);
    // Wait until the cloud has acknowledged the rows sent so far: otherwise a full disk at the site would count them as dropped.
    let ctl = &fleet.sites[0].place.ctl;
    let part = ctl.jobs().and_then(|jobs| jobs.first()?["id"].as_str().map(String::from)).expect("it runs there");
    let waits = || ctl.try_json(&["describe", "job", &part]).is_none_or(|job| job["backlog"]["rows"] != 0);
    assert!(wait::until(PATIENCE, || !waits()), "{}", fleet.tails());
    (fleet, broker)
}

fn alarms() -> impl Iterator<Item = u64> + Clone {
    (0..ROWS).step_by(ALARM as usize)
}

#[test]
fn alarms_continue_while_oldest_rows_are_dropped() {
    let (mut fleet, broker) = start("drop-oldest");
    fleet.sites[0].link.cut();
    publish(&broker, ROWS / 20..ROWS / 2);
    // At QoS 1 the broker redelivers the messages that are unacknowledged when the site is killed.
    let half = (0..ROWS / 2).step_by(ALARM as usize);
    await_once("before the restart", &fleet, &fleet.sites[0].place, "alarms", half);
    fleet.sites[0].place.restart();
    publish(&broker, ROWS / 2..ROWS);
    await_once("while the link is cut", &fleet, &fleet.sites[0].place, "alarms", alarms());
    fleet.sites[0].link.heal();
    let dropped = |site: &serde_json::Value| site["jobs"][0]["backlog"]["dropped_rows"].as_u64().unwrap_or_default();
    await_site(&fleet.cloud, "plant", "each row or its loss", |site| {
        dropped(site) > 0 && rows(&fleet.cloud, "kept") + dropped(site) == ROWS
    });
    assert!(ids(&fleet.cloud, "kept").values().all(|times| *times == 1), "a row came twice");
}

#[test]
fn blocked_job_recovers_from_full_disk() {
    let (mut fleet, broker) = start("wait");
    fleet.sites[0].link.cut();
    publish(&broker, ROWS / 20..ROWS);
    let waits = |fleet: &TestFleet| fleet.sites[0].place.tail().contains("the job waits until there is free space");
    assert!(wait::until(PATIENCE, || waits(&fleet)), "{}", fleet.tails());
    let seen = ids(&fleet.sites[0].place, "alarms").len() as u64;
    assert!(seen * ALARM > ROWS / 5, "{seen} alarms came before the job waited");
    // The site starts on the full disk, even when other processes have used up the remaining space.
    fleet.sites[0].place.restart();
    fleet.sites[0].disk.as_ref().expect("it has one").fill();
    wait::lasting(Duration::from_secs(3));
    assert!(!fleet.sites[0].place.has_failed(), "it ended on a full disk\n{}", fleet.tails());
    fleet.sites[0].place.ctl.wait_job("fleet", "the reason", PATIENCE, |row| {
        row["waits"] == "disk" && row["reason"].as_str().is_some_and(|reason| reason.contains("full"))
    });
    fleet.sites[0].place.restart();
    fleet.sites[0].disk.as_ref().expect("it has one").free();
    fleet.sites[0].link.heal();
    await_once("after the cut", &fleet, &fleet.cloud, "kept", 0..ROWS);
    await_once("after the cut", &fleet, &fleet.sites[0].place, "alarms", alarms());
}
