//! Despite any fault in a fleet, the cloud has all rows that its sites have committed, and each alert at a site is emitted once.

use ef_tests::events::timestamp;
use ef_tests::fleet::faults::{self, FleetFaultReport};
use ef_tests::fleet::jobs::{FOLLOW, alerts, await_site, submit};
use ef_tests::fleet::{TestFleet, TestSite};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::shared::say;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload::{WINDOW_MS, WorkloadRow, key_text};
use serde_json::Value;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Number of faults to inject unless EDGEFLOW_CHAOS_FAULTS is set; also used in CI.
const FAULTS: usize = 20;

/// SQL of revision `number`: rows are sent to the cloud unchanged and counted there; alerts stay at the site.
/// Successive revisions differ in their checkpoint interval.
fn text(number: u32) -> String {
    let interval = format!("'{} ms'", 200 + 10 * (number % 10));
    alerts(FOLLOW).replace("'200 ms'", &interval)
        + "CREATE TABLE sums (window_start TIMESTAMP(3), k STRING, n BIGINT, total BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
           INSERT INTO sums SELECT window_start, k, COUNT(*), SUM(amount)
             FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY k, window_start, window_end;"
}

/// Identifies a row by source, partition and sequence number.
type RowPosition = (String, u32, u32);

fn place(row: &WorkloadRow) -> RowPosition {
    (row.source.clone(), row.partition, row.seq)
}

/// Counts how often each row was stored.
fn kept(path: &Path) -> BTreeMap<RowPosition, usize> {
    let mut times = BTreeMap::new();
    for row in objects(&directory(path)) {
        let number = |name: &str| row[name].as_u64().expect("a number") as u32;
        let source = row["source"].as_str().expect("a name").to_owned();
        *times.entry((source, number("partition"), number("seq"))).or_default() += 1;
    }
    times
}

/// Row count and sum by window and key.
type WindowSums = BTreeMap<(String, String), (u64, i64)>;

fn sums<'a>(rows: impl IntoIterator<Item = &'a WorkloadRow>) -> WindowSums {
    let mut sums = WindowSums::new();
    for row in rows {
        let (n, total) = sums.entry((timestamp(row.window()), key_text(row.key))).or_default();
        (*n, *total) = (*n + 1, *total + row.amount);
    }
    sums
}

#[test]
fn whatever_fails_every_row_counts_once_also_over_a_fleet() {
    let seed = seed();
    let count = std::env::var("EDGEFLOW_CHAOS_FAULTS").map_or(FAULTS, |text| text.parse().expect("a number of faults"));
    let mut fleet = TestFleet::start(seed, &[]);
    ["plant-a/line-1", "plant-a/line-2", "plant-b"].iter().for_each(|site| faults::add_with_disk(&mut fleet, site));
    let job = submit(&mut fleet, &text(0));
    let number = Cell::new(0);
    let replace = |fleet: &TestFleet| {
        number.set(number.get() + 1);
        let file = fleet.cloud.ctl.write_sql(&format!("text-{}", number.get()), &text(number.get()));
        let mut said = String::new();
        // Retry replacing the job's SQL: that is refused until the previous revision has completed a checkpoint.
        let taken = wait::until(PATIENCE, || {
            let done = fleet.cloud.ctl.efctl(&["submit", &file, "--replace", &job]);
            said = done.stderr;
            done.code == Some(0)
        });
        assert!(taken, "the text is not replaced: {said}");
    };
    let above = fleet.cloud.ctl.directory().join("kept");
    let has_all = |site: &TestSite| {
        let kept = kept(&above);
        site.feeder.fed.iter().all(|row| kept.contains_key(&place(row)))
    };
    let report = faults::run(&mut fleet, seed, count, &replace, &has_all);
    // A window that was due when its job restarted fires only when more rows arrive.
    let runs = |site: &Value| {
        site["jobs"][0]["revision"] == site["jobs"][0]["wanted"] && site["jobs"][0]["state"] == "RUNNING"
    };
    for site in &fleet.sites {
        await_site(&fleet.cloud, &site.name, "the newest text", runs);
    }
    fleet.feed(8);
    check(&fleet, &job, seed, &report);
    say(&format!(
        "fleet: EDGEFLOW_SEED={seed}, {count} faults {:?}, {} rows, {} more were lost with their disks: exact",
        report.faults,
        fleet.sites.iter().map(|site| site.feeder.fed.len()).sum::<usize>(),
        report.lost.len()
    ));
}

