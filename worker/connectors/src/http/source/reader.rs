//! The subtask of an HTTP source: it decodes the messages of the ingest log. Its position is a record's number.
//!
//! When the job is stopped, the log is closed and read to its end, so a savepoint needs nothing from this worker's disk.

use super::log::{FIRST_MESSAGE, LoggedMessage, MessageLog};
use super::options::{HttpInput, HttpPollOptions, HttpSourceOptions};
use super::poll::UrlPoller;
use super::poll_state::PollState;
use super::webhook::{BodyFormat, KEPT_ALIVE_MAX, Webhook};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::metadata::{self, DecoderColumn};
use crate::format::{ErrorRows, MessageDecoder, NulledFieldErrors};
use crate::frame::{BATCH_BYTES, BATCH_ROWS};
use crate::journal::{JournalReader, covered};
use crate::log_takeover::{LogTakeover, adopt};
use crate::metrics::{OperatorMetrics, SourceNotice};
use crate::{PollResult, ProcessingClock, Source, SourceBatch, SubtaskContext, check_version};
use arrow_array::{RecordBatch, RecordBatchOptions};
use arrow_schema::SchemaRef;
use ef_proto::connector::{OnError, TableFormat, TelemetryFormat};
use ef_proto::counters::Counter;
use ef_proto::ids::Epoch;
use ef_proto::plan;
use ef_proto::rpc::InputWarning;
use futures::FutureExt;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use tokio::sync::oneshot;

const VERSION: u32 = 1;
const WAIT_MS: u64 = 5;
/// How long too many connections are reported.
const CROWDED_MS: u64 = 60_000;
/// The records of at least this many completed checkpoints are kept, in case the newest one is damaged.
const RETAINED: usize = 2;

#[derive(Serialize, Deserialize)]
struct Position {
    version: u32,
    log: u64,
    next: u64,
    /// The last page of a bounded source has been read.
    is_complete: bool,
    #[serde(default, skip_serializing_if = "PollState::is_empty")]
    polled: PollState,
}

/// The thread that receives or fetches messages. Dropping this ends it, which releases the address and the log.
struct IntakeThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl IntakeThread {
    fn start(work: BoxFuture<'static, Result<()>>) -> Result<IntakeThread> {
        let failed = || "cannot start a thread".to_owned();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(16)
            .build()
            .unavailable(failed)?;
        let (stop, stopped) = oneshot::channel();

        let run = move || {
            runtime.block_on(async {
                tokio::select! {
                    result = work => result,
                    _ = stopped => Ok(()),
                }
            })
        };

        let thread = std::thread::Builder::new().name("http-source".into()).spawn(run).unavailable(failed)?;
        Ok(IntakeThread { stop: Some(stop), thread: Some(thread) })
    }

    fn has_ended(&mut self) -> Result<bool> {
        if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
            thread
                .join()
                .map_err(|_| Error::new(ErrorCode::Internal, "the thread of an HTTP source has panicked"))??;
        }
        Ok(self.thread.is_none())
    }
}

impl Drop for IntakeThread {
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().map(JoinHandle::join);
    }
}

/// The subtasks other than the first, which have nothing to read.
struct IdleSubtask {
    first: Option<PollResult>,
    is_bounded: bool,
}

impl Source for IdleSubtask {
    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        Ok(if self.is_bounded { PollResult::End } else { self.first.take().unwrap_or(PollResult::Wait(100)) })
    }

    fn position(&self) -> Result<Vec<u8>> {
        Ok(Vec::new())
    }

    fn is_bounded(&self) -> bool {
        self.is_bounded
    }
}

