//! The table of counters. A new counter needs only a row here and the code that counts: heartbeats, `/metrics`, `efctl
//! top`, `efctl describe job` and the run summary all iterate over the table.
//!
//! Counters are sent and stored by name, so a name never changes. Unknown names, from a newer version, are ignored.

use crate::compact::CompactCollect;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Index, IndexMut};

/// The category of a metric counter, which determines where it is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterKind {
    /// Throughput of an operator.
    Flow,
    /// Counts data that is missing from the results, such as late rows. Shown for the whole job, including its sites.
    Loss,
    /// A non-fatal event, such as a source's connection error. Shown to users in the same places as `Loss` counters.
    Notice,
    /// How a task's thread spent its time.
    Time,
    /// A gauge: an operator's current memory or input backlog. It is not summed over time.
    Level,
    /// The duration of one phase of the latest checkpoint in a task.
    Checkpoint,
}

/// The unit in which a metric counter is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterUnit {
    Rows,
    Bytes,
    Milliseconds,
    /// A plain count, such as of errors or fields.
    Count,
}

macro_rules! counters {
    ($($id:ident, $name:literal, $unit:ident, $kind:ident, $help:literal;)+) => {
        /// A metric that subtasks report, such as rows read or busy time.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Counter {
            $(#[doc = $help] $id),+
        }

        impl Counter {
            pub const ALL: [Counter; [$($name),+].len()] = [$(Counter::$id),+];

            fn row(self) -> (&'static str, CounterUnit, CounterKind, &'static str) {
                match self {
                    $(Counter::$id => ($name, CounterUnit::$unit, CounterKind::$kind, $help)),+
                }
            }
        }
    };
}

counters! {
    // Each row has: enum variant, stored name, unit, kind, help text.
    RowsIn, "rows_in", Rows, Flow, "Rows that an operator received, or a source read.";
    RowsOut, "rows_out", Rows, Flow, "Rows that an operator emitted.";
    Bytes, "bytes", Bytes, Flow, "Bytes that a source read or a sink wrote, in their external format.";
    LateRows, "late_rows", Rows, Loss, "Rows that arrived after their windows had closed.";
    NullTimeRows, "null_time_rows", Rows, Loss, "Rows in no window, because their time was NULL.";
    BadRows, "bad_rows", Rows, Loss, "Rows that sources could not read.";
    FailedFields, "failed_fields", Count, Loss, "Fields that sources could not read, and that are NULL.";
    DroppedRows, "dropped_rows", Rows, Loss, "Rows that sinks skipped, that sources could not store, or that were deleted to free space.";
    LostRows, "lost_rows", Rows, Loss, "Rows that were deleted or damaged before they could be read, and missed Sparkplug messages and PLC readings.";
    LostBytes, "lost_bytes", Bytes, Loss, "Bytes of monitored files that were deleted before they were read, and of output files that were damaged before they were published.";
    DroppedFrames, "dropped_frames", Rows, Loss, "Frames of cameras that were dropped, because the job was too slow.";
    LostVideo, "lost_video_ms", Milliseconds, Loss, "Time of live video that is missing, because the job restarted.";
    UnmatchedRetractions, "unmatched_retractions", Rows, Loss, "Retractions of rows that an operator did not have.";
    UnscoredRows, "unscored_rows", Rows, Notice, "Rows with NULL outputs, because an input was NULL, or their model had no version or failed.";
    UnlearnedRows, "unlearned_rows", Rows, Notice, "Rows not used for learning, because of an unknown class or category, a NULL input or an invalid value.";
    OutlierRows, "outlier_rows", Rows, Notice, "Rows not used for learning, because they are gross outliers or come from an outlying site.";
    WarmUpRows, "warm_up_rows", Rows, Notice, "Rows with NULL outputs, because their detector was in its warm-up.";
    UnreadableImages, "unreadable_images", Count, Loss, "Calls of image functions that gave NULL, because the image could not be read.";
    FlatImages, "flat_images", Count, Notice, "Images with almost no contrast; for 16-bit images, set 'image.range' or use IMAGE_RANGE.";
    AheadRows, "ahead_rows", Rows, Notice, "Rows too far in the future to advance event time.";
    TimeJumps, "time_jumps", Count, Notice, "Values of sensors that were not carried across a jump of event time by years.";
    Duplicates, "duplicates", Rows, Notice, "Messages skipped as duplicates of an earlier one, and rows that a restored site sent again.";
    Tombstones, "tombstones", Rows, Notice, "Messages without a value, which produce no rows.";
    ConnectionErrors, "connection_errors", Count, Notice, "Errors that sources recovered from.";
    CommitFailures, "commit_failures", Count, Notice, "Checkpoints whose offsets could not be committed to a Kafka group.";
    Busy, "busy_ms", Milliseconds, Time, "Time in which a task was busy.";
    Idle, "idle_ms", Milliseconds, Time, "Time in which a task waited for rows.";
    Blocked, "blocked_ms", Milliseconds, Time, "Time in which a task was backpressured by downstream tasks.";
    MemoryBytes, "memory_bytes", Bytes, Level, "Memory used by the state of an operator.";
    WaitingRows, "waiting_rows", Rows, Level, "Rows that wait to be read by a Kafka, MQTT, HTTP, Modbus or OPC UA source.";
    WaitingBytes, "waiting_bytes", Bytes, Level, "Bytes of files that wait to be read by a source.";
    Partitions, "partitions", Count, Level, "Kafka partitions that a source reads.";
    Epoch, "epoch", Count, Checkpoint, "The checkpoint that the next four durations refer to.";
    StartDelay, "start_delay_ms", Milliseconds, Checkpoint, "Time from the trigger until the barrier reached the task.";
    Alignment, "alignment_ms", Milliseconds, Checkpoint, "Time until the barrier had arrived from all inputs.";
    Snapshot, "snapshot_ms", Milliseconds, Checkpoint, "Time to take the snapshot, during which the task was paused.";
    Upload, "upload_ms", Milliseconds, Checkpoint, "Time to upload the snapshot, during which the task continued.";
}

