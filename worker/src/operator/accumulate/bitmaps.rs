//! The BITMAP aggregates, which build and combine sets of 32-bit integers. Over append-only input, each group's state
//! (its "cell") is one Roaring bitmap. Over a changelog and with DISTINCT, `bags.rs` stores every value instead, and
//! calls [`build_bitmap_from_values`] for the result.

use super::AccumulatorRows;
use super::kinds::{AccumulatorKind, decode_option, encode_option, require_argument};
use super::numbers::AccumulatorState;
use super::value_types::AccumulatorValue;
use crate::error::{Error, Result};
use crate::expr::functions::bitmaps as bitmap;
use crate::operator::inline_bytes::InlineBytes;
use arrow_array::{Array, ArrayRef, BinaryArray};
use ef_proto::plan::AggregateFunction as F;
use roaring::RoaringBitmap;
use std::sync::Arc;

/// The operations that combine bitmaps.
pub const OR: u8 = 0;
pub const AND: u8 = 1;
pub const XOR: u8 = 2;

/// The accumulator for BITMAP_OR_AGG, BITMAP_AND_AGG and BITMAP_XOR_AGG.
pub struct BitmapCombineAccumulator<const OPERATION: u8>;

/// The accumulator for BITMAP_BUILD_AGG, which builds a bitmap from integers.
pub struct BitmapBuildAccumulator;

/// One group's bitmap. None if the group has no value yet.
#[derive(Clone, Default)]
pub struct BitmapState<const OPERATION: u8> {
    bits: Option<RoaringBitmap>,
}

impl<const OPERATION: u8> BitmapState<OPERATION> {
    fn combine_with(&mut self, other: RoaringBitmap) {
        let Some(bits) = &mut self.bits else {
            self.bits = Some(other);
            return;
        };
        match OPERATION {
            AND => *bits &= other,
            XOR => *bits ^= other,
            _ => *bits |= other,
        }
    }
}

impl<const OPERATION: u8> AccumulatorState for BitmapState<OPERATION> {
    fn merge(&mut self, other: &Self) -> Result<()> {
        if let Some(bits) = &other.bits {
            self.combine_with(bits.clone());
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode_option::<InlineBytes>(&self.bits.clone().map(|bits| bitmap::write(bits).as_slice().into()), out);
    }

    fn decode(input: &mut &[u8]) -> Result<Self> {
        let bytes: Option<InlineBytes> = decode_option(input)?;
        let bits = bytes.map(|bytes| bitmap::read(&bytes)).transpose();
        Ok(BitmapState { bits: bits.map_err(Error::corrupt)? })
    }

    fn heap_bytes(&self) -> usize {
        self.bits.as_ref().map_or(0, RoaringBitmap::serialized_size)
    }
}

fn build_bitmap_column<const OPERATION: u8>(
    cells: &mut dyn Iterator<Item = &BitmapState<OPERATION>>,
) -> Result<ArrayRef> {
    let bytes = cells.map(|cell| cell.bits.clone().map(bitmap::write));
    Ok(Arc::new(bytes.collect::<BinaryArray>()))
}

fn decode_bitmap_column<const OPERATION: u8>(states: &[ArrayRef]) -> Result<Vec<BitmapState<OPERATION>>> {
    let mut cells = vec![BitmapState::default(); states[0].len()];
    let mut outcome = Ok(());
    InlineBytes::for_each_value(&states[0], |row, bytes| {
        if states[0].is_valid(row) && outcome.is_ok() {
            match bitmap::read(bytes) {
                Ok(bits) => cells[row] = BitmapState { bits: Some(bits) },
                Err(error) => outcome = Err(Error::corrupt(error)),
            }
        }
    })?;
    outcome.map(|()| cells)
}

impl<const OPERATION: u8> AccumulatorKind for BitmapCombineAccumulator<OPERATION> {
    type Cell = BitmapState<OPERATION>;

