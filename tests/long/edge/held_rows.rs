//! The rows of a restored site that its parent cannot tell from repeats wait at the site until the user chooses.

use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::factories::put;
use ef_tests::fleet::jobs::{await_held_rows, await_site};
use ef_tests::fleet::station::{PumpStation, declare_files, read_table};
use ef_tests::servers::mosquitto::TestMqttLogin;
use ef_tests::wait::{self, PATIENCE};
use std::ops::RangeInclusive;

/// A join at the gateway, whose results go to a local sink and to one in `tier`.
fn join_sql(tier: &str) -> String {
    let files = |name: &str, columns: &str| {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'csv',
               'source.monitor-interval' = '50 ms', 'tier' = 'gateway', 'site.key' = 'pump');"
        )
    };
    let tables = [
        files("lines", "seq BIGINT, pump INT"),
        files("pumps", "pump INT"),
        declare_files("alarms", "seq BIGINT", "gateway"),
        declare_files("history", "seq BIGINT", tier),
    ];
    format!(
        "SET 'execution.checkpointing.interval' = '300 ms'; {}
         CREATE VIEW joined AS SELECT seq FROM lines JOIN pumps ON lines.pump = pumps.pump;
         INSERT INTO alarms SELECT seq FROM joined; INSERT INTO history SELECT seq FROM joined;",
        tables.concat()
    )
}

fn write_file(gateway: &ServeProcess, table: &str, name: u64, content: &str) {
    let directory = gateway.ctl.directory().join(table);
    std::fs::create_dir_all(&directory).expect("ours");
    std::fs::write(directory.join(format!("{name}.csv")), content).expect("ours");
}

fn write_lines(gateway: &ServeProcess, numbers: RangeInclusive<u64>) {
    write_file(gateway, "lines", *numbers.start(), &numbers.map(|seq| format!("{seq},1\n")).collect::<String>());
}

/// Waits until a table has the numbers up to `last`, each once.
#[track_caller]
fn await_numbers(process: &ServeProcess, table: &str, last: u64) {
    let mut numbers: Vec<u64> = Vec::new();
    wait::until(PATIENCE, || {
        numbers = read_table(process, table).iter().filter_map(|row| row["seq"].as_u64()).collect();
        numbers.contains(&last) && numbers.len() as u64 >= last
    });
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=last), "{table}");
}

/// Kills the gateway, copies its disk from the folders with one prefix to those with the other, and starts it again.
fn copy_disk(gateway: &mut ServeProcess, from: &str, to: &str) {
    gateway.kill();
    let directory = gateway.ctl.directory();
    for folder in ["data", "alarms"] {
        put(&directory.join(format!("{from}{folder}")), &directory.join(format!("{to}{folder}")));
    }
    gateway.restart();
}

/// Submits the join with its results in `tier`, and writes the rows 1 to 10. Returns the job's id.
fn submit_join(cloud: &ServeProcess, gateway: &ServeProcess, tier: &str) -> String {
    write_file(gateway, "pumps", 1, "1\n");
    write_lines(gateway, 1..=10);
    cloud.ctl.submit("pumps", &join_sql(tier), &[])
}

/// Lets the rows 1 to 20 arrive at `parent`, and restores the gateway to before row 11.
fn restore_after_twenty_rows(gateway: &mut ServeProcess, parent: &ServeProcess) {
    await_numbers(parent, "history", 10);
    await_numbers(gateway, "alarms", 10);
    copy_disk(gateway, "", "image-");

    write_lines(gateway, 11..=20);
    await_numbers(parent, "history", 20);
    copy_disk(gateway, "image-", "");
}

