//! The cluster commands, each with every flag that the manual names, and their human-readable and JSON output.

use super::{assert_fields, assert_has};
use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::cluster_limit::ClusterPermit;
use ef_tests::ctl::EfctlClient;
use ef_tests::process::{TestHost, TestProcess, binary};
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::wait::{self, PATIENCE};
use ef_tests::web::page;
use ef_tests::workload_fixture::placement;
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// An unbounded job that counts numbers by their last digit.
const SUMS: &str = "
SET 'execution.checkpointing.interval' = '100 ms';
SET 'execution.checkpointing.num-retained' = '3';
SET 'execution.checkpointing.dir' = '${dir}/own';
SET 'execution.checkpointing.savepoint-dir' = '${dir}/saves';
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '${speed}');
CREATE TABLE sums (digit BIGINT, c BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO sums SELECT MOD(n, 10), COUNT(*) FROM numbers GROUP BY MOD(n, 10);";

const JOB: &str = "id name state reason parallelism submitted_at_ms since_ms ended_at_ms restarts last_checkpoint
    last_checkpoint_at_ms rows_in rows_out rows_in_per_second rows_out_per_second cause workers";
const OPERATOR: &str = "id name parallelism rows_in rows_out bytes late_rows dropped_rows error_rows watermark_ms
    memory_bytes workers";
const CHECKPOINT: &str = "epoch state cause triggered_at_ms duration_ms bytes new_bytes retained path reason";
const SAVEPOINT: &str = "id job job_name state path reason created_at_ms completed_at_ms bytes epoch";
const STATE: &str = "path job job_name epoch triggered_at_ms max_parallelism bytes files operators";
const WORKER: &str = "id state tier site labels slots slots_free memory_bytes resident_bytes cpu_millis tasks cordoned
    seen_at_ms data_address version rows_in_per_second";

/// Runs a command that must succeed, and returns its output.
#[track_caller]
fn said(ctl: &EfctlClient, args: &[&str]) -> String {
    ctl.efctl(args).success().stdout
}

/// Starts a cluster with two tiers, and a job named `digits` on both workers. Returns the cluster and the job's id.
fn start(work: &Path) -> (TestCluster, String) {
    let mut options = TestClusterOptions::patient(2);
    options.workers.iter_mut().for_each(|worker| worker.slots = 1);
    let gateway = &mut options.workers[1];
    (gateway.tier, gateway.site) = ("gateway".into(), "plant-a/line-3".into());
    let cluster = TestCluster::start(work, options);
    let file = cluster.write_sql("sums", SUMS);
    let dir = format!("dir={}", work.display());
    said(&cluster, &["submit", &file, "--name", "digits", "-D", &dir, "-D", "speed=500", "-p", "2"]);
    let id = cluster.wait_checkpoint("digits", 0)["id"].as_str().expect("text").to_string();
    (cluster, id)
}

#[test]
fn command_output_has_documented_json_fields_and_columns() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (cluster, id) = start(work.path());
    said(&cluster, &["savepoint", "digits", "--wait"]);
    for (what, fields, columns, wide) in [
        ("jobs", JOB, "ID NAME STATE PARALLELISM WORKERS RESTARTS CHECKPOINT AGE", "REASON"),
        ("workers", WORKER, "ID STATE TIER SITE FREE SLOTS TASKS CPU MEMORY SEEN", "LABELS"),
        ("tiers", "tier sites workers workers_ready slots slots_free jobs", "TIER SITES READY FREE JOBS", "SITE-NAMES"),
        ("checkpoints", CHECKPOINT, "EPOCH STATE CAUSE DURATION SIZE NEW RETAINED AGE", "PATH"),
        ("savepoints", SAVEPOINT, "ID JOB NAME STATE EPOCH SIZE AGE PATH", "REASON"),
    ] {
        let of = if what == "checkpoints" { ["get", what, "digits"].to_vec() } else { ["get", what].to_vec() };
        let printed = |format: &str| said(&cluster, &[of.as_slice(), &["-o", format]].concat());
        let list = cluster.json(&of);
        assert_fields(&list[0], fields);
        let header =
            |text: &str| text.lines().next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(header(&printed("table")), columns, "{what}");
        assert!(header(&printed("wide")).starts_with(columns) && printed("wide").contains(wide), "{}", printed("wide"));
        let first = fields.split_whitespace().next().expect("a field");
        assert_has(&printed("yaml"), &[&format!("{first}: ")]);
    }
    assert_fields(&cluster.json(&["get", "jobs", "digits"]), JOB);

    let job = cluster.json(&["describe", "job", "digits"]);
    assert_fields(&job, "job plan operators checkpoints events sql config restored_from");
    assert_fields(&job["job"], JOB);
    assert_fields(&job["operators"][0], OPERATOR);
    assert_fields(&job["checkpoints"], "completed failed in_flight");
    assert_fields(&job["events"][0], "at_ms sequence kind message");
    let worker = cluster.json(&["describe", "worker", "w1"]);
    assert_fields(&worker["worker"], WORKER);
    assert_fields(&worker["tasks"][0], "job job_name task index");
    let newest = || cluster.job("digits").expect("it answers")["last_checkpoint"].to_string();
    let state = wait::found(PATIENCE, || cluster.try_json(&["describe", "checkpoint", "digits", &newest()]));
    let state = state.expect("one that is not gone by then");
    assert_fields(&state, STATE);
    assert_fields(&state["operators"][0], "id name parallelism bytes files key_groups rows");
    let savepoint = cluster.savepoints("digits").expect("it answers")[0]["id"].as_str().expect("text").to_string();
    let described = cluster.json(&["describe", "savepoint", &savepoint]);
    assert_fields(&described["savepoint"], SAVEPOINT);
    assert_fields(&described["state"], STATE);
    assert_has(&said(&cluster, &["describe", "job", "digits"]), &[&id, "RUNNING", "Operators:", "Plan:", "Events:"]);
    assert_has(&said(&cluster, &["describe", "worker", "w2"]), &["plant-a/line-3", "Tasks:"]);

    // The HTTP API must return the same data as `efctl`.
    let http = cluster.http().to_string();
    let get = |path: &str| page(&http, path).expect("it answers");
    assert_eq!(get("/health").json()["status"], "ok");
    assert_fields(&get("/ready").json(), "version term started_at_ms state");
    assert_fields(&get("/api/v1/jobs").json()["jobs"][0], JOB);
    assert_fields(&get("/api/v1/jobs/digits").json()["operators"][0], OPERATOR);
    assert_fields(&get("/api/v1/jobs/digits/checkpoints").json()["checkpoints"][0], CHECKPOINT);
    assert_fields(&get("/api/v1/workers").json()["workers"][0], WORKER);
    assert_fields(&get("/api/v1/savepoints?job=digits").json()["savepoints"][0], SAVEPOINT);
    assert_eq!(get("/api/v1/jobs/nobody").status, 404);
    let metrics_text = get("/metrics").body;
    for name in [
        "edgeflow_build_info",
        "edgeflow_jobs{state=\"RUNNING\"} 1",
        "edgeflow_workers{tier=\"gateway\",state=\"READY\"} 1",
        "edgeflow_slots{tier=\"cloud\"} 1",
        "edgeflow_worker_up{worker=\"w1\"",
    ] {
        assert_has(&metrics_text, &[name]);
    }
    let of_job = "rows_in_total rows_out_total restarts_total parallelism checkpoints_completed_total
        checkpoints_failed_total checkpoints_in_flight last_checkpoint_epoch last_checkpoint_age_seconds last_checkpoint_duration_seconds
        last_checkpoint_size_bytes last_checkpoint_new_bytes";
    for name in of_job.split_whitespace() {
        assert_has(&metrics_text, &[&format!("edgeflow_job_{name}{{job=\"{id}\",name=\"digits\"}} ")]);
    }
}

