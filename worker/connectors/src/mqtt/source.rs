//! The source's subtask: reads the ingest logs of its broker sessions, decodes one row per message, and drops duplicates.
//!
//! A position is a record's number, so a restored job continues in the log. Files are deleted when two completed
//! checkpoints no longer need them: if the newer checkpoint is damaged, the older one can be used. If keys are
//! compared, a restored job first reads the records before its position, only for their keys.
//!
//! When the job is stopped, the connection stops reading, but the log is read to its end, so that a savepoint needs
//! nothing from this worker's disk. The broker keeps the session for the job that starts from the savepoint.

mod batch;

use super::ingest::{MqttSubscription, SharedClock};
use super::metadata::MqttMetadataColumns;
use super::options::{covers_sparkplug_nodes, has_overlap};
use super::position::{self, SlotPosition};
use super::pressure::EarlyCheckpointTrigger;
use super::slot::MqttSessionSlot;
use super::topic_keys::TopicKeys;
use super::undecodable::UndecodableMessages;
use super::warnings;
use crate::error::{Error, ErrorCode, Result};
use crate::format::{MessageDecoder, NulledFieldErrors};
use crate::metrics::OperatorMetrics;
use crate::sync::lock;
use crate::{PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext};
use arrow_schema::SchemaRef;
use ef_proto::connector::{MqttAckMode, MqttDedupKey, MqttSourceOptions as Options, TableFormat};
use ef_proto::counters::Counter;
use ef_proto::features::Feature;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::InputWarning;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// The longest time that the source asks its task to wait before polling again.
const WAIT_MS: u64 = 10;

/// Maximum rows per batch, so that a task that has briefly fallen behind needs no more memory than one that keeps up.
const BATCH_ROWS: usize = 1_024;

/// Records of at least this many completed checkpoints are retained; more if the job retains more checkpoints.
const RETAINED: usize = 2;

/// Where a record's deduplication key comes from.
enum DedupKeySource {
    None,
    /// A column, by its index in the schema.
    Column(usize),
    Property(String),
}

/// One subtask of the MQTT source: decodes received messages into rows, and drops duplicates.
pub struct MqttSourceReader {
    table: String,
    job: String,
    /// Set when the job cannot be resumed after its current run: the broker then deletes the sessions.
    last: Arc<AtomicBool>,
    ack: MqttAckMode,
    filters: Vec<String>,
    /// Topic filters from earlier versions of the job's SQL that a broker session may still have.
    old_filters: Vec<String>,
    schema: SchemaRef,
    decoder: MessageDecoder,
    metadata: MqttMetadataColumns,
    key: DedupKeySource,
    /// Set if empty messages delete rows.
    topic_keys: Option<TopicKeys>,
    slots: Vec<MqttSessionSlot>,
    /// Index of the broker session whose log is read next.
    turn: usize,
    events: VecDeque<PollResult>,
    /// Record number and receive time of each row in the open batch.
    rows: Vec<(u64, i64)>,
    odd: UndecodableMessages,
    nulled: NulledFieldErrors,
    nulled_reported: bool,
    /// An error that the next poll returns, after the rows before it.
    failed: Option<Error>,
    duplicates: u64,
    /// The QoS that the table's guarantee needs.
    required_qos: u8,
    /// The QoS and the receive time of the last message below that.
    low_qos: Option<(u8, i64)>,
    /// The job is being stopped: no more messages are received.
    stopping: bool,
    pressure: EarlyCheckpointTrigger,
    /// An early checkpoint was already requested.
    asked: bool,
    retained: usize,
    clock: SharedClock,
    /// The number of rows at which a batch is full.
    rows_max: usize,
}

