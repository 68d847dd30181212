//! Decides which rows a regression or a baseline learns, by "Outliers" in learning.md and the constants of
//! `learn/guard.rs`. Only one column is screened: the input of a baseline, or the label of a regression, whose generated
//! inputs are 0, 1 and 2. No value is an error code.

const FIRST_ROWS: usize = 16;
/// The outlier guard may skip this many of the lowest and of the highest values among a learner's first rows.
const SUSPECT_ROWS: usize = 3;
const LASTING_ROWS: f32 = 16.0;
const REACH: f64 = 10.0;
/// The reach of a baseline after its first rows.
const BASELINE_REACH: f64 = 4.0;

#[derive(Default)]
pub struct LearnedValues {
    pub values: Vec<i64>,
    is_baseline: bool,
    screened_rows: usize,
    recent_outliers: f32,
    last_outlier: i64,
}

impl LearnedValues {
    pub fn for_baseline() -> LearnedValues {
        LearnedValues { is_baseline: true, ..LearnedValues::default() }
    }

    pub fn screen_value(&mut self, value: i64) {
        let reach = if self.is_baseline { BASELINE_REACH } else { REACH };
        self.screened_rows += 1;
        if self.screened_rows > FIRST_ROWS && is_far(value, &self.values, reach) {
            let is_repeated = value == self.last_outlier && value != 0;
            self.last_outlier = value;
            self.recent_outliers += if is_repeated { 1.0 / 16.0 } else { 1.0 };
            if self.recent_outliers < LASTING_ROWS {
                return;
            }
            self.recent_outliers = 0.0;
        }

        self.recent_outliers = (self.recent_outliers - 0.04).max(0.0);
        self.values.push(value);
        if self.screened_rows == FIRST_ROWS {
            self.drop_first_outliers();
        }
    }

    fn drop_first_outliers(&mut self) {
        let mut suspects = self.values.clone();
        suspects.sort_unstable();
        let mut usual: Vec<i64> = suspects.drain(SUSPECT_ROWS..FIRST_ROWS - SUSPECT_ROWS).collect();

        let (lowest, highest) = suspects.split_at(SUSPECT_ROWS);
        for &value in highest.iter().chain(lowest.iter().rev()) {
            if !self.is_baseline && !is_far(value, &usual, REACH) {
                usual.push(value);
            }
        }
        self.values.retain(|value| !is_far(*value, &usual, REACH));
    }
}

/// Whether a value lies outside the learned range by more than `reach` times that range's width.
fn is_far(value: i64, learned: &[i64], reach: f64) -> bool {
    let low = *learned.iter().min().expect("a value");
    let high = *learned.iter().max().expect("a value");
    let magnitude = low.abs().max(high.abs()) as f64;
    let range = if low == high { magnitude } else { ((high - low) as f64).max(0.01 * magnitude) };

    range > 0.0 && (low - value).max(value - high) as f64 > reach * range
}
