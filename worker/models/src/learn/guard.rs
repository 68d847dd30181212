//! Keeps gross outliers, such as the error codes of sensors, out of what a learner learns.
//!
//! The guard knows the range of each column's learned values, and skips a row with a value many ranges outside it. It has no
//! ranges for the first rows. They are learned at once, so that clean data gives the same results as without a guard, and are
//! then screened together. If one of them was an outlier, the learner starts again with the others.

use ef_proto::plan::{LearnerConfig, LearningAlgorithm};

/// A value is an outlier if it is this many ranges outside the range. For normally distributed values that is about 60 standard
/// deviations, so long tails are learned.
const REACH: f64 = 10.0;

/// A baseline should have only normal rows, and a much smaller outlier inflates its variance.
const BASELINE_REACH: f64 = 4.0;

/// The first failure may be far from all healthy rows.
const NEW_CLASS_REACH: f64 = 1000.0;

/// A range counts as at least this fraction of its values' magnitude.
const RELATIVE_WIDTH_MIN: f64 = 0.01;

/// A column with a narrower range is constant, apart from rounding.
const RELATIVE_ROUNDING: f64 = 1e-9;

const FIRST_ROWS: usize = 16;
const BASELINE_FIRST_ROWS: usize = 64;

/// Outliers are a new level or operating mode once their count reaches `LASTING_ROWS`. Each other row of their class subtracts
/// `RELIEF`, so they must be more than about 4 % of its rows.
const LASTING_ROWS: f32 = 16.0;
const RELIEF: f32 = 0.04;

/// The count for a kind of failure: outliers that only a rare class has.
const RARE_CLASS_ROWS: f32 = 2.0;

/// The other classes are rare once one class has this many rows more than all of them.
const MAJORITY_LEAD: u32 = 32;

/// Measurements vary and error codes do not, so a repeated value counts only this much. The 0 of a stopped machine counts fully.
const REPEATED_VALUE_ROWS: f32 = 1.0 / 16.0;

/// Whether a value is the limit of a register, which devices send when they have no reading.
pub fn is_register_limit(value: f64) -> bool {
    const LIMITS: [f32; 6] = [32767.0, 32768.0, 65534.0, 65535.0, 2_147_483_648.0, 4_294_967_296.0];

    value.abs() >= 32767.0 && (LIMITS.contains(&(value.abs() as f32)) || value.abs() >= 1e30)
}

/// Whether a value is a usual marker for a missing reading. Far from the other values, it is never a new level.
pub fn is_error_code(value: f64) -> bool {
    is_register_limit(value) || matches!(value, -999.0 | -9999.0 | 9999.0 | -99999.0 | 99999.0)
}

/// A row to learn. `label` is the class index or the regression target; an unsupervised learner has 0.
#[derive(Clone, Copy)]
pub struct LabelledRow<'a> {
    pub inputs: &'a [f64],
    pub label: f64,
    pub time_ms: i64,
}

/// What the guards of all keys of a learner have in common.
#[derive(Clone, Copy)]
pub struct GuardSettings {
    first_rows: usize,
    is_baseline: bool,
    is_regression: bool,
}

impl GuardSettings {
    /// None if the learner learns outliers.
    pub fn new(learner: &LearnerConfig) -> Option<GuardSettings> {
        let warm_up_rows = learner.anomalies.map_or(0, |baseline| baseline.warm_up_rows);

        (!learner.learns_outliers).then_some(GuardSettings {
            first_rows: warm_up_rows.clamp(FIRST_ROWS as u64, BASELINE_FIRST_ROWS as u64) as usize,
            is_baseline: learner.algorithm == LearningAlgorithm::Mahalanobis,
            is_regression: learner.algorithm.needs_label() && learner.classes.is_empty(),
        })
    }

    pub fn class_of(&self, row: LabelledRow) -> usize {
        if self.is_regression { 0 } else { row.label as usize }
    }

    /// The values that can be outliers: the inputs, and the label of a regression.
    pub fn columns_of<'a>(&self, row: LabelledRow<'a>) -> impl Iterator<Item = f64> + use<'a> {
        row.inputs.iter().copied().chain(self.is_regression.then_some(row.label))
    }

    fn class_bit(&self, row: LabelledRow) -> u64 {
        1 << (self.class_of(row) % 64)
    }
}

/// What a learner must do with a row.
pub enum Screening {
    Learn,
    /// The value in this column is an outlier.
    Skip(usize),
    /// The learner must forget all rows up to this one, and learn these instead.
    Relearn(Box<ScreenedRows>),
}

/// The first rows without their outliers.
pub struct ScreenedRows {
    values: Vec<f64>,
    inputs: usize,
    pub outliers: u64,
}

impl ScreenedRows {
    pub fn iter(&self) -> impl Iterator<Item = LabelledRow<'_>> {
        split_rows(&self.values, self.inputs)
    }
}

fn append_row(values: &mut Vec<f64>, row: LabelledRow) {
    values.extend_from_slice(row.inputs);
    values.extend([row.label, row.time_ms as f64]);
}

