//! No SQL and no request body ends `efctl serve` or makes it fail internally, and what it rejects, it rejects cheaply.
//!
//! The cost is measured in CPU time and peak memory of the process. `EDGEFLOW_FUZZ_ROUNDS` asks for a longer run, whose
//! seed is random unless `EDGEFLOW_SEED` is set.

pub mod sql;

use ef_tests::process::{TestProcess, binary};
use ef_tests::seed::seed;
use ef_tests::shared::say;
use ef_tests::wait::PATIENCE;
use ef_tests::web::{TestHttpResponse, ask};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::process::Command;

const ROUNDS_SHORT: usize = 40;
/// The CPU time that a rejection may take. With debug assertions, the binaries are not optimized.
const CPU_MS_MAX: u64 = if cfg!(debug_assertions) { 3_000 } else { 1_000 };
const PEAK_BYTES_MAX: u64 = 500_000_000;

pub fn rounds() -> (usize, SmallRng) {
    match std::env::var("EDGEFLOW_FUZZ_ROUNDS") {
        Ok(text) => (text.parse().expect("EDGEFLOW_FUZZ_ROUNDS is a number"), SmallRng::seed_from_u64(seed())),
        Err(_) => (ROUNDS_SHORT, SmallRng::seed_from_u64(1)),
    }
}

/// A running `efctl serve`, and what went wrong with the requests to it.
pub struct Service {
    process: TestProcess,
    http: String,
    pub faults: Vec<String>,
    /// The number of requests, of rejected ones, and the CPU time of the most expensive rejection.
    requests: usize,
    rejected: usize,
    slowest_ms: u64,
    /// The start of the request with the most expensive rejection.
    slowest: String,
    _work: tempfile::TempDir,
}

impl Service {
    pub fn start() -> Service {
        let work = tempfile::tempdir().expect("a temporary directory");
        let mut command = Command::new(binary("efctl"));
        command.args(["serve", "--data-dir", "data", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"]);
        command.current_dir(work.path());
        let mut process = TestProcess::start("serve", command, work.path()).unwrap_or_else(|e| panic!("{e:#}"));
        let http = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"))["http"].clone();
        Service {
            process,
            http,
            faults: vec![],
            requests: 0,
            rejected: 0,
            slowest_ms: 0,
            slowest: String::new(),
            _work: work,
        }
    }

    fn kernel_file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.process.pid())).expect("the service runs")
    }

    /// The CPU time in user mode, which the kernel counts in hundredths of a second.
    fn cpu_ms(&self) -> u64 {
        let stat = self.kernel_file("stat");
        let ticks = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(11)?.parse::<u64>().ok());
        10 * ticks.expect("the field utime")
    }

    fn peak_bytes(&self) -> u64 {
        let status = self.kernel_file("status");
        let peak =
            status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
        1024 * peak.unwrap_or(0u64)
    }

    /// Posts a body, and checks the response and its cost. `shown` describes the body in failures.
    pub fn post(&mut self, path: &str, body: &str, shown: &str) -> TestHttpResponse {
        let shown = format!("{path}, {} bytes: {}", body.len(), shown.chars().take(400).collect::<String>());
        let before = self.cpu_ms();
        let response = ask(
            &self.http,
            "POST",
            &format!("/api/v1{path}"),
            &[("x-edgeflow", "1"), ("content-type", "application/json")],
            body,
        );
        let response =
            response.unwrap_or_else(|e| panic!("{e:#} for {shown}\n{:#?}\n{}", self.faults, self.process.tail(5)));
        let (cpu_ms, peak) = (self.cpu_ms() - before, self.peak_bytes());
        assert!(peak < PEAK_BYTES_MAX, "{peak} bytes after {shown}\n{:#?}", self.faults);
        self.requests += 1;
        if response.status >= 400 {
            self.rejected += 1;
            if cpu_ms > self.slowest_ms {
                (self.slowest_ms, self.slowest) = (cpu_ms, format!("{shown:.120}"));
            }
        }
        if response.status == 500 || (response.status >= 400 && cpu_ms > CPU_MS_MAX) {
            let answer: String = response.body.chars().take(200).collect();
            self.faults.push(format!("{} after {cpu_ms} ms for {shown}\n  {answer}", response.status));
        }
        response
    }

    pub fn explain(&mut self, tables: &str, query: &str) -> u16 {
        self.post("/explain", &json!({"sql": format!("{tables}{query};")}).to_string(), query).status
    }

    pub fn finish(mut self) {
        let Service { requests, rejected, slowest_ms, .. } = self;
        let peak = self.peak_bytes() / 1_000_000;
        say(&format!(
            "fuzzing: {requests} requests, {rejected} rejected in at most {slowest_ms} ms of CPU time, peak {peak} MB; \
             the slowest: {}",
            self.slowest
        ));
        assert_eq!(self.explain(sql::TABLES, "SELECT a FROM t"), 200);
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
        assert!(!self.process.said().contains("panicked"), "{}", self.process.tail(30));
    }
}

