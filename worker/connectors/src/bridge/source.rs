//! The replayable source that receives rows from child sites: one partition for each site, whose rows arrive in log order.
//! Its position holds the cursor and the watermark of each site. If the table declares no WATERMARK, the sites'
//! watermarks are used.

use super::bridges::SourceRegistration;
use super::listener::{BridgeListener, ReceiverHub, SharedReceiverHub};
use super::read_order;
use super::receiver::{BridgeReceiver, Event, LogRewrite, ReceivedChunk, SiteCursor};
use super::replay::ReplayFilter;
use super::replay_rows::{RepeatedRowDropper, drop_repeated_runs};
use super::rows::ChunkDecoder;
use super::site_watermarks::{SiteLinkStatus, SiteTimeSnapshot, SiteWatermarks};
use super::slow_clock::limit_clock_watermark;
use super::source_positions::ArrivedPositions;
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::journal::CHUNK_HEAD;
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::sync::lock;
use crate::{PartitionTimes, PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext, check_version};
use ef_proto::connector::BridgeSourceOptions as Options;
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::{LaggingSite, SiteAbsence, SiteRewind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

const VERSION: u32 = 1;
/// How long `poll` waits when there are no rows.
const WAIT_MS: u64 = 10;
/// Number of recent notices about restored sites that are reported with each heartbeat.
const REWINDS_MAX: usize = 20;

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
    lane: SiteTimeSnapshot,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replay: Option<ReplayFilter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    arrived: Option<ArrivedPositions>,
}

/// A replayable source that receives rows from child sites, with one partition for each site.
pub struct BridgeSource {
    table: String,
    stream: String,
    rows: ChunkDecoder,
    partitions: SiteWatermarks,
    /// None: the rows have no known event time.
    repeats: Option<RepeatedRowDropper>,
    replays: BTreeMap<String, ReplayFilter>,
    /// For rows without event time: how far each site's source partitions have arrived, and how many rows were repeated.
    positions: BTreeMap<String, ArrivedPositions>,
    repeated_rows: u64,
    follows_clock: bool,
    /// The most recent notices about sites that have lost state.
    rewinds: Vec<SiteAbsence>,
    /// The site that was read last. Sites with the same watermark are read round-robin after it.
    last: String,
    notes: Vec<SourceNotice>,
    /// The metrics of the job's other inputs.
    others: Vec<Arc<OperatorMetrics>>,
    clock: ProcessingClock,
    /// The source has already requested an early checkpoint.
    asked: bool,
    hub: SharedReceiverHub,
    /// Keeps the source reachable for child sites: its own listener, or its registration with the process's shared gRPC service.
    _entrance: (Option<BridgeListener>, Option<SourceRegistration>),
}

