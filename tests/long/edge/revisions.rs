//! Replaces a job's SQL while sites have a backlog and open windows: rows in the backlog arrive as the old revision
//! computed them, and state that the new revision cannot use is counted and reported.

use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_rows, await_site, input, submit};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use std::collections::BTreeSet;

/// SQL that sends all rows to the cloud, with a NOT NULL column that is computed at the site. A table at the site
/// records which rows were read.
fn text(value: &str, column: &str, also: &str) -> String {
    input(FOLLOW)
        + &format!(
            "CREATE TABLE seen (seq INT) WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'json', 'tier' = 'gateway');
             CREATE TABLE kept (source STRING, `partition` INT, seq INT, `value` BIGINT NOT NULL{column})
               WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
             INSERT INTO seen SELECT seq FROM input;
             INSERT INTO kept SELECT source, `partition`, seq, {value}{also} FROM input;"
        )
}

/// Feeds rows to each site and waits until its job has read them. Returns each site's current number of partitions.
#[track_caller]
fn feed(fleet: &mut TestFleet) -> Vec<u32> {
    fleet.feed(2);
    let read = |site: &ef_tests::fleet::TestSite| {
        await_rows(&site.name, &site.place.ctl.directory().join("seen"), site.feeder.fed.len());
        site.feeder.partitions()
    };
    fleet.sites.iter().map(read).collect()
}

#[test]
fn backlog_rows_keep_computed_columns_of_their_revision() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b", "plant-c"]);
    let job = submit(&mut fleet, &text("amount * 2", "", ""));
    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
    let mut by_old = feed(&mut fleet);

    let replace = |fleet: &TestFleet, sql: &str| {
        let file = fleet.cloud.ctl.write_sql("new", sql);
        fleet.cloud.ctl.efctl(&["submit", &file, "--replace", &job])
    };
    let refused = replace(&fleet, &text("amount * 3", ", extra BIGINT NOT NULL", ", amount * 5"));
    assert!(refused.code != Some(0) && refused.stderr.contains("`kept.extra` is NOT NULL"), "{}", refused.stderr);
    // Add a second sink table to the job. It must receive the same rows as the first, including those that still wait at sites.
    let copies = "CREATE TABLE copies (source STRING, `partition` INT, seq INT, `value` BIGINT NOT NULL, extra BIGINT)
                    WITH ('connector' = 'filesystem', 'path' = 'copies', 'format' = 'json');
                  INSERT INTO copies SELECT source, `partition`, seq, amount * 3, amount * 5 FROM input;";
    replace(&fleet, &(text("amount * 3", ", extra BIGINT", ", amount * 5") + copies)).success();
    let runs_new = |fleet: &TestFleet, site: &str| {
        await_site(&fleet.cloud, site, "the new text", |site| {
            site["jobs"][0]["revision"] == 2 && site["jobs"][0]["state"] == "RUNNING"
        });
    };
    ["plant-b", "plant-c"].iter().for_each(|site| runs_new(&fleet, site));
    // After a restart the cloud knows only the new SQL revision, and must read the offline site's old rows with it.
    fleet.cloud.restart();
    by_old[0] = feed(&mut fleet)[0];
    fleet.sites[0].place.restart();
    fleet.sites[0].link.heal();
    runs_new(&fleet, "plant-a");
    feed(&mut fleet);

    let fed =
        fleet.sites.iter().zip(&by_old).flat_map(|(site, by_old)| site.feeder.fed.iter().map(move |row| (row, by_old)));
    let mut expected: Vec<String> = fed
        .map(|(row, by_old)| {
            let (value, extra) = match row.partition < *by_old {
                true => (row.amount * 2, "null".to_string()),
                false => (row.amount * 3, (row.amount * 5).to_string()),
            };
            format!("{:?} {} {} {value} {extra}", row.source, row.partition, row.seq)
        })
        .collect();
    let kept = fleet.cloud.ctl.directory().join("kept");
    await_rows("both texts", &kept, expected.len());
    let rows = objects(&directory(&kept));
    let shown = |row: &serde_json::Map<String, serde_json::Value>| {
        let extra = row.get("extra").cloned().unwrap_or_default();
        format!("{} {} {} {} {extra}", row["source"], row["partition"], row["seq"], row["value"])
    };
    let mut found: Vec<String> = rows.iter().map(shown).collect();
    found.sort();
    expected.sort();
    assert_same(&format!("EDGEFLOW_SEED={seed}"), &found, &expected);

    let waited = format!("{:?} {} ", "plant-a", by_old[0] - 1);
    expected.retain(|row| row.starts_with(&waited));
    let copies = fleet.cloud.ctl.directory().join("copies");
    let copied = || {
        let mut copied: Vec<String> = objects(&directory(&copies)).iter().map(shown).collect();
        copied.retain(|row| row.starts_with(&waited));
        copied.sort();
        copied
    };
    assert!(wait::until(PATIENCE, || copied().len() >= expected.len()), "{} of {}", copied().len(), expected.len());
    assert_same("one more table", &copied(), &expected);
}

