//! Factories connected to a cloud with TLS and a login, set up as a new user would. Each has its own MQTT broker, to
//! which its simulated machines (presses) publish. Each site has joined with a token and configures the broker's
//! address itself, so all run the same SQL.

use super::ServeProcess;
use crate::ctl::EfctlClient;
use crate::disk::TmpfsDisk;
use crate::events::{BASE_MS, timestamp};
use crate::proxy::LinkProxy;
use crate::rows::directory;
use crate::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use crate::table::{JsonRow, objects};
use crate::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;
use tempfile::TempDir;

/// Readings per factory and second of event time.
const READINGS_PER_SECOND: u64 = 10;
const PRESSES: u64 = 3;
const WINDOW_S: u64 = 10;
/// A temperature above this raises an alarm.
const HOT: u64 = 90;
/// Seconds by which the watermark lags the newest reading.
const DELAY_S: u64 = 2;
/// The cloud's data and output directories: everything that a backup must contain.
const CLOUD: [&str; 3] = ["data", "totals", "pictures"];

/// The job's SQL. `settings`: extra `SET` lines. `options`: extra options of the table that all factories read.
/// `columns` and `values`: extra columns of the totals.
pub fn text(settings: &str, options: &str, columns: &str, values: &str) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '1 s';
         {settings}
         CREATE TABLE readings (press STRING, seq BIGINT, ts TIMESTAMP(3), temperature BIGINT, parts BIGINT, picture STRING,
           WATERMARK FOR ts AS ts - INTERVAL '{DELAY_S}' SECOND)
         WITH ('connector' = 'mqtt', 'url' = 'mqtt://${{site:broker}}', 'topic' = 'press/+/reading', 'format' = 'json',
           'mqtt.dedup.key' = 'seq', {options} 'tier' = 'gateway');
         CREATE TABLE alarms (press STRING, seq BIGINT, temperature BIGINT)
         WITH ('connector' = 'filesystem', 'path' = 'alarms', 'format' = 'json', 'tier' = 'gateway');
         CREATE TABLE totals (press STRING, window_start TIMESTAMP(3), n BIGINT, parts BIGINT, highest BIGINT{columns})
         WITH ('connector' = 'filesystem', 'path' = 'totals', 'format' = 'json');
         CREATE TABLE pictures (press STRING, seq BIGINT, picture STRING)
         WITH ('connector' = 'filesystem', 'path' = 'pictures', 'format' = 'json');
         INSERT INTO alarms SELECT press, seq, temperature FROM readings WHERE temperature > {HOT};
         INSERT INTO totals SELECT press, window_start, COUNT(*), SUM(parts), MAX(temperature){values}
           FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '{WINDOW_S}' SECOND))
           GROUP BY press, window_start, window_end;
         INSERT INTO pictures SELECT press, seq, picture FROM readings WHERE picture IS NOT NULL;"
    )
}

/// One reading of a simulated machine (a press). Its timestamp follows from `seq`, so readings are the same in every run.
struct PressReading {
    seq: u64,
    press: String,
    temperature: u64,
    parts: u64,
    has_picture: bool,
}

impl PressReading {
    fn new(factory: &str, seq: u64, has_picture: bool) -> PressReading {
        let drawn: u64 = SmallRng::seed_from_u64(seq).random_range(0..1000);
        let temperature = if drawn < 20 { HOT + 1 + drawn } else { drawn % HOT };
        PressReading { seq, press: format!("{factory}-{}", seq % PRESSES), temperature, parts: drawn % 7, has_picture }
    }

    fn window(&self) -> String {
        let second = self.seq / READINGS_PER_SECOND;
        timestamp(BASE_MS + 1000 * (second - second % WINDOW_S) as i64)
    }

