//! A site that is restored from an old copy of its disk, or loses it, reads its files again. The cloud counts each row
//! once, and reports what happened.

use ef_tests::EfctlRun;
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::factories::put;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_rows, sorted, submit, totals};
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};

/// The usual job, whose raw rows include their event time.
fn sql(options: &str) -> String {
    let sql = totals(options).replace("seq INT, k STRING)", "seq INT, k STRING, ts TIMESTAMP(3))");
    sql.replace("seq, k FROM input", "seq, k, ts FROM input")
}

#[test]
fn rows_that_a_restored_site_or_a_new_disk_sends_again_count_once() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &sql(FOLLOW));
    let (cloud, site) = (fleet.cloud.ctl.directory().to_path_buf(), fleet.sites[0].place.ctl.directory().join("data"));
    let work = tempfile::tempdir().expect("a temporary directory");
    // Only the first site gets more rows, so the second keeps all windows open in the cloud.
    let feed = |fleet: &mut TestFleet| {
        fleet.sites[0].feeder.feed(6);
        let rows = fleet.sites.iter().flat_map(|site| &site.feeder.fed).filter(|row| row.amount > 0).count();
        await_rows("rows of the sites", &cloud.join("kept"), rows);
    };
    let await_event = |fleet: &TestFleet, words: &str| {
        let is_reported = || fleet.cloud.ctl.efctl(&["events", &job]).stdout.contains(words);
        assert!(wait::until(PATIENCE, is_reported), "no event has `{words}`");
    };
    fleet.sites[0].place.kill();
    put(&site, &work.path().join("copy"));
    fleet.sites[0].place.restart();
    feed(&mut fleet);
    let events = fleet.cloud.ctl.efctl(&["events", &job]).success().stdout;
    assert!(!events.contains("LOSS"), "a restart is no restore: {events}");

    fleet.sites[0].place.kill();
    put(&work.path().join("copy"), &site);
    fleet.sites[0].place.restart();
    await_event(&fleet, "site `plant-a` has gone back to an older state");
    feed(&mut fleet);

    fleet.sites[0].place.kill();
    std::fs::remove_dir_all(&site).expect("it is ours");
    fleet.sites[0].place.restart();
    await_event(&fleet, "site `plant-a` has started from scratch");
    feed(&mut fleet);

    fleet.cloud.ctl.drain(&job);
    fleet.collect(work.path());
    EfctlRun::sql(work.path(), &sql("")).done().success();
    for table in ["kept", "sums"] {
        assert_same(table, &sorted(&cloud.join(table)), &sorted(&work.path().join(table)));
    }
}
