//! The replayable source that receives rows from child sites: one partition for each site, whose rows arrive in log
//! order. Its position holds the cursor and the watermark of each site. If the table declares no WATERMARK, the sites'
//! watermarks are used.
//!
//! A cursor is the read position in a site's log. The sites' gRPC calls queue chunks of rows in the hub, from which
//! `poll` takes one at a time. A site that is restored from an old disk rewrites its log and sends some rows again,
//! which are dropped here. Rows that may be either new or repeats are held at the site.

use super::bridges::SourceRegistration;
use super::held_rows::{HeldRows, derive_hold_id, find_choice};
use super::listener::{BridgeListener, ReceiverHub, SharedReceiverHub};
use super::read_order;
use super::receiver::{BridgeReceiver, Event, LogRewrite, ReceivedChunk, SiteCursor};
use super::replay_rows::{RepeatedRowDropper, SiteChunk, SiteEvidence};
use super::rows::ChunkDecoder;
use super::site_watermarks::{SiteLinkStatus, SiteTimeSnapshot, SiteWatermarks};
use super::slow_clock::limit_clock_watermark;
use super::token::BridgeToken;
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::journal::{CHUNK_HEAD, LogDamage};
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::sync::lock;
use crate::{PartitionTimes, PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext, check_version};
use arrow_array::RecordBatch;
use ef_proto::connector::{BridgeSourceOptions as Options, HeldRowsCode};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::{InputWarning, LaggingSite, SiteAbsence, SiteRewind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

const VERSION: u32 = 1;
/// How long `poll` waits when there are no rows.
const WAIT_MS: u64 = 10;
/// Number of recent notices about restored or damaged sites that are reported with each heartbeat.
const SITE_NOTICES_MAX: usize = 20;

/// The checkpointed state of a source that receives rows from child sites.
#[derive(Debug, Serialize, Deserialize)]
struct Position {
    version: u32,
    stream: String,
    sites: BTreeMap<String, SitePosition>,
    /// Sites that event time waits for, and that have never connected. None: an older version did not save them.
    #[serde(default)]
    unmet: Option<BTreeMap<String, SiteTimeSnapshot>>,
    /// If the job had only just started: until when event time waits for child sites that have not connected yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    settled_ms: Option<i64>,
}

/// The checkpointed read position and event-time state of one child site.
#[derive(Debug, Serialize, Deserialize)]
struct SitePosition {
    #[serde(flatten)]
    cursor: SiteCursor,
    #[serde(flatten)]
    time: SiteTimeSnapshot,
    #[serde(flatten)]
    evidence: SiteEvidence,
}

/// A replayable source that receives rows from child sites, with one partition for each site.
pub struct BridgeSource {
    table: String,
    stream: String,
    decoder: ChunkDecoder,
    site_watermarks: SiteWatermarks,
    /// Drops repeated rows, by the `evidence` of their site. None: the user has declared the table, and its senders repeat
    /// rows only with consent.
    repeat_dropper: Option<RepeatedRowDropper>,
    evidence: BTreeMap<String, SiteEvidence>,
    /// The sites' watermarks are readings of their clocks, so one that is ahead of this machine's clock is wrong.
    follows_clock: bool,
    /// The most recent notices about sites that have lost state.
    rewrite_notices: Vec<SiteAbsence>,
    /// The most recent warnings about sites whose logs are damaged.
    damage_warnings: Vec<InputWarning>,
    /// The site that was read last. Sites with the same watermark are read round-robin after it.
    last_read_site: String,
    notices: Vec<SourceNotice>,
    /// The metrics of the job's other inputs.
    other_sources: Vec<Arc<OperatorMetrics>>,
    clock: ProcessingClock,
    /// The source has already requested an early checkpoint.
    has_requested_checkpoint: bool,
    hub: SharedReceiverHub,
    /// Keeps the source reachable for child sites: its own listener, or its registration with the process's shared gRPC
    /// service.
    _listener: Option<BridgeListener>,
    _registration: Option<SourceRegistration>,
}

/// The unread records of a chunk, in the log of this generation.
#[derive(Clone, Copy)]
struct ChunkRecords {
    generation: u64,
    first_unread: u64,
    end: u64,
}

/// The state of all child sites in the restored checkpoint, by site.
#[derive(Default)]
struct RestoredSites {
    cursors: BTreeMap<String, SiteCursor>,
    /// None: the source starts from scratch.
    times: Option<BTreeMap<String, SiteTimeSnapshot>>,
    startup_end_ms: Option<i64>,
    evidence: BTreeMap<String, SiteEvidence>,
}

impl RestoredSites {
    fn decode(blobs: &[Vec<u8>], options: &Options) -> Result<RestoredSites> {
        // A source that the planner has added, when it split a job across sites, has no address of its own.
        let is_split_job = options.listen.is_empty();
        let mut restored = RestoredSites::default();

        for blob in blobs {
            let position: Position = serde_json::from_slice(blob).corrupt(|| {
                "cannot encode or decode the checkpointed state of the source that receives rows from child sites"
                    .into()
            })?;
            check_version("a bridge", position.version, VERSION)?;

            if position.stream == options.stream {
                restored.add_position(position, options);
            } else if is_split_job {
                // The savepoint belongs to another job, whose senders no longer run at the child sites, so ignore its
                // read positions.
                tracing::info!(
                    "stream '{}' starts from scratch: the checkpoint belongs to stream '{}'",
                    options.stream,
                    position.stream
                );
            } else {
                return Err(Error::invalid(format!(
                    "option 'stream' was '{}' at the checkpoint and is '{}'; start fresh, or restore \
                     the option's previous value",
                    position.stream, options.stream
                )));
            }
        }
        Ok(restored)
    }

    fn add_position(&mut self, position: Position, options: &Options) {
        self.startup_end_ms = position.settled_ms;

        let never_connected = position
            .unmet
            .unwrap_or_else(|| options.sites.iter().map(|site| (site.clone(), SiteTimeSnapshot::default())).collect());
        let times = self.times.get_or_insert_default();
        times.extend(never_connected);

        for (site, SitePosition { cursor, time, evidence }) in position.sites {
            self.evidence.insert(site.clone(), evidence.reopen(options.row_time.is_some()));
            times.insert(site.clone(), time);
            self.cursors.insert(site, cursor);
        }
    }
}

impl BridgeSource {
    pub fn new(
        source: &plan::Source,
        options: &Options,
        context: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<BridgeSource> {
        if !options.listen.is_empty() && context.is_last() {
            return Err(Error::invalid(
                "sites delete the rows that this job has checkpointed, but its checkpoints end with this process; start it \
                 with --state-dir",
            ));
        }

        let sites =
            if context.index == 0 { RestoredSites::decode(restored, options)? } else { RestoredSites::default() };

        let receiver = BridgeReceiver::new(sites.cursors, options.on_gap, context.incarnation)
            .with_retained_checkpoints(context.retained)
            .with_restored_state(sites.times.is_some());
        let hub = Arc::new(Mutex::new(ReceiverHub::new(receiver, options)));

        // Without an address of its own, the source is reached through the process's shared gRPC service.
        let (listener, registration) = match options.listen.as_str() {
            "" => (None, Some(context.bridges.register_source(&options.stream, hub.clone()))),
            address => {
                let token = BridgeToken::load(options.token.as_ref(), &context.secrets)?;
                (Some(BridgeListener::start(address, token, hub.clone())?), None)
            }
        };

        let now_ms = clock();
        let uses_site_watermarks = source.watermark.is_none();
        let mut site_watermarks =
            SiteWatermarks::new(uses_site_watermarks, options.max_hold_ms, sites.times, &options.sites, now_ms);
        site_watermarks.set_max_behind(options.max_behind_ms);
        if let Some(startup_end_ms) = sites.startup_end_ms {
            site_watermarks.restore_startup_deadline(startup_end_ms, now_ms);
        }

        Ok(BridgeSource {
            table: source.table.clone(),
            stream: options.stream.clone(),
            decoder: ChunkDecoder::new(source),
            site_watermarks,
            repeat_dropper: registration
                .as_ref()
                .map(|_| RepeatedRowDropper::new(options.row_time.as_ref()))
                .transpose()?,
            evidence: sites.evidence,
            follows_clock: options.follows_clock,
            rewrite_notices: Vec::new(),
            damage_warnings: Vec::new(),
            last_read_site: String::new(),
            notices: Vec::new(),
            other_sources: Vec::new(),
            clock,
            has_requested_checkpoint: false,
            hub,
            _listener: listener,
            _registration: registration,
        })
    }

    /// Opens partitions for sites that have connected for the first time.
    fn register_new_sites(&mut self, receiver: &BridgeReceiver) {
        for (site, _) in receiver.cursors() {
            if !self.site_watermarks.has_site(site) {
                self.site_watermarks.register_site(site, (self.clock)());
            }
        }
    }

    /// Prepares for the rows that restored sites send again, and reports these sites.
    fn handle_log_rewrites(&mut self, receiver: &mut BridgeReceiver, now_ms: i64) {
        let rewrites: Vec<_> = receiver.take_rewrites().map(|(site, rewrite)| (site.clone(), rewrite)).collect();
        for (site, rewrite) in rewrites {
            // A notice can be evicted, or lost in a crash, before a heartbeat has carried it.
            tracing::warn!("table \"{}\": site '{site}' has lost state; rows may be missing or come again", self.table);

            // Each start of the site's job has a random id.
            let last_start = receiver.find_cursor(&site).and_then(|cursor| cursor.read.starts.last());
            let restore_id = last_start.map_or(0, |start| start.id);
            let arrived_ms = self.evidence.get_mut(&site).and_then(|evidence| evidence.expect_replay(restore_id));

            let rewind = Some(SiteRewind { is_new_disk: rewrite == LogRewrite::New, arrived_ms });
            if self.rewrite_notices.len() == SITE_NOTICES_MAX {
                self.rewrite_notices.remove(0);
            }
            self.rewrite_notices.push(SiteAbsence { site, since_ms: now_ms, rewind, ..SiteAbsence::default() });
        }
    }

    /// A site that connects under a deleted name counts as new, so none of its rows are repeats.
    fn forget_deleted_sites(&mut self, hub: &ReceiverHub) {
        self.evidence.retain(|site, _| !hub.is_site_deleted(site));
    }

    fn encode_position(&self, receiver: &BridgeReceiver) -> Result<Vec<u8>> {
        let mut times: BTreeMap<String, SiteTimeSnapshot> =
            self.site_watermarks.snapshot_sites().map(|(site, time)| (site.clone(), time)).collect();

        let mut sites = BTreeMap::new();
        for (site, cursor) in receiver.cursors() {
            let position = SitePosition {
                // The checkpoint stores the job's losses, so a restored source must not report these rows again.
                cursor: SiteCursor { lost: 0, ..cursor.clone() },
                time: times.remove(site).unwrap_or_default(),
                evidence: self.evidence.get(site).cloned().unwrap_or_default(),
            };
            sites.insert(site.clone(), position);
        }

        // The sites that remain in `times` have no cursor, because they have never connected.
        let settled_ms = self.site_watermarks.pending_startup_deadline_ms((self.clock)());
        let position =
            Position { version: VERSION, stream: self.stream.clone(), sites, unmet: Some(times), settled_ms };
        serde_json::to_vec(&position).internal(|| {
            "cannot encode or decode the checkpointed state of the source that receives rows from child sites".into()
        })
    }

    /// The highest watermark of the job's other inputs.
    fn max_watermark_of_other_sources(&self) -> Option<i64> {
        self.other_sources
            .iter()
            .map(|source| source.watermark_ms.load(Ordering::Relaxed))
            .filter(|watermark| !matches!(*watermark, i64::MIN | END_OF_TIME))
            .max()
    }

    /// Drops the rows of the last decoded chunk that had arrived before their site was restored. None: that cannot be
    /// decided for some, so the chunk is held.
    fn select_rows(
        &mut self,
        site: &str,
        records: ChunkRecords,
        batch: RecordBatch,
        watermark: Option<i64>,
        now_ms: i64,
    ) -> Result<Option<RecordBatch>> {
        let Some(dropper) = &mut self.repeat_dropper else { return Ok(Some(batch)) };
        let site_count = self.evidence.len();
        let evidence = self.evidence.entry(site.to_owned()).or_default();

        let ChunkRecords { generation, first_unread, end } = records;
        let hold_id = evidence.restore_id().map(|id| derive_hold_id(&self.stream, site, id, generation));
        let choice = hold_id.and_then(|id| find_choice(&lock(&self.hub).choices, id, end));
        let chunk = SiteChunk { batch, runs: &self.decoder.runs, watermark, choice, site_count, now_ms };
        let selected = dropper.select_rows(evidence, chunk)?;

        if selected.is_none() {
            let code = HeldRowsCode { id: hold_id.expect("only the rows of a restored site are held"), end };
            let newest_repeat_ms = evidence.newest_repeat_ms();
            let held = HeldRows { generation, first: first_unread, chunk_end: end, code, newest_repeat_ms };
            lock(&self.hub).hold_last_chunk(site, held);
        }
        Ok(selected)
    }

    /// Rejects a chunk whose rows do not fit this table. They stay at their site, and do not hold up other sites.
    fn reject_chunk(&mut self, site: &str, chunk: &ReceivedChunk, first_unread: u64, error: &Error) {
        let table = &self.table;
        let first = chunk.first.max(first_unread);
        let last = chunk.end - 1;
        let reason = format!(
            "table \"{table}\" cannot take rows {first} to {last}, which stay in the sending site's log: {error}"
        );
        lock(&self.hub).reject_last_chunk(site, &reason);
        self.notices.push(SourceNotice { location: format!("site '{site}'"), message: reason });
    }

    /// Reports that records `from..to` are damaged on a site's disk. The receiver has counted them.
    fn report_damage(&mut self, site: &str, from: u64, to: u64) {
        let warning = LogDamage { from, to, copy: None }.to_warning(&format!("the log of site `{site}`"));
        tracing::warn!("table \"{}\": {}, {}", self.table, warning.subject, warning.detail);

        self.damage_warnings.retain(|known| known.subject != warning.subject);
        if self.damage_warnings.len() == SITE_NOTICES_MAX {
            self.damage_warnings.remove(0);
        }
        self.damage_warnings.push(warning);
    }

    /// Decodes the unread records of a chunk, and records the event time that it carries.
    fn read_chunk(
        &mut self,
        site: &str,
        partition: usize,
        chunk: &ReceivedChunk,
        records: ChunkRecords,
        has_backlog: bool,
        now_ms: i64,
    ) -> Result<PollResult> {
        let first_unread = records.first_unread;
        let bytes = chunk.bytes.len() as u64;
        let body = chunk.bytes.slice(CHUNK_HEAD..);
        if body.is_empty() {
            // An empty record marks the end of the site's input.
            self.site_watermarks.close_partition(site);
            return Ok(self.site_watermarks.next_event().unwrap_or(PollResult::Wait(WAIT_MS)));
        }

        if chunk.is_lost() {
            self.report_damage(site, first_unread, chunk.end);
        }

        let skipped_rows = first_unread.saturating_sub(chunk.first) as usize;
        let (batch, mut time) = match self.decoder.decode_chunk(site, body, skipped_rows) {
            Ok(decoded) => decoded,
            Err(error) => {
                self.reject_chunk(site, chunk, first_unread, &error);
                return Ok(PollResult::Wait(WAIT_MS));
            }
        };

        if self.follows_clock {
            time.watermark = time.watermark.and_then(|watermark| limit_clock_watermark(watermark, has_backlog, now_ms));
        }

        let Some(batch) = self.select_rows(site, records, batch, time.watermark, now_ms)? else {
            return Ok(PollResult::Wait(WAIT_MS));
        };
        self.site_watermarks.record_rows_read(site, batch.num_rows() as u64);
        self.site_watermarks.record_event_time(site, time, has_backlog, now_ms, self.max_watermark_of_other_sources());
        Ok(PollResult::Batch(SourceBatch {
            lane: partition,
            batch,
            errors: None,
            field_errors: 0,
            field_error: None,
            bytes,
        }))
    }
}

impl PartitionTimes for BridgeSource {
    fn are_senders_idle(&self) -> bool {
        self.site_watermarks.are_all_idle()
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.site_watermarks.save_watermarks(watermarks);
    }

    fn restored_watermark(&self, partition: usize) -> Option<i64> {
        self.site_watermarks.restored_watermark(partition)
    }
}

impl Source for BridgeSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.other_sources = others;
    }

    fn poll(&mut self, watermarks: &[i64]) -> Result<PollResult> {
        let hub = self.hub.clone();
        let mut hub = lock(&hub);
        if let Some(error) = hub.failure.take() {
            return Err(error);
        }

        self.register_new_sites(&hub.receiver);
        let now_ms = (self.clock)();
        self.handle_log_rewrites(&mut hub.receiver, now_ms);
        self.site_watermarks.check_site_links(now_ms, hub.is_any_site_connected, |site| SiteLinkStatus {
            is_connected: hub.receiver.is_connected(site),
            has_backlog: hub.receiver.has_backlog(site),
            is_gone: hub.is_site_removed(site),
        });

        // The task must learn of new partitions and watermarks before it gets further rows.
        if let Some(event) = self.site_watermarks.next_event() {
            if matches!(event, PollResult::Closed(_)) {
                self.forget_deleted_sites(&hub);
            }
            return Ok(event);
        }

        let site = read_order::choose_next_site(&hub.receiver, &self.site_watermarks, watermarks, &self.last_read_site)
            .cloned();
        let Some(site) = site else { return Ok(PollResult::Wait(WAIT_MS)) };
        self.last_read_site.clone_from(&site);
        let Some(partition) = self.site_watermarks.partition_number(&site) else {
            // Reopen the site's partition, which was closed because the site was deleted or its input had ended.
            self.site_watermarks.register_site(&site, now_ms);
            return Ok(self.site_watermarks.next_event().unwrap_or(PollResult::Wait(WAIT_MS)));
        };

        let Some((chunk, first_unread, flow_control)) = hub.receiver.take_chunk(&site) else {
            return Ok(PollResult::Wait(WAIT_MS));
        };
        hub.execute_actions([flow_control]);
        let has_backlog = hub.receiver.has_backlog(&site);
        let generation = hub.receiver.find_cursor(&site).map_or(0, |cursor| cursor.generation);
        let records = ChunkRecords { generation, first_unread, end: chunk.end };

        // Decode without the lock, so that sites can keep sending.
        drop(hub);

        self.read_chunk(&site, partition, &chunk, records, has_backlog, now_ms)
    }

    fn position(&self) -> Result<Vec<u8>> {
        self.encode_position(&lock(&self.hub).receiver)
    }

    fn is_bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        let hub = self.hub.clone();

        // Hold the lock during the whole snapshot, so that no message of a child site is handled in between.
        let mut hub = lock(&hub);
        self.register_new_sites(&hub.receiver);

        self.forget_deleted_sites(&hub);
        let position = self.encode_position(&hub.receiver)?;
        hub.step(Event::Snapshot(epoch));
        Ok(position)
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        self.has_requested_checkpoint = false;
        lock(&self.hub).step(Event::Completed(epoch));
        Ok(())
    }

    /// Requests a checkpoint for a new site, which may send only once a checkpoint includes it.
    fn wants_checkpoint(&mut self) -> bool {
        let is_due = lock(&self.hub).receiver.wants_checkpoint() && !self.has_requested_checkpoint;
        self.has_requested_checkpoint |= is_due;
        is_due
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notices)
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        let held_rows: Vec<_> = lock(&self.hub).list_held_rows().take(SITE_NOTICES_MAX).collect();
        [held_rows, self.damage_warnings.clone()].concat()
    }

    fn list_offline_sites(&self) -> Vec<SiteAbsence> {
        [self.site_watermarks.list_absent_sites((self.clock)()), self.rewrite_notices.clone()].concat()
    }

    fn find_lagging_site(&self) -> Option<LaggingSite> {
        self.site_watermarks.find_slowest_site()
    }

    fn update_metrics(&self, metrics: &OperatorMetrics) {
        let dropper = self.repeat_dropper.as_ref();
        let discarded_rows = dropper.map_or(0, |dropper| dropper.discarded_rows);
        metrics.set(Counter::LostRows, lock(&self.hub).receiver.count_lost_rows() + discarded_rows);
        metrics.set(Counter::Duplicates, dropper.map_or(0, |dropper| dropper.repeated_rows));
    }
}
