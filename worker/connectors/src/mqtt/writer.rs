//! The writer of the ingest log: it writes and syncs one chunk at a time, and reports the result. The next
//! chunk fills up meanwhile.
//!
//! If the log or the disk is full, the chunk waits. The connection stays open, and the broker keeps the unacknowledged messages.

use super::log::record::UnreleasedPacketIds;
use super::log::{IngestAppendResult, IngestLog};
use super::shared::{BufferedChunk, SharedSlotState};
use crate::disk_budget::DiskBudget;
use crate::journal::{ChunkHeader, DurableLog, JournalStorage};
use crate::metrics::StallReporter;
use ef_proto::features::CLUSTER;
use ef_proto::rpc::SubtaskStallKind;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use tokio::sync::mpsc::Sender;

/// The free space that several chunks of messages need.
const HEADROOM_BYTES: u64 = 1 << 20;

/// A request from the MQTT connection's thread to the thread that writes received messages to the on-disk log.
pub enum LogWriterRequest {
    /// Write this chunk of messages. Also carries the QoS 2 packet ids that await their PUBREL after it.
    Chunk(Vec<u8>, UnreleasedPacketIds),
    /// More records are no longer needed, so old log files may be deleted.
    Trim,
}

/// The result of writing a chunk of MQTT messages to the on-disk log, sent back to the connection's thread.
#[derive(Debug, PartialEq, Eq)]
pub enum LogWriterReport {
    /// All records below this number are durable.
    Durable(u64),
    /// The write has failed: log records from `next` on are lost, and the unreleased QoS 2 packet ids revert to `outstanding`.
    Lost { next: u64, outstanding: UnreleasedPacketIds },
}

/// Writes the messages of one broker session to its log.
pub struct IngestLogWriter<D> {
    name: String,
    log: IngestLog<D>,
    budget: DiskBudget,
    reports: Sender<LogWriterReport>,
    shared: Arc<SharedSlotState>,
    disk: StallReporter,
    /// The last write has failed.
    broken: bool,
    times_full: u64,
    /// The size of the log, as the disk budget knows it.
    held: u64,
}

impl<D: JournalStorage> IngestLogWriter<D> {
    /// `name`: the broker session, for log lines. `disk` reports a full log or disk.
    pub fn new(
        name: &str,
        (log, budget): (IngestLog<D>, DiskBudget),
        reports: Sender<LogWriterReport>,
        shared: Arc<SharedSlotState>,
        disk: StallReporter,
    ) -> IngestLogWriter<D> {
        let held = log.journal.size_bytes();
        IngestLogWriter {
            name: name.to_owned(),
            log,
            budget,
            reports,
            shared,
            disk,
            broken: false,
            times_full: 0,
            held,
        }
    }

    /// Handles requests until the connection ends.
    pub fn run(mut self, requests: &Receiver<LogWriterRequest>) {
        while requests.recv().is_ok_and(|request| self.handle_request(request)) {}
    }

    /// Blocks while the log or the disk is full. False: the session was stopped.
    pub fn handle_request(&mut self, request: LogWriterRequest) -> bool {
        let IngestLogWriter { name, log, budget, reports, shared, disk, broken, times_full, held } = self;
        trim(name, log, shared);
        budget.record_log_size(held, log.journal.size_bytes());
        let LogWriterRequest::Chunk(chunk, outstanding) = request else { return true };
        loop {
            if CLUSTER && let Some(fan_out) = shared.fan_out.get() {
                // A message above the limit would otherwise wait until no member needs any record.
                log.exempt_from_limit(fan_out.lag_bytes.load(Ordering::Relaxed) + chunk.len() as u64);
                fan_out.write_bytes.store(chunk.len() as u64, Ordering::Relaxed);
            }

            let floor = shared.floor();
            let free_bytes = budget.intake(log.journal.size_bytes(), unread(&log.journal, shared.read()));
            shared.has_headroom.set(free_bytes.min(log.free_bytes()) >= chunk.len() as u64 + HEADROOM_BYTES);
            let (kind, lack) = if free_bytes < chunk.len() as u64 {
                (SubtaskStallKind::Disk, budget.describe_shortage())
            } else {
                match log.append(&chunk, &outstanding) {
                    IngestAppendResult::Durable(end) => {
                        if std::mem::take(broken) {
                            tracing::warn!("{name}: the ingest log can be written again");
                        }

                        budget.record_log_size(held, log.journal.size_bytes());
                        shared.short.set(false);
                        disk.clear();
                        let first = ChunkHeader::read(&chunk).map_or(end, |head| head.first);
                        shared.publish(BufferedChunk { first, end, bytes: Arc::new(chunk) }, true);
                        if reports.blocking_send(LogWriterReport::Durable(end)).is_err() {
                            return false;
                        }

                        shared.reported();
                        return true;
                    }
                    IngestAppendResult::Full => {
                        (SubtaskStallKind::Room, "the ingest log is full ('ingest.log.max-size')".into())
                    }
                    // The failed write has left the log unchanged.
                    IngestAppendResult::Failed(_, error) if error.kind() == ErrorKind::StorageFull => {
                        (SubtaskStallKind::Disk, budget.describe_shortage())
                    }
                    IngestAppendResult::Failed(next, error) => {
                        tracing::error!("{name}: cannot write the ingest log: {error}; nothing is acknowledged");
                        *broken = true;
                        disk.report_stall(SubtaskStallKind::Disk, format!("the ingest log cannot be written: {error}"));
                        let outstanding = log.outstanding().clone();
                        if reports.blocking_send(LogWriterReport::Lost { next, outstanding }).is_err() {
                            return false;
                        }
                        shared.reported();
                        return true;
                    }
                }
            };

            disk.report_stall(kind, lack.as_str());
            if !shared.short.get() {
                shared.short.set(true);
                shared.wake_task();
                if CLUSTER && let Some(fan_out) = shared.fan_out.get() {
                    fan_out.wake_upkeep();
                }

                *times_full += 1;
                // Logged more and more rarely: a disk may be full for days, with a little space after each checkpoint.
                if times_full.is_power_of_two() {
                    tracing::warn!(
                        "{name}: {lack}; nothing is acknowledged until a checkpoint has covered the log's \
                         oldest messages, or space is freed elsewhere"
                    );
                }
            }

            shared.wait_for_space(floor);
            if shared.stopped.get() {
                return false;
            }

            trim(name, log, shared);
            budget.record_log_size(held, log.journal.size_bytes());
        }
    }
}

/// Approximate bytes of the records from `read` on, assuming that all have the same size.
fn unread<D: JournalStorage>(log: &DurableLog<D>, read: u64) -> u64 {
    let all = log.next_record() - log.first_record();
    let unread = log.next_record().saturating_sub(read.max(log.first_record()));
    (u128::from(log.size_bytes()) * u128::from(unread) / u128::from(all.max(1))) as u64
}

fn trim<D: JournalStorage>(name: &str, log: &mut IngestLog<D>, shared: &SharedSlotState) {
    if let Err(error) = log.journal.delete_before(shared.floor()) {
        tracing::warn!("{name}: cannot delete a file of the ingest log that is not needed any more: {error}");
    }
}