#[test]
fn results_of_a_join_are_held_across_kills_and_dropping_covers_only_the_listed_ones() {
    let mut station = PumpStation::start();
    let job = submit_join(&station.cloud, &station.gateway, "cloud");
    restore_after_twenty_rows(&mut station.gateway, &station.cloud);
    let words = "may have arrived before it was restored; up to 10 wait on its disk";
    let code = await_held_rows(&station.cloud, words);

    station.cloud.restart();
    station.gateway.restart();
    assert_eq!(await_held_rows(&station.cloud, words), code);

    write_lines(&station.gateway, 21..=25);
    await_numbers(&station.gateway, "alarms", 25);
    station.cloud.ctl.await_finding("up to 15 wait on its disk");
    await_numbers(&station.cloud, "history", 20);

    let refusal = station.cloud.ctl.efctl(&["set", "site", "g", "--drop-held", "all"]);
    assert!(refusal.code != Some(0) && refusal.stderr.contains("`efctl why` shows it"), "{}", refusal.stderr);
    station.cloud.ctl.efctl(&["set", "site", "g", "--drop-held", &code]).success();
    station.cloud.restart();
    let code = await_held_rows(&station.cloud, "up to 5 wait on its disk");
    station.cloud.ctl.efctl(&["set", "site", "g", "--count-held", &code]).success();
    await_numbers(&station.cloud, "history", 25);

    station.cloud.restart();
    write_lines(&station.gateway, 26..=30);
    await_numbers(&station.cloud, "history", 30);
    station.cloud.ctl.wait_job(&job, "the dropped rows", PATIENCE, |job| job["losses"]["lost_rows"] == 10);

    // The same image once more: the earlier choices do not apply.
    copy_disk(&mut station.gateway, "image-", "");
    await_held_rows(&station.cloud, "up to 20 wait on its disk");
    await_numbers(&station.cloud, "history", 30);
}

#[test]
fn rows_that_a_region_holds_are_decided_from_the_cloud() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let north = cloud.child(&work.path().join("north"), "regional", "north");
    let mut gateway = north.child(&work.path().join("g"), "gateway", "north/g");
    await_site(&cloud, "north/g", "its link", |site| site["state"] == "CONNECTED");
    submit_join(&cloud, &gateway, "regional");

    restore_after_twenty_rows(&mut gateway, &north);
    let code = await_held_rows(&cloud, "up to 10 are held");
    write_lines(&gateway, 21..=25);
    cloud.ctl.efctl(&["set", "site", "north/g", "--drop-held", &code, "--count-held", &code]).success();
    await_numbers(&north, "history", 25);
}

#[test]
fn newer_mqtt_readings_pass_unattended_and_an_old_one_is_held_until_it_is_counted() {
    let mut station = PumpStation::start();
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '300 ms';
         CREATE TABLE readings (seq BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'readings', 'format' = 'json', 'tier' = 'gateway');
         {} {}
         INSERT INTO alarms SELECT seq FROM readings; INSERT INTO history SELECT seq, ts FROM readings;",
        station.readings_broker.port(),
        declare_files("alarms", "seq BIGINT", "gateway"),
        declare_files("history", "seq BIGINT, ts TIMESTAMP(3)", "cloud"),
    );
    station.submit(&sql);
    let publish = |station: &PumpStation, seq: u64, minute: u64| {
        let reading = format!(r#"{{"seq":{seq},"ts":"2026-03-14 06:{minute}:00"}}"#);
        let mut publisher = station.readings_broker.session(&TestMqttLogin::new("sensor")).expect("it connects");
        publisher.publish("readings", &[reading.into_bytes()]).expect("it is taken");
    };

    publish(&station, 1, 10);
    await_numbers(&station.cloud, "history", 1);
    await_numbers(&station.gateway, "alarms", 1);
    copy_disk(&mut station.gateway, "", "image-");
    publish(&station, 2, 30);
    await_numbers(&station.cloud, "history", 2);

    copy_disk(&mut station.gateway, "image-", "");
    publish(&station, 3, 40);
    await_numbers(&station.cloud, "history", 3);

    publish(&station, 4, 20);
    let code = await_held_rows(&station.cloud, "those up to event time 2026-03-14 06:30:00");
    await_numbers(&station.cloud, "history", 3);
    station.cloud.ctl.efctl(&["set", "site", "g", "--count-held", &code]).success();
    await_numbers(&station.cloud, "history", 4);
}
