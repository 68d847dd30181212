//! A job as a standalone binary: it produces the same rows as `efctl run` without `efctl` or its source files, accepts
//! variables at startup, counts each row once despite crashes, and passes its state to its next version.

use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::jobs::{assert_same, await_rows, sorted};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::process::{TestHost, binary};
use ef_tests::program::{build, run, try_build};
use ef_tests::seed::seed;
use ef_tests::table::json;
use ef_tests::{EfctlRun, FinishedRun, wait};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const HOT: &str = "
CREATE TABLE readings (pump STRING, celsius DOUBLE) WITH ('connector' = 'filesystem', 'path' = '${input}', 'format' = '${format}');
CREATE TABLE hot (pump STRING) WITH ('connector' = 'filesystem', 'path' = 'to/${output}', 'format' = 'json');
INSERT INTO hot SELECT UPPER(pump) FROM readings WHERE celsius > ${limit};";

#[track_caller]
fn refused(done: FinishedRun, parts: &[&str]) {
    assert!(done.code == Some(2) && parts.iter().all(|part| done.stderr.contains(part)), "{parts:?}: {done:?}");
}

#[test]
fn variables_of_table_options_get_their_values_at_the_start_and_all_others_at_the_build() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    refused(try_build(work, HOT, &["-D", "format=csv"]), &["`limit` is not set", "-D limit=VALUE"]);
    refused(try_build(work, HOT, &["-D", "limit=80"]), &["'format'", "${format}", "with -D"]);
    build(work, HOT, &["-D", "limit=80", "-D", "format=csv", "-D", "output=hot"]);
    let odd = "it's \"${x}\"; --.csv";
    fs::write(work.join(odd), "a,70\nb,90\n").expect("writable");

    let help = run(work, &["--help"]).done().success().stdout;
    for part in ["job `pump`", "readings  read: filesystem", "input   has no default", "output  'hot'", "'80', fixed"] {
        assert!(help.contains(part), "{part:?} is not in\n{help}");
    }
    assert!(run(work, &["--version"]).done().success().stdout.starts_with("pump "));
    let explained = run(work, &["--explain", "-D", "output=other"]).done().success().stdout;
    assert!(explained.contains("'${input}'") && explained.contains("'to/other'"), "{explained}");

    refused(run(work, &[]).done(), &["-D input=VALUE"]);
    refused(run(work, &["-D", "inptu=x"]).done(), &["no such variable", "input, output"]);
    refused(run(work, &["-D", "input=x", "-D", "limit=70"]).done(), &["'80' is part of the plan"]);
    run(work, &["-D", &format!("input={odd}"), "-D", "limit=80"]).done().success();
    assert_eq!(sorted(&work.join("to/hot")), [r#"{"pump":"B"}"#]);

    for (variable, cause) in [("output=other", "-D input=VALUE"), ("inptu=x", "no such variable")] {
        refused(run(work, &["--summary-json", "summary.json", "-D", variable]).done(), &[cause]);
        let summary = json(&work.join("summary.json"));
        assert_eq!(summary["status"], "failed");
        assert!(summary["error"].as_str().is_some_and(|error| error.contains(cause)), "{summary}");
    }
}

#[test]
fn standalone_binary_embeds_its_model_also_with_efctl_as_runtime() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let demo = ef_tests::repository().join("client/demo");
    let names = "a, b, c, d, e, f, g, h, i";
    let columns = names.replace(',', " DOUBLE,") + " DOUBLE";
    let sql = &format!(
        "CREATE TABLE features ({columns}) WITH ('connector' = 'datagen', 'seed' = '7', 'number-of-rows' = '500');
         CREATE MODEL m INPUT ({columns}) OUTPUT (label BIGINT, healthy FLOAT, faulty FLOAT)
           WITH ('provider' = 'onnx', 'path' = 'model.onnx');
         SELECT * FROM TABLE(ML_PREDICT(TABLE features, MODEL m, DESCRIPTOR({names})));"
    );
    for runtime in [&[][..], &["--runtime", "full"]] {
        fs::copy(demo.join("pumps.onnx"), work.join("model.onnx")).expect("writable");
        let expected = EfctlRun::sql(work, sql).done().success().stdout;
        build(work, sql, runtime);
        fs::remove_file(work.join("model.onnx")).expect("it is there");
        assert_eq!(expected.lines().count(), 500);
        assert_eq!(run(work, &["-q"]).done().success().stdout, expected);
    }
}

