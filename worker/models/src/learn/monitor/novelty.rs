//! Novelty detection for one input: a value is unusual if a feature of the series leaves the range that it had in recent rows.
//!
//! The features are the value, its distance from the moving mean, that mean, and the moving median. Each row is scored before
//! it is learned, so the ranges are those of rows held back. Unusual values are learned too, unless they are gross outliers.

use super::value_range::ValueRange;
use super::{Assessment, MonitorSettings, push_bounded};
use crate::learn::guard::is_error_code;
use prost::Message;

const FEATURES: usize = 4;

/// The rows of the moving median, and the time constant of the moving mean.
const WINDOW_ROWS: usize = 48;

/// The memory is forgotten in this many blocks.
const BLOCKS: usize = 8;

/// A value this many widths outside the remembered range is a gross outlier.
const OUTLIER_WIDTHS: f64 = 5.0;

/// Error codes repeat. If an input has more different outliers than this, they are its normal peaks.
const ERROR_CODES_MAX: usize = 4;

/// The least width of a feature's range, as a fraction of the width of the values.
const WIDTH_FRACTION_MIN: f64 = 0.01;

/// The state of one input's detector.
#[derive(Clone, PartialEq, Message)]
pub struct NoveltyDetector {
    /// The values of the moving median, oldest first.
    #[prost(double, repeated, tag = "1")]
    recent: Vec<f64>,
    #[prost(double, tag = "2")]
    mean: f64,
    #[prost(uint64, tag = "3")]
    learned_rows: u64,
    /// For each block of rows, oldest first, the range of each feature.
    #[prost(message, repeated, tag = "4")]
    ranges: Vec<ValueRange>,
    /// The current run of gross outliers. When it is as long as a warm-up, it becomes the warm-up for the new level.
    #[prost(double, repeated, tag = "5")]
    outlier_run: Vec<f64>,
    /// The different values with which the remembered runs of outliers began.
    #[prost(double, repeated, tag = "6")]
    error_codes: Vec<f64>,
}

impl NoveltyDetector {
    /// The range of the values of a warm-up that are to be learned.
    pub(super) fn find_range(settings: &MonitorSettings, values: &[f64]) -> ValueRange {
        ValueRange::without_outliers(values, if settings.skips_outliers { OUTLIER_WIDTHS } else { f64::INFINITY })
    }

    pub(super) fn fit(settings: &MonitorSettings, values: &[f64], range: ValueRange) -> NoveltyDetector {
        let mut detector = NoveltyDetector::default();
        for value in values {
            if range.contains(*value) {
                detector.end_outlier_run(settings);
                detector.learn_value(settings, *value);
            } else {
                detector.outlier_run.push(*value);
            }
        }
        detector
    }

    pub(super) fn observe_value(&mut self, settings: &MonitorSettings, value: f64) -> Assessment {
        let ranges: [ValueRange; FEATURES] = std::array::from_fn(|feature| self.recall_range(feature));
        let value_range = ranges[0];
        let radius_min = value_range.assumed_deviation().unwrap_or(WIDTH_FRACTION_MIN * value_range.width() / 2.0);
        let mut score = score_feature(value, value_range, radius_min);

        if settings.skips_outliers && value_range.is_outlier(value, OUTLIER_WIDTHS) {
            let outlier_run = self.outlier_run.len() + 1;
            self.extend_outlier_run(settings, value);
            return Assessment { score, is_unusual: score > settings.threshold, outlier_run };
        }

        // The moving features need one window to settle, and another to show their range.
        let has_ranges = self.learned_rows >= 2 * WINDOW_ROWS as u64;
        let features = self.learn_value(settings, value);
        if has_ranges {
            for (feature, range) in features.into_iter().zip(ranges) {
                score = score.max(score_feature(feature, range, radius_min));
            }
        }

        self.end_outlier_run(settings);
        Assessment { score, is_unusual: score > settings.threshold, outlier_run: 0 }
    }

    pub(super) fn count_bytes(&self) -> usize {
        let values = self.recent.capacity() + self.outlier_run.capacity() + self.error_codes.capacity();
        size_of::<NoveltyDetector>() + 8 * values + size_of::<ValueRange>() * self.ranges.capacity()
    }

    fn recall_range(&self, feature: usize) -> ValueRange {
        self.ranges.iter().skip(feature).step_by(FEATURES).copied().fold(ValueRange::EMPTY, ValueRange::union)
    }

    /// Adds a value to the series and its features to the newest block, and returns the features.
    fn learn_value(&mut self, settings: &MonitorSettings, value: f64) -> [f64; FEATURES] {
        if self.learned_rows.is_multiple_of(settings.memory_rows.div_ceil(BLOCKS as u64)) {
            for _ in 0..FEATURES {
                push_bounded(&mut self.ranges, ValueRange::EMPTY, (BLOCKS + 1) * FEATURES);
            }
        }
        self.learned_rows += 1;
        if self.learned_rows.is_multiple_of(settings.memory_rows) {
            self.error_codes.clear();
        }

        push_bounded(&mut self.recent, value, WINDOW_ROWS);
        let distance = value - self.mean;
        self.mean += distance / self.recent.len() as f64;
        let features = [value, distance, self.mean, self.find_median()];

        let settled = if self.recent.len() == WINDOW_ROWS { FEATURES } else { 1 };
        let newest = self.ranges.len() - FEATURES;
        for (range, feature) in self.ranges[newest..].iter_mut().zip(&features[..settled]) {
            range.include(*feature);
        }
        features
    }

    fn find_median(&self) -> f64 {
        let mut buffer = [0.0; WINDOW_ROWS];
        let values = &mut buffer[..self.recent.len()];
        values.copy_from_slice(&self.recent);
        *values.select_nth_unstable_by(self.recent.len() / 2, f64::total_cmp).1
    }

    fn extend_outlier_run(&mut self, settings: &MonitorSettings, value: f64) {
        // However long error codes last, they must not become the new level.
        if is_error_code(value) && self.outlier_run.contains(&value) {
            return;
        }

        self.outlier_run.push(value);
        if self.outlier_run.len() >= settings.warm_up_rows {
            let range = NoveltyDetector::find_range(settings, &self.outlier_run);
            *self = NoveltyDetector::fit(settings, &self.outlier_run, range);
        }
    }

    /// Discards the current run of outliers as an error code, or learns it as a normal peak.
    fn end_outlier_run(&mut self, settings: &MonitorSettings) {
        let mut run = std::mem::take(&mut self.outlier_run);
        run.retain(|value| !self.error_codes.contains(value));
        if self.error_codes.len() < ERROR_CODES_MAX {
            self.error_codes.extend(run.first());
            return;
        }

        for value in run {
            self.learn_value(settings, value);
        }
    }
}

/// 0 at the centre of the range, and 1 at its ends.
fn score_feature(feature: f64, range: ValueRange, radius_min: f64) -> f64 {
    (feature - range.centre()).abs() / (range.width() / 2.0).max(radius_min)
}
