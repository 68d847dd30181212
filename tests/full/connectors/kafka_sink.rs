//! `'connector' = 'kafka'` and `'upsert-kafka'` as sinks, against a real Apache Kafka: a `read_committed` consumer sees
//! every row once and in order, despite kill -9 of the job or the broker, rescaling, and broker outages.

mod rejected_rows;

use ef_tests::servers::kafka::{
    AclPermission, AclResource, ConsumerIsolation, KafkaServer, KafkaServerOptions, TestConsumerRecord,
    TestKafkaClient, TestProducerRecord, unique,
};
use ef_tests::{EfctlRun, FinishedRun, wait};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

pub fn work() -> TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

/// SQL that copies one topic to another. `with`: extra sink options.
pub fn copy(client: &TestKafkaClient, topics: &SinkTestTopics, source: &str, with: &str) -> String {
    let at = format!("'connector' = 'kafka', 'properties.bootstrap.servers' = '{}'", client.bootstrap());
    let SinkTestTopics { input, output } = topics;
    format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE source (n BIGINT, k STRING) WITH ({at}, 'topic' = '{input}', 'properties.group.id' = '{input}',
           'scan.startup.mode' = 'earliest-offset', 'format' = 'json', {source});
         CREATE TABLE result (n BIGINT, k STRING) WITH ({at}, 'topic' = '{output}', 'key.format' = 'raw', 'key.fields' = 'k',
           'value.format' = 'json', 'sink.transactional-id-prefix' = '{output}', {with});
         INSERT INTO result SELECT n, k FROM source;"
    )
}

/// Replaces the source table in `sql` with `source`.
pub fn with_source(sql: &str, source: &str) -> String {
    let (from, to) = (sql.find("CREATE TABLE source").expect("there"), sql.find("CREATE TABLE result").expect("there"));
    format!("{}{source}{}", &sql[..from], &sql[to..])
}

pub const BOUNDED: &str = "'scan.bounded.mode' = 'latest-offset'";
pub const FOLLOW: &str = "'scan.topic-partition-discovery.interval' = '10 s'";
pub const EXACTLY_ONCE: &str = "'sink.delivery-guarantee' = 'exactly-once'";

/// The names of the input and output topics of a Kafka sink test.
pub struct SinkTestTopics {
    pub input: String,
    pub output: String,
}

/// Creates an input and an output topic with three partitions each.
pub fn topics(client: &TestKafkaClient) -> SinkTestTopics {
    let name = unique("sink");
    let topics = SinkTestTopics { input: format!("{name}-in"), output: format!("{name}-out") };
    for topic in [&topics.input, &topics.output] {
        client.create_topic(topic, 3, &[]).expect("a topic is made");
    }
    topics
}

const KEYS: i64 = 50;

/// Generates numbered rows. The rows of one key are in one partition, in order.
pub fn numbers(numbers: std::ops::Range<i64>) -> Vec<TestProducerRecord> {
    let row = |n: i64| {
        let key = n % KEYS;
        TestProducerRecord::new(format!("{{\"n\": {n}, \"k\": \"key-{key}\"}}")).partition((key % 3) as i32)
    };
    numbers.map(row).collect()
}

fn number(record: &TestConsumerRecord) -> i64 {
    let row: Value = serde_json::from_str(record.text()).expect("it is JSON");
    row["n"].as_i64().expect("a number")
}

/// Asserts that the topic has each number once, that those of a key are in order and in one partition, and that no
/// transaction is open.
#[track_caller]
pub fn assert_exact(client: &TestKafkaClient, topic: &str, expected: std::ops::Range<i64>) {
    client.wait_closed(topic).expect("no transaction is open");
    let records = client.read_all(topic, ConsumerIsolation::Committed).expect("it can be read");
    let mut reached: BTreeMap<String, (i32, i64)> = BTreeMap::new();
    for record in &records {
        let n = number(record);
        let key = String::from_utf8(record.key.clone().expect("it has a key")).expect("text");
        assert_eq!(key, format!("key-{}", n % KEYS));
        if let Some((partition, before)) = reached.insert(key.clone(), (record.partition, n)) {
            assert!(partition == record.partition, "{key} is in partitions {partition} and {}", record.partition);
            assert!(before < n, "{key}: {n} comes after {before}");
        }
    }
    let mut found: Vec<i64> = records.iter().map(number).collect();
    found.sort();
    let twice = found.windows(2).filter(|pair| pair[0] == pair[1]).count();
    let lost = expected.clone().filter(|n| found.binary_search(n).is_err()).count();
    assert_eq!(found.len(), expected.clone().count(), "{lost} lost, {twice} twice");
    assert_eq!((lost, twice), (0, 0));
}

