//! Job tests need no network, run WebAssembly, and give the rows that the real job gives through a broker.

use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::{EfctlRun, efctl, modules, repository};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

const SCENARIOS: usize = 20;

/// The value of the last message. Its arrival in the late table shows that the real job has handled all others.
const LAST_VALUE: i64 = 1_000_000;

const QUERIES: [&str; 5] = [
    "SELECT k, window_end AS ts, SUM(v) AS v FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '5' SECOND)
     GROUP BY k, window_start, window_end",
    "SELECT k, window_end AS ts, MAX(v) AS v
     FROM CUMULATE(TABLE t, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '4' SECOND)
     GROUP BY k, window_start, window_end",
    "SELECT k, window_end AS ts, SUM(v) AS v FROM SESSION(TABLE t PARTITION BY k, DESCRIPTOR(ts), INTERVAL '2' SECOND)
     GROUP BY k, window_start, window_end",
    "SELECT k, window_end AS ts, v FROM (
       SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY v DESC, k) AS place FROM (
         SELECT k, window_start, window_end, SUM(v) AS v FROM TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '3' SECOND)
         GROUP BY k, window_start, window_end))
     WHERE place = 1",
    "SELECT k, window_end AS ts, SUM(v) AS v FROM HOP(TABLE t, DESCRIPTOR(ts), INTERVAL '2' SECOND, INTERVAL '4' SECOND)
     GROUP BY k, window_start, window_end",
];

#[test]
fn examples_pass_without_a_network() {
    ef_tests::prerequisite::require_root();
    let work = tempfile::tempdir().expect("a temporary directory");
    let script = r#"cp -r --parents deploy/examples deploy/functions/c client/demo "$1"
        make -B -C "$1/deploy/examples/machine-protection" shaking.wasm
        unshare --net "$0" test "$1/deploy/examples""#;

    let mut shell = Command::new("sh");
    shell.args(["-ec", script]).arg(efctl()).arg(work.path()).current_dir(repository());
    let output = shell.output().expect("sh starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn webassembly_aggregate_keeps_its_state() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let module = modules::of_c(work.path());
    let sql = "CREATE FUNCTION spread AS 'functions.wasm';
        CREATE TABLE t (v DOUBLE) WITH ('connector' = 'datagen');
        SELECT spread(v) AS spread FROM t;";
    std::fs::write(module.with_file_name("spread.sql"), sql).expect("a writable directory");

    let steps = json!([
        {"send": {"table": "t", "rows": [{"v": 2}]}},
        "restart",
        {"send": {"table": "t", "rows": [{"v": 7}]}},
        {"expect": {"result": [{"spread": 5}]}},
    ]);
    assert_passes(work.path(), "c/spread.sql", &steps);
}

#[test]
fn generated_scenarios_give_the_rows_of_the_real_job() {
    let broker = MosquittoServer::start(MosquittoOptions::default());

    for seed in 0..SCENARIOS {
        let work = tempfile::tempdir().expect("a temporary directory");
        let topic = format!("scenario/{seed}/in");
        let sql = write_job(broker.port(), &topic, seed);
        std::fs::write(work.path().join("job.sql"), sql).expect("a writable directory");

        let messages = generate_messages(seed as u64);
        let expected = run_through_broker(&broker, work.path(), &topic, &messages);
        assert!(expected["late_rows"].as_u64() > Some(1), "seed {seed}: {expected}");

        let (earlier, later) = messages.split_at(10 + seed);
        let steps = json!([
            {"send": {"table": "t", "messages": earlier}},
            "restart",
            {"send": {"table": "t", "messages": later}},
            {"expect": expected},
        ]);
        assert_passes(work.path(), "job.sql", &steps);
    }
}

fn assert_passes(work: &Path, job: &str, steps: &Value) {
    let script = json!({"job": job, "tests": [{"name": "generated", "steps": steps}]});
    std::fs::write(work.join("job.test.yaml"), script.to_string()).expect("a writable directory");

    let run = EfctlRun::new(work, &["test", "job.test.yaml"]).done();
    assert_eq!(run.code, Some(0), "{}{}{script}", run.stdout, run.stderr);
}

fn write_job(port: u16, topic: &str, seed: usize) -> String {
    format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
        CREATE TABLE late (k INT, v BIGINT) WITH ('connector' = 'filesystem', 'path' = 'late', 'format' = 'json');
        CREATE TABLE t (k INT, v BIGINT, ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3),
          WATERMARK FOR ts AS ts - INTERVAL '{}' SECOND)
        WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{port}', 'topic' = '{topic}', 'format' = 'json',
          'late.table' = 'late');
        {};",
        seed % 3,
        QUERIES[seed % QUERIES.len()]
    )
}

/// Rows with distinct times, a quarter of which are delayed. The last row is late.
fn generate_messages(seed: u64) -> Vec<String> {
    let mut random = SmallRng::seed_from_u64(seed);
    let mut messages = Vec::new();

    for number in 1..=60 {
        let delay_seconds = if random.random_bool(0.25) { random.random_range(1..15) } else { 0 };
        let ms = 100_000 + 1_001 * number - 1_000 * delay_seconds;
        messages.push(json!({"k": random.random_range(0..3), "v": random.random_range(0..100), "ms": ms}));
    }
    messages.push(json!({"k": 0, "v": 0, "ms": 200_000}));
    messages.push(json!({"k": 0, "v": LAST_VALUE, "ms": 0}));
    messages.iter().map(Value::to_string).collect()
}

/// Runs the real job, and returns its results as an expectation.
fn run_through_broker(broker: &MosquittoServer, work: &Path, topic: &str, messages: &[String]) -> Value {
    let mut job = EfctlRun::new(work, &["run", "job.sql", "--state-dir", "state"]).start().expect("efctl starts");
    job.until(|| broker.said().contains(topic)).expect("the job subscribes");

    let payloads: Vec<Vec<u8>> = messages.iter().map(|message| message.clone().into_bytes()).collect();
    let mut session = broker.session(&TestMqttLogin::new("devices")).expect("a session");
    session.publish(topic, &payloads).expect("the broker accepts the messages");

    let late_table = work.join("late");
    job.until(|| late_table.exists() && ef_tests::rows::directory(&late_table).contains(&LAST_VALUE.to_string()))
        .expect("the last row is committed");
    assert!(!job.ended(), "{}", job.logged());
    job.signal(libc::SIGTERM);

    let result = parse_lines(&job.wait().expect("the job stops").stdout);
    let late = parse_lines(&ef_tests::rows::directory(&late_table));
    json!({"result": result, "late_rows": late.len(), "late": late})
}

fn parse_lines(text: &str) -> Vec<Value> {
    text.lines().map(|line| serde_json::from_str(line).expect("a row")).collect()
}
