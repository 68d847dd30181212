//! A gateway's disk is cloned, or restored from an old image.

use ef_tests::fleet::jobs::{await_held_rows, await_site};
use ef_tests::fleet::station::{ALARMS, HISTORY, PumpStation, copy_directory, read_table};
use ef_tests::wait::{self, PATIENCE};
use std::io::Write;

/// A station whose readings are the lines of files, without event time. A filter drops each second line.
fn start_with_files() -> PumpStation {
    let station = PumpStation::start();
    let query = "CREATE TABLE lines (seq BIGINT, pump AS 1, v AS 10, now AS PROCTIME())
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms', 'tier' = 'gateway');
        CREATE VIEW valid AS SELECT * FROM lines WHERE seq > 0;";
    station.submit(&(station.declare_tables("") + query + &[HISTORY, ALARMS].concat().replace("readings", "valid")));
    station
}

fn append_readings(station: &mut PumpStation, machine: &str) {
    for name in ["a", "b", "a"] {
        station.readings += 1;
        let path = station.path(&format!("{machine}/in/{name}.csv"));
        let mut file = std::fs::File::options().create(true).append(true).open(path).expect("writable");
        file.write_all(format!("{}\n0\n", station.readings).as_bytes()).expect("writable");
    }
}

#[track_caller]
fn send_readings(station: &mut PumpStation, machine: &str) {
    append_readings(station, machine);
    station.await_all_readings(&station.cloud, "history");
}

#[test]
fn rows_without_event_time_arrive_once_from_an_old_image() {
    let mut station = start_with_files();
    send_readings(&mut station, "g");
    station.gateway.kill();
    // The last checkpoint may refer to an unpublished file of the local sink, so that is part of the image.
    for folder in ["data", "alarms"] {
        copy_directory(&station.path("g").join(folder), &station.path(&format!("image-{folder}")));
    }
    station.gateway.restart();
    send_readings(&mut station, "g");

    station.gateway.kill();
    for folder in ["data", "alarms"] {
        std::fs::remove_dir_all(station.path("g").join(folder)).expect("ours");
        copy_directory(&station.path(&format!("image-{folder}")), &station.path("g").join(folder));
    }
    append_readings(&mut station, "g");
    station.gateway.restart();

    send_readings(&mut station, "g");
    station.cloud.ctl.await_finding("Site `g` has gone back to an older state");
}

/// Kills the gateway, and starts it from the copy of its disk in `image`.
fn restore_gateway(station: &mut PumpStation) {
    station.gateway.kill();
    std::fs::remove_dir_all(station.path("g/data")).expect("ours");
    copy_directory(&station.path("image"), &station.path("g/data"));
    station.gateway.restart();
}

/// Sends files of `seq, pump, ts` through this query, and restores the gateway to before the second.
fn check_restore(query: &str, after_restore: impl Fn(&PumpStation)) {
    let mut station = PumpStation::start();
    let table = "CREATE TABLE lines (seq BIGINT, pump INT, ts TIMESTAMP(3), now AS PROCTIME(), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms', 'tier' = 'gateway',
          'site.key' = 'pump');
        CREATE TABLE history (seq BIGINT, ts TIMESTAMP(3), n BIGINT)
        WITH ('connector' = 'filesystem', 'path' = 'history', 'format' = 'json', 'tier' = 'cloud');";
    station.submit(&format!("SET 'execution.checkpointing.interval' = '300 ms'; {table} INSERT INTO history {query};"));

    let write_file = |station: &mut PumpStation, name: &str, start: u64| {
        let mut lines = String::new();
        for second in start..start + 10 {
            station.readings += 1;
            lines += &format!("{},{},2026-03-14 06:00:{second:02}\n", station.readings, second % 3);
        }
        let path = station.path(&format!("g/in/{name}.csv"));
        let mut file = std::fs::File::options().create(true).append(true).open(path).expect("writable");
        file.write_all(lines.as_bytes()).expect("writable");
    };

    write_file(&mut station, "a", 0);
    station.await_all_readings(&station.cloud, "history");
    station.gateway.kill();
    copy_directory(&station.path("g/data"), &station.path("image"));
    station.gateway.restart();
    write_file(&mut station, "b", 20);
    station.await_all_readings(&station.cloud, "history");

    // The restored gateway reads the second file in one batch with rows that the cloud lacks.
    station.gateway.kill();
    write_file(&mut station, "b", 30);
    restore_gateway(&mut station);
    after_restore(&station);
    station.await_all_readings(&station.cloud, "history");
    write_file(&mut station, "c", 40);
    station.await_all_readings(&station.cloud, "history");
}

