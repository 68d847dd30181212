//! A small file that decodes to many bytes is read within the job's memory.
//!
//! pyarrow wrote `dictionary.parquet` with `write_table(…, store_schema=False, compression='zstd')`. Its column `s` is
//! `DictionaryArray.from_arrays([0] * 5000, ['x' * 100000])`.

use super::{await_rows, declare_table, write_parquet};
use ef_tests::EfctlRun;

#[test]
fn long_dictionary_string_in_many_rows_stays_within_the_memory_limit() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_parquet(&work.path().join("in/short.parquet"), "SELECT 'x' AS s");
    let table = declare_table("s STRING", "in", ", 'source.monitor-interval' = '50 ms'");
    let sql = format!("{table} SELECT IF(s = 'x', 0, 1) AS n FROM t;");
    let job = EfctlRun::sql(work.path(), &sql).args(&["--memory", "64mb", "-p", "1"]).start().expect("efctl starts");
    await_rows(&job, 1);
    let idle_bytes = job.peak_memory_bytes().expect("it runs");

    std::fs::copy(ef_tests::data("parquet/dictionary.parquet"), work.path().join("in/long.parquet")).expect("writable");
    assert_eq!(await_rows(&job, 5_001).iter().sum::<u64>(), 5_000);

    let peak_bytes = job.peak_memory_bytes().expect("it runs");
    assert!(peak_bytes <= idle_bytes + (64 << 20), "{} MiB, and {} MiB when idle", peak_bytes >> 20, idle_bytes >> 20);
}
