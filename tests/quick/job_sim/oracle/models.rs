//! Recomputes the steps that use the registry's model, or follow objects.

use super::windows::format_time;
use super::{STEP_MS, time};
use crate::query::Row;
use crate::scenario::Rollout;

pub fn score(row: Row, Rollout { champion, percent }: Rollout) -> Row {
    let is_candidate = percent == Some(100);
    let version = i64::from(champion) + i64::from(is_candidate);
    Row { v: row.v.map(|v| v + version), x: Some(is_candidate.into()), ..row }
}

/// The drift of the rows of one window and version. A version expects a quarter of the values to be at most its number.
pub fn measure_drift(rows: &[Row], version: u32) -> Row {
    let values = rows.iter().filter_map(|row| row.v);
    let count = values.clone().count() as f64;
    let low_share = values.filter(|v| *v <= version.into()).count() as f64 / count;

    let compare = |found: f64, expected: f64| (found.max(1e-4) - expected) * (found.max(1e-4) / expected).ln();
    let psi = if count > 0.0 { compare(low_share, 0.25) + compare(1.0 - low_share, 0.75) } else { 0.0 };
    Row {
        id: format!("v{version}@{}", format_time(time(&rows[0]) / STEP_MS * STEP_MS)),
        k: Some(0),
        v: Some(version.into()),
        x: Some(psi + 1.0 - count / rows.len() as f64),
        ..Row::default()
    }
}

/// The rows of one key at which `v` modulo 8 has passed 4. They must be in the order of their arrival.
pub fn find_crossings(rows: &[Row]) -> Vec<Row> {
    let mut crossings = Vec::new();
    let mut side = 0;
    let mut seen_ms = 0;
    for row in rows {
        let Some(v) = row.v.filter(|_| time(row) >= seen_ms) else { continue };
        let new_side = (v % 8 - 4).signum();
        let is_known = time(row) - seen_ms <= STEP_MS;

        if is_known && new_side == -side {
            crossings.push(Row { v: Some(new_side + 1), x: Some(1.0), ..row.clone() });
        }
        if new_side != 0 {
            side = new_side;
        }
        if is_known || new_side != 0 {
            seen_ms = time(row);
        }
    }
    crossings
}
