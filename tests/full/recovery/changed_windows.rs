//! A job keeps its aggregation state when its SQL changes, even if processes are killed between two revisions or a site
//! is offline. Only the aggregates and tables that a revision adds start counting at the change.

use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::events::{BASE_MS, timestamp};
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{FOLLOW, await_rows, await_site, input, submit};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::workload::key_text;
use std::collections::BTreeMap;
use std::path::Path;

const NAME: &str = "presses";

/// SQL with one-day windows and session windows over `tables`, each of which reads its own directory.
fn text(backend: &str, tables: &[&str], filter: &str, more: &str) -> String {
    let with = "'connector' = 'filesystem', 'format' = 'json'";
    let table = |name: &&str| {
        format!(
            "CREATE TABLE {name} (k STRING, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '1' HOUR)
             WITH ({with}, 'path' = '{name}', 'source.monitor-interval' = '100 ms');"
        )
    };
    let all: Vec<String> = tables.iter().map(|name| format!("SELECT * FROM {name}")).collect();
    let result = |name: &str| {
        format!("CREATE TABLE {name} (k STRING, n BIGINT, total BIGINT, more BIGINT) WITH ({with}, 'path' = '{name}');")
    };
    let day = "TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' DAY)";
    let session = "SESSION(TABLE readings PARTITION BY k, DESCRIPTOR(ts), INTERVAL '6' HOUR)";
    let insert = |into: &str, window: &str| {
        format!(
            "INSERT INTO {into} SELECT k, COUNT(*), SUM(v), {more} FROM TABLE({window}) GROUP BY k, window_start, window_end;"
        )
    };
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms'; SET 'state.backend' = '{backend}'; {}
         CREATE TABLE seen (v BIGINT) WITH ({with}, 'path' = 'seen'); {}{}
         CREATE VIEW readings AS SELECT * FROM ({}) WHERE {filter};
         INSERT INTO seen SELECT v FROM readings; {}{}",
        tables.iter().map(table).collect::<String>(),
        result("days"),
        result("sessions"),
        all.join(" UNION ALL "),
        insert("days", day),
        insert("sessions", session),
    )
}

/// Writes an input file with the values 1 to 9 for each of three keys.
fn write(directory: &Path, table: &str, file: &str) {
    let rows = (0..27).map(|i| {
        let at = timestamp(BASE_MS + i * 1000);
        format!("{{\"k\":\"{}\",\"v\":{},\"ts\":\"{at}\"}}\n", i % 3, i / 3 + 1)
    });
    std::fs::create_dir_all(directory.join(table)).expect("writable");
    let whole = directory.join("rows");
    std::fs::write(&whole, rows.collect::<String>()).expect("writable");
    std::fs::rename(whole, directory.join(table).join(file)).expect("writable");
}

