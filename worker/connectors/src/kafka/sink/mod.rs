//! The sinks `kafka` and `upsert-kafka`.
//!
//! Exactly-once, the default, uses a write-ahead log: the rows of an epoch wait in a [`spool`], which is part of the
//! checkpoint. When the checkpoint has completed, [`committer`] writes them to Kafka, following the state machine in
//! [`slot`], with a commit marker in the same transaction. So an unreachable broker fails no checkpoint, no transaction
//! stays open between two checkpoints, and after any crash the marker shows what is left to send. Rows become visible
//! to read_committed consumers slightly more than one checkpoint interval after they were produced.
//!
//! At-least-once: rows are sent as they arrive, and a barrier waits until the brokers have acknowledged them all.
//! Pending rows from an exactly-once checkpoint are sent first. [`sender`] resends rows that a broker rejects only
//! temporarily.
//!
//! If the table has an error table, a row that Kafka refuses for good ([`record_fault`]) goes there, and the other rows are
//! sent without it.
//!
//! Ownership after a restore: subtask s of parallelism p takes over the slots (transactional ids) of the old subtasks
//! s, s + p, s + 2p … If
//! that is more than its own slot, or the parallelism has changed, keys have moved: the subtask fences the
//! transactional ids and sends the restored rows before a checkpoint with its own rows can complete, so the rows of one
//! key stay in order. A job that starts from another job's savepoint does the same under that job's ids: rows that the
//! other job has sent meanwhile are not sent again.

mod blob;
mod budget;
mod committer;
mod compaction;
mod deliveries;
mod direct;
mod forks;
mod mark;
mod marker_group;
mod omitted;
mod outbox;
mod producer;
mod record;
mod record_fault;
mod refusal;
mod restore;
mod rows;
mod sender;
mod slot;
mod spool;
mod transaction;

use super::client;
use crate::bugs::{self, KafkaBugs as Bugs};
use crate::disk_budget::{DiskBudget, DiskUse};
use crate::error::{Error, Result};
use crate::kafka::options::KafkaClientKind;
use crate::metrics::StallReporter;
use crate::staged::{DiskSyncStatus, StagedContent, StagedFile, StagedSnapshot};
use crate::{CommitPermit, PublishProgress, RejectedRows, Sink, SinkRestore, SubtaskContext};
use arrow_array::RecordBatch;
use blob::{KafkaSinkState, SlotState};
use budget::TransactionBudget;
use committer::{KafkaCommitter, KafkaCommitterState, OwnedSlot};
use deliveries::{KafkaDeliveryReports, KafkaSinkIdentity};
use direct::DirectKafkaSink;
use ef_proto::checkpoint::{KeyedStateLayout, StateFile};
use ef_proto::connector::{DeliveryGuarantee, KafkaSinkOptions};
use ef_proto::ids::Epoch;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::schema::Schema;
use forks::list_fork_points;
use mark::CommitPosition;
use producer::{KafkaPartitioner, batch_bytes, number};
use rdkafka::config::ClientConfig;
use refusal::RejectionRetryState;
use restore::{decode_slots, owned};
use rows::KafkaRecordEncoder;
use sender::KafkaRecordSender;
use slot::TransactionSlot;
use spool::{KafkaSpool, SpoolSegment, SpooledBytes};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use transaction::{CommitTimeouts, TransactionalProducer};

/// Timeout of transactions. One that is left open by a crash ends when its transactional id is fenced, or after this time.
const TRANSACTION_TIMEOUT_MS: u64 = 300_000;

/// Connections of an abandoned producer are closed as idle after this time. Brokers would close them after ten
/// minutes.
const IDLE_MS: &str = "240000";

/// How long a fresh start waits for a broker to respond and for the topic to be found.
const START: Duration = Duration::from_secs(30);

/// Limit for the uncommitted rows that are held in memory and stored inline in the checkpoint. Above it, even a few
/// rows are written to a file.
const INLINE_BYTES_MAX: usize = 1 << 20;

