//! The rows on which the promotion gate validates a version, and how each kind of learner obtains them.

use super::guard::LabelledRow;
use super::random::SeededRandom;
use super::weight;
use ef_proto::plan::LearnerConfig;

/// Validation rows are part of checkpoints, so their numbers are limited. Wide rows may exceed that limit.
const VALUES_MAX: usize = 1 << 15;
const ROWS_MIN: usize = 64;
const ROWS_MAX: usize = 4096;

/// Trees are fitted without at most one of this many rows.
pub const HELD_OUT_STRIDE: usize = 10;

/// An online model is validated on the rows since its last version, but on at least this many.
const ONLINE_ROWS_MIN: u64 = 1000;

/// The most validation rows of a learner with this many inputs.
pub fn count_rows_max(learner: &LearnerConfig, inputs: usize) -> usize {
    (VALUES_MAX / (inputs + 1 + learner.classes.len().max(1))).clamp(ROWS_MIN, ROWS_MAX)
}

/// The sums from which the best constant prediction follows.
#[derive(Clone, PartialEq, prost::Message)]
pub struct LabelTotals {
    #[prost(double, tag = "1")]
    weight: f64,
    /// The weight of each class, or the sum of a regression's labels.
    #[prost(double, repeated, tag = "2")]
    totals: Vec<f64>,
}

impl LabelTotals {
    pub fn of_rows(learner: &LearnerConfig, rows: &[f32], inputs: usize) -> LabelTotals {
        let mut totals = LabelTotals::default();
        rows.chunks_exact(inputs + 1).for_each(|row| totals.add_label(learner, row[inputs].into()));
        totals
    }

    #[inline]
    fn add_label(&mut self, learner: &LearnerConfig, label: f64) {
        if self.totals.is_empty() {
            self.totals = vec![0.0; learner.classes.len().max(1)];
        }

        let weight = weight(learner, label);
        self.weight += weight;
        if learner.classes.is_empty() {
            self.totals[0] += label;
        } else {
            self.totals[label as usize] += weight;
        }
    }

    pub fn merge(&mut self, other: &LabelTotals) {
        self.weight += other.weight;
        self.totals.resize(self.totals.len().max(other.totals.len()), 0.0);
        self.totals.iter_mut().zip(&other.totals).for_each(|(total, more)| *total += more);
    }

    /// The share of each class, or the mean label.
    pub fn compute_constant(&self, learner: &LearnerConfig) -> Vec<f64> {
        let compute_mean =
            |class| self.totals.get(class).map(|total: &f64| total / self.weight).filter(|mean| mean.is_finite());
        (0..learner.classes.len().max(1)).map(|class| compute_mean(class).unwrap_or_default()).collect()
    }
}

/// The rows on which one version is validated.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ValidationRows {
    /// The rows, oldest first, each as inputs followed by label.
    #[prost(float, repeated, tag = "1")]
    pub values: Vec<f32>,
    #[prost(uint32, tag = "2")]
    pub inputs: u32,
    /// If the version has learned the rows: what its learner predicted before it had.
    #[prost(float, repeated, tag = "3")]
    pub earlier_scores: Vec<f32>,
    /// The prediction that the version must beat.
    #[prost(double, repeated, tag = "4")]
    pub constant: Vec<f64>,
    #[prost(double, tag = "5")]
    positive_weight: f64,
    /// The number of the learner's rows for each of these.
    #[prost(double, tag = "6")]
    pub stride: f64,
    /// The learner's versions since this time may have memorized the older rows. None: it has none, or is an online model.
    #[prost(int64, optional, tag = "7")]
    pub memorized_since_ms: Option<i64>,
}

impl ValidationRows {
    pub fn new(learner: &LearnerConfig, inputs: usize, constant: Vec<f64>) -> ValidationRows {
        let positive_weight = weight(learner, 1.0);
        ValidationRows { inputs: inputs as u32, constant, positive_weight, stride: 1.0, ..ValidationRows::default() }
    }

    pub fn rows(&self) -> std::slice::ChunksExact<'_, f32> {
        self.values.chunks_exact(self.inputs as usize + 1)
    }

    pub fn weighted_labels(&self) -> impl DoubleEndedIterator<Item = (f64, f64)> + ExactSizeIterator {
        let labels = self.rows().map(|row| f64::from(row[row.len() - 1]));
        labels.map(|label| (label, if label == 1.0 { self.positive_weight } else { 1.0 }))
    }

    /// Takes one of each `stride` rows, and returns the others. It is a random one, because machines often report in turn.
    pub fn hold_out(&mut self, rows: &[f32], stride: usize) -> Vec<f32> {
        let length = self.inputs as usize + 1;
        let mut random = SeededRandom(0);
        let mut others = Vec::with_capacity(rows.len());

        for block in rows.chunks(stride * length) {
            let chosen = random.below(stride);
            for (position, row) in block.chunks_exact(length).enumerate() {
                let target = if position == chosen { &mut self.values } else { &mut others };
                target.extend_from_slice(row);
            }
        }

        self.stride *= stride as f64;
        others
    }
}

/// The newest rows of an online model, with what it predicted before it learned them.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RecentPredictions {
    /// A ring buffer of rows, each as inputs, label and scores.
    #[prost(float, repeated, tag = "1")]
    values: Vec<f32>,
    /// The position in `values` for the next row.
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(message, required, tag = "3")]
    labels: LabelTotals,
    #[prost(uint64, tag = "4")]
    rows: u64,
    #[prost(uint64, tag = "5")]
    rows_at_last_version: u64,
}

impl RecentPredictions {
    #[inline]
    pub fn add_row(&mut self, learner: &LearnerConfig, row: LabelledRow, scores: &[f64]) {
        self.rows += 1;
        self.labels.add_label(learner, row.label);

        let length = row.inputs.len() + 1 + scores.len();
        if self.next as usize == self.values.len() {
            if self.values.len() < length * count_rows_max(learner, row.inputs.len()) {
                self.values.resize(self.values.len() + length, 0.0);
            } else {
                self.next = 0;
            }
        }

        let (inputs, rest) = self.values[self.next as usize..].split_at_mut(row.inputs.len());
        inputs.iter_mut().zip(row.inputs).for_each(|(stored, value)| *stored = *value as f32);
        rest[0] = row.label as f32;
        rest[1..].iter_mut().zip(scores).for_each(|(stored, score)| *stored = *score as f32);
        self.next += length as u64;
    }

    /// The rows for a version that is created now. The first half of all rows is left out, because the model was still young.
    pub fn select_rows(&mut self, learner: &LearnerConfig, inputs: usize) -> ValidationRows {
        let new_rows = self.rows - std::mem::replace(&mut self.rows_at_last_version, self.rows);
        let wanted_rows = new_rows.max(ONLINE_ROWS_MIN).min(self.rows.div_ceil(2));
        let mut validation = ValidationRows::new(learner, inputs, self.labels.compute_constant(learner));

        let (newer, older) = self.values.split_at(self.next as usize);
        let ordered = [older, newer].concat();
        for row in ordered.rchunks_exact(inputs + 1 + validation.constant.len()).take(wanted_rows as usize).rev() {
            validation.values.extend_from_slice(&row[..=inputs]);
            validation.earlier_scores.extend_from_slice(&row[inputs + 1..]);
        }
        validation
    }

    pub fn heap_bytes(&self) -> usize {
        4 * self.values.capacity()
    }
}