fn survives_three_revisions(backend: &str) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options = TestClusterOptions::patient(1);
    options.workers[0].slots = 8;
    let mut cluster = TestCluster::start(work.path(), options);
    let mut rows = 0;
    let mut seen = |more: usize| {
        rows += more;
        await_rows("all tables", &work.path().join("seen"), rows);
    };
    let write = |table: &str, file: &str| write(work.path(), table, file);
    let restart = |cluster: &mut TestCluster| {
        cluster.kill(ClusterProcessId::Worker(0));
        cluster.restart(ClusterProcessId::Worker(0));
    };
    ["a", "b", "c"].iter().for_each(|table| write(table, "1"));
    let job = cluster.submit(NAME, &text(backend, &["a", "b"], "v > 0", "MIN(v)"), &[]);
    seen(2 * 27);

    let replace = |cluster: &TestCluster, sql: String| {
        let file = cluster.write_sql(NAME, &sql);
        cluster.efctl(&["submit", &file, "--replace", &job, "--allow-non-restored-state"]).success();
    };
    // The second SQL revision changes an aggregate.
    replace(&cluster, text(backend, &["a", "b"], "v > 0", "MAX(v) + COUNT(v)"));
    write("a", "2");
    seen(27);
    restart(&mut cluster);
    write("b", "2");
    seen(27);
    // The third SQL revision adds a table, which is read from the start, and changes the filter.
    replace(&cluster, text(backend, &["c", "a", "b"], "v > 6", "MAX(v) + COUNT(v)"));
    seen(9);
    restart(&mut cluster);
    ["a", "b"].iter().for_each(|table| write(table, "3"));
    seen(2 * 9);
    cluster.drain(&job);

    // Expected count and sum per key: all values (1 to 9) of four input files, and only 7, 8 and 9 of the three files
    // read after the filter changed.
    let (n, total) = (4 * 9 + 3 * 3, 4 * 45 + 3 * 24);
    // Expected count for the aggregate that an SQL change added: it has seen only the input files read since that change.
    let more = 9 + 2 * 9 + 3 * 3;
    for table in ["days", "sessions"] {
        let found = objects(&directory(&work.path().join(table)));
        let expected = serde_json::json!([n, total, more]);
        let of = |row: &serde_json::Map<String, serde_json::Value>| {
            (row["k"].as_str().expect("a key").to_owned(), serde_json::json!([row["n"], row["total"], row["more"]]))
        };
        let all: BTreeMap<String, serde_json::Value> = found.iter().map(of).collect();
        let right = found.len() == 3 && all.len() == 3 && all.values().all(|row| *row == expected);
        assert!(right, "{backend}, {table}: {all:?}, and each should have {expected}");
    }
}

#[test]
fn open_windows_survive_sql_changes_in_memory() {
    survives_three_revisions("memory");
}

#[test]
fn open_windows_survive_sql_changes_in_rocksdb() {
    survives_three_revisions("rocksdb");
}

/// The job counts rows per key, then keys per count, so that its second aggregation consumes the updates of the first.
#[test]
fn new_count_over_running_count_is_refused_or_both_are_reset() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let text = |result: &str| {
        format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE TABLE a (k STRING) WITH ('connector' = 'filesystem', 'path' = 'a', 'format' = 'json',
               'source.monitor-interval' = '100 ms');
             CREATE TABLE seen (k STRING) WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'json');
             CREATE VIEW counts AS SELECT k, COUNT(*) AS n FROM a GROUP BY k;
             INSERT INTO seen SELECT k FROM a; {result}"
        )
    };
    let first = text(
        "CREATE TABLE totals (k STRING, n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO totals SELECT * FROM counts;",
    );
    let second = text(
        "CREATE TABLE spread (n BIGINT, c BIGINT) WITH ('connector' = 'filesystem', 'path' = 'spread', 'format' = 'changelog-json');
         INSERT INTO spread SELECT n, COUNT(*) FROM counts GROUP BY n;",
    );
    let mut rows = 0;
    let mut come = |keys: &[&str]| {
        let lines: String = keys.iter().map(|key| format!("{{\"k\":\"{key}\"}}\n")).collect();
        std::fs::create_dir_all(work.path().join("a")).expect("writable");
        std::fs::write(work.path().join("rows"), lines).expect("writable");
        std::fs::rename(work.path().join("rows"), work.path().join("a").join(rows.to_string())).expect("writable");
        rows += keys.len();
        await_rows("the table", &work.path().join("seen"), rows);
    };
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let job = cluster.submit(NAME, &first, &["-p", "1"]);
    come(&["x", "y", "y"]);
    cluster.wait_checkpoint(&job, 1);
    let file = cluster.write_sql(NAME, &second);
    let refused = cluster.efctl(&["submit", &file, "--replace", &job]);
    let why = "`GroupAggregate(by n)` is new, and `GroupAggregate(by k)` would retract rows from it";
    assert!(refused.code == Some(2) && refused.stderr.contains(why), "{:?} {}", refused.code, refused.stderr);
    let taken = cluster.efctl(&["submit", &file, "--replace", &job, "--allow-non-restored-state"]).success();
    assert!(taken.stderr.contains("2 keys of `GroupAggregate(by k)` are lost"), "{}", taken.stderr);
    come(&["x"]);
    come(&["y"]);
    cluster.drain(&job);

    let mut spread: BTreeMap<(i64, i64), i64> = BTreeMap::new();
    for change in objects(&directory(&work.path().join("spread"))) {
        let number = |column: &str| change["data"][column].as_i64().expect("a number");
        let is_there = matches!(change["op"].as_str(), Some("+I" | "+U"));
        *spread.entry((number("n"), number("c"))).or_default() += if is_there { 1 } else { -1 };
    }
    spread.retain(|_, times| *times != 0);
    assert_eq!(spread, BTreeMap::from([((1, 2), 1)]), "each of two keys has come once since the change");
}