#[test]
fn mutated_sql_is_planned_or_rejected() {
    // The planner's sample of every operator, without the tables that need a server or a model file.
    let (declared, samples) = include_str!("../../../coordinator/planner/src/lower/testdata/ids.txt")
        .split_once("\n\n")
        .expect("tables, then queries");
    let is_local = |line: &&str| !line.contains("redis") && !line.contains("CREATE MODEL");
    let tables: String = declared.lines().filter(is_local).map(|line| format!("{line}\n")).collect();
    let query = |sample: &str| Some(sample.split_once(";\n  ")?.0.to_string());
    let queries: Vec<String> = samples.split("\n\n").filter_map(query).collect();
    let call = |line: &str| Some(format!("SELECT {} FROM t", serde_json::from_str::<Value>(line).ok()?[0].as_str()?));
    let calls: Vec<String> = include_str!("../../data/flink/expressions.ndjson").lines().filter_map(call).collect();
    let typed = include_str!("../../data/flink/table.sql").replace("${input}", "t");
    let mut service = Service::start();
    let (rounds, mut rng) = rounds();
    for _ in 0..5 * rounds {
        for (tables, valid) in [(&tables, &queries), (&typed, &calls)] {
            let [query, other] = [(); 2].map(|()| valid.choose(&mut rng).expect("not empty"));
            service.explain(tables, &sql::mutated(&mut rng, query, other));
        }
    }
    assert!(service.requests - service.rejected > rounds / 2, "some mutations must reach the last phase");
    service.finish();
}

const JOB: &str = "CREATE TABLE n (a INT) WITH ('connector' = 'datagen', 'rows-per-second' = '1');
    CREATE TABLE o (a INT) WITH ('connector' = 'blackhole'); INSERT INTO o SELECT a FROM n;";

/// A JSON value at the edge of some type. Its strings are only relative paths, so the service stays in its own directory.
fn odd_value(rng: &mut SmallRng) -> String {
    let plain = [
        "null",
        "true",
        "0",
        "-1",
        "1.5",
        "1e999",
        "32768",
        "4294967295",
        "18446744073709551616",
        r#""""#,
        r#""\u0000""#,
        r#""\ud800""#,
        r#""é😀""#,
        r#""fuzzed""#,
        "[]",
        "{}",
        r#"{"": ""}"#,
        r#"{"m": "AAAA"}"#,
        r#"{"0000000000000000": 4294967295}"#,
    ];
    match rng.random_range(0..24) {
        0 => format!("\"{}\"", "é".repeat(300_000)),
        1 => format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)),
        2 => format!("{}1{}", r#"{"a":"#.repeat(50_000), "}".repeat(50_000)),
        3 => Value::Object((0..20_000).map(|i| (format!("k{i}"), json!("v"))).collect()).to_string(),
        _ => plain.choose(rng).expect("not empty").to_string(),
    }
}

#[test]
fn odd_request_bodies_are_answered() {
    let job = json!({"sql": JOB, "name": "fuzzed"});
    let submit = "sql name vars parallelism from_savepoint allow_non_restored_state dry_run models replace part";
    let routes = [
        ("/explain", job.clone(), "sql name vars parallelism format models"),
        ("/jobs", job.clone(), submit),
        ("/previews", json!({"sql": "SELECT 1;"}), submit),
        ("/jobs/fuzzed/rescale", json!({"parallelism": 1}), "job parallelism operators dry_run"),
        ("/jobs/fuzzed/savepoints", json!({"dry_run": true}), "job directory"),
        ("/jobs/fuzzed/stop", json!({"dry_run": true}), "job savepoint drain force"),
        ("/workers/none/cordon", json!({"cordoned": true}), "worker cordoned dry_run"),
        ("/workers/none/drain", json!({}), "worker dry_run"),
        (
            "/models/m/changes",
            json!({"action": "promote", "version": 1}),
            "model action version alias options reason dry_run",
        ),
    ];
    let mut service = Service::start();
    assert_eq!(service.post("/jobs", &job.to_string(), "the job").status, 200);
    let (rounds, mut rng) = rounds();
    for _ in 0..5 * rounds {
        let (path, valid, fields) = routes.choose(&mut rng).expect("not empty");
        let fields: Vec<&str> = fields.split(' ').chain(["unknown"]).collect();
        let count = rng.random_range(1..=2);
        let odd: Vec<&str> = fields.sample(&mut rng, count).copied().collect();
        let kept = valid.as_object().expect("an object").iter().filter(|(name, _)| !odd.contains(&name.as_str()));
        let mut members: Vec<String> = odd.iter().map(|name| format!("\"{name}\": {}", odd_value(&mut rng))).collect();
        members.extend(kept.map(|(name, value)| format!("\"{name}\": {value}")));
        let mut body = format!("{{{}}}", members.join(", "));
        if rng.random_range(0..10) == 0 {
            body = body.chars().take(rng.random_range(0..60)).collect();
        }
        service.post(path, &body, &body);
    }
    service.finish();
}