fn split_rows(values: &[f64], inputs: usize) -> impl Iterator<Item = LabelledRow<'_>> {
    let rows = values.chunks_exact(inputs + 2);
    rows.map(move |row| LabelledRow { inputs: &row[..inputs], label: row[inputs], time_ms: row[inputs + 1] as i64 })
}

/// The guard of one model.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OutlierGuard {
    /// The first rows, each as inputs, label and time. After their screening, the lowest and highest value of each column.
    #[prost(double, repeated, tag = "1")]
    pub values: Vec<f64>,
    #[prost(bool, tag = "2")]
    pub has_ranges: bool,
    /// The model is older than its guard, so it cannot start again.
    #[prost(bool, tag = "3")]
    is_added_later: bool,
    /// One bit for each class with a learned row.
    #[prost(uint64, tag = "4")]
    learned_classes: u64,
    /// For each class, the count that `LASTING_ROWS` refers to. Empty while all are 0.
    #[prost(float, repeated, tag = "5")]
    recent_outliers: Vec<f32>,
    #[prost(float, tag = "6")]
    last_outlier: f32,
    /// One bit for each class that has had an outlier other than an error code.
    #[prost(uint64, tag = "7")]
    outlying_classes: u64,
    /// The bit of the most frequent class and its lead, by the majority vote of Boyer and Moore.
    #[prost(uint64, tag = "8")]
    majority_class: u64,
    #[prost(uint32, tag = "9")]
    majority_lead: u32,
}

impl OutlierGuard {
    /// Decides about the next row. `has_learned` is whether the model has learned any row.
    #[inline]
    pub fn screen_row(&mut self, settings: &GuardSettings, row: LabelledRow, has_learned: bool) -> Screening {
        if !self.has_ranges {
            return self.add_first_row(settings, row, has_learned);
        }

        let ranges = self.values.as_chunks::<2>().0;
        let mut is_outside = settings.is_regression && is_outside_range(ranges[row.inputs.len()], row.label);
        for (range, value) in ranges.iter().zip(row.inputs) {
            is_outside |= is_outside_range(*range, *value);
        }

        if is_outside {
            if self.pair_with_ranges(settings, row).any(|(range, value)| is_first_reading(range, value)) {
                return self.start_again(row);
            }
            if let Some(column) = self.find_outlier(settings, row)
                && !self.record_outlier(settings, row, column)
            {
                return Screening::Skip(column);
            }
            self.widen_ranges(settings, row);
        }

        if !self.recent_outliers.is_empty() {
            self.record_inlier(settings.class_of(row));
        }
        self.record_class(settings.class_bit(row));
        Screening::Learn
    }

    fn start_again(&mut self, row: LabelledRow) -> Screening {
        *self = OutlierGuard::default();
        append_row(&mut self.values, row);
        Screening::Relearn(Box::new(ScreenedRows {
            values: self.values.clone(),
            inputs: row.inputs.len(),
            outliers: 0,
        }))
    }

    #[inline]
    fn record_class(&mut self, class_bit: u64) {
        self.learned_classes |= class_bit;
        if self.majority_lead == 0 {
            self.majority_class = class_bit;
        }
        self.majority_lead =
            self.majority_lead.saturating_add_signed(if self.majority_class == class_bit { 1 } else { -1 });
    }

    fn find_outlier(&self, settings: &GuardSettings, row: LabelledRow) -> Option<usize> {
        let reach = if self.learned_classes & settings.class_bit(row) == 0 {
            NEW_CLASS_REACH
        } else if settings.is_baseline && self.has_ranges {
            BASELINE_REACH
        } else {
            REACH
        };

        self.pair_with_ranges(settings, row).position(|(range, value)| is_outlier(range, value, reach))
    }

    fn pair_with_ranges(&self, settings: &GuardSettings, row: LabelledRow) -> impl Iterator<Item = ([f64; 2], f64)> {
        self.values.as_chunks::<2>().0.iter().copied().zip(settings.columns_of(row))
    }

    fn widen_ranges(&mut self, settings: &GuardSettings, row: LabelledRow) {
        for ([low, high], value) in self.values.as_chunks_mut::<2>().0.iter_mut().zip(settings.columns_of(row)) {
            *low = low.min(value);
            *high = high.max(value);
        }
    }

    /// Returns whether the outliers have become a new level.
    fn record_outlier(&mut self, settings: &GuardSettings, row: LabelledRow, column: usize) -> bool {
        let is_code = |(range, value)| is_error_code(value) && is_outlier(range, value, REACH);
        if self.pair_with_ranges(settings, row).any(is_code) {
            return false;
        }

        let value = *row.inputs.get(column).unwrap_or(&row.label) as f32;
        let is_repeated = std::mem::replace(&mut self.last_outlier, value) == value && value != 0.0;

        let class = settings.class_of(row);
        self.outlying_classes |= settings.class_bit(row);
        self.recent_outliers.resize(self.recent_outliers.len().max(class + 1), 0.0);
        self.recent_outliers[class] += if is_repeated { REPEATED_VALUE_ROWS } else { 1.0 };

        let is_failure = self.majority_lead >= MAJORITY_LEAD && self.outlying_classes & self.majority_class == 0;
        let is_lasting = self.recent_outliers[class] >= if is_failure { RARE_CLASS_ROWS } else { LASTING_ROWS };
        if is_lasting {
            self.recent_outliers.clear();
        }
        is_lasting
    }