#[test]
fn efctl_build_names_missing_feature_and_runtime_that_has_it() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    // `efctl build` copies a prebuilt runtime binary. A stub file is enough here, because the command only reads the
    // line in it that states version and features.
    let line = format!("\\0EdgeFlow runtime: {} {} mqtt ", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
    fs::write(work.join("lean.c"), format!("const char line[] = \"{line}\"; int main() {{}}")).expect("writable");
    assert!(Command::new("cc").args(["-o", "lean", "lean.c"]).current_dir(work).status().expect("cc runs").success());
    let table = "CREATE TABLE t (k STRING, ts TIMESTAMP_LTZ(3), WATERMARK FOR ts AS ts) WITH ('format' = 'json',";
    let mqtt =
        |scheme: &str| format!("{table} 'connector' = 'mqtt', 'url' = '{scheme}://127.0.0.1:1', 'topic' = 't');");
    let plain = mqtt("mqtt");
    let kafka = format!(
        "{table} 'connector' = 'kafka', 'properties.bootstrap.servers' = '127.0.0.1:1', 'topic' = 't', 'scan.startup.mode' = 'earliest-offset');"
    );
    for (feature, sql) in [
        ("kafka", format!("{kafka} SELECT k FROM t")),
        ("tls", format!("{} SELECT k FROM t", mqtt("mqtts"))),
        ("rocksdb", format!("SET 'state.backend' = 'rocksdb'; {plain} SELECT k FROM t")),
        ("regex", format!("{plain} SELECT k FROM t WHERE REGEXP(k, 'a+')")),
        ("joins", format!("{plain} SELECT a.k FROM t a JOIN t b ON a.k = b.k")),
        ("ranks", format!("{plain} SELECT COUNT(*) OVER (PARTITION BY k ORDER BY ts) FROM t")),
        ("zones", format!("SET 'table.local-time-zone' = 'Europe/Oslo'; {plain} SELECT CAST(ts AS STRING) FROM t")),
    ] {
        let lacks = format!("lacks `{feature}` (for ");
        refused(try_build(work, &sql, &["--runtime", "lean"]), &[&lacks, "--runtime full", "make runtime WITH="]);
    }

    let images = "CREATE TABLE t (image BYTES) WITH ('connector' = 'mqtt', 'url' = 'mqtts://127.0.0.1:1', 'topic' = 't', \
                  'format' = 'image'); SELECT COUNT(image) FROM t";
    refused(try_build(work, images, &["--runtime", "lean"]), &["`tls` (for ", "`vision` (for "]);

    let fits = format!("{plain} SELECT k, COUNT(*) FROM t GROUP BY k");
    refused(try_build(work, &fits, &["--runtime", "lean", "--for", "armv7"]), &["is for armv7"]);
    refused(try_build(work, &fits, &["--runtime", "lean.c"]), &["not a complete EdgeFlow runtime"]);
    refused(try_build(work, &fits, &["--runtime", "lean", "--output-file", "pump.sql"]), &["the job's SQL file"]);
    assert!(!work.join("pump").exists());
    build(work, &fits, &["--runtime", "lean"]);
    refused(EfctlRun::program("ef-runtime", &TestHost::loopback(), work, &[]).done(), &["no job"]);
}

const FAULTS: usize = 50;

