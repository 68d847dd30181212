//! Counts the open windows and their keys at each checkpoint, to show users which state a change to the job's SQL would
//! drop.
//!
//! State is kept per slice, one of the consecutive time spans of which windows are composed. Overlapping windows share
//! slices, and a key may be in several slices of a window. So (key, window) pairs are listed and deduplicated.

use super::{TimeSpan, WindowAggregateOperator};
use ef_proto::checkpoint::StateSummary;

/// The maximum number of (key, window) pairs that are counted exactly for the state statistics, which takes half a
/// millisecond. With more, the number of keys in the largest window slice is reported as a lower bound.
const EXACT_COUNT_MAX: usize = 1 << 14;

impl WindowAggregateOperator {
    /// Each key has its own windows, so the summary's `windows` is the number of distinct (key, window) pairs.
    pub(super) fn summarize_state(&self) -> StateSummary {
        let Some(mut key_windows) = self.list_open_windows_per_key() else {
            return self.estimate_summary_from_slice_sizes();
        };

        key_windows.sort_unstable();
        key_windows.dedup();
        let pair_count = key_windows.len() as u64;

        key_windows.dedup_by_key(|(key_hash, _)| *key_hash);
        let key_count = key_windows.len() as u64;

        // Keys that are only on disk were not counted.
        let is_lower_bound = self.slices.values().any(|slice| slice.is_spilled);
        StateSummary { windows: pair_count, keys: key_count, rows: 0, at_least: is_lower_bound }
    }

    /// The fallback if there are too many pairs to list.
    fn estimate_summary_from_slice_sizes(&self) -> StateSummary {
        let key_counts = self.slices.values().map(|slice| slice.count_keys() as u64);
        StateSummary { windows: key_counts.clone().sum(), keys: key_counts.max().unwrap_or(0), rows: 0, at_least: true }
    }

    /// The key hash and span of each window that has not been emitted yet. None if there are too many.
    fn list_open_windows_per_key(&self) -> Option<Vec<(u64, TimeSpan)>> {
        let mut key_windows = Vec::new();
        for (span, slice) in self.slices.iter().filter(|(_, slice)| slice.count_keys() > 0) {
            for window in self.iter_unfired_windows(*span).filter(|window| !self.early_fired.windows.contains(window)) {
                if key_windows.len() + slice.count_keys() > EXACT_COUNT_MAX {
                    return None;
                }
                if let Some(partials) = slice.unmerged_partials() {
                    key_windows.extend(partials.hashes.iter().map(|hash| (*hash, window)));
                }
                key_windows.extend(
                    (0..slice.keys.group_index_bound() as u32)
                        .map(|key_index| (slice.keys.key_hash(key_index), window)),
                );
            }
        }
        Some(key_windows)
    }

    /// The windows that contain this slice and have not fired yet.
    pub(super) fn iter_unfired_windows(&self, span: TimeSpan) -> impl Iterator<Item = TimeSpan> {
        let last_end = self.last_window_end(span);
        let window_ends = std::iter::successors(Some(self.next_unfired_window_end(span)), move |end| {
            // Ask which window would be next if this one had fired, which it does at its last millisecond. Without a
            // slicer, each slice is a whole window and has no next one.
            self.slicer.map(|slicer| {
                let last_millisecond = end - 1;
                slicer.next_window_end(span.end, last_millisecond)
            })
        });

        window_ends
            .take_while(move |end| last_end.is_some_and(|last_end| *end <= last_end))
            .map(move |end| self.window_ending_at(end, span))
    }
}