fn error(done: FinishedRun) -> String {
    assert_eq!(done.code, Some(1), "it must fail\n{}\n{}", done.stdout, done.stderr);
    done.stderr
}

/// Directories of completed checkpoints by epoch.
pub fn checkpoints(state: &Path) -> BTreeMap<u64, PathBuf> {
    let mut found = BTreeMap::new();
    let mut folders = vec![state.to_path_buf()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                folders.push(path);
            } else if path.file_name().is_some_and(|name| name == "manifest") {
                let name = folder.file_name().and_then(|name| name.to_str());
                let epoch = name.and_then(|name| name.trim_start_matches(|c: char| !c.is_ascii_digit()).parse().ok());
                found.insert(epoch.unwrap_or_default(), folder.clone());
            }
        }
    }
    found
}

pub fn newest_manifest(state: &Path) -> u64 {
    checkpoints(state).pop_last().map_or(0, |(epoch, _)| epoch)
}

#[test]
fn rows_of_a_bounded_job_are_all_committed_at_any_parallelism() {
    let kafka = KafkaServer::shared();
    for parallelism in ["1", "2", "5"] {
        let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
        client.produce(&topics.input, &numbers(0..5000)).expect("rows are written");
        let sql = copy(client, &topics, BOUNDED, EXACTLY_ONCE);
        EfctlRun::sql(work.path(), &sql).args(&["-p", parallelism]).done().success();
        assert_exact(client, &topics.output, 0..5000);
        // The sink must choose the same partition for a key as other Kafka clients.
        let murmur = client.clone().set("partitioner", "murmur2_random");
        let keys: Vec<TestProducerRecord> =
            (0..KEYS).map(|key| TestProducerRecord::new("{}").key(format!("key-{key}"))).collect();
        let records = client.read_all(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
        murmur.produce(&topics.output, &keys).expect("rows are written");
        let after = client.read_all(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
        let place = |record: &TestConsumerRecord| (record.key.clone(), record.partition);
        let ours: std::collections::BTreeSet<_> = records.iter().map(place).collect();
        let theirs = after.iter().filter(|record| record.text() == "{}").map(place).collect();
        assert_eq!(ours, theirs);
    }
}

#[test]
fn checkpointed_rows_uncommitted_at_crash_arrive_once_after_restart() {
    let kafka = KafkaServer::start(KafkaServerOptions::default());
    let (client, topics, work) = (kafka.client().clone(), topics(kafka.client()), work());
    let sql = copy(&client, &topics, FOLLOW, EXACTLY_ONCE);
    let start = |parallelism: &str| {
        let run = EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state", "-p", parallelism]);
        run.start().expect("efctl starts")
    };
    let mut all = 0;
    for (round, parallelism) in ["2", "3", "1", "2"].into_iter().enumerate() {
        client.produce(&topics.input, &numbers(all..all + 2000)).expect("rows are written");
        all += 2000;
        let mut running = start(parallelism);
        let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
        running.until(|| visible.records() as i64 >= all).expect("rows come");
        let state = work.path().join("state");
        let before = newest_manifest(&state);
        client.produce(&topics.input, &numbers(all..all + 2000)).expect("rows are written");
        all += 2000;
        if round % 2 == 0 {
            // A checkpoint has completed and its rows may be in flight. Now the broker stops responding, while
            // checkpoints continue.
            running.until(|| newest_manifest(&state) > before).expect("checkpoints go on");
            kafka.freeze();
            let before = newest_manifest(&state);
            running.until(|| newest_manifest(&state) > before + 3).expect("checkpoints go on");
        }
        assert!(!running.ended(), "it goes on");
        running.signal(libc::SIGKILL);
        running.wait().expect("it has ended");
        kafka.thaw();
    }
    let mut running = start("2");
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    running.until(|| visible.records() as i64 >= all).expect("all rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_exact(&client, &topics.output, 0..all);
}

#[test]
fn changes_of_a_key_come_as_its_last_row_or_as_a_tombstone() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    let at = format!("'properties.bootstrap.servers' = '{}'", client.bootstrap());
    let SinkTestTopics { input, output } = &topics;
    // Keys appear and disappear: a key is in the result while its count is not a multiple of seven.
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '50 ms';
         CREATE TABLE source (n BIGINT, k STRING) WITH ('connector' = 'kafka', {at}, 'topic' = '{input}',
           'properties.group.id' = '{input}', 'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
         CREATE TABLE result (k STRING, c BIGINT, total BIGINT, PRIMARY KEY (k) NOT ENFORCED) WITH (
           'connector' = 'upsert-kafka', {at}, 'topic' = '{output}', 'key.format' = 'json', 'value.format' = 'json',
           'sink.transactional-id-prefix' = '{output}');
         INSERT INTO result SELECT k, COUNT(*) AS c, SUM(n) FROM source GROUP BY k HAVING MOD(COUNT(*), 7) <> 0;"
    );
    let mut running =
        EfctlRun::sql(work.path(), &sql).args(&["-p", "2", "--state-dir", "state"]).start().expect("it starts");
    // The latest count of each key that is not deleted.
    let counts = || {
        let mut newest = BTreeMap::new();
        for record in client.read_all(output, ConsumerIsolation::Committed).expect("it can be read") {
            let row = record.value.as_ref().map(|_| serde_json::from_str::<Value>(record.text()).expect("it is JSON"));
            newest.insert(record.key, row.and_then(|row| row["c"].as_i64()));
        }
        newest.into_values().collect::<Vec<Option<i64>>>()
    };
    let mut feed_until = |rows: std::ops::Range<i64>, expected: Option<i64>| {
        client.produce(input, &numbers(rows)).expect("rows are written");
        running.until(|| counts() == vec![expected; KEYS as usize]).expect("all keys get there");
    };
    let step = 7 * KEYS;
    for round in 0..3 {
        let from = round * step;
        feed_until(from..from + step - KEYS, Some(round * 7 + 6));
        feed_until(from + step - KEYS..from + step, None);
    }
    feed_until(3 * step..3 * step + KEYS, Some(22));
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    let mut table: BTreeMap<String, Option<(i64, i64)>> = BTreeMap::new();
    let mut tombstones = 0;
    for record in client.read_all(output, ConsumerIsolation::Committed).expect("it can be read") {
        let json = |text: &[u8]| serde_json::from_slice::<Value>(text).expect("it is JSON");
        let key = json(record.key.as_deref().expect("a key"))["k"].as_str().expect("text").to_string();
        let row = record.value.as_deref().map(json);
        tombstones += usize::from(row.is_none());
        let values = row.map(|row| (row["c"].as_i64().expect("a number"), row["total"].as_i64().expect("a number")));
        let before = table.insert(key.clone(), values).flatten();
        assert!(values.is_none() || values > before, "{key} goes back from {before:?} to {values:?}");
    }
    assert_eq!(tombstones as i64, 3 * KEYS);
    let sum = |key: i64| (0..22).map(|i| key + i * KEYS).sum::<i64>();
    let expected = (0..KEYS).map(|key| (format!("key-{key}"), Some((22, sum(key))))).collect();
    assert_eq!(table, expected);
}

#[test]
fn at_least_once_rows_arrive_without_waiting_for_checkpoints() {
    let kafka = KafkaServer::shared();
    for guarantee in ["at-least-once", "none"] {
        let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
        client.produce(&topics.input, &numbers(0..5000)).expect("rows are written");
        let sql = copy(client, &topics, BOUNDED, &format!("'sink.delivery-guarantee' = '{guarantee}'"));
        EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).done().success();
        // No failure was injected, so the output topic must have no duplicates.
        assert_exact(client, &topics.output, 0..5000);
    }
}

/// DDL of a source that keeps producing rows while the Kafka broker is unavailable.
const FILES: &str = "CREATE TABLE source (n BIGINT, k STRING) WITH ('connector' = 'filesystem', 'path' = 'input',
    'format' = 'json', 'source.monitor-interval' = '20 ms');";