/// SQL with windows that stay open throughout the test: one per key in the cloud, and one per source at each edge site.
fn days(number: u32) -> String {
    let windows = format!("FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '{number}' DAY))");
    input(&format!("{FOLLOW} 'site.key' = 'source',"))
        + &format!(
            "CREATE TABLE kept (source STRING) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
             CREATE TABLE `keys` (k STRING, n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'keys', 'format' = 'json');
             CREATE TABLE sources (source STRING, n BIGINT)
               WITH ('connector' = 'filesystem', 'path' = 'sources', 'format' = 'json', 'tier' = 'gateway');
             INSERT INTO kept SELECT source FROM input;
             INSERT INTO `keys` SELECT k, COUNT(DISTINCT seq) {windows} GROUP BY k, window_start, window_end;
             INSERT INTO sources SELECT source, COUNT(*) {windows} GROUP BY source, window_start, window_end;"
        )
}

#[test]
fn windows_dropped_by_new_revision_are_counted_before_and_reported_after() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &days(10));
    let keys: BTreeSet<u32> = fleet.sites.iter().flat_map(|site| site.feeder.fed.iter().map(|row| row.key)).collect();
    let count = keys.len();
    let here = format!("{count} open windows of {count} keys of `WindowAggregate(TUMBLE(10 d) by k)` are lost");
    let below =
        "2 open windows of 2 keys of `WindowAggregate(TUMBLE(10 d) by source)` are lost at sites `plant-a`, `plant-b`";

    let file = fleet.cloud.ctl.write_sql("new", &days(20));
    let change = ["submit", &file, "--replace", &job, "--allow-non-restored-state"];
    let mut said = String::new();
    let told = wait::until(PATIENCE, || {
        said = fleet.cloud.ctl.efctl(&[&change[..], &["--dry-run"]].concat()).success().stdout;
        said.contains(&here) && said.contains(below)
    });
    assert!(told, "`{here}` and `{below}` are not in\n{said}");
    let refused = fleet.cloud.ctl.efctl(&change[..4]);
    assert!(refused.code != Some(0) && refused.stderr.contains(&here), "{}", refused.stderr);

    let done = fleet.cloud.ctl.efctl(&change).success();
    assert!(done.stderr.contains(&here) && done.stderr.contains(below), "{}", done.stderr);
    let expected = ["", "site `plant-a`: ", "site `plant-b`: "]
        .map(|place| format!("LOSS        {place}new revision, from checkpoint "));
    let told = wait::until(PATIENCE, || {
        said = fleet.cloud.ctl.efctl(&["events", &job]).success().stdout;
        expected.iter().all(|event| said.contains(event))
    });
    assert!(told && said.contains(&here), "{expected:?} are not in\n{said}");
    assert_eq!(
        said.matches("1 open window of 1 key of `WindowAggregate(TUMBLE(10 d) by source)` is lost").count(),
        2,
        "{said}"
    );
}
