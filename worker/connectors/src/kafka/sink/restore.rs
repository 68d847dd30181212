//! Reads the transactional ids and their pending rows from a checkpoint.

use super::NewSlotSettings;
use super::blob::{KafkaSinkState, SlotState};
use super::committer::OwnedSlot;
use super::mark::CommitPosition;
use super::slot::TransactionSlot;
use super::spool::{SpoolSegment, SpooledBytes};
use crate::error::Result;
use crate::{SinkRestore, SubtaskContext};
use ef_proto::connector::KafkaSinkOptions;
use std::collections::VecDeque;
use std::path::Path;

/// The transactional ids, with their pending rows, that this subtask takes over from the checkpoint, and the checkpoint's epoch.
pub(super) fn owned(
    options: &KafkaSinkOptions,
    restore: &SinkRestore<'_>,
    directory: &Path,
    held: &SpooledBytes,
    place: &SubtaskContext,
    fresh: NewSlotSettings,
) -> Result<(Vec<OwnedSlot>, u64)> {
    let permitted = restore.permit.as_ref().map_or(0, |permit| permit.epoch().0);
    let mut slots = Vec::new();
    let mut states = decode_slots(restore)?;
    states.retain(|slot| slot.subtask % place.parallelism.max(1) == place.index);
    for (number, state) in states.into_iter().enumerate() {
        let unchecked = state.unchecked.or(Some(permitted));
        // A transactional id from another job, subtask or topic only finishes its restored rows, and gets no new ones.
        let inherited = state.job != place.job || state.subtask != place.index || state.topic != options.topic;
        let SlotState { id, subtask, job, topic, committed, segments, unchecked: _, next_bytes, forks } = state;
        let committed = committed.map(|whole| CommitPosition::from_stored(whole, next_bytes));
        let rules = TransactionSlot::new(committed, options.marker_lost, fresh.budget, fresh.bugs);
        let rules = rules.restored_from(permitted, unchecked).allow_rewind(options.allow_rewind);
        let segments_left = VecDeque::new();
        let tolerance = fresh.tolerance;
        let mut slot =
            OwnedSlot { inherited, rules, segments: segments_left, id, subtask, job, topic, tolerance, forks };
        let directory = directory.join(format!("restored-{number}"));
        for (number, state) in segments.into_iter().enumerate() {
            // File names contain the transactional id, so each file is in only one of the old subtasks' directories.
            let downloaded = restore.files.iter().map(|old| old.directory.path());
            let downloaded = downloaded.into_iter().find(|path| path.join(&state.file).exists());
            let to = directory.join(format!("{number:08}.rows"));
            slot.add(SpoolSegment::restore(state, downloaded, to, held.clone())?);
        }
        slots.push(slot);
    }

    if fresh.bugs.no_fence {
        slots.retain(|slot| !slot.inherited);
    }
    Ok((slots, permitted))
}

/// The transactional ids of all old subtasks.
pub(super) fn decode_slots(restore: &SinkRestore<'_>) -> Result<Vec<SlotState>> {
    let mut slots = Vec::new();
    for blob in restore.blobs.iter().filter(|blob| !blob.is_empty()) {
        slots.extend(KafkaSinkState::decode(blob)?.slots);
    }
    Ok(slots)
}
