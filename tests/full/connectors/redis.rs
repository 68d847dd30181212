//! The Redis sink against a real server: after kills of the job and of the server, its tables equal the query's
//! materialized changelog.

use ef_tests::EfctlRun;
use ef_tests::events::{SensorReading, readings, readings_ndjson};
use ef_tests::seed::seed;
use ef_tests::servers::certificates::TestCertificates;
use ef_tests::servers::redis::{RespReply, TestRedisOptions, TestRedisServer};
use ef_tests::wait;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

/// Starts a Redis that syncs every write before replying.
#[track_caller]
fn start(password: Option<&'static str>) -> TestRedisServer {
    TestRedisServer::start(TestRedisOptions { password, durable: true, ..TestRedisOptions::default() })
}

/// Runs one command; the server must be up.
#[track_caller]
fn ask(redis: &TestRedisServer, words: &[&str]) -> RespReply {
    redis.ask(words).expect("it answers")
}

/// The keys that start with `prefix`, without the prefix.
fn keys(redis: &TestRedisServer, prefix: &str) -> Vec<String> {
    let keys = ask(redis, &["KEYS", &format!("{prefix}*")]).list();
    keys.into_iter().map(|key| key.text()[prefix.len()..].to_owned()).collect()
}

fn strings(redis: &TestRedisServer, prefix: &str) -> BTreeMap<String, String> {
    let value = |key: String| (key.clone(), ask(redis, &["GET", &format!("{prefix}{key}")]).text());
    keys(redis, prefix).into_iter().map(value).collect()
}

fn hashes(redis: &TestRedisServer, prefix: &str) -> BTreeMap<String, BTreeMap<String, String>> {
    let fields = |key: &str| -> BTreeMap<String, String> {
        let flat = ask(redis, &["HGETALL", &format!("{prefix}{key}")]).list();
        flat.chunks(2).map(|pair| (pair[0].clone().text(), pair[1].clone().text())).collect()
    };
    keys(redis, prefix).into_iter().map(|key| (key.clone(), fields(&key))).collect()
}

const SENSOR: &str = "
CREATE TABLE sensor (device_id STRING, ts TIMESTAMP(3), `value` DOUBLE)
WITH ('connector' = 'filesystem', 'path' = 'sensor.ndjson', 'format' = 'json', 'source.split-size' = '100kb');";

fn input(work: &Path, readings: &[SensorReading]) {
    std::fs::write(work.join("sensor.ndjson"), readings_ndjson(readings)).expect("writable");
}

/// DDL of a table in `redis`, with the extra options `more`.
fn table(redis: &TestRedisServer, name: &str, columns: &str, more: &str) -> String {
    format!(
        "CREATE TABLE {name} ({columns}) WITH ('connector' = 'redis', 'url' = 'redis://127.0.0.1:{}', {more});",
        redis.port()
    )
}

/// SQL that writes two Redis tables: rows per device, and devices per count. The second is written only on checkpoints,
/// because a replay might never delete a row that was written before a failure. A long checksum per row slows the job
/// enough for faults to hit it.
fn totals(redis: &TestRedisServer) -> String {
    let counts = table(
        redis,
        "counts",
        "device STRING, n BIGINT, most DOUBLE, PRIMARY KEY (device) NOT ENFORCED",
        "'mode' = 'hash', 'key.prefix' = 'counts:', 'sink.delivery-guarantee' = 'at-least-once',
         'sink.buffer-flush.max-rows' = '50'",
    );
    let sizes = table(
        redis,
        "sizes",
        "n BIGINT, devices BIGINT, PRIMARY KEY (n) NOT ENFORCED",
        "'mode' = 'string', 'key.prefix' = 'sizes:'",
    );
    format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         {SENSOR} {counts} {sizes}
         CREATE VIEW slow AS SELECT * FROM sensor WHERE MD5(REPEAT(device_id, 3000)) <> '';
         INSERT INTO counts SELECT device_id, COUNT(*), MAX(`value`) FROM slow GROUP BY device_id;
         INSERT INTO sizes SELECT n, COUNT(*) FROM (SELECT COUNT(*) AS n FROM slow GROUP BY device_id) GROUP BY n;"
    )
}

/// Asserts that Redis holds the expected result of `totals`.
fn assert_totals(what: &str, redis: &TestRedisServer, readings: &[SensorReading]) {
    let mut devices: BTreeMap<String, (u64, f64)> = BTreeMap::new();
    for r in readings {
        let (count, most) = devices.entry(format!("dev-{}", r.device)).or_insert((0, f64::MIN));
        (*count, *most) = (*count + 1, most.max(r.value));
    }
    let mut sizes: BTreeMap<String, u64> = BTreeMap::new();
    devices.values().for_each(|(count, _)| *sizes.entry(count.to_string()).or_default() += 1);
    let sizes: BTreeMap<String, String> = sizes.into_iter().map(|(n, devices)| (n, devices.to_string())).collect();
    let fields = |(count, most): (u64, f64)| {
        BTreeMap::from([("n".to_owned(), count.to_string()), ("most".to_owned(), format!("{most:?}"))])
    };
    let devices: BTreeMap<_, _> = devices.into_iter().map(|(device, row)| (device, fields(row))).collect();
    assert_eq!(hashes(redis, "counts:"), devices, "{what}");
    assert_eq!(strings(redis, "sizes:"), sizes, "{what}");
}

