//! Recomputes aggregate functions.

use super::{STEP_MS, format_number, map_groups, time};
use crate::query::{Aggregate, Frame, Function, Row, ValueType};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The last row, with the aggregates of all rows as `v`, `x` and `extra`. An extra COUNT takes the rows above `filter_limit`.
pub fn aggregate(function: Aggregate, rows: &[Row], filter_limit: i64) -> Row {
    let values: Vec<i64> = rows.iter().filter_map(|row| row.v).collect();
    let lengths: Vec<i64> = rows.iter().map(|row| row.id.len() as i64).collect();

    let v = match function {
        Aggregate::Median => reduce_integers(Aggregate::Sum, &Vec::from_iter(BTreeSet::from_iter(values)), 0),
        Aggregate::Lists => Some(lengths.iter().sum()),
        Aggregate::Ends => rows[0].v.or(Some(9)),
        Aggregate::Sequence => {
            let digits: String = values.iter().map(i64::to_string).collect();
            values.first().map(|_| digits.find('3').map_or(0, |index| index as i64 + 1))
        }
        Aggregate::Extremes => values.iter().copied().min_by_key(|v| (Reverse(v % 3), *v)),
        Aggregate::Slope => Some(rows.iter().filter_map(|row| row.x).count() as i64),
        Aggregate::Correlation | Aggregate::Recall => Some(values.len() as i64),
        Aggregate::Texts => {
            let ids = rows.iter().map(|row| &row.id);
            let last_letter = ids.clone().min().and_then(|id| id.bytes().last());
            ids.max().zip(last_letter).map(|(id, letter)| id.len() as i64 + i64::from(letter))
        }
        Aggregate::Bitmaps => {
            let bitmaps = list_or_nine(rows).map(|v| BTreeSet::from([v, 9]));
            bitmaps.reduce(|odd, bitmap| &odd ^ &bitmap).map(|odd| odd.len() as i64)
        }
        Aggregate::BitmapSets => Some(3 - count_distinct(list_or_nine(rows).map(|v| v % 2))),
        Aggregate::Collected => Some(count_distinct(list_or_nine(rows))),
        Aggregate::DistinctMoments => {
            reduce_integers(Aggregate::Average, &Vec::from_iter(BTreeSet::from_iter(values)), 0)
        }
        Aggregate::DecimalMean => values.iter().copied().max(),
        Aggregate::Filtered => {
            let count = rows.iter().filter(|row| row.x.is_some() && row.v > Some(1)).count() as i64;
            values.iter().copied().filter(|v| *v > 2).reduce(|sum, v| sum + v).map(|sum| sum + count)
        }
        Aggregate::Nested => Some(count_distinct(list_or_nine(rows).map(|v| v % 3))),
        Aggregate::Typed(value_type, [function, _]) => reduce_digits(value_type, function, rows),
        _ => reduce_integers(function, &values, rows.len()),
    };
    let extra = reduce_integers(function, &lengths, rows.iter().filter(|row| row.v > Some(filter_limit)).count());
    Row { v, x: reduce_floats(function, rows), extra, watermark: None, ..rows[rows.len() - 1].clone() }
}

/// The values of `COALESCE(v, 9)`.
fn list_or_nine(rows: &[Row]) -> impl Iterator<Item = i64> {
    rows.iter().map(|row| row.v.unwrap_or(9))
}

fn count_distinct<T: Ord>(values: impl Iterator<Item = T>) -> i64 {
    BTreeSet::from_iter(values).len() as i64
}

fn reduce_integers(function: Aggregate, integers: &[i64], count: usize) -> Option<i64> {
    let sum = integers.iter().copied().reduce(|sum, v| sum + v);
    match function {
        Aggregate::Max => integers.iter().copied().max(),
        Aggregate::Count => Some(count as i64),
        Aggregate::Distinct => Some(BTreeSet::from_iter(integers).len() as i64),
        Aggregate::Variance => integers.iter().copied().min(),
        Aggregate::Average => sum.map(|sum| sum / integers.len() as i64),
        _ => sum,
    }
}

fn reduce_digits(value_type: ValueType, function: Function, rows: &[Row]) -> Option<i64> {
    let convert = |v: i64| match value_type {
        ValueType::Boolean => i64::from(v % 10 > 4),
        ValueType::String | ValueType::Timestamp | ValueType::Array => v % 10,
        _ => v % 10 - 4,
    };
    let for_null = matches!(function, Function::First | Function::Last).then_some(9);
    let mut digits: Vec<i64> = rows.iter().filter_map(|row| row.v.or(for_null)).map(convert).collect();
    if matches!(function, Function::CountDistinct | Function::SumDistinct | Function::AverageDistinct) {
        digits = Vec::from_iter(BTreeSet::from_iter(digits));
    }

    let sum: i64 = digits.iter().sum();
    let wrapped_sum = if value_type == ValueType::SmallInt { i64::from(sum as i16) } else { sum };
    let result = match function {
        Function::Min => digits.into_iter().min(),
        Function::Max => digits.into_iter().max(),
        Function::First => digits.first().copied(),
        Function::Last => digits.last().copied(),
        Function::CountDistinct => Some(digits.len() as i64),
        Function::Sum | Function::SumDistinct => digits.first().map(|_| wrapped_sum),
        Function::Average | Function::AverageDistinct => sum.checked_div(digits.len() as i64),
    };
    result.map(i64::abs)
}