fn put(work: &Path, name: &str, rows: &[TestProducerRecord]) {
    let lines = rows.iter().flat_map(|row| [row.value.as_deref().unwrap_or_default(), b"\n"].concat());
    std::fs::create_dir_all(work.join("input")).expect("writable");
    std::fs::write(work.join(name), lines.collect::<Vec<u8>>()).expect("writable");
    std::fs::rename(work.join(name), work.join("input").join(name)).expect("same disk");
}

#[test]
fn spooled_rows_reach_their_original_target_after_table_change() {
    let kafka = KafkaServer::start(KafkaServerOptions::default());
    let (client, first, work) = (kafka.client().clone(), topics(kafka.client()), work());
    let second = topics(&client);
    let state = work.path().join("state");
    let start = |to: &SinkTestTopics, with: &str| {
        let sql = with_source(&copy(&client, to, FOLLOW, with), FILES);
        EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state"]).start().expect("efctl starts")
    };
    let visible = |topics: &SinkTestTopics, rows: usize| {
        let mut counter = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
        move || counter.records() >= rows
    };
    // This closure lets the job complete checkpoints with rows that the frozen broker does not accept, then kills the job.
    let hold = |mut running: ef_tests::RunningEfctl, name: &str, rows: std::ops::Range<i64>| {
        kafka.freeze();
        put(work.path(), name, &numbers(rows));
        let before = newest_manifest(&state);
        running.until(|| newest_manifest(&state) > before + 20).expect("checkpoints go on");
        running.signal(libc::SIGKILL);
        running.wait().expect("it has ended");
        kafka.thaw();
    };
    put(work.path(), "a", &numbers(0..1000));
    let mut running = start(&first, EXACTLY_ONCE);
    running.until(visible(&first, 1000)).expect("rows come");
    hold(running, "b", 1000..2000);
    put(work.path(), "c", &numbers(2000..3000));
    let mut running = start(&second, EXACTLY_ONCE);
    running.until(visible(&first, 2000)).expect("those of before come to where they were to go");
    running.until(visible(&second, 1000)).expect("rows come");
    hold(running, "d", 3000..4000);
    put(work.path(), "e", &numbers(4000..5000));
    let mut running = start(&second, "'sink.delivery-guarantee' = 'at-least-once'");
    running.until(visible(&second, 3000)).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_exact(&client, &first.output, 0..2000);
    assert_exact(&client, &second.output, 2000..5000);
}