struct HttpSourceReader {
    table: String,
    schema: SchemaRef,
    decoder: MessageDecoder,
    /// The record of a message that is partly decoded.
    unfinished: Option<Vec<u8>>,
    polled: PollState,
    /// Each METADATA column's position, whether it is the path, and its values.
    metadata: Vec<(usize, bool, DecoderColumn)>,
    intake: IntakeThread,
    log: Arc<MessageLog>,
    directory: PathBuf,
    reader: JournalReader,
    next: u64,
    is_bounded: bool,
    is_complete: bool,
    events: VecDeque<PollResult>,
    rows_max: usize,
    /// The positions of the checkpoints in progress, and of the retained completed ones.
    snapshots: VecDeque<(Epoch, u64)>,
    floors: VecDeque<u64>,
    retained: usize,
    /// The number of requests that were refused or have failed.
    failures: Arc<AtomicU64>,
    has_nulled: bool,
    notes: Vec<SourceNotice>,
}

pub fn open(
    options: HttpSourceOptions,
    source: &plan::Source,
    place: &SubtaskContext,
    restored: &[Vec<u8>],
    clock: ProcessingClock,
) -> Result<Box<dyn Source>> {
    let is_bounded = matches!(options.input, HttpInput::Poll(HttpPollOptions { interval_ms: None, .. }));
    if place.index > 0 {
        return Ok(Box::new(IdleSubtask { first: Some(PollResult::Idle), is_bounded }));
    }
    let decode =
        |blob: &Vec<u8>| serde_json::from_slice(blob).corrupt(|| "cannot decode the position of an HTTP source".into());
    let restored: Option<Position> = restored.iter().find(|blob| !blob.is_empty()).map(decode).transpose()?;
    let directory = place.durable.as_ref().unwrap_or(&place.scratch).join("messages");
    let mut notes = Vec::new();
    let mut note =
        |what: &str| notes.push(SourceNotice { location: directory.display().to_string(), message: what.into() });
    if place.durable.is_none() && matches!(options.input, HttpInput::Webhook(_)) {
        note("the job has no state directory, so a crash loses requests that were acknowledged and not yet processed");
    }
    if let Some(position) = &restored {
        check_version("an HTTP source", position.version, VERSION)?;
        match place.durable.as_ref().map_or(Ok(LogTakeover::Missing), |_| adopt(&directory, position.log))? {
            LogTakeover::InUse(job) => {
                return Err(Error::new(
                    ErrorCode::Conflict,
                    format!("job {job} still uses the ingest log; stop it first"),
                ));
            }
            LogTakeover::Missing => note(
                "the checkpoint's ingest log is not on this worker; messages that arrived after the checkpoint stay there",
            ),
            LogTakeover::Own | LogTakeover::Moved { .. } => {}
        }
    }
    let log = Arc::new(MessageLog::open(&directory, options.log_bytes, place.disk_budget.clone(), clock)?);
    let own = restored.as_ref().filter(|position| position.log == log.id).map(|position| position.next);
    if own.is_some_and(|next| next < log.first() || next > log.durable()) {
        return Err(Error::corrupt(format!(
            "the ingest log `{}` no longer has the position of the checkpoint",
            directory.display()
        )));
    }
    // A bounded source that starts fresh must not take the response of an earlier run.
    let fresh = if is_bounded { log.durable() } else { covered::read(&directory, log.id).unwrap_or(0) };
    let next = own.unwrap_or(fresh).clamp(log.first().max(FIRST_MESSAGE), log.durable());

    let polled = restored.as_ref().map(|position| position.polled.clone()).unwrap_or_default();
    let mut stored = polled.clone();
    if matches!(options.input, HttpInput::Poll(_)) {
        let mut reader = JournalReader::new(directory.clone());
        for number in next..log.durable() {
            stored.record_message(&parse_message(&reader.read_chunk(number)?, number)?);
        }
    }
    let has_last_page = next < log.durable() && !stored.last.has_next;
    let is_fetched = is_bounded && restored.as_ref().is_some_and(|position| position.is_complete || has_last_page);

    let (decoded, metadata) = source.decoded_and_metadata();
    let format = source.format.as_ref().unwrap_or(&options.format);
    let decoder = crate::format_factory::decoder(format, &decoded, place)?;
    let body_format = BodyFormat {
        decompresses: decoder.decompresses,
        is_opaque: !decoder.decompresses && matches!(format, TableFormat::Raw(_)),
        has_precision: matches!(format, TableFormat::Telemetry(telemetry) if telemetry.format == TelemetryFormat::Influx),
    };

    let failures = Arc::new(AtomicU64::new(0));
    let work = match &options.input {
        HttpInput::Webhook(webhook) => {
            Webhook::bind(webhook, options.message_bytes, &place.secrets, log.clone(), failures.clone(), body_format)?
                .serve()
                .boxed()
        }
        HttpInput::Poll(_) if is_fetched => async { Ok(()) }.boxed(),
        HttpInput::Poll(poll) => {
            UrlPoller::new(poll, options.message_bytes, place, log.clone(), failures.clone(), stored)?.run().boxed()
        }
    };
    let column = |(at, field, key): (usize, _, String)| Ok((at, key == "path", DecoderColumn::new(&field)?));
    Ok(Box::new(HttpSourceReader {
        table: source.table.clone(),
        schema: source.physical.to_arrow(),
        decoder,
        unfinished: None,
        polled,
        metadata: metadata.into_iter().map(column).collect::<Result<_>>()?,
        intake: IntakeThread::start(work)?,
        log,
        reader: JournalReader::new(directory.clone()),
        directory,
        next,
        is_bounded,
        is_complete: restored.is_some_and(|position| position.is_complete),
        events: [PollResult::Opened(0)].into(),
        rows_max: BATCH_ROWS,
        snapshots: VecDeque::new(),
        floors: VecDeque::new(),
        retained: place.retained.max(RETAINED),
        failures,
        has_nulled: false,
        notes,
    }))
}