#[test]
fn updates_and_deletes_materialize_the_query_result() {
    let redis = start(None);
    let seed = seed();
    let readings = readings(seed, 20_000, 60, 1, 500);
    let work = tempfile::tempdir().expect("a temporary directory");
    input(work.path(), &readings);
    for parallelism in ["1", "3"] {
        ask(&redis, &["FLUSHALL"]);
        EfctlRun::sql(work.path(), &totals(&redis)).args(&["-p", parallelism]).done().success();
        assert_totals(&format!("EDGEFLOW_SEED={seed} at {parallelism}"), &redis, &readings);
    }
}

#[test]
fn whatever_is_killed_the_tables_are_those_of_an_uncut_run() {
    let mut redis = start(None);
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let readings = readings(seed, 60_000, 80, 1, 500);
    let work = tempfile::tempdir().expect("a temporary directory");
    input(work.path(), &readings);
    let sql = totals(&redis);
    let (mut job_kills, mut server_kills) = (0, 0);
    let begin = || {
        let run = EfctlRun::sql(work.path(), &sql).args(&["-p", "2", "--state-dir", "state"]);
        run.start().expect("efctl starts")
    };
    let mut running = begin();
    loop {
        // After ten kills, let the job and the server finish.
        let peace = job_kills + server_kills >= 10;
        // The first kill must come early, before a fast job has finished.
        let longest = if job_kills + server_kills == 0 { 300 } else { 800 };
        let until = Instant::now() + Duration::from_millis(rng.random_range(100..longest));
        running.until(|| !peace && Instant::now() >= until).expect("it runs or ends");
        if running.ended() {
            running.wait().expect("it has ended").success();
            break;
        }
        if rng.random_range(0..2) == 0 {
            running.signal(libc::SIGKILL);
            running.wait().expect("killed");
            running = begin();
            job_kills += 1;
        } else {
            redis.kill();
            wait::lasting(Duration::from_millis(rng.random_range(0..500)));
            redis.start_again().expect("it starts again");
            server_kills += 1;
        }
    }
    println!("EDGEFLOW_SEED={seed}: {job_kills} kills of the job, {server_kills} of the server");
    assert!(job_kills + server_kills > 0, "the job is too quick to be hit");
    assert_totals(&format!("EDGEFLOW_SEED={seed}"), &redis, &readings);
}

#[test]
fn job_waits_for_server_that_is_down_at_start() {
    let mut redis = start(None);
    redis.kill();
    let readings = readings(seed(), 2_000, 20, 1, 500);
    let work = tempfile::tempdir().expect("a temporary directory");
    input(work.path(), &readings);
    let mut running =
        EfctlRun::sql(work.path(), &totals(&redis)).env("RUST_LOG", "warn").start().expect("efctl starts");
    let said = || std::fs::read_to_string(work.path().join(".stderr")).unwrap_or_default();
    running.until(|| said().contains("attempts have failed")).expect("it says that it waits");
    assert!(!running.ended(), "a server that is away is no failure: {}", said());
    redis.start_again().expect("it starts again");
    running.wait().expect("it ends").success();
    assert_totals("after a late start", &redis, &readings);
}

