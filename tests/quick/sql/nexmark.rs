//! The Nexmark queries return the expected rows at parallelism 1 and 4, in memory and on RocksDB: on recorded data if
//! that is available, and always on generated data, compared with a naive recomputation.

use ef_tests::events::{AuctionEvent, auction, auction_ndjson, timestamp};
use ef_tests::rows::{StringRow, assert_same, csv, directory, ndjson};
use ef_tests::seed::seed;
use ef_tests::{EfctlRun, shared};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

/// The combinations of parallelism and state backend with which each query runs.
const SETTINGS: [(&str, &str); 4] = [("1", "memory"), ("4", "memory"), ("1", "rocksdb"), ("4", "rocksdb")];

const RECORDED: [&str; 8] = ["q0", "q1", "q2", "q3", "q5", "q7", "q7w", "q8"];

#[test]
fn recorded_queries_give_their_rows_over_kills() {
    let nexmark = ef_tests::data("nexmark");
    let seed = seed();
    let mut chance = SmallRng::seed_from_u64(seed);
    let work = tempfile::tempdir().expect("a temporary directory");
    let events = shared::text(&nexmark.join("events_100k.ndjson.gz"));
    std::fs::write(work.path().join("events.ndjson"), events).expect("writable");
    let ddl = shared::text(&nexmark.join("queries/ddl.sql"));
    for (query, (parallelism, backend)) in
        RECORDED.into_iter().zip(ef_tests::select_settings(SETTINGS).into_iter().cycle())
    {
        let text = shared::text(&nexmark.join(format!("queries/{query}.sql")));
        let interval = "SET 'execution.checkpointing.interval' = '20 ms';";
        let sql = format!("SET 'state.backend' = '{backend}';\n{interval}\n{ddl}\n{text}");
        let state = format!("state-{query}");
        let run = || EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism, "--state-dir", &state]);
        for _ in 0..3 {
            let after = Duration::from_millis(chance.random_range(50..500));
            // Start the job, and kill it if it is still running when the time `after` has passed.
            run().start().and_then(|running| running.wait_at_most(after)).expect("efctl runs");
        }
        run().done().success();
        let (columns, expected) = csv(&shared::text(&shared::either(&nexmark, &format!("expected/{query}.csv"))));
        let found = ndjson(&directory(&work.path().join("out").join(query)), &columns);
        let what = format!("EDGEFLOW_SEED={seed}: {query} at parallelism {parallelism} on {backend}");
        assert_same(&what, found, expected, 1e-9);
    }
}

#[test]
fn recorded_queries_give_their_expected_rows() {
    let nexmark = ef_tests::data("nexmark");
    let mut ran = 0;
    let work = tempfile::tempdir().expect("a temporary directory");
    let events = shared::text(&nexmark.join("events_100k.ndjson.gz"));
    std::fs::write(work.path().join("events.ndjson"), events).expect("writable");
    let ddl = shared::text(&nexmark.join("queries/ddl.sql"));
    for query in RECORDED {
        let text = shared::text(&nexmark.join(format!("queries/{query}.sql")));
        let expected = shared::text(&shared::either(&nexmark, &format!("expected/{query}.csv")));
        let (columns, expected) = csv(&expected);
        for (parallelism, backend) in ef_tests::select_settings(SETTINGS) {
            let what = format!("{query} at parallelism {parallelism} on {backend}");
            let _ = std::fs::remove_dir_all(work.path().join("out"));
            let sql = format!("SET 'state.backend' = '{backend}';\n{ddl}\n{text}");
            EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
            let found = ndjson(&directory(&work.path().join("out").join(query)), &columns);
            assert_same(&what, found, expected.clone(), 1e-9);
            ran += 1;
        }
    }
    shared::say(&format!("recorded cases: {ran} ran (auction queries)"));
}

const DDL: &str = "
CREATE TABLE events (
  event_type INT,
  person ROW<id BIGINT, name STRING, state STRING, `dateTime` TIMESTAMP(3)>,
  auction ROW<id BIGINT, seller BIGINT, category BIGINT, `dateTime` TIMESTAMP(3)>,
  bid ROW<auction BIGINT, bidder BIGINT, price BIGINT, `dateTime` TIMESTAMP(3)>,
  ts AS CASE event_type WHEN 0 THEN person.`dateTime` WHEN 1 THEN auction.`dateTime` ELSE bid.`dateTime` END,
  WATERMARK FOR ts AS ts - INTERVAL '4' SECOND
) WITH ('connector' = 'filesystem', 'path' = 'events.ndjson', 'format' = 'json', 'source.split-size' = '64kb');
CREATE VIEW person AS SELECT person.id, person.name, ts FROM events WHERE event_type = 0;
CREATE VIEW auction AS SELECT auction.id, auction.seller, ts FROM events WHERE event_type = 1;
CREATE VIEW bid AS SELECT bid.auction, bid.bidder, bid.price, ts FROM events WHERE event_type = 2;
";

