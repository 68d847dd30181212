//! Decides from a store's recent operations how eagerly it is compacted.
//!
//! A compaction removes obsolete entries and makes reads faster. While a store mostly gets new keys, it does little of
//! either, and would only write and upload the same entries again.

/// One in this many puts is checked for whether it overwrites an entry. A prime does not follow patterns in the keys.
const SAMPLING_PERIOD: u64 = 509;
/// With fewer writes, there are too few samples to decide.
const WRITES_MIN: u64 = 64 * SAMPLING_PERIOD;
/// This many lookups gain as much from compactions as one obsolete entry.
const LOOKUPS_PER_OBSOLETE_ENTRY: u64 = 8;
/// A scan seeks in every sorted run, without the help of filters.
const LOOKUPS_PER_SCAN: u64 = 32;
/// The obsolete entries per 100 writes at which the mode changes. The gap keeps it from changing often.
const LAZY_BELOW_PERCENT: u64 = 40;
const EAGER_ABOVE_PERCENT: u64 = 70;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CompactionMode {
    Eager,
    Lazy,
}

/// Counts of a store's operations, in which the recent ones weigh most.
#[derive(Default)]
pub(super) struct Workload {
    writes: u64,
    obsolete_entries: u64,
    lookups: u64,
    puts_since_sample: u64,
}

impl Workload {
    /// Counts restored entries as new keys, so that the first few writes do not decide.
    pub(super) fn record_restore(&mut self, stored_entries: u64) {
        self.writes = stored_entries / 8;
    }

    /// Returns whether this put is a sample.
    pub(super) fn record_put(&mut self) -> bool {
        self.writes += 1;
        self.puts_since_sample = (self.puts_since_sample + 1) % SAMPLING_PERIOD;
        self.puts_since_sample == 0
    }

    pub(super) fn record_sampled_overwrite(&mut self) {
        self.obsolete_entries += SAMPLING_PERIOD;
    }

    /// Both the entry and its tombstone are obsolete.
    pub(super) fn record_delete(&mut self) {
        self.writes += 1;
        self.obsolete_entries += 2;
    }

    /// The range may have held everything.
    pub(super) fn record_range_delete(&mut self) {
        self.writes = self.writes.max(WRITES_MIN);
        self.obsolete_entries = 2 * self.writes;
    }

    pub(super) fn record_lookups(&mut self, key_count: usize) {
        self.lookups += key_count as u64;
    }

    pub(super) fn record_scan(&mut self) {
        self.lookups += LOOKUPS_PER_SCAN;
    }

    /// Returns the mode that suits about the last quarter of the stored entries. None if either does.
    pub(super) fn choose_mode(&mut self, stored_entries: u64) -> Option<CompactionMode> {
        while self.writes > (stored_entries / 4).max(4 * WRITES_MIN) {
            self.writes /= 2;
            self.obsolete_entries /= 2;
            self.lookups /= 2;
        }

        let percent = (self.obsolete_entries + self.lookups / LOOKUPS_PER_OBSOLETE_ENTRY) * 100 / self.writes.max(1);
        if percent > EAGER_ABOVE_PERCENT {
            Some(CompactionMode::Eager)
        } else if percent < LAZY_BELOW_PERCENT && self.writes >= WRITES_MIN {
            Some(CompactionMode::Lazy)
        } else {
            None
        }
    }
}