impl MqttSourceReader {
    pub fn new(
        source: &plan::Source,
        options: &Options,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<MqttSourceReader> {
        let in_table = |error: Error| error.with_message(format!("table \"{}\": {}", source.table, error.message));
        Self::open(source, options, place, restored, clock).map_err(in_table)
    }

    fn open(
        source: &plan::Source,
        options: &Options,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<MqttSourceReader> {
        let format = source.format.as_ref().ok_or_else(|| Error::invalid("an mqtt source needs a 'format'"))?;
        let (decoded, metadata) = source.decoded_and_metadata();
        let key = match options.dedup.as_ref().map(|dedup| &dedup.key) {
            None => DedupKeySource::None,
            Some(MqttDedupKey::UserProperty(name)) => DedupKeySource::Property(name.clone()),
            Some(MqttDedupKey::Column(name)) => {
                let at = source.physical.index_of(name);
                DedupKeySource::Column(at.ok_or_else(|| {
                    Error::new(
                        ErrorCode::Internal,
                        format!("column `{name}`, which the MQTT source needs, was pruned from the plan"),
                    )
                })?)
            }
        };

        let mut format = format.clone();
        if Feature::Telemetry.is_built()
            && let TableFormat::Telemetry(telemetry) = &mut format
        {
            telemetry.sparkplug.is_partial = !covers_sparkplug_nodes(&options.filters);
        }

        let mut decoder = crate::format_factory::decoder(&format, &decoded, place)?;
        // A process without durable storage cannot keep a log of messages across runs of the job.
        let options = &Options {
            ack: if place.durable.is_some() { options.ack } else { MqttAckMode::Checkpoint },
            ..options.clone()
        };
        let restored = position::read(restored, options.ack)?;
        restored.decoder.iter().filter(|_| place.index == 0).try_for_each(|state| decoder.format.restore(state))?;

        let restored_keys = restored.topic_keys.as_deref().filter(|_| place.index == 0);
        let topic_keys = if Feature::Joins.is_built() && !options.key_columns.is_empty() {
            Some(TopicKeys::new(&source.physical, &options.key_columns, restored_keys)?)
        } else {
            None
        };

        let clock: SharedClock = Arc::new(Mutex::new(clock));
        let current = filters(options);
        let old_filters: Vec<String> = restored.filters.iter().filter(|old| !current.contains(old)).cloned().collect();

        // A topic filter counts as added only if the job was restored from a checkpoint that lacks it.
        let is_new = |filter: &&String| !restored.filters.is_empty() && !restored.filters.contains(filter);
        let new_filters: Vec<String> = current.iter().filter(is_new).cloned().collect();
        let overlapping = has_overlap(options).then(|| Arc::new(options.clone()));
        let pause_max = std::time::Duration::from_millis(options.linger_ms.unwrap_or(Options::LINGER_MS));
        let mut slots = Vec::new();

        for number in position::deal(&restored, options.group.is_some(), place.index, place.parallelism) {
            // Without a shared subscription every session would get all messages, so only the first subscribes. The
            // others may still hold messages from an earlier shared subscription.
            let (filters, others) = if options.group.is_some() || number == 0 {
                (current.clone(), old_filters.clone())
            } else {
                (Vec::new(), [&old_filters[..], &current].concat())
            };
            let overlapping = overlapping.clone().filter(|_| !filters.is_empty());
            let new_filters = if filters.is_empty() { Vec::new() } else { new_filters.clone() };

            let subscription = MqttSubscription {
                filters,
                old_filters: others,
                new_filters,
                known_filters: Vec::new(),
                qos: options.qos,
                prefers_qos_2: options.prefers_qos_2,
                overlapping,
                pause_max,
                sync_interval_ms: options.sync_interval_ms,
                skips_retained: options.group.is_some() && number > 0,
                fan_out: None,
            };
            slots.push(MqttSessionSlot::open(number, slots.len(), options, place, &restored, subscription, &clock)?);
        }

        let mut events: VecDeque<_> = slots.iter().map(|slot| PollResult::Opened(slot.lane)).collect();
        if slots.is_empty() {
            // This subtask is idle, because another one has the only connection to the broker.
            events.push_back(PollResult::Idle);
        }

        Ok(MqttSourceReader {
            table: source.table.clone(),
            job: place.job.clone(),
            // A session whose client id is set in the table belongs to the user, and is not deleted.
            last: if options.connection.client_id.is_some() { Arc::default() } else { place.is_last_run.clone() },
            ack: options.ack,
            filters: current,
            old_filters,
            schema: source.physical.to_arrow(),
            decoder,
            metadata: MqttMetadataColumns::new(&metadata)?,
            key,
            topic_keys,
            slots,
            turn: 0,
            events,
            rows: Vec::new(),
            odd: UndecodableMessages::new(place, options.deletes_on_empty),
            nulled: NulledFieldErrors::default(),
            nulled_reported: false,
            failed: None,
            duplicates: 0,
            required_qos: if format.name() == "sparkplug" { 0 } else { options.qos },
            low_qos: None,
            stopping: false,
            pressure: EarlyCheckpointTrigger::new(options.connection.inflight),
            asked: false,
            retained: place.retained.max(RETAINED),
            clock,
            rows_max: BATCH_ROWS,
        })
    }

    fn positions(&self) -> Vec<SlotPosition> {
        self.slots.iter().map(|slot| slot.describe_position(self.stopping)).collect()
    }
}

/// The filters as they are sent in a SUBSCRIBE.
fn filters(options: &Options) -> Vec<String> {
    let shared = |filter: &String| match &options.group {
        Some(group) => format!("$share/{group}/{filter}"),
        None => filter.clone(),
    };
    options.filters.iter().map(shared).collect()
}

impl Source for MqttSourceReader {
    fn set_waker(&mut self, waker: std::task::Waker) -> bool {
        self.slots.iter().for_each(|slot| _ = slot.ingest.shared.task.set(waker.clone()));
        true
    }

    fn needs_clock_ticks(&self) -> bool {
        let awaits_checkpoint = self
            .slots
            .iter()
            .any(|slot| slot.owed() > 0 || slot.ingest.shared.short.get() || slot.ingest.shared.needs_checkpoint.get());
        awaits_checkpoint || self.odd.refused.is_some() || !self.is_connected()
    }

    fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.min(BATCH_ROWS);
    }

    fn poll(&mut self, _watermarks: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        if let Some(error) = self.failed.take() {
            return Err(error);
        }

        if let Some(refused) = &self.odd.refused
            && !self.decoder.has_rest()
        {
            let passed = self.slots[refused.slot].ingest.shared.covered() > refused.number;
            return if passed { Err(refused.error.clone()) } else { Ok(PollResult::Wait(WAIT_MS)) };
        }

        for _ in 0..self.slots.len() {
            let at = self.turn % self.slots.len();
            self.turn = at + 1;
            let mut bytes = 0;
            if !self.read(at, &mut bytes)? && self.failed.is_none() {
                continue;
            }
            if self.decoder.has_rest() {
                self.turn = at;
            }
            while Feature::Telemetry.is_built()
                && let Some(request) = self.decoder.format.take_request()
            {
                self.slots[at].session_state().queue_request(request);
            }

            let batch = self.take_batch(at)?;
            let errors = self.odd.rows.take()?;
            let nulled = std::mem::take(&mut self.nulled);
            let first_error = nulled.first.filter(|_| !std::mem::replace(&mut self.nulled_reported, true));
            return Ok(PollResult::Batch(SourceBatch {
                lane: self.slots[at].lane,
                batch,
                errors,
                field_errors: nulled.fields,
                field_error: first_error.map(|error| format!("a message of {}: {error}", self.slots[at].name)),
                bytes,
            }));
        }
        Ok(PollResult::Wait(WAIT_MS))
    }

    fn position(&self) -> Result<Vec<u8>> {
        let mut filters = self.filters.clone();
        if !self.slots.iter().all(|slot| slot.ingest.shared.unsubscribed.get()) {
            filters.extend_from_slice(&self.old_filters);
        }
        let keys =
            if Feature::Joins.is_built() { self.topic_keys.as_ref().and_then(TopicKeys::encode_state) } else { None };
        position::write(&self.job, self.ack, &filters, self.positions(), self.decoder.format.state(), keys)
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.odd.sync();
        for slot in &mut self.slots {
            let position = slot.position();
            let floor = slot.floor();
            if slot.log.is_some() {
                slot.ingest.shared.await_sync(position)?;
            }
            slot.snapshots.push_back((epoch, position, floor));
        }
        self.position()
    }

    fn is_connected(&self) -> bool {
        self.slots.iter().all(|slot| slot.ingest.shared.subscribed.get())
    }

    fn stop(&mut self) {
        self.stopping = true;
        self.slots.iter().for_each(MqttSessionSlot::stop_receiving);
    }

    fn is_drained(&self) -> bool {
        self.odd.refused.is_some() || self.slots.iter().all(MqttSessionSlot::is_dry)
    }

    fn wants_checkpoint(&mut self) -> bool {
        if self.odd.refused.is_some() {
            return !std::mem::replace(&mut self.asked, true);
        }

        if let Some(slot) = self.slots.iter().find(|slot| slot.ingest.shared.needs_checkpoint.get()) {
            slot.ingest.shared.needs_checkpoint.set(false);
            return true;
        }

        // Request a checkpoint for a full message log only if that would allow more records to be deleted.
        let is_short = |slot: &MqttSessionSlot| {
            let shortened = slot.floors.len() == self.retained && slot.floors.front() == Some(&slot.floor());
            slot.ingest.shared.short.get() && !shortened
        };
        if self.slots.iter().any(is_short) {
            return !std::mem::replace(&mut self.asked, true);
        }

        let owed = self.slots.iter().map(MqttSessionSlot::owed).max().unwrap_or_default();
        let now_ms = lock(&self.clock)();
        owed > 0 && self.pressure.wants(owed, now_ms)
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        let owed = self.slots.iter().map(MqttSessionSlot::owed).max().unwrap_or_default();
        self.pressure.completed(owed, lock(&self.clock)());
        // An undecodable message fails the job only once a checkpoint includes it. The one just completed may not, so
        // allow another request.
        self.asked = false;

        for slot in &mut self.slots {
            while let Some((_, position, floor)) = slot.snapshots.pop_front_if(|(of, ..)| *of <= epoch) {
                if slot.snapshots.front().is_some_and(|(of, ..)| *of <= epoch) {
                    continue;
                }
                slot.cover(position);
                slot.floors.push_back(floor);
            }

            while slot.floors.len() > self.retained {
                slot.floors.pop_front();
            }

            if slot.floors.len() == self.retained
                && let Some(floor) = slot.floors.front()
            {
                slot.ingest.trim(*floor);
            }
        }
        Ok(())
    }

    fn update_metrics(&self, to: &OperatorMetrics) {
        to.set(Counter::Tombstones, self.odd.tombstones);
        to.set(Counter::WaitingRows, self.slots.iter().map(MqttSessionSlot::unread).sum());
        let shared = || self.slots.iter().map(|slot| &slot.ingest.shared);
        to.set(Counter::ConnectionErrors, shared().map(|of| of.link_errors.load(Ordering::Relaxed)).sum());
        let repeats: u64 = shared().map(|of| of.repeats.load(Ordering::Relaxed)).sum();
        to.set(Counter::Duplicates, self.duplicates + repeats);
        to.set(Counter::DroppedRows, shared().map(|of| of.dropped.load(Ordering::Relaxed)).sum());
        let lost: u64 = self.slots.iter().map(|slot| slot.lost).sum();
        to.set(Counter::LostRows, lost + self.decoder.format.count_lost_messages());
    }

    fn is_inside_message(&self) -> bool {
        self.decoder.has_rest()
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        let now_ms = lock(&self.clock)();
        let mut found = self.decoder.format.list_warnings();

        for slot in &self.slots {
            if let Some((gap, _)) = slot.broker_gap.filter(|(_, ms)| warnings::is_recent(*ms, now_ms)) {
                found.push(warnings::describe_gap(gap));
            }
            if let Some(seconds) = lock(&slot.session_state().status).shortened_expiry_s {
                found.push(warnings::describe_shortened_session(seconds));
            }
        }

        if let Some((qos, _)) = self.low_qos.filter(|(_, ms)| warnings::is_recent(*ms, now_ms)) {
            found.push(warnings::describe_low_qos(qos, self.required_qos));
        }
        if let Some(file) = &self.odd.file
            && self.odd.stored_ms.is_some_and(|ms| warnings::is_recent(ms, now_ms))
        {
            found.push(warnings::describe_bad_messages(&file.path));
        }
        found.extend(self.slots.iter().find_map(|slot| slot.damage_warning.clone()));
        found
    }
}

impl Drop for MqttSourceReader {
    /// Signals all connections to stop at once; dropping each session then waits for its own connection.
    fn drop(&mut self) {
        let forget = self.last.load(Ordering::Acquire);
        self.slots.iter().for_each(|slot| slot.ingest.shared.stop(forget));
    }
}