/// Opens one subtask of a Kafka sink. `schema` excludes the row-kind column `_op`; `changelog`: batches have that
/// column. `patience`: how long a restored job
/// waits for a broker at its start; None: it starts without one. `bugs`: planted bugs for tests.
pub fn sink(
    options: &KafkaSinkOptions,
    schema: &Schema,
    changelog: bool,
    place: &SubtaskContext,
    restore: SinkRestore<'_>,
    patience: Option<Duration>,
    &bugs::PlantedWorkerBugs { commit_early, kafka: bugs, .. }: &bugs::PlantedWorkerBugs,
) -> Result<Box<dyn Sink>> {
    let patience = if restore.permit.is_none() { Some(START) } else { patience };
    let config = client::config(&options.client, KafkaClientKind::Producer, &place.secrets)?;
    let (mut producer, bytes_max) = producer::complete(config);
    let mut rows = KafkaRecordEncoder::new(options, schema, changelog, bytes_max, place)?;

    let whose = KafkaSinkIdentity {
        name: format!("table \"{}\"", place.table),
        topic: options.topic.clone(),
        id: String::new(),
        bootstrap: options.client.bootstrap.clone(),
        now_ms: place.now_ms,
        server: Arc::new(place.stall_reasons.reporter()),
    };

    let direct = options.guarantee != DeliveryGuarantee::ExactlyOnce;
    let plain = producer.clone();
    let rejected = rows.rejected().clone();

    // Without an error table the first refused row fails the job, so the request would save nothing.
    if rejected.has_table() {
        let config = plain.clone();
        let whose = whose.clone();
        rows.check_compaction_with(move || compaction::is_compacted(&config, &whose));
    }

    let transaction_ms = number(&producer, "transaction.timeout.ms").unwrap_or(TRANSACTION_TIMEOUT_MS);
    producer.set("transaction.timeout.ms", transaction_ms.to_string());
    producer::end_with_the_transaction(&mut producer, transaction_ms);
    if producer.get("connections.max.idle.ms").is_none() {
        producer.set("connections.max.idle.ms", IDLE_MS);
    }

    // Within a transaction, sends are retried until the transaction ends.
    producer.set("acks", "all");
    let fresh = NewSlotSettings {
        budget: TransactionBudget::new(transaction_ms),
        tolerance: RejectionRetryState::new(batch_bytes(&producer)),
        bugs,
    };
    let consumer = client::config(&options.client, KafkaClientKind::Consumer, &place.secrets)?;
    let held = SpooledBytes::default();
    let directory = place.scratch.join("spool");
    let (mut slots, permitted) = owned(options, &restore, &directory, &held, place, fresh)?;
    if direct {
        slots.iter_mut().for_each(|slot| slot.inherited = true);
    }

    let partitioner = options.partitioner;
    let of_slot = whose.clone();
    let connect = move |slot: &OwnedSlot| {
        let whose = KafkaSinkIdentity { topic: slot.topic.clone(), id: slot.id.clone(), ..of_slot.clone() };
        let partitions = KafkaPartitioner::new(partitioner, slot.subtask);
        let transactions = TransactionalProducer::new(
            whose,
            producer.clone(),
            consumer.clone(),
            partitions,
            CommitTimeouts::default(),
            rejected.clone(),
        );
        if bugs.lose_answers { transactions.losing_answers() } else { transactions }
    };

    let name = format!("{}/{}", place.table, place.index);
    if direct {
        let left = if slots.iter().all(|slot| slot.segments.is_empty()) {
            None
        } else {
            let state = KafkaCommitterState { slots, permitted, restored: Some(permitted), ..Default::default() };
            Some(KafkaCommitter::start(state, &name, connect)?)
        };
        let partitions = KafkaPartitioner::new(options.partitioner, place.index);
        let lossy = options.guarantee == DeliveryGuarantee::None;
        let sender = KafkaRecordSender::open(plain, whose, partitions, rows.rejected().clone(), lossy, patience)?;
        return Ok(Box::new(DirectKafkaSink::new(rows, sender, left)));
    }

    if let Some(patience) = patience {
        check(&plain, &whose, patience)?;
    }

    let moved = restore.blobs.len() as u32 != place.parallelism || slots.iter().any(|slot| slot.inherited);
    if !slots.iter().any(|slot| !slot.inherited) {
        // Only after a move do checkpoints wait for subtask 0, which must read its fork marker before this id commits it.
        let forks =
            if moved { list_fork_points(&decode_slots(&restore)?, permitted, &options.topic) } else { Vec::new() };
        let id =
            format!("{}-{}-{}-{}-{}", options.id_prefix, place.job, place.operator, place.index, place.incarnation);
        slots.push(OwnedSlot {
            id,
            subtask: place.index,
            job: place.job.clone(),
            topic: options.topic.clone(),
            inherited: false,
            // After a restore from a backup, even a new id may have been used before. A job without a checkpoint starts
            // from scratch, so it ignores such a marker.
            rules: TransactionSlot::new(None, options.marker_lost, fresh.budget, bugs)
                .restored_from(permitted, Some(permitted))
                .allow_rewind(options.allow_rewind || restore.permit.is_none()),
            segments: VecDeque::new(),
            tolerance: fresh.tolerance,
            forks,
        });
    }

    let restored = if moved && !restore.blobs.is_empty() { Some(permitted) } else { None };
    let state = KafkaCommitterState { slots, permitted, restored, ..Default::default() };
    Ok(Box::new(ExactlyOnceKafkaSink {
        table: place.table.clone(),
        rows,
        spool: KafkaSpool::new(directory, held.clone()),
        held,
        spool_bytes_max: options.spool_bytes,
        room: place.disk_budget.clone(),
        shortage: place.stall_reasons.reporter(),
        committer: KafkaCommitter::start(state, &name, connect)?,
        uid: format!("kafka-{}-{}", place.incarnation, place.index),
        sequence: 0,
        first_epochs: VecDeque::new(),
        staged: BTreeMap::new(),
        reusable: HashMap::new(),
        synced: DiskSyncStatus::default(),
        commit_early,
        left: Arc::default(),
        bytes: 0,
    }))
}

