//! A chain of cold stores in four tiers, with TLS: a cloud that writes to PostgreSQL, the region `north`, three gateways
//! with an MQTT broker each, and two door sensors below the first gateway.

use super::ServeProcess;
use super::jobs::await_site;
use crate::ctl::EfctlClient;
use crate::disk::TmpfsDisk;
use crate::events::{BASE_MS, timestamp};
use crate::prerequisite::Prerequisite;
use crate::process::TestProcess;
use crate::program;
use crate::proxy::LinkProxy;
use crate::rows::directory;
use crate::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use crate::servers::postgres::PostgresDatabase;
use crate::table::objects;
use crate::wait::{self, PATIENCE};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

pub const JOB: &str = "stores";
const WINDOW_S: u64 = 10;
const DELAY_S: u64 = 2;
const DISK_MEGABYTES: u32 = 40;

/// The temperature that a store reads in a second. 9 raises an alarm.
fn celsius(second: u64) -> u64 {
    second * 7 % 10
}

/// The job. `highest` is the expression for a column of the totals.
fn sql(postgres: &PostgresDatabase, link: &LinkProxy, highest: &str) -> String {
    let url = PostgresDatabase { port: link.address().port(), ..postgres.clone() }.url();
    let table = |name: &str, columns: &str| {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'postgres', 'url' = '{url}', 'username' = 'postgres',
               'table-name' = '{name}', 'sink.delivery-guarantee' = 'exactly-once');"
        )
    };
    let windows = format!("TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '{WINDOW_S}' SECOND))");
    let second = format!("TIMESTAMPDIFF(SECOND, TIMESTAMP '{}', window_start)", timestamp(BASE_MS));
    [
        table("totals", "s INT, n BIGINT, celsius BIGINT, highest BIGINT"),
        table("rooms", "room STRING, s INT, started TIMESTAMP(3), n BIGINT, kwh DOUBLE, mean DOUBLE"),
        table("openings", "door STRING, seq BIGINT"),
        table("drafts", "door STRING, started TIMESTAMP(3), n BIGINT, mean DOUBLE"),
        format!(
            "SET 'execution.checkpointing.interval' = '500 ms';
             CREATE TABLE readings (room STRING, ts TIMESTAMP(3), celsius BIGINT, kwh DOUBLE,
               WATERMARK FOR ts AS ts - INTERVAL '{DELAY_S}' SECOND)
             WITH ('connector' = 'mqtt', 'url' = 'mqtt://${{site:broker}}', 'topic' = 'readings', 'format' = 'json',
               'tier' = 'gateway', 'site.key' = 'room');
             CREATE TABLE doors (door STRING, seq BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
             WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'csv', 'source.monitor-interval' = '100 ms',
               'tier' = 'device', 'site.key' = 'door');
             CREATE TABLE alarms (kwh DOUBLE) WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway');
             CREATE TABLE regional (s INT, n BIGINT, celsius BIGINT, lowest BIGINT)
             WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json', 'tier' = 'regional');
             INSERT INTO alarms SELECT kwh FROM readings WHERE celsius > 8;
             INSERT INTO openings SELECT door, seq FROM doors;
             INSERT INTO drafts SELECT door, window_start, COUNT(*), TIME_WEIGHTED_AVG(CAST(seq AS DOUBLE), ts)
               FROM TABLE(TUMBLE(TABLE doors, DESCRIPTOR(ts), INTERVAL '20' SECOND)) GROUP BY door, window_start, window_end;
             INSERT INTO rooms SELECT room, {second}, window_start, COUNT(*), COUNTER_INCREASE(kwh, ts), TIME_WEIGHTED_AVG(CAST(celsius AS DOUBLE), ts)
               FROM {windows} GROUP BY room, window_start, window_end;
             INSERT INTO regional SELECT {second}, COUNT(*), SUM(celsius), MIN(celsius) FROM {windows} GROUP BY window_start, window_end;
             INSERT INTO totals SELECT {second}, COUNT(*), SUM(celsius), {highest} FROM {windows} GROUP BY window_start, window_end;"
        ),
    ]
    .join("\n")
}

/// A site, and the link to its parent.
pub struct LinkedSite {
    pub name: String,
    pub place: ServeProcess,
    pub link: LinkProxy,
}

