//! Ending a job that spans a cloud and its sites loses no row silently: after a stop, sites keep their state and rows for the
//! next job, and a cancellation that deletes rows needs consent, and counts them.

use ef_tests::EfctlRun;
use ef_tests::fleet::jobs::{
    FOLLOW, assert_same, await_kept, await_rows, await_site, await_sites, input, sorted, submit, totals,
};
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use serde_json::Value;
use std::time::Duration;

/// Waits until the only job of a site is in this state.
#[track_caller]
fn await_part(site: &ServeProcess, state: &str) {
    let mut last = None;
    let came = wait::until(PATIENCE, || {
        last = site.ctl.jobs();
        last.as_ref().is_some_and(|jobs| jobs.len() == 1 && jobs[0]["state"] == state)
    });
    assert!(came, "{state} did not come; it was last {last:#?}");
}

#[test]
fn job_from_savepoint_has_each_row_once_including_offline_site() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b", "plant-c"]);
    let job = submit(&mut fleet, &totals(FOLLOW));
    fleet.feed(3);
    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
    fleet.feed(3);
    fleet.cloud.ctl.efctl(&["stop", &job, "--savepoint", "--wait"]).success();
    for site in [1, 2] {
        await_part(&fleet.sites[site].place, "STOPPED");
    }
    // Feed more rows; they must be read by the job that follows the stopped one.
    fleet.feed(2);
    fleet.sites[1].place.restart();
    fleet.cloud.restart();
    fleet.sites[0].link.heal();
    await_part(&fleet.sites[0].place, "STOPPED");
    fleet.sites[0].place.restart();
    await_part(&fleet.sites[1].place, "STOPPED");

    let savepoints = fleet.cloud.ctl.savepoints(&job).expect("it answers");
    let savepoint = savepoints[0]["id"].as_str().expect("it has an id");
    let changed = totals(FOLLOW)
        + "CREATE TABLE large (k STRING, amount BIGINT) WITH ('connector' = 'filesystem', 'path' = 'large', 'format' = 'json');
           INSERT INTO large SELECT k, amount FROM input WHERE amount > 5000;";
    let next = fleet.cloud.ctl.submit("changed", &changed, &["--from-savepoint", savepoint]);
    fleet.feed(3);
    await_kept(&what, &fleet);
    let above = fleet.cloud.ctl.directory();
    assert!(wait::until(PATIENCE, || !directory(&above.join("large")).is_empty()), "{what}: the new text");
    fleet.cloud.ctl.drain(&next);
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    for table in ["kept", "sums"] {
        assert_same(&format!("{what}: {table}"), &sorted(&above.join(table)), &sorted(&one.path().join(table)));
    }
    for site in &fleet.sites {
        await_part(&site.place, "FINISHED");
    }
}

#[test]
fn job_that_is_stopped_has_all_that_its_sites_have_read() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let table = |name: &str, options: &str| {
        format!(
            "CREATE TABLE {name} (source STRING, `partition` INT, seq INT)
               WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json'{options});
             INSERT INTO {name} SELECT source, `partition`, seq FROM input;"
        )
    };
    let job = submit(&mut fleet, &(input(FOLLOW) + &table("kept", "") + &table("read", ", 'tier' = 'gateway'")));
    // Build up a backlog at one site.
    fleet.sites[0].link.cut();
    fleet.feed(20);
    let read = fleet.sites[0].place.ctl.directory().join("read");
    await_rows("without the cloud", &read, fleet.sites[0].feeder.fed.len() / 2);
    let refused = fleet.cloud.ctl.efctl(&["stop", &job]);
    assert!(refused.code != Some(0) && refused.stderr.contains("--savepoint"), "{}", refused.stderr);
    fleet.sites[0].link.heal();
    await_site(&fleet.cloud, "plant-a", "CONNECTED", |site| site["state"] == "CONNECTED");
    fleet.feed(3);
    fleet.cloud.ctl.efctl(&["stop", &job]).success();
    // Kill a site while the job is still stopping: the stop request must survive process restarts.
    fleet.sites[1].place.kill();
    fleet.cloud.restart();
    fleet.sites[1].place.restart();
    fleet.cloud.ctl.wait_state(&job, "FINISHED", PATIENCE);
    let mut expected: Vec<String> = Vec::new();
    for site in &fleet.sites {
        await_part(&site.place, "FINISHED");
        expected.extend(sorted(&site.place.ctl.directory().join("read")));
    }
    expected.sort();
    assert_same("rows that sites have read", &sorted(&fleet.cloud.ctl.directory().join("kept")), &expected);
}

