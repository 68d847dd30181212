//! A new user's trial: three factories, each with its own broker, connected to a cloud that requires a login. Despite a
//! weekend of faults, totals and alarms cover all rows except those reported as late or lost, and each stall has a
//! stall reason.

use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::factories::{FactoryFleet, text};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::seed::seed;
use ef_tests::wait::PATIENCE;
use std::collections::BTreeMap;
use std::path::Path;

/// Size of the one site's disk that the test fills. The pictures in that site's sensor readings take 42 MB (30 MB
/// compressed), and each may be stored twice.
const DISK_MEGABYTES: u32 = 32;
const PICTURE_BYTES: usize = 30_000;
const PICTURES_S: u64 = 140;

/// A setting that makes sites retain their rows for 60 checkpoints of the cloud, so that restoring the cloud's last
/// backup loses none.
const KEPT: &str = "SET 'execution.checkpointing.num-retained' = '60';";
const MEAN: (&str, &str) = (", mean DOUBLE", ", AVG(CAST(temperature AS DOUBLE))");

/// Waits until the job's stall reason contains `words`.
#[track_caller]
fn await_reason(fleet: &FactoryFleet, place: &ServeProcess, words: &[&str]) {
    let row = place.ctl.wait_job("fleet", &format!("a reason with {words:?}"), PATIENCE, |row| {
        row["reason"].as_str().is_some_and(|reason| words.iter().all(|word| reason.contains(word)))
    });
    fleet.say(&format!("REASON {}", row["reason"]));
}

#[track_caller]
fn replace(fleet: &FactoryFleet, sql: &str) {
    let file = fleet.cloud.ctl.write_sql("next", sql);
    fleet.cloud.ctl.efctl(&["submit", &file, "--replace", "fleet", "--allow-non-restored-state"]).success();
}

#[test]
fn three_factories_are_left_alone_over_a_weekend() {
    let mut fleet = FactoryFleet::start(seed());
    for name in ["plant-oslo", "plant-bergen"] {
        fleet.join(name, |_| None);
    }
    let (oslo, bergen, trondheim) = (0, 1, 2);
    fleet.cloud.ctl.submit("fleet", &text(KEPT, "", "", ""), &[]);
    fleet.await_sites("fleet");
    fleet.work(30);
    fleet.await_totals("two factories");

    // A third factory joins without a change of the SQL. It has a small disk.
    fleet.join("plant-trondheim", |directory: &Path| Some(TmpfsDisk::new(directory, DISK_MEGABYTES).required()));
    fleet.await_sites("fleet");
    fleet.work(30);
    fleet.await_totals("a factory that came later");

    // The cloud loses its disk and is restored from the last backup.
    let backup = fleet.back_up();
    fleet.work(30);
    fleet.await_totals("after the backup");
    fleet.restore(&backup);

    // A broker goes down, then a site and the cloud are killed.
    fleet.all[oslo].broker.stop().expect("it ends");
    fleet.all[oslo].is_silent = true;
    await_reason(&fleet, &fleet.all[oslo].site, &["table `readings`", "MQTT broker"]);
    await_reason(&fleet, &fleet.cloud, &["site `plant-oslo`", "MQTT broker"]);
    fleet.work(30);
    fleet.all[oslo].site.restart();
    fleet.all[oslo].broker.start_again().expect("it starts");
    fleet.all[oslo].is_silent = false;
    fleet.work(5);
    fleet.cloud.restart();
    fleet.work(25);
    fleet.await_totals("restored, and killed");

    // Add an aggregate while a site is disconnected.
    fleet.all[bergen].link.cut();
    fleet.work(25);
    await_reason(&fleet, &fleet.cloud, &["event time of table `readings`", "site `plant-bergen` is offline"]);
    replace(&fleet, &text("", "", MEAN.0, MEAN.1));
    fleet.work(10);
    fleet.all[bergen].link.heal();
    fleet.work(25);
    fleet.await_totals("a new aggregate");

    // Disconnect the site that has a small disk, so that its unsent rows fill that disk.
    fleet.all[trondheim].link.cut();
    fleet.all[trondheim].picture_bytes = PICTURE_BYTES;
    fleet.work(PICTURES_S);
    fleet.all[trondheim].picture_bytes = 0;
    if fleet.all[trondheim].disk.is_some() {
        await_reason(&fleet, &fleet.all[trondheim].site, &["full"]);
    }
    fleet.all[trondheim].link.heal();
    fleet.work(25);
    fleet.await_totals("a full disk");
    fleet.await_pictures("a full disk");

    // The site with the small disk is lost permanently, together with its open windows.
    fleet.all[trondheim].await_alarms("before its end");
    fleet.all[trondheim].site.kill();
    (fleet.all[trondheim].is_silent, fleet.all[trondheim].is_gone) = (true, true);
    fleet.work(25);
    await_reason(&fleet, &fleet.cloud, &["event time of table `readings`", "site `plant-trondheim` is offline"]);
    fleet.cloud.ctl.efctl(&["delete", "site", "plant-trondheim"]).success();
    fleet.await_totals("a deleted site");

    // Let the cloud wait at most 5 s for an offline site, so that windows close without that site and its rows are late.
    replace(&fleet, &text("", "'offline.max-hold' = '5 s',", MEAN.0, MEAN.1));
    fleet.all[bergen].link.cut();
    fleet.all[bergen].is_gone = true;
    fleet.work(40);
    fleet.await_totals("a site that is away for too long");
    fleet.all[bergen].link.heal();
    fleet.work(25);
    fleet.cloud.ctl.wait_job("fleet", "two sites", PATIENCE, |row| row["sites_running"] == 2);

    // Drain the job. Windows that were still open at the permanently lost site never reach the cloud.
    fleet.cloud.ctl.drain("fleet");
    let job = fleet.cloud.ctl.job("fleet").expect("it is listed");
    let late = job["losses"]["late_rows"].as_u64().expect("a number");
    let missing = fleet.missing("in the end");
    let open = fleet.all[trondheim].open();
    let told = [("plant-bergen".to_string(), late), ("plant-trondheim".to_string(), open)];
    assert!(late > 0 && missing == BTreeMap::from(told), "{missing:?} are missing, {late} are late, {open} were open");
    fleet.all.iter().for_each(|factory| factory.await_alarms("in the end"));
}
