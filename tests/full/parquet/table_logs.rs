//! A folder whose live files are named by a table log is refused, because it also holds deleted rows.

use super::{assert_fails, parse_numbers, prepare_select, write_parquet};

#[test]
fn table_with_a_log_is_refused_by_the_name_of_its_format() {
    for (log, format) in [
        ("_delta_log/00000000000000000000.json", "Delta Lake"),
        (".hoodie/hoodie.properties", "Hudi"),
        ("metadata/v1.metadata.json", "Iceberg"),
        ("_spark_metadata/0", "Spark streaming"),
    ] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let log = work.path().join("table").join(log);
        write_parquet(&work.path().join("table/site=a/1.parquet"), "SELECT 1 AS n");
        std::fs::create_dir(log.parent().expect("a folder")).expect("writable");
        std::fs::write(log, "{}").expect("writable");

        for path in ["table", "table/site=a", "table/*/*.parquet"] {
            assert_fails(&prepare_select(work.path(), "n INT", path, "").done(), &format!("a table of {format}"));
        }

        std::fs::create_dir(work.path().join("table/site=a/day=1")).expect("writable");
        let relative_paths =
            [("table", "site=a"), ("table/site=a", "."), ("table/site=a", "*.parquet"), ("table/site=a/day=1", "..")];
        for (directory, path) in relative_paths {
            let run = prepare_select(&work.path().join(directory), "n INT", path, "");
            assert_fails(&run.done(), &format!("a table of {format}"));
        }

        let run = prepare_select(work.path(), "n INT", "table/*/*.parquet", ", 'parquet.ignore-table-log' = 'true'");
        assert_eq!(parse_numbers(&run.done().success().stdout), [1], "{format}");
    }
}

#[test]
fn hudi_partition_is_refused_whatever_its_name() {
    for marker in [".hoodie_partition_metadata", ".hoodie_partition_metadata.parquet"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let partition = work.path().join("table/americas/brazil");
        write_parquet(&partition.join("1.parquet"), "SELECT 1 AS n");
        std::fs::write(partition.join(marker), "partitionDepth=2").expect("writable");

        for path in ["table/americas/brazil", "table/americas", "table/americas/*/*.parquet"] {
            assert_fails(&prepare_select(work.path(), "n INT", path, "").done(), "a table of Hudi");
        }

        let run = prepare_select(work.path(), "n INT", "table/americas", ", 'parquet.ignore-table-log' = 'true'");
        assert_eq!(parse_numbers(&run.done().success().stdout), [1], "{marker}");
    }
}

#[test]
fn plain_files_beside_a_table_with_a_log_are_read() {
    let work = tempfile::tempdir().expect("a temporary directory");
    write_parquet(&work.path().join("lake/export.parquet"), "SELECT 1 AS n");
    write_parquet(&work.path().join("lake/metadata/sites.parquet"), "SELECT 2 AS n");
    write_parquet(&work.path().join("lake/delta/1.parquet"), "SELECT 3 AS n");
    std::fs::create_dir(work.path().join("lake/delta/_delta_log")).expect("writable");

    let read = |path| prepare_select(work.path(), "n INT", path, "").done();
    assert_eq!(parse_numbers(&read("lake/*.parquet").success().stdout), [1]);
    assert_eq!(parse_numbers(&read("lake/meta*").success().stdout), [2]);
    assert_fails(&read("lake"), "a table of Delta Lake");
}