impl LinkedSite {
    pub fn data(&self) -> PathBuf {
        self.place.ctl.directory().join("data")
    }

    /// Restarts the site with a new token from its parent.
    pub fn rejoin(&mut self, parent: &ServeProcess, tier: &str) {
        let at = self.place.flags.iter().position(|flag| flag == "--join").expect("it has joined");
        self.place.flags[at + 1] = token(parent, tier);
        self.place.restart();
    }
}

/// A gateway with its broker. It reads one sensor, once per second of event time.
pub struct ColdStore {
    pub site: LinkedSite,
    pub broker: MosquittoServer,
    /// The seconds whose readings may be missing from the results, because an event has declared them lost.
    pub may_lack: BTreeSet<u64>,
}

/// A standalone binary that reads the openings of a door from files.
pub struct DoorSensor {
    pub name: String,
    /// Whether the times of its next rows count from 1970.
    pub is_in_1970: bool,
    directory: PathBuf,
    binary: PathBuf,
    flags: Vec<String>,
    process: Option<TestProcess>,
}

impl DoorSensor {
    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn restart(&mut self) {
        self.kill();
        let mut command = Command::new(&self.binary);
        command.args(&self.flags).current_dir(&self.directory);
        self.process = Some(TestProcess::start("door", command, &self.directory).unwrap_or_else(|e| panic!("{e:#}")));
    }

    fn open(&self, second: u64) {
        let ts = match self.is_in_1970 {
            true => format!("1970-01-01 00:{:02}:{:02}", second / 60, second % 60),
            false => timestamp(BASE_MS + 1000 * second as i64),
        };
        let hidden = self.directory.join("next");
        std::fs::write(&hidden, format!("{},{second},{ts}\n", self.name)).expect("writable");
        std::fs::rename(hidden, self.directory.join(format!("in/{second:06}.csv"))).expect("writable");
    }
}

pub struct ColdStoreChain {
    pub cloud: ServeProcess,
    pub north: LinkedSite,
    pub stores: Vec<ColdStore>,
    pub doors: Vec<DoorSensor>,
    pub postgres: PostgresDatabase,
    /// The link from the cloud to PostgreSQL.
    pub postgres_link: LinkProxy,
    /// The small disk of the first gateway.
    pub disk: TmpfsDisk,
    /// The readings before this second of event time have been published.
    pub now_s: u64,
    // The temporary directory is the last field, so that it is dropped after the processes that use it.
    pub work: TempDir,
}

fn token(parent: &ServeProcess, tier: &str) -> String {
    parent
        .ctl
        .efctl(&["token", "create", "--role", "site", "--tier", tier, "--takeover"])
        .success()
        .stdout
        .trim()
        .into()
}

fn serve(directory: &Path, flags: &[&str]) -> ServeProcess {
    let mut place = ServeProcess::start(directory, &[&["--tls"], flags].concat());
    place.ctl = EfctlClient::owner(directory, &directory.join("data"));
    place
}

fn join(work: &Path, parent: &ServeProcess, (tier, name): (&str, &str), flags: &[&str]) -> LinkedSite {
    let (link, token) = (LinkProxy::start(parent.address, 0), token(parent, tier));
    let own = ["--parent", &link.address().to_string(), "--join", &token, "--site", name];
    let place = serve(&work.join(name.replace('/', "-")), &[&own, flags].concat());
    LinkedSite { name: name.into(), place, link }
}