fn check(name: &str, events: &[AuctionEvent], columns: &[&str], query: &str, expected: &[StringRow]) {
    assert!(!expected.is_empty(), "{name}: an oracle that expects nothing proves nothing");
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("events.ndjson"), auction_ndjson(events)).expect("writable");
    let columns: Vec<String> = columns.iter().map(|c| c.to_string()).collect();
    for (parallelism, backend) in ef_tests::select_settings(SETTINGS) {
        let sql = format!("SET 'state.backend' = '{backend}';\n{DDL}\n{query};");
        let done = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
        let found = ndjson(&done.stdout, &columns);
        assert_same(&format!("{name} at parallelism {parallelism} on {backend}"), found, expected.to_vec(), 1e-9);
    }
}

fn bids(events: &[AuctionEvent]) -> impl Iterator<Item = (i64, i64, i64, i64)> {
    events.iter().filter_map(|event| match event {
        AuctionEvent::Bid { auction, bidder, price, ts } => Some((*auction, *bidder, *price, *ts)),
        _ => None,
    })
}

/// Starts of the windows of `size` every `slide` that hold `ts`.
fn windows(ts: i64, size: i64, slide: i64) -> impl Iterator<Item = i64> {
    let last = ts.div_euclid(slide) * slide;
    (0..size / slide).map(move |k| last - k * slide)
}

#[test]
fn projection_and_filter_keep_exactly_the_matching_bids() {
    let events = auction(11, 20_000);
    let expected: Vec<StringRow> = bids(&events)
        .filter(|(auction, ..)| auction % 7 == 0)
        .map(|(auction, _, price, _)| {
            vec![auction.to_string(), format!("{}.{:03}", price * 908 / 1000, price * 908 % 1000)]
        })
        .collect();
    let query = "SELECT auction, 0.908 * price AS euro FROM bid WHERE MOD(auction, 7) = 0";
    check("projection and filter", &events, &["auction", "euro"], query, &expected);
}