#[test]
fn job_resumes_after_plain_stops_with_each_row_once() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    submit(&mut fleet, &totals(FOLLOW));

    for is_offline in [false, true] {
        if is_offline {
            fleet.sites[0].link.cut();
            await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
        }
        fleet.feed(2);
        let force: &[&str] = if is_offline { &["--force"] } else { &[] };
        fleet.cloud.ctl.efctl(&[&["stop", "fleet", "--wait"], force].concat()).success();

        fleet.feed(2);
        fleet.sites[1].place.restart();
        fleet.sites[0].link.heal();
        fleet.cloud.ctl.efctl(&["resume", "fleet"]).success();
        await_kept(&what, &fleet);
        await_sites(&fleet, "fleet", 2);
    }

    fleet.cloud.ctl.drain("fleet");
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    let found = sorted(&fleet.cloud.ctl.directory().join("sums"));
    assert_same(&what, &found, &sorted(&one.path().join("sums")));
}

#[test]
fn cancelled_job_reports_lost_rows() {
    let mut fleet = TestFleet::start(seed(), &["plant-a"]);
    // Rows stay in the site's backlog until the cloud has completed two checkpoints.
    let job = submit(&mut fleet, &totals(FOLLOW).replace("'200 ms'", "'3 s'"));
    let rows = |site: &Value| site["jobs"][0]["backlog"]["rows"].as_u64().unwrap_or(0);
    let state = |fleet: &TestFleet, state: &str| {
        await_site(&fleet.cloud, "plant-a", state, |site| site["state"] == state);
    };
    let waits = wait::found(PATIENCE, || {
        fleet.sites[0].link.cut();
        state(&fleet, "AWAY");
        fleet.feed(2);
        fleet.sites[0].link.heal();
        let site = || fleet.cloud.ctl.json(&["get", "sites", "plant-a"]);
        // Wait for the site to report a backlog: it may connect to the cloud before it has counted its unsent rows.
        wait::until(Duration::from_secs(5), || rows(&site()) > 0);
        fleet.sites[0].link.cut();
        state(&fleet, "AWAY");
        Some(rows(&fleet.cloud.ctl.json(&["get", "sites", "plant-a"]))).filter(|rows| *rows > 0)
    });
    let lost = format!("{} rows at 1 site had not been sent: deleted with the job", waits.expect("rows wait"));
    let cancelled = fleet.cloud.ctl.efctl_accepting_losses(&["cancel", &job, "--wait"]).success();
    assert!(cancelled.stderr.contains(&lost), "{}", cancelled.stderr);
    let events = fleet.cloud.ctl.efctl(&["events", &job]).success().stdout;
    assert!(events.contains(&lost), "{events}");
    fleet.sites[0].link.heal();
    await_part(&fleet.sites[0].place, "CANCELLED");
    let kept = fleet.sites[0].place.ctl.directory().join("data/worker");
    let logs = || std::fs::read_dir(kept.join("durable")).map_or(0, Iterator::count);
    assert!(wait::until(PATIENCE, || logs() == 0), "its logs are still in {}", kept.display());
    assert!(!objects(&directory(&fleet.cloud.ctl.directory().join("kept"))).is_empty());
}
