//! The requests to Kafka for one transactional id: fences the id, reads its commit marker, and commits rows together
//! with the marker. Temporary errors are distinguished from those that the user must fix. `slot` decides the order of
//! the requests. A record that the broker refuses fails its transaction; it is rejected, and the next attempt leaves it out.

mod retries;

use super::super::client;
use super::blob::ForkPoint;
use super::deliveries::{KafkaDeliveryReports, KafkaSinkFailure, KafkaSinkIdentity};
use super::forks::ForkCheck;
use super::mark::{CommitMarker, CommitPosition, EpochPart};
use super::marker_group::MarkerGroup;
use super::omitted::{OmittedRows, RecordPosition, format_marker};
use super::producer::{KafkaPartitioner, number, partition_count, send};
use super::record_fault::RecordFault;
use super::spool::SpoolSegment;
use crate::RejectedRows;
use crate::error::{Error, ErrorCode};
use ef_proto::connector::SinkPartitioner;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::ConsumerGroupMetadata;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::producer::{BaseProducer, Producer};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use retries::insist;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// Calls to a broker are split into waits of this length, so that a cancelled task ends soon.
const PIECE: Duration = Duration::from_millis(250);

/// Timeout of a call to a broker, as a number of 250 ms waits. The producer is then dropped, and a new one fences the
/// transactional id.
const PATIENCE: u32 = 240;

/// The Kafka client's retry backoff. Jitter may shorten it by a fifth.
const REPEATS_MS: u64 = 2_000;

/// If a commit returned within this time, the Kafka client cannot have retried its request.
const PROMPT: Duration = Duration::from_millis(REPEATS_MS / 4 * 3);

/// The timeouts for the two calls that end a Kafka transaction, counted in waits of 250 ms (`PIECE`).
#[derive(Clone, Copy, Debug)]
pub struct CommitTimeouts {
    pub marker: u32,
    pub commit: u32,
}

impl Default for CommitTimeouts {
    fn default() -> CommitTimeouts {
        // Time out `send_offsets_to_transaction` here, because librdkafka does not: while it looks for the group
        // coordinator, it can hang for minutes after the broker has recovered.
        CommitTimeouts { marker: 60, commit: PATIENCE }
    }
}

/// The Kafka clients for one transactional id: they fence the id, read how far it has written, and commit rows in transactions.
pub struct TransactionalProducer {
    whose: KafkaSinkIdentity,
    producer_config: ClientConfig,
    consumer_config: ClientConfig,
    partitions: KafkaPartitioner,
    patience: CommitTimeouts,
    rejected: RejectedRows,
    omitted: OmittedRows,
    /// The marker that was last read or sent. A refresh, which has no rows, repeats its stamp.
    last_marker: Option<CommitMarker>,
    forks: Vec<ForkPoint>,
    /// For fault injection in tests: the number of commits since a commit response was last dropped. None: no response
    /// is dropped.
    loses_after: Option<u32>,
    producer: Option<BaseProducer<KafkaDeliveryReports>>,
    group: Option<ConsumerGroupMetadata>,
    ended_twice: bool,
}

impl TransactionalProducer {
    pub fn new(
        whose: KafkaSinkIdentity,
        mut producer: ClientConfig,
        mut consumer: ClientConfig,
        partitions: KafkaPartitioner,
        patience: CommitTimeouts,
        rejected: RejectedRows,
    ) -> TransactionalProducer {
        producer.set("transactional.id", &whose.id);
        for name in ["retry.backoff.ms", "retry.backoff.max.ms"] {
            let wanted_ms: u64 = number(&producer, name).unwrap_or_default();
            producer.set(name, wanted_ms.max(REPEATS_MS).to_string());
        }

        // Set explicitly, or the long retry backoff would also delay the discovery of new partition leaders.
        producer.set("topic.metadata.refresh.fast.interval.ms", "100");
        consumer.set("isolation.level", "read_committed").set("enable.auto.commit", "false");

        TransactionalProducer {
            whose,
            producer_config: producer,
            consumer_config: consumer,
            partitions,
            patience,
            rejected,
            omitted: OmittedRows::default(),
            last_marker: None,
            forks: Vec::new(),
            loses_after: None,
            producer: None,
            group: None,
            ended_twice: false,
        }
    }

