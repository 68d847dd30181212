//! The final answer of a bounded query equals DuckDB's, in the same order. It is written once and whole, also after
//! a stop, a kill and a rescale, and if it exceeds the memory.

use ef_tests::rows::directory;
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::{EfctlRun, RunningEfctl};
use serde_json::Value;
use std::path::Path;

const TABLE: &str = "CREATE TABLE t (id INT, k STRING, n INT, x DOUBLE)
    WITH ('connector' = 'filesystem', 'path' = 't', 'format' = 'csv', 'csv.null-literal' = '');";

const DUCKDB_TABLE: &str = "SET default_null_order = 'nulls_first_on_asc_last_on_desc';
    CREATE TABLE t AS SELECT i::INT AS id, ['a', 'B', 'é', 'a,b', 'ab', NULL][i * i % 13 % 6 + 1] AS k,
      NULLIF(i * 31 % 101 - 50, 7)::INT AS n, NULLIF(i * 17 % 997 - 500, 3) / 4 AS x FROM range(5000) r (i);";

const GROUPS: u64 = 20_000;

fn parse_rows(lines: &str) -> Vec<Value> {
    lines.lines().filter(|line| !line.is_empty()).map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn answers_equal_those_of_duckdb() {
    let duckdb = DuckDb::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::create_dir(work.path().join("t")).expect("writable");
    for part in 0..3 {
        let file = work.path().join(format!("t/{part}.csv"));
        duckdb
            .run(&format!("{DUCKDB_TABLE} COPY (FROM t WHERE id % 3 = {part}) TO '{}';", file.display()))
            .expect("it writes");
    }

    let queries =
        std::fs::read_to_string(ef_tests::repository().join("tests/full/sql/final_answers.sql")).expect("readable");
    for query in queries.lines() {
        let expected = parse_rows(&duckdb.run(&format!("{DUCKDB_TABLE} {query};")).expect("DuckDB answers"));
        for parallelism in ["1", "3"] {
            let run = EfctlRun::sql(work.path(), &format!("{TABLE} {query}")).args(&["-o", "json", "-p", parallelism]);
            let found = parse_rows(&run.done().success().stdout);

            let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
            assert!(found == expected, "{query}: {} of {} rows; {difference:?}", found.len(), expected.len());
        }
    }
}

/// A job with three rows in each group. The padding makes its answer larger than its memory.
fn prepare_job(work: &Path, backend: &str, rows_per_second: u64, padding: usize) -> EfctlRun {
    let rows = 3 * GROUPS;
    let sql = format!(
        "SET 'state.backend' = '{backend}'; SET 'execution.checkpointing.interval' = '100 ms';
         CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '{rows_per_second}',
           'number-of-rows' = '{rows}', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '{rows}');
         CREATE TABLE totals (k BIGINT, total BIGINT) WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'csv');
         INSERT INTO totals SELECT k, SUM(n) FROM (SELECT n, (n - 1) % {GROUPS} + 1 AS k FROM numbers)
         GROUP BY k ORDER BY SUM(n) DESC, LPAD(CAST(k AS STRING), {padding}, 'x');"
    );
    EfctlRun::sql(work, &sql).args(&["--state-dir", "state", "--memory", "16mb"])
}

#[track_caller]
fn assert_totals(work: &Path, backend: &str) {
    let expected: String = (1..=GROUPS).rev().map(|k| format!("{k},{}\n", 3 * (k + GROUPS))).collect();
    let found = directory(&work.join("totals"));

    let difference = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(found == expected, "{backend}: {} of {GROUPS} rows; {difference:?}", found.lines().count());
}

fn list_manifests(folder: &Path) -> Vec<String> {
    let mut manifests = Vec::new();
    for path in folder.read_dir().into_iter().flatten().flatten().map(|entry| entry.path()) {
        manifests.extend(list_manifests(&path));
        manifests.extend(path.to_str().filter(|name| name.ends_with("/manifest")).map(String::from));
    }
    manifests
}

fn await_new_checkpoint(work: &Path, running: &mut RunningEfctl) {
    let known = list_manifests(work);
    running.until(|| list_manifests(work).iter().any(|path| !known.contains(path))).expect("a checkpoint");
    assert!(!running.ended(), "{}", running.logged());
}

#[test]
fn totals_reach_a_csv_file_once_and_whole() {
    for (backend, padding) in [("memory", 1), ("rocksdb", 900)] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let work = work.path();

        for (signal, parallelism, code) in [(libc::SIGINT, "2", Some(130)), (libc::SIGKILL, "3", None)] {
            let mut running =
                prepare_job(work, backend, 200, padding).args(&["-p", parallelism]).start().expect("it starts");
            (0..3).for_each(|_| await_new_checkpoint(work, &mut running));
            running.signal(signal);

            let done = running.wait().expect("it ends");
            assert_eq!(done.code, code, "{done:?}");
            assert_eq!(directory(&work.join("totals")), "", "{backend}: a partial answer");
        }

        for _ in 0..2 {
            prepare_job(work, backend, 100_000_000, padding).args(&["-p", "2"]).done().success();
            assert_totals(work, backend);
        }
    }
}

#[test]
fn answer_beyond_the_memory_fails_with_a_remedy() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let done = prepare_job(work.path(), "memory", 100_000_000, 900).done();

    assert!(done.code == Some(1) && done.stderr.contains("'state.backend' = 'rocksdb'"), "{done:?}");
    assert_eq!(directory(&work.path().join("totals")), "");
}

#[test]
fn stop_through_the_api_gives_no_answer() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let job = prepare_job(work.path(), "memory", 200, 1).args(&["--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
    let mut running = job.start().expect("it starts");
    await_new_checkpoint(work.path(), &mut running);

    let log = running.logged();
    let address = log.split_whitespace().find_map(|word| word.strip_prefix("grpc=")).expect("a ready line");
    let stop = ["stop", "job", "--coordinator", &format!("http://{address}")];
    let drain = EfctlRun::new(elsewhere.path(), &stop).arg("--drain").done();
    assert!(drain.code == Some(2) && drain.stderr.contains("final answer"), "{drain:?}");

    let stopped = EfctlRun::new(elsewhere.path(), &stop).done();
    let done = running.wait().unwrap_or_else(|error| panic!("{error}\n{stopped:?}"));
    assert_eq!(done.code, Some(130), "{done:?}\n{stopped:?}");
    assert_eq!(directory(&work.path().join("totals")), "");
}

#[test]
fn changed_query_reads_its_input_again() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let mut running = prepare_job(work, "memory", 200, 1).start().expect("it starts");
    (0..3).for_each(|_| await_new_checkpoint(work, &mut running));
    drop(running);

    let refused = prepare_job(work, "memory", 100_000_000, 2).done();
    assert!(refused.code == Some(1) && refused.stderr.contains("`Sort`"), "{refused:?}");
    prepare_job(work, "memory", 100_000_000, 2).arg("--allow-non-restored-state").done().success();
    assert_totals(work, "memory");
}
