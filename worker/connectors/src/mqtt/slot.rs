//! One broker session of the MQTT source: its on-disk log, its connection, its read position, and its known deduplication keys.

mod member;
mod warnings;

use super::dedup::MqttDeduplicator;
use super::inbox::AckTracker;
use super::ingest::{IngestAckMode, MqttIngest, MqttSubscription, SharedClock};
use super::link::MqttDialler;
use super::log::IngestLog;
use super::log::record::{self, BrokerGap, UnreleasedPacketIds};
use super::options::{KEYS_PART, has_default_expiry};
use super::orphan;
use super::position::{RestoredMqttState, SlotPosition};
use super::redelivery::RecentDeliveries;
use super::shared::NextChunk;
use super::sharing;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::covered;
use crate::journal::generations::{self, LogGenerations};
use crate::journal::{CHUNK_HEAD, ChunkHeader, JournalDirectory, JournalLimits, JournalReader};
use crate::log_takeover::{self, LogTakeover};
use ef_proto::connector::{MqttAckMode, MqttGapPolicy, MqttSourceOptions as Options};
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;
use ef_proto::keys::hash_bytes;
use ef_proto::rpc::InputWarning;
use member::SharedReading;
use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Default session expiry for a job that cannot be resumed: long enough to survive a lost connection, but short,
/// because an abandoned session keeps getting its share of a shared subscription's messages.
const ORPHAN_MS: u64 = 10 * 60_000;

/// Records that are retained only for their deduplication keys may use 1/`KEYS_PART_OF_DISK` of the disk: a checkpoint
/// does not free them.
const KEYS_PART_OF_DISK: u64 = 8;

/// One session of an MQTT source at the broker, with its on-disk log of messages and its read position; see
/// [`position`](super::position).
pub struct MqttSessionSlot {
    pub(super) number: u32,
    pub(super) name: String,
    pub(super) lane: usize,
    pub(super) log: Option<u64>,
    /// The directory of the log.
    directory: Option<PathBuf>,
    generations: LogGenerations,
    pub(super) ingest: MqttIngest,
    /// The lock on the client id. Declared after the connection, which must be closed before another process may use the id.
    _orphan: Option<orphan::LockedClientId>,
    pub(super) reader: Option<JournalReader>,
    /// Describes the last damage of the log that has cost messages.
    pub(super) damage_warning: Option<InputWarning>,
    /// The latest loss of messages at the broker, and when it was noticed.
    pub(super) broker_gap: Option<(BrokerGap, i64)>,
    /// Messages after the restored position that will never be read. A gap of unknown size counts as 1.
    pub(super) lost: u64,
    /// The number of the next log record to read.
    pub(super) next: u64,
    /// The first log record whose row is emitted. Earlier ones are replayed only for their deduplication keys.
    pub(super) emit_from: u64,
    /// The first record whose deduplication key was needed at the restored position.
    pub(super) keep: u64,
    pub(super) chunk: Option<(Arc<Vec<u8>>, usize)>,
    pub(super) dedup: Option<MqttDeduplicator>,
    /// First record and size of each chunk that is retained for its deduplication keys, and their total size.
    pub(super) spans: VecDeque<(u64, u64)>,
    pub(super) spans_bytes: u64,
    /// Maximum total size of the log chunks that are retained only for their deduplication keys.
    pub(super) spans_most: u64,
    pub(super) on_gap: MqttGapPolicy,
    /// QoS 2 packet ids that await their PUBREL. Tracked here only if the source has no on-disk log.
    pub(super) outstanding: UnreleasedPacketIds,
    /// The QoS 1 messages that no completed checkpoint covers. Tracked here only if the source has no on-disk log.
    pub(super) recent: RecentDeliveries,
    /// The generated or restored MQTT client id. None: the table's options set the id.
    pub(super) client: Option<String>,
    pub(super) acks: IngestAckMode,
    /// For each unfinished checkpoint: its epoch, its read position, and the oldest record that it needs.
    pub(super) snapshots: VecDeque<(Epoch, u64, u64)>,
    /// The oldest record that each of the last completed checkpoints needs.
    pub(super) floors: VecDeque<u64>,
    /// Set while the job reads a session that it shares with others.
    member: Option<Box<dyn SharedReading>>,
}

