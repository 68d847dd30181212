//! Partition folders: unusual values, the number of written files, and the folders that a filter reads.

use super::{assert_fails, declare_table, parse_numbers, prepare_select, write_parquet};
use ef_tests::table::objects;
use ef_tests::{EfctlRun, FinishedRun};
use std::path::{Path, PathBuf};

/// Copies DuckDB's rows to the table in `out`, with one checkpoint at the end.
fn write_partitions(work: &Path, query: &str, options: &str) -> FinishedRun {
    write_parquet(&work.join("in.parquet"), query);
    let source = declare_table("n INT, site STRING", "in.parquet", "");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '1 h'; {source}
         CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = 'bad');
         CREATE TABLE history (n INT, site STRING) PARTITIONED BY (site)
         WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = 'out'{options});
         INSERT INTO history SELECT * FROM t;"
    );
    EfctlRun::sql(work, &sql).args(&["-p", "1"]).done()
}

fn list_published(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("it exists").flatten();
    entries.map(|entry| entry.path()).filter(|path| !path.ends_with(".staging")).collect()
}

#[test]
fn empty_value_gets_the_default_folder() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_partitions(work.path(), "FROM (VALUES (1, ''), (2, NULL)) AS t (n, site)", "").success();

    assert_eq!(list_published(&work.path().join("out")), [work.path().join("out/site=__DEFAULT_PARTITION__")]);
    assert_eq!(parse_numbers(&prepare_select(work.path(), "n INT", "out", "").done().success().stdout), [1, 2]);
}

#[test]
fn folder_name_may_have_255_bytes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_partitions(work.path(), "FROM (VALUES (1, repeat('x', 250))) AS t (n, site)", "").success();

    assert_eq!(parse_numbers(&prepare_select(work.path(), "n INT", "out", "").done().success().stdout), [1]);
}

#[test]
fn row_with_a_long_value_goes_to_the_error_table() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let rows = "FROM (VALUES (1, 'a'), (2, repeat('x', 300)), (3, 'b')) AS t (n, site)";
    let cause = "partition column `site` is too long";
    assert_fails(&write_partitions(work.path(), rows, ""), cause);

    write_partitions(work.path(), rows, ", 'error.table' = 'bad'").success();
    assert_eq!(parse_numbers(&prepare_select(work.path(), "n INT", "out", "").done().success().stdout), [1, 3]);

    let rejected = ef_tests::rows::directory(&work.path().join("bad"));
    assert_eq!(objects(&rejected).len(), 1);
    assert!(rejected.contains(cause) && rejected.contains(&"x".repeat(300)), "{rejected}");
}

#[test]
fn thousand_partitions_get_one_file_each_and_a_filter_reads_only_its_folder() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_partitions(work.path(), "SELECT n, (n % 1000)::TEXT AS site FROM range(30000) AS t (n)", "").success();

    let folders = list_published(&work.path().join("out"));
    let files: Vec<PathBuf> = folders.iter().flat_map(|folder| list_published(folder)).collect();
    assert_eq!((folders.len(), files.len()), (1_000, 1_000));

    let table = declare_table("n INT, site INT", "out", "");
    let select = |filter| EfctlRun::sql(work.path(), &format!("{table} SELECT n FROM t WHERE {filter};")).done();
    assert!(parse_numbers(&select("MOD(n, 1000) = site").success().stdout).into_iter().eq(0..30_000));

    // A job that opens the file of another partition now fails.
    for file in files.iter().filter(|file| !file.starts_with(work.path().join("out/site=999"))) {
        std::fs::write(file, "damaged\0\0\0\0PAR1").expect("writable");
    }
    assert_eq!(parse_numbers(&select("site = 999 AND n < 3000").success().stdout), [999, 1_999, 2_999]);
    assert_fails(&select("site = 999 OR n = 1"), "damaged footer");
}