fn check(fleet: &TestFleet, job: &str, seed: u64, report: &FleetFaultReport) {
    let what = format!("EDGEFLOW_SEED={seed}\n{}", report.log);
    let above = fleet.cloud.ctl.directory();
    let fed: Vec<&WorkloadRow> = fleet.sites.iter().flat_map(|site| &site.feeder.fed).collect();
    let mut missing = Vec::new();
    let all = wait::until(PATIENCE, || {
        let kept = kept(&above.join("kept"));
        missing = fed.iter().map(|row| place(row)).filter(|row| !kept.contains_key(row)).collect();
        missing.is_empty()
    });
    let sites = fleet.cloud.ctl.try_json(&["get", "sites"]).unwrap_or_default();
    assert!(all, "{what}{} rows are missing, such as {:?}\n{sites:#}", missing.len(), &missing[..missing.len().min(5)]);
    let closed: Vec<bool> = fleet.sites.iter().map(alerts_are_exact).collect();
    assert!(closed.iter().all(|exact| *exact), "{what}alerts");
    fleet.cloud.ctl.drain(job);

    let mut kept = kept(&above.join("kept"));
    for row in &fed {
        assert_eq!(kept.remove(&place(row)), Some(1), "{what}{row:?}");
    }
    let lost: BTreeSet<RowPosition> = report.lost.iter().map(place).collect();
    let odd: Vec<_> = kept.iter().filter(|(row, times)| **times != 1 || !lost.contains(row)).take(5).collect();
    assert!(odd.is_empty(), "{what}rows that were not there once: {odd:?}");

    // Compute bounds for each window's sum. It may have any part of the rows that were lost with a disk.
    let (least, lost) = (sums(fed.iter().copied()), sums(&report.lost));
    let mut found = WindowSums::new();
    for row in objects(&directory(&above.join("sums"))) {
        let text = |name: &str| row[name].as_str().expect("a text").to_owned();
        let value = (row["n"].as_u64().expect("a number"), row["total"].as_i64().expect("a number"));
        let before = found.insert((text("window_start"), text("k")), value);
        assert_eq!(before, None, "{what}a window came twice: {row:?}");
    }
    for (window, (n, total)) in &least {
        let Some((found_n, found_total)) = found.remove(window) else { panic!("{what}no window {window:?}") };
        match lost.get(window) {
            None => assert_eq!((found_n, found_total), (*n, *total), "{what}window {window:?}"),
            Some((more, _)) => assert!((*n..=n + more).contains(&found_n), "{what}{found_n} of {n} in {window:?}"),
        }
    }
    assert!(found.keys().all(|window| lost.contains_key(window)), "{what}windows without rows: {found:?}");
}

/// Waits until the alerts of all closed windows have been emitted, and checks that there are no others and no duplicates.
fn alerts_are_exact(site: &TestSite) -> bool {
    let mut highest: BTreeMap<(String, String), (i64, i64)> = BTreeMap::new();
    for row in &site.feeder.fed {
        let entry = highest.entry((timestamp(row.window()), key_text(row.key))).or_insert((row.window(), i64::MIN));
        entry.1 = entry.1.max(row.amount);
    }
    highest.retain(|_, (_, highest)| *highest > 9000);
    // The watermark is 3 s behind the last row.
    let last = site.feeder.fed.iter().map(|row| row.ts).max().unwrap_or_default();
    let is_closed = |window: i64| window + WINDOW_MS < last - 3000;
    let path = site.place.ctl.directory().join("alerts");
    let mut found: Vec<((String, String), Value)> = Vec::new();
    let came = wait::until(PATIENCE, || {
        let text = |value: &Value| value.as_str().expect("a text").to_owned();
        let rows = objects(&directory(&path)).into_iter();
        found = rows.map(|row| ((text(&row["window_start"]), text(&row["k"])), row["highest"].clone())).collect();
        let keys: BTreeSet<_> = found.iter().map(|(key, _)| key).collect();
        highest.iter().all(|(key, (window, _))| !is_closed(*window) || keys.contains(key))
    });
    let keys: BTreeSet<_> = found.iter().map(|(key, _)| key).collect();
    let twice = found.len() - keys.len();
    let wrong: Vec<_> = found
        .iter()
        .filter(|(key, value)| highest.get(key).is_none_or(|(_, highest)| value != highest))
        .take(5)
        .collect();
    if !came || twice > 0 || !wrong.is_empty() {
        say(&format!("{}: all came: {came}, {twice} came twice, wrong: {wrong:?}", site.name));
    }
    came && twice == 0 && wrong.is_empty()
}
