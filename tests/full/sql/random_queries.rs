//! Random queries return the same rows as DuckDB: nested joins, aggregations, set operations, subqueries, Top-N and OVER.

use ef_tests::queries::{COLUMNS, RandomQueryGenerator, RandomTableRow};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::table::{JsonRow, add_up, objects};
use ef_tests::{EfctlRun, shared};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Fixed seeds, so that a CI failure is caused by the change under test. The first seeds in the list have found bugs in the past.
/// `EDGEFLOW_QUERIES=10000` generates that many new queries instead.
const SEEDS: [u64; 6] = [15659952819503168843, 13113025950724076032, 16832167935926536091, 1, 2, 3];
/// Number of queries per job.
const TOGETHER: usize = 20;

#[test]
fn random_queries_match_duckdb() {
    let seeds: Vec<u64> = match std::env::var("EDGEFLOW_QUERIES") {
        Ok(text) => {
            let (queries, first): (usize, u64) = (text.parse().expect("a number"), seed());
            (0..queries.div_ceil(TOGETHER)).map(|job| first.wrapping_add(job as u64)).collect()
        }
        Err(_) => SEEDS.to_vec(),
    };
    check_seeds(&seeds);
}

pub fn check_seeds(seeds: &[u64]) {
    let duckdb = DuckDb::find();
    for seed in seeds {
        if let Err(difference) = compare(*seed, &duckdb) {
            panic!("EDGEFLOW_QUERIES={TOGETHER} EDGEFLOW_SEED={seed}: {difference}");
        }
    }
    shared::say(&format!("queries made by chance: {} ran", seeds.len() * TOGETHER));
}

fn compare(seed: u64, duckdb: &DuckDb) -> Result<(), String> {
    let mut generator = RandomQueryGenerator::new(seed);
    let work = tempfile::tempdir().expect("a temporary directory");
    let (mut ours, mut theirs) = (String::new(), String::new());
    for table in ["a", "b"] {
        let rows = generator.rows();
        std::fs::write(work.path().join(format!("{table}.json")), ndjson(&rows)).expect("writable");
        let _ = writeln!(
            ours,
            "CREATE TABLE {table} (id INT, k INT, x INT, s STRING, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'filesystem', 'path' = '{table}.json', 'format' = 'json');"
        );
        let _ = writeln!(theirs, "CREATE TABLE {table} (id INT, k INT, x INT, s VARCHAR, ts TIMESTAMP);");
        for (id, k, x, s, time) in rows {
            let number = |n: Option<i32>| n.map_or("NULL".into(), |n| n.to_string());
            let s = s.map_or("NULL".into(), |s| format!("'{s}'"));
            let ts = timestamp(time);
            let _ = writeln!(theirs, "INSERT INTO {table} VALUES ({id}, {}, {}, {s}, '{ts}');", number(k), number(x));
        }
    }
    let columns: Vec<String> = (0..COLUMNS).map(|i| format!("c{i} STRING")).collect();
    let _ = writeln!(
        ours,
        "CREATE TABLE results (q INT, {}) WITH ('connector' = 'filesystem', 'path' = 'results', 'format' = 'changelog-json');",
        columns.join(", ")
    );
    let queries: Vec<String> = (0..TOGETHER).map(|_| generator.query()).collect();
    for (q, query) in queries.iter().enumerate() {
        let _ = writeln!(ours, "INSERT INTO results SELECT {q}, {query};");
        let _ = writeln!(theirs, "SELECT {q} AS q, {query};");
    }
    let parallelism = if seed.is_multiple_of(2) { "1" } else { "3" };
    let done = EfctlRun::sql(work.path(), &ours).args(&["-p", parallelism]).done();
    if done.code != Some(0) {
        return Err(format!("{}\n{ours}", done.stderr));
    }
    let found = add_up(changes(&directory(&work.path().join("results"))))?;
    let expected = duckdb.run(&theirs)?;
    // A query without rows leaves an empty line.
    let expected = objects(&expected.lines().filter(|line| !line.is_empty()).collect::<Vec<_>>().join("\n"));
    let (found, expected) = (by_query(found), by_query(expected));
    for (q, query) in queries.iter().enumerate() {
        let rows = |of: &BTreeMap<i64, Vec<String>>| of.get(&(q as i64)).cloned().unwrap_or_default();
        if rows(&found) != rows(&expected) {
            let (found, expected) = (rows(&found).join("\n"), rows(&expected).join("\n"));
            return Err(format!("SELECT {query}\nfound:\n{found}\nDuckDB:\n{expected}"));
        }
    }
    Ok(())
}

fn timestamp(second: i32) -> String {
    format!("2026-01-01 00:{:02}:{:02}", second / 60, second % 60)
}

fn ndjson(rows: &[RandomTableRow]) -> String {
    let mut text = String::new();
    for (id, k, x, s, time) in rows {
        let row = serde_json::json!({ "id": id, "k": k, "x": x, "s": s, "ts": timestamp(*time) });
        let _ = writeln!(text, "{row}");
    }
    text
}

/// Parses `changelog-json`. Changes of different subtasks are unordered, so insertions are applied first.
fn changes(text: &str) -> Vec<(String, JsonRow)> {
    let change = |mut line: JsonRow| {
        let data = line.remove("data").and_then(|data| data.as_object().cloned()).expect("every change has its row");
        (line["op"].as_str().unwrap_or_default().to_string(), data)
    };
    let mut changes: Vec<(String, JsonRow)> = objects(text).into_iter().map(change).collect();
    changes.sort_by_key(|(kind, _)| !kind.starts_with('+'));
    changes
}

/// Groups the rows by query, normalized and sorted.
fn by_query(rows: Vec<JsonRow>) -> BTreeMap<i64, Vec<String>> {
    let mut all: BTreeMap<i64, Vec<String>> = BTreeMap::new();
    for row in rows {
        let q = row.get("q").and_then(Value::as_i64).expect("every row has its query");
        let values = (0..COLUMNS).map(|i| row.get(&format!("c{i}")).unwrap_or(&Value::Null).to_string());
        all.entry(q).or_default().push(values.collect::<Vec<_>>().join(", "));
    }
    all.values_mut().for_each(|rows| rows.sort());
    all
}
