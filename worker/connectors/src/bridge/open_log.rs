//! Opens the on-disk log in which rows wait for the parent site: at the position of a checkpoint, or as a new log.

use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::journal::{DurableLog, JournalDirectory, JournalLimits};
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

/// Opens the on-disk log of outgoing rows, and rewinds it to a checkpoint at which it ended before record `end`. If
/// this machine lacks that log, an empty one begins at `end`. `restored_log_id` is None without a checkpoint.
/// `is_rewritten`: the job has meanwhile started from an older checkpoint, so that the log may end early without damage.
pub fn open_and_rewind_log(
    name: &str,
    path: &Path,
    limits: JournalLimits,
    restored_log_id: Option<u64>,
    end: u64,
    is_rewritten: bool,
) -> Result<DurableLog<JournalDirectory>> {
    let add_name = |error: Error| error.with_message(format!("{name}: {error}"));
    let mut journal = open_or_create_log(path, limits, restored_log_id).map_err(add_name)?;

    if restored_log_id.is_none() && journal.next_record() > journal.first_record() {
        let first = journal.first_record();
        let last = journal.next_record() - 1;
        tracing::warn!(
            "{name}: the job starts fresh; rows {first} to {last} of the sink's log are deleted, even if they \
             have not been sent"
        );
    }

    let is_expected_log = restored_log_id.is_none_or(|id| id == journal.id());
    if is_expected_log && !is_rewritten {
        // If the disk has lost the end of the log, the sender reports those records as damaged.
        journal.skip_to(end);
    }
    if is_expected_log && (journal.first_record()..=journal.next_record()).contains(&end) {
        match journal.rewind(end) {
            Ok(()) => return Ok(journal),
            // The job has meanwhile rewritten the log from a different checkpoint, so the log has other rows at this
            // position.
            Err(error) if error.code == ErrorCode::Corrupt => tracing::warn!("{name}: {error}"),
            Err(error) => return Err(add_name(error)),
        }
    }

    if end > 0 {
        tracing::warn!(
            "{name}: this machine does not have the log that the checkpoint refers to; rows before {end} \
             that were not sent are missing, and the parent site reports how many"
        );
    }
    drop(journal);
    std::fs::remove_dir_all(path).unavailable(|| format!("{name}: cannot delete the sink's old log"))?;

    let mut journal = open_or_create_log(path, limits, None).map_err(add_name)?;
    journal.skip_to(end);
    Ok(journal)
}

fn open_or_create_log(
    path: &Path,
    limits: JournalLimits,
    restored_id: Option<u64>,
) -> Result<DurableLog<JournalDirectory>> {
    let directory = JournalDirectory::open(path).unavailable(|| format!("log `{}`", path.display()))?;
    let (mut journal, report) = DurableLog::open(directory, random_id(), limits)?;
    if let Some(id) = restored_id.filter(|_| report.has_lost_id) {
        journal.restore_id(id);
    }
    Ok(journal)
}

/// A random id for one start of the job. The log of outgoing rows stores it, so that a rewrite after a restore can be
/// detected.
pub fn random_id() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::{JournalWriteResult, seal};
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().expect("no panic").write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn fresh_start_logs_which_rows_it_deletes() {
        let directory = tempfile::tempdir().expect("a directory");
        let start = || {
            let size = JournalLimits { limit: 1 << 30, file_bytes: 1 };
            open_and_rewind_log("t", &directory.path().join("log"), size, None, 0, false).expect("it opens")
        };
        let mut journal = start();
        for record in 0..3 {
            assert!(matches!(journal.write(&seal(record, 1, b"row")), JournalWriteResult::Ok));
            journal.sync().expect("there is room");
        }
        journal.delete_before(1).expect("the place above has the first one");
        drop(journal);
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone()).finish();
        let journal = tracing::subscriber::with_default(subscriber, start);
        assert_eq!((journal.first_record(), journal.next_record()), (0, 0));
        let text = String::from_utf8(log.0.lock().expect("no panic").clone()).expect("text");
        assert!(text.contains("rows 1 to 2 of the sink's log are deleted"), "{text}");
    }
}
