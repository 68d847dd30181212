//! Recomputes rankings of the rows of one key or window.

use super::windows::name_result;
use super::{STEP_MS, count_value, format_number, map_groups, time};
use crate::query::Row;
use std::cmp::Reverse;
use std::collections::BTreeSet;

pub fn select_top(rows: &[Row], limit: usize, numbered: bool) -> Vec<Row> {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| (Reverse(row.v), row.id.clone()));
    rows.into_iter()
        .take(limit)
        .zip(1..)
        .map(|(row, rank)| Row { v: row.v.map(|v| v + rank * i64::from(numbered)), ..row })
        .collect()
}

pub fn number_by_id(rows: &[Row]) -> Vec<Row> {
    let count_up_to = |row: &Row| rows.iter().filter(|other| other.id <= row.id).count() as i64;
    rows.iter().map(|row| Row { v: Some(count_up_to(row)), ..row.clone() }).collect()
}

/// The rows must be in the order of their arrival.
pub fn select_first_lowest(rows: &[Row], limit: usize) -> Vec<Row> {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| row.v);
    rows.truncate(limit);
    rows
}

/// The rows must be in the order of their arrival.
pub fn select_first_highest(rows: &[Row]) -> Vec<Row> {
    let mut rows = rows.to_vec();
    rows.sort_by_key(|row| Reverse(row.v));
    rows.into_iter().zip(1..=2).map(|(row, rank)| Row { v: row.v.map(|v| v + rank), ..row }).collect()
}

/// The two keys with the most rows in a tumbling window.
pub fn select_leaders(rows: &[Row]) -> Vec<Row> {
    let start = time(&rows[0]) / STEP_MS * STEP_MS;
    let counts = map_groups(rows.to_vec(), |row| row.k, |rows| vec![count_value(&rows[0], rows.len())]);
    let name = |row: Row| Row { ts: None, ..name_result(&(start..start + STEP_MS), row) };
    select_first_highest(&counts).into_iter().map(name).collect()
}

/// The sum of each row's `RANK` and `DENSE_RANK`. The rows must be sorted by time.
pub fn rank_by_time(rows: &[Row]) -> Vec<Row> {
    let rank = |row: &Row| {
        let earlier = &rows[..rows.partition_point(|other| other.ts < row.ts)];
        let times: BTreeSet<i64> = earlier.iter().map(time).collect();
        Row { v: Some((earlier.len() + times.len() + 2) as i64), ..row.clone() }
    };
    rows.iter().map(rank).collect()
}

pub fn sum_top(rows: &[Row], limit: usize) -> Row {
    let v = select_top(rows, limit, false).iter().filter_map(|row| row.v).reduce(|sum, v| sum + v);
    Row { id: format_number(rows[0].k), k: rows[0].k, v, x: Some(limit.min(rows.len()) as f64), ..Row::default() }
}
