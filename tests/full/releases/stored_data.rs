//! Data stored by earlier releases is restored completely, and the jobs resume: state directories of `efctl run`, a
//! cluster's data, its savepoint, and the data of a cloud and its site. The samples are in `tests/data/compat`, one
//! folder per release.

mod fifth_release;
pub mod fourth_release;

use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::ctl::{EfctlClient, newest_savepoint};
use ef_tests::isolation::run_isolated;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::servers::ports;
use ef_tests::table::{JsonRow, add_up, json, objects};
use ef_tests::wait::PATIENCE;
use ef_tests::{EfctlRun, program, shared};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

fn samples(release: &str) -> PathBuf {
    ef_tests::data("compat").join(release)
}

const FIRST: &str = "1-fb8fb5d";
/// Names the earlier release whose stored test data has state of joins, OVER, Top-N, patterns, sessions and edge sites.
const SECOND: &str = "2-87444d9";
/// Names the earlier release whose stored test data has state of time-series aggregates, online learners, a model
/// registry and a device.
const THIRD: &str = "3-1729d1c9";

fn unpack(archive: &Path, into: &Path) {
    let status = Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(into).status().expect("tar is there");
    assert!(status.success(), "{}: {status}", archive.display());
}

fn lines(text: &str) -> Vec<String> {
    let mut lines: Vec<String> = text.lines().map(str::to_string).collect();
    lines.sort();
    lines
}

/// All published rows of a directory, sorted.
fn rows(directory: &Path) -> Vec<String> {
    lines(&ef_tests::rows::directory(directory))
}

/// The published files of a directory.
fn files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = std::fs::read_dir(directory).expect("readable").map(|entry| entry.expect("readable").path());
    entries.filter(|path| path.file_name().is_some_and(|name| !name.to_string_lossy().starts_with('.')))
}

#[track_caller]
pub fn assert_whole(what: &str, found: &[String], expected: &[String]) {
    let mut surplus: BTreeMap<&str, i64> = BTreeMap::new();
    for (rows, sign) in [(found, 1), (expected, -1)] {
        rows.iter().for_each(|row| *surplus.entry(row).or_default() += sign);
    }
    let differences = Vec::from_iter(surplus.into_iter().filter(|(_, count)| *count != 0));
    let examples = differences.iter().step_by(differences.len() / 20 + 1);
    let examples = Vec::from_iter(examples.map(|(row, count)| format!("{count:+} {row:.200}"))).join("\n");

    assert!(found == expected, "{what}: {} rows of {}; they differ as in\n{examples}", found.len(), expected.len());
}

#[test]
fn format_1_state_directories_resume_with_recorded_output() {
    let samples = samples(FIRST);
    let expected = lines(&shared::text(&samples.join("expected.ndjson.gz")));
    let work = tempfile::tempdir().expect("a temporary directory");
    unpack(&samples.join("run.tar.gz"), work.path());
    std::fs::copy(samples.join("job.sql"), work.path().join("job.sql")).expect("writable");
    for backend in ["memory", "rocksdb"] {
        let (out, state) = (format!("out-{backend}"), format!("state-{backend}"));
        let before = rows(&work.path().join(&out)).len();
        assert!(before > 0 && before < expected.len(), "the sample was cut in the middle: {before} rows");
        let run = EfctlRun::new(work.path(), &["run", "job.sql", "--quiet", "--state-dir", &state]);
        run.args(&["-D", &format!("backend={backend}"), "-D", &format!("out={out}")]).done().success();
        assert_whole(backend, &rows(&work.path().join(&out)), &expected);
    }
}

/// The output rows of `tables`, each prefixed with its table's name, in the format of the script `rows.sh` that
/// recorded the expected rows.
fn rows_of(directory: &Path, tables: &[&str]) -> Vec<String> {
    let named = |table: &&str| {
        let text = ef_tests::rows::directory(&directory.join(table));
        text.lines().map(|row| row.replacen('{', &format!("{{\"of\":\"{table}\","), 1)).collect::<Vec<_>>()
    };
    let mut rows: Vec<String> = tables.iter().flat_map(named).collect();
    rows.sort();
    rows
}