impl MqttSessionSlot {
    pub fn open(
        number: u32,
        lane: usize,
        options: &Options,
        place: &SubtaskContext,
        restored: &RestoredMqttState,
        mut subscription: MqttSubscription,
        clock: &SharedClock,
    ) -> Result<MqttSessionSlot> {
        let old = restored.slots.get(&number);
        let directory = place.durable.as_ref().map(|durable| durable.join(format!("slot-{number}")));
        let directory = directory.filter(|_| options.ack == MqttAckMode::Log);
        let named = options.connection.client_id.is_some();
        let orphan = if place.is_last() && !named { orphan(options, place, number) } else { None };
        let client_id = match &orphan {
            Some(orphan) => orphan.client_id.clone(),
            None => session(options, place, restored, number, directory.as_deref())?,
        };

        let mut lost_at_start = 0;
        if CLUSTER
            && number == 0
            && let Some(directory) = &directory
        {
            let choice = sharing::choose_session(directory, options, place, old, clock)?;
            lost_at_start = choice.has_gap.into();
            if let Some(member) = choice.member {
                let mut slot = Self::open_shared(member, lane, options);
                slot.count_gap(lost_at_start);
                return Ok(slot);
            }
        }
        if options.is_pooled {
            tracing::warn!("mqtt client `{client_id}`: 'session.pooled' does not apply; the job has its own session");
        }

        let old = old.filter(|old| !(CLUSTER && old.shared));
        let name = format!("mqtt client `{client_id}`");
        let mut connection = options.connection.clone();
        let is_last = place.is_last();
        if is_last && !named && options.group.is_some() && has_default_expiry(&connection) {
            connection.session_expiry_ms = ORPHAN_MS;
        }

        let acks = match options.ack {
            MqttAckMode::Log => IngestAckMode::Log,
            MqttAckMode::Checkpoint if is_last && !named => IngestAckMode::Receipt,
            MqttAckMode::Checkpoint => IngestAckMode::Checkpoint,
        };
        if lane == 0 && place.index == 0 {
            warnings::warn_about_options(&name, options, acks);
        }

        let dialler = MqttDialler { connection, client_id: client_id.clone(), secrets: place.secrets.clone() };
        dialler.check()?;
        let position = old.map_or(0, |old| old.next);
        let mut log = None;
        let mut reader = None;
        let mut kept_in = None;
        let mut keep = position;
        let mut start = AckTracker::new(position, old.map(SlotPosition::outstanding).unwrap_or_default());
        let recent = RecentDeliveries::decode(old.map_or(&[], |old| &old.deliveries), position);
        start.recent = recent.clone();
        subscription.known_filters = old.map(|old| old.subscribed.clone()).unwrap_or_default();
        let mut emit_from = position;
        let mut generations = LogGenerations::default();

        if let Some(directory) = directory {
            let OpenedLog { log: opened, earlier_generations, divergence, lost } =
                open_log(&name, &directory, options, place, old)?;
            lost_at_start = lost.max(lost_at_start);
            let journal = &opened.journal;
            generations =
                generations::begin(&directory, earlier_generations, journal.first_record()..journal.next_record());
            emit_from = match old {
                Some(old) if old.log == Some(journal.id()) => {
                    divergence.unwrap_or(position).max(journal.first_record())
                }
                Some(_) => journal.first_record(),
                None => covered::read(&directory, journal.id())
                    .unwrap_or(0)
                    .clamp(journal.first_record(), journal.next_record()),
            };
            keep = old.map_or(journal.first_record(), |old| old.keep).clamp(journal.first_record(), emit_from);
            start = opened.recover_inbox(&directory, &options.connection);
            reader = Some(JournalReader::new(directory.clone()));
            kept_in = Some(directory);
            log = Some(opened);
        }

        let id = log.as_ref().map(|log| log.journal.id());
        let outstanding = if id.is_none() { start.outstanding().clone() } else { UnreleasedPacketIds::new() };
        let inflight = options.connection.redelivered() as u16;
        let dedup = options.dedup.as_ref().map(|dedup| MqttDeduplicator::new(inflight, dedup.window_ms, dedup.bytes));
        let next = if dedup.is_some() && id.is_some() { keep } else { emit_from };
        let log = log.map(|log| (log, place.disk_budget.clone()));
        let ingest =
            MqttIngest::start(&name, dialler, subscription, (acks, log), start, clock.clone(), &place.stall_reasons)?;

        let mut slot = MqttSessionSlot {
            number,
            name,
            lane,
            log: id,
            directory: kept_in,
            generations,
            ingest,
            _orphan: orphan,
            reader,
            damage_warning: None,
            broker_gap: None,
            lost: 0,
            next,
            emit_from,
            keep,
            chunk: None,
            dedup,
            spans: VecDeque::new(),
            spans_bytes: 0,
            spans_most: keys_bytes(options.log_bytes, place.disk_budget.space().map_or(u64::MAX, |disk| disk.total)),
            on_gap: options.on_gap,
            outstanding,
            recent,
            client: (!named).then_some(client_id),
            acks,
            snapshots: VecDeque::new(),
            floors: VecDeque::new(),
            member: None,
        };
        slot.count_gap(lost_at_start);
        Ok(slot)
    }

