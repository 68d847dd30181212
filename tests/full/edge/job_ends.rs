//! Sites that join a running job, and jobs with bounded inputs at sites.

use ef_tests::EfctlRun;
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_sites, has_closed, sorted, submit, totals};
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};

/// Age of the job, in seconds, at which the test adds a site. It is over a minute, because in its first minute a job
/// still waits for sites to connect.
pub const FIRST_S: u64 = 62;

#[test]
fn windows_do_not_wait_for_site_that_new_revision_excludes() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &totals(FOLLOW));
    let one = totals(&format!("{FOLLOW} 'site.selector' = 'site=plant-b',"));
    let file = fleet.cloud.ctl.write_sql("second", &one);
    fleet
        .cloud
        .ctl
        .efctl_accepting_losses(&["submit", &file, "--replace", &job, "--allow-non-restored-state"])
        .success();
    await_sites(&fleet, &job, 1);
    fleet.feed(12);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 6000)), "{what}: event time does not go on");
}

#[test]
fn job_with_bounded_tables_at_a_site_and_in_the_cloud_finishes() {
    let mut fleet = TestFleet::start(seed(), &["plant-a"]);
    fleet.feed(2);
    std::fs::write(fleet.cloud.ctl.directory().join("numbers.csv"), "1\n2\n3\n").expect("the directory is writable");
    let sql = totals("")
        + "CREATE TABLE numbers (n INT) WITH ('connector' = 'filesystem', 'path' = 'numbers.csv', 'format' = 'csv');
           CREATE TABLE copied (n INT) WITH ('connector' = 'filesystem', 'path' = 'copied', 'format' = 'json');
           INSERT INTO copied SELECT n FROM numbers;";

    let job = fleet.cloud.ctl.submit("fleet", &sql, &[]);
    fleet.cloud.ctl.wait_job(&job, "its end", PATIENCE, |row| row["state"] == "FINISHED");
    assert_eq!(sorted(&fleet.cloud.ctl.directory().join("copied")), [r#"{"n":1}"#, r#"{"n":2}"#, r#"{"n":3}"#]);
}

#[test]
fn job_ends_like_one_process_when_the_files_of_all_sites_are_read() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    fleet.feed(8);
    let job = fleet.cloud.ctl.submit("fleet", &totals(""), &[]);
    fleet.cloud.ctl.wait_job(&job, "its end", PATIENCE, |row| row["state"] == "FINISHED");
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    for table in ["kept", "sums"] {
        let found = sorted(&fleet.cloud.ctl.directory().join(table));
        assert_same(&format!("EDGEFLOW_SEED={seed}: {table}"), &found, &sorted(&one.path().join(table)));
    }
    for site in &fleet.sites {
        let has_ended = || site.place.ctl.jobs().is_some_and(|jobs| jobs.iter().all(|row| row["state"] == "FINISHED"));
        assert!(wait::until(PATIENCE, has_ended), "{}: {:#?}", site.name, site.place.ctl.jobs());
    }
}
