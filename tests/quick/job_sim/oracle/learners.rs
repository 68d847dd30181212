//! Recomputes the outputs of learners from rows in the order of their arrival.

use crate::query::Row;
use std::collections::BTreeSet;

/// Predicts `v` from `v` modulo 3 before learning it, with the default rates of learning.md. Rows with 5 have no label.
pub fn predict_by_gradient_descent(rows: &[Row]) -> Vec<Row> {
    let mut weight = 0.0;
    let mut intercept = 0.0;
    let mut learn = |v: i64| {
        let input = (v % 3) as f64;
        let prediction: f64 = weight * input + intercept;
        let gradient = if v == 5 { 0.0 } else { 2.0 * (prediction - v as f64) };
        weight -= 0.01 * gradient * input;
        intercept -= 0.01 * gradient;
        prediction.abs()
    };
    rows.iter().map(|row| Row { x: row.v.map(&mut learn), ..row.clone() }).collect()
}

/// The z-score of each of one key's rows among the earlier ones, after a warm-up of three. A row with 7 begins a new warm-up.
pub fn score_against_baseline(rows: &[Row]) -> Vec<Row> {
    /// The detector raises each variance by this factor.
    const RIDGE: f64 = 1.0 + 1e-6;

    let mut learned: Vec<f64> = Vec::new();
    let mut learn = |v: i64| {
        if v == 7 {
            learned.clear();
        }
        let count = learned.len() as f64;
        let mean = learned.iter().sum::<f64>() / count;
        let variance = learned.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / count;
        learned.push(v as f64);
        (count >= 3.0).then(|| ((v as f64 - mean).abs() / (variance * RIDGE).sqrt().max(1e-9)).min(1e3))
    };
    rows.iter().map(|row| Row { x: row.v.and_then(&mut learn), ..row.clone() }).collect()
}

/// Q-learning without exploration, which keeps to the first action. The state is `v` modulo 3, and the reward is `v`. A row with
/// 5 has no reward.
pub fn learn_action_values(rows: &[Row]) -> Vec<Row> {
    let mut values = [0.0; 3];
    let mut previous_state: Option<usize> = None;
    let learn = |row: &Row| {
        let state = row.v.map(|v| v as usize % 3);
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

/// For each click on `v` by `k`, the number of known items that this customer has not had.
pub fn count_proposals(rows: &[Row]) -> Vec<Row> {
    let mut clicks: BTreeSet<(i64, i64)> = BTreeSet::new();
    let mut count = |click: (i64, i64)| {
        clicks.insert(click);
        let items: BTreeSet<i64> = clicks.iter().map(|(_, item)| *item).collect();
        items.into_iter().filter(|item| !clicks.contains(&(click.0, *item))).count() as i64
    };
    rows.iter().map(|row| Row { v: row.k.zip(row.v).map(&mut count), ..row.clone() }).collect()
}