#[test]
fn job_and_worker_commands_work_as_documented() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (mut cluster, id) = start(work.path());
    let by_flag = EfctlRun::new(work.path(), &["--coordinator", cluster.url(), "get", "jobs"]).done().success();
    assert_has(&by_flag.stdout, &[&id]);
    // These commands keep running until the job ends, or forever.
    let events = cluster.efctl_started(&["events", "digits", "-f"]);
    let logs = cluster.efctl_started(&["logs", "digits", "-f"]);
    let mut watched = cluster.efctl_started(&["get", "jobs", "-w", "-o", "json"]);
    for args in [["top"].as_slice(), &["top", "--once"], &["top", "jobs"]] {
        assert_has(&said(&cluster, args), &["2 of 2 workers ready", "1 of 1 jobs running", &id]);
    }
    assert_has(&said(&cluster, &["top", "workers"]), &["w1", "w2"]);

    // Checkpoints are stored in the job's configured directory, and the configured number is retained.
    assert_has(&said(&cluster, &["checkpoint", "digits", "--wait"]), &["requested", "completed in"]);
    let own = work.path().join("own");
    let kept = || {
        let rows = cluster.checkpoints("digits").unwrap_or_default();
        let kept: Vec<Value> = rows.into_iter().filter(|row| row["retained"] == true).collect();
        (kept.len() == 3).then_some(kept)
    };
    let kept = wait::found(PATIENCE, kept).expect("three are kept");
    let is_below = |path: &Value, place: &Path| path.as_str().is_some_and(|path| Path::new(path).starts_with(place));
    assert!(kept.iter().all(|row| is_below(&row["path"], &own)), "{kept:?}");

    // Savepoints also use the configured directory, unless the command names another.
    said(&cluster, &["savepoint", "digits", "--wait"]);
    said(&cluster, &["savepoint", "digits", "given", "--wait"]);
    let savepoints = cluster.json(&["get", "savepoints", "digits"]);
    let savepoints = savepoints.as_array().expect("a list");
    let below = |place: &str| {
        let place = work.path().join(place);
        let found = savepoints.iter().find(|row| is_below(&row["path"], &place));
        found.unwrap_or_else(|| panic!("none below {}: {savepoints:?}", place.display()))
    };
    let text = |value: &Value| value.as_str().expect("text").to_string();
    let (first, second) = (text(&below("saves")["id"]), text(&below("given")["path"]));
    assert_has(&said(&cluster, &["describe", "savepoint", &second]), &["COMPLETED", "GroupAggregate"]);
    assert_has(&said(&cluster, &["delete", "savepoint", &second, "--dry-run"]), &["disposed (dry run)"]);
    assert!(Path::new(&second).exists());
    said(&cluster, &["delete", "savepoint", &second]);
    assert!(wait::until(PATIENCE, || !Path::new(&second).exists()), "its files are gone");

    // Rescale a single operator, selected by name.
    let operators = || cluster.json(&["describe", "job", "digits"])["operators"].as_array().expect("a list").clone();
    let aggregate = operators().into_iter().find(|operator| text(&operator["name"]).starts_with("GroupAggregate"));
    let name = text(&aggregate.expect("the query has one")["name"]);
    assert_has(&said(&cluster, &["rescale", "digits", "--operator", &format!("{name}=1"), "--wait"]), &["rescaled"]);
    let now: Vec<(bool, u64)> = operators()
        .iter()
        .map(|operator| (text(&operator["name"]) == name, operator["parallelism"].as_u64().expect("a number")))
        .collect();
    assert!(now.contains(&(true, 1)) && now.contains(&(false, 2)), "{now:?}");

    // With `--wait`, a command returns only once its change has taken effect.
    said(&cluster, &["rescale", "digits", "-p", "1", "--wait"]);
    assert_has(&said(&cluster, &["drain", "w1", "--wait"]), &["w1 drained"]);
    let worker = cluster.json(&["get", "workers", "w1"]);
    assert_eq!((&worker["tasks"], &worker["cordoned"]), (&0.into(), &true.into()));
    said(&cluster, &["uncordon", "w1"]);

    let all = said(&cluster, &["logs", "digits"]);
    let of_one = said(&cluster, &["logs", "digits", "--worker", "w2"]);
    assert!(all.lines().count() > of_one.lines().count() && of_one.contains("  w2  ") && !of_one.contains("  w1  "));
    assert_eq!(said(&cluster, &["logs", "digits", "--tail", "1"]).lines().count(), 1);
    assert_has(&said(&cluster, &["events", "digits"]), &["submitted", "RUNNING"]);

    assert_has(&said(&cluster, &["stop", "digits", "--savepoint", "last", "--wait"]), &["stopped", "/last/savepoint-"]);
    assert!(work.path().join("last").exists());
    let events = events.wait().expect("it ends with the job").success().stdout;
    assert_has(&events, &["submitted", "RUNNING", "FINISHED"]);
    assert_has(&logs.wait().expect("it ends with the job").success().stdout, &["  w1  ", "  w2  "]);
    let seen = |state: &str| watched.printed().contains(&format!("\"state\":\"{state}\""));
    assert!(wait::until(PATIENCE, || seen("RUNNING") && seen("FINISHED")), "{}", watched.printed());
    assert!(!watched.ended(), "it watches on");

    // When the SQL changes, saved state that matches no operator is dropped only if the user explicitly allows it.
    let file = cluster
        .write_sql("less", &SUMS.replace("MOD(n, 10), COUNT(*) FROM numbers GROUP BY MOD(n, 10)", "n, n FROM numbers"));
    let dir = format!("dir={}", work.path().display());
    let submit = ["submit", &file, "-D", &dir, "-D", "speed=500", "--from-savepoint", &first];
    let refused = cluster.efctl(&submit);
    assert!(
        matches!(refused.code, Some(1 | 2)) && refused.stderr.contains("--allow-non-restored-state"),
        "{refused:?}"
    );
    said(&cluster, &[submit.as_slice(), &["--allow-non-restored-state"]].concat());
    cluster.wait_checkpoint("less", 0);
    assert_has(&said(&cluster, &["cancel", "less", "--wait"]), &["cancelled"]);
    assert_eq!(cluster.terminate(ClusterProcessId::Coordinator), Some(0));
}

