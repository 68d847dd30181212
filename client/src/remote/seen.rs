//! Deduplicates the items of a reopened stream. The coordinator replays its retained items whenever a stream is opened,
//! and event numbers may restart after a coordinator has lost them, so items are identified by their whole content.

use std::collections::{HashMap, VecDeque};

/// Maximum number of remembered item ids (half a megabyte). This exceeds the number of items that a coordinator retains per job.
const REMEMBERED_MAX: usize = 1 << 16;

/// A filter that drops the events or log lines that a coordinator sends again after their stream is reopened.
#[derive(Debug, Default)]
pub(super) struct ReplayFilter {
    /// Ids of the items returned so far, oldest first.
    handed_out: VecDeque<u64>,
    /// For each item id, how many more times the reopened stream may replay it as a duplicate.
    expected: HashMap<u64, u32>,
}

impl ReplayFilter {
    /// Called when the stream is reopened: every item returned so far may be replayed once.
    pub(super) fn restart(&mut self) {
        self.expected.clear();
        for id in &self.handed_out {
            *self.expected.entry(*id).or_default() += 1;
        }
    }

    /// Whether the item is new rather than replayed.
    pub(super) fn is_new(&mut self, id: u64) -> bool {
        if let Some(times) = self.expected.get_mut(&id) {
            *times -= 1;
            if *times == 0 {
                self.expected.remove(&id);
            }
            return false;
        }
        self.handed_out.push_back(id);
        if self.handed_out.len() > REMEMBERED_MAX {
            self.handed_out.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handed_out(seen: &mut ReplayFilter, ids: &[u64]) -> Vec<u64> {
        ids.iter().copied().filter(|id| seen.is_new(*id)).collect()
    }

    #[test]
    fn only_replayed_items_are_skipped() {
        let mut seen = ReplayFilter::default();
        // Two equal items in one stream are both new.
        assert_eq!(handed_out(&mut seen, &[1, 2, 2, 3]), [1, 2, 2, 3]);
        seen.restart();
        // The replay lacks item 1, which the coordinator has dropped. Item 2 was seen twice before, so its third
        // occurrence is new.
        assert_eq!(handed_out(&mut seen, &[2, 2, 3, 2, 4]), [2, 4]);
        seen.restart();
        assert_eq!(handed_out(&mut seen, &[2, 2, 3, 2, 4]), Vec::<u64>::new());
        // The connection breaks repeatedly in the middle of the replay.
        seen.restart();
        assert_eq!(handed_out(&mut seen, &[2, 2]), Vec::<u64>::new());
        seen.restart();
        assert_eq!(handed_out(&mut seen, &[2, 2, 3, 2, 4, 5]), [5]);
    }

    #[test]
    fn memory_is_bounded() {
        let mut seen = ReplayFilter::default();
        for id in 0..2 * REMEMBERED_MAX as u64 {
            assert!(seen.is_new(id));
        }
        assert_eq!(seen.handed_out.len(), REMEMBERED_MAX);
    }
}
