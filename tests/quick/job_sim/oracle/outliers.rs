//! Decides which rows a regression learns, by "Outliers" in learning.md and the constants of `learn/guard.rs`.
//! Only labels are screened, because the generated inputs are 0, 1 and 2. No label is an error code.

const FIRST_ROWS: usize = 16;
/// The outlier guard may skip this many of the lowest and of the highest labels among a learner's first rows.
const SUSPECT_ROWS: usize = 3;
const LASTING_ROWS: f32 = 16.0;

#[derive(Default)]
pub struct LearnedLabels {
    pub labels: Vec<i64>,
    screened_rows: usize,
    recent_outliers: f32,
    last_outlier: i64,
}

impl LearnedLabels {
    pub fn screen_label(&mut self, label: i64) {
        self.screened_rows += 1;
        if self.screened_rows > FIRST_ROWS && is_far(label, &self.labels) {
            let is_repeated = label == self.last_outlier && label != 0;
            self.last_outlier = label;
            self.recent_outliers += if is_repeated { 1.0 / 16.0 } else { 1.0 };
            if self.recent_outliers < LASTING_ROWS {
                return;
            }
            self.recent_outliers = 0.0;
        }

        self.recent_outliers = (self.recent_outliers - 0.04).max(0.0);
        self.labels.push(label);
        if self.screened_rows == FIRST_ROWS {
            self.drop_first_outliers();
        }
    }

    fn drop_first_outliers(&mut self) {
        let mut suspects = self.labels.clone();
        suspects.sort_unstable();
        let mut usual: Vec<i64> = suspects.drain(SUSPECT_ROWS..FIRST_ROWS - SUSPECT_ROWS).collect();

        let (lowest, highest) = suspects.split_at(SUSPECT_ROWS);
        for &label in highest.iter().chain(lowest.iter().rev()) {
            if !is_far(label, &usual) {
                usual.push(label);
            }
        }
        self.labels.retain(|label| !is_far(*label, &usual));
    }
}

/// Whether a label is "more than ten times the range of the learned values outside that range".
fn is_far(label: i64, learned: &[i64]) -> bool {
    let low = *learned.iter().min().expect("a label");
    let high = *learned.iter().max().expect("a label");
    let magnitude = low.abs().max(high.abs()) as f64;
    let range = if low == high { magnitude } else { ((high - low) as f64).max(0.01 * magnitude) };

    range > 0.0 && (low - label).max(label - high) as f64 > 10.0 * range
}
