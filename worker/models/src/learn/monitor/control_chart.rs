//! A control chart for one input: the distance of its moving mean from its normal level, in normal deviations.
//!
//! The deviation is calibrated on rows held back: each moving mean of the warm-up is compared with the level of the rows before
//! it. Nothing is learned during an alarm, so the alarm lasts as long as the fault.

use super::value_range::{ValueRange, sort_values};
use super::{Assessment, MonitorSettings, compute_mean, push_bounded};
use prost::Message;

/// A value this many widths outside the normal range is a gross outlier.
const OUTLIER_WIDTHS: f64 = 2.0;

/// The deviation of an input that only drifts, without noise, is widened by this many times its size. A warm-up shows only a
/// part of the range of such an input.
const DRIFT_WIDENING: f64 = 2.0;

/// An alarm ends when the score falls to this fraction of the threshold.
const RELEASE_FRACTION: f64 = 1.0 / 3.0;

/// A step of a coarse sensor, or a rare category, is normal in a single row. It may be unusual in most rows of the moving mean.
const STEP_ROWS_MIN: f64 = 1.5;
const STEP_ROWS_FRACTION: f64 = 0.7;

/// The state of one input's chart.
#[derive(Clone, PartialEq, Message)]
pub struct ControlChart {
    /// The values of the moving mean, oldest first.
    #[prost(double, repeated, tag = "1")]
    recent: Vec<f64>,
    #[prost(double, tag = "2")]
    level: f64,
    /// The mean squared distance of the moving mean from the level.
    #[prost(double, tag = "3")]
    variance: f64,
    /// The variance after the warm-up. The limits never become narrower.
    #[prost(double, tag = "4")]
    variance_min: f64,
    /// The variance of single values, without their drift.
    #[prost(double, tag = "5")]
    noise_variance: f64,
    /// The range of the warm-up.
    #[prost(message, required, tag = "6")]
    range: ValueRange,
    #[prost(bool, tag = "7")]
    is_in_alarm: bool,
    /// The number of consecutive gross outliers. The first stays out of the moving mean; more of them are a fault.
    #[prost(uint32, tag = "8")]
    outlier_run: u32,
}

impl ControlChart {
    /// The range of the values of a warm-up that are to be learned.
    pub(super) fn find_range(settings: &MonitorSettings, values: &[f64]) -> ValueRange {
        ValueRange::without_outliers(values, if settings.skips_outliers { OUTLIER_WIDTHS } else { f64::INFINITY })
    }

    pub(super) fn fit(
        settings: &MonitorSettings,
        values: &[f64],
        range: ValueRange,
        is_category: bool,
    ) -> ControlChart {
        let values: Vec<f64> = values.iter().copied().filter(|value| range.contains(*value)).collect();
        let smoothing = settings.smoothing_rows as f64;

        let step = if is_category { 1.0 } else { find_largest_gap(&values) };
        let tolerated_steps = (STEP_ROWS_FRACTION * smoothing).min(settings.threshold).max(STEP_ROWS_MIN);
        let step_deviation = tolerated_steps * step / smoothing / settings.threshold;
        let deviation_min = step_deviation.max(range.assumed_deviation().unwrap_or(0.0));
        let noise_variance = measure_noise_variance(&values).max(smoothing * deviation_min.powi(2));
        let variance = measure_held_back_variance(&values, settings.smoothing_rows).max(noise_variance / smoothing);

        ControlChart {
            recent: values[values.len().saturating_sub(settings.smoothing_rows)..].to_vec(),
            level: compute_mean(&values),
            variance,
            variance_min: variance,
            noise_variance,
            range,
            is_in_alarm: false,
            outlier_run: 0,
        }
    }

    pub(super) fn observe_value(&mut self, settings: &MonitorSettings, value: f64) -> Assessment {
        let deviation = self.compute_deviation(settings.smoothing_rows);
        let score = (value - self.level).abs() / deviation;
        // An input may have drifted out of its first range, so an outlier must also be able to raise an alarm on its own.
        let is_gross = score > settings.threshold * settings.smoothing_rows as f64;
        let is_outlier = settings.skips_outliers && is_gross && self.range.is_outlier(value, OUTLIER_WIDTHS);
        self.outlier_run = if is_outlier { self.outlier_run.saturating_add(1) } else { 0 };
        let outlier_run = self.outlier_run as usize;
        if outlier_run == 1 {
            return Assessment { score, is_unusual: true, outlier_run };
        }

        push_bounded(&mut self.recent, value, settings.smoothing_rows);
        let mean = compute_mean(&self.recent);
        let score = (mean - self.level).abs() / deviation;
        let limit = if self.is_in_alarm { RELEASE_FRACTION * settings.threshold } else { settings.threshold };
        self.is_in_alarm = is_outlier || score > limit;

        if settings.adapts && !self.is_in_alarm {
            self.learn_mean(mean, settings.memory_rows as f64);
        }
        Assessment { score, is_unusual: self.is_in_alarm, outlier_run }
    }

    pub(super) fn count_bytes(&self) -> usize {
        size_of::<ControlChart>() + 8 * self.recent.capacity()
    }

    fn compute_deviation(&self, smoothing_rows: usize) -> f64 {
        let drift_variance = self.variance - self.noise_variance / smoothing_rows as f64;
        let drift_share = drift_variance / (self.variance + self.noise_variance);
        self.variance.sqrt() * (1.0 + DRIFT_WIDENING * drift_share)
    }

    fn learn_mean(&mut self, mean: f64, memory_rows: f64) {
        let distance = mean - self.level;
        self.level += distance / memory_rows;
        self.variance += (distance.powi(2) - self.variance) / memory_rows;
        self.variance = self.variance.max(self.variance_min);
    }
}

/// The mean squared distance of each moving mean from the mean of all values before it. The first quarter is only learned.
fn measure_held_back_variance(values: &[f64], smoothing_rows: usize) -> f64 {
    let first = values.len().div_ceil(4);
    let mut level = compute_mean(&values[..first]);
    let mut squares = Vec::new();
    for (learned, held_back) in values.windows(smoothing_rows).enumerate().skip(first) {
        squares.push((compute_mean(held_back) - level).powi(2));
        level += (held_back[0] - level) / (learned + 1) as f64;
    }
    compute_mean(&squares)
}

/// The variance of the values without their drift, from the differences between neighbours.
fn measure_noise_variance(values: &[f64]) -> f64 {
    let squares: Vec<f64> = values.windows(2).map(|pair| (pair[1] - pair[0]).powi(2)).collect();
    compute_mean(&squares) / 2.0
}

fn find_largest_gap(values: &[f64]) -> f64 {
    sort_values(values).windows(2).map(|pair| pair[1] - pair[0]).fold(0.0, f64::max)
}
