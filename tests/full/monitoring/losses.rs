//! Every lost row is counted once, stays counted, and appears in `efctl why`.

use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::TestFleet;
use ef_tests::seed::seed;
use ef_tests::wait::PATIENCE;
use std::path::Path;

const FOLLOW: &str = "'source.monitor-interval' = '100 ms',";

fn copy_numbers(interval: &str, options: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '{interval}';
         CREATE TABLE numbers (n INT, m INT) WITH ('connector' = 'filesystem', 'path' = 'in', {options}
           'format' = 'json', 'json.ignore-parse-errors' = 'true');
         CREATE TABLE copied (n INT) WITH ('connector' = 'blackhole');
         INSERT INTO copied SELECT n + m FROM numbers;"
    )
}

/// Writes 200 lines, of which the 7th and the next `bad_rows - 1` cannot be read.
fn write_input(directory: &Path, name: &str, bad_rows: u64) {
    let line = |n| if (7..7 + bad_rows).contains(&n) { "spoilt\n".into() } else { format!("{{\"n\":{n},\"m\":1}}\n") };
    std::fs::write(directory.join("next"), (1..=200).map(line).collect::<String>()).expect("writable");
    std::fs::rename(directory.join("next"), directory.join("in").join(name)).expect("writable");
}

#[track_caller]
fn await_bad_rows(ctl: &EfctlClient, job: &str, expected: u64) {
    let row = ctl.wait_job(job, "bad rows", PATIENCE, |row| row["losses"]["bad_rows"].as_u64() >= Some(expected));
    assert_eq!(row["losses"]["bad_rows"], expected);
}

#[track_caller]
fn assert_diagnosed(ctl: &EfctlClient, job: &str, parts: &[&str]) {
    for arguments in [&["why"][..], &["why", job]] {
        let why = ctl.efctl(arguments).stdout;
        assert!(parts.iter().all(|part| why.contains(part)), "{arguments:?}: {why}");
    }
}

#[test]
fn finished_job_names_its_few_bad_rows_also_after_a_restart() {
    let mut fleet = TestFleet::start(seed(), &[]);
    write_input(fleet.cloud.ctl.directory(), "a.json", 3);
    let job = fleet.cloud.ctl.submit("copy", &copy_numbers("1 h", ""), &[]);
    fleet.cloud.ctl.wait_state(&job, "FINISHED", PATIENCE);
    assert_diagnosed(&fleet.cloud.ctl, &job, &["WARNING", "3 bad rows", "a.json:7"]);

    fleet.cloud.restart();
    assert_diagnosed(&fleet.cloud.ctl, &job, &["3 bad rows", "a.json:7"]);
}

#[test]
fn bad_rows_are_counted_once_across_a_replay_a_rescale_and_a_resume() {
    let mut fleet = TestFleet::start(seed(), &[]);
    let directory = fleet.cloud.ctl.directory().to_path_buf();
    write_input(&directory, "a.json", 3);
    let job = fleet.cloud.ctl.submit("copy", &copy_numbers("1 h", FOLLOW), &[]);
    await_bad_rows(&fleet.cloud.ctl, &job, 3);
    fleet.cloud.ctl.efctl(&["checkpoint", &job]).success();
    fleet.cloud.ctl.wait_checkpoint(&job, 0);

    // No checkpoint has these, so they are read again.
    write_input(&directory, "b.json", 4);
    await_bad_rows(&fleet.cloud.ctl, &job, 7);
    fleet.cloud.restart();
    let ctl = &fleet.cloud.ctl;
    write_input(&directory, "c.json", 1);
    await_bad_rows(ctl, &job, 8);

    ctl.efctl(&["rescale", &job, "-p", "2"]).success();
    ctl.wait_job(&job, "the rescale", PATIENCE, |row| row["parallelism"] == 2 && row["state"] == "RUNNING");
    write_input(&directory, "d.json", 2);
    await_bad_rows(ctl, &job, 10);

    ctl.efctl(&["stop", &job, "--wait"]).success();
    ctl.efctl(&["resume", &job]).success();
    write_input(&directory, "e.json", 1);
    await_bad_rows(ctl, "copy", 11);
    assert_diagnosed(ctl, "copy", &["11 bad rows", "a.json:7"]);
}

#[test]
fn bad_rows_at_a_site_are_counted_once_across_its_restart() {
    let mut fleet = TestFleet::start(seed(), &["plant-a"]);
    let directory = fleet.sites[0].place.ctl.directory().to_path_buf();
    write_input(&directory, "a.json", 3);
    let job = fleet.cloud.ctl.submit("copy", &copy_numbers("200 ms", &format!("{FOLLOW} 'tier' = 'gateway',")), &[]);
    await_bad_rows(&fleet.cloud.ctl, &job, 3);

    fleet.sites[0].place.restart();
    write_input(&directory, "b.json", 4);
    await_bad_rows(&fleet.sites[0].place.ctl, "copy", 7);
    fleet.cloud.ctl.efctl(&["stop", &job, "--wait"]).success();
    assert_diagnosed(&fleet.cloud.ctl, &job, &["7 bad rows", "site `plant-a`", "a.json:7"]);
}
