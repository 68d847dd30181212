//! Regions that merge the partial aggregates of their gateways: the cloud's totals equal those of one process.

use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{FOLLOW, await_rows, await_site, input};
use ef_tests::wait::PATIENCE;
use std::fs;

pub fn sql(options: &str, (column, aggregate): (&str, &str)) -> String {
    input(options)
        + &format!(
            "SET 'table.optimizer.merge-tier' = 'regional';
             CREATE TABLE sums (window_start TIMESTAMP(3), k STRING, n BIGINT, mean BIGINT, highest BIGINT{column})
               WITH ('connector' = 'filesystem', 'path' = 'sums', 'format' = 'json');
             INSERT INTO sums SELECT window_start, k, COUNT(*), AVG(amount), MAX(amount){aggregate}
               FROM TABLE(HOP(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '6' SECOND))
               GROUP BY k, window_start, window_end;"
        )
}

#[test]
fn gateway_without_a_region_is_named_if_its_rows_must_pass_one() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let _sites = [("regional", "north"), ("gateway", "alone")].map(|(tier, name)| {
        let site = cloud.child(&work.path().join(name), tier, name);
        await_site(&cloud, name, "its connection", |site| site["state"] == "CONNECTED");
        site
    });
    let file = cloud.ctl.write_sql("fleet", &sql(FOLLOW, ("", "")));
    let words = "site `alone`: its rows go to tier regional, but it has no parent in that tier";
    let notices = cloud.ctl.efctl(&["submit", &file]).success().stderr;
    assert!(notices.contains(words), "{notices}");
    cloud
        .ctl
        .wait_job("fleet", words, PATIENCE, |row| row["reason"].as_str().is_some_and(|reason| reason.contains(words)));
}

#[test]
fn gateway_that_left_its_merging_region_is_named_and_delivers_after_its_return() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let north = cloud.child(&work.path().join("north"), "regional", "north");
    let directory = work.path().join("g");
    let mut gateway = north.child(&directory, "gateway", "north/g");
    await_site(&cloud, "north/g", "its connection", |site| site["state"] == "CONNECTED");

    let write_minute = |minute: u32| {
        let row = format!("{{\"k\":\"a\",\"amount\":1,\"ts\":\"2026-03-14 07:0{minute}:00\"}}\n");
        fs::write(directory.join(format!("in/{minute}.json")), row).expect("writable");
    };
    let sums = cloud.ctl.directory().join("sums");
    write_minute(0);
    write_minute(1);
    cloud.ctl.submit("fleet", &sql(FOLLOW, ("", "")), &[]);
    await_rows("the three windows of the first row", &sums, 3);

    gateway.kill();
    gateway = cloud.child(&directory, "gateway", "north/g");
    write_minute(2);
    let words = "site `north/g` has moved to this coordinator: its rows go to tier regional";
    cloud
        .ctl
        .wait_job("fleet", words, PATIENCE, |row| row["reason"].as_str().is_some_and(|reason| reason.contains(words)));

    gateway.kill();
    let _gateway = north.child(&directory, "gateway", "north/g");
    await_rows("the windows of the second row", &sums, 6);
}
