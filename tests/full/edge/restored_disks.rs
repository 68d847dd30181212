//! A gateway's disk is cloned, or restored from an old image.

use ef_tests::fleet::jobs::await_site;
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