impl Counter {
    /// The name under which the counter is stored, sent and documented.
    pub fn name(self) -> &'static str {
        self.row().0
    }

    /// The counter's Prometheus metric name, which uses base units.
    pub fn metric(self) -> String {
        let name = self.name().strip_suffix("_ms").map_or_else(|| self.name().into(), |name| format!("{name}_seconds"));
        match self.kind() {
            CounterKind::Flow | CounterKind::Time => format!("edgeflow_operator_{name}_total"),
            CounterKind::Level => format!("edgeflow_operator_{name}"),
            CounterKind::Loss | CounterKind::Notice => format!("edgeflow_job_{name}_total"),
            CounterKind::Checkpoint => format!("edgeflow_job_last_checkpoint_{name}"),
        }
    }

    pub fn unit(self) -> CounterUnit {
        self.row().1
    }

    pub fn kind(self) -> CounterKind {
        self.row().2
    }

    /// A one-sentence description for users.
    pub fn help(self) -> &'static str {
        self.row().3
    }

    /// Whether an increase of this counter is reported to users, as for lost, late, duplicate or rejected data.
    pub fn is_told(self) -> bool {
        matches!(self.kind(), CounterKind::Loss | CounterKind::Notice)
    }

    pub fn of(kind: CounterKind) -> impl Iterator<Item = Counter> {
        Counter::ALL.into_iter().filter(move |counter| counter.kind() == kind)
    }

    pub fn by_name(name: &str) -> Option<Counter> {
        Counter::ALL.into_iter().find(|counter| counter.name() == name)
    }
}

/// Formats the name as words: `late rows`.
impl fmt::Display for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name().trim_end_matches("_ms").replace('_', " "))
    }
}

/// A set of metric values: one number for each counter, such as rows read or busy time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, u64>", into = "BTreeMap<String, u64>")]
pub struct CounterValues([u64; Counter::ALL.len()]);

// Arrays implement `Default` only up to 32 elements.
impl Default for CounterValues {
    fn default() -> CounterValues {
        CounterValues([0; Counter::ALL.len()])
    }
}

impl CounterValues {
    /// Iterates over the non-zero counters.
    pub fn iter(&self) -> impl Iterator<Item = (Counter, u64)> {
        let counts = *self;
        Counter::ALL.into_iter().map(move |counter| (counter, counts[counter])).filter(|(_, value)| *value > 0)
    }

    /// The same counts, without those for which `keeps` is false.
    pub fn only(&self, keeps: impl Fn(Counter) -> bool) -> CounterValues {
        self.iter().filter(|(counter, _)| keeps(*counter)).collect()
    }

    pub fn add(&mut self, more: &CounterValues) {
        self.0.iter_mut().zip(more.0).for_each(|(sum, value)| *sum += value);
    }

    /// Combines each counter's value in `self` and `other` with `f`.
    pub fn with(&self, other: &CounterValues, f: impl Fn(u64, u64) -> u64) -> CounterValues {
        Counter::ALL.into_iter().map(|counter| (counter, f(self[counter], other[counter]))).collect()
    }
}

impl Index<Counter> for CounterValues {
    type Output = u64;

    fn index(&self, counter: Counter) -> &u64 {
        &self.0[counter as usize]
    }
}

impl IndexMut<Counter> for CounterValues {
    fn index_mut(&mut self, counter: Counter) -> &mut u64 {
        &mut self.0[counter as usize]
    }
}

impl FromIterator<(Counter, u64)> for CounterValues {
    fn from_iter<I: IntoIterator<Item = (Counter, u64)>>(values: I) -> CounterValues {
        let mut counts = CounterValues::default();
        values.into_iter().for_each(|(counter, value)| counts[counter] = value);
        counts
    }
}

/// Converts to the map in which counters are sent and stored.
impl From<CounterValues> for BTreeMap<String, u64> {
    fn from(counts: CounterValues) -> BTreeMap<String, u64> {
        counts.iter().map(|(counter, value)| (counter.name().to_string(), value)).compact_collect()
    }
}

impl From<&BTreeMap<String, u64>> for CounterValues {
    fn from(named: &BTreeMap<String, u64>) -> CounterValues {
        named.iter().filter_map(|(name, value)| Some((Counter::by_name(name)?, *value))).collect()
    }
}

impl From<BTreeMap<String, u64>> for CounterValues {
    fn from(named: BTreeMap<String, u64>) -> CounterValues {
        CounterValues::from(&named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_different_and_fit_into_a_metric() {
        let names: BTreeSet<&str> = Counter::ALL.into_iter().map(Counter::name).collect();
        assert_eq!(names.len(), Counter::ALL.len());
        for counter in Counter::ALL {
            let name = counter.name();
            assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{name}");
            assert_eq!(name.ends_with("_ms"), counter.unit() == CounterUnit::Milliseconds, "{name}");
            assert!(counter.help().ends_with('.'), "{name}");
        }
    }

    #[test]
    fn counts_read_back_by_name_and_leave_out_what_a_newer_version_counts() {
        let counts: CounterValues = Counter::ALL.into_iter().zip(1..).collect();
        let mut named = BTreeMap::from(counts);
        named.insert("not_yet_invented".into(), 7);
        assert_eq!(CounterValues::from(named), counts);
        assert_eq!(counts.only(|counter| counter == Counter::Bytes).iter().collect::<Vec<_>>(), [(Counter::Bytes, 3)]);
    }
}