fn parse_message(chunk: &[u8], number: u64) -> Result<LoggedMessage<'_>> {
    LoggedMessage::read(chunk).ok_or_else(|| Error::corrupt(format!("record {number} of the ingest log is damaged")))
}

impl HttpSourceReader {
    fn read(&mut self) -> Result<SourceBatch> {
        let mut errors = ErrorRows::default();
        let mut nulled = NulledFieldErrors::default();
        let mut bytes = 0;
        while self.next < self.log.durable()
            && self.decoder.format.rows() + errors.len() < self.rows_max
            && bytes < BATCH_BYTES
            && !self.decoder.is_full()
        {
            let chunk = self.unfinished.take().map_or_else(|| self.reader.read_chunk(self.next), Ok)?;
            let message = parse_message(&chunk, self.next)?;
            let (path, _) = message.split_path();

            self.decoder.format.announce(message.path, message.received_ms);
            let rows = match self.decoder.decode_part(message.body, &mut nulled) {
                Ok(rows) => rows,
                Err(error) if error.fatal || self.decoder.format.on_error() == OnError::Fail => {
                    return Err(Error::invalid(format!("table \"{}\": {error}", self.table)));
                }
                Err(error) => {
                    errors.push(
                        &self.table,
                        str::from_utf8(path).ok().filter(|path| !path.is_empty()),
                        Some(self.next),
                        &error,
                    );
                    0
                }
            };
            for (_, is_path, column) in &mut self.metadata {
                (0..rows).for_each(|_| {
                    if *is_path {
                        metadata::text(column, Some(path))
                    } else {
                        metadata::number(column, Some(message.received_ms))
                    }
                });
            }
            if self.decoder.has_rest() {
                self.unfinished = Some(chunk);
                continue;
            }

            self.polled.record_message(&message);
            self.next += 1;
            self.is_complete = self.is_bounded && !self.polled.last.has_next;
            bytes += chunk.len();
        }

        let batch = self.decoder.take()?;
        let mut columns = batch.columns().to_vec();
        for (at, _, column) in &mut self.metadata {
            columns.insert(*at, column.finish()?);
        }

        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        let batch = RecordBatch::try_new_with_options(self.schema.clone(), columns, &options)
            .internal(|| "metadata columns".into())?;
        let field_error = nulled
            .first
            .filter(|_| !std::mem::replace(&mut self.has_nulled, true))
            .map(|error| format!("a message: {error}"));

        Ok(SourceBatch {
            lane: 0,
            batch,
            errors: errors.take()?,
            field_errors: nulled.fields,
            field_error,
            bytes: bytes as u64,
        })
    }
}