#[test]
fn hopping_counts_joined_with_their_maximum_are_the_hot_items() {
    let events = auction(12, 20_000);
    let mut counts: BTreeMap<(i64, i64), i64> = BTreeMap::new();
    for (auction, _, _, ts) in bids(&events) {
        for start in windows(ts, 10_000, 2000) {
            *counts.entry((start, auction)).or_default() += 1;
        }
    }
    let mut top: BTreeMap<i64, i64> = BTreeMap::new();
    for ((start, _), n) in &counts {
        let most = top.entry(*start).or_default();
        *most = (*most).max(*n);
    }
    let expected: Vec<StringRow> = counts
        .iter()
        .filter(|((start, _), n)| top[start] == **n)
        .map(|((start, auction), n)| {
            vec![auction.to_string(), n.to_string(), timestamp(*start), timestamp(start + 10_000)]
        })
        .collect();
    let query = "
        SELECT c.auction, c.num, c.window_start, c.window_end FROM (
          SELECT auction, COUNT(*) AS num, window_start, window_end
          FROM TABLE(HOP(TABLE bid, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
          GROUP BY auction, window_start, window_end) AS c
        JOIN (
          SELECT MAX(k.num) AS top, k.window_start, k.window_end FROM (
            SELECT auction, COUNT(*) AS num, window_start, window_end
            FROM TABLE(HOP(TABLE bid, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
            GROUP BY auction, window_start, window_end) AS k
          GROUP BY k.window_start, k.window_end) AS m
        ON c.window_start = m.window_start AND c.window_end = m.window_end AND c.num >= m.top";
    check("hot items", &events, &["auction", "num", "window_start", "window_end"], query, &expected);
}

#[test]
fn window_join_finds_persons_who_sold_in_the_window_they_came_in() {
    let events = auction(13, 20_000);
    let mut came: BTreeSet<(i64, i64, String)> = BTreeSet::new();
    let mut sold: BTreeSet<(i64, i64)> = BTreeSet::new();
    for event in &events {
        match event {
            AuctionEvent::Person { id, name, ts, .. } => {
                came.insert((ts.div_euclid(10_000) * 10_000, *id, name.clone()));
            }
            AuctionEvent::Auction { seller, ts, .. } => {
                sold.insert((ts.div_euclid(10_000) * 10_000, *seller));
            }
            AuctionEvent::Bid { .. } => {}
        }
    }
    let rows = |keep: bool| -> Vec<StringRow> {
        came.iter()
            .filter(|(start, id, _)| sold.contains(&(*start, *id)) == keep)
            .map(|(start, id, name)| vec![id.to_string(), name.clone(), timestamp(*start)])
            .collect()
    };
    let sides = "
        (SELECT id, name, window_start, window_end
         FROM TABLE(TUMBLE(TABLE person, DESCRIPTOR(ts), INTERVAL '10' SECOND))
         GROUP BY id, name, window_start, window_end) AS p
        JOINED JOIN
        (SELECT seller, window_start, window_end
         FROM TABLE(TUMBLE(TABLE auction, DESCRIPTOR(ts), INTERVAL '10' SECOND))
         GROUP BY seller, window_start, window_end) AS a
        ON p.id = a.seller AND p.window_start = a.window_start AND p.window_end = a.window_end";
    let query =
        |kind: &str| format!("SELECT p.id, p.name, p.window_start AS stime FROM {}", sides.replace("JOINED", kind));
    let columns = ["id", "name", "stime"];
    check("inner window join", &events, &columns, &query("INNER"), &rows(true));
    check("left semi window join", &events, &columns, &query("LEFT SEMI"), &rows(true));
    check("left anti window join", &events, &columns, &query("LEFT ANTI"), &rows(false));
}

#[test]
fn changelog_folds_to_the_totals_of_each_key() {
    let events = auction(14, 20_000);
    let mut totals: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
    for (_, bidder, price, _) in bids(&events) {
        let total = totals.entry(bidder).or_default();
        *total = (total.0 + 1, total.1 + price);
    }
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("events.ndjson"), auction_ndjson(&events)).expect("writable");
    for (parallelism, backend) in ef_tests::select_settings(SETTINGS) {
        let query = "SELECT bidder, COUNT(*) AS n, SUM(price) AS total FROM bid GROUP BY bidder";
        let sql = format!("SET 'state.backend' = '{backend}';\n{DDL}\n{query};");
        let done = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
        let columns = ["_op", "bidder", "n", "total"].map(String::from);
        let mut rows: BTreeMap<i64, (i64, i64)> = BTreeMap::new();
        for row in ndjson(&done.stdout, &columns) {
            let value = |i: usize| row[i].parse::<i64>().expect("a number");
            let (key, value) = (value(1), (value(2), value(3)));
            // Each changelog entry must be consistent with the earlier ones.
            match row[0].as_str() {
                "+I" => assert_eq!(rows.insert(key, value), None, "+I of a key that is there: {row:?}"),
                "+U" => assert_eq!(rows.insert(key, value), None, "+U without -U: {row:?}"),
                "-U" | "-D" => assert_eq!(rows.remove(&key), Some(value), "retracts what is not there: {row:?}"),
                op => panic!("unknown _op {op}"),
            }
        }
        assert_eq!(rows, totals, "at parallelism {parallelism} on {backend}");
    }
}

#[test]
fn folder_of_the_checkout_is_never_written_to() {
    // Jobs under test run in temporary directories. This folder would exist if one had resolved its relative output
    // path against the crate's directory.
    assert!(!Path::new(env!("CARGO_MANIFEST_DIR")).join("out").exists());
}

/// Tests Nexmark query q13, which joins bids with a side input file.
#[test]
fn bids_meet_the_rows_of_a_file_without_a_key() {
    let events = auction(14, 20_000);
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("events.ndjson"), auction_ndjson(&events)).expect("writable");
    // Auctions whose id ends in 7 have two rows in the side input, and those ending in 8 have none.
    let side = (0..100).filter(|key| key % 10 != 8).flat_map(|key| {
        let rows = if key % 10 == 7 { vec!["a", "b"] } else { vec!["a"] };
        rows.into_iter().map(move |value| (key, value))
    });
    let side: Vec<(i64, &str)> = side.collect();
    let lines: String = side.iter().map(|(key, value)| format!("{key},{value}\n")).collect();
    std::fs::write(work.path().join("side_input.txt"), lines).expect("writable");
    let row = |(auction, bidder, price, _): (i64, i64, i64, i64)| {
        let fitting: Vec<&str> =
            side.iter().filter(|(key, _)| *key == auction % 100).map(|(_, value)| *value).collect();
        fitting
            .into_iter()
            .map(move |value| vec![auction.to_string(), bidder.to_string(), price.to_string(), value.into()])
    };
    let expected: Vec<StringRow> = bids(&events).flat_map(row).collect();
    let columns = ["auction", "bidder", "price", "value"].map(String::from);
    for (parallelism, backend) in ef_tests::select_settings(SETTINGS) {
        let sql = format!(
            "SET 'state.backend' = '{backend}';\n{DDL}
             CREATE TABLE side_input (`key` BIGINT, `value` VARCHAR)
             WITH ('connector' = 'filesystem', 'path' = 'side_input.txt', 'format' = 'csv');
             SELECT B.auction, B.bidder, B.price, S.`value` FROM (SELECT *, PROCTIME() AS p_time FROM bid) B
             JOIN side_input FOR SYSTEM_TIME AS OF B.p_time AS S ON MOD(B.auction, 100) = S.key;"
        );
        let done = EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
        let found = ndjson(&done.stdout, &columns);
        assert_same(&format!("q13 at parallelism {parallelism} on {backend}"), found, expected.clone(), 1e-9);
    }
}
