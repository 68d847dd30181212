//! A site whose clock is in 1970 is named, and holds back no other site.

use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::await_sites;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};

/// Each site reads five rows per second. The times of site `moss` are in 1970 from row `${first}` on; all others are current.
const SQL: &str = "SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE readings (n BIGINT, site STRING METADATA VIRTUAL,
      ts AS TO_TIMESTAMP_LTZ(CASE WHEN site = 'moss' AND n >= ${first} THEN n * 200 ELSE UNIX_TIMESTAMP() * 1000 END, 3), WATERMARK FOR ts AS ts)
    WITH ('connector' = 'datagen', 'rows-per-second' = '5', 'tier' = 'gateway',
      'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '100000');
    CREATE TABLE totals (y BIGINT, n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json');
    INSERT INTO totals SELECT YEAR(window_start), COUNT(*)
    FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' SECOND)) GROUP BY window_start, window_end;";

/// The number of totals that are not of 1970.
fn current_totals(fleet: &TestFleet) -> usize {
    let totals = objects(&directory(&fleet.cloud.ctl.directory().join("totals")));
    totals.iter().filter(|row| row["y"].as_u64() > Some(1970)).count()
}

#[track_caller]
fn assert_moss_is_named_and_totals_continue(fleet: &TestFleet, job: &str) {
    for (command, words) in
        [("events", "the clock of site `moss` is far in the past"), ("why", "Set the clock of the site")]
    {
        let mut shown = String::new();
        let came = wait::until(PATIENCE, || {
            shown = fleet.cloud.ctl.efctl(&[command, job]).stdout;
            shown.split_whitespace().collect::<Vec<_>>().join(" ").contains(words)
        });
        assert!(came, "`{words}` is not in {shown}");
    }
    let before = current_totals(fleet);
    assert!(wait::until(PATIENCE, || current_totals(fleet) > before), "the totals wait for 1970");
}

#[test]
fn site_with_a_clock_in_1970_is_named_and_totals_continue() {
    let fleet = TestFleet::start(seed(), &["bergen", "moss"]);
    let job = fleet.cloud.ctl.submit("fleet", SQL, &["-D", "first=0"]);
    await_sites(&fleet, &job, 2);
    assert_moss_is_named_and_totals_continue(&fleet, &job);
}

#[test]
fn site_that_reboots_into_1970_is_named_and_totals_continue() {
    let mut fleet = TestFleet::start(seed(), &["bergen", "moss"]);
    let job = fleet.cloud.ctl.submit("fleet", SQL, &["-D", "first=25"]);
    fleet.cloud.ctl.wait_job(&job, "late rows", PATIENCE, |row| row["losses"]["late_rows"].as_u64() > Some(5));
    fleet.sites[1].place.restart();
    assert_moss_is_named_and_totals_continue(&fleet, &job);
}
