//! Recomputes the outputs of learners from rows in the order of their arrival.

use super::outliers::LearnedValues;
use super::{LONG_WINDOW_MS, STEP_MS, time};
use crate::query::{Row, Training};
use ef_worker::learn::monitor::{Monitor, MonitorKind, MonitorSettings};
use std::collections::BTreeSet;

/// Predicts `v` from `v` modulo 3 before learning it, with the default rates of learning.md. Rows with 5 have no label.
pub fn predict_by_gradient_descent(rows: &[Row]) -> Vec<Row> {
    let mut learned = LearnedValues::default();
    let mut learn = |v: i64| {
        let prediction = fit_and_predict(&learned.values, v);
        if v != 5 {
            learned.screen_value(v);
        }
        prediction.abs()
    };
    rows.iter().map(|row| Row { x: row.v.map(&mut learn), ..row.clone() }).collect()
}

fn fit_and_predict(labels: &[i64], v: i64) -> f64 {
    let mut weight = 0.0;
    let mut intercept = 0.0;
    for &label in labels {
        let input = (label % 3) as f64;
        let gradient: f64 = 2.0 * (weight * input + intercept - label as f64);
        weight -= 0.01 * gradient * input;
        intercept -= 0.01 * gradient;
    }
    weight * (v % 3) as f64 + intercept
}

/// The z-score of each of one key's rows among the earlier ones, after a warm-up of three. A row with 7 begins a new warm-up.
pub fn score_against_baseline(rows: &[Row], adapts: bool) -> Vec<Row> {
    /// The detector raises each variance by this factor.
    const RIDGE: f64 = 1.0 + 1e-6;

    let mut learned = LearnedValues::for_baseline();
    let mut learn = |v: i64| {
        if v == 7 {
            learned = LearnedValues::for_baseline();
        }

        let count = learned.values.len() as f64;
        let mean = learned.values.iter().sum::<i64>() as f64 / count;
        let variance = learned.values.iter().map(|value| (*value as f64 - mean).powi(2)).sum::<f64>() / count;
        if adapts || count < 3.0 {
            learned.screen_value(v);
        }

        (count >= 3.0).then(|| ((v as f64 - mean).abs() / (variance * RIDGE).sqrt().max(1e-9)).min(1e3))
    };
    rows.iter().map(|row| Row { x: row.v.and_then(&mut learn), ..row.clone() }).collect()
}

/// Passes one key's rows through the worker's own detector, so this checks the operator and its state, not the arithmetic.
/// For `novelty`, a row with 7 begins a new warm-up.
pub fn score_with_monitor(rows: &[Row], is_novelty: bool) -> Vec<Row> {
    let settings = MonitorSettings {
        kind: if is_novelty { MonitorKind::Novelty } else { MonitorKind::ControlChart },
        threshold: 1.05,
        warm_up_rows: if is_novelty { 3 } else { 6 },
        smoothing_rows: 2,
        memory_rows: 100,
        quiet_rows: 2,
        adapts: true,
        skips_outliers: true,
        is_category: vec![false],
    };

    let mut monitor = Monitor::default();
    let mut learn = |v: i64| {
        if is_novelty && v == 7 {
            monitor = Monitor::default();
        }
        let verdict = monitor.observe_row(&settings, &[v as f64], &mut 0)?;
        Some(verdict.score.min(1e3) + 10.0 * f64::from(verdict.raises_alarm))
    };
    rows.iter().map(|row| Row { x: row.v.and_then(&mut learn), ..row.clone() }).collect()
}

/// Q-learning without exploration, which keeps to the first action. The state is `v` modulo 4, of which 3 is out of range.
/// The reward is `v`, but a row with 5 has none.
pub fn learn_action_values(rows: &[Row]) -> Vec<Row> {
    let mut values = [0.0; 3];
    let mut previous_state: Option<usize> = None;
    let learn = |row: &Row| {
        let state = row.v.map(|v| v as usize % 4).filter(|state| *state < 3);
        if let Some(previous) = previous_state
            && let Some(state) = state
            && let Some(reward) = row.v.filter(|v| *v != 5)
        {
            values[previous] += 0.1 * (reward as f64 + 0.9 * values[state] - values[previous]);
        }
        previous_state = state;
        Row { v: state.map(|_| 0), x: state.map(|state| values[state]), ..row.clone() }
    };
    rows.iter().map(learn).collect()
}

