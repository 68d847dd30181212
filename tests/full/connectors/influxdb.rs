//! The line-protocol sink against a real QuestDB, InfluxDB and VictoriaMetrics: each row is stored once despite
//! failures, with the values that were written.

use crate::full::shipping::manual;
use ef_tests::EfctlRun;
use ef_tests::seed::seed;
use ef_tests::servers::http::MockHttpServer;
use ef_tests::servers::influxdb::InfluxDbServer;
use ef_tests::servers::questdb::QuestDb;
use ef_tests::servers::victoriametrics::VictoriaMetrics;
use ef_tests::table::json;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::path::Path;

const ROWS: u64 = 8_000;

/// Runs a query once the server has applied all accepted writes to its tables.
pub fn rows(db: &QuestDb, sql: &str) -> Vec<Vec<Value>> {
    let open = "SELECT count() FROM wal_tables() WHERE writerTxn <> sequencerTxn";
    let settled = || db.query(open).expect("it answers") == [[json!(0)]];
    assert!(wait::until(PATIENCE, settled), "it does not end");
    db.query(sql).expect("it answers")
}

fn table(db: &QuestDb, columns: &str, keys: &str) {
    let sql = format!("CREATE TABLE {columns} TIMESTAMP(ts) PARTITION BY DAY WAL DEDUP UPSERT KEYS({keys})");
    db.query(&sql).expect("a new table");
}

#[test]
fn points_are_there_once_and_as_they_were_written() {
    let db = QuestDb::start();
    let work = tempfile::tempdir().expect("a temporary directory");
    each_row_is_there_once_after_50_failures(&db, work.path());
    values_read_back_equal(&db, work.path());
    refused_row_is_named_or_left_out(&db, work.path());
    table(&db, "texts (a SYMBOL, b SYMBOL, s VARCHAR, n LONG, ts TIMESTAMP)", "ts, a, b");
    let texts = SpecialCharacterRows::write("questdb", &db.address(), "");
    texts.assert_stored(&rows(&db, "SELECT n, a, b, s FROM texts"));
    manual::printed("docs/reference/influxdb.md", "localhost:9000", &db.address());
    assert_eq!(rows(&db, "SELECT count() FROM points"), [[json!(1_000)]]);
}

#[test]
fn influxdb_has_each_point_once_and_as_it_was_written() {
    let db = InfluxDbServer::start();
    let texts = SpecialCharacterRows::write("influxdb1", &db.address(), ", 'database' = 'test'");
    let found = db.query("SELECT n, a, b, s FROM texts").expect("it answers");
    texts.assert_stored(&found.iter().map(|row| row[1..].to_vec()).collect::<Vec<_>>());
    assert_eq!(db.query("SHOW MEASUREMENTS").expect("it answers"), [[json!("texts")]], "a text has become a line");
    type_conflicts_in_several_shards_are_counted(&db);
}

#[test]
fn victoriametrics_has_each_point_once_and_as_it_was_written() {
    let db = VictoriaMetrics::start();
    let texts = SpecialCharacterRows::write("victoriametrics", &db.address(), "");
    let stored = || -> Vec<Vec<Value>> {
        let mut rows = Vec::new();
        for series in db.series("texts_n").expect("it answers") {
            let (tags, numbers) = (&series["metric"], series["values"].as_array().expect("a list"));
            rows.extend(numbers.iter().map(|n| vec![n.clone(), tags["a"].clone(), tags["b"].clone()]));
        }
        rows
    };
    // The server responds to a request before it has stored the rows.
    wait::until(PATIENCE, || stored().len() >= texts.rows.len() - texts.refused);
    texts.assert_stored(&stored());
}

/// The field `v` is a string in the shards of the even weeks, and then each of 20 weeks gets 10 numbers.
fn type_conflicts_in_several_shards_are_counted(db: &InfluxDbServer) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let run = |database: &str, ty: &str, filter: &str| {
        let sql = format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
                 'fields.n.start' = '0', 'fields.n.end' = '199');
             CREATE TABLE weeks (id INT, v {ty}, ts TIMESTAMP(3), PRIMARY KEY (id, ts) NOT ENFORCED) WITH (
                 'connector' = 'influxdb', 'url' = 'http://{}', 'database' = '{database}', 'sink.on-client-error' = 'drop');
             INSERT INTO weeks SELECT n, CAST(n AS {ty}), TIMESTAMPADD(DAY, MOD(n, 20) * 7, TIMESTAMP '2026-03-14 00:00:00')
             FROM numbers WHERE {filter};",
            db.address()
        );
        EfctlRun::sql(work.path(), &sql).args(&["--summary-json", "summary.json"]).done()
    };
    run("test", "STRING", "MOD(n, 2) = 0").success();
    run("test", "DOUBLE", "TRUE").success();
    assert_eq!(json(&work.path().join("summary.json"))["dropped_rows"], 100);
    let missing = run("nowhere", "DOUBLE", "TRUE");
    assert!(missing.code != Some(0) && missing.stderr.contains("404 Not Found"), "{}", missing.stderr);
}