#[test]
fn state_of_every_operator_resumes_with_recorded_output() {
    let samples = samples(SECOND);
    const TABLES: [&str; 7] = ["interval", "over", "pattern", "session", "top", "version", "window"];
    let expected = lines(&shared::text(&samples.join("expected.ndjson.gz")));
    let counts = |text: &str| -> BTreeMap<u64, (u64, u64)> {
        let number = |row: &JsonRow, column: &str| row[column].as_u64().expect("a number");
        let mut counts = BTreeMap::new();
        for row in objects(text) {
            let row = row.get("data").and_then(|data| data.as_object()).unwrap_or(&row);
            let last: &mut (u64, u64) = counts.entry(number(row, "id")).or_default();
            *last = (*last).max((number(row, "n"), number(row, "total")));
        }
        counts
    };
    let expected_counts = counts(&shared::text(&samples.join("group.ndjson")));
    let work = tempfile::tempdir().expect("a temporary directory");
    unpack(&samples.join("run.tar.gz"), work.path());
    std::fs::copy(samples.join("job.sql"), work.path().join("job.sql")).expect("writable");
    for backend in ["memory", "rocksdb"] {
        let (out, state) = (format!("out-{backend}"), format!("state-{backend}"));
        let before = rows_of(&work.path().join(&out), &TABLES).len();
        assert!(before > 0 && before < expected.len(), "the sample was cut in the middle: {before} rows");
        let run = EfctlRun::new(work.path(), &["run", "job.sql", "--quiet", "--state-dir", &state]);
        run.args(&["-D", &format!("backend={backend}"), "-D", &format!("out={out}")]).done().success();
        let out = work.path().join(&out);
        assert_whole(backend, &rows_of(&out, &TABLES), &expected);
        assert_eq!(counts(&ef_tests::rows::directory(&out.join("group"))), expected_counts, "{backend}");
    }
}

/// Materializes the changelog in a directory. Files of different runs are unordered, so insertions are applied first.
fn added_up(directory: &Path) -> Vec<JsonRow> {
    let change = |line: JsonRow| {
        let (kind, row) = (line["op"].as_str().expect("a kind"), line["data"].as_object().expect("a row"));
        (kind.to_owned(), row.clone())
    };
    let mut changes: Vec<_> = objects(&ef_tests::rows::directory(directory)).into_iter().map(change).collect();
    changes.sort_by_key(|(kind, _)| kind.starts_with('-'));
    add_up(changes).unwrap_or_else(|what| panic!("{}: {what}", directory.display()))
}

#[test]
fn updating_query_state_resumes_and_matches_full_run() {
    assert_resumes("changing-results", &["join", "top", "last", "sizes", "windows", "halls"]);
}

#[test]
fn time_series_aggregate_state_resumes_and_matches_full_run() {
    assert_resumes("figures", &["windows", "totals", "even", "timed"]);
}

/// Resumes the stored job `sample` from `compat/operators` and runs it to completion with both state backends, once with a
/// different parallelism.
fn assert_resumes(sample: &str, tables: &[&str]) {
    let released = ef_tests::data("compat/operators");
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    unpack(&released.join(format!("{sample}.tar.gz")), work);
    std::fs::copy(released.join(format!("{sample}.sql")), work.join("job.sql")).expect("writable");
    for (backend, parallelism) in [("memory", "2"), ("rocksdb", "3")] {
        let (out, state) = (format!("out-{backend}"), format!("state-{backend}"));
        let run = EfctlRun::new(work, &["run", "job.sql", "--state-dir", &state, "-p", parallelism]);
        let run = run.args(&["--summary-json", "summary.json", "-D", &format!("backend={backend}")]);
        run.args(&["-D", &format!("out={out}")]).done().success();
        assert!(json(&work.join("summary.json"))["restored_epoch"].is_u64(), "{backend}: the job has begun anew");
        for table in tables {
            let expected = added_up(&work.join("whole").join(table));
            assert!(!expected.is_empty(), "{table}");
            assert_eq!(added_up(&work.join(&out).join(table)), expected, "{backend}: {table}");
        }
    }
}

