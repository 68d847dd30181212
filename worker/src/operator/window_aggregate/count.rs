//! Counts the open windows and their keys at each checkpoint, to show users which state a change to the job's SQL would
//! drop.

use super::{SliceSpan, WindowAggregateOperator};
use ef_proto::checkpoint::StateSummary;

/// The maximum number of (key, window) pairs that are counted exactly for the state statistics, which takes half a
/// millisecond. With more, the number of keys in the largest window slice is reported as a lower bound.
const EXACT_COUNT_MAX: usize = 1 << 14;

impl WindowAggregateOperator {
    pub(super) fn summarize_state(&self) -> StateSummary {
        let Some(mut key_windows) = self.list_open_windows_per_key() else {
            let key_counts = self.panes.values().map(|pane| pane.keys.len() as u64);
            return StateSummary {
                windows: key_counts.clone().sum(),
                keys: key_counts.max().unwrap_or(0),
                rows: 0,
                at_least: true,
            };
        };

        key_windows.sort_unstable();
        key_windows.dedup();
        let windows = key_windows.len() as u64;

        key_windows.dedup_by_key(|(key_hash, _)| *key_hash);
        let keys = key_windows.len() as u64;

        StateSummary { windows, keys, rows: 0, at_least: self.panes.values().any(|pane| pane.is_spilled) }
    }

    /// The key hash and span of each window that has not been emitted yet. None if there are too many.
    fn list_open_windows_per_key(&self) -> Option<Vec<(u64, SliceSpan)>> {
        let mut key_windows = Vec::new();
        for (span, pane) in self.panes.iter().filter(|(_, pane)| !pane.keys.is_empty()) {
            for window in self.iter_unfired_windows(*span).filter(|window| !self.early_fired.windows.contains(window)) {
                if key_windows.len() + pane.keys.len() > EXACT_COUNT_MAX {
                    return None;
                }
                key_windows.extend((0..pane.keys.bound() as u32).map(|group| (pane.keys.hash_of(group), window)));
            }
        }
        Some(key_windows)
    }

    /// The windows that contain this slice and have not fired yet.
    pub(super) fn iter_unfired_windows(&self, span: SliceSpan) -> impl Iterator<Item = SliceSpan> {
        let last_end = self.last_window_end(span);
        let window_ends = std::iter::successors(Some(self.next_unfired_window_end(span)), move |end| {
            self.slicer.map(|slicer| slicer.next_window_end(span.end, end - 1))
        });

        window_ends
            .take_while(move |end| last_end.is_some_and(|last_end| *end <= last_end))
            .map(move |end| self.window_ending_at(end, span))
    }
}