    fn record_inlier(&mut self, class: usize) {
        if let Some(count) = self.recent_outliers.get_mut(class) {
            *count = (*count - RELIEF).max(0.0);
        }
        if self.recent_outliers.iter().all(|count| *count == 0.0) {
            self.recent_outliers.clear();
        }
    }

    fn add_first_row(&mut self, settings: &GuardSettings, row: LabelledRow, has_learned: bool) -> Screening {
        if self.values.is_empty() {
            self.is_added_later = has_learned;
        }
        append_row(&mut self.values, row);

        let is_last = self.values.len() >= settings.first_rows * (row.inputs.len() + 2);
        let screened = is_last.then(|| self.screen_first_rows(settings, row.inputs.len()));

        if self.is_added_later {
            return settings.columns_of(row).position(is_error_code).map_or(Screening::Learn, Screening::Skip);
        }
        screened.filter(|rows| rows.outliers > 0).map_or(Screening::Learn, |rows| Screening::Relearn(Box::new(rows)))
    }

    fn screen_first_rows(&mut self, settings: &GuardSettings, inputs: usize) -> ScreenedRows {
        let first_rows = std::mem::take(&mut self.values);
        let columns = inputs + usize::from(settings.is_regression);

        let mut values = Vec::new();
        for column in 0..columns {
            values.clear();
            values.extend(first_rows.iter().skip(column).step_by(inputs + 2).filter(|value| !value.is_nan()));
            if !values.iter().all(|value| is_error_code(*value)) {
                values.retain(|value| !is_error_code(*value));
            }
            self.values.extend(find_usual_range(&mut values, settings.is_baseline));
        }

        for row in split_rows(&first_rows, inputs) {
            if self.learned_classes & settings.class_bit(row) == 0
                && !self.pair_with_ranges(settings, row).any(|(range, value)| is_outlier(range, value, REACH))
            {
                self.learned_classes |= settings.class_bit(row);
            }
        }

        let mut screened = ScreenedRows { values: Vec::with_capacity(first_rows.len()), inputs, outliers: 0 };
        for row in split_rows(&first_rows, inputs) {
            if self.find_outlier(settings, row).is_some() {
                screened.outliers += 1;
            } else {
                append_row(&mut screened.values, row);
            }
        }

        screened.iter().for_each(|row| self.widen_ranges(settings, row));
        self.has_ranges = true;
        screened
    }

    pub fn heap_bytes(&self) -> usize {
        8 * self.values.capacity() + 4 * self.recent_outliers.capacity()
    }
}

/// The range of the values without their outliers, of which there may be a sixth on each side.
fn find_usual_range(values: &mut [f64], is_baseline: bool) -> [f64; 2] {
    if values.is_empty() {
        return [0.0; 2];
    }
    let trimmed = (values.len() + 2) / 6;

    // After a repair, a moving average leads from the fault to the normal level in small steps. A baseline must not follow them.
    if is_baseline {
        let low = *values.select_nth_unstable_by(trimmed, f64::total_cmp).1;
        let high = *values.select_nth_unstable_by(values.len() - 1 - trimmed, f64::total_cmp).1;
        return [low, high];
    }

    values.sort_unstable_by(f64::total_cmp);
    let (lowest, rest) = values.split_at(trimmed);
    let (middle, highest) = rest.split_at(rest.len() - lowest.len());
    let mut range = [middle[0], middle[middle.len() - 1]];

    for value in highest.iter().chain(lowest.iter().rev()) {
        if !is_outlier(range, *value, REACH) {
            range = [range[0].min(*value), range[1].max(*value)];
        }
    }
    range
}

/// Whether a sensor that has sent only an error code has come to life. The model has learned that code as a constant.
fn is_first_reading([low, high]: [f64; 2], value: f64) -> bool {
    low == high && is_error_code(low) && !is_error_code(value) && (value - low).abs() > 0.5 * low.abs()
}

/// A missing value, which is NaN, is outside no range.
#[inline]
fn is_outside_range([low, high]: [f64; 2], value: f64) -> bool {
    (value < low) | (value > high)
}

#[inline]
fn is_outlier([low, high]: [f64; 2], value: f64, reach: f64) -> bool {
    let distance = (low - value).max(value - high);
    if distance <= high - low || value.is_nan() {
        return false;
    }

    // A column that has always been 0, such as a flag or a rare category, has no scale yet.
    let magnitude = low.abs().max(high.abs());
    let is_constant = high - low <= RELATIVE_ROUNDING * magnitude;
    let width = if is_constant { magnitude } else { (high - low).max(RELATIVE_WIDTH_MIN * magnitude) };

    if is_error_code(value) { distance > width } else { width > 0.0 && distance > reach * width }
}
