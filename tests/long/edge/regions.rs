//! Regions merge the partial aggregates of their gateways across kills and a new revision.

use crate::full::edge::regions::sql;
use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_site, sorted};
use ef_tests::seed::seed;
use ef_tests::wait::PATIENCE;
use ef_tests::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};

#[test]
fn regions_merge_partial_aggregates_across_kills_and_a_new_revision() {
    let (seed, work) = (seed(), tempfile::tempdir().expect("a temporary directory"));
    let at = |name: &str| work.path().join(name.replace('/', "-"));
    let mut cloud = ServeProcess::start(&at("cloud"), &[]);
    let mut regions = ["north", "south"].map(|name| cloud.child(&at(name), "regional", name));
    let names = ["north/a", "north/b", "south/a"];
    let gateways = [0, 1, 2].map(|number| regions[number / 2].child(&at(names[number]), "gateway", names[number]));
    let mut feeders = [0, 1, 2].map(|number| {
        let workload =
            WorkloadGenerator { source: number.to_string(), ..WorkloadGenerator::new(seed.wrapping_add(number)) };
        WorkloadFeeder::new(workload, &WorkloadJob::new(&at(names[number as usize])))
    });
    names.iter().for_each(|name| await_site(&cloud, name, "its connection", |site| site["state"] == "CONNECTED"));
    let job = cloud.ctl.submit("fleet", &sql(FOLLOW, ("", "")), &[]);
    let all_run = |cloud: &ServeProcess, revision: u32| {
        for name in names {
            await_site(cloud, name, "the job", |site| {
                site["jobs"][0]["revision"] == revision && site["jobs"][0]["state"] == "RUNNING"
            });
        }
    };
    all_run(&cloud, 1);
    let mut feed = || feeders.iter_mut().for_each(|feeder| feeder.feed(3));
    feed();
    cloud.kill();
    feed();
    regions[0].restart();
    cloud.restart();
    cloud.ctl.wait_job(&job, "five sites", PATIENCE, |row| row["state"] == "RUNNING" && row["sites_running"] == 5);
    // The new aggregate is NULL in every window, so that it does not matter which rows it covers.
    let more = (", never BIGINT", ", MIN(amount) FILTER (WHERE seq < 0)");
    let file = cloud.ctl.write_sql("next", &sql(FOLLOW, more));
    cloud.ctl.efctl(&["submit", &file, "--replace", &job, "--allow-non-restored-state"]).success();
    all_run(&cloud, 2);
    feed();
    // A stop does not wait for files that a site has not found yet.
    for (gateway, feeder) in gateways.iter().zip(&feeders) {
        gateway.ctl.wait_job("fleet", "all rows", PATIENCE, |row| {
            row["event_time_ms"].as_i64() >= feeder.fed.iter().map(|row| row.ts - 3_000).max()
        });
    }
    cloud.ctl.drain(&job);

    std::fs::create_dir_all(at("one").join("in")).expect("writable");
    for (number, name) in names.iter().enumerate() {
        for file in std::fs::read_dir(at(name).join("in")).expect("it was fed").flatten() {
            let to = at("one").join("in").join(format!("{number}-{}", file.file_name().display()));
            std::fs::copy(file.path(), to).expect("writable");
        }
    }
    EfctlRun::sql(&at("one"), &sql("", more)).done().success();
    let totals = |place: &str| {
        let mut lines: Vec<String> =
            sorted(&at(place).join("sums")).iter().map(|line| line.replace(",\"never\":null", "")).collect();
        lines.sort();
        lines
    };
    assert!(totals("one").len() > 10);
    assert_same(&format!("EDGEFLOW_SEED={seed}"), &totals("cloud"), &totals("one"));
}