    /// Encodes the reading as JSON with a random picture of `picture_bytes`, which compression cannot shrink on disk.
    fn json(&self, picture_bytes: usize) -> Vec<u8> {
        let ts = timestamp(BASE_MS + (1000 / READINGS_PER_SECOND * self.seq) as i64);
        let mut picture = vec![0; picture_bytes];
        SmallRng::seed_from_u64(self.seq).fill_bytes(&mut picture);
        // Use the characters `#` to `[`, which need no escaping in JSON.
        let picture: String = picture.iter().map(|byte| char::from(b'#' + byte % 57)).collect();
        let picture = if self.has_picture { format!(r#","picture":"{picture}""#) } else { String::new() };
        let PressReading { seq, press, temperature, parts, .. } = self;
        format!(r#"{{"press":"{press}","seq":{seq},"ts":"{ts}","temperature":{temperature},"parts":{parts}{picture}}}"#)
            .into_bytes()
    }
}

/// The aggregated readings of one simulated machine (a press) in one window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PressTotals {
    n: u64,
    parts: u64,
    highest: u64,
}

/// An edge site with its own MQTT broker, to which simulated machines publish readings.
pub struct SimulatedFactory {
    pub name: String,
    pub site: ServeProcess,
    /// The small disk that holds the site's data directory, if any. Declared after the process that uses it, so that it
    /// is dropped later.
    pub disk: Option<TmpfsDisk>,
    /// The proxy on the link to the cloud.
    pub link: LinkProxy,
    pub broker: MosquittoServer,
    /// Whether the factory's machines buffer their readings instead of publishing them, as during a broker outage.
    pub is_silent: bool,
    /// Whether the cloud emits window totals without this factory: its site is deleted, or has been offline for too long.
    pub is_gone: bool,
    /// Size of the random picture attached to each sensor reading; 0 for no pictures.
    pub picture_bytes: usize,
    /// The second of event time up to which the factory's machines have published their readings.
    published_s: u64,
    sent: Vec<PressReading>,
}

impl SimulatedFactory {
    /// Publishes all readings up to `until_s` to the broker.
    #[track_caller]
    fn publish_until(&mut self, until_s: u64) {
        let numbers = READINGS_PER_SECOND * self.published_s..READINGS_PER_SECOND * until_s;
        let readings: Vec<PressReading> =
            numbers.map(|seq| PressReading::new(&self.name, seq, self.picture_bytes > 0)).collect();
        let mut session = self.broker.session(&TestMqttLogin::new("presses")).expect("the broker answers");
        // Publish in chunks, so that the readings' pictures do not use too much of the test's memory.
        for readings in readings.chunks(100) {
            let payloads: Vec<Vec<u8>> = readings.iter().map(|reading| reading.json(self.picture_bytes)).collect();
            session.publish("press/all/reading", &payloads).expect("the broker takes them");
        }
        session.leave().expect("the broker hangs up");
        self.sent.extend(readings);
        self.published_s = until_s;
    }

    /// Number of readings in windows that are still open at the site. They are lost if the site is lost.
    pub fn open(&self) -> u64 {
        let open = first_open(self.published_s);
        self.sent.iter().filter(|reading| reading.window() >= open).count() as u64
    }

    /// Waits until the site has raised exactly one alarm for each reading that is too hot, and no others.
    #[track_caller]
    pub fn await_alarms(&self, what: &str) {
        let hot = self.sent.iter().filter(|reading| reading.temperature > HOT);
        let expected: Vec<u64> = hot.map(|reading| reading.seq).collect();
        let mut found = Vec::new();
        let came = wait::until(PATIENCE, || {
            let rows = objects(&directory(&self.site.ctl.directory().join("alarms")));
            found = rows.iter().map(|row| number(row, "seq")).collect();
            found.len() >= expected.len()
        });
        found.sort_unstable();
        assert!(came, "{what}: {} of {} alarms at `{}`\n{}", found.len(), expected.len(), self.name, self.site.tail());
        assert_eq!(found, expected, "{what}: alarms at `{}`", self.name);
    }
}

/// The first window that is still open after the readings up to this second.
fn first_open(published_s: u64) -> String {
    let watermark_s = published_s.saturating_sub(DELAY_S + 1);
    timestamp(BASE_MS + 1000 * (watermark_s - watermark_s % WINDOW_S) as i64)
}

/// A cloud with TLS and a login, and the simulated factories that are its edge sites.
pub struct FactoryFleet {
    pub cloud: ServeProcess,
    pub all: Vec<SimulatedFactory>,
    seed: u64,
    /// The join token for sites.
    token: String,
    /// The current event time, in seconds.
    now_s: u64,
    began: Instant,
    // The temporary directory is the last field, so that it is dropped after the processes that use it.
    work: TempDir,
}

impl FactoryFleet {
    /// Starts the cloud, without factories.
    #[track_caller]
    pub fn start(seed: u64) -> FactoryFleet {
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut cloud = ServeProcess::start(&work.path().join("cloud"), &["--tls"]);
        let owner = EfctlClient::owner(&work.path().join("owner"), &cloud.ctl.directory().join("data"));
        let create =
            |args: &[&str]| owner.efctl(&[&["token", "create"], args].concat()).success().stdout.trim().to_string();
        let token = create(&["--role", "site", "--site", "plant-*", "--tier", "gateway", "--uses", "20"]);
        cloud.ctl.coordinator = cloud.ctl.url().replace("http://", "https://");
        cloud.ctl.environment = vec![("EFCTL_TOKEN".into(), create(&["--role", "admin", "--name", "anna"]))];
        FactoryFleet { cloud, all: Vec::new(), seed, token, now_s: 0, began: Instant::now(), work }
    }

    /// Adds a factory. `disk` may mount a small disk for its data directory.
    #[track_caller]
    pub fn join(&mut self, name: &str, disk: impl FnOnce(&Path) -> Option<TmpfsDisk>) {
        let broker =
            MosquittoServer::start(MosquittoOptions { stores_at_end_only: true, ..MosquittoOptions::default() });
        let link = LinkProxy::start(self.cloud.address, self.seed.wrapping_add(self.all.len() as u64));
        let directory = self.work.path().join(name);
        let disk = disk(&directory.join("data"));
        let (parent, label) = (link.address().to_string(), format!("broker=127.0.0.1:{}", broker.port()));
        let flags = ["--parent", &parent, "--join", &self.token, "--site", name, "--label", &label];
        let site = ServeProcess::start(&directory, &flags);
        let (name, published_s) = (name.into(), self.now_s);
        let factory = SimulatedFactory {
            name,
            site,
            disk,
            link,
            broker,
            is_silent: false,
            is_gone: false,
            picture_bytes: 0,
            published_s,
            sent: Vec::new(),
        };
        self.all.push(factory);
    }

    /// Waits until the job runs and has subscribed at all sites: an MQTT broker retains no messages for an unknown client.
    #[track_caller]
    pub fn await_sites(&self, job: &str) {
        let all = self.all.len();
        self.cloud.ctl.wait_job(job, &format!("{all} sites"), PATIENCE, |row| {
            row["state"] == "RUNNING" && row["sites_running"] == all && row["sites"] == all
        });
        for factory in &self.all {
            let subscribed = || factory.broker.said().contains("Sending SUBACK");
            assert!(wait::until(PATIENCE, subscribed), "`{}` does not listen\n{}", factory.name, factory.site.tail());
        }
    }

    /// Advances event time by `seconds` and publishes the readings, including those that factories had buffered during an outage.
    #[track_caller]
    pub fn work(&mut self, seconds: u64) {
        self.now_s += seconds;
        self.all.iter_mut().filter(|factory| !factory.is_silent).for_each(|factory| factory.publish_until(self.now_s));
    }

    /// The totals that the cloud has emitted. Asserts that no window appears twice.
    #[track_caller]
    fn found(&self, what: &str) -> BTreeMap<(String, String), PressTotals> {
        let mut found = BTreeMap::new();
        for row in objects(&directory(&self.cloud.ctl.directory().join("totals"))) {
            let text = |name: &str| row[name].as_str().expect("a text").to_string();
            let total =
                PressTotals { n: number(&row, "n"), parts: number(&row, "parts"), highest: number(&row, "highest") };
            let before = found.insert((text("press"), text("window_start")), total);
            assert_eq!(before, None, "{what}: a window came twice: {row:?}");
        }
        found
    }

    /// The totals that the cloud must emit, by factory, press and window.
    fn expected(&self) -> BTreeMap<(&str, String, String), PressTotals> {
        let mut expected: BTreeMap<_, PressTotals> = BTreeMap::new();
        for factory in &self.all {
            for reading in &factory.sent {
                let key = (factory.name.as_str(), reading.press.clone(), reading.window());
                let total = expected.entry(key).or_default();
                (total.n, total.parts) = (total.n + 1, total.parts + reading.parts);
                total.highest = total.highest.max(reading.temperature);
            }
        }
        expected
    }

    /// Logs a progress line, to help diagnose a failed or slow test.
    pub fn say(&self, what: &str) {
        println!("{:6.1} s {what}", self.began.elapsed().as_secs_f64());
    }

    /// Waits until the cloud has a total for each window that has closed in all factories, except deleted or long-offline ones.
    #[track_caller]
    pub fn await_totals(&self, what: &str) {
        let there = self.all.iter().filter(|factory| !factory.is_gone);
        let open = there.clone().map(|factory| first_open(factory.published_s)).min().expect("not all are gone");
        let names: Vec<&str> = there.map(|factory| factory.name.as_str()).collect();
        let mut expected = self.expected();
        expected.retain(|(factory, _, window), _| names.contains(factory) && *window < open);
        let mut lacking = Vec::new();
        let came = wait::until(PATIENCE, || {
            let found = self.found(what);
            let lacks = |key: &&(&str, String, String)| !found.contains_key(&(key.1.clone(), key.2.clone()));
            lacking = expected.keys().filter(lacks).cloned().collect();
            lacking.is_empty()
        });
        let jobs = || self.cloud.ctl.efctl(&["get", "jobs"]).stdout;
        assert!(
            came,
            "{what}: {} totals are missing, such as {:?}\n{}{}",
            lacking.len(),
            lacking[0],
            jobs(),
            self.tails()
        );
        self.say(&format!("{what}: all totals are there"));
    }

    /// Number of readings that are in none of the cloud's window totals, for each factory that has any. Asserts that no
    /// total counts rows that were not sent.
    #[track_caller]
    pub fn missing(&self, what: &str) -> BTreeMap<String, u64> {
        let (mut found, mut missing) = (self.found(what), BTreeMap::new());
        for ((factory, press, window), expected) in self.expected() {
            let key = (press, window);
            let total = found.remove(&key).unwrap_or_default();
            match expected.n.checked_sub(total.n) {
                Some(0) => assert_eq!(total, expected, "{what}: {key:?}"),
                Some(lacking) => *missing.entry(factory.to_string()).or_default() += lacking,
                None => panic!("{what}: {key:?} has {} readings of {}", total.n, expected.n),
            }
        }
        assert!(found.is_empty(), "{what}: totals of what was not sent: {found:?}");
        missing
    }

    /// Waits until the cloud has stored each picture attached to a sensor reading exactly once.
    #[track_caller]
    pub fn await_pictures(&self, what: &str) {
        let sent = self.all.iter().flat_map(|factory| &factory.sent).filter(|reading| reading.has_picture);
        let mut expected: Vec<(String, u64)> = sent.map(|reading| (reading.press.clone(), reading.seq)).collect();
        let pictures = self.cloud.ctl.directory().join("pictures");
        let count = || directory(&pictures).lines().count();
        let came = wait::until(PATIENCE, || count() >= expected.len());
        assert!(came, "{what}: {} of {} pictures\n{}", count(), expected.len(), self.tails());
        let rows = objects(&directory(&pictures));
        let mut found: Vec<(String, u64)> =
            rows.iter().map(|row| (row["press"].as_str().expect("a text").into(), number(row, "seq"))).collect();
        found.sort_unstable();
        expected.sort_unstable();
        assert!(found == expected, "{what}: {} pictures, {} were sent", found.len(), expected.len());
    }

    /// Backs up the cloud as docs/operate/upgrade.md describes: stops it, copies its directories, and restarts it.
    #[track_caller]
    pub fn back_up(&mut self) -> PathBuf {
        self.cloud.kill();
        let backup = self.work.path().join("backup");
        CLOUD.iter().for_each(|part| put(&self.cloud.ctl.directory().join(part), &backup.join(part)));
        self.cloud.restart();
        backup
    }

    /// Simulates losing the cloud's disk and restoring it from `backup`.
    #[track_caller]
    pub fn restore(&mut self, backup: &Path) {
        self.cloud.kill();
        CLOUD.iter().for_each(|part| put(&backup.join(part), &self.cloud.ctl.directory().join(part)));
        self.cloud.restart();

        let owner = EfctlClient::owner(&self.work.path().join("owner"), &self.cloud.ctl.directory().join("data"));
        owner.efctl(&["token", "confirm"]).success();
    }

    pub fn tails(&self) -> String {
        let places = std::iter::once(&self.cloud).chain(self.all.iter().map(|factory| &factory.site));
        places.map(ServeProcess::tail).collect()
    }
}

impl Drop for FactoryFleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.tails());
        }
    }
}

#[track_caller]
fn number(row: &JsonRow, name: &str) -> u64 {
    row.get(name).and_then(Value::as_u64).unwrap_or_else(|| panic!("no number `{name}` in {row:?}"))
}

/// Replaces the contents of `to` with a copy of `from`.
#[track_caller]
pub fn put(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    if !from.exists() {
        return;
    }
    std::fs::create_dir_all(to.parent().expect("it is in a directory")).expect("the test's own directory is writable");
    let copied = Command::new("cp").arg("-a").args([from, to]).status().expect("cp runs");
    assert!(copied.success(), "{} cannot be copied to {}", from.display(), to.display());
}
