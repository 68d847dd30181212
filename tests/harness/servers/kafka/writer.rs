//! A long-running producer that survives broker restarts: each row is written once and in order.

use super::client::{CALL_MAX, DeliveryErrorRecorder, TestKafkaClient, TestProducerRecord};
use anyhow::{Context, Result};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{Producer, ThreadedProducer};
use std::time::Duration;

/// Maximum number of rows queued for the broker.
const QUEUE: &str = "1000000";

/// An idempotent Kafka producer that retries unacknowledged rows indefinitely; the broker discards duplicates.
pub struct IdempotentTopicWriter {
    producer: ThreadedProducer<DeliveryErrorRecorder>,
    topic: String,
}

impl TestKafkaClient {
    pub fn writer(&self, topic: &str) -> Result<IdempotentTopicWriter> {
        let mut config = self.config();
        config.set("enable.idempotence", "true").set("message.timeout.ms", "0").set("linger.ms", "5");
        config.set("queue.buffering.max.messages", QUEUE);
        let producer = config.create_with_context(DeliveryErrorRecorder::default()).context("no producer")?;
        Ok(IdempotentTopicWriter { producer, topic: topic.into() })
    }
}

impl IdempotentTopicWriter {
    /// Queues a row, blocking only while the queue is full. Fails if an earlier row was rejected.
    pub fn write(&self, row: &TestProducerRecord) -> Result<()> {
        let mut record = row.record(&self.topic);
        loop {
            record = match self.producer.send(record) {
                Ok(()) => break,
                Err((KafkaError::MessageProduction(RDKafkaErrorCode::QueueFull), back)) => back,
                Err((e, _)) => return Err(e).with_context(|| format!("`{}` takes no row", self.topic)),
            };
            crate::wait::nap(Duration::from_millis(5));
        }
        let failed = self.producer.context().failure();
        failed.map_or(Ok(()), Err).with_context(|| format!("a row did not come to `{}`", self.topic))
    }
}

impl Drop for IdempotentTopicWriter {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // Rows that are not delivered within the timeout are abandoned.
            let _ = self.producer.flush(CALL_MAX);
        }
    }
}
