//! DuckDB reads the Parquet files that EdgeFlow writes, and the reverse. Each row is written and read exactly once, on a disk
//! and in S3, although the process is killed.

use ef_tests::EfctlRun;
use ef_tests::recorded::difference;
use ef_tests::s3::{BUCKET, TestS3Server};
use ef_tests::servers::duckdb::DuckDb;
use ef_tests::table::objects;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

const COLUMNS: &str = "id INT, site STRING, `day` DATE, ts TIMESTAMP(6), price DECIMAL(9, 2), v DOUBLE, ok BOOLEAN, tags MAP<STRING, INT>,
  wave ARRAY<FLOAT>, part ROW<name STRING, n BIGINT>";

fn table(name: &str, columns: &str, path: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = '{path}'{more});"
    )
}

#[test]
fn partitioned_files_of_duckdb_are_rewritten_without_a_difference() {
    let duckdb = DuckDb::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let rows = format!(
        "SET file_search_path = '{}'; CREATE VIEW made AS SELECT i AS id, ['a/b', 'ü =%', NULL][i % 3 + 1] AS site,
           DATE '2026-03-13' + (i % 2)::INT AS day, TIMESTAMP '2026-03-14' + to_microseconds(i * 1001) AS ts, (i / 4)::DECIMAL(9, 2) AS price,
           nullif(i % 7, 0) / 8 AS v, i % 5 = 0 AS ok, MAP {{'k': i::INT}} AS tags, [i::FLOAT, NULL] AS wave, {{name: 'n' || i, n: i}} AS part
         FROM range(20000) AS t (i);",
        work.path().display()
    );
    let copy = format!(
        "COPY made TO '{}' (FORMAT parquet, COMPRESSION zstd, PARTITION_BY (site));",
        work.path().join("in").display()
    );
    duckdb.run(&format!("{rows} {copy}")).expect("it writes");
    let sql = format!(
        "{} CREATE TABLE history ({COLUMNS}) PARTITIONED BY (`day`, site) WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = 'out',
           'partition.default-name' = '__HIVE_DEFAULT_PARTITION__');
         INSERT INTO history SELECT * FROM files;",
        table("files", COLUMNS, "in", "")
    );
    EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).done().success();
    let found = "SELECT id, site, day, ts, price, v, ok, tags, wave, part FROM read_parquet('out/**/*.parquet', hive_partitioning = true)";
    let compared = duckdb.run(&format!(
        "{rows} SELECT (SELECT count(*) FROM ({found})) AS n, count(*) AS lost FROM (FROM made EXCEPT ALL {found});"
    ));
    assert_eq!(compared.as_deref().map(str::trim), Ok(r#"{"n":20000,"lost":0}"#));
}

#[test]
fn windows_over_files_in_any_order_have_no_late_rows_and_wrong_types_are_named() {
    let duckdb = DuckDb::find();
    let work = tempfile::tempdir().expect("a temporary directory");
    let rows = "SELECT i * 1000000 AS n, TIMESTAMP '2026-03-14' + to_seconds(i * 7919 % 50000) AS ts FROM range(50000) AS t (i)";
    duckdb
        .run(&format!("COPY ({rows}) TO '{}' (ROW_GROUP_SIZE 4096);", work.path().join("a.parquet").display()))
        .expect("it writes");
    let windows = "SELECT HOUR(window_start) AS h, COUNT(*) AS n FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR) GROUP BY window_start, window_end";
    let source = table("t", "ts TIMESTAMP(3), WATERMARK FOR ts AS ts", "*.parquet", "");
    let found = EfctlRun::sql(work.path(), &format!("{source} {windows}")).args(&["-p", "2"]).done().success().stdout;
    let expected =
        duckdb.run(&format!("SELECT hour(ts) AS h, count(*) AS n FROM ({rows}) GROUP BY 1;")).expect("it runs");
    assert_eq!(difference(objects(&found), objects(&expected)), Ok(()));

    std::fs::write(work.path().join("cut"), &std::fs::read(work.path().join("a.parquet")).expect("written")[..999])
        .expect("writable");
    let as_csv = "CREATE TABLE t (n INT) WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = 'a.parquet');";
    for (source, cause) in [
        (
            table("t", "n INT", "a.parquet", ""),
            "column \"n\" is declared as INT, but the file has BIGINT with a value that does not fit",
        ),
        (table("t", "other INT", "a.parquet", ""), "has no column of the table; it has n, ts"),
        (table("t", "n BIGINT", "cut", ""), "does not end with a Parquet footer"),
        (table("t", "n BIGINT", "nowhere", ""), "there is no file at 'nowhere'"),
        (as_csv.into(), "the file is Parquet"),
    ] {
        let run = EfctlRun::sql(work.path(), &format!("{source} SELECT * FROM t")).done();
        assert!(run.code != Some(0) && run.stderr.contains(cause), "{cause}: {}", run.stderr);
    }
}

fn list_published(path: &Path) -> Vec<PathBuf> {
    if path.extension().is_some_and(|extension| extension == "parquet") {
        return vec![path.into()];
    }
    std::fs::read_dir(path).into_iter().flatten().flatten().flat_map(|entry| list_published(&entry.path())).collect()
}

fn read_modified_time(file: &Path) -> SystemTime {
    file.metadata().and_then(|metadata| metadata.modified()).expect("the file exists")
}

/// Leaves a published file as a kill between its copy and the deletion of its staged object does.
fn restore_staged_copy(folder: &Path, file: &Path) {
    let staged = folder.join(".staging").join(file.file_name().expect("a name")).with_extension("inprogress");
    if !staged.exists() {
        std::fs::copy(file, staged).expect("writable");
    }
}

/// One job writes a table while a second one follows it and copies it. Both are killed, and resume with another parallelism.
fn is_exactly_once(work: &Path, (path, options): (&str, &str), folder: &Path, secret: &str) {
    const ROWS: u64 = 6_000;
    let interval = "SET 'execution.checkpointing.interval' = '200 ms';";
    let format_writer = |rate: u64| {
        format!(
        "{interval} CREATE TABLE made (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '{rate}', 'fields.n.kind' = 'sequence',
           'fields.n.start' = '1', 'fields.n.end' = '{ROWS}');
         CREATE TABLE t (n BIGINT, site STRING) PARTITIONED BY (site) WITH ('connector' = 'filesystem', 'format' = 'parquet', 'path' = '{path}'{options});
         INSERT INTO t SELECT n, 'a:' || CAST(MOD(n, 2) AS STRING) FROM made;"
    )
    };
    let follow = table("t", "n BIGINT, site STRING", path, &format!("{options}, 'source.monitor-interval' = '100 ms'"));
    let copy = format!(
        "{interval} {follow} CREATE TABLE copied (n BIGINT, site STRING) WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = 'copied');
         INSERT INTO copied SELECT * FROM t;"
    );
    let start = |name: &str, sql: &str, parallelism: &str| {
        std::fs::create_dir_all(work.join(name)).expect("writable");
        let run = EfctlRun::sql(&work.join(name), sql).args(&["--state-dir", "state", "-p", parallelism]);
        run.env("EDGEFLOW_SECRET_KEY", secret).start().expect("efctl starts")
    };
    let copied = || objects(&ef_tests::rows::directory(&work.join("copy/copied")));
    let mut modified_times = Vec::new();
    for parallelism in ["2", "1", "3"] {
        let before = list_published(folder).len();
        // The input must last until the kill, also on a busy machine: a finished job does not open its sink again.
        let mut writer = start("write", &format_writer(50), parallelism);
        let reader = start("copy", &copy, parallelism);
        writer.until(|| list_published(folder).len() >= before + 6).expect("files are published");
        drop(writer);
        drop(reader);

        // An empty file is a copy that the server has only begun.
        for file in list_published(folder).into_iter().filter(|file| file.metadata().is_ok_and(|it| it.len() > 0)) {
            if path.starts_with("s3://") {
                restore_staged_copy(folder, &file);
            }
            modified_times.push((read_modified_time(&file), file));
        }
    }
    start("write", &format_writer(3_000), "2").wait().expect("it ends").success();
    for (time, file) in modified_times {
        assert_eq!(read_modified_time(&file), time, "{} was published twice", file.display());
    }

    let mut reader = start("copy", &copy, "2");
    reader.until(|| copied().len() as u64 >= ROWS).expect("all rows are copied");
    let expected: String = (1..=ROWS).map(|n| format!("{{\"n\":{n},\"site\":\"a:{}\"}}\n", n % 2)).collect();
    assert_eq!(difference(copied(), objects(&expected)), Ok(()), "{}", reader.logged());
    let staged = std::fs::read_dir(folder.join(".staging")).expect("it exists").flatten();
    assert_eq!(staged.filter(|file| file.path().extension().is_some_and(|it| it == "inprogress")).count(), 0);
}

