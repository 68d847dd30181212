//! The anomaly detectors that monitor each input of one key on its own: `control-chart` and `novelty`.
//!
//! A [`Monitor`] collects the warm-up, fits a detector to each input, and combines their assessments of each later row. Its
//! protobuf encoding is a stored format.

mod control_chart;
mod novelty;
#[cfg(test)]
mod tests;
mod value_range;

use control_chart::ControlChart;
use novelty::NoveltyDetector;
use prost::Message;

/// The detector that monitors each input.
#[derive(Clone, Copy)]
pub enum MonitorKind {
    ControlChart,
    Novelty,
}

/// The settings that the monitors of all keys share.
pub struct MonitorSettings {
    pub kind: MonitorKind,
    pub threshold: f64,
    pub warm_up_rows: usize,
    pub smoothing_rows: usize,
    pub memory_rows: u64,
    pub quiet_rows: u64,
    pub adapts: bool,
    pub skips_outliers: bool,
    /// For each number of a row, whether it is the 0 or 1 of a category.
    pub is_category: Vec<bool>,
}

/// The result for a row after the warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct RowVerdict {
    pub score: f64,
    /// The position of the input that has this score.
    pub cause: usize,
    pub is_unusual: bool,
    /// The row is unusual, and `'quiet.rows'` does not suppress it.
    pub raises_alarm: bool,
}

/// A detector's result for one value.
struct Assessment {
    score: f64,
    is_unusual: bool,
    /// The number of consecutive gross outliers that end with this value.
    outlier_run: usize,
}

/// The detectors of one key.
#[derive(Clone, PartialEq, Message)]
pub struct Monitor {
    /// The rows of an unfinished warm-up, in row-major order.
    #[prost(double, repeated, tag = "1")]
    warm_up: Vec<f64>,
    /// After the warm-up, either `charts` or `novelties` has an item for each input.
    #[prost(message, repeated, tag = "2")]
    charts: Vec<ControlChart>,
    #[prost(message, repeated, tag = "3")]
    novelties: Vec<NoveltyDetector>,
    /// The rows that remain of the quiet period after an event.
    #[prost(uint64, tag = "4")]
    event_quiet_rows: u64,
    /// Single outliers have their own quiet period, so that an error code does not suppress the alarm for a fault.
    #[prost(uint64, tag = "5")]
    outlier_quiet_rows: u64,
    #[prost(bool, tag = "6")]
    last_row_raised_alarm: bool,
}

impl Monitor {
    /// Scores a row, and then learns it. Returns None during the warm-up. Rows with a gross outlier are added to `outlier_rows`.
    pub fn observe_row(
        &mut self,
        settings: &MonitorSettings,
        row: &[f64],
        outlier_rows: &mut u64,
    ) -> Option<RowVerdict> {
        if self.is_warming_up() {
            self.warm_up.extend_from_slice(row);
            if self.warm_up.len() >= settings.warm_up_rows * row.len() {
                *outlier_rows += self.finish_warm_up(settings);
            }
            return None;
        }

        let mut verdict = RowVerdict::default();
        let mut has_outlier = false;
        let mut is_event = false;
        for (input, value) in row.iter().enumerate() {
            let Assessment { score, is_unusual, outlier_run } = match settings.kind {
                MonitorKind::ControlChart => self.charts[input].observe_value(settings, *value),
                MonitorKind::Novelty => self.novelties[input].observe_value(settings, *value),
            };
            has_outlier |= outlier_run > 0;
            is_event |= is_unusual && outlier_run != 1;
            if (is_unusual, score) > (verdict.is_unusual, verdict.score) {
                verdict = RowVerdict { score, cause: input, is_unusual, raises_alarm: is_unusual };
            }
        }

        *outlier_rows += u64::from(has_outlier);
        if settings.quiet_rows > 0 {
            verdict.raises_alarm = self.decide_alarm(settings.quiet_rows, verdict.is_unusual, is_event);
        }
        Some(verdict)
    }

    pub fn has_rows(&self) -> bool {
        !self.is_warming_up() || !self.warm_up.is_empty()
    }

    pub fn count_heap_bytes(&self) -> usize {
        8 * self.warm_up.capacity()
            + self.charts.iter().map(ControlChart::count_bytes).sum::<usize>()
            + self.novelties.iter().map(NoveltyDetector::count_bytes).sum::<usize>()
    }

    fn is_warming_up(&self) -> bool {
        self.charts.is_empty() && self.novelties.is_empty()
    }

    /// Fits the detectors, and returns the number of rows with a gross outlier.
    fn finish_warm_up(&mut self, settings: &MonitorSettings) -> u64 {
        let rows = std::mem::take(&mut self.warm_up);
        let inputs = settings.is_category.len();
        let mut has_outlier = vec![false; rows.len() / inputs];

        for (input, is_category) in settings.is_category.iter().enumerate() {
            let values: Vec<f64> = rows.iter().skip(input).step_by(inputs).copied().collect();
            let range = match settings.kind {
                MonitorKind::ControlChart => {
                    let range = ControlChart::find_range(settings, &values);
                    self.charts.push(ControlChart::fit(settings, &values, range, *is_category));
                    range
                }
                MonitorKind::Novelty => {
                    let range = NoveltyDetector::find_range(settings, &values);
                    self.novelties.push(NoveltyDetector::fit(settings, &values, range));
                    range
                }
            };

            for (has_outlier, value) in has_outlier.iter_mut().zip(values) {
                *has_outlier |= !range.contains(value);
            }
        }

        has_outlier.into_iter().map(u64::from).sum()
    }

    /// Advances the quiet periods by a row, and returns whether it raises an alarm. `is_event`: the row is unusual for more than
    /// a single outlier.
    fn decide_alarm(&mut self, quiet_rows: u64, is_unusual: bool, is_event: bool) -> bool {
        // The first row of a gross fault looks like a single outlier, and may have raised the alarm already.
        let is_repeated = if is_event { self.last_row_raised_alarm } else { self.outlier_quiet_rows > 0 };
        self.last_row_raised_alarm = is_unusual && !is_repeated && self.event_quiet_rows == 0;

        self.event_quiet_rows = if is_event { quiet_rows } else { self.event_quiet_rows.saturating_sub(1) };
        self.outlier_quiet_rows = if is_unusual { quiet_rows } else { self.outlier_quiet_rows.saturating_sub(1) };
        self.last_row_raised_alarm
    }
}

fn compute_mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Appends an item, and removes the oldest beyond `length_max`.
fn push_bounded<T>(items: &mut Vec<T>, item: T, length_max: usize) {
    items.drain(..(items.len() + 1).saturating_sub(length_max));
    items.push(item);
}