/// Edge sites pre-aggregate window slices, and the cloud merges them. The window spans four days, so that it holds all
/// test rows, including those from before midnight.
#[test]
fn fleet_windows_survive_sql_change_while_a_site_is_offline() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    let text = |more: &str| {
        input(FOLLOW)
            + &format!(
                "CREATE TABLE kept (source STRING, seq INT) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
                 CREATE TABLE seen (seq INT) WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'json', 'tier' = 'gateway');
                 CREATE TABLE days (k STRING, n BIGINT, total BIGINT, more BIGINT)
                   WITH ('connector' = 'filesystem', 'path' = 'days', 'format' = 'json');
                 INSERT INTO kept SELECT source, seq FROM input;
                 INSERT INTO seen SELECT seq FROM input;
                 INSERT INTO days SELECT k, COUNT(*), SUM(amount), {more}
                   FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '4' DAY)) GROUP BY k, window_start, window_end;"
            )
    };
    let job = submit(&mut fleet, &text("CAST(NULL AS BIGINT)"));
    let feed = |fleet: &mut TestFleet| {
        fleet.feed(2);
        for site in &fleet.sites {
            await_rows(&site.name, &site.place.ctl.directory().join("seen"), site.feeder.fed.len());
        }
    };
    feed(&mut fleet);
    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
    feed(&mut fleet);
    for (revision, more) in [(2, "MAX(amount)"), (3, "MIN(amount) + COUNT(amount)")] {
        let file = fleet.cloud.ctl.write_sql("new", &text(more));
        fleet.cloud.ctl.efctl(&["submit", &file, "--replace", &job, "--allow-non-restored-state"]).success();
        await_site(&fleet.cloud, "plant-b", "the new text", |site| {
            site["jobs"][0]["revision"] == revision && site["jobs"][0]["state"] == "RUNNING"
        });
        fleet.cloud.restart();
        feed(&mut fleet);
    }
    fleet.sites[0].place.restart();
    fleet.sites[0].link.heal();
    await_site(&fleet.cloud, "plant-a", "the new text", |site| {
        site["jobs"][0]["revision"] == 3 && site["jobs"][0]["state"] == "RUNNING"
    });
    feed(&mut fleet);
    fleet.cloud.ctl.drain(&job);

    let mut expected: BTreeMap<String, (i64, i64)> = BTreeMap::new();
    for row in fleet.sites.iter().flat_map(|site| &site.feeder.fed) {
        let sums = expected.entry(key_text(row.key)).or_default();
        *sums = (sums.0 + 1, sums.1 + row.amount);
    }
    let found = objects(&directory(&fleet.cloud.ctl.directory().join("days")));
    let number = |value: &serde_json::Value| value.as_i64().expect("a number");
    let of = |row: &serde_json::Map<String, serde_json::Value>| {
        (row["k"].as_str().expect("a key").to_owned(), (number(&row["n"]), number(&row["total"])))
    };
    let all: BTreeMap<String, (i64, i64)> = found.iter().map(of).collect();
    assert!(all == expected && found.len() == expected.len(), "EDGEFLOW_SEED={seed}: {all:?}\n{expected:?}");
}
