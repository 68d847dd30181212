//! A librdkafka client for tests: produces records, reads whole topics at either isolation level, and reads the
//! committed offsets of groups with their metadata.

use crate::wait;
use anyhow::{Context, Result, bail, ensure};
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::message::{Header, Headers, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::{ClientConfig, ClientContext, Message, Offset, TopicPartitionList};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Timeout of one call to the broker.
pub const CALL_MAX: Duration = Duration::from_secs(60);
/// Maximum time for a broker to write a transaction's commit markers to its topics, even under load.
const SETTLES: Duration = Duration::from_secs(30);

/// A record that a test produces to a Kafka topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TestProducerRecord {
    pub key: Option<Vec<u8>>,
    /// The record's value; None for a tombstone.
    pub value: Option<Vec<u8>>,
    /// The target partition; None to choose it by the key's hash.
    pub partition: Option<i32>,
    /// The record's timestamp in milliseconds since 1970; None for the current time.
    pub timestamp: Option<i64>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl TestProducerRecord {
    pub fn new(value: impl Into<Vec<u8>>) -> TestProducerRecord {
        TestProducerRecord { value: Some(value.into()), ..TestProducerRecord::default() }
    }

    pub fn tombstone(key: impl Into<Vec<u8>>) -> TestProducerRecord {
        TestProducerRecord { key: Some(key.into()), ..TestProducerRecord::default() }
    }

    pub fn key(self, key: impl Into<Vec<u8>>) -> TestProducerRecord {
        TestProducerRecord { key: Some(key.into()), ..self }
    }

    pub fn partition(self, partition: i32) -> TestProducerRecord {
        TestProducerRecord { partition: Some(partition), ..self }
    }

    pub fn timestamp(self, timestamp: i64) -> TestProducerRecord {
        TestProducerRecord { timestamp: Some(timestamp), ..self }
    }

    /// Converts the row to a producer record, without its headers.
    pub fn record<'a>(&'a self, topic: &'a str) -> BaseRecord<'a, [u8], [u8]> {
        let mut record: BaseRecord<[u8], [u8]> = BaseRecord::to(topic);
        record.key = self.key.as_deref();
        record.payload = self.value.as_deref();
        record.partition = self.partition;
        record.timestamp = self.timestamp;
        record
    }

    pub fn header(mut self, key: &str, value: impl Into<Vec<u8>>) -> TestProducerRecord {
        self.headers.push((key.to_string(), Some(value.into())));
        self
    }
}

/// A record that a test has read from a Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TestConsumerRecord {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: Option<i64>,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl TestConsumerRecord {
    /// The value as a string; empty for a tombstone.
    pub fn text(&self) -> &str {
        std::str::from_utf8(self.value.as_deref().unwrap_or_default()).expect("the test wrote text")
    }
}

/// A Kafka consumer's `isolation.level`: whether it sees the records of uncommitted transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumerIsolation {
    /// `read_committed`: records up to the first open transaction, without aborted ones.
    Committed,
    /// `read_uncommitted`: all records that were ever written.
    Raw,
}

/// The offset and metadata that a Kafka consumer group has committed for a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    pub offset: i64,
    pub metadata: String,
}

/// A test's client of one Kafka broker, authenticated as one user.
#[derive(Clone)]
pub struct TestKafkaClient {
    config: ClientConfig,
}

impl TestKafkaClient {
    /// A client without authentication or TLS.
    pub fn new(bootstrap: &str) -> TestKafkaClient {
        let config = ClientConfig::new();
        // Use short backoffs, to reconnect quickly after a broker restart.
        let quick = [("reconnect.backoff.ms", "50"), ("reconnect.backoff.max.ms", "500")];
        let client = TestKafkaClient { config }.set("bootstrap.servers", bootstrap);
        quick.iter().fold(client, |client, (key, value)| client.set(key, value))
    }

    /// Sets a librdkafka property.
    pub fn set(mut self, key: &str, value: &str) -> TestKafkaClient {
        self.config.set(key, value);
        self
    }

