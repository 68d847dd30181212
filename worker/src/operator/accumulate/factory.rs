//! Chooses the accumulator of an aggregate call, by its function, its argument type and whether rows can be retracted.

use super::bags::MultisetAccumulator;
use super::bitmaps::{AND, BitmapBuildAccumulator, BitmapCombineAccumulator, OR, XOR};
use super::cell_column::column;
use super::counts::NumberCounts;
use super::distinct_count::DistinctCountAccumulator;
use super::first_last::FirstLastAccumulator;
use super::kinds::CountAccumulator;
use super::lists::ArrayAggAccumulator;
use super::min_max::{BytesMinMaxAccumulator, MinMaxAccumulator};
use super::nested::NestedValueAccumulator;
use super::retractable::RetractableAccumulator;
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::user_defined::UserDefinedAccumulator;
use super::{Accumulator, correlation, extreme_by};
use crate::error::{Error, ErrorCode, Result};
use crate::operator::inline_bytes::InlineBytes;
use ef_proto::features::Feature;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::marker::PhantomData;

/// Whether the aggregate counts the rows of each distinct value, even without retractions.
pub(super) fn keeps_values(of: &AggregateCall) -> bool {
    match of.function {
        F::Collect => true,
        F::Min | F::Max | F::MinBy | F::MaxBy | F::FirstValue | F::LastValue | F::ArrayAgg | F::Own => false,
        _ => of.distinct && of.arg.is_some(),
    }
}

/// Creates the accumulator for one aggregate.
pub(super) fn accumulator(of: &AggregateCall, retracting: bool) -> Result<Box<dyn Accumulator>> {
    if of.function == F::Own {
        return Ok(Box::new(UserDefinedAccumulator::new(of)?));
    }

    match of.function {
        F::MlCounts if !Feature::Learning.is_built() => return Err(Feature::Learning.missing()),
        F::MlCounts if of.distinct => {
            return Err(Error::invalid("aggregates that compute model metrics do not support DISTINCT"));
        }
        F::MlCounts => return Ok(column(NumberCounts)),
        F::MaxBy | F::MinBy | F::Corr | F::RegrSlope if !Feature::Readings.is_built() => {
            return Err(Feature::Readings.missing());
        }
        F::MaxBy | F::MinBy => return Ok(Box::new(extreme_by::ExtremeByAccumulator::new(of, retracting)?)),
        F::Corr | F::RegrSlope if of.distinct => {
            return Err(Error::invalid(format!("{} does not take DISTINCT", of.sql())));
        }
        F::Corr | F::RegrSlope if retracting => return Ok(column(RetractableAccumulator::<5>(of.clone()))),
        F::Corr | F::RegrSlope => return Ok(column(correlation::CorrelationAccumulator(of.function))),
        _ => {}
    }

    let bytes = matches!(of.arg_ty, DataType::String | DataType::Bytes);
    let decimal = matches!(of.arg_ty, DataType::Decimal { .. });
    let float = matches!(of.arg_ty, DataType::Float32 | DataType::Float64);
    let nested = matches!(of.arg_ty, DataType::Row(_) | DataType::Array(_) | DataType::Map(..) | DataType::Interval);
    if nested && (of.distinct || of.function != F::Count) {
        return Ok(Box::new(NestedValueAccumulator::new(of, retracting)?));
    }

    let of = of.clone();
    let extreme = matches!(of.function, F::Min | F::Max);
    let is_bag = keeps_values(&of);
    if is_bag && of.function == F::Count {
        return Ok(match (bytes, decimal) {
            (true, _) => column(DistinctCountAccumulator::<InlineBytes>(PhantomData)),
            (_, true) => column(DistinctCountAccumulator::<i128>(PhantomData)),
            _ => column(DistinctCountAccumulator::<i64>(PhantomData)),
        });
    }

    if of.function == F::ArrayAgg {
        return Ok(match (bytes, decimal) {
            (true, _) => column(ArrayAggAccumulator::<InlineBytes> { of, value: PhantomData }),
            (_, true) => column(ArrayAggAccumulator::<i128> { of, value: PhantomData }),
            _ => column(ArrayAggAccumulator::<i64> { of, value: PhantomData }),
        });
    }

    let is_bitmap = matches!(of.function, F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor);
    if is_bag || ((extreme || is_bitmap) && retracting) {
        return Ok(match (bytes, decimal) {
            (true, _) => column(MultisetAccumulator::<InlineBytes> { of, value: PhantomData }),
            (_, true) => column(MultisetAccumulator::<i128> { of, value: PhantomData }),
            _ => column(MultisetAccumulator::<i64> { of, value: PhantomData }),
        });
    }

    Ok(match of.function {
        F::Count => column(CountAccumulator),
        F::Sum | F::Avg if decimal => column(SumAvgAccumulator::<i128> { of, sum: PhantomData }),
        F::Sum | F::Avg if float && retracting => column(RetractableAccumulator::<1>(of)),
        F::Sum | F::Avg if float => column(SumAvgAccumulator::<f64> { of, sum: PhantomData }),
        F::Sum | F::Avg => column(SumAvgAccumulator::<i64> { of, sum: PhantomData }),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp if retracting => column(RetractableAccumulator::<2>(of)),
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => column(VarianceAccumulator { of }),
        F::Min if bytes => column(BytesMinMaxAccumulator::<false> { of }),
        F::Max if bytes => column(BytesMinMaxAccumulator::<true> { of }),
        F::Min if decimal => column(MinMaxAccumulator::<i128, false> { of, value: PhantomData }),
        F::Max if decimal => column(MinMaxAccumulator::<i128, true> { of, value: PhantomData }),
        F::Min => column(MinMaxAccumulator::<i64, false> { of, value: PhantomData }),
        F::Max => column(MinMaxAccumulator::<i64, true> { of, value: PhantomData }),
        F::FirstValue | F::LastValue if bytes => {
            column(FirstLastAccumulator::<InlineBytes> { of, retracting, value: PhantomData })
        }
        F::FirstValue | F::LastValue if decimal => {
            column(FirstLastAccumulator::<i128> { of, retracting, value: PhantomData })
        }
        F::FirstValue | F::LastValue => column(FirstLastAccumulator::<i64> { of, retracting, value: PhantomData }),
        F::BitmapBuild => column(BitmapBuildAccumulator),
        F::BitmapOr => column(BitmapCombineAccumulator::<OR>),
        F::BitmapAnd => column(BitmapCombineAccumulator::<AND>),
        F::BitmapXor => column(BitmapCombineAccumulator::<XOR>),
        F::ArrayAgg | F::Collect | F::Own | F::MlCounts | F::MaxBy | F::MinBy | F::Corr | F::RegrSlope => {
            return Err(Error::new(ErrorCode::Internal, "an aggregate has no accumulator"));
        }
    })
}