#[test]
fn each_row_is_written_and_read_once_on_a_disk() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let folder = work.path().join("table");
    is_exactly_once(work.path(), (&folder.display().to_string(), ""), &folder, "");
}

fn format_store_options(server: &TestS3Server) -> String {
    let [(_, access_key), _] = server.environment();
    format!(
        ", 'store.endpoint' = 'http://{}', 'store.access-key' = '{access_key}', 'store.secret-key' = '${{secret:key}}'",
        server.address()
    )
}

#[test]
fn each_row_is_written_and_read_once_in_s3() {
    let (work, server) = (tempfile::tempdir().expect("a temporary directory"), TestS3Server::start());
    let [_, (_, secret_key)] = server.environment();
    let options = format_store_options(&server);
    is_exactly_once(work.path(), (&format!("s3://{BUCKET}/table"), &options), &server.file("table"), secret_key);
}

#[test]
fn missing_s3_key_is_reported_as_a_table_option() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    let options = format!(", 'store.endpoint' = 'http://{}', 'store.secret-key' = '${{secret:key}}'", server.address());
    let sql = table("t", "n INT", &format!("s3://{BUCKET}/table"), &options) + "SELECT * FROM t;";

    let running = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_KEY", "key").start().expect("efctl starts");
    let stderr = running.wait().expect("it ends").stderr;
    assert!(stderr.contains("option 'store.access-key' is missing"), "{stderr}");
}