    /// Counts missing messages, and requests a checkpoint: without an intact log, a restart would not find the gap again.
    pub fn count_gap(&mut self, lost: u64) {
        self.lost += lost;
        if lost > 0 {
            self.ingest.shared.needs_checkpoint.set(true);
        }
    }

    /// Notes that a checkpoint which has read the messages before `position` has completed.
    pub fn cover(&mut self, position: u64) {
        self.recent.forget_before(position);
        let has_moved = self.ingest.shared.covered() != position;
        self.ingest.shared.cover(position);
        if let (Some(directory), Some(log), true) = (&self.directory, self.log, has_moved) {
            covered::write(directory, log, position);
        }
    }

    /// Number of messages without an acknowledgement.
    pub fn owed(&self) -> u64 {
        match self.acks {
            IngestAckMode::Checkpoint => self.ingest.shared.end().saturating_sub(self.ingest.shared.covered()),
            IngestAckMode::Log | IngestAckMode::Receipt => 0,
        }
    }

    /// Whether the source is drained after a stop: it has read all messages that exist only in this process. The broker
    /// keeps the unacknowledged ones.
    pub fn is_dry(&self) -> bool {
        self.acks == IngestAckMode::Checkpoint || (self.ingest.shared.settled.get() && self.unread() == 0)
    }

    /// Number of messages that were received and not read.
    pub fn unread(&self) -> u64 {
        let unsettled = u64::from(!self.ingest.shared.settled.get());
        self.ingest.shared.end().saturating_sub(self.position()) + unsettled
    }

    /// The chunk with the next record, and the record's offset in it.
    pub fn take_chunk(&mut self) -> Result<Option<(Arc<Vec<u8>>, usize)>> {
        if let Some(open) = self.chunk.take() {
            return Ok(Some(open));
        }

        let chunk = loop {
            let failed = match (self.ingest.shared.take(self.next)?, &mut self.reader) {
                (NextChunk::Nothing, _) => return Ok(None),
                (NextChunk::Chunk(chunk), _) => break chunk,
                (NextChunk::OnDisk, Some(reader)) => match reader.read_chunk(self.next) {
                    Ok(chunk) => break Arc::new(chunk),
                    Err(error) => error,
                },
                (NextChunk::OnDisk, None) => {
                    return Err(Error::new(
                        ErrorCode::Internal,
                        format!("{}: message {} is gone from the ingest log", self.name, self.next),
                    ));
                }
            };
            if !(CLUSTER && self.skip_dropped_records()?) {
                self.skip_damaged_records(failed)?;
            }
        };

        let first = ChunkHeader::read(&chunk).map_or(self.next, |head| head.first);
        self.count_span(first, chunk.len() as u64);
        let mut at = CHUNK_HEAD;
        for _ in first..self.next {
            at = record::record(&chunk, at).map_or(at, |(_, behind)| behind);
        }
        Ok(Some((chunk, at)))
    }

    /// Skips the records that `error` reports as damaged. Before the checkpoint's position only deduplication keys are
    /// lost; after it, messages.
    fn skip_damaged_records(&mut self, error: Error) -> Result<()> {
        let Some(reader) = self.reader.as_mut().filter(|_| error.code == ErrorCode::Corrupt) else { return Err(error) };
        let damage = reader.skip_damage(self.next, self.ingest.shared.synced_end())?;
        let position = self.position();
        self.next = damage.to;

        let mut warning = damage.to_warning("the ingest log");
        if damage.to > position {
            self.lost += damage.to - position;
            self.damage_warning = Some(warning.clone());
        } else {
            warning.detail.push_str("; they had been read, so only their deduplication keys are missing");
        }
        tracing::warn!("{}: {}, {}. {}", self.name, warning.subject, warning.detail, warning.remedy);
        Ok(())
    }