    pub fn login(self, user: &str, password: &str) -> TestKafkaClient {
        self.set("sasl.mechanism", "PLAIN").set("sasl.username", user).set("sasl.password", password)
    }

    pub fn bootstrap(&self) -> &str {
        self.config.get("bootstrap.servers").expect("every client has it")
    }

    /// The librdkafka configuration, for tests that create their own Kafka clients.
    pub fn config(&self) -> ClientConfig {
        self.config.clone()
    }

    /// Whether a broker responds to a metadata request within `limit`.
    pub fn answers(&self, limit: Duration) -> bool {
        let looker = self.looker(ConsumerIsolation::Raw);
        looker.is_ok_and(|looker| looker.fetch_metadata(None, limit).is_ok_and(|found| !found.brokers().is_empty()))
    }

    /// Produces the rows and waits until the broker has acknowledged them all.
    pub fn produce(&self, topic: &str, rows: &[TestProducerRecord]) -> Result<()> {
        let producer: BaseProducer<DeliveryErrorRecorder> =
            self.config.create_with_context(DeliveryErrorRecorder::default())?;
        for row in rows {
            send(&producer, topic, row).with_context(|| format!("cannot write to `{topic}`"))?;
        }
        producer.flush(CALL_MAX).with_context(|| format!("not everything came to `{topic}`"))?;
        producer.context().failure().map_or(Ok(()), Err).with_context(|| format!("`{topic}` refused a row"))
    }

    /// Produces the rows in one transaction with the transactional id `id`, and commits it.
    pub fn produce_committed(&self, id: &str, topic: &str, rows: &[TestProducerRecord]) -> Result<()> {
        let transactions = self.transactions(id, id)?;
        transactions.begin()?;
        rows.iter().try_for_each(|row| transactions.send(topic, row))?;
        transactions.commit()?;
        self.wait_closed(topic)
    }

    /// Waits until consumers see the end of all transactions: a broker acknowledges a commit before it writes the
    /// marker to the topic.
    pub fn wait_closed(&self, topic: &str) -> Result<()> {
        if wait::until(SETTLES, || self.lso_is_hw(topic).is_ok_and(|closed| closed)) {
            return Ok(());
        }
        bail!("a transaction stays open in topic {topic}")
    }

    /// Reads all records up to the topic's current end, ordered by partition and offset.
    pub fn read_all(&self, topic: &str, isolation: ConsumerIsolation) -> Result<Vec<TestConsumerRecord>> {
        let reader = self.looker(isolation)?;
        let mut left: BTreeMap<i32, i64> = BTreeMap::new();
        let mut assignment = TopicPartitionList::new();
        for (partition, (low, high)) in watermarks(&reader, topic)? {
            if low < high {
                left.insert(partition, high);
                assignment.add_partition_offset(topic, partition, Offset::Offset(low))?;
            }
        }
        reader.assign(&assignment)?;
        let mut records = Vec::new();
        let mut deadline = Instant::now() + CALL_MAX;
        while !left.is_empty() {
            match reader.poll(Duration::from_millis(100)) {
                Some(Ok(message)) => {
                    deadline = Instant::now() + CALL_MAX;
                    let (partition, offset) = (message.partition(), message.offset());
                    let Some(end) = left.get(&partition).copied() else { continue };
                    if offset < end {
                        records.push(record(&message));
                    }
                    if offset + 1 >= end {
                        left.remove(&partition);
                    }
                }
                // Stop at EOF: the last record may be followed by transaction markers and records hidden from this consumer.
                Some(Err(KafkaError::PartitionEOF(partition))) => drop(left.remove(&partition)),
                // librdkafka reconnects by itself when the broker is back.
                Some(Err(e)) if e.rdkafka_error_code() == Some(RDKafkaErrorCode::AllBrokersDown) => {}
                Some(Err(KafkaError::MessageConsumption(code))) if is_passing(code) => {}
                Some(Err(e)) => return Err(e).with_context(|| format!("cannot read `{topic}`")),
                None => ensure!(Instant::now() < deadline, "`{topic}`: nothing more came of partitions {left:?}"),
            }
        }
        records.sort_by_key(|record| (record.partition, record.offset));
        Ok(records)
    }

