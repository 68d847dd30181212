//! What 6cf3ae30 stored: its rewritten operators, Parquet files and learners, the Raft logs of three coordinators, and a
//! site's copy of a broadcast table.

use super::{assert_whole, lines, rows, samples, unpack};
use ef_tests::ctl::{EfctlClient, newest_savepoint};
use ef_tests::isolation::run_isolated;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{EfctlRun, shared};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const RELEASE: &str = "4-6cf3ae30";

/// The published rows below `directory`, as the expected files have them.
pub fn read_published(directory: &Path) -> Vec<String> {
    let output = Command::new("sh").arg(samples("rows.sh")).arg(directory).output().expect("sh starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    lines(&String::from_utf8_lossy(&output.stdout))
}

/// Reads the rows of the complete job, and checks that `output` has only some of them yet.
fn read_expected(file: &str, output: &Path) -> Vec<String> {
    let expected = lines(&shared::text(&samples(RELEASE).join(file)));
    let published = read_published(output).len();
    assert!(published > 0 && published < expected.len(), "{published} rows of {}", expected.len());
    expected
}

fn start_process(directory: &Path, name: &str, executable: &str, args: &str) -> TestProcess {
    let mut command = Command::new(binary(executable));
    command.args(args.split(' ')).current_dir(directory);
    TestProcess::start(name, command, directory).expect("it starts")
}

/// Unpacks the sample of `efctl run`. Returns the run that resumes it, its output directory, and the rows of the complete job.
pub fn prepare_run(work: &Path, backend: &str) -> (EfctlRun, PathBuf, Vec<String>) {
    unpack(&samples(RELEASE).join("run.tar.gz"), work);
    let output = work.join(format!("out-{backend}"));
    let expected = read_expected("expected.ndjson.gz", &output);

    let run = EfctlRun::sql(work, &shared::text(&samples(RELEASE).join("job.sql")))
        .args(&["--state-dir", &format!("state-{backend}")])
        .args(&["-D", &format!("backend={backend}"), "-D", &format!("out=out-{backend}")]);
    (run, output, expected)
}

/// The table `history` hashes twelve million more rows of a Parquet file, which takes minutes in this build. Here it only has to
/// continue without a gap or a repeated row; the long tier waits for its end.
#[test]
fn state_of_operators_parquet_files_and_learners_resumes() {
    for backend in ["memory", "rocksdb"] {
        let work = tempfile::tempdir().expect("a temporary directory");
        let (run, output, expected) = prepare_run(work.path(), backend);
        let (expected_history, expected_others) = split_history(expected);
        let (stored_history, _) = split_history(read_published(&output));

        let mut running = run.start().expect("it starts");
        wait::until(3 * PATIENCE, || {
            // Reading the output starts a hundred processes.
            wait::lasting(Duration::from_secs(5));
            let (history, others) = split_history(read_published(&output));
            running.ended() || (others == expected_others && history.len() > stored_history.len())
        });
        println!("{}", running.logged());
        drop(running);

        let (history, others) = split_history(read_published(&output));
        assert_whole(backend, &others, &expected_others);
        assert!(
            history.len() > stored_history.len() && expected_history.starts_with(&history),
            "{backend}: {history:?}"
        );
    }
}

/// Separates the rows of the table `history`, in the order of their numbers, from all others.
fn split_history(rows: Vec<String>) -> (Vec<String>, Vec<String>) {
    let (mut history, others): (Vec<_>, _) = rows.into_iter().partition(|row| row.starts_with(r#"{"of":"history""#));
    history.sort_by_key(String::len);
    (history, others)
}

#[test]
fn three_coordinators_resume_although_the_log_of_one_lags() {
    const COORDINATORS: &str = "127.0.0.1:21700,127.0.0.1:21702,127.0.0.1:21704";

    run_isolated("edgeflow-compat-4", |home| {
        unpack(&samples(RELEASE).join("raft.tar.gz"), home);
        let expected = read_expected("raft-expected.ndjson.gz", &home.join("out"));

        let _coordinators = [("c1", 21700), ("c2", 21702), ("c3", 21704)].map(|(id, port)| {
            let args = format!("--data-dir {id} --id {id} --state state --listen 127.0.0.1:{port} --http 127.0.0.1:0");
            start_process(home, id, "ef-coordinator", &args)
        });
        let args = format!("--data-dir w1 --coordinator {COORDINATORS} --data-listen 127.0.0.1:21706");
        let _worker = start_process(home, "w1", "ef-worker", &args);

        let ctl = EfctlClient::new(home, TestHost::loopback(), COORDINATORS);
        let job = wait_until_finished(&ctl);
        assert_whole("the cluster", &read_published(&home.join("out")), &expected);
        assert!(wait::until(PATIENCE, || ctl.efctl(&["get", "coordinators"]).stdout.matches("READY").count() == 3));
        assert!(newest_savepoint(&ctl.savepoints(&job).expect("the coordinators answer")).is_some());
    });
}

#[test]
fn site_resumes_offline_with_its_broadcast_table_and_then_sends_its_backlog() {
    run_isolated("edgeflow-compat-4", |home| {
        unpack(&samples(RELEASE).join("site.tar.gz"), home);
        let expected = read_expected("site-expected.ndjson.gz", &home.join("out"));

        let args = "serve --data-dir site --parent 127.0.0.1:21700 --site plant-a --listen 127.0.0.1:21702";
        let site = start_process(home, "site", "efctl", args);
        assert!(wait::until(PATIENCE, || rows(&home.join("out/sirens")).len() > 450), "{}", site.tail(40));

        let _cloud = start_process(home, "cloud", "efctl", "serve --data-dir cloud --listen 127.0.0.1:21700");
        wait_until_finished(&EfctlClient::new(home, TestHost::loopback(), "127.0.0.1:21700"));
        assert_whole("the site and its cloud", &read_published(&home.join("out")), &expected);
    });
}

/// Waits until the sample's only job has finished, and returns its id.
fn wait_until_finished(ctl: &EfctlClient) -> String {
    let job = wait::found(PATIENCE, || ctl.jobs()?.pop()).expect("the sample has a job");
    let id = job["id"].as_str().expect("an id");
    ctl.wait_state(id, "FINISHED", PATIENCE);
    id.into()
}
