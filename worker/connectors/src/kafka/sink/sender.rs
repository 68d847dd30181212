//! Sends rows immediately, and makes sure that they arrive: unacknowledged rows are retained, and are resent by a new
//! producer if [`refusal`](super::refusal) allows it. If the guarantee allows losses, no rows are retained, and lost
//! ones are counted. A record that the broker refuses through its own fault is rejected, and not resent.

use super::deliveries::{KafkaDeliveryReports, KafkaSinkFailure, KafkaSinkIdentity};
use super::outbox::UnacknowledgedRecords;
use super::producer::{KafkaPartitioner, batch_bytes, partition_count, send};
use super::record::KafkaProducerRecord;
use super::refusal::RejectionRetryState;
use super::{START, client};
use crate::RejectedRows;
use crate::error::{Error, ErrorCode, Result};
use ef_proto::connector::SinkPartitioner;
use rdkafka::config::ClientConfig;
use rdkafka::error::KafkaError;
use rdkafka::producer::{BaseProducer, Producer};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Memory limit for the rows retained for resending, from the oldest unacknowledged one on. At the limit, one
/// unresponsive partition blocks the rows for all partitions.
const OUTBOX_BYTES: usize = 8 << 20;

const PIECE: Duration = Duration::from_millis(100);

/// With guarantee 'none' a barrier still waits for acknowledgements, for up to this many polls of the producer, so that
/// a job that ends normally loses no rows.
const LOSSY_PIECES: u32 = 100;

/// Sends records to Kafka without transactions, and resends them with a new producer after a temporary rejection.
pub struct KafkaRecordSender {
    config: ClientConfig,
    producer: BaseProducer<KafkaDeliveryReports>,
    whose: KafkaSinkIdentity,
    partitions: KafkaPartitioner,
    outbox: UnacknowledgedRecords,
    tolerance: RejectionRetryState,
    /// The broker's last rejection counts as resolved once all records before this sequence number are acknowledged.
    refused_upto: usize,
    rejected: RejectedRows,
    lossy: bool,
    /// Rows that the client did not accept, if losses are allowed.
    lost: u64,
    started: Instant,
    left: Arc<AtomicBool>,
}

