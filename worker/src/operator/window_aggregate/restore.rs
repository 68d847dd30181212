//! Restores a window aggregate from a checkpoint: first its progress (the time up to which windows had fired), then its
//! slices (the accumulators of each time span). With a disk store, the slices stay on disk until a window needs them.
//! After rescaling, the state may come from several checkpointed subtasks.

use super::blob::{self, WindowAggregateBlob};
use super::deltas::{DeltaSizes, is_block};
use super::slice_state::{self, LOAD_CHUNK_ENTRIES, TimeSpan};
use super::{NO_TIME_YET, WindowAggregateOperator};
use crate::error::Result;
use crate::state::{CONTINUE_SCAN, HAS_DISK_STORES, KeyedStateStore, StateStoreKind};

/// An upper bound for a scan of the whole store.
const AFTER_ALL_KEYS: [u8; 32] = [0xff; 32];

/// Consecutive store entries of one slice, which are loaded together.
#[derive(Default)]
struct SliceChunk {
    /// None before the first entry.
    span: Option<TimeSpan>,
    /// Each grouping key with its encoded accumulators.
    entries: Vec<(Vec<u8>, Vec<u8>)>,
}

impl WindowAggregateOperator {
    /// `blobs` hold the non-keyed state of the checkpointed subtasks.
    pub(super) fn restore_checkpoint(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.uses_disk_store = store.kind() == StateStoreKind::Disk;

        // Reordering the grouping keys changes their hashes, so a key may have been in any key group.
        let are_keys_reordered = !self.restored.key_order.is_empty();
        let stored_key_groups = if are_keys_reordered { 0..self.max_parallelism } else { self.key_groups.clone() };
        let mut subtasks = Vec::new();
        for blob in blobs.iter().filter(|blob| !blob.is_empty()) {
            subtasks.push(blob::decode_checkpoint_blob(blob, &stored_key_groups)?);
        }

        // Remember which windows each subtask had emitted, so that none is emitted twice. A pre-aggregation emits no
        // windows.
        if !self.plan.phase.is_partial() {
            self.restored.record_subtasks(&subtasks);
        }
        if are_keys_reordered {
            subtasks.iter_mut().for_each(|subtask| subtask.spread_over_key_groups(&self.key_groups));
        }
        self.restore_progress(&subtasks);

        if HAS_DISK_STORES && self.uses_disk_store {
            self.register_spilled_slices(&subtasks)
        } else {
            self.load_all_slices(store)
        }
    }

    /// Resumes from the subtask that had fired the fewest windows.
    fn restore_progress(&mut self, subtasks: &[WindowAggregateBlob]) {
        self.next_sequence = subtasks.iter().map(|subtask| subtask.next_sequence).fold(self.next_sequence, u64::max);

        if let Some(progress) = subtasks.iter().map(|subtask| subtask.progress).min() {
            self.fired_until = progress;
            self.watermark = if progress == NO_TIME_YET { progress } else { self.time_zone.local_to_instant(progress) };
            let is_sliced = self.slicer.is_some();
            self.early_fired.restore(subtasks, is_sliced);
        }
    }

    /// Creates an empty state for each stored slice, which records in which key groups its entries are.
    fn register_spilled_slices(&mut self, subtasks: &[WindowAggregateBlob]) -> Result<()> {
        let has_deltas = HAS_DISK_STORES && subtasks.iter().any(|subtask| subtask.has_deltas);
        let uses_blocks = subtasks.iter().any(|subtask| subtask.has_blocks);
        for (span, key_groups) in subtasks.iter().flat_map(|subtask| &subtask.slices) {
            if !key_groups.is_empty() {
                let slice = self.get_or_create_slice(*span)?;
                slice.is_spilled = true;
                slice.deltas = has_deltas.then(|| DeltaSizes { uses_blocks, ..DeltaSizes::default() });
                slice.stored_key_groups.extend(key_groups);
            }
        }
        Ok(())
    }

    fn load_all_slices(&mut self, store: &mut dyn KeyedStateStore) -> Result<()> {
        let mut chunk = SliceChunk::default();
        store.scan(&[], &AFTER_ALL_KEYS, &mut |store_key, value| {
            let (span, key) = slice_state::parse_store_key(store_key)?;
            if is_block(key) {
                self.move_chunk_into_slice(&mut chunk)?;
                let max_sequence = self.get_or_create_slice(span)?.merge_block(value)?;
                self.next_sequence = self.next_sequence.max(1 + max_sequence);
                return Ok(CONTINUE_SCAN);
            }

            if chunk.span != Some(span) || chunk.entries.len() == LOAD_CHUNK_ENTRIES {
                self.move_chunk_into_slice(&mut chunk)?;
                chunk.span = Some(span);
            }
            chunk.entries.push((key.to_vec(), value.to_vec()));
            Ok(CONTINUE_SCAN)
        })?;

        self.move_chunk_into_slice(&mut chunk)?;
        store.forget_restored();
        Ok(())
    }

    fn move_chunk_into_slice(&mut self, chunk: &mut SliceChunk) -> Result<()> {
        if let Some(span) = chunk.span {
            let max_sequence = self.get_or_create_slice(span)?.merge_stored_entries(&chunk.entries)?;
            // Rows are numbered in arrival order, and new ones must follow all restored ones.
            self.next_sequence = self.next_sequence.max(1 + max_sequence);
            chunk.entries.clear();
        }
        Ok(())
    }
}