fn reduce_floats(function: Aggregate, rows: &[Row]) -> Option<f64> {
    use Aggregate::*;

    let values = rows.iter().filter_map(|row| row.v);
    let mut floats: Vec<f64> = match function {
        Sum | Max | Count | Distinct | Variance | Average => {
            rows.iter().filter_map(|row| row.x).map(f64::abs).collect()
        }
        _ => values.clone().map(|v| v as f64).collect(),
    };
    floats.sort_by(f64::total_cmp);
    if matches!(function, Distinct | DistinctMoments | Bitmaps) {
        floats.dedup();
    }

    let sum: f64 = floats.iter().sum();
    let count = floats.len() as f64;
    let squares: f64 = floats.iter().map(|x| (x - sum / count).powi(2)).sum();
    match function {
        Typed(value_type, [_, function]) => reduce_digits(value_type, function, rows).map(|result| result as f64),
        Lists => Some(rows.len() as f64),
        Ends => list_or_nine(rows).last().map(|v| v as f64),
        Texts => Some(count_distinct(rows.iter().map(|row| row.id.bytes().last())) as f64),
        BitmapSets => Some(count_distinct(list_or_nine(rows).chain([9])) as f64),
        Filtered => Some(count_distinct(values.filter(|v| *v < 5)) as f64),
        Nested => Some(count_distinct(list_or_nine(rows)) as f64),
        Recall => {
            let positives = values.filter(|v| *v > 3);
            Some(positives.clone().filter(|v| v % 2 == 1).count() as f64 / positives.count().max(1) as f64)
        }
        _ if floats.is_empty() => None,
        Sum | Distinct => Some(sum),
        Max => floats.last().copied(),
        Average => Some(floats[0]),
        Count => Some(sum / count),
        Variance => Some(squares / count),
        Median => Some(find_percentile(&floats, 0.5)),
        Collected => Some(find_percentile(&floats, 0.9)),
        Decimal => (floats.len() > 1).then(|| (squares / (count - 1.0)).sqrt()),
        DistinctMoments => (floats.len() > 1).then(|| squares / (count - 1.0)),
        DecimalMean => Some((sum * 1e6 / count).round() / 1e6),
        Bitmaps => Some(count),
        Sequence => rows.iter().rev().find_map(|row| row.v).map(|v| v as f64),
        Extremes => rows.iter().filter_map(|row| Some((row.v?, row.id.len()))).min().map(|(_, length)| length as f64),
        Slope | Correlation => {
            let mean = floats.iter().map(|v| v % 3.0).sum::<f64>() / count;
            let spread: f64 = floats.iter().map(|v| (v % 3.0 - mean).powi(2)).sum();
            let products: f64 = floats.iter().map(|v| (v % 3.0 - mean) * (v - sum / count)).sum();
            (spread > 0.0).then(|| products.abs() / if function == Slope { spread } else { (spread * squares).sqrt() })
        }
    }
}

fn find_percentile(sorted: &[f64], share: f64) -> f64 {
    let position = share * (sorted.len() - 1) as f64;
    let below = sorted[position.floor() as usize];
    below + (sorted[position.ceil() as usize] - below) * position.fract()
}

/// Aggregates the frame of each of one key's rows, which are sorted by time.
pub fn aggregate_frames(frame: Frame, function: Aggregate, rows: &[Row]) -> Vec<Row> {
    let aggregate_frame = |(index, current): (usize, &Row)| {
        let after_ties = rows.partition_point(|row| row.ts <= current.ts);
        let range = match frame {
            Frame::Rows => index.saturating_sub(2)..index + 1,
            Frame::Range => rows.partition_point(|row| time(row) < time(current) - STEP_MS)..after_ties,
            Frame::Unbounded => 0..after_ties,
            Frame::AllRows => 0..index + 1,
        };
        Row { id: current.id.clone(), ..aggregate(function, &rows[range], 0) }
    };
    rows.iter().enumerate().map(aggregate_frame).collect()
}

/// For each of one key's rows, the sum of a frame and of two earlier rows, and the number of rows in the last second.
pub fn mix_frames(rows: &[Row]) -> Vec<Row> {
    let mix = |(index, current): (usize, &Row)| {
        let sum = aggregate(Aggregate::Sum, &rows[index.saturating_sub(1)..=index], 0).v;
        let previous = index.checked_sub(1).and_then(|previous| rows[previous].v).unwrap_or(0);
        let earlier = index.checked_sub(3).map_or(Some(5), |earlier| rows[earlier].v);
        let recent = rows.iter().filter(|row| (0..=1_000).contains(&(time(current) - time(row)))).count();
        Row {
            v: sum.zip(earlier).map(|(sum, earlier)| sum + earlier + previous),
            x: Some(recent as f64),
            ..current.clone()
        }
    };
    rows.iter().enumerate().map(mix).collect()
}

/// The sum of `v` for each key, and for all rows.
pub fn roll_up(rows: Vec<Row>) -> Vec<Row> {
    let summarize = |id: String, rows: &[Row]| Row { id, x: Some(1.0), ts: None, ..aggregate(Aggregate::Sum, rows, 0) };
    let total = rows.first().map(|_| Row { k: None, ..summarize("-1".into(), &rows) });

    let mut sums = map_groups(rows, |row| row.k, |rows| vec![summarize(format_number(rows[0].k) + "0", rows)]);
    sums.extend(total);
    sums
}

/// The milliseconds within the minute of one key's first and last row.
pub fn find_end_times(rows: &[Row]) -> Row {
    let v = rows.first().map(|row| time(row) % 60_000);
    let x = rows.last().map(|row| (time(row) % 60_000) as f64);
    Row { id: format_number(rows[0].k), k: rows[0].k, v, x, ..Row::default() }
}