/// Writes the rows 1 and 2 in two runs, puts the state of the first run back, and writes the row 3.
fn assert_older_state_keeps_published_files(work: &Path, (path, options): (&str, &str), folder: &Path, secret: &str) {
    let history = table("history", "n INT", path, options);
    let write = format!(
        "SET 'execution.checkpointing.interval' = '100 ms'; {history}
         CREATE TABLE arriving (n INT)
         WITH ('connector' = 'filesystem', 'format' = 'csv', 'path' = 'in', 'source.monitor-interval' = '50 ms');
         INSERT INTO history SELECT * FROM arriving;"
    );
    let count_markers = || {
        let names = std::fs::read_dir(folder.join(".staging")).into_iter().flatten().flatten();
        names.filter(|file| file.path().extension().is_some_and(|extension| extension == "published")).count()
    };
    let count_complete_files = || {
        let files = list_published(folder).into_iter().flat_map(std::fs::read);
        files.filter(|bytes| bytes.len() > 4 && bytes.ends_with(b"PAR1")).count()
    };
    let write_row = |row: usize, write: &str| {
        std::fs::write(work.join(format!("in/{row}.csv")), format!("{row}\n")).expect("writable");
        let run = EfctlRun::sql(work, write).args(&["--state-dir", "state"]);
        let mut writer = run.env("EDGEFLOW_SECRET_KEY", secret).start().expect("efctl starts");
        writer.until(|| count_complete_files() == row && count_markers() > 0).expect("the row gets a file of its own");
    };

    std::fs::create_dir(work.join("in")).expect("writable");
    write_row(1, &write);
    let copied = Command::new("cp").args(["-a", "state", "older"]).current_dir(work).status();
    assert!(copied.expect("cp runs").success());
    write_row(2, &write);

    std::fs::remove_file(work.join("in/2.csv")).expect("it exists");
    std::fs::remove_dir_all(work.join("state")).expect("it exists");
    std::fs::rename(work.join("older"), work.join("state")).expect("writable");
    write_row(3, &write.replacen("WITH (", "WITH ('sink.allow-output-rewind' = 'true', ", 1));

    let read = format!(
        "{history} CREATE TABLE found (n INT) WITH ('connector' = 'filesystem', 'format' = 'json', 'path' = 'found');
         INSERT INTO found SELECT * FROM history;"
    );
    let reader = EfctlRun::sql(work, &read).env("EDGEFLOW_SECRET_KEY", secret).start();
    reader.expect("efctl starts").wait().expect("it ends").success();
    let found = objects(&ef_tests::rows::directory(&work.join("found")));
    assert_eq!(difference(found, objects("{\"n\":1}\n{\"n\":2}\n{\"n\":3}\n")), Ok(()));
}

#[test]
fn an_older_state_keeps_published_files_on_a_disk() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let folder = work.path().join("table");
    assert_older_state_keeps_published_files(work.path(), (&folder.display().to_string(), ""), &folder, "");
}

#[test]
fn an_older_state_keeps_published_files_in_s3() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let server = TestS3Server::start();
    let [_, (_, secret_key)] = server.environment();
    let path = format!("s3://{BUCKET}/table");
    let options = format_store_options(&server);
    assert_older_state_keeps_published_files(work.path(), (&path, &options), &server.file("table"), secret_key);
}
