//! A running job that makes no progress reports a stall reason, both at its site and at the parent, and clears it when
//! it resumes.

use crate::full::connectors::mqtt::{start_broker, subscribed, url};
use ef_tests::fleet::jobs::{await_sites, submit};
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::MosquittoOptions;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;

/// Whether the metrics show a job with a stall reason of this kind, and no other.
fn metrics_show(place: &ServeProcess, kind: &str) -> bool {
    let page = page(&place.http(), "/metrics").expect("it is served").body;
    let waits: Vec<&str> =
        page.lines().filter(|line| line.starts_with("edgeflow_job_waiting{") && line.ends_with(" 1")).collect();
    match kind {
        "" => waits.is_empty(),
        kind => waits.len() == 1 && waits[0].contains(&format!("for=\"{kind}\"")),
    }
}

fn events(place: &ServeProcess, job: &str) -> String {
    let events = place.ctl.efctl(&["events", job]).success().stdout;
    events.lines().filter(|line| line.contains("  WAIT  ")).collect::<Vec<_>>().join("\n")
}

/// Waits until the job shows this stall reason everywhere.
#[track_caller]
fn await_reason(place: &ServeProcess, job: &str, kind: &str, words: &[&str]) {
    let row = place.ctl.wait_job(job, &format!("a reason `{kind}`"), PATIENCE, |row| row["waits"] == kind);
    let reason = row["reason"].as_str().expect("a text");
    assert!(words.iter().all(|word| reason.contains(word)), "{words:?} are not in {reason}");
    assert!(wait::until(PATIENCE, || metrics_show(place, kind)), "the figures do not say `{kind}`");
    let has_said = || words.iter().all(|word| events(place, job).contains(word));
    assert!(wait::until(PATIENCE, has_said), "{words:?} are in no event: {}", events(place, job));
    let table = place.ctl.efctl(&["get", "jobs"]).success().stdout;
    assert!(words.iter().all(|word| table.contains(word)), "{words:?} are not in {table}");
}

#[track_caller]
fn await_progress(place: &ServeProcess, job: &str) {
    place.ctl.wait_job(job, "no reason", PATIENCE, |row| row["waits"] == "" && row["reason"] == "");
    assert!(wait::until(PATIENCE, || metrics_show(place, "")), "the figures still have a reason");
    let continues = || events(place, job).lines().last().is_some_and(|last| last.contains("resumed after"));
    assert!(wait::until(PATIENCE, continues), "no event that it goes on: {}", events(place, job));
}

#[test]
fn unreachable_broker_is_the_stall_reason_at_site_and_cloud() {
    let mut broker = start_broker(MosquittoOptions::default());
    let fleet = TestFleet::start(seed(), &["plant-a"]);
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '1 s';
         CREATE TABLE message (id BIGINT)
           WITH ('connector' = 'mqtt', 'url' = '{}', 'topic' = 'a', 'format' = 'json', 'tier' = 'gateway');
         CREATE TABLE kept (id BIGINT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
         INSERT INTO kept SELECT id FROM message;",
        url(&broker)
    );
    let job = fleet.cloud.ctl.submit("fleet", &sql, &[]);
    await_sites(&fleet, &job, 1);
    assert!(subscribed(&broker, 1));
    let site = &fleet.sites[0].place;
    assert_eq!((events(site, "fleet"), events(&fleet.cloud, &job)), (String::new(), String::new()), "all is well");

    broker.stop().expect("it ends");
    let words = ["table `message`", "MQTT broker", "since"];
    await_reason(site, "fleet", "server", &words);
    await_reason(&fleet.cloud, &job, "site", &[&["site `plant-a`"], &words[..]].concat());
    broker.start_again().expect("it starts");
    await_progress(site, "fleet");
    await_progress(&fleet.cloud, &job);
}

/// SQL with one window over the union of two factories' tables.
fn union() -> String {
    let table = |name: &str, site: &str| {
        format!(
            "CREATE TABLE {name} (source STRING, `partition` INT, seq INT, k STRING, amount BIGINT, ts TIMESTAMP(3),
               WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
             WITH ('source.monitor-interval' = '100 ms', 'connector' = 'filesystem', 'path' = 'in', 'format' = 'json',
               'tier' = 'gateway', 'site.selector' = 'site={site}');"
        )
    };
    "SET 'execution.checkpointing.interval' = '200 ms';".to_string()
        + &table("oslo", "plant-a")
        + &table("bergen", "plant-b")
        + "CREATE VIEW readings AS SELECT * FROM oslo UNION ALL SELECT * FROM bergen;
           CREATE TABLE kept (source STRING, seq INT)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           CREATE TABLE sums (window_start TIMESTAMP(3), k STRING, n BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
           INSERT INTO kept SELECT source, seq FROM readings;
           INSERT INTO sums SELECT window_start, k, COUNT(*)
             FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY k, window_start, window_end;"
}

#[test]
fn windows_that_wait_name_the_table_and_its_site() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &union());
    fleet.feed(3);
    assert_eq!(events(&fleet.cloud, &job), "", "all is well");

    // One site stops sending rows, while the other continues.
    fleet.sites[0].feeder.feed(90);
    await_reason(&fleet.cloud, &job, "event_time", &["`bergen`", "no newer rows since", "scan.watermark.idle-timeout"]);
    fleet.sites[1].feeder.feed(90);
    await_progress(&fleet.cloud, &job);

    // Disconnect the second site, so that its table becomes the one that holds back the watermark.
    fleet.sites[1].link.cut();
    fleet.sites[0].feeder.feed(90);
    await_reason(
        &fleet.cloud,
        &job,
        "event_time",
        &["event time of table `bergen`", "site `plant-b` is offline since"],
    );
    fleet.cloud.ctl.wait_job(&job, "one site of two", PATIENCE, |row| row["sites"] == 2 && row["sites_running"] == 1);
    fleet.sites[1].link.heal();
    await_progress(&fleet.cloud, &job);
}
