//! The stable interface that users' scripts rely on: every flag, `SET` option, table option, exit code and JSON field
//! that the manual names, each used as a user does. A script that was written against this release keeps working.
//!
//! The rest is tested elsewhere:
//!
//! | what | where |
//! |---|---|
//! | `run`: `-D`, `-p`, `-q`, `-` for standard input; `explain -o`; `version`, `completion` | `command_line` |
//! | `run`: `--state-dir`, `--fresh`, `--from-savepoint`; exit code 130 | `checkpoints`, `resume` |
//! | exit codes 1 and 2 of `run` | `bad_input` |
//! | `--state-dir` with a URL, `SET 'state.store.…'` | `object_stores` |
//! | `SET 'state.backend'` | `resume`, `failover` |
//! | `SET 'execution.runtime-mode'`, `'table.local-time-zone'` | `history`, `event_time` |
//! | `late.table`, `error.table` | `late`, `bad_rows` |
//! | `--summary-json`: values of the fields | `command_line`, `late`, `bad_rows`, `event_time`, `http_sink`, `mqtt` |
//! | `submit --from-savepoint`, `--dry-run`; `rescale -p`; `stop --drain` | `failover`, `cluster` |
//! | `--dry-run` everywhere, names and ids, exit codes 2, 3 and 4 | `cluster` |
//! | `cordon`, `uncordon`, `drain`; `tier` and `site.selector`; `ef-worker --tier --site --label` | `cluster` |
//! | `--heartbeat-timeout`, another `--state` | `failover`, `coordinator/src/leader/core/tests` |
//! | `--insecure` | `harness/netns` |

mod commands;
mod options;

use ef_tests::EfctlRun;
use ef_tests::rows::directory;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::table::{json, objects};
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in\n{text}");
    }
}

/// Asserts that `object` has each of the whitespace-separated `fields`.
#[track_caller]
fn assert_fields(object: &Value, fields: &str) {
    let found = object.as_object().unwrap_or_else(|| panic!("no object: {object:#}"));
    let missing: Vec<&str> = fields.split_whitespace().filter(|field| !found.contains_key(*field)).collect();
    assert!(missing.is_empty(), "no {missing:?} in {object:#}");
}

#[test]
fn state_memory_flag_overrides_the_sql_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    // This job has tens of megabytes of state.
    let sql = |set: &str| {
        format!(
            "{set} CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
                 'fields.n.start' = '1', 'fields.n.end' = '300000');
             CREATE TABLE result (n BIGINT, c BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO result SELECT n, COUNT(*) FROM numbers GROUP BY n;"
        )
    };
    let little = "SET 'worker.memory' = '4 mb';";
    let on_disk = "SET 'state.backend' = 'rocksdb';";
    for (set, args, code) in [
        ("", ["--memory", "4mb"].as_slice(), 1),
        (little, &[], 1),
        (little, &["--memory", "1gb"], 0),
        (on_disk, &["--memory", "4mb"], 0),
    ] {
        let done = EfctlRun::sql(work.path(), &sql(set)).args(args).done();
        assert_eq!(done.code, Some(code), "{set} {args:?}: {}", done.stderr);
        if code == 1 {
            assert_has(&done.stderr, &["more than its share of worker.memory", "SET 'state.backend' = 'rocksdb'"]);
        }
    }
}

#[test]
fn secrets_are_in_a_directory_or_in_the_environment() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let service = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(200, "")));
    let sql = format!(
        "CREATE TABLE one (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
         CREATE TABLE hook (n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json',
             'headers.Authorization' = 'Bearer ${{secret:hook}}');
         INSERT INTO hook SELECT n FROM one;",
        service.url()
    );
    for (folder, secret) in [("given", "by-flag"), ("known", "by-folder")] {
        std::fs::create_dir(work.path().join(folder)).expect("writable");
        std::fs::write(work.path().join(folder).join("hook"), secret).expect("writable");
    }
    let run = || EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_HOOK", "by-variable");
    run().done().success();
    run().env("EDGEFLOW_SECRETS_DIR", "known").done().success();
    run().env("EDGEFLOW_SECRETS_DIR", "known").args(&["--secrets-dir", "given"]).done().success();
    let came = service.requests();
    let seen: Vec<&str> = came.iter().map(|request| request.header("authorization")).collect();
    assert_eq!(seen, ["Bearer by-variable", "Bearer by-folder", "Bearer by-flag"]);
}

#[test]
fn demo_counts_the_faults_that_it_found() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let demo = |args: &[&str]| EfctlRun::new(work.path(), &[&["demo"], args].concat()).done().success();
    let done = demo(&["--rows", "40000", "--rows-per-second", "0", "-p", "2"]);
    let last = done.stdout.lines().last().unwrap_or_default();
    let counts: Vec<u64> = last.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    assert!(last.contains("planted faults were found"), "{}", done.stdout);
    assert!(matches!(counts[..], [found, planted, ..] if found > 0 && found <= planted), "{last}");
    assert_has(&demo(&["--print-sql"]).stdout, &["CREATE TABLE", "ML_PREDICT"]);
    assert_has(&demo(&["--explain"]).stdout, &["Predict", "WindowAggregate"]);
}