    fn count_span(&mut self, first: u64, bytes: u64) {
        let Some(dedup) = &mut self.dedup else { return };
        self.spans.push_back((first, bytes));
        self.spans_bytes += bytes;
        while self.spans_bytes > self.spans_most && self.spans.len() > 1 {
            self.spans_bytes -= self.spans.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        dedup.forget_before(self.spans.front().map_or(0, |(first, _)| *first));
    }

    pub fn position(&self) -> u64 {
        self.next.max(self.emit_from)
    }

    /// The first record that is still needed to resume from here.
    pub fn floor(&self) -> u64 {
        if self.next < self.emit_from {
            return self.keep;
        }
        let oldest = self.dedup.as_ref().and_then(MqttDeduplicator::oldest);
        oldest.unwrap_or(self.next).min(self.next)
    }
}

/// Bytes of the log that may hold records retained only for their deduplication keys.
fn keys_bytes(log_bytes: u64, disk_bytes: u64) -> u64 {
    (log_bytes / KEYS_PART).min(disk_bytes / KEYS_PART_OF_DISK)
}

struct OpenedLog {
    log: IngestLog<JournalDirectory>,
    earlier_generations: LogGenerations,
    /// Set if the checkpoint belongs to another history of the log: the first record that it may not have read.
    divergence: Option<u64>,
    /// Messages that the job continues without. A gap of unknown size counts as 1.
    lost: u64,
}

/// Opens the on-disk message log, and checks that it matches the position in the restored checkpoint.
fn open_log(
    name: &str,
    directory: &Path,
    options: &Options,
    place: &SubtaskContext,
    old: Option<&SlotPosition>,
) -> Result<OpenedLog> {
    let shown = || format!("{name}: ingest log `{}`", directory.display());
    // The log has no file before its first message, and afterwards always keeps its last file.
    let is_new = !directory.exists();
    let disk = JournalDirectory::open(directory).unavailable(shown)?;
    let in_log = |error: Error| error.with_message(format!("{}: {}", shown(), error.message));

    // A log that was still empty at the checkpoint has no file that stores its id, so take the id from the checkpoint.
    let known = old.filter(|old| old.next == 0 && !is_new).and_then(|old| old.log);
    // Derive a new log's id from the restored checkpoint, so that the job still recognises the log if it is killed
    // before its next checkpoint.
    let begun = old.map_or_else(
        || RandomState::new().hash_one(name),
        |old| hash_bytes(format!("{}/{}/{:?}/{}", place.job, old.slot, old.log, old.next).as_bytes()),
    );
    let id = known.unwrap_or(begun);
    let size = JournalLimits { limit: options.log_bytes, file_bytes: place.disk_budget.file_bytes(options.log_bytes) };
    let (mut log, opened) = IngestLog::open(disk, id, size).map_err(in_log)?;
    if let Some(id) = old.and_then(|old| old.log).filter(|_| opened.has_lost_id) {
        log.journal.restore_id(id);
    }
    if opened.cut > 0 {
        tracing::warn!("{}: {} bytes at the end of the log were not synced, and are cut off", shown(), opened.cut);
    }

    let earlier_generations = generations::read(directory);
    let Some(old) = old else { return Ok(OpenedLog { log, earlier_generations, divergence: None, lost: 0 }) };
    let divergence = old
        .generation
        .filter(|_| old.log == Some(log.journal.id()))
        .and_then(|generation| earlier_generations.find_divergence(old.next, generation))
        .map(|first| first.min(log.journal.next_record()));

    let is_successor = opened.files > 0 && log.journal.id() == begun;
    // If the log was created after the checkpoint, all its messages are unread.
    let next = if is_successor { 0 } else { old.next };

    let gap = if opened.files == 0 && (old.unread == Some(0) || (old.next == 0 && !is_new)) {
        // No message is missing: the source had read everything when it was stopped, or had never received a message.
        None
    } else if old.log != Some(log.journal.id()) && !is_successor {
        let wanted = old.log.unwrap_or_default();
        let what = if opened.files == 0 {
            "there is none".into()
        } else {
            format!("this worker has log {:016x}", log.journal.id())
        };
        Some(format!(
            "the checkpoint reads log {wanted:016x} from message {} on, and {what}: the checkpoint's log is \
             on the disk of the worker that ran this subtask before, and holds the only copy of messages \
             that were acknowledged after the checkpoint",
            old.next
        ))
    } else if next < log.journal.first_record() {
        Some(format!(
            "this checkpoint is too old: it needs the MQTT messages from number {next} on, but the log on disk starts at {}. {} \
             messages are gone, because a later checkpoint had completed",
            log.journal.first_record(),
            log.journal.first_record() - next
        ))
    } else if divergence.is_some() {
        Some(format!(
            "the log was restored from a backup that is older than the checkpoint, so it lacks the messages that followed \
             the checkpoint's position, number {next}"
        ))
    } else {
        if next > log.journal.next_record() {
            tracing::warn!(
                "{}: the log ends at message {}, but the checkpoint has read up to {next}; the disk has lost \
                 only messages that were already read",
                shown(),
                log.journal.next_record()
            );
            log.journal.skip_to(next);
        }
        None
    };

    // An earlier start has accepted the gap before this log, but no checkpoint has stored its count.
    let has_gap = gap.is_some() || (is_successor && old.unread != Some(0));
    let lost = if has_gap { log.journal.first_record().saturating_sub(next).max(1) } else { 0 };
    let log = OpenedLog { log, earlier_generations, divergence, lost };
    match (gap, options.on_gap) {
        (None, _) => Ok(log),
        (Some(gap), MqttGapPolicy::Continue) => {
            tracing::error!("{}: {gap}; 'ingest.log.on-gap' is 'continue'", shown());
            Ok(log)
        }
        (Some(gap), MqttGapPolicy::Fail) => Err(Error::new(
            ErrorCode::Invalid,
            format!(
                "{}: {gap}. Restore the log, or set 'ingest.log.on-gap' = 'continue' to continue without it",
                shown()
            ),
        )),
    }
}

/// A locked, reusable client id for a job that cannot be resumed, if an abandoned broker session would keep receiving
/// messages. None: a new id is used.
fn orphan(options: &Options, place: &SubtaskContext, slot: u32) -> Option<orphan::LockedClientId> {
    let group = options.group.as_ref()?;
    let connection = &options.connection;
    let query = format!(
        "{:?} {:?} {group} {:?} {} {slot}",
        connection.brokers, options.filters, connection.username, place.operator
    );
    let taken = orphan::directory().and_then(|directory| orphan::take(&directory, &query));

    taken
        .inspect_err(|error| {
            tracing::warn!(
                "the client id of this process cannot be kept for the next process ({error}); if this \
                 process is killed, its MQTT session keeps receiving a share of the messages of group \
                 `{group}` until the session expires"
            );
        })
        .ok()
}

/// The client id of a broker session: the table's, that of the restored session, or a new one. It is unique among
/// subtasks. `directory`: the log's directory.
fn session(
    options: &Options,
    place: &SubtaskContext,
    restored: &RestoredMqttState,
    slot: u32,
    directory: Option<&Path>,
) -> Result<String> {
    let old = restored.slots.get(&slot);
    let adopted = match (directory, old.and_then(|old| old.log)) {
        (Some(directory), Some(id)) => log_takeover::adopt(directory, id)?,
        _ => LogTakeover::Missing,
    };
    if let (LogTakeover::InUse(job), MqttGapPolicy::Fail) = (&adopted, options.on_gap) {
        let what = format!(
            "the savepoint reads the ingest log of job `{job}`, which still runs: stop it first, or set \
             'ingest.log.on-gap' = 'continue' to start without the messages in that log"
        );
        return Err(Error::new(ErrorCode::Conflict, what));
    }

    match (&options.connection.client_id, slot) {
        (Some(given), 0) => return Ok(given.clone()),
        (Some(given), slot) => return Ok(format!("{given}-{slot}")),
        (None, _) => {}
    }

    let own = format!("edgeflow-{}-{}-{slot}", place.job, place.operator);
    let Some(old) = old else { return Ok(own) };
    let is_ours = restored.job.as_deref().is_none_or(|job| job == place.job);
    Ok(match (&old.client, adopted) {
        (_, LogTakeover::InUse(_)) => own,
        _ if CLUSTER && old.shared => own,
        (Some(client), LogTakeover::Moved { .. }) => client.clone(),
        (None, LogTakeover::Moved { job, operator }) => format!("edgeflow-{job}-{operator}-{slot}"),
        // Reuse the checkpointed client id if it is this job's own, or if the job that used it was stopped with this savepoint.
        (Some(client), _) if is_ours || old.unread.is_some() => client.clone(),
        (Some(client), _) => {
            tracing::warn!(
                "the savepoint was taken while its job ran. Messages that have arrived since wait at the \
                 broker in the session `{client}`, which still belongs to that job; set 'client.id' to \
                 resume a specific session"
            );
            own
        }
        (None, _) => own,
    })
}