impl BridgeSource {
    pub fn new(
        source: &plan::Source,
        options: &Options,
        place: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<BridgeSource> {
        let mut cursors = BTreeMap::new();
        let mut kept = None;
        let mut settled_ms = None;
        let mut replays = BTreeMap::new();
        let mut positions = BTreeMap::new();

        for blob in restored.iter().filter(|_| place.index == 0) {
            let position: Position = serde_json::from_slice(blob).corrupt(|| {
                "cannot encode or decode the checkpointed state of the source that receives rows from child sites"
                    .into()
            })?;
            check_version("a bridge", position.version, VERSION)?;

            if position.stream != options.stream && options.listen.is_empty() {
                // The savepoint belongs to another job, whose senders no longer run at the child sites, so ignore its
                // read positions.
                tracing::info!(
                    "stream '{}' starts from scratch: the checkpoint belongs to stream '{}'",
                    options.stream,
                    position.stream
                );
                continue;
            }

            if position.stream != options.stream {
                let was = position.stream;
                let is = &options.stream;
                return Err(Error::invalid(format!(
                    "option 'stream' was '{was}' at the checkpoint and is '{is}'; start fresh, or restore \
                     the option's previous value"
                )));
            }

            settled_ms = position.settled_ms;
            let unmet = || options.sites.iter().map(|site| (site.clone(), SiteTimeSnapshot::default())).collect();
            let partitions = kept.get_or_insert_with(BTreeMap::new);
            partitions.extend(position.unmet.unwrap_or_else(unmet));
            for (site, SitePosition { cursor, lane, replay, arrived }) in position.sites {
                positions.extend(arrived.map(|arrived| (site.clone(), arrived)));
                replays.extend(replay.filter(|_| options.row_time.is_some()).map(|replay| (site.clone(), replay)));
                partitions.insert(site.clone(), lane);
                cursors.insert(site, cursor);
            }
        }

        let receiver = BridgeReceiver::new(cursors, options.on_gap, place.incarnation).retaining(place.retained);
        let hub = ReceiverHub::new(receiver, options);
        let hub = Arc::new(Mutex::new(hub));
        let entrance = match options.listen.as_str() {
            "" => (None, Some(place.bridges.register(&options.stream, hub.clone()))),
            address => (Some(BridgeListener::start(address, hub.clone())?), None),
        };
        let now_ms = clock();
        let mut partitions =
            SiteWatermarks::new(source.watermark.is_none(), options.max_hold_ms, kept, &options.sites, now_ms);
        partitions.limit_past(options.max_behind_ms);
        if let Some(settled_ms) = settled_ms {
            partitions.settle_at(settled_ms, now_ms);
        }

        Ok(BridgeSource {
            table: source.table.clone(),
            stream: options.stream.clone(),
            rows: ChunkDecoder::new(source),
            partitions,
            repeats: options.row_time.as_ref().map(RepeatedRowDropper::new).transpose()?,
            replays,
            positions,
            repeated_rows: 0,
            follows_clock: options.follows_clock,
            rewinds: Vec::new(),
            last: String::new(),
            notes: Vec::new(),
            others: Vec::new(),
            clock,
            asked: false,
            hub,
            _entrance: entrance,
        })
    }

    /// Opens partitions for sites that have connected for the first time.
    fn meet(&mut self, receiver: &BridgeReceiver) {
        for (site, _) in receiver.cursors() {
            if !self.partitions.knows(site) {
                self.partitions.meet(site, (self.clock)());
            }
        }
    }

    /// Prepares for the rows that restored sites send again, and reports these sites.
    fn note_rewrites(&mut self, receiver: &mut BridgeReceiver, now_ms: i64) {
        for (site, rewrite) in receiver.take_rewrites() {
            let arrived_ms = self.replays.get_mut(site).and_then(ReplayFilter::rewind);
            let has_positions = self.positions.get_mut(site).map(ArrivedPositions::rewind).is_some();
            let rewind = Some(SiteRewind { is_new_disk: rewrite == LogRewrite::New, arrived_ms, has_positions });
            self.rewinds.drain(..self.rewinds.len().saturating_sub(REWINDS_MAX - 1));
            self.rewinds.push(SiteAbsence { site: site.clone(), since_ms: now_ms, rewind, ..SiteAbsence::default() });
        }
    }

    fn position_at(&self, receiver: &BridgeReceiver) -> Result<Vec<u8>> {
        let mut partitions: BTreeMap<String, SiteTimeSnapshot> =
            self.partitions.kept().map(|(site, lane)| (site.clone(), lane)).collect();
        let site = |(site, cursor): (&String, &SiteCursor)| {
            let lane = partitions.remove(site).unwrap_or_default();
            let replay = self.replays.get(site).cloned();
            (
                site.clone(),
                SitePosition { cursor: cursor.clone(), lane, replay, arrived: self.positions.get(site).cloned() },
            )
        };

        let sites = receiver.cursors().map(site).collect();
        let settled_ms = self.partitions.settles_ms((self.clock)());
        let position =
            Position { version: VERSION, stream: self.stream.clone(), sites, unmet: Some(partitions), settled_ms };
        serde_json::to_vec(&position).internal(|| {
            "cannot encode or decode the checkpointed state of the source that receives rows from child sites".into()
        })
    }

    /// The highest watermark of the job's other inputs.
    fn others_ms(&self) -> Option<i64> {
        let reached = self.others.iter().map(|input| input.watermark_ms.load(Ordering::Relaxed));
        reached.filter(|reached| !matches!(*reached, i64::MIN | END_OF_TIME)).max()
    }

    /// Rejects a chunk whose rows do not fit this table. They stay at their site, and do not hold up other sites.
    fn refuse(&mut self, site: &str, chunk: &ReceivedChunk, from: u64, error: &Error) {
        let table = &self.table;
        let first = chunk.first.max(from);
        let last = chunk.end - 1;
        let what = format!(
            "table \"{table}\" cannot take rows {first} to {last}, which stay in the sending site's log: {error}"
        );
        lock(&self.hub).refuse(site, &what);
        self.notes.push(SourceNotice { place: format!("site '{site}'"), what });
    }
}

impl PartitionTimes for BridgeSource {
    fn are_senders_idle(&self) -> bool {
        self.partitions.are_all_idle()
    }

    fn save_watermarks(&mut self, watermarks: &[i64]) {
        self.partitions.save_watermarks(watermarks);
    }

    fn restored_watermark(&self, lane: usize) -> Option<i64> {
        self.partitions.restored_watermark(lane)
    }
}

impl Source for BridgeSource {
    fn partition_times(&mut self) -> Option<&mut dyn PartitionTimes> {
        Some(self)
    }

    fn set_other_sources(&mut self, others: Vec<Arc<OperatorMetrics>>) {
        self.others = others;
    }