#[test]
fn restart_strategy_follows_the_sql_file() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(1));
    let kind = |kind: &str, options: &[(&str, &str)]| {
        let set = |(key, value): &(&str, &str)| format!("SET 'restart-strategy.{kind}.{key}' = '{value}';");
        format!("SET 'restart-strategy.type' = '{kind}';{}", options.iter().map(set).collect::<String>())
    };
    let grows = [("initial-backoff", "10 ms"), ("max-backoff", "20 ms"), ("attempts-before-reset-backoff", "3")];
    for (name, set, attempts) in [
        ("never", kind("none", &[]), 1),
        ("fixed", kind("fixed-delay", &[("attempts", "2"), ("delay", "10 ms")]), 3),
        ("growing", kind("exponential-delay", &grows), 4),
    ] {
        let unavailable = MockHttpServer::start(|_, _| Some(MockHttpResponse::new(503, "")));
        let sql = format!(
            "{set} CREATE TABLE one (n BIGINT) WITH ('connector' = 'datagen', 'number-of-rows' = '1');
             CREATE TABLE hook (n BIGINT) WITH ('connector' = 'http', 'url' = '{}', 'format' = 'json', 'sink.max-retries' = '0');
             INSERT INTO hook SELECT n FROM one;",
            unavailable.url()
        );
        let job = cluster.submit(name, &sql, &[]);
        let row = cluster.wait_state(&job, "FAILED", PATIENCE);
        assert_eq!(unavailable.requests().len(), attempts, "{name}: {row:#}");
        assert_eq!(row["restarts"].as_u64(), Some(attempts as u64 - 1), "{name}");
        assert!(row["reason"].as_str().is_some_and(|reason| reason.contains("503")), "{row:#}");
    }
}