    /// Whether the client may have sent the last request to end a transaction more than once: it does so after a
    /// broken connection, without reporting it. Kafka may still process the first request, and end a later transaction
    /// of the same producer.
    pub fn ended_twice(&self) -> bool {
        self.ended_twice
    }

    /// A fault for tests: every fifth commit succeeds, but its response is dropped.
    pub fn losing_answers(mut self) -> TransactionalProducer {
        self.loses_after = Some(0);
        self
    }

    /// Fences the transactional id: no other producer with it can do anything, until the id is fenced again.
    /// `batch_bytes`: size of the next batches.
    pub fn fence(&mut self, batch_bytes: usize, stop: &AtomicBool) -> Done<()> {
        self.producer = None;
        self.producer_config.set("batch.size", batch_bytes.to_string());
        let deliveries = KafkaDeliveryReports::new(&self.whose, self.rejected.has_table().then_some(batch_bytes));
        let created = self.producer_config.create_with_context(deliveries);
        let producer: BaseProducer<KafkaDeliveryReports> =
            created.map_err(|e| KafkaSinkFailure::Forever(client::not_created(&e)))?;
        insist(&self.whose, PATIENCE, &producer, stop, || producer.init_transactions(PIECE))?;
        if self.partitions.by != SinkPartitioner::Default {
            let count = partition_count(&producer, &self.whose.topic, PIECE * 40);
            self.partitions.count = count.map_err(|e| producer.context().why(&self.whose, &e))?;
        }

        self.producer = Some(producer);
        Ok(())
    }

    /// Reads the commit marker, which records how far the rows are in Kafka; None: there is no marker.
    /// `segments`: the rows that are not known to be in Kafka.
    pub fn read_marker(&mut self, segments: &[Arc<SpoolSegment>]) -> Done<Option<CommitMarker>> {
        let group = MarkerGroup::open(&self.whose, &self.consumer_config, 0)?;
        self.group = group.describe();
        let found = group.read()?;
        drop(group);
        let Some((marker, first_page)) = found else { return Ok(None) };

        if let Some(oldest) = segments.first().filter(|_| self.rejected.has_table()) {
            let listed = self.read_further_pages(marker, first_page, oldest.epoch)?;
            self.reject_again(&listed, segments).map_err(KafkaSinkFailure::Forever)?;
        }
        self.last_marker = Some(marker);
        Ok(Some(marker))
    }

    pub fn check_fork(&self, check: ForkCheck) -> Done<()> {
        check.run(&self.whose, &self.consumer_config)
    }

    /// Sets the fork markers that the next transaction commits.
    pub fn set_forks(&mut self, forks: Vec<ForkPoint>) {
        self.forks = forks;
    }

    /// Completes a marker's list of omitted rows, back to `first_epoch`.
    fn read_further_pages(&self, marker: CommitMarker, mut listed: OmittedRows, first_epoch: u64) -> Done<OmittedRows> {
        let mut may_continue = listed.may_continue(first_epoch);
        let mut number = 0;

        while may_continue {
            number += 1;
            let found = MarkerGroup::open(&self.whose, &self.consumer_config, number)?.read()?;
            // A page with another marker is left from an earlier, longer list.
            let Some((_, page)) = found.filter(|(of, _)| *of == marker) else { break };
            may_continue = page.may_continue(first_epoch);
            listed.extend(page);
        }
        Ok(listed)
    }

    /// Stops listing the rows that were omitted from earlier epochs, because the newest checkpoint no longer has them.
    pub fn forget_omitted_rows(&mut self, first_restorable_epoch: u64) {
        self.omitted.forget_before(first_restorable_epoch);
    }

