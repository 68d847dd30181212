//! The reading side of an ingest log: finds the log of a checkpoint, reads its records, and deletes those that no
//! retained checkpoint needs.
//!
//! A position is the JSON object `{"version":1,"log":ID,"next":RECORD,"generation":ID,"needs_log":true}`, to which a
//! connector may add fields. The last two are optional.

use super::log::{IntakeLog, read_intact_record};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::generations::{self, LogGenerations};
use crate::journal::{JournalReader, covered};
use crate::log_takeover::{LogTakeover, adopt};
use crate::{ProcessingClock, SubtaskContext, check_version};
use ef_proto::ids::Epoch;
use ef_proto::rpc::InputWarning;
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
    /// The [generation](generations) of the record before `next`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    generation: Option<u64>,
    /// The log may have further records: it was not closed and read to its end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    needs_log: bool,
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
    table: String,
    log: Arc<IntakeLog>,
    reader: JournalReader,
    generations: LogGenerations,
    next: u64,
    is_restored: bool,
    lacks_restored_log: bool,
    /// The log has lost its end. New records hide that from a later start, so a checkpoint must store the count soon.
    has_unstored_gap: bool,
    /// The positions of the checkpoints in progress, and of the retained completed ones.
    snapshots: VecDeque<(Epoch, u64)>,
    floors: VecDeque<u64>,
    retained: usize,
    /// No retained checkpoint needs the records before this one.
    released: u64,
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

        let restored_id = position.as_ref().map(|position| position.log);
        let log = Arc::new(IntakeLog::open(&directory, restored_id, log_bytes, context.disk_budget.clone(), clock)?);
        let own_position = position.as_ref().filter(|position| position.log == log.id);
        let earlier_generations = generations::read(&directory);
        let divergence = own_position.and_then(|own| earlier_generations.find_divergence(own.next, own.generation?));
        let beyond_end = own_position.filter(|own| own.next > log.durable());

        // A log that has only lost its end is damaged, and continues. One of another history comes from a backup.
        if own_position.is_some_and(|own| own.next < log.first()) || (beyond_end.is_some() && divergence.is_some()) {
            return Err(Error::corrupt(format!(
                "the ingest log `{}` no longer has the position of the checkpoint; start from the job's newest \
                 checkpoint, or without one",
                directory.display()
            )));
        }
        if let Some(own) = beyond_end {
            log.skip_to(own.next);
        }

        let restored_next = own_position.filter(|_| divergence.is_none()).map(|position| position.next);
        let next = restored_next.or(divergence).or_else(|| covered::read(&directory, log.id)).unwrap_or(0);
        let cursor = IntakeCursor {
            table: context.table.clone(),
            next: next.clamp(log.first(), log.durable()),
            generations: generations::begin(&directory, earlier_generations, log.first()..log.durable()),
            log,
            reader: JournalReader::new(directory),
            is_restored: restored_next.is_some(),
            lacks_restored_log: own_position.is_none() && position.as_ref().is_some_and(|position| position.needs_log),
            has_unstored_gap: beyond_end.is_some(),
            snapshots: VecDeque::new(),
            floors: VecDeque::new(),
            retained: context.retained.max(RETAINED),
            released: 0,
        };
        if divergence.is_some() || beyond_end.is_some() {
            cursor.report_unknown_gap(
                "the ingest log is older than the checkpoint",
                "it was restored from a backup or has lost its end; messages that followed the checkpoint are missing, \
                 and those in a backup may be read again",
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

    /// Whether the checkpoint's log is not on this worker, and may have records that were not read.
    pub fn lacks_restored_log(&self) -> bool {
        self.lacks_restored_log
    }

    pub fn record_number(&self) -> u64 {
        self.next
    }

    pub fn has_record(&self) -> bool {
        self.next < self.log.durable()
    }

    /// Reads the record at the cursor without advancing. Damaged records are skipped, and count as one lost row each.
    /// None: no intact record follows.
    pub fn read_record(&mut self) -> Result<Option<Vec<u8>>> {
        let IntakeCursor { table, log, reader, next, .. } = self;
        read_intact_record(reader, next, log.durable(), &mut |damage| {
            log.status.report_gap(table, damage.count_records(), damage.to_warning("the ingest log"), log.now_ms());
        })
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

    /// Counts and reports a loss of unknown size.
    pub fn report_unknown_gap(&self, subject: &str, detail: &str) {
        let remedy = "Have the senders repeat what is missing, if they can".into();
        let warning = InputWarning { subject: subject.into(), detail: detail.into(), remedy, is_urgent: true };
        self.log.status.report_gap(&self.table, 1, warning, self.log.now_ms());
    }

    pub(super) fn encode_position(&self, state: impl Serialize) -> Result<Vec<u8>> {
        let generation = self.generations.find_generation(self.next);
        let needs_log = !self.log.is_closed() || self.has_record();
        let position = LogPosition { version: VERSION, log: self.log.id, next: self.next, generation, needs_log };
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

    /// Whether a gap must be stored, or the log is full and further checkpoints would free space.
    pub(super) fn wants_checkpoint(&mut self) -> bool {
        if std::mem::take(&mut self.has_unstored_gap) {
            return true;
        }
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
        let reports_gap = |cursor: &IntakeCursor| {
            cursor.log.status.list_warnings(0).iter().any(|warning| warning.detail.contains("restored from a backup"))
        };
        let receive = |mut cursor: IntakeCursor, records: &[&str]| {
            assert!(!reports_gap(&cursor));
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
        let mut cursor = open(&savepoint);
        assert!(reports_gap(&cursor), "the log ends before the savepoint");
        assert!(cursor.log.append(b"new").is_ok());
        assert_eq!(cursor.read_record(), Ok(Some(b"new".to_vec())));
        drop(cursor);

        copy_files(&backup, &log);
        // The first opening begins a generation, which shows that the log is not merely damaged.
        drop(open(&[]));
        let error = try_open(&savepoint).err().expect("the log is too short");
        assert!(error.to_string().contains("no longer has the position"), "{error}");

        receive(open(&[]), &["after restore", "second", "third"]);
        let mut cursor = open(&savepoint);
        assert_eq!(cursor.read_record(), Ok(Some(b"after restore".to_vec())));
        assert!(reports_gap(&cursor));
    }

    #[test]
    fn log_without_an_extent_survives_a_damaged_id() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let context = SubtaskContext { scratch: directory.path().into(), ..SubtaskContext::for_table("job", "t") };
        let open = |restored: &[Vec<u8>]| {
            IntakeCursor::open("log", 1 << 20, &context, restored, Box::new(|| 0)).expect("it opens")
        };

        let mut cursor = open(&[]);
        assert!(cursor.log.append(b"read").is_ok() && cursor.log.append(b"unread").is_ok());
        cursor.advance();
        let checkpoint = [cursor.encode_position(()).expect("JSON")];
        drop(cursor);

        let log = directory.path().join("log");
        let file = log.join(crate::journal::segment::name_of(0));
        let mut bytes = std::fs::read(&file).expect("it exists");
        bytes[10] ^= 1;
        std::fs::write(file, bytes).expect("writable");
        std::fs::remove_file(log.join("extent")).expect("it exists");

        assert_eq!(open(&checkpoint).read_record(), Ok(Some(b"unread".to_vec())));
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