impl ColdStoreChain {
    /// Starts all processes and the job.
    pub fn start() -> ColdStoreChain {
        let (postgres, work) =
            (PostgresDatabase::create("cold_stores"), tempfile::tempdir().expect("a temporary directory"));
        postgres.ask(
            "CREATE TABLE totals (s int, n bigint, celsius bigint, highest bigint); CREATE TABLE openings (door text, seq bigint);
             CREATE TABLE rooms (room text, s int, started timestamp, n bigint, kwh double precision, mean double precision);
             CREATE TABLE drafts (door text, started timestamp, n bigint, mean double precision)",
        );
        let postgres_link = LinkProxy::start(SocketAddr::from((Ipv4Addr::LOCALHOST, postgres.port)), 0);
        let disk = TmpfsDisk::new(&work.path().join("north-bergen/data"), DISK_MEGABYTES);
        let disk = disk.required();
        let cloud = serve(&work.path().join("cloud"), &[]);
        let north = join(work.path(), &cloud, ("regional", "north"), &[]);
        let mut stores = Vec::new();
        for name in ["north/bergen", "north/moss", "north/oslo"] {
            let broker = MosquittoServer::start(MosquittoOptions::default());
            let label = format!("broker=127.0.0.1:{}", broker.port());
            let site = join(work.path(), &north.place, ("gateway", name), &["--label", &label]);
            stores.push(ColdStore { site, broker, may_lack: BTreeSet::new() });
        }
        let sql = sql(&postgres, &postgres_link, "CAST(NULL AS BIGINT)");
        let (binary, bergen) = (program::build(work.path(), &sql, &["--tier", "device"]), &stores[0].site.place);
        let door = |name: &str| {
            let (directory, site) = (work.path().join(name), format!("north/bergen/{name}"));
            std::fs::create_dir_all(directory.join("in")).expect("writable");
            let (parent, token) = (bergen.address.to_string(), token(bergen, "device"));
            let flags = ["--state-dir", "data", "--parent", &parent, "--site", &site, "--join", &token];
            let (flags, binary) = (flags.map(String::from).to_vec(), binary.clone());
            let mut door = DoorSensor { name: site, is_in_1970: false, directory, binary, flags, process: None };
            door.restart();
            await_site(&cloud, &door.name, "its connection", |site| site["state"] == "CONNECTED");
            door
        };
        let doors = vec![door("front"), door("back")];
        await_site(&cloud, "north/oslo", "its connection", |site| site["state"] == "CONNECTED");
        cloud.ctl.submit(JOB, &sql, &[]);
        let chain = ColdStoreChain { cloud, north, stores, doors, postgres, postgres_link, disk, now_s: 0, work };
        chain.await_all_running();
        // A broker keeps no messages for a client that has not subscribed yet.
        let have_subscribed = || chain.stores.iter().all(|store| store.broker.said().contains("Sending SUBACK"));
        assert!(wait::until(PATIENCE, have_subscribed));
        chain
    }

    /// Replaces the job with a revision whose totals have the highest temperature.
    #[track_caller]
    pub fn add_aggregate(&self) {
        let file = self.cloud.ctl.write_sql("next", &sql(&self.postgres, &self.postgres_link, "MAX(celsius)"));
        self.cloud.ctl.efctl(&["submit", &file, "--replace", JOB, "--allow-non-restored-state"]).success();
    }

    #[track_caller]
    pub fn await_all_running(&self) {
        self.cloud.ctl.wait_job(JOB, "six sites", PATIENCE, |row| row["sites"] == 6 && row["sites_running"] == 6);
    }

    /// Publishes the next 20 seconds of readings, and opens each door once. Returns these seconds.
    pub fn work(&mut self) -> Range<u64> {
        let seconds = self.now_s..self.now_s + 20;
        for ColdStore { site, broker, .. } in &self.stores {
            let reading = |second: u64| {
                let ts = timestamp(BASE_MS + 1000 * second as i64);
                serde_json::json!({ "room": site.name, "ts": ts, "celsius": celsius(second), "kwh": second })
                    .to_string()
                    .into_bytes()
            };
            let mut session = broker.session(&TestMqttLogin::new("sensors")).expect("the broker answers");
            session
                .publish("readings", &seconds.clone().map(reading).collect::<Vec<_>>())
                .expect("the broker takes them");
            session.leave().expect("the broker hangs up");
        }
        self.doors.iter().for_each(|door| door.open(self.now_s));
        self.now_s = seconds.end;
        seconds
    }

    /// The first second of each window that has closed at all stores.
    pub fn closed_windows(&self) -> Vec<u64> {
        (0..(self.now_s - DELAY_S - 1) / WINDOW_S).map(|window| window * WINDOW_S).collect()
    }

