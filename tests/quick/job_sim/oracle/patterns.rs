//! Finds the matches of the generated patterns in one key's rows, which are sorted by time.

use super::{LONG_WINDOW_MS, time};
use crate::query::Row;

pub fn find_rises(mut rows: &[Row]) -> Vec<Row> {
    let mut rises = Vec::new();
    while let [low, high, ..] = rows {
        let is_rise = low.v.is_some() && high.v > low.v;
        rises.extend(is_rise.then(|| Row { v: low.v, ..high.clone() }));
        rows = &rows[1 + usize::from(is_rise)..];
    }
    rises
}

pub fn match_climb(rows: &[Row]) -> Option<Row> {
    let (low, later) = rows.split_first()?;
    let steps = later.iter().position(|row| !matches!(row.v, Some(3 | 4)))?;
    let high = &later[steps];

    let matches = low.v? < 3 && high.v? > 4 && time(high) - time(low) < LONG_WINDOW_MS;
    matches.then(|| Row { v: Some(steps as i64), x: low.x, ..high.clone() })
}

pub fn find_streaks(rows: &[Row]) -> Vec<Row> {
    let find_streak = |rows: &[Row]| {
        let (low, highs) = rows.split_last()?;
        let sum = highs.iter().filter_map(|high| high.v).sum();
        (highs.len() >= 2 && low.v? < 3).then(|| Row { v: Some(sum), x: highs[0].x, ..low.clone() })
    };
    rows.split_inclusive(|row| row.v < Some(3)).filter_map(find_streak).collect()
}

pub fn find_echoes(mut rows: &[Row]) -> Vec<Row> {
    let mut echoes = Vec::new();
    while let [head, later @ ..] = rows {
        let repeats_head = |row: &Row| row.v.zip(head.v).is_some_and(|(v, first)| v % 4 == first % 4);
        let gap = later.iter().take(4).take_while(|row| time(row) - time(head) < LONG_WINDOW_MS).position(repeats_head);

        echoes.extend(gap.map(|gap| Row { v: Some(gap as i64), x: head.x, ..later[gap].clone() }));
        rows = &later[gap.map_or(0, |gap| gap + 1)..];
    }
    echoes
}
