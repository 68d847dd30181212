//! Standalone binaries as devices of a fleet: they join a gateway with a token, keep running without it, and get new
//! versions from their parent or as files. Each row reaches the cloud once.

use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_rows, await_site, input, sorted};
use ef_tests::process::TestProcess;
use ef_tests::program;
use ef_tests::proxy::LinkProxy;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload::{WorkloadFeeder, WorkloadGenerator, WorkloadJob};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Command;

/// SQL in which a device computes the expression `value` for each row and sends the rows to the cloud. A table on the
/// device records which rows were read.
fn text(value: &str, more: &str) -> String {
    input(FOLLOW).replace("gateway", "device")
        + &format!(
            "CREATE TABLE seen (seq INT) WITH ('connector' = 'filesystem', 'path' = '${{seen}}', 'format' = 'json', 'tier' = 'device');
             CREATE TABLE kept (source STRING, `partition` INT, seq INT, `value` BIGINT{more})
               WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'csv');
             INSERT INTO seen SELECT seq FROM input;
             INSERT INTO kept SELECT source, `partition`, seq, {value} FROM input;"
        )
}

/// The value of the SQL variable that the test passes to each device's binary with `-D`.
const SEEN: &str = "it's seen";

struct Device {
    name: String,
    directory: PathBuf,
    link: LinkProxy,
    feeder: WorkloadFeeder,
    process: Option<TestProcess>,
    /// The rows that the cloud must receive from this device.
    expected: Vec<String>,
}

impl Device {
    /// Starts the device's process, killing the previous one if it is running.
    fn start(&mut self, program: &Path, args: &[&str]) {
        self.process = None;
        let mut command = Command::new(program);
        command.args(["--state-dir", "data", "-D", &format!("seen={SEEN}")]).args(args).current_dir(&self.directory);
        let mut process = TestProcess::start("pump", command, &self.directory).unwrap_or_else(|e| panic!("{e:#}"));
        process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        self.process = Some(process);
    }

    /// Feeds rows to the device and waits until its job has read them. `factor`: the multiplier that its SQL applies to `amount`.
    #[track_caller]
    fn feed(&mut self, factor: i64) {
        self.feeder.feed(1);
        let new = &self.feeder.fed[self.expected.len()..];
        self.expected.extend(
            new.iter().map(|row| format!("{},{},{},{}", row.source, row.partition, row.seq, row.amount * factor)),
        );
        await_rows(&self.name, &self.directory.join(SEEN), self.expected.len());
    }

    /// Waits until the device's job, as the gateway lists it, satisfies `is_it`.
    #[track_caller]
    fn await_job(&self, gateway: &EfctlClient, is_it: impl Fn(&Value) -> bool) {
        let mut last = None;
        let came = wait::until(PATIENCE, || {
            last = gateway.try_json(&["get", "sites", &self.name]);
            last.as_ref().is_some_and(|site| site["tier"] == "device" && is_it(&site["jobs"][0]))
        });
        assert!(came, "{}: it was last {last:#?}", self.name);
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if let Some(process) = self.process.as_ref().filter(|_| std::thread::panicking()) {
            println!("{}", process.tail(30));
        }
    }
}

#[test]
fn devices_lose_no_row_across_outages_kills_and_upgrades() {
    let seed = seed();
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let cloud = ServeProcess::start(&work.join("cloud"), &[]);
    let mut place =
        ServeProcess::start(&work.join("gateway"), &["--tls", "--site", "hall", "--parent", cloud.ctl.url()]);
    let gateway = EfctlClient::owner(&work.join("owner"), &work.join("gateway/data"));
    let token = ["token", "create", "--role", "site", "--site", "hall/*", "--tier", "device", "--uses", "3"];
    let token = gateway.efctl(&token).success().stdout;
    let first = program::build(work, &text("amount * 2", ""), &["--tier", "device"]);
    let alone = program::run(work, &[]).done();
    assert!(alone.code == Some(2) && alone.stderr.contains("--parent"), "{alone:?}");

    let mut devices = [1, 2, 3].map(|number| {
        let (name, directory) = (format!("hall/pump-{number}"), work.join(number.to_string()));
        std::fs::create_dir_all(directory.join("in")).expect("writable");
        let workload =
            WorkloadGenerator { source: format!("pump-{number}"), ..WorkloadGenerator::new(seed.wrapping_add(number)) };
        let (link, feeder) =
            (LinkProxy::start(place.address, seed), WorkloadFeeder::new(workload, &WorkloadJob::new(&directory)));
        let parent = link.address().to_string();
        let mut device = Device { name: name.clone(), directory, link, feeder, process: None, expected: Vec::new() };
        device.start(&first, &["--parent", &parent, "--join", token.trim(), "--site", &name]);
        device
    });
    await_site(&cloud, "hall", "its devices", |site| site["tiers"][0] == "device");
    let job = cloud.ctl.submit("pump", &text("amount * 2", ""), &["-D", "seen=nowhere"]);
    let runs = |revision: u32| move |job: &Value| job["state"] == "RUNNING" && job["revision"] == revision;
    devices.iter().for_each(|device| device.await_job(&gateway, runs(1)));
    devices.iter_mut().for_each(|device| device.feed(2));

    // Test case: a device starts and runs while its parent coordinator is unreachable, and keeps its SQL revision until
    // it reconnects.
    let [offline, swapped, killed] = &mut devices;
    offline.link.cut();
    offline.start(&first, &[]);
    offline.feed(2);
    let file = cloud.ctl.write_sql("new", &text("amount * 3", ""));
    cloud.ctl.efctl(&["submit", &file, "--replace", &job, "-D", "seen=nowhere"]).success();
    killed.start(&first, &[]);
    for device in [&mut *swapped, &mut *killed] {
        device.await_job(&gateway, runs(2));
        device.feed(3);
    }
    offline.feed(2);
    place.restart();
    offline.link.heal();
    offline.await_job(&gateway, runs(2));
    offline.feed(3);

    // Starting a new binary replaces the SQL on one device, but is refused if the cloud could not read the new SQL's rows.
    let says =
        |part: &'static str| move |job: &Value| job["reason"].as_str().is_some_and(|reason| reason.contains(part));
    let wider = program::build(work, &text("amount * 4, k", ", k STRING"), &["--tier", "device"]);
    swapped.start(&wider, &[]);
    swapped.await_job(&gateway, says("other columns or streams"));
    swapped.feed(3);
    let own = program::build(work, &text("amount * 5", ""), &["--tier", "device"]);
    swapped.start(&own, &[]);
    swapped.await_job(&gateway, |job| runs(2)(job) && says("the SQL of its binary")(job));
    swapped.feed(5);
    swapped.start(&own, &[]);
    swapped.feed(5);

    let file = cloud.ctl.write_sql("newest", &text("amount * 7", ""));
    cloud.ctl.efctl(&["submit", &file, "--replace", &job, "-D", "seen=nowhere"]).success();
    for device in &mut devices {
        device.await_job(&gateway, |job| runs(3)(job) && !says("binary")(job));
        device.feed(7);
    }
    let mut expected: Vec<String> = devices.iter().flat_map(|device| device.expected.clone()).collect();
    expected.sort();
    let kept = cloud.ctl.directory().join("kept");
    await_rows("all devices", &kept, expected.len());
    assert_same(&format!("EDGEFLOW_SEED={seed}"), &sorted(&kept), &expected);
    for device in &devices {
        assert_eq!(directory(&device.directory.join(SEEN)).lines().count(), device.expected.len(), "{}", device.name);
    }
}
