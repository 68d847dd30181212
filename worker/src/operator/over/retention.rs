//! Decides when an OVER window removes a key: at once if it only sorts rows, and, if all frames are bounded by time,
//! when event time has passed the key's last row by 1.5 times the longest frame. Late rows thus see the same state as
//! in Flink.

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
    pub fn of(calls: &[OverCall]) -> OverKeyRetention {
        let range = |call: &OverCall| match call {
            OverCall::Framed(framed) if framed.frame.unit == FrameUnit::Range => framed.frame.preceding,
            OverCall::Framed(_) | OverCall::Lag(_) => None,
        };
        let ranges: Option<Vec<u64>> = calls.iter().map(range).collect();
        match ranges.map(|ranges| ranges.into_iter().max()) {
            None => OverKeyRetention::Never,
            Some(None) => OverKeyRetention::AtOnce,
            Some(Some(ms)) => OverKeyRetention::After(i64::try_from(ms.saturating_add(ms / 2)).unwrap_or(i64::MAX)),
        }
    }

    /// Whether a key without buffered rows, whose last row has time `last_ms`, can be removed.
    pub fn has_passed(self, last_ms: Option<i64>, reached: i64) -> bool {
        match self {
            OverKeyRetention::Never => false,
            OverKeyRetention::AtOnce => true,
            OverKeyRetention::After(ms) => last_ms.is_none_or(|last| last.saturating_add(ms) <= reached),
        }
    }
}

impl OverWindowValues {
    /// Schedules the removal of a key's state if the key has no rows left to emit.
    pub fn rest(&mut self, slot: u32) {
        let group = &mut self.list[slot as usize];
        if let (OverKeyRetention::After(ms), Some(last_ms)) = (self.forget, group.last_ms())
            && group.rests()
            && group.goes_ms.is_none()
        {
            let goes_ms = last_ms.saturating_add(ms);
            group.goes_ms = Some(goes_ms);
            self.going.entry(goes_ms).or_default().push(slot);
        }
    }
}

impl OverWindowOperator {
    /// Removes the keys whose retention time has passed.
    pub(super) fn forget(&mut self) {
        let groups = &mut self.state.values;
        let mut gone = Vec::new();
        while let Some(first) = groups.going.first_entry()
            && *first.key() <= groups.reached_ms
        {
            let (goes_ms, slots) = first.remove_entry();
            for slot in slots {
                let group = &mut groups.list[slot as usize];
                // Skip an outdated removal: since it was scheduled, the key's index may have been reused for another key.
                if group.goes_ms.take_if(|at| *at == goes_ms).is_none() || !group.rests() {
                    continue;
                }
                if groups.forget.has_passed(group.last_ms(), groups.reached_ms) {
                    gone.push(slot)
                } else {
                    groups.rest(slot)
                }
            }
        }
        gone.into_iter().for_each(|slot| self.state.remove(slot));
    }
}
