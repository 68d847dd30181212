//! Counts the open windows and their keys at each checkpoint, to show users which state a change to the job's SQL would drop.

use super::{SliceSpan, WindowAggregateOperator};
use ef_proto::checkpoint::StateSummary;

/// The maximum number of (key, window) pairs that are counted exactly for the state statistics, which takes half a
/// millisecond. With more, the number of keys in the largest window slice is reported as a lower bound.
const EXACT_COUNT_MAX: usize = 1 << 14;

impl WindowAggregateOperator {
    pub(super) fn count(&self) -> StateSummary {
        let Some(mut open) = self.open_windows() else {
            let groups = self.panes.values().map(|pane| pane.keys.len() as u64);
            return StateSummary {
                windows: groups.clone().sum(),
                keys: groups.max().unwrap_or(0),
                rows: 0,
                at_least: true,
            };
        };

        open.sort_unstable();
        open.dedup();
        let windows = open.len() as u64;
        open.dedup_by_key(|(key, _)| *key);

        let at_least = self.panes.values().any(|pane| pane.spilled);
        StateSummary { windows, keys: open.len() as u64, rows: 0, at_least }
    }

    /// The key hash and (end, start) of each window that has not been emitted yet. None if there are too many.
    fn open_windows(&self) -> Option<Vec<(u64, SliceSpan)>> {
        let mut open = Vec::new();
        for (span, pane) in self.panes.iter().filter(|(_, pane)| !pane.keys.is_empty()) {
            for window in self.windows_of(*span).filter(|window| !self.shown.windows.contains(window)) {
                if open.len() + pane.keys.len() > EXACT_COUNT_MAX {
                    return None;
                }
                open.extend((0..pane.keys.bound() as u32).map(|group| (pane.keys.hash_of(group), window)));
            }
        }
        Some(open)
    }

    /// The windows that contain this slice and have not fired yet.
    fn windows_of(&self, span: SliceSpan) -> impl Iterator<Item = SliceSpan> {
        let slicer = self.slicer;
        let last = self.last_end(span);
        let start = move |end| slicer.map_or(span.1, |slicer| slicer.window_start(end));
        let next = move |end: &i64| slicer.map(|slicer| slicer.next_window_end(span.0, end - 1));
        let ends = std::iter::successors(Some(self.next_end(span)), next);
        ends.take_while(move |end| last.is_some_and(|last| *end <= last)).map(move |end| (end, start(end)))
    }
}
