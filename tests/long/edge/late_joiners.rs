//! A site joins a running job with rows that are older than its watermark.

use crate::full::edge::job_ends::FIRST_S;
use ef_tests::fleet::jobs::{FOLLOW, await_sites, has_closed, submit, totals};
use ef_tests::fleet::{TestFleet, clock};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};

#[test]
fn site_joining_with_old_rows_blocks_no_window_and_late_rows_are_reported() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let work = tempfile::tempdir().expect("a temporary directory");
    let clock = clock::build(work.path()).required();
    let mut fleet = TestFleet::start(seed, &["plant-a"]);
    fleet.cloud.environment = clock::behind(&clock, FIRST_S);
    fleet.cloud.restart();
    let late = "CREATE TABLE late (source STRING, `partition` INT, seq INT)
                  WITH ('connector' = 'filesystem', 'path' = 'late', 'format' = 'json');";
    let job = submit(&mut fleet, &(totals(&format!("{FOLLOW} 'late.table' = 'late',")) + late));
    fleet.feed(100);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 90_000)), "{what}: event time does not go on");
    // The cloud ran with its clock set back. Restart it with the real clock, so that the job appears more than a minute old.
    fleet.cloud.environment.clear();
    fleet.cloud.restart();
    fleet.add("plant-b");
    await_sites(&fleet, &job, 2);
    fleet.sites[1].feeder.feed(5);
    let told = |fleet: &TestFleet| {
        fleet
            .cloud
            .ctl
            .efctl(&["events", &job])
            .success()
            .stdout
            .matches("site `plant-b` has joined with old rows")
            .count()
    };
    assert!(wait::until(PATIENCE, || told(&fleet) == 1), "{what}: it is not told");
    fleet.sites[0].feeder.feed(12);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 104_000)), "{what}: windows wait for old rows");
    let late = fleet.cloud.ctl.directory().join("late");
    assert!(wait::until(PATIENCE, || !directory(&late).is_empty()), "{what}: no row is late");
    assert!(objects(&directory(&late)).iter().all(|row| row["source"] == "plant-b"), "{what}: rows of the other site");
    assert_eq!(told(&fleet), 1, "{what}: once");
}
