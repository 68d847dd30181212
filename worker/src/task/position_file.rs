//! Stores a large source position in a state file, which checkpoints reuse while it is unchanged.

use super::SubtaskSnapshot;
use crate::error::{Error, Result};
use crate::state::{DownloadedState, StagedContent, StagedFile, StagedSnapshot, UnchangedFiles};
use ef_proto::checkpoint::KeyedStateLayout;
use ef_proto::ids::Epoch;

const POSITION_FILE_NAME: &str = "position";

/// Moves the snapshot's blob to a file. The epoch serves as the snapshot's sequence number.
pub(super) fn move_position_to_file(snapshot: &mut SubtaskSnapshot, epoch: Epoch, unchanged: &mut UnchangedFiles) {
    let content = StagedContent::Bytes(std::mem::take(&mut snapshot.blob).into());
    let mut files = vec![StagedFile { name: POSITION_FILE_NAME.into(), content }];
    unchanged.reuse_unchanged_files(epoch.0, &mut files);

    snapshot.staged_files = Some(StagedSnapshot {
        sequence: epoch.0,
        db_uid: POSITION_FILE_NAME.into(),
        layout: KeyedStateLayout::Entries,
        // A position is not keyed state.
        key_groups: 0..0,
        files,
        directory: None,
        synced: Default::default(),
    });
}

/// Reads a source's position from the file of a restored checkpoint.
pub fn read_position(state: &DownloadedState) -> Result<Vec<u8>> {
    std::fs::read(state.directory.path().join(POSITION_FILE_NAME))
        .map_err(|error| Error::corrupt(format!("cannot read the restored position of a source: {error}")))
}
