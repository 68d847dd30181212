//! The reading side of an ingest log: finds the log of a checkpoint, reads its records, and deletes those that no
//! retained checkpoint needs.
//!
//! A position is the JSON object `{"version":1,"log":ID,"next":RECORD,"generation":ID}`, to which a connector may add
//! fields. The [generation](generations) is optional.

use super::log::{IntakeLog, read_record};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::generations::{self, LogGenerations};
use crate::journal::{JournalReader, covered};
use crate::log_takeover::{LogTakeover, adopt};
use crate::metrics::SourceNotice;
use crate::{ProcessingClock, SubtaskContext, check_version};
use ef_proto::ids::Epoch;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const VERSION: u32 = 1;
/// The records of at least this many completed checkpoints are kept, in case the newest one is damaged.
const RETAINED: usize = 2;

#[derive(Serialize, Deserialize)]
struct LogPosition {
    version: u32,
    log: u64,
    next: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
}

#[derive(Serialize)]
struct PositionWithState<State> {
    #[serde(flatten)]
    position: LogPosition,
    #[serde(flatten)]
    state: State,
}

/// A task's position in its ingest log.
pub struct IntakeCursor {
    log: Arc<IntakeLog>,
    reader: JournalReader,
    generations: LogGenerations,
    next: u64,
    is_restored: bool,
    /// The positions of the checkpoints in progress, and of the retained completed ones.
    snapshots: VecDeque<(Epoch, u64)>,
    floors: VecDeque<u64>,
    retained: usize,
    /// No retained checkpoint needs the records before this one.
    released: u64,
    pub(super) notices: Vec<SourceNotice>,
}

impl IntakeCursor {
    /// Opens the operator's log `name`, which differs for each kind of record. Without a position in this log, the
    /// cursor starts at the first record that no checkpoint has covered.
    pub fn open(
        name: &str,
        log_bytes: u64,
        context: &SubtaskContext,
        restored: &[Vec<u8>],
        clock: ProcessingClock,
    ) -> Result<IntakeCursor> {
        let directory = context.durable.as_ref().unwrap_or(&context.scratch).join(name);
        let position: Option<LogPosition> = decode_position(restored)?;
        if let Some(position) = &position {
            check_version("an ingest log", position.version, VERSION)?;
            if context.durable.is_some() {
                take_over_log(&directory, position.log)?;
            }
        }

        let log = Arc::new(IntakeLog::open(&directory, log_bytes, context.disk_budget.clone(), clock)?);
        let own_position = position.as_ref().filter(|position| position.log == log.id);
        if own_position.is_some_and(|own| own.next < log.first() || own.next > log.durable()) {
            return Err(Error::corrupt(format!(
                "the ingest log `{}` no longer has the position of the checkpoint",
                directory.display()
            )));
        }

        let earlier_generations = generations::read(&directory);
        let divergence = own_position.and_then(|own| earlier_generations.find_divergence(own.next, own.generation?));
        let restored_next = own_position.filter(|_| divergence.is_none()).map(|position| position.next);
        let next = restored_next.or(divergence).or_else(|| covered::read(&directory, log.id)).unwrap_or(0);
        let mut cursor = IntakeCursor {
            next: next.clamp(log.first(), log.durable()),
            generations: generations::begin(&directory, earlier_generations, log.first()..log.durable()),
            log,
            reader: JournalReader::new(directory),
            is_restored: restored_next.is_some(),
            snapshots: VecDeque::new(),
            floors: VecDeque::new(),
            retained: context.retained.max(RETAINED),
            released: 0,
            notices: Vec::new(),
        };
        if divergence.is_some() {
            cursor.add_notice(
                "the ingest log was restored from a backup that is older than the checkpoint; messages that followed the \
                 checkpoint are missing, and those in the backup may be read again",
            );
        } else if position.is_some() && !cursor.is_restored {
            cursor.add_notice(
                "the checkpoint's ingest log is not on this worker; messages that arrived after the checkpoint stay there",
            );
        }
        Ok(cursor)
    }

    pub fn log(&self) -> &Arc<IntakeLog> {
        &self.log
    }

    /// Whether the cursor has started at a checkpoint's position in this log.
    pub fn is_restored(&self) -> bool {
        self.is_restored
    }

    pub fn record_number(&self) -> u64 {
        self.next
    }

    pub fn has_record(&self) -> bool {
        self.next < self.log.durable()
    }

    /// Reads the record at the cursor, which must exist, without advancing.
    pub fn read_record(&mut self) -> Result<Vec<u8>> {
        read_record(&mut self.reader, self.next)
    }

    pub fn advance(&mut self) {
        self.next += 1;
    }

    pub fn skip_to_end(&mut self) {
        self.next = self.log.durable();
    }

    /// The error for a record at the cursor that the connector cannot parse.
    pub fn report_damage(&self) -> Error {
        Error::corrupt(format!("record {} of the ingest log is damaged", self.next))
    }

