//! The topics of the exactly-once tests: one with three partitions for the input, and one for each output, partitioned
//! by the rows' keys. Input rows are written once and in order, even if the broker fails.

use crate::servers::kafka::{IdempotentTopicWriter, TestKafkaClient, TestProducerRecord, unique};
use anyhow::Result;

/// Number of partitions of each topic.
pub const PARTITIONS: u32 = 3;

pub const OUTPUTS: [&str; 3] = ["echo", "sums", "windows"];

/// The Kafka topics of one exactly-once test run, on a broker that other tests may share.
#[derive(Clone, Debug)]
pub struct WorkloadTopics {
    bootstrap: String,
    /// Prefix of this run's names at the broker, such as topics and transactional ids.
    pub prefix: String,
}

impl WorkloadTopics {
    pub fn create(client: &TestKafkaClient) -> Result<WorkloadTopics> {
        let topics = WorkloadTopics { bootstrap: client.bootstrap().into(), prefix: unique("exact") };
        for of in OUTPUTS.iter().chain(&["input"]) {
            client.create_topic(&topics.of(of), PARTITIONS as i32, &[])?;
        }
        Ok(topics)
    }

    pub fn client(&self) -> TestKafkaClient {
        TestKafkaClient::new(&self.bootstrap)
    }

    /// The topic of the table with this name.
    pub fn of(&self, table: &str) -> String {
        format!("{}-{table}", self.prefix)
    }

    fn table(&self, name: &str) -> String {
        format!(
            "'connector' = 'kafka', 'topic' = '{}', 'properties.bootstrap.servers' = '{}',
             'properties.reconnect.backoff.max.ms' = '500'",
            self.of(name),
            self.bootstrap
        )
    }

    pub(super) fn input(&self) -> String {
        format!(
            "{}, 'properties.group.id' = '{}', 'scan.startup.mode' = 'earliest-offset', 'format' = 'json'",
            self.table("input"),
            self.prefix
        )
    }

    pub(super) fn output(&self, name: &str, key: &str, format: &str) -> String {
        format!(
            "{}, 'sink.delivery-guarantee' = 'exactly-once', 'sink.transactional-id-prefix' = '{}',
             'key.format' = 'json', 'key.fields' = '{key}', 'value.format' = '{format}'",
            self.table(name),
            self.prefix
        )
    }

    pub(super) fn writer(&self) -> IdempotentTopicWriter {
        self.client().writer(&self.of("input")).expect("the settings are right")
    }
}

/// Queues the rows for the input topic, without waiting for the broker.
pub(super) fn write(to: &IdempotentTopicWriter, partition: u32, ndjson: &str) {
    for line in ndjson.lines() {
        let row = TestProducerRecord::new(line).partition((partition % PARTITIONS) as i32);
        to.write(&row).unwrap_or_else(|e| panic!("the input takes no row: {e:#}"));
    }
}
