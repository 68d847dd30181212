//! PERCENTILE, with linear interpolation between values. It reads the map of values and their counts that COLLECT has built.

use crate::expr::cast;
use crate::expr::value::{ColumnOrConstant, I64Reader, Kernel, build};
use arrow_array::builder::BinaryBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int32Type};
use arrow_array::{Array, ArrayRef, ListArray};
use arrow_buffer::{NullBuffer, OffsetBuffer};
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::sync::Arc;

/// The position of a percentile among `count` sorted values, counted from 1.
pub fn percentile_place(fraction: f64, count: f64) -> f64 {
    fraction * (count - 1.0) + 1.0
}

/// The sorted values from which one PERCENTILE result is computed, each with its cumulative count.
struct CumulativeCounts(Vec<(f64, f64)>);

impl CumulativeCounts {
    fn new(mut values: Vec<(f64, i64)>) -> Option<CumulativeCounts> {
        values.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let mut sum = 0i64;
        let up_to = |(value, times): (f64, i64)| {
            sum = sum.saturating_add(times);
            (value, sum as f64)
        };
        let values: Vec<(f64, f64)> = values.into_iter().map(up_to).collect();
        (sum > 0).then_some(CumulativeCounts(values))
    }

    fn at(&self, share: f64) -> f64 {
        let count = self.0.last().map_or(0.0, |(_, count)| *count);
        let place = percentile_place(share, count);
        let below = place.floor();
        let above = place.ceil();
        let first = self.0.partition_point(|(_, count)| *count < below).min(self.0.len() - 1);
        match self.0.get(first + 1) {
            Some((next, _)) if self.0[first].1 < above => (above - place) * self.0[first].0 + (place - below) * next,
            _ => self.0[first].0,
        }
    }
}

fn checked(share: f64) -> Result<f64, String> {
    if (0.0..=1.0).contains(&share) {
        Ok(share)
    } else {
        Err(format!("PERCENTILE takes fractions from 0 to 1, found {share}"))
    }
}

pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Result<Kernel, String> {
    if function == Builtin::Weighted {
        return weighted(types);
    }

    let DataType::Map(value, _) = &types[0] else { return Err(format!("{} is not a map", types[0])) };
    let numbers = if **value == DataType::Bytes { None } else { Some(cast::kernel(value, &DataType::Float64, false)?) };
    let many = matches!(types[1], DataType::Array(_));
    Ok(Box::new(move |args, rows| {
        let column = args[0].to_array(rows);
        let map = column.as_map();
        let times = map.values().as_primitive::<Int32Type>();
        let values: Vec<(f64, i64)> = match &numbers {
            Some(to_double) => {
                let doubles = to_double(&[ColumnOrConstant::Array(map.keys().clone())], map.keys().len())?;
                let doubles = doubles.as_primitive::<Float64Type>();
                (0..doubles.len()).map(|at| (doubles.value(at), times.value(at).into())).collect()
            }
            None => {
                let weighted = map.keys().as_binary::<i32>();
                let read = |at: usize| {
                    let (value, weight) = unpacked(weighted.value(at))?;
                    Some((value, weight.saturating_mul(times.value(at).into())))
                };
                (0..weighted.len())
                    .map(read)
                    .collect::<Option<_>>()
                    .ok_or("a packed value and frequency of PERCENTILE must have 16 bytes")?
            }
        };

        let counted = |row: usize| {
            let places = map.value_offsets()[row] as usize..map.value_offsets()[row + 1] as usize;
            map.is_valid(row).then(|| CumulativeCounts::new(values[places].to_vec())).flatten()
        };
        let shares = args[1].to_array(rows);

        if !many {
            let shares = shares.as_primitive::<Float64Type>();
            return build::<Float64Type>(rows, &DataType::Float64, |row| {
                if shares.is_null(row) {
                    return Err("PERCENTILE takes fractions from 0 to 1, found NULL".into());
                }
                let share = checked(shares.value(row))?;
                Ok(counted(row).map(|counted| counted.at(share)))
            });
        }

        let lists = shares.as_list::<i32>();
        let mut found = Vec::new();
        let mut lengths = Vec::with_capacity(rows);
        let mut valid = Vec::with_capacity(rows);

        for row in 0..rows {
            let shares = lists.value(row);
            let shares = shares.as_primitive::<Float64Type>();
            let before = found.len();
            if let Some(counted) = counted(row).filter(|_| lists.is_valid(row) && !shares.is_empty()) {
                for share in shares {
                    found.push(counted.at(checked(share.unwrap_or(f64::NAN))?));
                }
            }
            lengths.push(found.len() - before);
            valid.push(found.len() > before);
        }

        let arrow_schema::DataType::List(field) = DataType::Array(Box::new(DataType::Float64)).to_arrow() else {
            return Err("the result type of PERCENTILE is not an Arrow list".into());
        };

        let found: ArrayRef = Arc::new(arrow_array::Float64Array::from(found));
        let list = ListArray::try_new(field, OffsetBuffer::from_lengths(lengths), found, Some(NullBuffer::from(valid)));
        list.map(|list| Arc::new(list) as ArrayRef).map_err(|e| e.to_string())
    }))
}

/// Packs a value and its frequency into one byte string, because COLLECT counts single values.
fn weighted(types: &[DataType]) -> Result<Kernel, String> {
    let to_double = cast::kernel(&types[0], &DataType::Float64, false)?;
    let times_type = types[1].clone();
    Ok(Box::new(move |args, rows| {
        let values = ColumnOrConstant::Array(to_double(&[ColumnOrConstant::Array(args[0].to_array(rows))], rows)?);
        let values = values.array().as_primitive::<Float64Type>();
        let times =
            I64Reader::of(&args[1], &times_type).ok_or("the frequency argument of PERCENTILE is not an integer")?;
        let mut out = BinaryBuilder::new();
        for row in 0..rows {
            match times.get(row).filter(|times| *times > 0 && values.is_valid(row)) {
                Some(times) => out.append_value([values.value(row).to_le_bytes(), times.to_le_bytes()].concat()),
                None => out.append_null(),
            }
        }
        Ok(Arc::new(out.finish()))
    }))
}

fn unpacked(bytes: &[u8]) -> Option<(f64, i64)> {
    let (value, times) = bytes.split_at_checked(8)?;
    Some((f64::from_le_bytes(value.try_into().ok()?), i64::from_le_bytes(times.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// The expected value is computed naively, by interpolating between two neighbours in the sorted list of all repeated values.
    #[test]
    fn percentile_of_counts_equals_that_of_the_expanded_values() {
        for seed in 0..300 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let counts: Vec<(f64, i64)> =
                (0..rng.random_range(1..6)).map(|n| (f64::from(n * n) / 4.0, rng.random_range(1..5))).collect();
            let mut all: Vec<f64> =
                counts.iter().flat_map(|(value, times)| std::iter::repeat_n(*value, *times as usize)).collect();
            all.sort_by(f64::total_cmp);
            let share = f64::from(rng.random_range(0..=20)) / 20.0;
            let place = share * (all.len() - 1) as f64;
            let (below, above) = (all[place.floor() as usize], all[place.ceil() as usize]);
            let expected = below + (above - below) * place.fract();
            let found = CumulativeCounts::new(counts.clone()).expect("there are values").at(share);
            assert!((found - expected).abs() < 1e-9, "seed {seed}: {found}, not {expected}, at {share} of {counts:?}");
        }
        assert!(CumulativeCounts::new(vec![]).is_none());
    }
}