    /// Checks totals of the form `[second, readings, sum of temperatures]`: one for each closed window.
    #[track_caller]
    fn check_totals(&self, what: &str, totals: &dyn Fn() -> Vec<Vec<u64>>) {
        let windows = self.closed_windows();
        let came = wait::until(PATIENCE, || totals().len() >= windows.len());
        let mut found = totals();
        found.sort();
        assert!(
            came && found.iter().map(|total| &total[0]).eq(&windows),
            "{what}: {found:?}\n{}",
            self.cloud.ctl.efctl(&["why"]).stdout
        );
        for total in found {
            let readings =
                self.stores.iter().flat_map(|store| (total[0]..total[0] + WINDOW_S).map(move |second| (store, second)));
            let sum = |all: bool| {
                let counted = readings.clone().filter(|(store, second)| all || !store.may_lack.contains(second));
                counted.fold([0, 0], |[n, sum], (_, second)| [n + 1, sum + celsius(second)])
            };
            let (least, most) = (sum(false), sum(true));
            assert!(
                (0..2).all(|at| (least[at]..=most[at]).contains(&total[at + 1])),
                "{what}: {total:?}, not {least:?} to {most:?}"
            );
        }
    }

    #[track_caller]
    pub fn check_region(&self, what: &str) {
        let rows = || objects(&directory(&self.north.place.ctl.directory().join("totals")));
        let numbers = |row: &crate::table::JsonRow| {
            ["s", "n", "celsius"].map(|name| row[name].as_u64().expect("a number")).to_vec()
        };
        self.check_totals(what, &|| rows().iter().map(numbers).collect());
    }

    /// Checks the three tables in PostgreSQL against the readings that were published.
    #[track_caller]
    pub fn check_cloud(&self, what: &str) {
        let ask = |sql: &str| -> Vec<Vec<u64>> {
            let numbers = |line: &str| line.split('|').map(|number| number.parse().expect("a number")).collect();
            self.postgres.ask(sql).lines().map(numbers).collect()
        };
        self.check_totals(what, &|| ask("SELECT s, n, celsius FROM totals"));
        let openings = || ask("SELECT COUNT(*), COUNT(DISTINCT (door, seq)) FROM openings").concat();
        let opened = self.doors.len() as u64 * self.now_s / 20;
        wait::until(PATIENCE, || openings()[1] >= opened);
        assert_eq!(openings(), [opened; 2], "{what}: the openings of doors");
        for store in &self.stores {
            let rooms = || ask(&format!("SELECT s, n FROM rooms WHERE room = '{}'", store.site.name));
            let is_whole = |start: &u64| store.may_lack.range(*start..start + WINDOW_S).next().is_none();
            // A time-series function emits a window only after a later one has a reading.
            let due: Vec<u64> = self.closed_windows().into_iter().rev().skip(1).filter(is_whole).collect();
            let has_all = || due.iter().all(|start| rooms().contains(&vec![*start, WINDOW_S]));
            assert!(wait::until(PATIENCE, has_all), "{what}: {}: {:?}", store.site.name, rooms());
            let rooms = rooms();
            let by_window: BTreeMap<u64, u64> = rooms.iter().map(|room| (room[0], room[1])).collect();
            assert!(by_window.len() == rooms.len() && by_window.values().all(|n| *n <= WINDOW_S), "{what}: {rooms:?}");
        }
    }

    /// Checks that each store has raised each alarm once.
    #[track_caller]
    pub fn check_alarms(&self, what: &str) {
        let expected: Vec<u64> = (0..self.now_s).filter(|second| celsius(*second) > 8).collect();
        for store in &self.stores {
            let alarms = || objects(&directory(&store.site.place.ctl.directory().join("alarms")));
            wait::until(PATIENCE, || alarms().len() >= expected.len());
            let mut found: Vec<u64> =
                alarms().iter().map(|row| row["kwh"].as_f64().expect("a number") as u64).collect();
            found.sort_unstable();
            assert_eq!(found, expected, "{what}: the alarms of {}", store.site.name);
        }
    }
}

impl Drop for ColdStoreChain {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let sites = self.stores.iter().map(|store| &store.site).chain([&self.north]).map(|site| &site.place);
            sites.chain([&self.cloud]).for_each(|place| println!("{}", place.tail()));
            self.doors.iter().flat_map(|door| &door.process).for_each(|process| println!("{}", process.tail(20)));
        }
    }
}