#[test]
fn rows_are_committed_with_default_checkpoint_settings() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    client.produce(&topics.input, &numbers(0..1000)).expect("rows are written");
    let sql = copy(client, &topics, FOLLOW, EXACTLY_ONCE);
    let sql = sql.replace("SET 'execution.checkpointing.interval' = '50 ms';", "");
    let mut running = EfctlRun::sql(work.path(), &sql).start().expect("efctl starts");
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    running.until(|| visible.records() >= 1000).expect("rows come");
    assert!(!running.ended(), "it follows the topic");
}

#[test]
fn expired_marker_stops_the_job_until_the_user_decides() {
    let kafka = KafkaServer::start(KafkaServerOptions::default());
    let (client, topics, work) = (kafka.client().clone(), topics(kafka.client()), work());
    let put = |name: &str, rows: &[TestProducerRecord]| put(work.path(), name, rows);
    let run = |with: &str| {
        let sql = with_source(&copy(&client, &topics, FOLLOW, &format!("{EXACTLY_ONCE}{with}")), FILES);
        EfctlRun::sql(work.path(), &sql).args(&["--state-dir", "state"])
    };
    put("a.ndjson", &numbers(0..1000));
    let mut running = run("").start().expect("efctl starts");
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    let state = work.path().join("state");
    running.until(|| visible.records() >= 1000).expect("rows come");
    // Wait for another checkpoint, which records which rows the sink has committed to Kafka.
    let known = newest_manifest(&state);
    running.until(|| newest_manifest(&state) > known + 2).expect("checkpoints go on");
    kafka.freeze();
    put("b.ndjson", &numbers(1000..2000));
    let before = newest_manifest(&state);
    running.until(|| newest_manifest(&state) > before + 20).expect("checkpoints go on");
    running.signal(libc::SIGKILL);
    running.wait().expect("it has ended");
    kafka.thaw();
    // Retry: after a long freeze, the controller briefly does not consider the broker alive.
    let deleted = wait::until(wait::PATIENCE, || {
        let groups = client.groups().unwrap_or_default();
        let markers: Vec<&String> = groups.iter().filter(|group| group.starts_with(&topics.output)).collect();
        !markers.is_empty() && client.delete_groups(&markers).is_ok()
    });
    assert!(deleted, "the markers are deleted");
    let failed = error(run("").done());
    assert!(failed.contains("set 'sink.marker-lost' to 'assume-committed'"), "{failed}");
    let mut running = run(", 'sink.marker-lost' = 'assume-lost'").start().expect("efctl starts");
    running.until(|| visible.records() >= 2000).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_exact(&client, &topics.output, 0..2000);
}

