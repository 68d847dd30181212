//! Tables that are looked up by key. The task submits the keys of a batch and continues; a thread per subtask queries
//! the server, and the responses return through a queue as raw bytes, which are decoded here, on the task's thread.
//!
//! There are limits on the open requests (`REQUESTS_MAX`), the keys in flight (`'lookup.async.buffer-capacity'`), and
//! the response bytes per key and per request (`ANSWER_BYTES_MAX`). A key that cannot be looked up after all retries
//! fails the job, because rows without their match would be wrong.

#![cfg_attr(
    not(any(feature = "redis", feature = "http")),
    allow(dead_code, reason = "this build has no connector that supports lookups")
)]

mod decode;
pub(crate) mod options;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) mod rounds;
mod table;

pub use table::{LookupResponse, LookupTable, REQUESTS_MAX};

use super::SubtaskContext;
#[cfg(any(feature = "redis", feature = "http"))]
use super::net::retry::RetryAttempts;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::format::encode::text::PlainTextFormatter;
use crate::metrics::StallReporter;
use arrow_array::RecordBatch;
use decode::LookupDecoder;
use ef_proto::plan::LookupJoin;
use ef_proto::schema::Schema;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;
use tokio::sync::mpsc;

/// Maximum response bytes for one request: eight kilobytes for each key of a full batch.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The keys of one lookup request, each as the strings of its key columns.
pub struct LookupKeys {
    pub(crate) id: u64,
    pub(crate) keys: Vec<Vec<String>>,
}

/// The server's undecoded value for one key.
#[derive(Debug, PartialEq)]
pub enum RawLookupValue {
    Missing,
    /// A value, or the body of a response.
    Document(Vec<u8>),
    /// The fields of a Redis hash, in the order of the value columns.
    #[cfg_attr(not(feature = "redis"), allow(dead_code, reason = "only Redis has hashes"))]
    Fields(Vec<Option<Vec<u8>>>),
}

impl RawLookupValue {
    fn bytes(&self) -> usize {
        match self {
            RawLookupValue::Missing => 0,
            RawLookupValue::Document(document) => document.len(),
            RawLookupValue::Fields(fields) => fields.iter().flatten().map(Vec::len).sum(),
        }
    }
}

/// Counts the response bytes of one lookup request so far.
#[derive(Default)]
pub struct LookupByteCount(AtomicUsize);

impl LookupByteCount {
    pub(crate) fn add(&self, raw: &RawLookupValue) -> Result<()> {
        let bytes = raw.bytes();
        if self.0.fetch_add(bytes, Ordering::Relaxed) + bytes <= ANSWER_BYTES_MAX {
            return Ok(());
        }
        let what = format!("the lookup results for one batch of keys are more than {} MiB", ANSWER_BYTES_MAX >> 20);
        Err(Error::new(ErrorCode::Unavailable, what))
    }
}

/// The keys of one lookup request, with the server's undecoded value for each, or the error.
pub struct RawLookupResponse {
    pub(crate) asked: LookupKeys,
    pub(crate) raw: Result<Vec<RawLookupValue>>,
}

/// The channels on which a lookup join's I/O thread receives keys and returns the server's responses.
pub struct LookupChannels {
    pub(crate) requests: mpsc::Receiver<LookupKeys>,
    pub(crate) answers: SyncSender<RawLookupResponse>,
    pub(crate) shared: Arc<SharedLookupState>,
}

/// The state shared by a lookup join's task and the thread that queries the external table.
pub struct SharedLookupState {
    pub(crate) table: String,
    /// Names of the key columns, used in error messages.
    pub(crate) names: Vec<String>,
    /// The task has ended.
    pub(crate) left: AtomicBool,
    pub(crate) server: StallReporter,
}

impl SharedLookupState {
    /// Prefixes the error with the table and the key.
    pub(crate) fn failed(&self, key: &[String], error: Error) -> Error {
        let pairs: Vec<String> = self.names.iter().zip(key).map(|(name, text)| format!("{name} = '{text}'")).collect();
        error.with_message(format!("lookup of table `{}`, {}: {}", self.table, pairs.join(", "), error.message))
    }
}