    /// Reports the rows of `segments` that an earlier run of the job has left out, because the restored error table may
    /// lack them. `listed`: the rows that the commit marker lists.
    fn reject_again(&mut self, listed: &OmittedRows, segments: &[Arc<SpoolSegment>]) -> crate::error::Result<()> {
        for segment in segments.iter().filter(|segment| listed.has_epoch(segment.epoch)) {
            let mut row = RecordPosition { epoch: segment.epoch, byte: 0 };
            segment.each(|record| {
                if let (Some(fault), None) = (listed.fault(row), self.omitted.fault(row)) {
                    fault.reject(record, &self.whose.place(), &self.rejected)?;
                    self.omitted.insert(row, fault);
                }
                row.byte += record.encoded_bytes() as u64;
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Reports the failure of the last action as a stall reason, or clears it after a success.
    pub fn report_stall(&self, failed: Option<&str>) {
        match failed {
            Some(why) => self.whose.report_stall(why),
            None => self.whose.server.clear(),
        }
    }

    /// Drops the producer and its connections.
    pub fn close(&mut self) {
        (self.producer, self.group) = (None, None);
    }

    /// Commits the buffered rows up to position `upto`, without the first `skip` bytes, together with the offset that
    /// records this progress. Returns where the rows ended. Err: the result is unknown.
    pub fn commit(
        &mut self,
        skip: u64,
        upto: CommitPosition,
        segments: &[Arc<SpoolSegment>],
        stop: &AtomicBool,
    ) -> Done<CommitPosition> {
        let producer = self.producer.take().ok_or_else(|| self.report_not_ready())?;
        let group = self.group.take().ok_or_else(|| self.report_not_ready())?;
        let sent = self.send_rows(&producer, &group, skip, upto, segments, stop);
        let reached = sent.map_err(|failure| self.reject_refused(&producer, skip, segments).unwrap_or(failure))?;
        let marker = self.stamp_marker(reached, segments);
        let (producer, group) = self.send_marker(producer, group, marker, stop)?;
        #[expect(
            clippy::disallowed_methods,
            reason = "broker timeouts are measured in real time, not with the job's clock"
        )]
        let began = Instant::now();
        insist(&self.whose, self.patience.commit, &producer, stop, || producer.commit_transaction(PIECE))?;
        self.ended_twice = began.elapsed() >= PROMPT;
        if let Some(commits) = &mut self.loses_after {
            *commits = (*commits + 1) % 5;
            if *commits == 0 {
                return Err(KafkaSinkFailure::ForNow("the broker's response was lost".into()));
            }
        }

        (self.producer, self.group) = (Some(producer), Some(group));
        Ok(reached)
    }

    /// Rejects the records for which the broker has failed the transaction. None: it has failed for another reason.
    fn reject_refused(
        &mut self,
        producer: &BaseProducer<KafkaDeliveryReports>,
        skip: u64,
        segments: &[Arc<SpoolSegment>],
    ) -> Option<KafkaSinkFailure> {
        // The transaction may have failed before the delivery reports were polled.
        let _ = producer.flush(PIECE);
        let mut failure = None;
        for record in producer.context().take_refused() {
            if let Err(error) = record.reject(&self.whose.place(), &self.rejected) {
                return Some(KafkaSinkFailure::Forever(error));
            }
            self.omitted.insert(position(segments, skip + record.number as u64), record.fault);
            failure = Some(KafkaSinkFailure::RowsRejected);
        }
        failure
    }

    fn stamp_marker(&mut self, position: CommitPosition, segments: &[Arc<SpoolSegment>]) -> CommitMarker {
        let stamp = match segments.iter().find(|segment| segment.epoch == position.epoch) {
            Some(segment) => segment.stamp,
            None => self.last_marker.filter(|last| last.position == position).and_then(|last| last.stamp),
        };
        *self.last_marker.insert(CommitMarker { position, stamp })
    }

    /// Adds the marker to the transaction, with all pages of its list, and the fork markers.
    fn send_marker(
        &self,
        mut producer: BaseProducer<KafkaDeliveryReports>,
        group: ConsumerGroupMetadata,
        marker: CommitMarker,
        stop: &AtomicBool,
    ) -> Done<(BaseProducer<KafkaDeliveryReports>, ConsumerGroupMetadata)> {
        for fork in &self.forks {
            let fork_group = MarkerGroup::open_fork(&self.whose, &self.consumer_config, &fork.id)?.describe();
            let fork_group = fork_group.ok_or_else(|| self.report_not_ready())?;
            let offsets = self.list_offset(fork.epoch as i64, "", &producer)?;
            producer = self.send_offset(producer, fork_group, offsets, stop)?.0;
        }

        let (offset, pages) = format_marker(marker, &self.omitted);
        for (number, page) in pages.iter().enumerate().skip(1) {
            let page_group = MarkerGroup::open(&self.whose, &self.consumer_config, number)?.describe();
            let page_group = page_group.ok_or_else(|| self.report_not_ready())?;
            let offsets = self.list_offset(offset, page, &producer)?;
            producer = self.send_offset(producer, page_group, offsets, stop)?.0;
        }

        let offsets = self.list_offset(offset, &pages[0], &producer)?;
        self.send_offset(producer, group, offsets, stop)
    }

    fn report_not_ready(&self) -> KafkaSinkFailure {
        KafkaSinkFailure::ForNow(format!("the producer of `{}` is not ready", self.whose.id))
    }

    fn list_offset(
        &self,
        offset: i64,
        metadata: &str,
        producer: &BaseProducer<KafkaDeliveryReports>,
    ) -> Done<TopicPartitionList> {
        let mut marker = TopicPartitionList::new();
        let mut partition = marker.add_partition(&self.whose.topic, 0);
        partition.set_offset(Offset::Offset(offset)).map_err(|e| producer.context().why(&self.whose, &e))?;
        if !metadata.is_empty() {
            partition.set_metadata(metadata);
        }
        Ok(marker)
    }

    /// Begins the transaction, and returns when the broker has all rows.
    fn send_rows(
        &mut self,
        producer: &BaseProducer<KafkaDeliveryReports>,
        group: &ConsumerGroupMetadata,
        skip: u64,
        upto: CommitPosition,
        segments: &[Arc<SpoolSegment>],
        stop: &AtomicBool,
    ) -> Done<CommitPosition> {
        let deliveries = producer.context().clone();
        let before = deliveries.delivered();
        producer.begin_transaction().map_err(|e| deliveries.why(&self.whose, &e))?;
        let mut rows = 0;
        let mut reached = upto;

        // A record's number is the count of bytes between the first record of the transaction and this one.
        let mut next_number = 0;
        for (at, segment) in segments.iter().enumerate() {
            let mut refused = None;
            let from = if at == 0 { skip } else { 0 };
            let mut next_byte = from;
            let sent = segment.part(from, upto.end_in(segment.epoch), |record| {
                let row = RecordPosition { epoch: segment.epoch, byte: next_byte };
                let number = next_number;
                next_byte += record.encoded_bytes() as u64;
                next_number += record.encoded_bytes();
                if self.omitted.fault(row).is_some() {
                    return Ok(());
                }

                match send(producer, &self.whose.topic, self.partitions.pick(), record, number, stop) {
                    Ok(()) => rows += 1,
                    // The producer's limit was lowered after the row's checkpoint. The transaction is not affected.
                    Err(KafkaError::MessageProduction(RDKafkaErrorCode::MessageSizeTooLarge))
                        if self.rejected.has_table() && deliveries.failure().is_none() =>
                    {
                        RecordFault::TooLargeForProducer.reject(record, &self.whose.place(), &self.rejected)?;
                        self.omitted.insert(row, RecordFault::TooLargeForProducer);
                    }
                    Err(error) => return Err(Error::new(ErrorCode::Unavailable, refused.insert(error).to_string())),
                }
                Ok(())
            });

            match (sent, refused) {
                (_, Some(error)) => return Err(deliveries.why(&self.whose, &error)),
                // The locally buffered rows cannot be read, so another attempt would fail as well. A restart restores
                // them from the checkpoint.
                (Err(error), None) => return Err(KafkaSinkFailure::Forever(error)),
                (Ok(end), None) => {
                    let part = if end < segment.bytes { EpochPart::Bytes(end) } else { EpochPart::Whole };
                    reached = CommitPosition { epoch: segment.epoch, part };
                }
            }
        }

        // A slow link may take any time: only a transaction without progress times out.
        let mut seen = deliveries.delivered();
        loop {
            let flushed = insist(&self.whose, PATIENCE, producer, stop, || match producer.flush(PIECE) {
                // The records that were in flight behind a refused one are never acknowledged.
                Err(KafkaError::Flush(_)) if deliveries.has_undelivered() => Ok(()),
                result => result,
            });
            match flushed {
                Err(_) if deliveries.delivered() > seen && !stop.load(Ordering::Relaxed) => {
                    seen = deliveries.delivered();
                }
                flushed => break flushed?,
            }
        }

        if let Some(error) = deliveries.failure() {
            // Wait briefly for the remaining delivery reports, because one of them may name the cause of the failure.
            let _ = producer.flush(PIECE);
            // Rows of a failed transaction are purged. The next call returns the actual cause without blocking.
            let purged = error.rdkafka_error_code() == Some(RDKafkaErrorCode::PurgeQueue);
            let (offset, pages) = format_marker(self.stamp_marker(upto, segments), &self.omitted);
            let marker = self.list_offset(offset, &pages[0], producer)?;
            let cause = if purged { producer.send_offsets_to_transaction(&marker, group, PIECE).err() } else { None };
            return Err(deliveries.why(&self.whose, &cause.unwrap_or(error)));
        }

        let delivered = deliveries.delivered() - before;
        if delivered != rows {
            return Err(KafkaSinkFailure::ForNow(format!("only {delivered} of {rows} rows were delivered to Kafka")));
        }
        Ok(reached)
    }

    /// Adds a consumer group's offset to the transaction, on a separate thread. If the call does not
    /// return in time, thread and producer are abandoned: the next producer fences this one, and both end when
    /// librdkafka closes the idle connection ('connections.max.idle.ms').
    fn send_offset(
        &self,
        producer: BaseProducer<KafkaDeliveryReports>,
        group: ConsumerGroupMetadata,
        marker: TopicPartitionList,
        stop: &AtomicBool,
    ) -> Done<(BaseProducer<KafkaDeliveryReports>, ConsumerGroupMetadata)> {
        let deliveries = producer.context().clone();
        let whose = self.whose.clone();
        let abandoned_call = Arc::new(AtomicBool::new(false));
        let (answer, answered) = mpsc::sync_channel(1);

        let call = {
            let abandoned_call = abandoned_call.clone();
            move || {
                let sent = insist(&whose, PATIENCE, &producer, &abandoned_call, || {
                    producer.send_offsets_to_transaction(&marker, &group, PIECE)
                });
                // The caller may have stopped waiting.
                let _ = answer.send(sent.map(|()| (producer, group)));
            }
        };

        let thread = std::thread::Builder::new().name("commit marker".into()).spawn(call);
        thread.map_err(|e| KafkaSinkFailure::ForNow(format!("cannot start a thread: {e}")))?;
        for _ in 0..self.patience.marker {
            match answered.recv_timeout(PIECE) {
                Ok(sent) => return sent,
                Err(mpsc::RecvTimeoutError::Timeout) if stop.load(Ordering::Relaxed) => break,
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(mpsc::RecvTimeoutError::Disconnected) => {
                    return Err(KafkaSinkFailure::ForNow(
                        "the call that adds the commit marker to the Kafka transaction has ended without an \
                         answer"
                            .into(),
                    ));
                }
            }
        }

        abandoned_call.store(true, Ordering::Relaxed);
        Err(self.whose.not_answered(deliveries.context(), stop))
    }
}

/// The position of the record that begins `byte` bytes after the start of the first segment.
fn position(segments: &[Arc<SpoolSegment>], mut byte: u64) -> RecordPosition {
    for segment in segments {
        if byte < segment.bytes {
            return RecordPosition { epoch: segment.epoch, byte };
        }
        byte -= segment.bytes;
    }
    unreachable!("a record that was sent lies within the segments of its transaction")
}

/// The result of a request that the exactly-once sink makes to Kafka.
type Done<T> = std::result::Result<T, KafkaSinkFailure>;

#[cfg(test)]
mod tests;
