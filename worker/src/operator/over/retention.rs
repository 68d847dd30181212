//! Decides when an OVER window drops the state of a key whose rows have all been emitted.
//!
//! An operator without OVER calls only sorts, and drops it at once. If all frames are bounded by time, it is dropped
//! when event time has passed the key's last row by 1.5 times the longest frame. That is Flink's rule, so late rows see
//! the same state as there. Any other frame may need old rows at any time, so the key stays.

use super::OverWindowOperator;
use super::stored::OverWindowValues;
use ef_proto::plan::{FrameUnit, OverCall};

/// When an OVER window removes the state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverKeyRetention {
    Never,
    /// The key is removed as soon as it has no buffered rows.
    AtOnce,
    /// The key is removed this many milliseconds of event time after its last row.
    After(i64),
}

impl OverKeyRetention {
    pub fn from_calls(calls: &[OverCall]) -> OverKeyRetention {
        if calls.is_empty() {
            return OverKeyRetention::AtOnce;
        }

        let mut longest_frame_ms: u64 = 0;
        for call in calls {
            if let OverCall::Framed(framed) = call
                && framed.frame.unit == FrameUnit::Range
                && let Some(preceding_ms) = framed.frame.preceding
            {
                longest_frame_ms = longest_frame_ms.max(preceding_ms);
            } else {
                return OverKeyRetention::Never;
            }
        }

        let retention_ms = longest_frame_ms.saturating_add(longest_frame_ms / 2);
        OverKeyRetention::After(i64::try_from(retention_ms).unwrap_or(i64::MAX))
    }

    /// Whether a key without buffered rows, whose last row has time `last_ms`, can be removed.
    pub fn has_expired(self, last_ms: Option<i64>, reached_ms: i64) -> bool {
        match self {
            OverKeyRetention::Never => false,
            OverKeyRetention::AtOnce => true,
            OverKeyRetention::After(retention_ms) => {
                last_ms.is_none_or(|last| last.saturating_add(retention_ms) <= reached_ms)
            }
        }
    }
}

impl OverWindowValues {
    /// Schedules the removal of a key's state if the key has no rows left to emit.
    pub fn schedule_removal_if_drained(&mut self, slot: u32) {
        let key = &mut self.keys[slot as usize];
        if let (OverKeyRetention::After(retention_ms), Some(last_ms)) = (self.retention, key.last_row_ms())
            && key.has_emitted_all_rows()
            && key.removal_ms.is_none()
        {
            let removal_ms = last_ms.saturating_add(retention_ms);
            key.removal_ms = Some(removal_ms);
            self.removals.entry(removal_ms).or_default().push(slot);
        }
    }
}

impl OverWindowOperator {
    /// Removes the keys whose retention time has passed.
    pub(super) fn remove_expired_keys(&mut self) {
        let values = &mut self.state.values;
        let mut expired_slots = Vec::new();
        while let Some(earliest) = values.removals.first_entry()
            && *earliest.key() <= values.complete_until_ms
        {
            let (removal_ms, slots) = earliest.remove_entry();
            for slot in slots {
                let key = &mut values.keys[slot as usize];
                // Skip an outdated removal: since it was scheduled, the key's index may have been reused for another
                // key.
                if key.removal_ms != Some(removal_ms) {
                    continue;
                }

                key.removal_ms = None;
                // The key has new rows. Its removal is scheduled again when they have been emitted.
                if !key.has_emitted_all_rows() {
                    continue;
                }
                if values.retention.has_expired(key.last_row_ms(), values.complete_until_ms) {
                    expired_slots.push(slot)
                } else {
                    // A newer row has extended the key's retention.
                    values.schedule_removal_if_drained(slot)
                }
            }
        }

        expired_slots.into_iter().for_each(|slot| self.state.remove(slot));
    }
}