#[test]
fn restore_older_than_committed_output_is_refused_unless_allowed() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    let run = |with: &str, args: &[&str]| {
        let sql = copy(client, &topics, FOLLOW, &format!("{EXACTLY_ONCE}{with}"));
        let sql = format!("SET 'execution.checkpointing.num-retained' = '10000'; {sql}");
        EfctlRun::sql(work.path(), &sql).args(&["-p", "2"]).args(args)
    };
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    client.produce(&topics.input, &numbers(0..1000)).expect("rows are written");
    let mut running = run("", &["--state-dir", "state"]).start().expect("efctl starts");
    running.until(|| visible.records() >= 1000).expect("rows come");
    let (_, old) = checkpoints(&work.path().join("state")).pop_last().expect("rows are visible");
    client.produce(&topics.input, &numbers(1000..2000)).expect("rows are written");
    running.until(|| visible.records() >= 2000).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    let old = old.to_str().expect("text");
    let failed = error(run("", &["--state-dir", "state", "--from-savepoint", old]).done());
    assert!(failed.contains("is older than the job's newest"), "{failed}");
    // Restoring an old checkpoint as a new job must fail: the epochs that the sink recorded in Kafka show that later
    // rows were already written.
    let failed = error(run("", &["--state-dir", "other", "--from-savepoint", old]).done());
    assert!(failed.contains("already and would be written again: start from a newer checkpoint"), "{failed}");
    assert_eq!(newest_manifest(&work.path().join("other")), 0, "what is refused leaves no checkpoint behind");
    assert_exact(client, &topics.output, 0..2000);
    // Check that the original job still works after another job's restore was refused.
    client.produce(&topics.input, &numbers(2000..3000)).expect("rows are written");
    let mut running = run("", &["--state-dir", "state"]).start().expect("efctl starts");
    running.until(|| visible.records() >= 3000).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_exact(client, &topics.output, 0..3000);
    let allowed = run(", 'sink.allow-output-rewind' = 'true'", &["--state-dir", "third", "--from-savepoint", old]);
    let mut running = allowed.start().expect("efctl starts");
    // Expect 5000 records: 3000 rows, plus 2000 that restoring the old checkpoint wrote again.
    running.until(|| visible.records() >= 5000).expect("rows come");
    running.signal(libc::SIGINT);
    running.wait().expect("it stops");
    assert_eq!(visible.records(), 5000);
}

#[test]
fn second_successor_of_a_checkpoint_is_refused_unless_allowed() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    let run = |with: &str, args: &[&str]| {
        let sql = copy(client, &topics, FOLLOW, &format!("{EXACTLY_ONCE}{with}"));
        EfctlRun::sql(work.path(), &sql).args(args)
    };
    let mut visible = client.counter(&topics.output, ConsumerIsolation::Committed).expect("it can be read");
    let mut deliver = |job: EfctlRun, rows: std::ops::Range<i64>, records| {
        client.produce(&topics.input, &numbers(rows)).expect("rows are written");
        let mut running = job.start().expect("efctl starts");
        running.until(|| visible.records() >= records).expect("rows come");
        running.signal(libc::SIGINT);
        running.wait().expect("it stops");
    };

    deliver(run("", &["--state-dir", "first"]), 0..100, 100);
    let (_, last) = checkpoints(&work.path().join("first")).pop_last().expect("rows are visible");
    let last = last.to_str().expect("text");
    deliver(run("", &["--state-dir", "second", "--from-savepoint", last]), 100..200, 200);
    deliver(run("", &["--state-dir", "second"]), 200..300, 300);

    // The first job's own commit marker has not moved since its last checkpoint.
    let failed = error(run("", &["--state-dir", "third", "--from-savepoint", last]).done());
    assert!(failed.contains("already and would be written again"), "{failed}");
    assert_exact(client, &topics.output, 0..300);

    deliver(run(", 'sink.allow-output-rewind' = 'true'", &["--state-dir", "first"]), 300..400, 600);
    deliver(run("", &["--state-dir", "first"]), 400..500, 700);
}

