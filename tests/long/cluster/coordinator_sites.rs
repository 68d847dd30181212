//! Sites need no manual step when coordinators of the cloud, or of their region, fail.

use crate::full::cluster::coordinators::assert_totals;
use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{FOLLOW, await_rows, totals};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use std::path::Path;

/// Starts gateways that know only the first coordinator of `group`, then kills each of its coordinators in turn.
fn survives_each_coordinator(group: &mut TestGroup, cloud: &EfctlClient, names: [&str; 2], sites: u64) {
    let (seed, token) = (seed(), group.token(0, &["site", "--uses", "2"]));
    let gateways = names.map(|name| {
        let directory = group.ctl.directory().join(name.replace('/', "-"));
        ServeProcess::start(&directory, &["--site", name, "--parent", &group.url(0), "--join", &token])
    });
    let mut feeders = [0, 1].map(|at| {
        let workload =
            WorkloadGenerator { source: names[at].into(), ..WorkloadGenerator::new(seed.wrapping_add(at as u64)) };
        WorkloadFeeder::new(workload, &WorkloadJob::new(gateways[at].ctl.directory()))
    });
    let is_connected = |name| cloud.try_json(&["get", "sites", name]).is_some_and(|site| site["state"] == "CONNECTED");
    assert!(wait::until(PATIENCE, || names.into_iter().all(is_connected)));
    let job = cloud.submit("fleet", &totals(FOLLOW), &[]);
    cloud.wait_job(&job, "all sites", PATIENCE, |row| row["state"] == "RUNNING" && row["sites_running"] == sites);
    let arrive = |feeders: &[WorkloadFeeder]| {
        let rows = feeders.iter().flat_map(|feeder| &feeder.fed).filter(|row| row.amount > 0).count();
        await_rows(&format!("EDGEFLOW_SEED={seed}"), &cloud.directory().join("kept"), rows);
    };
    let feed = |feeders: &mut [WorkloadFeeder]| feeders.iter_mut().for_each(|feeder| feeder.feed(1));
    feed(&mut feeders);
    arrive(&feeders);
    for member in 0..3 {
        feed(&mut feeders);
        group.kill(member);
        feed(&mut feeders);
        arrive(&feeders);
        group.restart(member);
        group.await_voters(3);
    }
    cloud.drain(&job);
    assert_totals(cloud.directory(), &gateways.each_ref().map(|gateway| gateway.ctl.directory()) as &[&Path]);
}

#[test]
fn totals_of_a_fleet_are_exact_across_the_death_of_each_coordinator() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, true));
    group.add_workers(1, 0);
    let cloud = group.ctl.clone();
    survives_each_coordinator(&mut group, &cloud, ["a", "b"], 2);
}

#[test]
fn region_with_three_coordinators_is_one_site_to_the_cloud() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let first_flags = ["--tier", "regional", "--site", "north", "--parent", cloud.ctl.url()].map(String::from).into();
    let options = TestGroupOptions { first_flags, ..TestGroupOptions::loopback(3, true) };
    let mut region = TestGroup::start(&work.path().join("north"), options);
    survives_each_coordinator(&mut region, &cloud.ctl, ["north/a", "north/b"], 3);
    assert_eq!(cloud.ctl.json(&["get", "sites", "north"])["state"], "CONNECTED");
}
