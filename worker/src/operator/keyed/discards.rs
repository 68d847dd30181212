//! Deletes spilled entries whose timers would only remove state. A scan costs a small part of loading each at its time.
//!
//! The scan goes round the store, and reads a few entries for each one that has become obsolete. So its work is linear
//! in the number of spilled entries, and about a fifth of the store is obsolete. Nothing here is part of a checkpoint:
//! after a restore, all stored entries have ordinary timers.

use crate::error::{Error, Result};
use crate::operator::state::SpilledTimers;
use crate::operator::state::children::{end_of_prefix, is_child_key};
use crate::state::KeyedStateStore;

const SCANNED_PER_OBSOLETE_ENTRY: usize = 3;
/// The number of entries that share a timer.
const ENTRIES_PER_TIMER: usize = 4096;
/// The number of entries after which a scan is interrupted to delete the obsolete ones.
const CHUNK_ENTRIES: usize = 16_384;
/// The key group and the marker, with which all child keys of a key group start.
const CHILDREN_PREFIX_BYTES: usize = 3;
const AFTER_ALL_KEYS: [u8; 32] = [0xff; 32];

/// Decides from a stored value whether its entry can be deleted.
type ObsoleteTest<'a> = &'a dyn Fn(&[u8]) -> Result<bool>;

/// Counts when spilled entries become obsolete, and scans the store at that pace.
#[derive(Default)]
pub struct DiscardSweep {
    /// A timer's key is its number of entries (u32 BE) and a sequence number that makes it unique.
    timers: SpilledTimers,
    last_sequence: u64,
    /// The entries of all timers.
    entry_count: usize,
    /// The store key at which the scan resumes. Empty at the start of a round.
    cursor: Vec<u8>,
    /// Whether the store may have entries that only this scan would delete.
    is_needed: bool,
}

impl DiscardSweep {
    /// Records the times at which the entries of one spill become obsolete.
    pub fn add_entries(&mut self, mut times_ms: Vec<i64>, store: &mut dyn KeyedStateStore) -> Result<()> {
        self.entry_count += times_ms.len();
        self.is_needed |= !times_ms.is_empty();

        times_ms.sort_unstable();
        for chunk in times_ms.chunks(ENTRIES_PER_TIMER) {
            self.last_sequence += 1;
            self.timers.push(chunk[chunk.len() - 1], |out| {
                out.extend_from_slice(&(chunk.len() as u32).to_be_bytes());
                out.extend_from_slice(&self.last_sequence.to_be_bytes());
            });
        }
        self.timers.flush(store)
    }

    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Whether more entries remain than one step of the scan is meant for.
    pub fn has_many_entries(&self) -> bool {
        self.entry_count > ENTRIES_PER_TIMER
    }

    /// Scans for the entries that have become obsolete by `until_ms`. `has_other_entries` is whether any spilled entry
    /// may have a timer of its own.
    pub fn delete_obsolete_entries(
        &mut self,
        until_ms: i64,
        has_other_entries: bool,
        is_obsolete: ObsoleteTest<'_>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<()> {
        let mut remaining_count = self.take_due_count(until_ms)?.saturating_mul(SCANNED_PER_OBSOLETE_ENTRY);
        // Two ends of the store include a whole round, after which more scanning would find nothing.
        let mut remaining_ends = 2;
        if self.entry_count == 0 && !has_other_entries {
            // All that is not in memory is obsolete, and no later timer would resume the scan.
            self.is_needed = false;
            self.cursor.clear();
            remaining_count = usize::MAX;
            remaining_ends = 1;
        }

        while remaining_count > 0 && remaining_ends > 0 {
            remaining_count -= self.sweep_chunk(remaining_count.min(CHUNK_ENTRIES), is_obsolete, store)?;
            remaining_ends -= usize::from(self.cursor.is_empty());
        }
        Ok(())
    }

    fn take_due_count(&mut self, until_ms: i64) -> Result<usize> {
        let mut due_count = 0;
        while let Some((due_ms, key)) = self.timers.peek_earliest()
            && due_ms <= until_ms
        {
            let count = key.first_chunk().ok_or_else(|| Error::corrupt("a timer of spilled state is cut short"))?;
            due_count += u32::from_be_bytes(*count) as usize;
            self.timers.remove_earliest()?;
        }

        self.entry_count -= due_count;
        Ok(due_count)
    }

    /// Moves the cursor over at most `count_max` entries, and returns their number.
    fn sweep_chunk(
        &mut self,
        count_max: usize,
        is_obsolete: ObsoleteTest<'_>,
        store: &mut dyn KeyedStateStore,
    ) -> Result<usize> {
        let mut count = 0;
        let mut obsolete_keys = Vec::new();
        let start = std::mem::take(&mut self.cursor);
        store.scan(&start, &AFTER_ALL_KEYS, &mut |key, value| {
            if is_child_key(key) {
                self.cursor = end_of_prefix(&key[..CHILDREN_PREFIX_BYTES]);
            } else if count == count_max {
                self.cursor = key.to_vec();
            } else {
                count += 1;
                obsolete_keys.extend(is_obsolete(value)?.then(|| key.to_vec()));
            }
            Ok(self.cursor.is_empty())
        })?;

        obsolete_keys.iter().try_for_each(|key| store.delete(key))?;
        Ok(count)
    }

    pub fn memory_bytes(&self) -> usize {
        self.timers.memory_bytes()
    }
}
