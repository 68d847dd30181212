//! `'format' = 'avro-confluent'` over a real Kafka, with a mock of Confluent's schema registry: written rows can be
//! read back, a registry outage is reported and loses nothing, and invalid messages are handled as configured.

use ef_tests::EfctlRun;
use ef_tests::rows::directory;
use ef_tests::servers::http::{MockHttpResponse, MockHttpServer};
use ef_tests::servers::kafka::{ConsumerIsolation, KafkaServer, TestProducerRecord, unique};
use ef_tests::table::objects;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

struct Registry {
    http: MockHttpServer,
    away: Arc<AtomicBool>,
}

/// Starts a mock registry. Ids are assigned from 1, and equal schemas get the same id.
fn registry() -> Registry {
    let (away, schemas) = (Arc::new(AtomicBool::new(false)), Mutex::new(Vec::<String>::new()));
    let is_away = away.clone();
    let http = MockHttpServer::start(move |_, request| {
        if is_away.load(Ordering::Relaxed) {
            return Some(MockHttpResponse::new(503, r#"{"error_code":50003,"message":"leader not available"}"#));
        }
        let mut schemas = schemas.lock().expect("no answer panicked");
        Some(match request.target.strip_prefix("/schemas/ids/") {
            Some(id) => match id.parse::<usize>().ok().and_then(|id| schemas.get(id.checked_sub(1)?)) {
                Some(schema) => MockHttpResponse::new(200, json!({ "schema": schema }).to_string()),
                None => MockHttpResponse::new(404, r#"{"error_code":40403,"message":"Schema not found"}"#),
            },
            None if request.target.starts_with("/subjects/") => {
                let body: Value = serde_json::from_str(&request.body).expect("a request has a JSON object");
                let schema = body["schema"].as_str().expect("with a schema").to_string();
                let known = schemas.iter().position(|known| *known == schema);
                let at = known.unwrap_or_else(|| {
                    schemas.push(schema);
                    schemas.len() - 1
                });
                MockHttpResponse::new(200, json!({ "id": at + 1 }).to_string())
            }
            None => MockHttpResponse::new(200, r#"["AVRO"]"#),
        })
    });
    Registry { http, away }
}

fn table(kafka: &KafkaServer, topic: &str, registry: &Registry, more: &str) -> String {
    format!(
        "'connector' = 'kafka', 'topic' = '{topic}', 'properties.bootstrap.servers' = '{}', 'format' = 'avro-confluent',
         'avro-confluent.url' = '{}'{more}",
        kafka.bootstrap(),
        registry.http.url()
    )
}

fn write(kafka: &KafkaServer, topic: &str, registry: &Registry) -> String {
    let with = table(kafka, topic, registry, &format!(", 'avro-confluent.subject' = '{topic}-value'"));
    format!(
        "CREATE TABLE source (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
           'fields.n.start' = '0', 'fields.n.end' = '999');
         CREATE TABLE target (n BIGINT, name STRING, half DOUBLE) WITH ({with});
         INSERT INTO target SELECT n, CASE WHEN MOD(n, 3) > 0 THEN CONCAT('row ', CAST(n AS STRING)) END, n / 2E0 FROM source;"
    )
}

/// SQL that reads the Avro topic with a table that lacks one of the written columns, and has one column that was not written.
fn read(kafka: &KafkaServer, topic: &str, registry: &Registry, more: &str) -> String {
    let bounds = "'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset'";
    let with = table(kafka, topic, registry, &format!(", {bounds}{more}"));
    format!(
        "CREATE TABLE dead (`table` STRING, file STRING, line BIGINT, raw STRING, error STRING)
           WITH ('connector' = 'filesystem', 'path' = 'dead', 'format' = 'json');
         CREATE TABLE source (name STRING, n BIGINT, later INT) WITH ({with});
         CREATE TABLE result (name STRING, n BIGINT, later INT)
           WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'json');
         INSERT INTO result SELECT name, n, later FROM source;"
    )
}

/// Runs the job of [`write`] and waits until its rows are visible to every consumer.
#[track_caller]
fn written(kafka: &KafkaServer, topic: &str, registry: &Registry, work: &Path) {
    EfctlRun::sql(work, &write(kafka, topic, registry)).done().success();
    kafka.client().wait_closed(topic).expect("it was committed");
}

#[track_caller]
fn assert_read(work: &Path) {
    let mut found: Vec<Value> = objects(&directory(&work.join("result"))).into_iter().map(Value::Object).collect();
    found.sort_by_key(|row| row["n"].as_i64());
    let name = |n: i64| if n % 3 > 0 { json!(format!("row {n}")) } else { Value::Null };
    let expected: Vec<Value> = (0..1000).map(|n| json!({"name": name(n), "n": n, "later": null})).collect();
    assert_eq!(found, expected);
}

#[test]
fn what_is_written_with_a_registered_schema_is_read_with_another_one() {
    let kafka = KafkaServer::shared();
    let (topic, registry) = (unique("avro"), registry());
    kafka.client().create_topic(&topic, 2, &[]).expect("a topic is made");
    let work = tempfile::tempdir().expect("a temporary directory");
    written(kafka, &topic, &registry, work.path());
    let records = kafka.client().read_all(&topic, ConsumerIsolation::Committed).expect("it can be read");
    let head = |record: &[u8]| record[..5] == [0, 0, 0, 0, 1];
    assert!(records.len() == 1000 && records.iter().all(|record| record.value.as_deref().is_some_and(head)));
    EfctlRun::sql(work.path(), &read(kafka, &topic, &registry, "")).done().success();
    assert_read(work.path());
}

#[test]
fn registry_outage_is_reported_and_loses_no_rows() {
    let kafka = KafkaServer::shared();
    let (topic, registry) = (unique("away"), registry());
    kafka.client().create_topic(&topic, 1, &[]).expect("a topic is made");
    let work = tempfile::tempdir().expect("a temporary directory");
    let away = |is: bool| registry.away.store(is, Ordering::Relaxed);
    let fails = |sql: &str| {
        let done = EfctlRun::sql(work.path(), sql).done();
        assert_eq!(done.code, Some(1), "{}", done.stderr);
        let says = format!("schema registry {}: the registry responds with 503", registry.http.url());
        assert!(done.stderr.contains(&says) && done.stderr.contains("leader not available"), "{}", done.stderr);
    };
    away(true);
    fails(&write(kafka, &topic, &registry));
    assert_eq!(kafka.client().read_all(&topic, ConsumerIsolation::Committed).expect("it can be read"), []);
    away(false);
    written(kafka, &topic, &registry, work.path());
    away(true);
    fails(&read(kafka, &topic, &registry, ""));
    away(false);
    EfctlRun::sql(work.path(), &read(kafka, &topic, &registry, "")).done().success();
    assert_read(work.path());
}

#[test]
fn invalid_messages_fail_the_job_with_offset_or_go_to_error_table() {
    let kafka = KafkaServer::shared();
    let (topic, registry) = (unique("poison"), registry());
    kafka.client().create_topic(&topic, 1, &[]).expect("a topic is made");
    let work = tempfile::tempdir().expect("a temporary directory");
    written(kafka, &topic, &registry, work.path());
    let poison: [&[u8]; 5] = [b"", b"plain text", &[0, 0, 0, 0, 9, 2, 4], &[0, 0, 0], &[0, 0, 0, 0, 1, 2]];
    kafka.client().produce(&topic, &poison.map(TestProducerRecord::new)).expect("rows are written");
    EfctlRun::sql(work.path(), &read(kafka, &topic, &registry, ", 'error.table' = 'dead'")).done().success();
    assert_read(work.path());
    let dead = objects(&directory(&work.path().join("dead")));
    assert_eq!(dead.len(), poison.len(), "{dead:?}");
    assert!(dead.iter().all(|row| row["file"] == format!("{topic}/0")), "{dead:?}");
    assert!(dead[2]["error"].as_str().is_some_and(|error| error.contains('9')), "{dead:?}");
    let done = EfctlRun::sql(work.path(), &read(kafka, &topic, &registry, "")).done();
    assert_eq!(done.code, Some(1), "{}", done.stderr);
    assert!(done.stderr.contains(&format!("topic {topic} partition 0 offset")), "{}", done.stderr);
}

#[test]
fn debezium_avro_events_are_written_and_applied_by_key() {
    const ENVELOPE: &str = r#"{"type": "record", "name": "Envelope", "fields": [
        {"name": "before", "type": ["null", {"type": "record", "name": "Value", "fields": [
            {"name": "id", "type": "int"}, {"name": "amount", "type": ["null", "int"]}]}]},
        {"name": "after", "type": ["null", "Value"]}, {"name": "op", "type": "string"}]}"#;

    let kafka = KafkaServer::shared();
    let topic = unique("debezium");
    let registry = registry();
    let work = tempfile::tempdir().expect("a temporary directory");
    kafka.client().create_topic(&topic, 1, &[]).expect("the topic is created");
    let columns = "id INT, amount INT, PRIMARY KEY (id) NOT ENFORCED";
    let with = table(kafka, &topic, &registry, "").replace("avro-confluent", "debezium-avro-confluent");

    let insert = format!(
        "CREATE TABLE stock ({columns}) WITH ({with}, 'debezium-avro-confluent.schema' = '{ENVELOPE}');
         INSERT INTO stock VALUES (1, 5);"
    );
    EfctlRun::sql(work.path(), &insert).done().success();
    kafka.client().wait_closed(&topic).expect("the transaction is committed");
    let records = kafka.client().read_all(&topic, ConsumerIsolation::Committed).expect("the topic is readable");
    assert_eq!(records.len(), 1);
    assert_eq!(records[0].value.as_deref(), Some(&[0, 0, 0, 0, 1, 0, 2, 2, 2, 10, 2, b'c'][..]));

    // An update without the old row, a delete with only the key, and its tombstone.
    let events = [
        TestProducerRecord::new([0, 0, 0, 0, 1, 0, 2, 2, 2, 14, 2, b'u']),
        TestProducerRecord::new([0, 0, 0, 0, 1, 2, 2, 0, 0, 2, b'd']),
        TestProducerRecord::tombstone("1"),
        TestProducerRecord::new([0, 0, 0, 0, 1, 0, 2, 4, 2, 16, 2, b'c']),
        TestProducerRecord::new([0, 0, 0, 0, 1, 0, 2, 4, 2, 18, 2, b'u']),
    ];
    kafka.client().produce(&topic, &events).expect("the events are written");
    let copy = format!(
        "CREATE TABLE stock ({columns})
           WITH ({with}, 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset');
         CREATE TABLE result (id INT, amount INT)
           WITH ('connector' = 'filesystem', 'path' = 'result', 'format' = 'debezium-json');
         INSERT INTO result SELECT id, amount FROM stock;"
    );
    EfctlRun::sql(work.path(), &copy).done().success();

    let changes = objects(&directory(&work.path().join("result")));
    let mut rows: Vec<Value> = changes.iter().map(|change| change["after"].clone()).filter(Value::is_object).collect();
    for change in changes.iter().filter(|change| change["op"] == "d") {
        let index = rows.iter().position(|row| *row == change["before"]).expect("a retraction has the whole old row");
        rows.remove(index);
    }
    assert_eq!(rows, [json!({"id": 2, "amount": 9})]);
}