/// The settings with which the exactly-once Kafka sink sets up each transactional id.
#[derive(Clone, Copy)]
struct NewSlotSettings {
    budget: TransactionBudget,
    tolerance: RejectionRetryState,
    bugs: Bugs,
}

/// Checks the configuration at a fresh start, so that the user gets the error at once. A running job waits for its
/// brokers instead.
fn check(config: &ClientConfig, whose: &KafkaSinkIdentity, patience: Duration) -> Result<()> {
    let mut config = config.clone();
    config.remove("transaction.timeout.ms");
    let reports = KafkaDeliveryReports::new(whose, None);
    let created = config.create_with_context(reports).map_err(|e| client::not_created(&e))?;
    let found = producer::partition_count(&created, &whose.topic, patience);
    found.map(drop).map_err(|e| {
        use rdkafka::producer::Producer;
        created.context().explain(whose, &e)
    })
}

/// A Kafka sink that buffers rows until their checkpoint has completed, and then writes them in transactions.
struct ExactlyOnceKafkaSink {
    table: String,
    rows: KafkaRecordEncoder,
    spool: KafkaSpool,
    held: SpooledBytes,
    spool_bytes_max: u64,
    /// The space budget of the disk on which rows are buffered until their checkpoint completes.
    room: DiskBudget,
    /// Reports a stall when the disk, or the buffer of unpublished rows, is full.
    shortage: StallReporter,
    committer: KafkaCommitter,
    /// Unique for each open sink; part of the names of uploaded files.
    uid: String,
    /// Number of snapshots that the sink has prepared for upload to the checkpoint store.
    sequence: u64,
    /// For each checkpoint that has not completed: its epoch, and the first epoch of which it holds rows.
    first_epochs: VecDeque<(u64, u64)>,
    /// Snapshots that were prepared for upload and whose checkpoints have not completed, by sequence number.
    staged: BTreeMap<u64, Upload>,
    /// Files already uploaded with completed checkpoints, by name. Later checkpoints reuse them.
    reusable: HashMap<String, StateFile>,
    synced: DiskSyncStatus,
    commit_early: bool,
    left: Arc<AtomicBool>,
    bytes: u64,
}

/// Whether the files of a Kafka sink's snapshot are still being uploaded to the checkpoint store.
enum Upload {
    /// The files are retained until they are uploaded, even if their rows are already in Kafka.
    InProgress(#[expect(dead_code, reason = "to hold them")] Vec<Arc<SpoolSegment>>),
    Stored(Vec<StateFile>),
}

impl ExactlyOnceKafkaSink {
    /// Blocks while the buffer of uncommitted rows or the disk is full and sending rows to Kafka can free space.
    fn hold_back(&self) -> Result<()> {
        let held = || self.held.load(Ordering::Relaxed);
        let disk_is_full = || self.room.available_bytes(DiskUse::Input, held()) == 0;
        let is_full = || held() > self.spool_bytes_max || disk_is_full();
        if !is_full() {
            return Ok(());
        }

        if disk_is_full() {
            self.shortage.report_stall(SubtaskStallKind::Disk, self.room.describe_shortage())
        } else {
            self.shortage.report_stall(SubtaskStallKind::Room, "too many rows wait for Kafka ('sink.spool.max-size')")
        }

        let waited = self.committer.wait(&self.left, |state| !is_full() || !state.is_sending());
        self.shortage.clear();
        waited
    }
}

impl Sink for ExactlyOnceKafkaSink {
    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        self.hold_back()?;
        let spool = &mut self.spool;
        let bytes = &mut self.bytes;
        self.rows.each(batch, |record| {
            *bytes += record.bytes() as u64;
            spool.append(record)
        })
    }

    fn prepare(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.stage_for_checkpoint(epoch).map(|(blob, _)| blob)
    }