#[test]
fn results_of_over_in_processing_time_arrive_once_from_an_old_image() {
    check_restore(
        "SELECT seq, CAST(NULL AS TIMESTAMP(3)), COUNT(*) OVER (PARTITION BY pump ORDER BY now) FROM lines",
        |_| {},
    );
}

#[test]
fn old_results_of_over_in_event_time_are_held_and_newer_ones_survive_dropping_them() {
    check_restore("SELECT seq, ts, COUNT(*) OVER (PARTITION BY pump ORDER BY ts) FROM lines", |station| {
        let code = await_held_rows(&station.cloud, "those up to event time 2026-03-14 06:00:29");
        assert_eq!(read_table(&station.cloud, "history").len(), 20);
        station.cloud.ctl.efctl(&["set", "site", "g", "--drop-held", &code]).success();
    });
}

#[test]
fn new_file_with_old_rows_arrives_from_an_old_image() {
    let mut station = PumpStation::start();
    let sql = "SET 'execution.checkpointing.interval' = '300 ms';
        CREATE TABLE lines (seq BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
        WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '50 ms', 'tier' = 'gateway');
        CREATE TABLE history WITH ('connector' = 'filesystem', 'path' = 'history', 'format' = 'json', 'tier' = 'cloud')
        AS SELECT seq, ts FROM lines;";
    station.submit(sql);
    let write_file = |station: &mut PumpStation, minute: u64| {
        station.readings += 1;
        let line = format!("{},2026-03-14 06:{minute:02}:00\n", station.readings);
        std::fs::write(station.path(&format!("g/in/{minute}.csv")), line).expect("writable");
    };

    write_file(&mut station, 10);
    station.await_all_readings(&station.cloud, "history");
    station.gateway.kill();
    copy_directory(&station.path("g/data"), &station.path("image"));
    station.gateway.restart();
    write_file(&mut station, 30);
    station.await_all_readings(&station.cloud, "history");

    station.gateway.kill();
    write_file(&mut station, 20);
    write_file(&mut station, 40);
    restore_gateway(&mut station);
    station.await_all_readings(&station.cloud, "history");
}

#[test]
fn original_is_accepted_again_after_its_spare_is_switched_off() {
    let mut station = start_with_files();
    send_readings(&mut station, "g");
    station.gateway.kill();
    copy_directory(&station.path("g"), &station.path("spare"));
    station.gateway.restart();
    send_readings(&mut station, "g");

    station.link.cut();
    let mut spare = station.cloud.child(&station.path("spare"), "gateway", "g");
    for number in 0..2 {
        station.readings += 1;
        std::fs::write(station.path(&format!("spare/in/{number}.csv")), format!("{}\n", station.readings))
            .expect("ours");
        station.await_all_readings(&station.cloud, "history");
        await_site(&station.cloud, "g", "no backlog", |site| site["jobs"][0]["backlog"]["rows"] == 0);
        spare.restart();
    }
    spare.kill();
    station.link.heal();

    send_readings(&mut station, "g");
    let has_alarm = || read_table(&station.gateway, "alarms").iter().any(|alarm| alarm["seq"] == station.readings);
    assert!(wait::until(PATIENCE, has_alarm));
}