    fn update(
        &self,
        cells: &mut [BitmapState<OPERATION>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        let mut heap_growth = 0;
        let mut outcome = Ok(());
        InlineBytes::for_each_value(require_argument(arg)?, |row, bytes| {
            if !rows.is_selected(row) || outcome.is_err() {
                return;
            }
            match bitmap::read(bytes) {
                Ok(bits) => {
                    let cell = &mut cells[rows.groups[row] as usize];
                    let bytes_before = cell.heap_bytes() as isize;
                    cell.combine_with(bits);
                    heap_growth += cell.heap_bytes() as isize - bytes_before;
                }
                Err(error) => outcome = Err(Error::invalid(error)),
            }
        })?;
        outcome.map(|()| heap_growth)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &BitmapState<OPERATION>>) -> Result<ArrayRef> {
        build_bitmap_column(cells)
    }

    fn build_partial_results(&self, cells: &[&BitmapState<OPERATION>]) -> Result<Vec<ArrayRef>> {
        Ok(vec![build_bitmap_column(&mut cells.iter().copied())?])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<BitmapState<OPERATION>>> {
        decode_bitmap_column(states)
    }
}

impl AccumulatorKind for BitmapBuildAccumulator {
    type Cell = BitmapState<OR>;

    fn update(
        &self,
        cells: &mut [BitmapState<OR>],
        arg: Option<&ArrayRef>,
        rows: &AccumulatorRows<'_>,
    ) -> Result<isize> {
        // Computing a bitmap's size scans its containers, so do it once per group and batch.
        let mut touched_groups: Vec<u32> =
            (0..rows.groups.len()).filter(|row| rows.is_selected(*row)).map(|row| rows.groups[row]).collect();
        touched_groups.sort_unstable();
        touched_groups.dedup();
        let bytes_before: usize = touched_groups.iter().map(|group| cells[*group as usize].heap_bytes()).sum();

        i64::for_each_value(require_argument(arg)?, |row, number| {
            if rows.is_selected(row) {
                let BitmapState { bits } = &mut cells[rows.groups[row] as usize];
                bits.get_or_insert_default().insert(number as u32);
            }
        })?;

        let bytes_after: usize = touched_groups.iter().map(|group| cells[*group as usize].heap_bytes()).sum();
        Ok(bytes_after as isize - bytes_before as isize)
    }

    fn build_results(&self, cells: &mut dyn Iterator<Item = &BitmapState<OR>>) -> Result<ArrayRef> {
        build_bitmap_column(cells)
    }

    fn build_partial_results(&self, cells: &[&BitmapState<OR>]) -> Result<Vec<ArrayRef>> {
        Ok(vec![build_bitmap_column(&mut cells.iter().copied())?])
    }

    fn read_partial_results(&self, states: &[ArrayRef]) -> Result<Vec<BitmapState<OR>>> {
        decode_bitmap_column(states)
    }
}

/// Builds a bitmap from distinct values and their counts: integers are inserted, bitmaps are combined. None if there
/// are no values.
pub fn build_bitmap_from_values<'a, V: AccumulatorValue>(
    function: F,
    distinct: bool,
    values: impl Iterator<Item = (&'a V, i64)>,
) -> Result<Option<Vec<u8>>> {
    let mut bits: Option<RoaringBitmap> = None;
    for (value, count) in values {
        // A value that is not bytes is an integer argument of BITMAP_BUILD_AGG.
        let Some(bytes) = value.as_bytes() else {
            bits.get_or_insert_default().insert(value.to_i128() as u32);
            continue;
        };

        let other = bitmap::read(bytes).map_err(Error::invalid)?;
        // An even number of equal bitmaps cancels out under XOR.
        let cancels_out = function == F::BitmapXor && !distinct && count % 2 == 0;
        let Some(bits) = &mut bits else {
            bits = Some(if cancels_out { RoaringBitmap::new() } else { other });
            continue;
        };

        match function {
            F::BitmapAnd => *bits &= other,
            F::BitmapXor if cancels_out => {}
            F::BitmapXor => *bits ^= other,
            _ => *bits |= other,
        }
    }
    Ok(bits.map(bitmap::write))
}

#[cfg(test)]
mod tests {
    use super::super::GroupAccumulators;
    use super::*;
    use crate::keys::RowSelection;
    use arrow_array::cast::AsArray;
    use ef_proto::plan::AggregateCall;
    use ef_proto::schema::DataType;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::BTreeSet;

    type Set = BTreeSet<u32>;

    fn naive(function: F, sets: &[Set]) -> Option<Set> {
        let (first, rest) = sets.split_first()?;
        Some(rest.iter().fold(first.clone(), |all, set| match function {
            F::BitmapOr => &all | set,
            F::BitmapAnd => &all & set,
            _ => &all ^ set,
        }))
    }

    fn found(accumulators: &GroupAccumulators) -> Option<Set> {
        let column = &accumulators.build_results(&[0]).unwrap()[0];
        let column = column.as_binary::<i32>();
        column.is_valid(0).then(|| bitmap::read(column.value(0)).unwrap().iter().collect())
    }

    /// Inserts, retractions, and merges of partial results and of state must all match plain set operations.
    #[test]
    fn bitmap_aggregates_match_set_operations() {
        for seed in 0..60 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let function = [F::BitmapOr, F::BitmapAnd, F::BitmapXor][rng.random_range(0..3)];
            let (arg_ty, ty) = (DataType::Bytes, DataType::Bytes);
            let call = AggregateCall { own: None, function, arg: Some(0), arg_ty, filter: None, distinct: false, ty };
            let make = |retracting| {
                let mut made = GroupAccumulators::new(std::slice::from_ref(&call), retracting).unwrap();
                made.resize(1);
                made
            };
            let retracting = rng.random_bool(0.5);
            let (mut all, mut sets): (_, Vec<Set>) = (make(retracting), Vec::new());
            let empty = all.memory_bytes();
            for round in 0..20 {
                let mut part = make(retracting);
                for _ in 0..rng.random_range(0..4) {
                    let goes = retracting && !sets.is_empty() && rng.random_bool(0.5);
                    let set = match goes {
                        true => sets.swap_remove(rng.random_range(0..sets.len())),
                        false => (0..rng.random_range(0..6)).map(|_| rng.random_range(0..8) * 20_000).collect(),
                    };
                    let column: ArrayRef =
                        Arc::new(BinaryArray::from_iter_values([bitmap::write(set.iter().collect())]));
                    if !goes {
                        sets.push(set);
                    }
                    let signs = [if goes { -1 } else { 1 }];
                    let signs = retracting.then_some(&signs[..]);
                    part.update(&[0], &[column], signs, 0, RowSelection::All(1)).unwrap();
                }
                if !retracting && round % 2 == 0 {
                    all.merge_partial_results(&[0], &part.build_partial_results(&[0]).unwrap()).unwrap();
                } else {
                    let mut bytes = Vec::new();
                    part.encode_group(0, &mut bytes);
                    all.merge_encoded_state(0, &mut bytes.as_slice()).unwrap();
                }
                assert_eq!(found(&all), naive(function, &sets), "seed {seed}, round {round}, {function:?}");
            }
            all.reset(0);
            assert_eq!(all.memory_bytes(), empty, "seed {seed}");
        }
    }

    #[test]
    fn invalid_bitmap_is_refused() {
        let (arg_ty, ty) = (DataType::Bytes, DataType::Bytes);
        let function = F::BitmapOr;
        let call = AggregateCall { own: None, function, arg: Some(0), arg_ty, filter: None, distinct: false, ty };
        let mut accumulators = GroupAccumulators::new(&[call], false).unwrap();
        accumulators.resize(1);
        let column: ArrayRef = Arc::new(BinaryArray::from_iter_values([b"no bitmap"]));
        let error = accumulators.update(&[0], &[column], None, 0, RowSelection::All(1)).unwrap_err();
        assert!(error.to_string().contains("are not a bitmap"), "{error}");
    }
}