    fn stage_for_checkpoint(&mut self, epoch: Epoch) -> Result<(Vec<u8>, Option<StagedSnapshot>)> {
        self.synced.check()?;
        // Wait until the restored rows are in Kafka: if this checkpoint completed first, its newer rows could overtake them.
        self.committer.wait(&self.left, KafkaCommitterState::restored_is_settled)?;
        let state = self.committer.state();
        let inline: usize =
            state.slots.iter().flat_map(|slot| &slot.segments).map(|segment| segment.inline_bytes()).sum();
        drop(state);

        let segment = self.spool.seal(epoch.0, inline < INLINE_BYTES_MAX)?;
        let mut state = self.committer.state();
        if let Some(error) = &state.failed {
            return Err(error.clone());
        }

        // Only the subtask's own transactional id gets new rows; ids that were taken over do not.
        let own = state.slots.iter_mut().find(|slot| !slot.inherited);
        let own = own.ok_or_else(|| {
            Error::new(crate::error::ErrorCode::Internal, "the Kafka sink has no transactional id of its own")
        })?;
        if let Some(segment) = segment {
            own.stamp_and_add(segment);
        }

        let mut files = Vec::new();
        let mut uploads = Vec::new();
        let mut segments = Vec::new();
        for segment in &own.segments {
            let name = format!("{}.{:020}.rows", own.id, segment.epoch);
            segments.push(segment.state(&name));
            if let Some(path) = segment.file() {
                let content = StagedContent::File(path.to_path_buf()).or_reuse(self.reusable.get(&name).cloned());
                uploads.push(segment.clone());
                files.push(StagedFile { name, content });
            }
        }

        self.first_epochs.push_back((epoch.0, own.rules.oldest().unwrap_or(epoch.0)));
        let committed = own.rules.committed().map(CommitPosition::stored);
        let slot = SlotState {
            id: own.id.clone(),
            subtask: own.subtask,
            job: own.job.clone(),
            topic: own.topic.clone(),
            committed: committed.map(|(whole, _)| whole),
            segments,
            unchecked: own.rules.unchecked(),
            next_bytes: committed.and_then(|(_, next_bytes)| next_bytes),
            forks: own.forks.clone(),
        };

        if self.commit_early {
            state.permitted = state.permitted.max(epoch.0);
        }

        drop(state);
        self.committer.wake();
        let blob = KafkaSinkState::new(vec![slot]).encode();
        if files.is_empty() {
            return Ok((blob, None));
        }

        let kept: Vec<&String> = files.iter().map(|file| &file.name).collect();
        self.reusable.retain(|name, _| kept.contains(&name));
        self.sequence += 1;
        self.staged.insert(self.sequence, Upload::InProgress(uploads));

        let staged = StagedSnapshot {
            sequence: self.sequence,
            db_uid: self.uid.clone(),
            layout: KeyedStateLayout::Entries,
            key_groups: 0..0,
            files,
            directory: None,
            synced: self.synced.clone(),
        };
        Ok((blob, Some(staged)))
    }

    fn record_uploaded_files(&mut self, sequence: u64, files: Vec<StateFile>) {
        self.staged.insert(sequence, Upload::Stored(files));
    }

    fn confirm_snapshot(&mut self, sequence: u64) {
        let confirmed = match self.staged.remove(&sequence) {
            Some(Upload::Stored(files)) => files,
            Some(Upload::InProgress(_)) | None => Vec::new(),
        };
        // Drop older snapshots as well: their checkpoints will never complete.
        self.staged.retain(|of, _| *of > sequence);
        self.reusable.extend(confirmed.into_iter().map(|file| (file.name.clone(), file)));
    }

    fn commit(&mut self, permit: &CommitPermit) -> Result<()> {
        let mut state = self.committer.state();
        state.permitted = state.permitted.max(permit.epoch().0);
        while let Some((_, first)) = self.first_epochs.pop_front_if(|(epoch, _)| *epoch <= permit.epoch().0) {
            state.first_restorable_epoch = first;
        }
        drop(state);
        self.committer.wake();
        Ok(())
    }

    fn poll_publish_progress(&mut self) -> Result<PublishProgress> {
        self.committer.state().published()
    }

    fn on_clock(&mut self, _now_ms: i64) -> Result<()> {
        let state = self.committer.state();
        state.failed.clone().map_or(Ok(()), Err)
    }

    fn interrupt_callback(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let left = self.left.clone();
        Some(Box::new(move || left.store(true, Ordering::Relaxed)))
    }

    fn bytes_written(&self) -> u64 {
        self.bytes
    }

    fn rejected_rows(&self) -> Option<&RejectedRows> {
        Some(self.rows.rejected())
    }
}

impl Drop for ExactlyOnceKafkaSink {
    fn drop(&mut self) {
        tracing::debug!(table = self.table, "kafka sink is closed");
    }
}
