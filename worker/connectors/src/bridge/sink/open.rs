//! Opens a [`BridgeSink`]: restores its log and the log's identity, and starts the thread that sends the rows.

use super::{BridgeInputEnd, BridgeSink, Position, VERSION};
use crate::bridge::bridges::ParentEndpoint;
use crate::bridge::dropped::DroppedRecords;
use crate::bridge::history::begin;
use crate::bridge::identity::StreamIdentity;
use crate::bridge::open_log::{go_back, random_id};
use crate::bridge::progress::SharedProgress;
use crate::bridge::rate::HourlyWriteRate;
use crate::bridge::rows::{ChunkEncoder, ChunkEncoding, SiteEventTime};
use crate::bridge::sender::BridgeSender;
use crate::bridge::source_positions::SourceRunRecorder;
use crate::bridge::uplink::BridgeUplink;
use crate::bridge::waiting::BacklogTracker;
use crate::disk_budget::DiskUse;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{JournalLimits, JournalReader};
use crate::log_takeover::{self, LogTakeover};
use crate::{SinkRestore, SubtaskContext};
use ef_proto::connector::BridgeSinkOptions as Options;
use ef_proto::schema::Schema;
use std::collections::VecDeque;
use std::sync::Arc;

impl BridgeSink {
    pub fn open(
        options: &Options,
        schema: &Schema,
        place: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<BridgeSink> {
        let name = format!("table \"{}\": stream '{}' of site '{}'", place.table, options.stream, options.site);
        let Some(directory) = &place.durable else {
            return Err(Error::invalid(format!(
                "{name}: this sink keeps rows on disk until the parent site has them, but this process has \
                 no durable storage; start the process with --state-dir set to a directory"
            )));
        };

        let position = restore.blobs.iter().find(|blob| !blob.is_empty());
        let position: Option<Position> = position
            .map(|blob| serde_json::from_slice(blob).corrupt(|| format!("{name}: its position")))
            .transpose()?;
        if let Some(position) = &position {
            crate::check_version("a bridge's sink", position.version, VERSION)?;
        }

        ef_store::create_directory(directory).unavailable(|| name.clone())?;
        let log = directory.join("log");
        let own = StreamIdentity::read(directory)?;
        if let Some(own) = &own {
            own.check(options).map_err(|error| error.with_message(format!("{name}: {error}")))?;
        }

        // Ignore the restored log position if the savepoint was taken at another site: the unsent rows stay with that site.
        let position = position.filter(|position| own.is_some() || position.identity.check(options).is_ok());
        let above = match options.address.as_str() {
            "" => place.bridges.up().filter(|above| !above.urls.urls().is_empty()).cloned(),
            address => Some(ParentEndpoint::at(address)),
        };
        let above = above.ok_or_else(|| {
            Error::invalid(format!(
                "{name}: this process has no coordinator of its own through which to send rows to the parent site"
            ))
        })?;
        let adopted = position.as_ref().map(|position| log_takeover::adopt(&log, position.log)).transpose()?;
        if let Some(LogTakeover::InUse(job)) = &adopted {
            let what = format!(
                "{name}: the savepoint needs the log of outgoing rows of job `{job}`, which still runs: stop \
                 it first"
            );
            return Err(Error::new(ErrorCode::Conflict, what));
        }

        let (known, end) = position.as_ref().map_or((None, 0), |position| (Some(position.log), position.end));
        let (released, since_ms) = position.as_ref().map_or((0, 0), |position| (position.released, position.since_ms));
        let released = released.min(end);
        let sent_rows = position.as_ref().map(|position| position.sent_rows.clone()).unwrap_or_default();

        // Whether the job has meanwhile run on another machine and continued its log of outgoing rows there, which
        // makes the local log outdated.
        let continued_elsewhere = |own: &StreamIdentity, position: &Position| {
            let there = &position.identity;
            there.check(options).is_ok() && there.starts.last().is_some_and(|last| !own.starts.contains(last))
        };
        let is_elsewhere = matches!(adopted, Some(LogTakeover::Missing));
        let own = own.filter(|own| {
            !(is_elsewhere && position.as_ref().is_some_and(|position| continued_elsewhere(own, position)))
        });
        let mut identity = own
            .or(position.map(|position| position.identity))
            .unwrap_or_else(|| StreamIdentity::new(&options.stream, &options.site));
        let size = JournalLimits { limit: options.log_bytes, file_bytes: place.room.file_bytes(options.log_bytes) };
        let journal = go_back(&name, &log, size, known, end)?;
        begin(&mut identity.starts, random_id(), end);

        // Store the log's identity, which lists this job start, before any record number is reused for other rows.
        identity.write(directory)?;
        let sender =
            BridgeSender::new(&options.stream, &options.site, identity.generation, identity.starts.clone(), end);
        let dropped = DroppedRecords::read(directory, end)?;
        let progress = Arc::new(SharedProgress::new(end, released, journal.first(), dropped.silent(), identity));

        // Use the newer column-wise encoding only within one job that is split across sites, where both ends run
        // compatible versions. A receiver at a user-set address may be older.
        let form = if options.address.is_empty() { ChunkEncoding::Columns } else { ChunkEncoding::Message };
        let now_ms = place.now_ms.max(0) as u64;
        let first = released.max(journal.first());
        let mut unacknowledged = BacklogTracker::default();
        if first < end {
            let since_ms = if since_ms == 0 { now_ms } else { since_ms };
            unacknowledged.written(first, end - first, journal.bytes(), since_ms);
        }

        let uplink = BridgeUplink {
            name: name.clone(),
            above,
            share: place.bridges.share(options.rate_limit, options.urgent),
            progress: progress.clone(),
            server: place.stall_reasons.reporter(),
            sender,
            reader: JournalReader::new(log),
            directory: directory.clone(),
        };

        let held_bytes = journal.bytes();
        Ok(BridgeSink {
            name,
            directory: directory.clone(),
            is_part: options.address.is_empty(),
            last: place.last.clone(),
            journal,
            packer: ChunkEncoder::new(schema, form)?,
            waiting: Vec::new(),
            waiting_bytes: 0,
            positions: SourceRunRecorder { sent_rows, ..SourceRunRecorder::default() },
            prepared: VecDeque::new(),
            ended: BridgeInputEnd::No,
            time: SiteEventTime::default(),
            sealed: SiteEventTime::default(),
            bytes: 0,
            unacknowledged,
            rate: HourlyWriteRate::new(now_ms),
            dropped: options.drops_oldest.then_some(dropped),
            limit_bytes: options.log_bytes,
            room: place.room.clone(),
            held_bytes,
            free_bytes: place.room.left(DiskUse::Uplink, held_bytes),
            fresh_bytes: 0,
            fresh_bytes_max: place.room.between_checkpoints().min(options.log_bytes / 4),
            asked: false,
            short_ms: None,
            at_barrier: false,
            shortage: place.stall_reasons.reporter(),
            now_ms,
            looked_ms: now_ms,
            progress,
            thread: Some(uplink.start()?),
        })
    }
}