#[test]
fn sink_mistakes_are_reported_before_any_row_is_read() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    client.produce(&topics.input, &numbers(0..10)).expect("rows are written");
    let run = |sql: &str| {
        let done = EfctlRun::sql(work.path(), sql).done();
        assert!(matches!(done.code, Some(1 | 2)), "it must fail\n{}\n{}", done.stdout, done.stderr);
        done.stderr
    };
    let sql = copy(client, &topics, BOUNDED, EXACTLY_ONCE);
    let failed = run(&sql.replace(&format!("'topic' = '{}'", topics.output), "'topic' = 'no-such-topic'"));
    assert!(failed.contains("table \"result\": topic \"no-such-topic\" does not exist at"), "{failed}");
    let failed = run(&sql.replace("'exactly-once'", "'exactly_twice'"));
    assert!(failed.contains("expected 'exactly-once', 'at-least-once' or 'none'"), "{failed}");
    let failed = run(&sql.replace("'key.format' = 'raw', ", ""));
    assert!(failed.contains("'key.format' is missing"), "{failed}");
    // Change the broker address only in the sink table's part of the SQL.
    let (head, tail) = sql.split_at(sql.find("CREATE TABLE result").expect("there"));
    let failed = run(&format!("{head}{}", tail.replace(client.bootstrap(), "127.0.0.1:1")));
    let nobody = format!("table \"result\": topic \"{}\": no broker of 127.0.0.1:1 answered", topics.output);
    assert!(failed.contains(&nobody), "{failed}");
}

#[test]
fn wrong_password_fails_the_job_with_each_guarantee() {
    let options = KafkaServerOptions { users: vec![("writer", "t0p-secret")], ..KafkaServerOptions::default() };
    let kafka = KafkaServer::start(options);
    let topics = topics(kafka.client());
    let work = work();
    let login = |secret: &str| {
        format!(
            "'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'PLAIN',
             'properties.sasl.username' = 'writer', 'properties.sasl.password' = '${{secret:{secret}}}'"
        )
    };
    kafka.client().produce(&topics.input, &numbers(0..10)).expect("rows are written");
    kafka.client().allow("writer", AclResource::Topic(&topics.input), AclPermission::Read).expect("a permission");
    kafka.client().allow("writer", AclResource::Group(&topics.input), AclPermission::Read).expect("a permission");

    for guarantee in ["exactly-once", "at-least-once", "none"] {
        let source = format!("{BOUNDED}, {}", login("right"));
        let sink = format!("'sink.delivery-guarantee' = '{guarantee}', {}", login("wrong"));
        let done = EfctlRun::sql(work.path(), &copy(kafka.client(), &topics, &source, &sink))
            .env("EDGEFLOW_SECRET_RIGHT", "t0p-secret")
            .env("EDGEFLOW_SECRET_WRONG", "wrong-canary")
            .done();

        assert_eq!(done.code, Some(1), "{guarantee}: {}", done.stderr);
        assert!(done.stderr.contains("authentication failed at"), "{guarantee}: {}", done.stderr);
        assert!(!done.stderr.contains("wrong-canary"), "{guarantee}: {}", done.stderr);
    }
}

#[test]
fn missing_write_or_transactional_id_permission_is_reported() {
    let options = KafkaServerOptions { users: vec![("writer", "t0p-secret")], ..KafkaServerOptions::default() };
    let kafka = KafkaServer::start(options);
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    client.produce(&topics.input, &numbers(0..10)).expect("rows are written");
    let login = "'properties.security.protocol' = 'SASL_PLAINTEXT', 'properties.sasl.mechanism' = 'PLAIN',
                 'properties.sasl.username' = 'writer', 'properties.sasl.password' = '${secret:kafka}'";
    let sql = copy(client, &topics, &format!("{BOUNDED}, {login}"), &format!("{EXACTLY_ONCE}, {login}"));
    let run = || EfctlRun::sql(work.path(), &sql).env("EDGEFLOW_SECRET_KAFKA", "t0p-secret").done();
    let allow = |resource: AclResource, right| client.allow("writer", resource, right).expect("a right is given");
    allow(AclResource::Topic(&topics.input), AclPermission::Read);
    allow(AclResource::Group(&topics.input), AclPermission::Read);
    allow(AclResource::Topic(&topics.output), AclPermission::Describe);
    let names = |what: &str| {
        let mut last = String::new();
        // The broker may take a moment to enforce a permission.
        let said = wait::until(wait::PATIENCE, || {
            let done = run();
            last = done.stderr;
            done.code == Some(1) && last.contains(what)
        });
        assert!(said, "expected `{what}` in {last}");
    };
    names(&format!("transactional id \"{}-", topics.output));
    let ids = format!("{}*", topics.output);
    allow(AclResource::TransactionalId(&ids), AclPermission::All);
    names(&format!("group \"{}-", topics.output));
    allow(AclResource::Group(&ids), AclPermission::All);
    names(&format!("topic \"{}\": not authorised", topics.output));
    allow(AclResource::Topic(&topics.output), AclPermission::Write);
    allow(AclResource::Topic(&topics.output), AclPermission::Read);
    let mut last = String::new();
    let ran = wait::until(wait::PATIENCE, || {
        let done = run();
        last = done.stderr;
        done.code == Some(0)
    });
    assert!(ran, "{last}");
    assert_exact(client, &topics.output, 0..10);
}