    pub fn add_notice(&mut self, message: &str) {
        let location = self.log.directory().display().to_string();
        self.notices.push(SourceNotice { location, message: message.into() });
    }

    pub(super) fn encode_position(&self, state: impl Serialize) -> Result<Vec<u8>> {
        let generation = self.generations.find_generation(self.next);
        let position = LogPosition { version: VERSION, log: self.log.id, next: self.next, generation };
        serde_json::to_vec(&PositionWithState { position, state })
            .internal(|| "cannot encode the position of an ingest log".into())
    }

    pub(super) fn begin_checkpoint(&mut self, epoch: Epoch) {
        self.snapshots.push_back((epoch, self.next));
    }

    pub(super) fn complete_checkpoint(&mut self, epoch: Epoch) {
        let completed = std::iter::from_fn(|| self.snapshots.pop_front_if(|(begun, _)| *begun <= epoch));
        let Some((_, next)) = completed.last() else { return };
        if self.floors.back() != Some(&next) {
            covered::write(self.log.directory(), self.log.id, next);
        }

        self.floors.push_back(next);
        if self.floors.len() >= self.retained {
            self.released = self.floors.pop_front().unwrap_or(0);
            self.log.trim(self.released);
        }
    }

    /// Whether the log is full, and further checkpoints would free space.
    pub(super) fn wants_checkpoint(&self) -> bool {
        self.snapshots.is_empty() && self.released < self.next && self.log.is_short.swap(false, Ordering::Relaxed)
    }
}

/// Decodes fields of the reading subtask's position. None: the source starts without a checkpoint.
pub fn decode_position<Fields: DeserializeOwned>(restored: &[Vec<u8>]) -> Result<Option<Fields>> {
    let Some(blob) = restored.iter().find(|blob| !blob.is_empty()) else { return Ok(None) };
    serde_json::from_slice(blob).map(Some).corrupt(|| "cannot decode the position of an ingest log".into())
}

fn take_over_log(directory: &Path, id: u64) -> Result<()> {
    match adopt(directory, id)? {
        LogTakeover::InUse(job) => {
            Err(Error::new(ErrorCode::Conflict, format!("job {job} still uses the ingest log; stop it first")))
        }
        LogTakeover::Own | LogTakeover::Moved { .. } | LogTakeover::Missing => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::copy_files;

    #[test]
    fn position_that_is_newer_than_a_restored_log_skips_no_record() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let context = SubtaskContext { scratch: directory.path().into(), ..SubtaskContext::for_table("job", "t") };
        let try_open = |restored: &[Vec<u8>]| IntakeCursor::open("log", 1 << 20, &context, restored, Box::new(|| 0));
        let open = |restored: &[Vec<u8>]| try_open(restored).expect("it opens");
        let receive = |mut cursor: IntakeCursor, records: &[&str]| {
            assert!(cursor.notices.is_empty());
            for record in records {
                assert!(cursor.log.append(record.as_bytes()).is_ok());
                cursor.advance();
            }
            [cursor.encode_position(()).expect("JSON")]
        };

        // The backup is a snapshot of a running worker, so the savepoint names a generation that the backup has.
        let log = directory.path().join("log");
        let backup = directory.path().join("backup");
        let running = open(&receive(open(&[]), &["first"]));
        assert!(running.log.append(b"in backup").is_ok());
        copy_files(&log, &backup);
        let savepoint = receive(running, &["lost", "also lost"]);

        copy_files(&backup, &log);
        // The first opening begins a generation. The log ends before the savepoint, whatever its generation is.
        drop(open(&[]));
        let error = try_open(&savepoint).err().expect("the log is too short");
        assert!(error.to_string().contains("no longer has the position"), "{error}");

        receive(open(&[]), &["after restore", "second", "third"]);

        let mut cursor = open(&savepoint);
        assert_eq!(cursor.read_record().expect("a record"), b"after restore");
        assert!(cursor.notices[0].message.contains("restored from a backup"));
    }

    #[test]
    fn full_log_requests_checkpoints_until_it_has_space() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let context = SubtaskContext { scratch: directory.path().into(), ..SubtaskContext::for_table("job", "t") };
        let mut cursor = IntakeCursor::open("log", 1 << 20, &context, &[], Box::new(|| 0)).expect("it opens");
        let record = vec![0; 300 << 10];
        while cursor.log.append(&record).is_ok() {
            cursor.advance();
        }

        for epoch in [1, 2] {
            assert!(cursor.log.append(&record).is_err() && cursor.wants_checkpoint(), "before checkpoint {epoch}");
            cursor.begin_checkpoint(Epoch(epoch));
            cursor.complete_checkpoint(Epoch(epoch));
        }
        assert!(cursor.log.append(&record).is_ok() && !cursor.wants_checkpoint());
    }
}
