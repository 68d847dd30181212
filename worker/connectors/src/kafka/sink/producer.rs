//! Producer code that both delivery guarantees share: configuration, partitioning of records, and topic metadata.

use super::deliveries::KafkaDeliveryReports;
use super::record::KafkaProducerRecord;
use super::refusal::BATCH_BYTES;
use crate::kafka::client;
use ef_proto::connector::SinkPartitioner;
use rdkafka::config::ClientConfig;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{BaseProducer, BaseRecord, Producer};
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Size of the largest record, unless 'properties.max.request.size' is set: the default of client and broker.
const MESSAGE_BYTES: usize = 1_000_000;

/// Overhead of a record in bytes, besides its key and value.
const AROUND_BYTES: usize = 512;

/// Memory for rows in the client's queue, unless 'properties.queue.buffering.max.kbytes' is set.
const QUEUE_KBYTES: usize = 16 << 10;

/// How long the first request for metadata waits, after which a refused login is reported.
const FIRST_METADATA_WAIT: Duration = Duration::from_secs(2);

/// How long the producer is polled for the cause of a timeout.
const ERROR_REPORT_WAIT: Duration = Duration::from_millis(20);

/// Adds defaults to the configuration. Also returns the largest size of a record's key and value.
pub fn complete(mut config: ClientConfig) -> (ClientConfig, usize) {
    let message = number(&config, "message.max.bytes").unwrap_or(MESSAGE_BYTES);
    // The queue must hold the largest record: librdkafka would otherwise report a full queue forever.
    let least = message.div_ceil(1024);
    let queue = match number(&config, "queue.buffering.max.kbytes") {
        Some(wanted) => least.max(wanted),
        None => QUEUE_KBYTES.max(2 * least),
    };
    config.set("queue.buffering.max.kbytes", queue.to_string());

    let defaults = [
        // The default of Java's client, so that all producers put a key into the same partition.
        ("partitioner", "murmur2_random"),
        ("linger.ms", "5"),
        ("compression.type", "lz4"),
    ];

    for (name, value) in defaults {
        if config.get(name).is_none() {
            config.set(name, value);
        }
    }
    (config, message.saturating_sub(AROUND_BYTES))
}

pub fn number<T: FromStr>(config: &ClientConfig, name: &str) -> Option<T> {
    config.get(name).and_then(|text| text.parse().ok())
}

/// Caps timeouts at the transaction timeout: the client rejects longer ones, with an error about properties that the
/// user has not set. No call waits longer than the transaction anyway.
pub fn end_with_the_transaction(config: &mut ClientConfig, transaction_ms: u64) {
    for name in ["delivery.timeout.ms", "socket.timeout.ms"] {
        if number::<u64>(config, name).is_some_and(|ms| ms > transaction_ms) {
            config.set(name, transaction_ms.to_string());
        }
    }
}

pub fn batch_bytes(config: &ClientConfig) -> usize {
    number(config, "batch.size").unwrap_or(BATCH_BYTES)
}

/// Chooses the partition for records without a key.
#[derive(Clone, Copy, Debug)]
pub struct KafkaPartitioner {
    pub by: SinkPartitioner,
    /// The subtask index, used by the `fixed` partitioner.
    pub subtask: u32,
    /// The topic's number of partitions, once known.
    pub count: i32,
    next: i32,
}

impl KafkaPartitioner {
    pub fn new(by: SinkPartitioner, subtask: u32) -> KafkaPartitioner {
        KafkaPartitioner { by, subtask, count: 0, next: 0 }
    }

    pub fn pick(&mut self) -> Option<i32> {
        match self.by {
            SinkPartitioner::Default => None,
            _ if self.count == 0 => None,
            SinkPartitioner::Fixed => Some((self.subtask % self.count as u32) as i32),
            SinkPartitioner::RoundRobin => {
                self.next = (self.next + 1) % self.count;
                Some(self.next)
            }
        }
    }
}

