//! Training windows: the newest rows, or a sample of the rows in a period of event time.

use ef_proto::keys::hash_bytes;
use ef_proto::plan::LearnerConfig;
use std::collections::BinaryHeap;

/// The rows of one fit, oldest first, each as inputs followed by label.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TrainingRows {
    #[prost(float, repeated, tag = "1")]
    pub values: Vec<f32>,
    /// The weight of a row of the second of two classes, relative to the first, if they were sampled at different rates.
    #[prost(double, optional, tag = "2")]
    pub positive_weight: Option<f64>,
    /// The number of rows in the window for each of these, if they are a sample.
    #[prost(double, optional, tag = "3")]
    pub stride: Option<f64>,
}

/// A ring buffer of the newest training rows, each as inputs followed by label. Values are `f32` like the exported ONNX graph's
/// inputs, so that split thresholds stay exact.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TrainingWindow {
    #[prost(float, repeated, tag = "1")]
    values: Vec<f32>,
    /// The position of the oldest value in the ring buffer, once it is full.
    #[prost(uint64, tag = "2")]
    oldest: u64,
}

impl TrainingWindow {
    pub fn push(&mut self, row: &[f64], label: f64, rows_max: u64) {
        let values = row.iter().chain([&label]).map(|value| *value as f32);
        let length = row.len() + 1;
        let most = rows_max as usize * (row.len() + 1);
        if self.values.len() != most && self.oldest != 0 || self.values.len() > most {
            // The job's SQL was changed to use a training window of another size.
            let all = self.rows_oldest_first();
            *self = TrainingWindow { values: all[all.len().saturating_sub(most)..].to_vec(), oldest: 0 };
        }

        if self.values.len() < most {
            return self.values.extend(values);
        }

        self.values[self.oldest as usize..][..length].iter_mut().zip(values).for_each(|(old, new)| *old = new);
        self.oldest = (self.oldest + length as u64) % most as u64;
    }

    /// Returns the rows, oldest first.
    pub fn rows_oldest_first(&self) -> Vec<f32> {
        let (newer, older) = self.values.split_at(self.oldest as usize);
        [older, newer].concat()
    }

    pub fn row_count(&self, inputs: usize) -> u64 {
        (self.values.len() / (inputs + 1)) as u64
    }

    pub fn heap_bytes(&self) -> usize {
        4 * self.values.capacity()
    }
}

/// The rows of the last `'window.time'`, from which a fit takes at most `'window.rows'`.
///
/// A hash of its time and values is a row's priority, and a fit takes the rows with the lowest. So the sample depends only on the
/// rows in the window. Each of two classes is sampled by itself, and the rarer is kept whole up to half of the sample. A row is
/// dropped once enough newer rows have a lower priority; for a sample of k out of n rows, about k (1 + ln(n / k)) remain.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EventTimeWindow {
    /// The time of each row, ascending.
    #[prost(sfixed64, repeated, tag = "1")]
    times: Vec<i64>,
    #[prost(float, repeated, tag = "2")]
    values: Vec<f32>,
    /// The number of rows after the last compaction.
    #[prost(uint64, tag = "3")]
    compacted: u64,
}

impl EventTimeWindow {
    /// Adds a row that is not older than any other.
    pub fn push(&mut self, learner: &LearnerConfig, time_ms: i64, row: &[f64], label: f64) {
        self.times.push(time_ms);
        self.values.extend(row.iter().chain([&label]).map(|value| *value as f32));
        if self.times.len() as u64 > self.compacted + self.compacted / 4 + 1024 {
            self.compact(learner, time_ms.saturating_add(1));
        }
    }

    fn row(&self, at: usize) -> &[f32] {
        let length = self.values.len() / self.times.len();
        &self.values[at * length..][..length]
    }

    /// The rows from the start of the window that ends at `end_ms`, each as its priority, its class and its position.
    fn ranked(&self, learner: &LearnerConfig, end_ms: i64) -> impl DoubleEndedIterator<Item = (u64, usize, usize)> {
        let start_ms = end_ms.saturating_sub_unsigned(learner.window_ms.unwrap_or(u64::MAX));
        let is_binary = learner.is_classifier() && learner.classes.len() == 2;
        let mut bytes = Vec::new();
        (self.times.partition_point(|time| *time < start_ms)..self.times.len()).map(move |at| {
            bytes.clear();
            bytes.extend(self.times[at].to_le_bytes());
            bytes.extend(self.row(at).iter().flat_map(|value| value.to_le_bytes()));
            let priority = super::random::SeededRandom(hash_bytes(&bytes)).bits();
            (priority, usize::from(is_binary && self.row(at).last() == Some(&1.0)), at)
        })
    }

    /// Drops the rows that no sample of a window that ends at `end_ms` or later can need.
    fn compact(&mut self, learner: &LearnerConfig, end_ms: i64) {
        let mut lowest = [BinaryHeap::new(), BinaryHeap::new()];
        let mut kept = Vec::new();
        for (priority, class, at) in self.ranked(learner, end_ms).rev() {
            // The first row that a sample leaves out gives its rate, so one more is kept.
            let lowest = &mut lowest[class];
            if lowest.len() as u64 > learner.window_rows {
                if lowest.peek() <= Some(&priority) {
                    continue;
                }
                lowest.pop();
            }
            lowest.push(priority);
            kept.push(at);
        }

        let times = kept.iter().rev().map(|at| self.times[*at]).collect();
        let values = kept.iter().rev().flat_map(|at| self.row(*at)).copied().collect();
        *self = EventTimeWindow { times, values, compacted: kept.len() as u64 };
    }

    /// The sample of the window that ends at `end_ms`, or with the newest row.
    pub fn sample(&self, learner: &LearnerConfig, end_ms: Option<i64>) -> TrainingRows {
        let end_ms = end_ms.or(self.times.last().map(|newest| newest.saturating_add(1))).unwrap_or_default();
        let mut classes = [Vec::new(), Vec::new()];
        self.ranked(learner, end_ms).for_each(|(priority, class, at)| classes[class].push((priority, at)));
        let most = learner.window_rows as usize;
        let counts = classes.each_ref().map(Vec::len);

        let rates = [0, 1].map(|class| {
            let rows = &mut classes[class];
            let quota = most.saturating_sub(counts[1 - class]).max(most / 2).max(1);
            rows.sort_unstable();
            let rate = rows.get(quota).map_or(1.0, |(priority, _)| *priority as f64 / u64::MAX as f64);
            rows.truncate(quota);
            rate
        });

        let mut rows = classes.concat();
        rows.sort_unstable_by_key(|(priority, at)| (self.times[*at], *priority));
        let values = rows.iter().flat_map(|(_, at)| self.row(*at)).copied().collect();
        let window_rows: f64 = classes.iter().zip(rates).map(|(rows, rate)| rows.len() as f64 / rate).sum();
        TrainingRows {
            values,
            stride: Some(window_rows / rows.len().max(1) as f64),
            positive_weight: (learner.is_classifier() && learner.classes.len() == 2).then(|| rates[0] / rates[1]),
        }
    }

    pub fn heap_bytes(&self) -> usize {
        8 * self.times.capacity() + 4 * self.values.capacity()
    }
}