/// Generates numbered rows, each with a kilobyte of incompressible text.
pub fn random_rows(numbers: std::ops::Range<i64>) -> Vec<TestProducerRecord> {
    let mut chance = SmallRng::seed_from_u64(3);
    let mut text = || (0..1000).map(|_| chance.random_range(b'a'..=b'z') as char).collect::<String>();
    let row = |n: i64| {
        let key = n % KEYS;
        let row = TestProducerRecord::new(format!("{{\"n\": {n}, \"k\": \"key-{key}\", \"text\": \"{}\"}}", text()));
        row.partition((key % 3) as i32)
    };
    numbers.map(row).collect()
}

/// SQL that copies rows with a text column from one topic to another, all within one checkpoint.
pub fn copy_texts(client: &TestKafkaClient, topics: &SinkTestTopics, with: &str) -> String {
    copy(client, topics, BOUNDED, &format!("'properties.compression.type' = 'none', {with}"))
        .replace("(n BIGINT, k STRING)", "(n BIGINT, k STRING, text STRING)")
        .replace("SELECT n, k FROM", "SELECT n, k, text FROM")
        .replace("'50 ms'", "'1 h'")
}

#[test]
fn small_rows_arrive_in_a_topic_that_takes_no_large_batches() {
    let kafka = KafkaServer::shared();
    let client = kafka.client();
    for guarantee in ["exactly-once", "at-least-once"] {
        let (topics, work) = (topics(client), work());
        let low = SinkTestTopics { output: format!("{}-low", topics.output), ..topics };
        client.create_topic(&low.output, 1, &[("max.message.bytes", "20000")]).expect("a topic is made");
        client.produce(&low.input, &random_rows(0..5000)).expect("rows are written");
        let sql = copy_texts(client, &low, &format!("'sink.delivery-guarantee' = '{guarantee}'"));
        EfctlRun::sql(work.path(), &sql).done().success();
        let records = client.read_all(&low.output, ConsumerIsolation::Committed).expect("it can be read");
        let mut found: Vec<i64> = records.iter().map(number).collect();
        assert!(guarantee == "at-least-once" || found.len() == 5000, "{} rows", found.len());
        found.sort();
        found.dedup();
        assert_eq!(found, (0..5000).collect::<Vec<_>>());
        // A single row that is too large is reported with its size.
        let large = sql.replace("SELECT n, k, text FROM", "SELECT n, k, REPEAT(text, 30) FROM");
        let failed = error(EfctlRun::sql(work.path(), &large).done());
        assert!(failed.contains("'max.message.bytes' does not allow a batch with a record of"), "{failed}");
    }
}

#[test]
fn a_row_that_is_too_large_for_a_record_fails_the_job_by_name() {
    let kafka = KafkaServer::shared();
    let (client, topics, work) = (kafka.client(), topics(kafka.client()), work());
    client.produce(&topics.input, &numbers(0..10)).expect("rows are written");
    let sql = copy(client, &topics, BOUNDED, EXACTLY_ONCE)
        .replace("SELECT n, k FROM", "SELECT n, CASE WHEN n = 7 THEN REPEAT('x', 2000000) ELSE k END FROM");
    let failed = error(EfctlRun::sql(work.path(), &sql).done());
    assert!(
        failed.contains("table `result`: a row with the key xxx") && failed.contains("'properties.max.request.size'"),
        "{failed}"
    );
}
