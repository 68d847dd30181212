//! One table per site, as when factories are set up independently: event time advances without a table whose sites are
//! gone or do not exist yet, and no row of the other tables is lost.

use ef_tests::events::{BASE_MS, timestamp};
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{await_kept, await_site, has_closed, submit};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};

/// SQL with one table for each of `sites`. The first two tables are also joined.
fn tables(sites: &[&str], options: &str) -> String {
    let mut sql = format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE input (source STRING, `partition` INT, seq INT, k STRING, amount BIGINT, ts TIMESTAMP(3),
           WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
         WITH ({options} 'source.monitor-interval' = '100 ms', 'connector' = 'filesystem', 'path' = 'in', 'format' = 'json',
           'tier' = 'gateway');"
    );
    for (number, site) in sites.iter().enumerate() {
        sql +=
            &format!("CREATE TABLE t{number} WITH ('site.selector' = 'site={site}') LIKE input (OVERWRITING OPTIONS);");
    }
    let all: Vec<String> = (0..sites.len()).map(|number| format!("SELECT * FROM t{number}")).collect();
    sql + &format!("CREATE VIEW readings AS {};", all.join(" UNION ALL "))
        + "CREATE TABLE kept (source STRING, `partition` INT, seq INT, k STRING)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           CREATE TABLE sums (window_start TIMESTAMP(3), k STRING, n BIGINT, total BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
           CREATE TABLE windows (ts TIMESTAMP(3), k STRING, other STRING)
             WITH ('connector' = 'filesystem', 'path' = 'windows', 'format' = 'json');
           CREATE TABLE pairs (ts TIMESTAMP(3), k STRING, other STRING)
             WITH ('connector' = 'filesystem', 'path' = 'pairs', 'format' = 'json');
           INSERT INTO kept SELECT source, `partition`, seq, k FROM readings WHERE amount > 0;
           INSERT INTO sums SELECT window_start, k, COUNT(*), SUM(amount)
             FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '2' SECOND)) WHERE amount > 0
             GROUP BY k, window_start, window_end;
           INSERT INTO windows SELECT a.window_start, a.k, b.k
             FROM (SELECT * FROM TABLE(TUMBLE(TABLE t0, DESCRIPTOR(ts), INTERVAL '2' SECOND))) a
             LEFT JOIN (SELECT * FROM TABLE(TUMBLE(TABLE t1, DESCRIPTOR(ts), INTERVAL '2' SECOND))) b
             ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end;
           INSERT INTO pairs SELECT t0.ts, t0.k, t1.k
             FROM t0 LEFT JOIN t1 ON t0.k = t1.k AND t1.ts BETWEEN t0.ts - INTERVAL '1' SECOND AND t0.ts;"
}

/// Whether the job's windows and both of its joins have emitted results for the event time `from_ms` after the first rows.
fn have_come(fleet: &TestFleet, from_ms: i64) -> bool {
    let from = timestamp(BASE_MS + from_ms);
    let has = |table: &str| {
        let rows = objects(&directory(&fleet.cloud.ctl.directory().join(table)));
        rows.iter().any(|row| row["ts"].as_str().is_some_and(|ts| ts >= from.as_str()))
    };
    has_closed(fleet, from_ms) && has("windows") && has("pairs")
}

#[test]
fn event_time_advances_without_table_whose_site_is_deleted_or_missing() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    // Submit a job with one table per site; the site `plant-c` does not exist.
    submit(&mut fleet, &tables(&["plant-a", "plant-b", "plant-c"], ""));
    fleet.feed(10);
    assert!(wait::until(PATIENCE, || have_come(&fleet, 4000)), "{what}: windows wait for a site that is not there yet");

    fleet.sites[1].link.cut();
    await_site(&fleet.cloud, "plant-b", "AWAY", |site| site["state"] == "AWAY");
    fleet.feed(10);
    let kept = || objects(&directory(&fleet.cloud.ctl.directory().join("kept"))).len();
    let before = kept();
    assert!(wait::until(PATIENCE, || kept() > before), "{what}: rows of the other site come");
    assert!(!has_closed(&fleet, 14_000), "{what}: the site is waited for");
    fleet.cloud.ctl.efctl(&["delete", "site", "plant-b"]).success();
    assert!(wait::until(PATIENCE, || have_come(&fleet, 14_000)), "{what}: windows wait for a deleted site");
    fleet.cloud.restart();
    fleet.feed(6);
    assert!(wait::until(PATIENCE, || have_come(&fleet, 20_000)), "{what}: a deleted site is back after a restart");

    // Reconnect the site that was deleted in the cloud; it still has its old data on disk.
    fleet.sites[1].link.heal();
    await_kept(&what, &fleet);
}

#[test]
fn event_time_advances_without_table_whose_only_site_is_long_offline() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &tables(&["plant-a", "plant-b"], "'offline.max-hold' = '5 s',"));
    fleet.sites[1].link.cut();
    fleet.feed(10);
    assert!(wait::until(PATIENCE, || have_come(&fleet, 4000)), "{what}: windows wait for a site that is away");
    let told = || fleet.cloud.ctl.efctl(&["events", &job]).success().stdout.contains("site `plant-b`, offline since");
    assert!(wait::until(PATIENCE, told), "{what}: nobody is told");
    fleet.sites[1].link.heal();
    await_kept(&what, &fleet);
    fleet.feed(10);
    assert!(wait::until(PATIENCE, || have_come(&fleet, 14_000)), "{what}: event time does not go on");
}