#[test]
fn streams_and_channels_get_every_row() {
    let redis = start(Some("t0p-secret"));
    let seed = seed();
    let readings = readings(seed, 3_000, 20, 1, 500);
    let work = tempfile::tempdir().expect("a temporary directory");
    input(work.path(), &readings);
    let with = |mode: &str| format!("'password' = '${{secret:redis-pw}}', 'mode' = '{mode}'");
    let columns = "device STRING, v DOUBLE";
    let fields = table(&redis, "fields", columns, &format!("{}, 'key' = 'all'", with("stream")));
    let few = table(&redis, "few", columns, &format!("{}, 'key' = 'few', 'stream.maxlen' = '100'", with("stream")));
    let channel = table(&redis, "channel", columns, &format!("{}, 'key' = 'ch', 'format' = 'json'", with("pubsub")));
    let select = "SELECT device_id, `value` FROM sensor;";
    let sql = format!(
        "{SENSOR} {fields} {few} {channel} INSERT INTO fields {select} INSERT INTO few {select} INSERT INTO channel {select}"
    );
    let mut listener = redis.connect().expect("it is there");
    listener.ask(&["SUBSCRIBE", "ch"]).expect("it answers");
    let done = EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_REDIS_PW", "t0p-secret").done().success();
    assert!(!done.stderr.contains("t0p-secret"), "{}", done.stderr);
    let pair = |device: String, value: String| (device, value);
    let mut expected: Vec<_> =
        readings.iter().map(|r| pair(format!("dev-{}", r.device), format!("{:?}", r.value))).collect();
    expected.sort();
    let entry = |entry: RespReply| {
        let words: Vec<String> = entry.list().swap_remove(1).list().into_iter().map(RespReply::text).collect();
        assert_eq!((words[0].as_str(), words[2].as_str()), ("device", "v"), "{words:?}");
        pair(words[1].clone(), words[3].clone())
    };
    let mut found: Vec<_> = ask(&redis, &["XRANGE", "all", "-", "+"]).list().into_iter().map(entry).collect();
    found.sort();
    assert_eq!(found, expected, "EDGEFLOW_SEED={seed}");
    let RespReply::Number(kept) = ask(&redis, &["XLEN", "few"]) else { panic!("a length") };
    assert!((100..400).contains(&kept), "about a hundred of {} are kept, not {kept}", readings.len());
    let mut heard: Vec<_> = (0..readings.len())
        .map(|_| {
            let text = listener.hear().expect("a message").list().swap_remove(2).text();
            let row: serde_json::Value = serde_json::from_str(&text).expect("JSON");
            pair(row["device"].as_str().expect("text").into(), row["v"].to_string())
        })
        .collect();
    heard.sort();
    assert_eq!(heard, expected, "EDGEFLOW_SEED={seed}");
}

#[test]
fn what_the_server_refuses_for_good_fails_the_job_with_key_and_reason() {
    let redis = start(Some("t0p-secret"));
    let work = tempfile::tempdir().expect("a temporary directory");
    input(work.path(), &readings(7, 10, 1, 1, 500));
    ask(&redis, &["SET", "taken:dev-0", "x"]);
    ask(&redis, &["CONFIG", "SET", "maxmemory", "1"]);
    for (memory, password, expected) in [
        ("1", "t0p-secret", "OOM command not allowed"),
        ("0", "t0p-secret", "HSET of key `taken:dev-0`: WRONGTYPE"),
        ("0", "wr0ng-secret", "authentication failed"),
        ("0", "", "secret 'redis-pw'"),
    ] {
        ask(&redis, &["CONFIG", "SET", "maxmemory", memory]);
        let columns = "device STRING, v DOUBLE, PRIMARY KEY (device) NOT ENFORCED";
        let options = "'mode' = 'hash', 'key.prefix' = 'taken:', 'password' = '${secret:redis-pw}'";
        let taken = table(&redis, "taken", columns, options);
        let sql = format!(
            "SET 'restart-strategy.type' = 'none'; {SENSOR} {taken} INSERT INTO taken SELECT device_id, `value` FROM sensor;"
        );
        let run = EfctlRun::sql(work.path(), &sql);
        let run = if password.is_empty() { run } else { run.env("EDGEFLOW_SECRET_REDIS_PW", password) };
        let done = run.done();
        assert_ne!(done.code, Some(0), "{expected}");
        assert!(done.stderr.contains(expected) && done.stderr.contains("Sink(taken)"), "{expected}: {}", done.stderr);
        assert!(!done.stderr.contains("0p-secret") && !done.stderr.contains("wr0ng"), "{}", done.stderr);
    }
}

#[test]
fn rejected_key_of_another_type_gets_no_ttl() {
    let redis = start(None);
    let work = tempfile::tempdir().expect("a temporary directory");
    ask(&redis, &["SET", "taken", "x"]);

    for (columns, mode) in [
        ("k STRING, v INT, PRIMARY KEY (k) NOT ENFORCED", "'mode' = 'hash'"),
        ("k STRING, v INT", "'mode' = 'stream', 'key' = 'taken'"),
    ] {
        let sink = table(&redis, "t", columns, &format!("{mode}, 'ttl' = '1 d', 'sink.on-client-error' = 'drop'"));
        let sql = format!("{sink} INSERT INTO t VALUES ('before', 1), ('taken', 2), ('after', 3);");
        let done = EfctlRun::sql(work.path(), &sql).done();
        assert_eq!(done.code, Some(0), "{}", done.stderr);
        assert_eq!(ask(&redis, &["TTL", "taken"]), RespReply::Number(-1), "{mode}");
    }

    for key in ["before", "after"] {
        assert!(matches!(ask(&redis, &["TTL", key]), RespReply::Number(1..)), "{key}");
    }
}