    /// Counts the records of a topic, from its beginning, as they become visible.
    pub fn counter(&self, topic: &str, isolation: ConsumerIsolation) -> Result<TopicRecordCounter> {
        let reader = self.looker(isolation)?;
        let mut assignment = TopicPartitionList::new();
        // After a broker restart, partitions briefly have no leader.
        let partitions = wait::found(wait::PATIENCE, || led(&reader, topic).ok());
        for partition in 0..partitions.with_context(|| format!("`{topic}` has no leaders"))? as i32 {
            assignment.add_partition_offset(topic, partition, Offset::Beginning)?;
        }
        reader.assign(&assignment)?;
        Ok(TopicRecordCounter { reader, records: 0 })
    }

    /// Names of the consumer groups that the broker knows.
    pub fn groups(&self) -> Result<Vec<String>> {
        let found = self.looker(ConsumerIsolation::Raw)?.fetch_group_list(None, CALL_MAX)?;
        Ok(found.groups().iter().map(|group| group.name().to_string()).collect())
    }

    /// The end offset of each partition at this isolation level.
    pub fn ends(&self, topic: &str, isolation: ConsumerIsolation) -> Result<Vec<i64>> {
        let ends = watermarks(&self.looker(isolation)?, topic)?;
        Ok(ends.into_values().map(|(_, high)| high).collect())
    }

    /// Whether no transaction is open in this topic: each partition's last stable offset equals its high watermark.
    /// Valid only while the topic is not being written to, because the two offsets are fetched separately.
    pub fn lso_is_hw(&self, topic: &str) -> Result<bool> {
        Ok(self.ends(topic, ConsumerIsolation::Committed)? == self.ends(topic, ConsumerIsolation::Raw)?)
    }

    /// A group's committed offsets by partition. Blocks while an open transaction has pending offsets, because the
    /// broker does not return them until it ends.
    pub fn committed(&self, group: &str, topic: &str) -> Result<BTreeMap<i32, GroupOffset>> {
        let mut config = self.config_of(ConsumerIsolation::Committed);
        let looker: BaseConsumer = config.set("group.id", group).create()?;
        let mut asked = TopicPartitionList::new();
        for partition in 0..led(&looker, topic)? as i32 {
            asked.add_partition(topic, partition);
        }
        let found =
            looker.committed_offsets(asked, CALL_MAX).with_context(|| format!("no offsets of group `{group}`"))?;
        let mut committed = BTreeMap::new();
        for element in found.elements() {
            element.error().with_context(|| format!("`{topic}` {}", element.partition()))?;
            if let Offset::Offset(offset) = element.offset() {
                let metadata = element.metadata().to_string();
                committed.insert(element.partition(), GroupOffset { offset, metadata });
            }
        }
        Ok(committed)
    }

    pub(super) fn looker(&self, isolation: ConsumerIsolation) -> Result<BaseConsumer> {
        self.config_of(isolation).create().context("no consumer")
    }

    fn config_of(&self, isolation: ConsumerIsolation) -> ClientConfig {
        let mut config = self.config();
        // librdkafka requires a consumer group id, although no offsets are committed.
        config.set("group.id", "ef-tests").set("enable.auto.commit", "false").set("enable.partition.eof", "true");
        config.set(
            "isolation.level",
            match isolation {
                ConsumerIsolation::Committed => "read_committed",
                ConsumerIsolation::Raw => "read_uncommitted",
            },
        );
        config
    }
}

/// A consumer that counts the records of a Kafka topic. It prefetches in the background and survives broker restarts.
pub struct TopicRecordCounter {
    reader: BaseConsumer,
    records: usize,
}

