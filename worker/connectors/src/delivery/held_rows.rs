//! What the sinks share that hold compressed rows in memory until their checkpoint has completed: the limits, and the files
//! in which a checkpoint stores many rows.

use crate::error::{Error, ErrorContext, Result};
use crate::staged::{DiskSyncStatus, StagedContent, StagedFile, StagedSnapshot};
use crate::{SinkRestore, SubtaskContext};
use bytes::Bytes;
use ef_proto::checkpoint::KeyedStateLayout;

/// Maximum bytes of compressed rows that may wait in a subtask's memory.
pub const HELD_BYTES_MAX: usize = 256 << 20;

/// With more bytes since the last barrier, the sink requests an early checkpoint.
pub const EARLY_CHECKPOINT_BYTES: usize = 64 << 20;

/// Prepares the upload of one file. `sink`: unique to this start of the subtask. `sequence`: rises with each of its files.
pub fn stage_rows_file(sink: String, sequence: u64, name: String, rows: Bytes) -> StagedSnapshot {
    StagedSnapshot {
        sequence,
        db_uid: sink,
        layout: KeyedStateLayout::Entries,
        key_groups: 0..0,
        files: vec![StagedFile { name, content: StagedContent::Bytes(rows) }],
        directory: None,
        synced: DiskSyncStatus::default(),
    }
}

/// The states of the old subtasks whose rows this subtask takes over.
pub fn list_own_blobs<'a>(
    restore: &SinkRestore<'a>,
    place: &SubtaskContext,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    restore.blobs.iter().skip(place.index as usize).step_by(place.parallelism.max(1) as usize).map(Vec::as_slice)
}

pub fn read_rows_file(restore: &SinkRestore<'_>, name: &str) -> Result<Vec<u8>> {
    let path = restore.files.iter().map(|old| old.directory.path().join(name)).find(|path| path.exists());
    let path = path.ok_or_else(|| {
        Error::corrupt(format!("the checkpoint has no file `{name}`, which should hold the sink's uncommitted rows"))
    })?;
    std::fs::read(&path).unavailable(|| format!("cannot read `{}`", path.display()))
}

/// The error for more than [`HELD_BYTES_MAX`].
pub fn report_overflow(table: &str) -> Error {
    Error::invalid(format!(
        "table `{table}`: more than {} MiB of compressed rows wait for their checkpoint; use a shorter \
         'execution.checkpointing.interval', or set 'sink.delivery-guarantee' to 'at-least-once' if the rows are emitted at \
         once, as by a large window",
        HELD_BYTES_MAX >> 20
    ))
}
