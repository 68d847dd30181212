//! The output of a Parquet sink.

use super::{DiskImage, create_random, damage_random_file, list_files};
use ef_tests::EfctlRun;
use ef_tests::servers::duckdb::DuckDb;
use std::path::Path;

const TABLE: &str =
    "CREATE TABLE t (n BIGINT, k STRING) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'parquet');";

fn write_table(work: &Path) {
    let sql = format!(
        "{TABLE}
         CREATE TABLE numbers (n BIGINT)
         WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence', 'fields.n.start' = '1', 'fields.n.end' = '200');
         INSERT INTO t SELECT n, CAST(MOD(n, 3) AS STRING) FROM numbers;"
    );
    EfctlRun::sql(work, &sql).args(&["-p", "1"]).done().success();
}

pub fn check_random_damage(rounds: usize) {
    let random = &mut create_random();
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    write_table(work);
    let read = || EfctlRun::sql(work, &format!("{TABLE} SELECT * FROM t")).args(&["-p", "1"]).done();
    let expected = read().success().stdout;
    let image = DiskImage::take(&work.join("out"));

    for _ in 0..rounds {
        image.restore();
        let damaged = damage_random_file(&list_files(&work.join("out")), "parquet", random);

        let run = read();
        if run.code == Some(0) {
            assert_eq!(run.stdout, expected);
        } else {
            let name = damaged.file_name().expect("a name").to_string_lossy();
            assert!(expected.starts_with(&run.stdout) && run.stderr.contains(&*name), "{run:?}");
        }
    }
}

#[test]
fn damaged_parquet_output_is_read_exactly_or_refused() {
    check_random_damage(12);
}

#[test]
fn duckdb_reads_files_with_checksums() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_table(work.path());

    let query = format!("SELECT SUM(n) + SUM(k::INT) AS total FROM '{}/out/*.parquet';", work.path().display());
    let printed = DuckDb::find().run(&query).expect("it reads");
    assert!(format!("{printed:?}").contains("20301"), "{printed:?}");
}