/// The error of the last attempt, with the number of attempts if there were several.
#[cfg(any(feature = "redis", feature = "http"))]
pub(crate) fn final_error(attempts: &RetryAttempts, error: Error) -> Error {
    match attempts.failures {
        0 | 1 => error,
        count => error.with_message(format!("{} (after {count} attempts)", error.message)),
    }
}

/// Starts the I/O thread of a lookup table. `open_server` returns the closure that serves its requests.
pub(crate) fn start_lookup(
    spec: &LookupJoin,
    place: &SubtaskContext,
    open_server: impl FnOnce(LookupChannels) -> Result<Box<dyn FnOnce() + Send>>,
) -> Result<Box<dyn LookupTable>> {
    let shared = Arc::new(SharedLookupState {
        table: spec.table.clone(),
        names: spec.keys.iter().map(|key| key.field.name.clone()).collect(),
        left: AtomicBool::new(false),
        server: place.stall_reasons.reporter(),
    });

    let (requests, from_task) = mpsc::channel(REQUESTS_MAX);
    // The queue holds one response for each request that may be open, so it is never full.
    let (answers, from_server) = sync_channel(REQUESTS_MAX);
    let driver = LookupChannels { requests: from_task, answers, shared: shared.clone() };
    let run = open_server(driver)?;
    let thread = std::thread::Builder::new().name(format!("lookup {}/{}", spec.table, place.index));
    thread.spawn(run).unavailable(|| format!("cannot start a thread for lookups of table `{}`", spec.table))?;
    Ok(Box::new(AsyncLookup {
        texts: PlainTextFormatter::new(&Schema::new(spec.keys.iter().map(|key| key.field.clone()).collect())),
        decode: LookupDecoder::new(spec)?,
        requests,
        answers: from_server,
        shared,
    }))
}

/// A lookup table that passes keys to an I/O thread, and decodes the responses that the thread returns.
struct AsyncLookup {
    /// Formats the key columns as strings.
    texts: PlainTextFormatter,
    decode: LookupDecoder,
    requests: mpsc::Sender<LookupKeys>,
    answers: Receiver<RawLookupResponse>,
    shared: Arc<SharedLookupState>,
}

impl AsyncLookup {
    fn gone(&self) -> Error {
        Error::new(ErrorCode::Internal, format!("the thread for lookups of table `{}` has ended", self.shared.table))
    }
}

impl LookupTable for AsyncLookup {
    fn request(&mut self, id: u64, keys: RecordBatch) -> Result<()> {
        let views = self.texts.views(&keys)?;
        let text = |row, column| {
            let text = self.texts.text(&views, column, row);
            text.ok_or_else(|| Error::new(ErrorCode::Internal, "a lookup key is NULL"))
        };
        let key = |row| (0..views.len()).map(|column| text(row, column)).collect::<Result<Vec<String>>>();
        let keys = (0..keys.num_rows()).map(key).collect::<Result<Vec<_>>>()?;
        self.requests.try_send(LookupKeys { id, keys }).map_err(|_| self.gone())
    }

    fn poll(&mut self, wait: Duration) -> Result<Option<LookupResponse>> {
        let RawLookupResponse { asked, raw } = match self.answers.recv_timeout(wait) {
            Ok(answered) => answered,
            Err(RecvTimeoutError::Timeout) => return Ok(None),
            Err(RecvTimeoutError::Disconnected) => return Err(self.gone()),
        };
        let raw = raw?;
        let (rows, counts) =
            self.decode.rows(&raw).map_err(|(at, error)| self.shared.failed(&asked.keys[at], error))?;
        Ok(Some(LookupResponse { id: asked.id, rows, counts }))
    }
}

impl Drop for AsyncLookup {
    fn drop(&mut self) {
        self.shared.left.store(true, Ordering::Relaxed);
    }
}