/// Test rows whose two tags and string field are random strings of the special characters of InfluxDB's line protocol.
struct SpecialCharacterRows {
    seed: u64,
    rows: Vec<[Value; 4]>,
    /// The number of rows that the sink could not write and has counted as dropped.
    refused: usize,
}

impl SpecialCharacterRows {
    /// Writes the rows to the measurement `texts`. `more`: extra table options.
    fn write(server: &str, address: &str, more: &str) -> SpecialCharacterRows {
        let (seed, work) = (seed(), tempfile::tempdir().expect("a temporary directory"));
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut text = |from: &str| -> Value {
            let (from, length): (Vec<char>, _) = (from.chars().collect(), rng.random_range(1..7));
            (0..length).map(|_| *from.choose(&mut rng).expect("not empty")).collect::<String>().into()
        };
        const TAG: &str = "aé#\\\\,,  ==\"\"";
        let row = |n: usize| match n % 20 {
            0 => [json!(n), text("a \\\n\r"), text(TAG), text(TAG)],
            _ => [json!(n), text(TAG), text(TAG), text("a\\, =\"\n\r")],
        };
        let rows: Vec<[Value; 4]> = (0..4_000).map(row).collect();
        let line = |[n, a, b, s]: &[Value; 4]| format!("{}\n", json!({"n": n, "a": a, "b": b, "s": s}));
        std::fs::write(work.path().join("texts.ndjson"), rows.iter().map(line).collect::<String>()).expect("writable");
        let columns = "n BIGINT, a STRING, b STRING, s STRING";
        let sql = format!(
            "CREATE TABLE source ({columns}) WITH ('connector' = 'filesystem', 'path' = 'texts.ndjson', 'format' = 'json');
             CREATE TABLE texts ({columns}, ts TIMESTAMP_LTZ(3)) WITH ('connector' = 'influxdb', 'url' = 'http://{address}',
                 'server' = '{server}', 'tags' = 'a, b', 'sink.on-client-error' = 'drop'{more});
             INSERT INTO texts SELECT n, a, b, s, TO_TIMESTAMP_LTZ(1773446400000 + n, 3) FROM source;"
        );
        EfctlRun::sql(work.path(), &sql).args(&["--summary-json", "summary.json"]).done().success();
        let refused = json(&work.path().join("summary.json"))["dropped_rows"].as_u64().expect("a number") as usize;
        SpecialCharacterRows { seed, rows, refused }
    }

    /// Asserts that each row is stored as written, or counted as dropped. `stored`: the rows read back from the server,
    /// which may lack their last columns.
    fn assert_stored(&self, stored: &[Vec<Value>]) {
        let SpecialCharacterRows { seed, rows, refused } = self;
        let mut missing: Vec<Option<&[Value; 4]>> = rows.iter().map(Some).collect();
        for row in stored {
            let written = row[0].as_u64().and_then(|n| missing.get_mut(n as usize)?.take());
            assert_eq!(written.map(|written| &written[..row.len()]), Some(&row[..]), "EDGEFLOW_SEED={seed}");
        }
        assert_eq!(stored.len() + refused, rows.len(), "EDGEFLOW_SEED={seed}");
        for row in missing.into_iter().flatten() {
            let is_odd = row.iter().filter_map(Value::as_str).any(|text| text.contains(['\\', '\n', '\r']));
            assert!(is_odd, "EDGEFLOW_SEED={seed}: {row:?} was refused");
        }
    }
}

/// Injects rejected and interrupted requests, and kills the job with kill -9.
fn each_row_is_there_once_after_50_failures(db: &QuestDb, work: &Path) {
    table(db, "numbers (device SYMBOL, n LONG, ts TIMESTAMP)", "ts, device");
    let seed = seed();
    let server = MockHttpServer::unreliable(db.address(), seed, |_, _| None);
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE source (n BIGINT, ts TIMESTAMP(3)) WITH ('connector' = 'datagen', 'rows-per-second' = '1000',
             'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{ROWS}',
             'fields.ts.event-time.start' = '2026-03-14 00:00:00', 'fields.ts.event-time.step' = '1 ms');
         CREATE TABLE numbers (device STRING, n BIGINT, ts TIMESTAMP(3), PRIMARY KEY (device, ts) NOT ENFORCED) WITH (
             'connector' = 'influxdb', 'url' = '{}', 'sink.batch.max-rows' = '40', 'sink.batch.interval' = '20 ms');
         INSERT INTO numbers SELECT CONCAT('device ', CAST(MOD(n, 7) AS STRING)), n, ts FROM source;",
        server.url()
    );
    let failed = || server.requests().iter().filter(|request| request.status != Some(204)).count();
    let mut kills = 0;
    loop {
        let mut running = EfctlRun::sql(work, &sql).args(&["--state-dir", "state"]).start().expect("efctl starts");
        let before = server.requests().len();
        let hit = || kills < 12 && server.requests().len() >= before + 10;
        running.until(hit).expect("it runs");
        if running.ended() {
            running.wait().expect("it has ended").success();
            break;
        }
        running.signal(libc::SIGKILL);
        running.wait().expect("killed");
        kills += 1;
    }
    println!("{kills} kills, {} failed requests", failed());
    assert!(kills > 0 && kills + failed() >= 50, "EDGEFLOW_SEED={seed}: {kills} kills, {} failed requests", failed());
    let found = rows(db, "SELECT count(), count_distinct(n), sum(n) FROM numbers");
    assert_eq!(found, [[json!(ROWS), json!(ROWS), json!(ROWS * (ROWS + 1) / 2)]], "EDGEFLOW_SEED={seed}");
}