#[test]
fn composite_keys_stay_distinct_in_hashes_streams_and_lookups() {
    let redis = start(None);
    let work = tempfile::tempdir().expect("a temporary directory");
    let columns = "a STRING, b STRING, v INT, PRIMARY KEY (a, b) NOT ENFORCED";
    let rows = "VALUES ('x:1', 'y', 1), ('x', '1:y', 2)";
    let hashed = table(&redis, "hashed", columns, "'mode' = 'hash', 'key.prefix' = 'h:'");
    let streamed = table(&redis, "streamed", columns, "'mode' = 'stream', 'key.prefix' = 's:'");

    let sql = format!("{hashed} {streamed} INSERT INTO hashed {rows}; INSERT INTO streamed {rows};");
    EfctlRun::sql(work.path(), &sql).done().success();
    for prefix in ["h:", "s:"] {
        let mut found = keys(&redis, prefix);
        found.sort();
        assert_eq!(found, ["x:1:y", r"x\:1:y"], "{prefix}");
    }

    std::fs::write(work.path().join("keys.csv"), "x:1,y\nx,1:y\n").expect("writable");
    let sql = format!(
        "{hashed} CREATE TABLE k (a STRING, b STRING, at AS PROCTIME())
           WITH ('connector' = 'filesystem', 'path' = 'keys.csv', 'format' = 'csv');
         SELECT v FROM k JOIN hashed FOR SYSTEM_TIME AS OF k.at AS h ON k.a = h.a AND k.b = h.b;"
    );
    assert_eq!(EfctlRun::sql(work.path(), &sql).args(&["-p", "1"]).done().success().stdout, "{\"v\":1}\n{\"v\":2}\n");
}

#[test]
fn rows_that_are_too_many_for_a_manifest_are_written_after_a_restart() {
    let redis = TestRedisServer::start(TestRedisOptions::default());
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "CREATE TABLE src (id INT, v STRING) WITH ('connector' = 'datagen', 'fields.v.length' = '20000',
           'fields.id.kind' = 'sequence', 'fields.id.start' = '1', 'fields.id.end' = '1000');
         {} SET 'execution.checkpointing.interval' = '1 h'; INSERT INTO t SELECT * FROM src;",
        table(&redis, "t", "id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED", "'mode' = 'string'")
    );
    let run = |parallelism| EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state", "-p", parallelism]).done();

    ask(&redis, &["CONFIG", "SET", "maxmemory", "1"]);
    assert!(run("1").stderr.contains("OOM command not allowed"));
    ask(&redis, &["CONFIG", "SET", "maxmemory", "0"]);
    run("2").success();
    assert_eq!(ask(&redis, &["DBSIZE"]), RespReply::Number(1000));
}

#[test]
fn server_is_verified_by_the_given_certificates() {
    let redis =
        TestRedisServer::start(TestRedisOptions { tls: true, password: Some("word"), ..TestRedisOptions::default() });
    let ours = redis.certificates().expect("it has TLS");
    let others = TestCertificates::make().expect("openssl makes them");
    let work = tempfile::tempdir().expect("a temporary directory");
    std::fs::write(work.path().join("keys.csv"), "1\n").expect("writable");

    let run = |trusted: &Path, options: &str, statement: &str| {
        let sql = format!(
            "SET 'restart-strategy.type' = 'none';
             CREATE TABLE k (id INT, at AS PROCTIME()) WITH ('connector' = 'filesystem', 'path' = 'keys.csv', 'format' = 'csv');
             CREATE TABLE t (id INT, v STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'redis', 'mode' = 'hash',
               'url' = 'rediss://127.0.0.1:{}/2', 'password' = '${{secret:pw}}', 'tls.ca.pem' = '${{secret:ca}}'{options});
             {statement}",
            redis.tls_port()
        );
        let pem = std::fs::read_to_string(trusted).expect("readable");
        EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_CA", pem).env("EDGEFLOW_SECRET_PW", "word").done()
    };
    let write = |trusted: &Path| run(trusted, ", 'sink.max-retries' = '0'", "INSERT INTO t VALUES (1, 'a');");
    let list_databases = || ask(&redis, &["INFO", "keyspace"]).text();

    for (trusted, refusal) in [
        (others.authority(), "put its issuer's certificate"),
        (ours.server_key(), "'tls.ca.pem': found no certificate"),
    ] {
        let done = write(&trusted);
        assert!(done.code != Some(0) && done.stderr.contains(refusal), "{}", done.stderr);
    }
    assert!(!list_databases().contains("keys="));

    write(&ours.authority()).success();
    assert!(list_databases().contains("db2:keys="));
    let lookup = "SELECT v FROM k JOIN t FOR SYSTEM_TIME AS OF k.at ON k.id = t.id;";
    assert_eq!(run(&ours.server(), "", lookup).success().stdout, "{\"v\":\"a\"}\n");
}