/// A restored job must keep the SQL semantics (planner edition) that it started with: later editions compute `NULLIF(m,
/// 0)` and format dates and hours differently.
#[test]
fn job_resumes_with_the_planner_edition_of_its_state() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sample = ef_tests::data("compat/operators/first-edition.tar.gz");
    unpack(&sample, work.path());
    let more = r#"{"k":"a","m":3.00,"day":"2026-03-14"}"#;
    std::fs::write(work.path().join("in/2.json"), format!("{more}\n")).expect("writable");
    let run = EfctlRun::new(work.path(), &["run", "job.sql", "--quiet", "--state-dir", "state"]);
    let mut running = run.start().expect("it starts");
    let has = |table: &str, row: &str| rows(&work.path().join(table)).iter().any(|found| found.contains(row));
    let is_whole = || {
        has("rates", r#"{"k":"a","rate":66.6666666667,"n":3}"#)
            && has("hours", r#"{"hour_later":"2026-03-14 01:00:00.000","n":3}"#)
    };
    running.until(is_whole).expect("what was counted before goes on");
    running.signal(libc::SIGINT);
    let done = running.wait().expect("it ends");
    assert!(done.stderr.contains("the job resumes as that version planned it"), "{}", done.stderr);
}

#[test]
fn cloud_and_site_resume_with_their_backlog() {
    let samples = samples(SECOND);
    run_isolated("edgeflow-compat-2", |home| {
        let expected = lines(&shared::text(&samples.join("fleet-expected.ndjson.gz")));
        unpack(&samples.join("fleet.tar.gz"), home);
        let serve = |name: &str, grpc: &str, http: &str| {
            let mut command = Command::new(binary("efctl"));
            command.args(["serve", "--data-dir", &format!("fleet/{name}"), "--listen", grpc, "--http", http]);
            command.current_dir(home);
            let mut process = TestProcess::start(name, command, home).expect("it starts");
            process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
            process
        };
        let cloud = "127.0.0.1:18070";
        let running = [serve("cloud", cloud, "127.0.0.1:18071"), serve("site", "127.0.0.1:18080", "127.0.0.1:18081")];
        EfctlClient::new(home, TestHost::loopback(), cloud).wait_state("fleet", "FINISHED", PATIENCE);
        assert_whole("the fleet", &rows_of(&home.join("fleet"), &["alarms", "hot", "totals"]), &expected);
        drop(running);
    });
}

#[test]
fn format_1_cluster_resumes_and_its_savepoint_starts_a_job() {
    let samples = samples(FIRST);
    run_isolated("edgeflow-compat-1", |home| {
        let expected = lines(&shared::text(&samples.join("expected.ndjson.gz")));
        unpack(&samples.join("cluster.tar.gz"), home.parent().expect("it has one"));
        let stored = home.join("cluster");
        for (folder, name) in [("coordinator", "data-coordinator"), ("w1", "data-w1"), ("state", "state")] {
            std::os::unix::fs::symlink(stored.join(folder), home.join(name)).expect("ours");
        }
        // Start the cluster in the directory where its stored test data was created, because the job's sink has a relative path.
        let cluster = TestCluster::start(home, TestClusterOptions::patient(1));
        let savepoint = newest_savepoint(&cluster.savepoints("pumps").expect("the coordinator answers"));
        let savepoint = savepoint.expect("the sample has one");
        cluster.wait_state("pumps", "FINISHED", PATIENCE);
        assert_whole("the job of the cluster", &rows(&stored.join("out")), &expected);

        // With consent, a job that starts from an older savepoint writes new files into the same directory.
        let out = stored.join("out");
        let before: BTreeSet<PathBuf> = files(&out).collect();
        let sql = shared::text(&samples.join("cluster.sql"));
        let sql = sql.replace("'path' = '${out}',", "'path' = '${out}', 'sink.allow-output-rewind' = 'true',");
        let args = ["--from-savepoint", &savepoint, "-D", "backend=memory", "-D", "out=cluster/out"];
        let job = cluster.submit("again", &sql, &args);
        cluster.wait_state(&job, "FINISHED", PATIENCE);
        let new = files(&out).filter(|file| !before.contains(file)).map(|file| shared::text(&file));
        let again = lines(&new.collect::<String>());
        let start = |row: &String| row.split('"').nth(5).expect("the start of its window").to_string();
        let starts: BTreeSet<String> = again.iter().map(start).collect();
        // Skip the first two windows after the savepoint: some subtasks had already fired them before it was taken.
        let whole_from = starts.iter().nth(2).expect("many windows");
        let later = |rows: &[String]| rows.iter().filter(|row| start(row) >= *whole_from).cloned().collect::<Vec<_>>();
        assert_whole("the job from the savepoint", &later(&again), &later(&expected));
        assert!(again.iter().all(|row| expected.binary_search(row).is_ok()), "only recorded rows come out of it");
        drop(cluster);
    });
}

/// The published rows of every table below `directory`.
fn rows_of_all(directory: &Path) -> Vec<String> {
    let names: Vec<String> = files(directory).map(|path| path.file_name().unwrap().to_string_lossy().into()).collect();
    rows_of(directory, &names.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Unpacks an archive of state stored by an earlier release, and checks that its job was stopped midway. Returns the
/// rows expected of the complete job.
fn unpack_third(archive: &str, expected: &str, outputs: &[&str], work: &Path) -> Vec<String> {
    let expected = lines(&shared::text(&samples(THIRD).join(expected)));
    unpack(&samples(THIRD).join(archive), work);
    for out in outputs {
        let before = rows_of_all(&work.join(out)).len();
        assert!(before > 0 && before < expected.len(), "{out} has {before} rows of {}", expected.len());
    }
    expected
}

/// Starts `efctl serve` over a data directory in `work`.
fn serve(work: &Path, data_dir: &str) -> (TestProcess, String) {
    let address = format!("127.0.0.1:{}", ports::free(1)[0]);
    let mut command = Command::new(binary("efctl"));
    command.args(["serve", "--data-dir", data_dir, "--listen", &address, "--http", "127.0.0.1:0"]).current_dir(work);
    let mut process = TestProcess::start("serve", command, work).expect("it starts");
    process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
    (process, address)
}

#[test]
fn state_of_time_series_aggregates_and_learners_resumes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let expected = unpack_third("run.tar.gz", "expected.ndjson.gz", &["out-memory", "out-rocksdb"], work);
    std::fs::write(work.join("job.sql"), shared::text(&samples(THIRD).join("job.sql"))).expect("writable");
    for backend in ["memory", "rocksdb"] {
        let (out, state) = (format!("out-{backend}"), format!("state-{backend}"));
        let run = EfctlRun::new(work, &["run", "job.sql", "--quiet", "--state-dir", &state]);
        run.args(&["-D", &format!("backend={backend}"), "-D", &format!("out={out}")]).done().success();
        assert_whole(backend, &rows_of_all(&work.join(&out)), &expected);
    }
}

#[test]
fn service_with_a_model_registry_resumes() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let expected = unpack_third("serve.tar.gz", "serve-expected.ndjson.gz", &["out"], work);
    let (_service, address) = serve(work, "data");
    let ctl = EfctlClient::new(work, TestHost::loopback(), &address);
    ctl.wait_state("score", "FINISHED", PATIENCE);
    assert_whole("the service", &rows_of_all(&work.join("out")), &expected);
    let history = ctl.efctl(&["model", "history", "wear"]).success().stdout;
    assert!(history.contains("champion"), "{history}");
}

#[test]
fn device_resumes_with_a_new_binary_and_sends_its_backlog() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let expected = unpack_third("device.tar.gz", "device-expected.ndjson.gz", &["out"], work);
    let build = EfctlRun::new(work, &["build", "motor.sql", "--tier", "device", "--output-file", "motor", "--runtime"]);
    build.arg(program::runtime()).done().success();
    let (_parent, address) = serve(work, "parent");
    let mut command = Command::new(work.join("motor"));
    command.args(["--state-dir", "device", "--parent", &address, "--site", "hall/motor-1"]).current_dir(work);
    let _device = TestProcess::start("device", command, work).expect("it starts");
    EfctlClient::new(work, TestHost::loopback(), &address).wait_state("motor", "FINISHED", PATIENCE);
    assert_whole("the device and its parent", &rows_of_all(&work.join("out")), &expected);
}
