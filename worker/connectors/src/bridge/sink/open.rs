//! Opens a [`BridgeSink`]: restores its log and the log's identity, and starts the thread that sends the rows.
//!
//! The log holds, on disk, the rows that wait for the parent site. Its identity is a file beside it with the names of
//! the stream and the site, a fencing token, and the job starts that wrote the log. The position is the sink's
//! checkpointed state: where the log ended, and how much of it the parent had acknowledged (`released`).

use super::{BridgeInputEnd, BridgeSink, Position, VERSION};
use crate::bridge::bridges::ParentEndpoint;
use crate::bridge::dropped::DroppedRecords;
use crate::bridge::history::{append_job_start, find_divergence_point};
use crate::bridge::identity::StreamIdentity;
use crate::bridge::open_log::{open_and_rewind_log, random_id};
use crate::bridge::progress::SharedProgress;
use crate::bridge::rate::HourlyWriteRate;
use crate::bridge::rows::{ChunkEncoder, ChunkEncoding, SiteEventTime};
use crate::bridge::sender::BridgeSender;
use crate::bridge::source_positions::SourceRunRecorder;
use crate::bridge::token::BridgeToken;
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
use std::path::Path;
use std::sync::Arc;

impl BridgeSink {
    pub fn open(
        options: &Options,
        schema: &Schema,
        context: &SubtaskContext,
        restore: &SinkRestore<'_>,
    ) -> Result<BridgeSink> {
        let name = format!("table \"{}\": stream '{}' of site '{}'", context.table, options.stream, options.site);
        let Some(directory) = &context.durable else {
            return Err(Error::invalid(format!(
                "{name}: this sink keeps rows on disk until the parent site has them, but this process has \
                 no durable storage; start the process with --state-dir set to a directory"
            )));
        };
        let mut position = decode_restored_position(&name, restore)?;

        ef_store::create_directory(directory).unavailable(|| name.clone())?;
        let local_identity = StreamIdentity::read(directory)?;
        if let Some(identity) = &local_identity {
            identity.check_matches_options(options).map_err(|error| error.with_message(format!("{name}: {error}")))?;
        } else {
            // Ignore the restored log position if the savepoint was taken at another site: the unsent rows stay with
            // that site.
            position.take_if(|position| position.identity.check_matches_options(options).is_err());
        }

        let parent = find_parent_endpoint(&name, options, context)?;
        let log_path = directory.join("log");
        let mut identity = match &position {
            Some(position) => take_over_restored_log(&name, &log_path, position, local_identity, options)?,
            None => local_identity.unwrap_or_else(|| StreamIdentity::new(&options.stream, &options.site)),
        };

        let restored_log_id = position.as_ref().map(|position| position.log);
        let end = position.as_ref().map_or(0, |position| position.end);
        let released = position.as_ref().map_or(0, |position| position.released.min(end));
        let since_ms = position.as_ref().map_or(0, |position| position.since_ms);
        let is_rewritten = position
            .as_ref()
            .is_some_and(|position| find_divergence_point(&identity.starts, &position.identity.starts, end) < end);
        let sent_rows = position.map(|position| position.sent_rows).unwrap_or_default();

        let disk_budget = &context.disk_budget;
        let limits = JournalLimits { limit: options.log_bytes, file_bytes: disk_budget.file_bytes(options.log_bytes) };
        let journal = open_and_rewind_log(&name, &log_path, limits, restored_log_id, end, is_rewritten)?;
        let log_bytes = journal.size_bytes();

        // Store the log's identity, which lists this job start, before any record number is reused for other rows.
        append_job_start(&mut identity.starts, random_id(), end);
        identity.write(directory)?;

        let sender =
            BridgeSender::new(&options.stream, &options.site, identity.generation, identity.starts.clone(), end);
        let dropped = DroppedRecords::read(directory, end)?;
        let progress =
            Arc::new(SharedProgress::new(end, released, journal.first_record(), dropped.rowless_spans(), identity));

        let now_ms = context.now_ms.max(0) as u64;
        let first_waiting = released.max(journal.first_record());
        let backlog = restore_backlog(first_waiting, end, log_bytes, since_ms, now_ms);

        let uplink = BridgeUplink {
            name: name.clone(),
            parent,
            token: BridgeToken::load(options.token.as_ref(), &context.secrets)?,
            rate_limit: context.bridges.join_rate_limit(options.rate_limit, options.urgent),
            progress: progress.clone(),
            stall_reporter: context.stall_reasons.reporter(),
            sender,
            // The parent of a split job drops the repeats that it recognises, and a fresh start is intended to repeat.
            forbids_rewind: !options.address.is_empty() && !options.allows_rewind && restored_log_id.is_some(),
            reader: JournalReader::new(log_path),
            directory: directory.clone(),
        };

        // Use the newer column-wise encoding only within one job that is split across sites, where both ends run
        // compatible versions. A receiver at a user-set address may be older.
        let is_split_job = options.address.is_empty();
        let encoding = if is_split_job { ChunkEncoding::Columns } else { ChunkEncoding::Message };

        Ok(BridgeSink {
            name,
            directory: directory.clone(),
            is_split_job,
            is_last_run: context.is_last_run.clone(),
            journal,
            encoder: ChunkEncoder::new(schema, encoding)?,
            buffered: Vec::new(),
            buffered_bytes: 0,
            run_recorder: SourceRunRecorder { sent_rows, ..SourceRunRecorder::default() },
            prepared: VecDeque::new(),
            input_end: BridgeInputEnd::NotEnded,
            event_time: SiteEventTime::default(),
            logged_event_time: SiteEventTime::default(),
            written_bytes: 0,
            backlog,
            write_rate: HourlyWriteRate::new(now_ms),
            dropped: options.drops_oldest.then_some(dropped),
            limit_bytes: options.log_bytes,
            disk_budget: disk_budget.clone(),
            log_bytes,
            free_bytes: disk_budget.available_bytes(DiskUse::Uplink, log_bytes),
            bytes_since_barrier: 0,
            bytes_since_barrier_max: disk_budget.max_bytes_between_checkpoints().min(options.log_bytes / 4),
            has_requested_checkpoint: false,
            last_shortage_ms: None,
            is_at_barrier: false,
            stall_reporter: context.stall_reasons.reporter(),
            now_ms,
            space_checked_ms: now_ms,
            progress,
            thread: Some(uplink.start()?),
        })
    }
}

