//! Rows that the producer or the broker refuses go to the error table, and all other rows are written.

use super::*;
use ef_tests::table::json;

const ROWS: i64 = 100;
const INCOMPRESSIBLE: i64 = 30;
/// As large as the incompressible row, but it fits into the topic when compressed.
const COMPRESSIBLE: i64 = 40;
const WITHOUT_KEY: i64 = 50;
const ABOVE_THE_PRODUCERS_LIMIT: i64 = ROWS - 1;

/// Writes the rows up to `rows` to the job's input.
fn write_input(work: &Path, rows: i64) {
    let mut random = SmallRng::seed_from_u64(3);
    let row = |n: i64| {
        let text: String = match n {
            INCOMPRESSIBLE => (0..30_000).map(|_| random.random_range(b'a'..=b'z') as char).collect(),
            COMPRESSIBLE => "x".repeat(30_000),
            ABOVE_THE_PRODUCERS_LIMIT => "x".repeat(1_100_000),
            _ => String::new(),
        };
        let key = (n != WITHOUT_KEY).then(|| format!("key-{n}"));
        TestProducerRecord::new(serde_json::json!({"n": n, "k": key, "text": text}).to_string())
    };
    put(work, "rows", &(0..rows).map(row).collect::<Vec<_>>());
}

/// Creates a compacted topic with a low size limit.
fn strict_topic(client: &TestKafkaClient) -> String {
    let topic = unique("strict");
    let settings = [("cleanup.policy", "compact"), ("max.message.bytes", "20000")];
    client.create_topic(&topic, 1, &settings).expect("a topic is made");
    topic
}

fn run(work: &Path, client: &TestKafkaClient, topic: &str, with: &str) -> FinishedRun {
    let sql = format!(
        "SET 'restart-strategy.type' = 'none';
         SET 'execution.checkpointing.interval' = '1 h';
         CREATE TABLE source (n BIGINT, k STRING, text STRING)
         WITH ('connector' = 'filesystem', 'path' = 'input', 'format' = 'json');
         CREATE TABLE bad (raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');
         CREATE TABLE result (n BIGINT, k STRING, text STRING) WITH ('connector' = 'kafka', 'topic' = '{topic}',
           'properties.bootstrap.servers' = '{}', 'properties.batch.size' = '16000', 'key.format' = 'raw', 'key.fields' = 'k',
           'value.format' = 'json', 'sink.transactional-id-prefix' = '{topic}', {with});
         INSERT INTO result SELECT n, k, text FROM source;",
        client.bootstrap()
    );
    EfctlRun::sql(work, &sql).args(&["-p", "1", "--state-dir", "state", "--summary-json", "summary"]).done()
}

/// Asserts that the error table has exactly these rows, each with words of its reason, and that they are counted.
#[track_caller]
fn assert_rejected(work: &Path, expected: &[(i64, &str)]) {
    let errors = ef_tests::rows::directory(&work.join("bad"));
    let errors: Vec<Value> = errors.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    for (n, why) in expected {
        let of_row = |error: &&Value| error["raw"].as_str().expect("text").starts_with(&format!("{{\"n\":{n},"));
        let reason = errors.iter().find(of_row).and_then(|error| error["error"].as_str());
        assert!(reason.is_some_and(|reason| reason.contains(why)), "row {n}: {reason:?}");
    }
    assert_eq!(errors.len(), expected.len());
    assert_eq!(json(&work.join("summary"))["dropped_rows"], expected.len());
}

/// Asserts that the topic has each of the other rows once, in order.
#[track_caller]
fn assert_written(client: &TestKafkaClient, topic: &str) {
    let records = client.read_all(topic, ConsumerIsolation::Committed).expect("it can be read");
    let expected = (0..ABOVE_THE_PRODUCERS_LIMIT).filter(|n| ![INCOMPRESSIBLE, WITHOUT_KEY].contains(n));
    assert_eq!(records.iter().map(number).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
}

#[test]
fn refused_rows_reach_the_error_table_also_from_a_checkpoint() {
    let kafka = KafkaServer::shared();
    let client = kafka.client();
    let too_large = (INCOMPRESSIBLE, "'max.message.bytes'");

    let (topic, direct) = (strict_topic(client), work());
    write_input(direct.path(), ROWS);
    run(direct.path(), client, &topic, "'sink.delivery-guarantee' = 'at-least-once', 'error.table' = 'bad'").success();
    let above = (ABOVE_THE_PRODUCERS_LIMIT, "'properties.max.request.size'");
    assert_rejected(direct.path(), &[too_large, (WITHOUT_KEY, "the row's key is NULL"), above]);
    assert_written(client, &topic);

    // Without an error table, the job fails with the rows in its checkpoint.
    let (topic, work) = (strict_topic(client), work());
    let work = work.path();
    write_input(work, ABOVE_THE_PRODUCERS_LIMIT);
    let failed = error(run(work, client, &topic, EXACTLY_ONCE));
    assert!(failed.contains("table \"result\""), "{failed}");
    let copied = std::process::Command::new("cp").args(["-a", "state", "failed"]).current_dir(work).status();
    assert!(copied.expect("cp starts").success());
    let in_checkpoint = [too_large, (WITHOUT_KEY, "the broker refuses the record as invalid")];
    run(work, client, &topic, "'error.table' = 'bad'").success();
    assert_rejected(work, &in_checkpoint);
    assert_written(client, &topic);

    // The state after a crash between Kafka's commit and the next checkpoint: the error table has lost the rows.
    for directory in ["state", "bad"] {
        std::fs::remove_dir_all(work.join(directory)).expect("it is ours");
    }
    std::fs::rename(work.join("failed"), work.join("state")).expect("same disk");
    run(work, client, &topic, "'error.table' = 'bad'").success();
    assert_rejected(work, &in_checkpoint);
    assert_written(client, &topic);
}

#[test]
fn more_refused_rows_than_one_marker_lists_reach_the_error_table_after_a_crash() {
    const REFUSED: usize = 900;
    let client = KafkaServer::shared().client();
    let (topic, work) = (strict_topic(client), work());
    let work = work.path();

    // The broker refuses the first row, so the job fails with all rows in its checkpoint.
    let row = |n: usize| {
        let row = serde_json::json!({"n": n, "k": (n > 0).then(|| n.to_string()), "text": "x".repeat(2_000)});
        TestProducerRecord::new(row.to_string())
    };
    put(work, "rows", &(0..REFUSED).map(row).collect::<Vec<_>>());
    error(run(work, client, &topic, EXACTLY_ONCE));
    ef_tests::fleet::station::copy_directory(&work.join("state"), &work.join("failed"));

    let strict = "'error.table' = 'bad', 'properties.max.request.size' = '1500'";
    run(work, client, &topic, strict).success();
    for directory in ["state", "bad"] {
        std::fs::remove_dir_all(work.join(directory)).expect("it is ours");
    }
    std::fs::rename(work.join("failed"), work.join("state")).expect("same disk");

    run(work, client, &topic, strict).success();
    assert_eq!(ef_tests::rows::directory(&work.join("bad")).lines().count(), REFUSED);
}