type Options = [(&'static str, &'static str)];

/// The `SET` options, each with a non-default value.
const SET: &Options = &[
    ("execution.checkpointing.dir", "elsewhere"),
    ("execution.checkpointing.interval", "7 s"),
    ("execution.checkpointing.min-pause", "1 s"),
    ("execution.checkpointing.num-retained", "3"),
    ("execution.checkpointing.savepoint-dir", "saves"),
    ("execution.checkpointing.timeout", "1 min"),
    ("execution.checkpointing.tolerable-failed-checkpoints", "5"),
    ("execution.runtime-mode", "streaming"),
    ("exchange.compression", "zstd"),
    ("parallelism.default", "2"),
    ("pipeline.max-parallelism", "256"),
    ("pipeline.name", "named"),
    ("restart-strategy.fixed-delay.attempts", "4"),
    ("restart-strategy.fixed-delay.delay", "2 s"),
    ("restart-strategy.type", "fixed-delay"),
    ("state.backend", "rocksdb"),
    ("state.store.access-key", "env:KEY"),
    ("state.store.account", "me"),
    ("state.store.allow-http", "true"),
    ("state.store.endpoint", "http://127.0.0.1:9000"),
    ("state.store.region", "eu-north-1"),
    ("state.store.request-timeout", "30 s"),
    ("state.store.retry-timeout", "1 min"),
    ("state.store.secret-key", "file:key"),
    ("table.exec.async-lookup.buffer-capacity", "7"),
    ("table.exec.async-lookup.output-mode", "ORDERED"),
    ("table.exec.async-lookup.timeout", "1 s"),
    ("table.exec.sink.not-null-enforcer", "DROP"),
    ("table.exec.source.idle-timeout", "1 s"),
    ("table.exec.state.ttl", "1 d"),
    ("table.local-time-zone", "Europe/Oslo"),
    ("tier", "gateway"),
    ("worker.memory", "256 mb"),
];

/// Options of the restart strategy `exponential-delay`.
const EXPONENTIAL: &Options = &[
    ("restart-strategy.type", "exponential-delay"),
    ("restart-strategy.exponential-delay.attempts-before-reset-backoff", "5"),
    ("restart-strategy.exponential-delay.backoff-multiplier", "2.0"),
    ("restart-strategy.exponential-delay.initial-backoff", "2 s"),
    ("restart-strategy.exponential-delay.jitter-factor", "0.2"),
    ("restart-strategy.exponential-delay.max-backoff", "9 s"),
    ("restart-strategy.exponential-delay.reset-backoff-threshold", "2 h"),
];

#[test]
fn each_set_option_is_known_and_reaches_the_job() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let explain = |options: &Options| {
        let set: String = options.iter().map(|(key, value)| format!("SET '{key}' = '{value}';\n")).collect();
        let sql = format!("{set} CREATE TABLE one (n BIGINT) WITH ('connector' = 'datagen'); SELECT n FROM one;");
        std::fs::write(work.path().join("job.sql"), sql).expect("writable");
        EfctlRun::new(work.path(), &["explain", "job.sql", "--output", "json"]).done().success()
    };
    for options in [SET, EXPONENTIAL] {
        let done = explain(options);
        assert_eq!(done.stderr, "", "one of them has no effect");
        let plan: Value = serde_json::from_str(&done.stdout).expect("JSON");
        for (key, value) in options {
            assert_eq!(plan["config"][key], *value, "{key} in {:#}", plan["config"]);
        }
    }
    assert_has(&explain(&[("state.bakend", "rocksdb")]).stderr, &["state.bakend", "did you mean 'state.backend'"]);
}

#[test]
fn checkpoint_interval_follows_the_sql_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let completed = |set: &str| {
        let sql = format!(
            "{set} CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1000',
                 'rows-per-second' = '1000');
             CREATE TABLE result (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO result SELECT n FROM numbers;"
        );
        let args = ["--state-dir", "state", "--fresh", "--summary-json", "summary.json"];
        EfctlRun::sql(work.path(), &sql).args(&args).done().success();
        json(&work.path().join("summary.json"))["checkpoints"]["completed"].as_u64().expect("a number")
    };
    let often = "SET 'execution.checkpointing.interval' = '20 ms';";
    // The only checkpoint is the final one, taken when all rows have been read.
    assert_eq!(completed("SET 'execution.checkpointing.interval' = '0 s';"), 1);
    assert!(completed(often) > 2);
    assert_eq!(completed(&format!("{often} SET 'execution.checkpointing.min-pause' = '1 h';")), 2);
}

