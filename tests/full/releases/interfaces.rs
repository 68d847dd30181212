//! What the last release's manual shows keeps working: every flag, option, route and metric that it lists still exists. The
//! lists are in `tests/data/compat`.

use ef_tests::cluster::{TestCluster, TestClusterOptions};
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::await_sites;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::process::{TestHost, binary};
use ef_tests::seed::seed;
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::{ask, page};
use ef_tests::{EfctlRun, onnx, program, shared};
use std::collections::{BTreeMap, BTreeSet};

fn read_list(name: &str) -> String {
    let text = shared::text(&ef_tests::data("compat/5-11afbfd2").join(name));
    assert!(text.lines().count() > 50, "{name} is too short to be the list");
    text
}

#[test]
fn released_flags_exist() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let sql = "CREATE TABLE t (n INT) WITH ('connector' = 'datagen', 'tier' = 'device'); SELECT n FROM t";
    let standalone = program::build(work, sql, &["--tier", "device"]);

    let flags = read_list("flags.txt");
    let mut helps = BTreeMap::new();
    let mut missing = Vec::new();
    for line in flags.lines() {
        let (command, flag) = line.rsplit_once(' ').expect("a command and a flag");
        let words: Vec<&str> = command.split(' ').collect();
        let file = if words[0] == "motor" { standalone.clone() } else { binary(words[0]) };
        let run = |flags: &[&str]| EfctlRun::file(&file, &TestHost::loopback(), work, &words[1..]).args(flags).done();

        let help = helps.entry(command).or_insert_with(|| run(&["--help"]).success().stdout);
        let is_shown = help.split(|c: char| !c.is_alphanumeric() && c != '-').any(|word| word == flag);
        if !is_shown {
            missing.push(line);
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

/// The name and the default of each option in the output of `efctl describe connector NAME`.
fn options(output: &str) -> BTreeSet<(&str, &str)> {
    let mut options = BTreeSet::new();
    for table in output.split("\n\n") {
        for row in table.lines().skip_while(|line| !line.starts_with("OPTION ")).skip(1) {
            let mut cells = row.split("   ").map(str::trim).filter(|cell| !cell.is_empty());
            options.extend(cells.next().zip(cells.next()));
        }
    }
    options
}

/// The defaults that were changed on purpose, each with an upgrade step: the connector, the option and its default today.
const CHANGED_DEFAULTS: [(&str, &str, &str); 7] = [
    ("mqtt", "qos", "-"),
    ("redis", "key.from-primary-key", "-"),
    ("redis", "sink.delivery-guarantee", "-"),
    ("postgres", "sink.delivery-guarantee", "exactly-once"),
    ("postgres", "scan.delay", "-"),
    ("jdbc", "sink.delivery-guarantee", "exactly-once"),
    ("jdbc", "scan.delay", "-"),
];

#[test]
fn released_connector_options_exist_with_their_defaults() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut compared = 0;
    for section in read_list("options.txt").split("$ efctl connectors ").skip(1) {
        let (name, released) = section.split_once('\n').expect("a name and its options");
        let output = EfctlRun::new(work.path(), &["describe", "connector", name]).done().success().stdout;
        let update = |(option, default)| {
            let change = CHANGED_DEFAULTS.iter().find(|change| (change.0, change.1) == (name, option));
            (option, change.map_or(default, |change| change.2))
        };
        let released: BTreeSet<(&str, &str)> = options(released).into_iter().map(update).collect();
        let current = options(&output);
        assert!(released.is_subset(&current), "{name} lacks {:?}", released.difference(&current));
        compared += released.len();
    }
    assert!(compared > 400, "only {compared} options were compared");
}

#[test]
fn released_routes_exist() {
    let fleet = TestFleet::start(seed(), &[]);
    let address = fleet.cloud.http();
    // A missing route and an unknown job both give 404, so return the body too: only a missing route has that of the
    // router's fallback.
    let response = |method: &str, path: &str| {
        let page = ask(&address, method, path, &[("content-type", "application/json")], "").expect("it answers");
        (page.status, page.body.replace(path, ""))
    };
    let mut missing = Vec::new();
    for line in read_list("routes.txt").lines() {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let path = path.replace(['{', '}'], "");
        let is_own =
            path.starts_with("/api/") || ["/", "/health", "/ready", "/leader", "/metrics"].contains(&path.as_str());
        for path in [Some(path.clone()), (!is_own).then(|| format!("/v1{path}"))].into_iter().flatten() {
            let found = response(method, &path);
            let unknown = format!("{}/a/b/c/d/e/f", path.trim_end_matches('/'));
            if found.0 == 405 || found == response(method, &unknown) {
                missing.push(format!("{method} {path}: {found:?}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

const GUARDED: &str = "
    SET 'execution.checkpointing.interval' = '200 ms';
    CREATE TABLE readings (heat DOUBLE) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
    CREATE MODEL failure INPUT (heat DOUBLE) OUTPUT (alerted BOOLEAN, version BIGINT METADATA) WITH ('provider' = 'registry');
    CREATE TABLE guards (version BIGINT, judged BIGINT, wrong BIGINT) WITH ('connector' = 'model-guard', 'model' = 'failure');
    INSERT INTO guards SELECT version, 1, IF(alerted, 1, 0) FROM ML_PREDICT(TABLE readings, MODEL failure, DESCRIPTOR(heat));";

#[test]
fn released_metrics_exist_with_their_types() {
    let fleet = TestFleet::start(seed(), &["plant-a"]);
    let job = fleet.cloud.ctl.submit("numbers", &crate::full::releases::upkeep::numbers("'tier' = 'gateway',"), &[]);
    await_sites(&fleet, &job, 1);
    fleet.cloud.ctl.wait_checkpoint(&job, 1);
    let scrape = |path| page(&fleet.cloud.http(), path).expect("it answers").body;

    // Metrics of ML models exist only while a job uses a model, and some are named after the model's quality checks (guards).
    let ctl = &fleet.cloud.ctl;
    std::fs::write(ctl.directory().join("m.onnx"), onnx::logistic(&[1.0], -75.0)).expect("writable");
    ctl.efctl(&["model", "register", "failure", "m.onnx"]).success();
    ctl.submit("scores", GUARDED, &[]);
    assert!(wait::until(PATIENCE, || scrape("/metrics").contains("edgeflow_model_bad_rows_total{")), "no guard counts");
    let mut scraped = scrape("/metrics") + &scrape("/metrics?names=flink");

    // Only a cluster with TLS has the metrics of certificates.
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions { tls: true, ..TestClusterOptions::patient(1) });
    let token = cluster.efctl(&["token", "create", "--role", "viewer", "--name", "scraper"]).success().stdout;
    let mut curl = std::process::Command::new("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*", "--oauth2-bearer", token.trim(), "--cacert"]);
    curl.arg(work.path().join("data-coordinator/roots.pem")).arg(format!("https://{}/metrics", cluster.http()));
    scraped += &String::from_utf8_lossy(&curl.output().expect("curl starts").stdout);

    // A worker has a page of its own, and only a cluster of several coordinators has the metrics of peers.
    drop(cluster);
    let work = tempfile::tempdir().expect("a temporary directory");
    let group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    let worker_http = format!("127.0.0.1:{}", ports::free(1)[0]);
    let _worker = group.start_worker("w1", &["--coordinator", &group.url(0), "--http", &worker_http]);
    for address in group.members.iter().map(|member| &member.http).chain([&worker_http]) {
        scraped += &wait::found(PATIENCE, || page(address, "/metrics").ok()).expect("it answers").body;
    }

    let current: BTreeSet<&str> = scraped.lines().filter_map(|line| line.strip_prefix("# TYPE ")).collect();
    let released = read_list("metrics.txt");
    let missing: Vec<&str> = released.lines().filter(|metric| !current.contains(metric)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}
