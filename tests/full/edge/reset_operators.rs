//! New SQL that resets an operator at a site keeps the rows that the operator has finished.

use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{await_rows, await_site, await_sites, sorted};
use ef_tests::seed::seed;
use std::fs;

const ALARMS: &str = "
    SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE readings (truck STRING, celsius INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
      WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '100 ms',
            'tier' = 'gateway', 'site.key' = 'truck');
    CREATE TABLE near (truck STRING, celsius INT)
      WITH ('connector' = 'filesystem', 'path' = 'near', 'format' = 'csv', 'tier' = 'gateway');
    CREATE TABLE far (truck STRING, celsius INT) WITH ('connector' = 'filesystem', 'path' = 'far', 'format' = 'csv');
    CREATE VIEW alarms AS
      SELECT truck, celsius FROM readings MATCH_RECOGNIZE (
        PARTITION BY truck ORDER BY ts MEASURES B.celsius AS celsius PATTERN (A B)
        DEFINE A AS A.celsius > 8, B AS B.celsius > 8 AND B.ts >= A.ts + INTERVAL '5' MINUTE)
      UNION ALL SELECT truck, celsius FROM readings WHERE celsius < -30;
    INSERT INTO near SELECT * FROM alarms;
    INSERT INTO far SELECT * FROM alarms;";

#[test]
fn alarms_at_an_offline_site_survive_a_corrected_threshold() {
    let mut fleet = TestFleet::start(seed(), &["truck"]);
    let truck = fleet.sites[0].place.ctl.directory().to_owned();
    let write = |name: &str, readings: &[(i32, u32)]| {
        let lines = readings.iter().map(|(celsius, minute)| format!("t,{celsius},2026-03-14 07:{minute:02}:00\n"));
        fs::create_dir_all(truck.join("in")).expect("writable");
        fs::write(truck.join("next"), lines.collect::<String>()).expect("writable");
        fs::rename(truck.join("next"), truck.join("in").join(name)).expect("writable");
    };
    let far = fleet.cloud.ctl.directory().join("far");

    write("a", &[(-31, 0)]);
    let job = fleet.cloud.ctl.submit("alarms", ALARMS, &[]);
    await_sites(&fleet, &job, 1);
    await_rows("before the outage", &far, 1);

    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "truck", "AWAY", |site| site["state"] == "AWAY");
    write("b", &[(9, 1), (10, 6), (-32, 7), (0, 8)]);
    await_rows("during the outage", &truck.join("near"), 3);

    let file = fleet.cloud.ctl.write_sql("alarms", &ALARMS.replace("'5' MINUTE", "'4' MINUTE"));
    let replaced = fleet.cloud.ctl.efctl_accepting_losses(&["submit", &file, "--replace", &job]).success();
    assert!(replaced.stderr.contains("`Match") && !replaced.stderr.contains("rows that wait"), "{replaced:?}");

    fleet.sites[0].place.restart();
    fleet.sites[0].link.heal();
    await_site(&fleet.cloud, "truck", "the new revision", |site| {
        site["jobs"][0]["revision"] == 2 && site["jobs"][0]["state"] == "RUNNING"
    });
    write("c", &[(11, 10), (12, 14), (0, 15), (0, 16)]);

    await_rows("after the outage", &far, 4);
    assert_eq!(sorted(&far), ["t,-31", "t,-32", "t,10", "t,12"]);
}