#[test]
fn checkpoint_that_takes_too_long_fails_the_job_unless_the_file_tolerates_it() {
    let refuses = Arc::new(AtomicBool::new(true));
    let asked = refuses.clone();
    let service = MockHttpServer::start(move |_, _| {
        let status = if asked.load(Ordering::Relaxed) { 503 } else { 200 };
        Some(MockHttpResponse::new(status, "").header("retry-after", "0"))
    });
    // A checkpoint waits until the HTTP service has accepted the preceding rows, so a slow service makes it time out.
    let sql = |tolerable: u32| {
        format!(
            "SET 'execution.checkpointing.interval' = '50 ms'; SET 'execution.checkpointing.timeout' = '200 ms';
             SET 'execution.checkpointing.tolerable-failed-checkpoints' = '{tolerable}';
             CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '100', 'rows-per-second' = '100');
             CREATE TABLE hook (n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.batch.max-rows' = '1');
             INSERT INTO hook SELECT n FROM numbers;",
            service.url()
        )
    };
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let done = EfctlRun::sql(work, &sql(0)).done();
    assert!(done.code == Some(1) && done.stderr.contains("checkpoint"), "{done:?}");
    let tolerant = EfctlRun::sql(work, &sql(1_000_000)).args(&["--summary-json", "summary.json"]);
    let mut running = tolerant.start().expect("efctl starts");
    let failed = || std::fs::read_to_string(work.join(".stderr")).is_ok_and(|text| text.contains("checkpoint failed"));
    running.until(failed).expect("a checkpoint fails");
    assert!(!running.ended(), "it goes on");
    refuses.store(false, Ordering::Relaxed);
    running.wait().expect("it ends").success();
    assert!(json(&work.join("summary.json"))["checkpoints"]["failed"].as_u64() >= Some(1));
}

#[test]
fn windows_of_sources_that_fall_silent_come_out_after_the_idle_timeout_of_the_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    std::fs::create_dir(work.join("in")).expect("writable");
    std::fs::write(work.join("in/a.ndjson"), "{\"ts\":\"2026-03-14 07:00:00\"}\n").expect("writable");
    let sql = "SET 'table.exec.source.idle-timeout' = '200 ms'; SET 'execution.checkpointing.interval' = '50 ms';
        CREATE TABLE silent (ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'filesystem', 'path' = 'in',
            'format' = 'json', 'source.monitor-interval' = '20 ms');
        CREATE TABLE result (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'json');
        INSERT INTO result SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE silent, DESCRIPTOR(ts), INTERVAL '1' SECOND))
        GROUP BY window_start, window_end;";
    let mut running = EfctlRun::sql(work, sql).start().expect("efctl starts");
    running.until(|| !directory(&work.join("out")).is_empty()).expect("a window comes");
    assert_eq!(directory(&work.join("out")), "{\"n\":1}\n");
    running.signal(libc::SIGINT);
    assert_eq!(running.wait().expect("it stops").code, Some(130));
}

/// Runs a lookup join of one row against `service`.
fn look_up(work: &Path, set: &str, service: &MockHttpServer, options: &str) -> ef_tests::FinishedRun {
    let sql = format!(
        "{set} CREATE TABLE one (n BIGINT, at AS PROCTIME()) WITH ('connector' = 'datagen', 'number-of-rows' = '1',
             'fields.n.kind' = 'sequence', 'fields.n.start' = '7', 'fields.n.end' = '7');
         CREATE TABLE room (n BIGINT, name STRING, PRIMARY KEY (n) NOT ENFORCED) WITH ('connector' = 'http',
             'url' = '{}/{{n}}', 'format' = 'json'{options});
         SELECT one.n, room.name FROM one LEFT JOIN room FOR SYSTEM_TIME AS OF one.at ON one.n = room.n;",
        service.url()
    );
    EfctlRun::sql(work, &sql).done()
}

#[test]
fn lookup_timeout_follows_the_sql_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let service = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(200, "{\"n\":7,\"name\":\"hall\"}")));
    let set = "SET 'table.exec.async-lookup.timeout' = '300 ms';";
    let found = look_up(work.path(), set, &service, "").success();
    assert_eq!(objects(&found.stdout), objects("{\"n\":7,\"name\":\"hall\"}"));
    // A service that is always unavailable: without the timeout option, a lookup would be retried for minutes.
    let unavailable = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(503, "").header("retry-after", "0")));
    let done = look_up(work.path(), set, &unavailable, ", 'lookup.max-retries' = '100000000'");
    assert!(done.code == Some(1) && done.stderr.contains("300 ms"), "{done:?}");
}

#[test]
fn summary_has_the_fields_that_scripts_read() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = "CREATE TABLE one (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1'); SELECT n FROM one;";
    EfctlRun::sql(work.path(), sql).args(&["--summary-json", "summary.json"]).done().success();
    let summary = json(&work.path().join("summary.json"));
    assert_fields(
        &summary,
        "job status error restored_epoch sources sinks late late_rows null_time_rows dropped_rows failed_rows failed_fields
         failed_field ahead_rows ahead_time tombstones connection_errors commit_failures duplicates lost_messages lost_bytes
         elapsed_seconds cpu_seconds peak_rss_bytes checkpoints",
    );
    assert_fields(&summary["sources"][0], "table rows bytes");
    assert_fields(&summary["sinks"][0], "table rows bytes");
    assert_fields(&summary["checkpoints"], "completed failed last_epoch last_duration_ms last_bytes");
}