const WINDOWS: &str = "
SET 'execution.checkpointing.interval' = '20 ms';
CREATE TABLE readings (seq BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH (
  'connector' = 'datagen', 'rows-per-second' = '${rate}', 'fields.seq.kind' = 'sequence', 'fields.seq.start' = '1',
  'fields.seq.end' = '60000', 'fields.ts.event-time.start' = '2026-03-14 06:00:00', 'fields.ts.event-time.step' = '10 ms');
CREATE TABLE kept (seq BIGINT) WITH ('connector' = 'filesystem', 'path' = '${disk}/kept', 'format' = 'json');
CREATE TABLE sums (device BIGINT, window_start TIMESTAMP(3), total BIGINT)
  WITH ('connector' = 'filesystem', 'path' = '${disk}/sums', 'format' = 'json');
INSERT INTO kept SELECT seq FROM readings WHERE MOD(seq, 3) > 0;
INSERT INTO sums SELECT device, window_start, SUM(seq)
  FROM (SELECT MOD(seq, 100) AS device, * FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' SECOND)))
  GROUP BY device, window_start, window_end;";

#[test]
fn every_row_counts_once_over_kills_power_cuts_and_a_full_disk() {
    let seed = seed();
    let mut random = SmallRng::seed_from_u64(seed);
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let disk = TmpfsDisk::new(&work.join("disk"), 32).required();
    EfctlRun::sql(work, WINDOWS).args(&["-D", "disk=uncut", "-D", "rate=10000000"]).done().success();
    build(work, WINDOWS, &["-D", "disk=disk/all"]);
    let start = |rate: &str| run(work, &["-q", "--state-dir", "disk/all/state", "-D", rate]);
    let shell = |line: &str| {
        assert!(Command::new("sh").args(["-c", line]).current_dir(work).status().is_ok_and(|it| it.success()))
    };
    let mut moment = || wait::lasting(Duration::from_millis(random.random_range(0..60)));
    let published = || fs::read_dir(work.join("disk/all/kept")).map_or(0, Iterator::count);
    for fault in 0..FAULTS * 3 / 2 {
        let before = published();
        let mut running = start("rate=2000").start().expect("it starts");
        // Let four of five faults hit the job after it has published rows, and the fifth during its startup.
        running.until(|| fault % 5 == 0 || published() > before + 1).expect("it publishes");
        moment();
        assert!(!running.ended(), "EDGEFLOW_SEED={seed}: {:?}", running.wait());
        match fault % 6 {
            // Simulate a power cut: restore the disk to its contents at one moment.
            2 if before > 0 => {
                running.signal(libc::SIGSTOP);
                running.until_stopped().expect("it stops");
                shell("cp -a disk/all image");
                running.signal(libc::SIGCONT);
                moment();
                drop(running);
                shell("rm -r disk/all && mv image disk/all");
            }
            5 => {
                disk.fill();
                moment();
                moment();
                drop(running);
                disk.free();
            }
            _ => drop(running),
        }
    }
    assert!(published() > 0, "the faults have met a job that publishes");
    start("rate=10000000").done().success();
    for (table, rows) in [("kept", 40_000), ("sums", 12_000)] {
        let expected = sorted(&work.join("uncut").join(table));
        assert_eq!(expected.len(), rows);
        assert_same(&format!("EDGEFLOW_SEED={seed}: {table}"), &sorted(&work.join("disk/all").join(table)), &expected);
    }
}

fn version(columns: &str, select: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE readings (k STRING, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
           WITH ('connector' = 'filesystem', 'path' = '${{input}}', 'format' = 'csv', 'source.monitor-interval' = '50 ms');
         CREATE TABLE seen (v INT) WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'csv');
         CREATE TABLE hours ({columns}) WITH ('connector' = 'filesystem', 'path' = 'hours', 'format' = 'csv');
         INSERT INTO seen SELECT v FROM readings;
         INSERT INTO hours SELECT {select} GROUP BY k, window_start, window_end;"
    )
}

#[test]
fn new_version_keeps_open_windows_or_reports_state_loss() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    fs::create_dir(work.join("in")).expect("writable");
    let windows = |unit: &str| format!("FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' {unit}))");
    let start = || run(work, &["-q", "--state-dir", "state", "-D", "input=in"]);
    let mut rows = 0;
    let mut read = |start: EfctlRun, lines: &str| {
        rows += lines.lines().count();
        fs::write(work.join("next"), lines)
            .and_then(|()| fs::rename(work.join("next"), work.join(format!("in/{rows}.csv"))))
            .expect("writable");
        let running = start.start().expect("it starts");
        await_rows("the program", &work.join("seen"), rows);
        running.signal(libc::SIGTERM);
        running.wait().expect("it ends")
    };
    build(work, &version("k STRING, n BIGINT", &format!("k, COUNT(*) {}", windows("HOUR"))), &[]);
    read(start(), "a,1,2026-03-14 06:00:00\na,2,2026-03-14 06:01:00\n");

    let days = version("k STRING, n BIGINT", &format!("k, COUNT(*) {}", windows("DAY")));
    build(work, &days, &[]);
    let done = start().done();
    assert!(done.code == Some(1) && done.stderr.contains("--allow-non-restored-state"), "{done:?}");

    // In the job's new SQL version, COUNT keeps its state; the added SUM and filter apply only to later rows.
    let select = format!("k, SUM(v), COUNT(*) {} WHERE v < 100", windows("HOUR"));
    build(work, &version("k STRING, total INT, n BIGINT", &select), &[]);
    read(start().arg("--allow-non-restored-state"), "a,4,2026-03-14 06:02:00\na,100,2026-03-14 06:03:00\n");
    read(start(), "a,8,2026-03-14 06:04:00\na,16,2026-03-14 08:00:00\n");
    assert_eq!(sorted(&work.join("hours")), ["a,12,4"]);

    build(work, &days, &[]);
    let done = read(start().arg("--allow-non-restored-state"), "a,32,2026-03-14 09:00:00\na,64,2026-03-16 00:00:00\n");
    assert!(done.stderr.contains("no operator for part of the saved state"), "{done:?}");
    assert_eq!(sorted(&work.join("hours")), ["a,1", "a,12,4"]);
    assert_eq!(sorted(&work.join("seen")).len(), 8);
}

#[test]
fn efctl_is_the_coordinator_and_the_worker_under_their_names() {
    let work = tempfile::tempdir().expect("a temporary directory");
    for name in ["ef-coordinator", "ef-worker"] {
        let link = work.path().join(name);
        std::os::unix::fs::symlink(binary("efctl"), &link).expect("writable");
        let help = |program: &Path| {
            EfctlRun::file(program, &TestHost::loopback(), work.path(), &["--help"]).done().success().stdout
        };
        assert_eq!(help(&link), help(&binary(name)));
    }
}