#[test]
fn job_runs_on_configured_tier_and_reports_bad_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options = TestClusterOptions::patient(2);
    options.workers[1].tier = "gateway".into();
    let cluster = TestCluster::start(work.path(), options);
    std::fs::create_dir(work.path().join("in")).expect("writable");
    let rows: String =
        (0..1000).map(|n| if n % 10 == 0 { "{\"n\":[]}\n".into() } else { format!("{{\"n\":{n}}}\n") }).collect();
    std::fs::write(work.path().join("in/rows.ndjson"), rows).expect("writable");
    let sql = "SET 'tier' = 'gateway';
        CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'filesystem', 'path' = 'in', 'format' = 'json',
            'source.monitor-interval' = '100 ms', 'json.ignore-parse-errors' = 'true');
        CREATE TABLE result (n BIGINT) WITH ('connector' = 'blackhole'); INSERT INTO result SELECT n FROM numbers;";
    let job = cluster.submit("bad", sql, &[]);
    let loss =
        |line: &str| line.contains("  LOSS  ") && line.contains("fields that could not be read of table `numbers`");
    let told = || cluster.efctl(&["events", &job]).stdout.lines().any(loss);
    assert!(wait::until(PATIENCE, told), "{}", said(&cluster, &["events", &job]));
    let placed = placement(&cluster.json(&["describe", "job", &job]));
    assert!(placed.iter().all(|(_, workers)| workers.iter().all(|worker| worker == "w2")), "{placed:?}");
}

