//! SQL of jobs that run on a fleet, and functions that wait for their results.

use super::{ServeProcess, TestFleet};
use crate::EfctlRun;
use crate::events::{BASE_MS, timestamp};
use crate::rows::directory;
use crate::table::objects;
use crate::wait::{self, PATIENCE};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::Path;

/// Table option that monitors the input directory. Without it, `efctl run` reads the input to its end.
pub const FOLLOW: &str = "'source.monitor-interval' = '100 ms',";

/// DDL of the table that sites read, with extra `options`.
pub fn input(options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms';
         CREATE TABLE input (source STRING, `partition` INT, seq INT, k STRING, amount BIGINT, ts TIMESTAMP(3),
           WATERMARK FOR ts AS ts - INTERVAL '3' SECOND)
         WITH ({options} 'connector' = 'filesystem', 'path' = 'in', 'format' = 'json', 'tier' = 'gateway');"
    )
}

/// SQL that stores a subset of the rows, and sums the rows by device.
pub fn totals(options: &str) -> String {
    input(options)
        + "CREATE TABLE kept (source STRING, `partition` INT, seq INT, k STRING)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           CREATE TABLE sums (window_start TIMESTAMP(3), k STRING, n BIGINT, total BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
           INSERT INTO kept SELECT source, `partition`, seq, k FROM input WHERE amount > 0;
           INSERT INTO sums SELECT window_start, k, COUNT(*), SUM(amount)
             FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND)) WHERE amount > 0
             GROUP BY k, window_start, window_end;"
}

/// SQL that writes alerts at the site and sends all rows to the cloud.
pub fn alerts(options: &str) -> String {
    input(&format!("{options} 'site.key' = 'source',"))
        + "CREATE TABLE alerts (source STRING, k STRING, window_start TIMESTAMP(3), highest BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'alerts', 'format' = 'json', 'tier' = 'gateway');
           CREATE TABLE kept (source STRING, `partition` INT, seq INT, k STRING)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           INSERT INTO alerts SELECT source, k, window_start, MAX(amount)
             FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND))
             GROUP BY source, k, window_start, window_end HAVING MAX(amount) > 9000;
           INSERT INTO kept SELECT source, `partition`, seq, k FROM input;"
}

pub fn sorted(path: &Path) -> Vec<String> {
    let mut lines: Vec<String> = directory(path).lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Panics with the first lines that are missing from one side or occur more often in it.
#[track_caller]
pub fn assert_same(what: &str, found: &[String], expected: &[String]) {
    let times = |lines: &[String], line: &String| lines.iter().filter(|other| *other == line).count();
    let lines: BTreeSet<&String> = found.iter().chain(expected).collect();
    if found != expected {
        let wrong = lines.iter().filter(|line| times(found, line) != times(expected, line)).take(5);
        let wrong: Vec<String> =
            wrong.map(|line| format!("{} times, not {}: {line}", times(found, line), times(expected, line))).collect();
        panic!("{what}: {} rows, {} expected\n{}", found.len(), expected.len(), wrong.join("\n"));
    }
}

/// Waits until `rows` rows are visible.
#[track_caller]
pub fn await_rows(what: &str, path: &Path, rows: usize) {
    let mut seen = 0;
    let all = wait::until(PATIENCE, || {
        seen = directory(path).lines().count();
        seen >= rows
    });
    assert!(all, "{what}: {seen} of {rows} rows are in {}", path.display());
}

/// Waits until `efctl why` has these words about held rows, and returns the code that follows them.
#[track_caller]
pub fn await_held_rows(cloud: &ServeProcess, words: &str) -> String {
    let printed = cloud.ctl.await_finding(words);
    let code = printed.split_once(words).and_then(|(_, rest)| rest.split_once("--count-held ")?.1.split_once('`'));
    code.unwrap_or_else(|| panic!("no code in: {printed}")).0.to_owned()
}

/// The site's row in `efctl get sites`.
pub fn listed(cloud: &ServeProcess, site: &str) -> Option<Value> {
    cloud.ctl.try_json(&["get", "sites", site])
}

#[track_caller]
pub fn await_site(cloud: &ServeProcess, site: &str, what: &str, is_it: impl Fn(&Value) -> bool) {
    let mut last = None;
    let came = wait::until(PATIENCE, || {
        last = listed(cloud, site);
        last.as_ref().is_some_and(&is_it)
    });
    assert!(came, "{site}: {what} did not come, it was last {last:#?}");
}

/// Waits until the job is running at `sites` edge sites.
#[track_caller]
pub fn await_sites(fleet: &TestFleet, job: &str, sites: u64) {
    fleet.cloud.ctl.wait_job(job, &format!("{sites} sites"), PATIENCE, |row| {
        row["state"] == "RUNNING" && row["sites_running"] == sites && row["sites"] == sites
    });
}

/// Submits a job and waits until each site has connected to the cloud: rows of a site that the cloud does not know yet
/// would be late.
#[track_caller]
pub fn submit(fleet: &mut TestFleet, sql: &str) -> String {
    let job = fleet.cloud.ctl.submit("fleet", sql, &[]);
    await_sites(fleet, &job, fleet.sites.len() as u64);
    fleet.feed(1);
    let kept = fleet.cloud.ctl.directory().join("kept");
    let met = || {
        let sources: BTreeSet<String> =
            objects(&directory(&kept)).iter().map(|row| row["source"].to_string()).collect();
        sources.len() == fleet.sites.len()
    };
    assert!(wait::until(PATIENCE, met), "rows of all sites: {}", directory(&kept).lines().count());
    job
}

/// Whether the cloud has closed a window that starts `from_ms` after the first rows.
pub fn has_closed(fleet: &TestFleet, from_ms: i64) -> bool {
    let from = timestamp(BASE_MS + from_ms);
    let sums = objects(&directory(&fleet.cloud.ctl.directory().join("sums")));
    sums.iter().any(|row| row["window_start"].as_str().is_some_and(|start| start >= from.as_str()))
}

/// Waits until the cloud has stored each expected row exactly once in the table `kept`.
#[track_caller]
pub fn await_kept(what: &str, fleet: &TestFleet) {
    let kept = fleet.cloud.ctl.directory().join("kept");
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    let expected = sorted(&one.path().join("kept"));
    await_rows(what, &kept, expected.len());
    assert_same(what, &sorted(&kept), &expected);
}