impl KafkaRecordSender {
    /// `patience`: how long the start waits for the topic before it fails; None: the job starts without the topic.
    pub fn open(
        mut config: ClientConfig,
        whose: KafkaSinkIdentity,
        mut partitions: KafkaPartitioner,
        rejected: RejectedRows,
        lossy: bool,
        patience: Option<Duration>,
    ) -> Result<KafkaRecordSender> {
        if !lossy {
            // With idempotence, the client's retries neither reorder nor duplicate the rows of a partition.
            config.set("enable.idempotence", "true").set("acks", "all");
            if config.get("delivery.timeout.ms").is_none() {
                // Disable the delivery timeout: during a broker outage rows and barriers wait, and the delay shows in
                // the checkpoint.
                config.set("message.timeout.ms", "0");
            }
        }

        let producer = connect(&config, &whose, &rejected)?;
        if patience.is_some() || partitions.by != SinkPartitioner::Default {
            let count = partition_count(&producer, &whose.topic, patience.unwrap_or(START));
            partitions.count = count.map_err(|e| producer.context().explain(&whose, &e))?;
        }

        #[expect(
            clippy::disallowed_methods,
            reason = "the wait for an unknown topic is measured in real time, not with the job's clock"
        )]
        let started = Instant::now();

        Ok(KafkaRecordSender {
            tolerance: RejectionRetryState::new(batch_bytes(&config)),
            config,
            producer,
            whose,
            partitions,
            outbox: UnacknowledgedRecords::new(),
            refused_upto: 0,
            rejected,
            lossy,
            lost: 0,
            started,
            left: Arc::default(),
        })
    }

    pub fn left(&self) -> &Arc<AtomicBool> {
        &self.left
    }

    pub fn send(&mut self, record: KafkaProducerRecord<'_>) -> Result<()> {
        let partition = self.partitions.pick();
        if self.lossy {
            let sent = send(&self.producer, &self.whose.topic, partition, record, 0, &self.left);
            self.lost += u64::from(sent.is_err());
            return Ok(());
        }

        while self.outbox.bytes() > OUTBOX_BYTES {
            self.producer.poll(PIECE);
            self.check()?;
            self.stay()?;
        }

        let number = self.outbox.push(partition, &record);
        match send(&self.producer, &self.whose.topic, partition, record, number, &self.left) {
            Ok(()) => Ok(()),
            Err(error) => self.begin_again(error),
        }
    }

    /// Blocks until the brokers have acknowledged all rows.
    pub fn flush(&mut self) -> Result<()> {
        let mut pieces = 0;
        while self.producer.flush(PIECE).is_err() || !self.outbox.is_empty() {
            self.check()?;
            self.stay()?;
            pieces += 1;
            if self.lossy && pieces == LOSSY_PIECES {
                break;
            }
        }
        self.check()
    }

    /// Called after a batch of rows. While records are sent one by one, it waits for them all, because only then can a
    /// producer with full batches take over.
    pub fn end_batch(&mut self) -> Result<()> {
        if self.tolerance.is_isolating() { self.flush() } else { self.check() }
    }

    /// Processes delivery reports. Err: rows are lost, and the guarantee does not allow it.
    pub fn check(&mut self) -> Result<()> {
        self.producer.poll(Duration::ZERO);
        self.take_reports()?;
        let deliveries = self.producer.context();
        if self.outbox.is_empty() {
            deliveries.answered()
        } else {
            deliveries.waits()
        }

        match deliveries.failure() {
            Some(error) if !self.lossy => self.begin_again(error),
            // The lost rows are counted, and sending continues.
            Some(_) => {
                deliveries.forgive();
                Ok(())
            }
            None => {
                if self.outbox.first() >= self.refused_upto {
                    self.tolerance.settled();
                }
                if self.tolerance.is_isolating() && self.outbox.is_empty() {
                    self.tolerance.end_isolation();
                    self.replace_producer()?;
                }
                Ok(())
            }
        }
    }

    /// Forgets the records that the broker has acknowledged or refused.
    fn take_reports(&mut self) -> Result<()> {
        let deliveries = self.producer.context();
        self.outbox.acknowledge(deliveries.take_acknowledged());
        for record in deliveries.take_refused() {
            if self.lossy || self.outbox.reject(record.number) {
                record.reject(&self.whose.place(), &self.rejected)?;
            }
        }
        Ok(())
    }

    pub fn at(&self, now_ms: i64) {
        self.producer.context().context().at(now_ms);
    }

    pub fn rows_lost(&self) -> u64 {
        if self.lossy { self.lost + self.producer.context().failures() } else { 0 }
    }

    fn stay(&self) -> Result<()> {
        if self.left.load(Ordering::Relaxed) {
            Err(Error::new(ErrorCode::Unavailable, "the task was cancelled while it waited for Kafka"))
        } else {
            Ok(())
        }
    }

    fn replace_producer(&mut self) -> Result<()> {
        self.config.set("batch.size", self.tolerance.batch_bytes().to_string());
        self.producer = connect(&self.config, &self.whose, &self.rejected)?;
        Ok(())
    }

    /// Replaces the producer and sends all unacknowledged rows again, if that may help.
    fn begin_again(&mut self, mut error: KafkaError) -> Result<()> {
        loop {
            self.stay()?;
            let deliveries = self.producer.context().clone();
            match deliveries.why(&self.whose, &error) {
                KafkaSinkFailure::Refused(refusal, _)
                    if self.tolerance.allows(refusal, self.started.elapsed().as_millis() as u64) => {}
                _ => return Err(deliveries.explain(&self.whose, &error)),
            }

            deliveries.context().warn(&format!("rows are sent again by another producer: {error}"));
            // Replace the producer. Delivery reports that the old one has not received by now are abandoned.
            self.take_reports()?;
            self.replace_producer()?;
            self.outbox.acknowledge(deliveries.take_acknowledged());
            self.refused_upto = self.outbox.next();

            let producer = &self.producer;
            let topic = &self.whose.topic;
            let left = &self.left;
            let sent =
                self.outbox.each(|number, partition, record| send(producer, topic, partition, record, number, left));
            match sent {
                Ok(()) => return Ok(()),
                Err(again) => error = again,
            }
        }
    }
}

fn connect(
    config: &ClientConfig,
    whose: &KafkaSinkIdentity,
    rejected: &RejectedRows,
) -> Result<BaseProducer<KafkaDeliveryReports>> {
    let reports = KafkaDeliveryReports::new(whose, rejected.has_table().then(|| batch_bytes(config)));
    config.create_with_context(reports).map_err(|e| client::not_created(&e))
}

#[cfg(test)]
mod tests;