/// For each click on `v` by `k`, the number of known items that this customer has not had, up to 20.
pub fn count_proposals(rows: &[Row]) -> Vec<Row> {
    let mut clicks: BTreeSet<(i64, i64)> = BTreeSet::new();
    let mut count = |click: (i64, i64)| {
        clicks.insert(click);
        let items: BTreeSet<i64> = clicks.iter().map(|(_, item)| *item).collect();
        items.into_iter().filter(|item| !clicks.contains(&(click.0, *item))).take(20).count() as i64
    };
    rows.iter().map(|row| Row { v: row.k.zip(row.v).map(&mut count), ..row.clone() }).collect()
}

/// Predicts whether `v` is above 3 from `v` modulo 3 and 2. A remainder of 2 is an unknown category, and 6 has no label.
pub fn classify(rows: &[Row]) -> Vec<Row> {
    let mut weights = [0.0; 5];
    let mut learn = |v: i64| {
        let inputs = [v % 3 == 0, v % 3 == 1, true, v % 2 == 1, true].map(f64::from);
        let margin: f64 = weights.iter().zip(inputs).map(|(weight, input)| weight * input).sum();
        let probability = 1.0 / (1.0 + (-margin).exp());

        let gradient = if v == 6 { 0.0 } else { probability - f64::from(v > 3) };
        weights.iter_mut().zip(inputs).for_each(|(weight, input)| *weight -= 0.01 * gradient * input);
        probability
    };
    let predict = |row: &Row| {
        let x = row.v.filter(|v| v % 3 < 2).map(&mut learn);
        Row { v: x.map(|probability| (probability > 0.5).into()), x, ..row.clone() }
    };
    rows.iter().map(predict).collect()
}

/// Whether a regression learns from the row.
pub fn has_label(row: &Row) -> bool {
    row.v.is_some_and(|v| v != 5)
}

/// The ends of the periods that have a version.
pub fn list_version_times(training: Training, rows: &[Row]) -> Vec<i64> {
    let is_windowed = training == Training::Windowed;
    let count_labels =
        |from_ms, to_ms| rows.iter().filter(|row| has_label(row) && (from_ms..to_ms).contains(&time(row))).count();

    let news = rows.iter().filter(|row| is_windowed || has_label(row));
    let mut ends: BTreeSet<i64> = news.map(|row| (time(row) / STEP_MS + 1) * STEP_MS).collect();
    ends.retain(|end_ms| count_labels(if is_windowed { end_ms - LONG_WINDOW_MS } else { 0 }, *end_ms) >= 3);
    Vec::from_iter(ends)
}

/// Gives 0 for each row that follows the first fit to a training window.
pub fn mark_predictions(rows: &[Row]) -> Vec<Row> {
    let first_ms = list_version_times(Training::Windowed, rows).first().copied().unwrap_or(i64::MAX);
    rows.iter().map(|row| Row { x: row.v.filter(|_| time(row) >= first_ms).map(|_| 0.0), ..row.clone() }).collect()
}

/// Whether the errors of a linear model sum to zero, also when they are weighted by the input.
pub fn is_least_squares_fit(parameters: &[f64], values: &[i64]) -> bool {
    let [count, mean, variance, intercept, weight] = *parameters else { return false };
    let standardize = |v: i64| if variance > 1e-12 { ((v % 3) as f64 - mean) / variance.sqrt() } else { 0.0 };
    let sum_errors = |power: u32| -> f64 {
        values.iter().map(|v| (weight * standardize(*v) + intercept - *v as f64) * (v % 3).pow(power) as f64).sum()
    };
    count == values.len() as f64 && sum_errors(0).abs() < 0.01 && sum_errors(1).abs() < 0.01
}

/// The Page-Hinkley test of River in both directions, with a threshold of 3.
pub fn detect_changes(rows: &[Row]) -> Vec<Row> {
    let has_moved = |values: &[f64], direction: f64| {
        let mut total = 0.0;
        let mut deviation: f64 = 0.0;
        let mut least = f64::INFINITY;
        for (value, count) in values.iter().zip(1..) {
            total += value;
            deviation = 0.9999 * deviation + direction * (value - total / f64::from(count)) - 0.005;
            least = least.min(deviation);
        }
        deviation - least > 3.0
    };

    let mut values = Vec::new();
    let mut detect = |v: i64| {
        values.push(v as f64);
        let has_changed = values.len() >= 30 && (has_moved(&values, 1.0) || has_moved(&values, -1.0));
        if has_changed {
            values.clear();
        }
        i64::from(has_changed)
    };
    rows.iter().map(|row| Row { v: row.v.map(&mut detect), ..row.clone() }).collect()
}