fn restore_backlog(first_waiting: u64, end: u64, log_bytes: u64, since_ms: u64, now_ms: u64) -> BacklogTracker {
    let mut backlog = BacklogTracker::default();
    if first_waiting < end {
        // For the metrics, the restored backlog counts as one chunk. A `since_ms` of 0 means that its age is
        // unknown.
        let written_ms = if since_ms == 0 { now_ms } else { since_ms };
        backlog.record_written_chunk(first_waiting, end - first_waiting, log_bytes, written_ms);
    }
    backlog
}

fn decode_restored_position(name: &str, restore: &SinkRestore<'_>) -> Result<Option<Position>> {
    let Some(blob) = restore.blobs.iter().find(|blob| !blob.is_empty()) else { return Ok(None) };

    let position: Position = serde_json::from_slice(blob).corrupt(|| format!("{name}: its position"))?;
    crate::check_version("a bridge's sink", position.version, VERSION)?;
    Ok(Some(position))
}

fn find_parent_endpoint(name: &str, options: &Options, context: &SubtaskContext) -> Result<ParentEndpoint> {
    if !options.address.is_empty() {
        return Ok(ParentEndpoint::from_address(&options.address));
    }

    match context.bridges.parent_endpoint() {
        Some(parent) if !parent.urls.urls().is_empty() => Ok(parent.clone()),
        _ => Err(Error::invalid(format!(
            "{name}: this process has no coordinator of its own through which to send rows to the parent site"
        ))),
    }
}

/// Takes over the log that the restored position refers to, which another job may have written. Returns the identity
/// with which the log continues: the one on this machine, unless it is missing or outdated.
fn take_over_restored_log(
    name: &str,
    log_path: &Path,
    position: &Position,
    local_identity: Option<StreamIdentity>,
    options: &Options,
) -> Result<StreamIdentity> {
    let takeover = log_takeover::adopt(log_path, position.log)?;
    if let LogTakeover::InUse(job) = &takeover {
        let message = format!(
            "{name}: the savepoint needs the log of outgoing rows of job `{job}`, which still runs: stop it first"
        );
        return Err(Error::new(ErrorCode::Conflict, message));
    }

    let restored = &position.identity;
    let Some(local) = local_identity else { return Ok(restored.clone()) };

    // The job may meanwhile have run on another machine and continued its log there, which makes the local log
    // outdated.
    let has_continued_elsewhere = matches!(takeover, LogTakeover::Missing)
        && restored.check_matches_options(options).is_ok()
        && restored.starts.last().is_some_and(|last| !local.starts.contains(last));
    Ok(if has_continued_elsewhere { restored.clone() } else { local })
}