impl TopicRecordCounter {
    /// Number of records so far. Does not block.
    pub fn records(&mut self) -> usize {
        while let Some(polled) = self.reader.poll(Duration::ZERO) {
            // Ignore errors: they only report that a partition's current end was reached, or that the broker is unreachable.
            self.records += usize::from(polled.is_ok());
        }
        self.records
    }
}

/// Whether the error is transient: the broker has just restarted, or the topic was just created.
fn is_passing(code: RDKafkaErrorCode) -> bool {
    use RDKafkaErrorCode::*;
    matches!(code, BrokerTransportFailure | NotLeaderForPartition | LeaderNotAvailable | OperationTimedOut)
}

/// The topic's partition count; an error while any partition has no leader.
pub(super) fn led(looker: &BaseConsumer, topic: &str) -> Result<usize> {
    let metadata = looker.fetch_metadata(Some(topic), CALL_MAX)?;
    let [found] = metadata.topics() else { bail!("the broker says nothing of `{topic}`") };
    match found.error().map(RDKafkaErrorCode::from) {
        // An unknown topic has zero partitions.
        Some(RDKafkaErrorCode::UnknownTopicOrPartition) => return Ok(0),
        Some(code) => bail!("`{topic}`: {code}"),
        None => {}
    }
    let leaderless = found.partitions().iter().filter(|partition| partition.leader() < 0).count();
    ensure!(leaderless == 0, "{leaderless} partitions of `{topic}` have no leader");
    Ok(found.partitions().len())
}

/// The first offset and the end offset of each partition. For a `read_committed` consumer the end is the last stable offset.
fn watermarks(looker: &BaseConsumer, topic: &str) -> Result<BTreeMap<i32, (i64, i64)>> {
    let partitions = led(looker, topic)? as i32;
    ensure!(partitions > 0, "there is no topic `{topic}`");
    let of = |partition| {
        // The metadata names the leader of a new partition a moment before that broker leads it.
        let is_early = |e: &KafkaError| e.rdkafka_error_code() == Some(RDKafkaErrorCode::NotLeaderForPartition);
        let fetch = || looker.fetch_watermarks(topic, partition, CALL_MAX);
        let settled = wait::found(CALL_MAX, || Some(fetch()).filter(|it| !it.as_ref().is_err_and(is_early)));
        Ok((partition, settled.unwrap_or_else(fetch)?))
    };
    (0..partitions).map(of).collect()
}

fn record(message: &rdkafka::message::BorrowedMessage) -> TestConsumerRecord {
    let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
    TestConsumerRecord {
        partition: message.partition(),
        offset: message.offset(),
        timestamp: message.timestamp().to_millis(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().map(<[u8]>::to_vec),
        headers: headers.map(|header| (header.key.to_string(), header.value.map(<[u8]>::to_vec))).collect(),
    }
}

/// Queues a record, blocking while the producer's queue is full.
pub(super) fn send(
    producer: &BaseProducer<DeliveryErrorRecorder>,
    topic: &str,
    row: &TestProducerRecord,
) -> KafkaResult<()> {
    let mut headers = OwnedHeaders::new_with_capacity(row.headers.len());
    for (key, value) in &row.headers {
        headers = headers.insert(Header { key, value: value.as_ref() });
    }
    let mut record = row.record(topic);
    record.headers = (!row.headers.is_empty()).then_some(headers);
    loop {
        match producer.send(record) {
            Ok(()) => return Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => {
                producer.poll(Duration::from_millis(50));
                record = back;
            }
            Err((e, _)) => return Err(e),
        }
    }
}

/// A librdkafka producer context that stores the first delivery error.
#[derive(Default)]
pub struct DeliveryErrorRecorder {
    failed: Mutex<Option<KafkaError>>,
}

impl DeliveryErrorRecorder {
    pub fn failure(&self) -> Option<KafkaError> {
        self.failed.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl ClientContext for DeliveryErrorRecorder {}

impl ProducerContext for DeliveryErrorRecorder {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((e, _)) = result {
            self.failed.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(e.clone());
        }
    }
}