fn values_read_back_equal(db: &QuestDb, work: &Path) {
    table(db, "odd (tag SYMBOL, s VARCHAR, n LONG, d DOUBLE, b BOOLEAN, ts TIMESTAMP)", "ts, tag");
    let texts = [
        "a,b",
        "a b",
        " a=b ",
        "\\",
        "a\\,b\\",
        "\"",
        "\\\"",
        "a\nb t=1 2\nc",
        "\r\t\u{1}",
        "😀é",
        "#",
        "'",
        "1i",
        "true",
    ];
    let numbers = [0, 1, -1, (1 << 53) + 1, i64::MAX, i64::MIN + 1];
    let doubles = [0.1, -1.5, 1e300, 5e-324, 1e21, 123_456_789.125];
    let row = |at: usize, text: &str| {
        let (n, d) = (numbers[at % numbers.len()], doubles[at % doubles.len()]);
        (json!([text, text, n, d, at.is_multiple_of(2)]), format!("2026-03-14 00:00:00.{at:03}"))
    };
    let mut expected: Vec<_> = texts.iter().enumerate().map(|(at, text)| row(at, text)).collect();
    // The time-series database treats an empty tag as missing.
    expected.push((json!([null, "", 7, null, false]), "2026-03-14 00:00:01.000".into()));
    let line = |(values, ts): &(Value, String)| {
        let tag = values[0].as_str().unwrap_or_default();
        json!({"tag": tag, "s": values[1], "n": values[2], "d": values[3], "b": values[4], "ts": ts}).to_string()
    };
    std::fs::write(work.join("odd.ndjson"), expected.iter().map(line).collect::<Vec<_>>().join("\n"))
        .expect("writable");
    let columns = "tag STRING, s STRING, n BIGINT, d DOUBLE, b BOOLEAN, ts TIMESTAMP(3)";
    let sql = format!(
        "CREATE TABLE source ({columns}) WITH ('connector' = 'filesystem', 'path' = 'odd.ndjson', 'format' = 'json');
         CREATE TABLE odd ({columns}, PRIMARY KEY (tag, ts) NOT ENFORCED) WITH (
             'connector' = 'influxdb', 'url' = 'http://{}', 'server' = 'questdb', 'compression' = 'gzip');
         INSERT INTO odd SELECT * FROM source;",
        db.address()
    );
    EfctlRun::sql(work, &sql).done().success();
    let found = rows(db, "SELECT tag, s, n, d, b FROM odd ORDER BY ts");
    let expected: Vec<Value> = expected.into_iter().map(|(values, _)| values).collect();
    assert_eq!(found.into_iter().map(Value::from).collect::<Vec<_>>(), expected);
}

/// Writes a string to a numeric column, which the server rejects.
fn refused_row_is_named_or_left_out(db: &QuestDb, work: &Path) {
    table(db, "taken (id SYMBOL, v LONG, ts TIMESTAMP)", "ts, id");
    let sql = |rule: &str| {
        format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE taken (id STRING, v STRING, ts TIMESTAMP(3), PRIMARY KEY (id, ts) NOT ENFORCED) WITH (
                 'connector' = 'influxdb', 'url' = 'http://{}', 'sink.on-client-error' = '{rule}');
             INSERT INTO taken SELECT id, v, TIMESTAMP '2026-03-14 00:00:00'
             FROM (VALUES ('a', '1'), ('b', 'two'), ('c', '3')) AS t (id, v);",
            db.address()
        )
    };
    let done = EfctlRun::sql(work, &sql("fail")).done();
    assert_ne!(done.code, Some(0));
    assert!(done.stderr.contains("400 Bad Request") && done.stderr.contains("the row is taken,id="), "{}", done.stderr);
    EfctlRun::sql(work, &sql("drop")).args(&["--summary-json", "summary.json"]).done().success();
    let dropped = json(&work.join("summary.json"))["dropped_rows"].as_u64().expect("a number");
    assert_eq!(rows(db, "SELECT count() FROM taken"), [[json!(3 - dropped)]]);
    assert!(dropped > 0);
}