/// Hands a record to the client, and blocks while the client's queue is full. `number`: identifies the record in
/// [`KafkaDeliveryReports`].
pub fn send(
    producer: &BaseProducer<KafkaDeliveryReports>,
    topic: &str,
    partition: Option<i32>,
    record: KafkaProducerRecord<'_>,
    number: usize,
    stop: &AtomicBool,
) -> Result<(), KafkaError> {
    let mut sent: BaseRecord<'_, [u8], [u8], usize> = BaseRecord::with_opaque_to(topic, number);
    (sent.partition, sent.key, sent.payload) = (partition, record.key, record.value);
    loop {
        match producer.send(sent) {
            Ok(()) => return Ok(()),
            Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), again)) => {
                if stop.load(Ordering::Relaxed) {
                    return Err(KafkaError::Canceled);
                }
                if let Some(error) = producer.context().failure() {
                    return Err(error);
                }
                producer.poll(Duration::from_millis(10));
                producer.context().waits();
                sent = again;
            }
            Err((error, _)) => return Err(error),
        }
    }
}

/// The number of the topic's partitions; an error if the topic does not exist.
pub fn partition_count(
    producer: &BaseProducer<KafkaDeliveryReports>,
    topic: &str,
    timeout: Duration,
) -> Result<i32, KafkaError> {
    let metadata = fetch_metadata(producer, topic, timeout)?;
    let unknown = || KafkaError::MetadataFetch(RDKafkaErrorCode::UnknownTopicOrPartition);
    let found = metadata.topics().iter().find(|found| found.name() == topic).ok_or_else(unknown)?;
    if let Some(error) = found.error() {
        return Err(KafkaError::MetadataFetch(error.into()));
    }
    match found.partitions().len() {
        0 => Err(unknown()),
        count => Ok(count as i32),
    }
}

/// A refused login or TLS handshake only makes the request time out. Its cause arrives when the producer is polled.
fn fetch_metadata(
    producer: &BaseProducer<KafkaDeliveryReports>,
    topic: &str,
    timeout: Duration,
) -> Result<Metadata, KafkaError> {
    let fetch = |wait: Duration| {
        producer.client().fetch_metadata(Some(topic), wait).inspect_err(|_| producer.poll(ERROR_REPORT_WAIT))
    };
    let may_succeed = |error: &KafkaError| {
        let is_refused = producer.context().context().last().is_some_and(|report| client::is_refusal(report.code));
        !is_refused && error.rdkafka_error_code().is_some_and(client::is_silence)
    };

    if timeout <= 2 * FIRST_METADATA_WAIT {
        return fetch(timeout);
    }
    match fetch(FIRST_METADATA_WAIT) {
        Err(error) if may_succeed(&error) => fetch(timeout - FIRST_METADATA_WAIT),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rdkafka::mocking::MockCluster;
    use rdkafka::producer::DefaultProducerContext;

    #[test]
    fn timeouts_are_capped_at_the_transaction_timeout() {
        let broker: MockCluster<'static, DefaultProducerContext> = MockCluster::new(1).expect("the mock starts");
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", broker.bootstrap_servers()).set("transactional.id", "slot");
        config.set("transaction.timeout.ms", "300000");
        // 'properties.request.timeout.ms' sets `socket.timeout.ms`.
        config.set("delivery.timeout.ms", "600000").set("socket.timeout.ms", "301000");
        assert!(config.create::<BaseProducer>().is_err(), "the client refuses it");
        end_with_the_transaction(&mut config, 300_000);
        config.create::<BaseProducer>().expect("accepted");
        config.set("delivery.timeout.ms", "1000");
        end_with_the_transaction(&mut config, 300_000);
        assert_eq!(config.get("delivery.timeout.ms"), Some("1000"));
    }

    #[test]
    fn the_queue_holds_the_largest_record() {
        for (set, queue_kbytes, record_bytes) in [
            (&[][..], 16 << 10, 999_488),
            (&[("message.max.bytes", "30000000")], 2 * 29_297, 29_999_488),
            (&[("message.max.bytes", "30000000"), ("queue.buffering.max.kbytes", "100")], 29_297, 29_999_488),
            (&[("queue.buffering.max.kbytes", "100")], 977, 999_488),
            (&[("queue.buffering.max.kbytes", "100000")], 100_000, 999_488),
        ] {
            let mut config = ClientConfig::new();
            for (name, value) in set {
                config.set(*name, *value);
            }
            let (config, record) = complete(config);
            assert_eq!(
                (number(&config, "queue.buffering.max.kbytes"), record),
                (Some(queue_kbytes), record_bytes),
                "{set:?}"
            );
        }
    }
}