    fn poll(&mut self, watermarks: &[i64]) -> Result<PollResult> {
        let hub = self.hub.clone();
        let mut hub = lock(&hub);
        if let Some(error) = hub.failed.take() {
            return Err(error);
        }

        self.meet(&hub.receiver);
        let now_ms = (self.clock)();
        self.note_rewrites(&mut hub.receiver, now_ms);
        self.partitions.look(now_ms, hub.others_connected, |site| SiteLinkStatus {
            is_connected: hub.receiver.is_connected(site),
            has_backlog: hub.receiver.has_backlog(site),
            is_gone: hub.is_gone(site),
        });

        if let Some(event) = self.partitions.next_event() {
            return Ok(event);
        }

        let site = read_order::next(&hub.receiver, &self.partitions, watermarks, &self.last).cloned();
        let Some(site) = site else { return Ok(PollResult::Wait(WAIT_MS)) };
        self.last.clone_from(&site);
        let Some(number) = self.partitions.number(&site) else {
            // Reopen the site's partition, which was closed because the site was deleted or its input had ended.
            self.partitions.meet(&site, now_ms);
            return Ok(self.partitions.next_event().unwrap_or(PollResult::Wait(WAIT_MS)));
        };

        let Some((chunk, from, taken)) = hub.receiver.take(&site) else { return Ok(PollResult::Wait(WAIT_MS)) };
        hub.carry_out([taken]);
        let has_backlog = hub.receiver.has_backlog(&site);
        drop(hub);

        let bytes = chunk.bytes.len() as u64;
        let body = chunk.bytes.slice(CHUNK_HEAD..);
        if body.is_empty() {
            self.partitions.end(&site);
            return Ok(self.partitions.next_event().unwrap_or(PollResult::Wait(WAIT_MS)));
        }

        let skip = from.saturating_sub(chunk.first) as usize;
        let (batch, mut time) = match self.rows.unpack(&site, body, skip) {
            Ok(read) => read,
            Err(error) => {
                self.refuse(&site, &chunk, from, &error);
                return Ok(PollResult::Wait(WAIT_MS));
            }
        };

        if self.follows_clock {
            time.watermark = time.watermark.and_then(|watermark| limit_clock_watermark(watermark, has_backlog, now_ms));
        }

        let batch = match &mut self.repeats {
            Some(repeats) => {
                let sites = self.replays.len();
                let filter = self.replays.entry(site.clone()).or_default();
                repeats.apply(filter, batch, time.watermark, sites, now_ms)?
            }
            None if self.rows.runs.is_empty() => batch,
            None => {
                let sites = self.positions.len();
                let rows = batch.num_rows();
                let batch =
                    drop_repeated_runs(self.positions.entry(site.clone()).or_default(), &self.rows.runs, batch, sites)?;
                self.repeated_rows += (rows - batch.num_rows()) as u64;
                batch
            }
        };

        self.partitions.read(&site, batch.num_rows() as u64);
        self.partitions.hear(&site, time, has_backlog, now_ms, self.others_ms());
        Ok(PollResult::Batch(SourceBatch {
            lane: number,
            batch,
            errors: None,
            field_errors: 0,
            field_error: None,
            bytes,
        }))
    }

    fn position(&self) -> Result<Vec<u8>> {
        self.position_at(&lock(&self.hub).receiver)
    }

    fn bounded(&self) -> bool {
        false
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        let hub = self.hub.clone();
        // Hold the lock during the whole snapshot, so that no message of a child site is handled in between.
        let mut hub = lock(&hub);
        self.meet(&hub.receiver);
        // A site that connects under a deleted name counts as new, so none of its rows are repeats.
        self.replays.retain(|site, _| !hub.is_gone(site));
        self.positions.retain(|site, _| !hub.is_gone(site));
        let position = self.position_at(&hub.receiver)?;
        hub.step(Event::Snapshot(epoch));
        Ok(position)
    }

    fn completed(&mut self, epoch: Epoch) -> Result<()> {
        self.asked = false;
        lock(&self.hub).step(Event::Completed(epoch));
        Ok(())
    }

    /// Requests a checkpoint for a new site, which may send only once a checkpoint includes it.
    fn wants_checkpoint(&mut self) -> bool {
        let wants = lock(&self.hub).receiver.wants_checkpoint();
        wants && !std::mem::replace(&mut self.asked, true)
    }

    fn notes(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notes)
    }

    fn absent(&self) -> Vec<SiteAbsence> {
        [self.partitions.absent((self.clock)()), self.rewinds.clone()].concat()
    }

    fn waits_for(&self) -> Option<LaggingSite> {
        self.partitions.waits_for()
    }

    fn count(&self, to: &OperatorMetrics) {
        to.set(Counter::LostRows, lock(&self.hub).receiver.lost());
        to.set(Counter::Duplicates, self.repeats.as_ref().map_or(self.repeated_rows, |repeats| repeats.dropped));
    }
}