#[test]
fn worker_without_an_id_keeps_the_one_that_it_made() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let cluster = TestCluster::start(work.path(), TestClusterOptions::patient(0));
    let start = || {
        let mut command = Command::new(binary("ef-worker"));
        command.args(["--coordinator", cluster.url(), "--data-dir", "data", "--memory", "5%"]).current_dir(work.path());
        let mut process = TestProcess::start("nameless", command, work.path()).expect("it starts");
        let ready = process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        (process, ready["worker"].clone())
    };
    let (process, id) = start();
    let row = cluster.json(&["get", "workers", &id]);
    assert_eq!((&row["state"], &row["tier"], &row["site"]), (&"READY".into(), &"cloud".into(), &"".into()));
    assert_eq!(row["slots"].as_u64(), std::thread::available_parallelism().ok().map(|cores| cores.get() as u64));
    assert!(row["memory_bytes"].as_u64() > Some(1 << 20), "a share of the machine's: {row:#}");
    drop(process);
    assert_eq!(start().1, id);
}

#[test]
fn local_cluster_starts_with_one_command_and_resumes_from_its_directory() {
    let _permit = ClusterPermit::take();
    let work = tempfile::tempdir().expect("a temporary directory");
    let work = work.path();
    let args =
        "cluster start --workers 2 --slots 3 --memory 64mb --data-dir data --port 0 --tier cloud --tier gateway:hall-1";
    let args: Vec<&str> = args.split(' ').collect();
    let greeting = || std::fs::read_to_string(work.join(".stdout")).unwrap_or_default();
    let mut before = 0;
    for _ in 0..2 {
        let mut running = EfctlRun::new(work, &args).start().expect("efctl starts");
        running.until(|| greeting().contains("Ctrl-C")).expect("it is ready");
        let greeting = greeting();
        let address = greeting.split_whitespace().find_map(|word| word.strip_prefix("http://"));
        let ctl =
            EfctlClient::new(work, TestHost::loopback(), address.unwrap_or_else(|| panic!("no address in {greeting}")));
        let mut workers = ctl.workers_listed().expect("it answers");
        workers.sort_by_key(|row| row["tier"].to_string());
        for (row, place) in workers.iter().zip([("cloud", ""), ("gateway", "hall-1")]) {
            assert_eq!((&row["tier"], &row["site"]), (&place.0.into(), &place.1.into()), "{row:#}");
            assert_eq!((&row["slots"], &row["memory_bytes"]), (&3.into(), &(64u64 << 20).into()), "{row:#}");
        }
        assert_eq!(workers.len(), 2);
        if before == 0 {
            let (file, dir) = (ctl.write_sql("sums", SUMS), format!("dir={}", work.display()));
            said(&ctl, &["submit", &file, "-D", &dir, "-D", "speed=500"]);
        }
        before = ctl.wait_checkpoint("sums", before)["last_checkpoint"].as_u64().expect("a number");
        running.signal(libc::SIGINT);
        assert_eq!(running.wait().expect("it ends").code, Some(0));
    }
}
