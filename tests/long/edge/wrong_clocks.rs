//! The system clocks of running sites are set, and certificates outlast wrong clocks and long absences.

use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::clock::{DAY_S, SettableClock, now_s};
use ef_tests::fleet::station::{PumpStation, declare_files, read_table};
use ef_tests::wait::{self, PATIENCE};
use std::path::Path;

/// The tables with a count for each second: by event time in the cloud and at the gateway, and by processing time.
const TOTALS: [(&str, &str, &str, &str); 3] = [
    ("in_cloud", "cloud", "ts", "pump"),
    ("by_event", "gateway", "ts", "site"),
    ("by_clock", "gateway", "now", "site"),
];

fn start_totals() -> (PumpStation, SettableClock) {
    let mut station = PumpStation::start();
    let clock = SettableClock::install(&mut station.gateway);
    let queries = TOTALS.map(|(table, tier, time, key)| {
        declare_files(table, "start_s BIGINT, n BIGINT", tier)
            + &format!(
                "INSERT INTO {table} SELECT EXTRACT(EPOCH FROM window_start), COUNT(*)
             FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(`{time}`), INTERVAL '1' SECOND))
             GROUP BY {key}, window_start, window_end;"
            )
    });
    station.submit(&(station.declare_tables("") + &queries.concat()));
    await_current_totals(&mut station);
    (station, clock)
}

/// The start and the count of each window, for each table.
fn read_totals(station: &PumpStation) -> [Vec<[i64; 2]>; 3] {
    TOTALS.map(|(table, tier, ..)| {
        let rows = read_table(if tier == "cloud" { &station.cloud } else { &station.gateway }, table);
        rows.iter().map(|row| ["start_s", "n"].map(|name| row[name].as_i64().expect("a number"))).collect()
    })
}

#[track_caller]
fn await_current_totals(station: &mut PumpStation) {
    let from_s = now_s() + 1;
    let is_current = |[start_s, _]: &[i64; 2]| (from_s..=now_s()).contains(start_s);
    station.publish_until("current totals", |station| {
        read_totals(station).iter().all(|totals| totals.iter().any(is_current))
    });
}

#[test]
fn brief_and_implausible_steps_change_no_window() {
    let (mut station, clock) = start_totals();
    for (ahead_s, readings) in [(DAY_S, 10), (0, 10), (60 - now_s(), 50)] {
        clock.set_ahead(ahead_s);
        let end = station.readings + readings;
        station.publish_until("the readings", |station| station.readings >= end);
    }
    station.cloud.ctl.await_finding("behind its parent's");

    await_current_totals(&mut station);
    for [start_s, count] in read_totals(&station).concat() {
        assert!((now_s() - start_s).abs() < 3_600 && count < 9, "{count} rows at {start_s}");
    }
}

#[test]
fn correction_of_a_lasting_step_is_followed_with_and_without_a_restart() {
    let (mut station, clock) = start_totals();
    for days in [1, 2] {
        clock.set_ahead(days * DAY_S);
        let from_s = now_s() + days * DAY_S;
        station.publish_until("wrong totals", |station| {
            read_totals(station)[1].iter().any(|[start_s, _]| *start_s > from_s)
        });
        station.cloud.ctl.await_finding("ahead of its parent's");

        clock.set_ahead(0);
        if days == 2 {
            station.gateway.restart();
        }
        await_current_totals(&mut station);
    }

    let job = station.cloud.ctl.job("pumps").expect("a job");
    assert!(job["losses"].to_string().contains("clock was set back"), "{job}");
    assert!(!station.cloud.ctl.efctl(&["why"]).stdout.contains("its parent's"));
}

/// A process with TLS and a clock of its own.
struct Machine {
    process: ServeProcess,
    admin: EfctlClient,
    clock: SettableClock,
}

impl Machine {
    fn start(directory: &Path, flags: &[&str]) -> Machine {
        let mut process = ServeProcess::start(directory, &[flags, &["--tls"]].concat());
        let clock = SettableClock::install(&mut process);
        Machine { process, admin: EfctlClient::owner(directory, &directory.join("data")), clock }
    }

    fn invite(&self, site: &str) -> String {
        self.admin.efctl(&["token", "create", "--role", "site", "--site", site]).success().stdout.trim().into()
    }

    fn start_child(&self, directory: &Path, tier: &str, site: &str) -> Machine {
        let parent = format!("https://{}", self.process.address);
        let child = Machine::start(
            directory,
            &["--tier", tier, "--site", site, "--parent", &parent, "--join", &self.invite(site)],
        );
        self.await_child(&child);
        child
    }

    #[track_caller]
    fn await_child(&self, child: &Machine) {
        let is_connected = || self.admin.efctl(&["get", "sites"]).stdout.contains("CONNECTED");
        assert!(wait::until(PATIENCE, is_connected), "{}{}", self.process.tail(), child.process.tail());
    }

    fn reboot(&mut self, ahead_s: i64) {
        self.process.kill();
        self.clock.set_ahead(ahead_s);
        self.process.restart();
    }
}

#[test]
fn region_that_boots_in_1970_accepts_its_gateways() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cloud = Machine::start(&work.path().join("cloud"), &[]);
    let mut region = cloud.start_child(&work.path().join("north"), "regional", "north");
    let mut gateway = region.start_child(&work.path().join("g"), "gateway", "north/g");

    // The region was switched off for these days, so only the cloud can tell it the time.
    region.process.kill();
    cloud.reboot(100 * DAY_S);
    gateway.reboot(100 * DAY_S);
    region.reboot(60 - now_s());
    region.await_child(&gateway);
    cloud.admin.await_finding("behind its parent's");

    cloud.process.kill();
    region.reboot(60 - now_s());
    region.await_child(&gateway);
}

#[test]
fn site_that_was_away_beyond_the_grace_period_is_readmitted_from_the_cloud() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut cloud = Machine::start(&work.path().join("cloud"), &[]);
    let mut gateway = cloud.start_child(&work.path().join("g"), "gateway", "g");

    gateway.process.kill();
    cloud.reboot(560 * DAY_S);
    gateway.reboot(560 * DAY_S);
    assert!(
        wait::until(PATIENCE, || gateway.process.tail().contains("The limit is 180 days")),
        "{}",
        gateway.process.tail()
    );

    cloud.admin.await_finding("efctl token create --role site --site g");
    cloud.invite("g");
    cloud.await_child(&gateway);
}