impl Source for HttpSourceReader {
    fn limit_rows(&mut self, rows: usize) {
        self.rows_max = rows.clamp(1, BATCH_ROWS);
    }

    fn poll(&mut self, _: &[i64]) -> Result<PollResult> {
        if let Some(event) = self.events.pop_front() {
            return Ok(event);
        }
        let has_ended = self.intake.has_ended()?;
        if self.next < self.log.durable() {
            return self.read().map(PollResult::Batch);
        }
        if has_ended {
            self.events.push_back(PollResult::End);
            return Ok(PollResult::Closed(0));
        }
        Ok(PollResult::Wait(WAIT_MS))
    }

    fn position(&self) -> Result<Vec<u8>> {
        let position = Position {
            version: VERSION,
            log: self.log.id,
            next: self.next,
            is_complete: self.is_complete,
            polled: self.polled.clone(),
        };
        serde_json::to_vec(&position).internal(|| "cannot encode the position of an HTTP source".into())
    }

    fn is_bounded(&self) -> bool {
        self.is_bounded
    }

    fn snapshot(&mut self, epoch: Epoch) -> Result<Vec<u8>> {
        self.snapshots.push_back((epoch, self.next));
        self.position()
    }

    fn on_checkpoint_complete(&mut self, epoch: Epoch) -> Result<()> {
        let Some((_, next)) = std::iter::from_fn(|| self.snapshots.pop_front_if(|(of, _)| *of <= epoch)).last() else {
            return Ok(());
        };
        if self.floors.back() != Some(&next) {
            covered::write(&self.directory, self.log.id, next);
        }
        self.floors.push_back(next);
        if self.floors.len() >= self.retained {
            self.log.trim(self.floors.pop_front().unwrap_or(0));
        }
        Ok(())
    }

    fn stop(&mut self) {
        if !self.is_bounded {
            self.log.close();
        }
    }

    fn is_drained(&self) -> bool {
        self.next >= self.log.durable()
    }

    fn wants_checkpoint(&mut self) -> bool {
        self.snapshots.is_empty()
            && self.floors.front() != Some(&self.next)
            && self.log.is_short.swap(false, Ordering::Relaxed)
    }

    fn update_metrics(&self, to: &OperatorMetrics) {
        to.set(Counter::WaitingRows, self.log.durable() - self.next);
        to.set(Counter::ConnectionErrors, self.failures.load(Ordering::Relaxed));
    }

    fn take_notices(&mut self) -> Vec<SourceNotice> {
        std::mem::take(&mut self.notes)
    }

    fn is_connected(&self) -> bool {
        self.is_bounded || self.log.is_connected.load(Ordering::Relaxed)
    }

    fn is_inside_message(&self) -> bool {
        self.unfinished.is_some()
    }

    fn list_warnings(&self) -> Vec<InputWarning> {
        let mut warnings = self.decoder.format.list_warnings();
        if self.log.now_ms().abs_diff(self.log.crowded_ms.load(Ordering::Relaxed)) < CROWDED_MS {
            warnings.push(InputWarning {
                subject: format!("the webhook has more than {KEPT_ALIVE_MAX} connections"),
                detail: "so senders must connect again for each request".into(),
                remedy: "No request is lost. A reverse proxy can combine the connections.".into(),
                is_urgent: false,
            });
        }
        warnings
    }
}
