//! Jobs that write to PostgreSQL, Redis and Kafka. The servers first get the contents that they had when the jobs were killed.

use super::ResumedSample;
use ef_tests::servers::kafka::{ConsumerIsolation, KafkaServer, TestKafkaClient, TestProducerRecord};
use ef_tests::servers::postgres::PostgresDatabase;
use ef_tests::servers::redis::{RespReply, TestRedisOptions, TestRedisServer};
use ef_tests::table::json;
use ef_tests::wait::{self, PATIENCE};
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::{Offset, TopicPartitionList};
use serde_json::Value;

const TOPIC: &str = "stored-11afbfd2";

#[test]
fn postgres_and_redis_tables_resume_without_a_lost_or_repeated_row() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sample = ResumedSample::unpack("databases", work.path());

    let database = PostgresDatabase::create("stored_11afbfd2");
    database.ask(&sample.read_file("postgres.sql"));
    let redis = TestRedisServer::start(TestRedisOptions::default());
    for line in sample.read_file("redis.ndjson").lines() {
        let words: Vec<&str> = serde_json::from_str(line).expect("a command");
        redis.ask(&words).expect("Redis runs it");
    }

    let redis_url = format!("redis://127.0.0.1:{}", redis.port());
    sample.environment = vec![
        ("EDGEFLOW_SECRET_POSTGRES", database.url()),
        ("EDGEFLOW_SECRET_REDIS", redis_url.clone()),
        ("EDGEFLOW_SECRET_SLOW_REDIS", redis_url),
    ];
    sample.start_both_modes("-p 2");

    sample.await_rows(|sample| {
        let values = redis.ask(&["EVAL", &sample.read_file("redis-rows.lua"), "0"]).expect("Redis runs it");
        let mut rows = sample.read_rows();
        rows.extend(values.list().into_iter().map(RespReply::text));
        rows.extend(database.ask("SELECT * FROM written").lines().map(String::from));
        rows.sort();
        rows
    });
}

fn restore_commit_marker(client: &TestKafkaClient, marker: &Value) {
    let mut offsets = TopicPartitionList::new();
    let mut partition = offsets.add_partition(TOPIC, 0);
    partition.set_offset(Offset::Offset(marker["offset"].as_i64().expect("an epoch"))).expect("a valid offset");
    partition.set_metadata(marker["metadata"].as_str().expect("a string"));

    let group = marker["group"].as_str().expect("a name");
    let consumer: BaseConsumer = client.config().set("group.id", group).create().expect("a consumer");
    // A new broker creates its topic of offsets on first use.
    let is_committed = wait::until(PATIENCE, || consumer.commit(&offsets, CommitMode::Sync).is_ok());
    assert!(is_committed);
}

#[test]
fn kafka_sink_sends_its_spooled_rows() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut sample = ResumedSample::unpack("kafka", work.path());

    let client = KafkaServer::shared().client();
    client.create_topic(TOPIC, 1, &[]).expect("a new topic");
    let committed = Vec::from_iter(sample.read_file("topic.ndjson").lines().map(TestProducerRecord::new));
    client.produce(TOPIC, &committed).expect("the broker accepts them");
    restore_commit_marker(client, &json(&work.path().join("marker.json")));

    let run = format!("efctl run kafka.sql -D broker={} --state-dir state", client.bootstrap());
    sample.start_with_manual_checkpoints(&run);
    sample.await_rows(|_| {
        let records = client.read_all(TOPIC, ConsumerIsolation::Committed).expect("the broker responds");
        let mut rows = Vec::from_iter(records.iter().map(|record| record.text().to_owned()));
        rows.sort();
        rows
    });
}
