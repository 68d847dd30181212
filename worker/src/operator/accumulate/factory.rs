//! Chooses the accumulator of an aggregate call, by its function, its argument type and whether rows can be retracted.
//!
//! `F::Own` is a user-defined aggregate. A [`Feature`] is an optional part that a build may omit.

use super::bags::MultisetAccumulator;
use super::bitmaps::{AND, BitmapBuildAccumulator, BitmapCombineAccumulator, OR, XOR};
use super::cell_column::box_accumulator;
use super::counts::NumberCountsAccumulator;
use super::distinct_count::DistinctCountAccumulator;
use super::first_last::FirstLastAccumulator;
use super::kinds::CountAccumulator;
use super::lists::ArrayAggAccumulator;
use super::min_max::{BytesMinMaxAccumulator, MinMaxAccumulator};
use super::nested::NestedValueAccumulator;
use super::retractable::{CORRELATION_SUMS, RetractableAccumulator, SINGLE_SUM, VARIANCE_SUMS};
use super::sums::{SumAvgAccumulator, VarianceAccumulator};
use super::user_defined::UserDefinedAccumulator;
use super::value_types::AccumulatorValue;
use super::{Accumulator, correlation, extreme_by};
use crate::error::{Error, ErrorCode, Result};
use crate::operator::inline_bytes::InlineBytes;
use ef_proto::features::Feature;
use ef_proto::plan::{AggregateCall, AggregateFunction as F};
use ef_proto::schema::DataType;
use std::marker::PhantomData;

/// The values of the const parameter that selects which extreme an accumulator keeps.
const MIN: bool = false;
const MAX: bool = true;

/// Whether the aggregate counts the rows of each distinct value, even without retractions.
pub(super) fn keeps_distinct_values(call: &AggregateCall) -> bool {
    match call.function {
        F::Collect => true,
        F::Min | F::Max | F::MinBy | F::MaxBy | F::FirstValue | F::LastValue | F::ArrayAgg | F::Own => false,
        _ => call.distinct && call.arg.is_some(),
    }
}

/// Creates the accumulator for one aggregate.
pub(super) fn create_accumulator(call: &AggregateCall, retracting: bool) -> Result<Box<dyn Accumulator>> {
    let is_nested =
        matches!(call.arg_ty, DataType::Row(_) | DataType::Array(_) | DataType::Map(..) | DataType::Interval);

    match call.function {
        F::Own => Ok(Box::new(UserDefinedAccumulator::new(call)?)),

        F::MlCounts if !Feature::Learning.is_built() => Err(Feature::Learning.missing()),
        F::MlCounts if call.distinct => {
            Err(Error::invalid("aggregates that compute model metrics do not support DISTINCT"))
        }
        F::MlCounts => Ok(box_accumulator(NumberCountsAccumulator)),

        F::MaxBy | F::MinBy | F::Corr | F::RegrSlope if !Feature::Readings.is_built() => {
            Err(Feature::Readings.missing())
        }
        F::MaxBy | F::MinBy => Ok(Box::new(extreme_by::ExtremeByAccumulator::new(call, retracting)?)),
        F::Corr | F::RegrSlope if call.distinct => {
            Err(Error::invalid(format!("{} does not take DISTINCT", call.sql())))
        }
        F::Corr | F::RegrSlope if retracting => {
            Ok(box_accumulator(RetractableAccumulator::<CORRELATION_SUMS> { call: call.clone() }))
        }
        F::Corr | F::RegrSlope => Ok(box_accumulator(correlation::CorrelationAccumulator { function: call.function })),

        _ if is_nested && (call.distinct || call.function != F::Count) => {
            Ok(Box::new(NestedValueAccumulator::new(call, retracting)?))
        }
        _ if stores_input_values(call, retracting) => Ok(match call.arg_ty {
            DataType::String | DataType::Bytes => {
                create_value_storing_accumulator::<InlineBytes>(call.clone(), retracting)
            }
            DataType::Decimal { .. } => create_value_storing_accumulator::<i128>(call.clone(), retracting),
            _ => create_value_storing_accumulator::<i64>(call.clone(), retracting),
        }),
        _ => create_running_accumulator(call.clone(), retracting),
    }
}

/// Whether the aggregate's state is a list or a multiset of its input values.
fn stores_input_values(call: &AggregateCall, retracting: bool) -> bool {
    match call.function {
        F::ArrayAgg | F::FirstValue | F::LastValue => true,
        F::Min | F::Max | F::BitmapBuild | F::BitmapOr | F::BitmapAnd | F::BitmapXor if retracting => true,
        _ => keeps_distinct_values(call),
    }
}

/// Creates an accumulator that stores its input values, each as a `V`.
fn create_value_storing_accumulator<V: AccumulatorValue>(
    call: AggregateCall,
    retracting: bool,
) -> Box<dyn Accumulator> {
    match call.function {
        F::Count => box_accumulator(DistinctCountAccumulator::<V>(PhantomData)),
        F::ArrayAgg => box_accumulator(ArrayAggAccumulator::<V> { call, value: PhantomData }),
        F::FirstValue | F::LastValue => {
            box_accumulator(FirstLastAccumulator::<V> { call, retracting, value: PhantomData })
        }
        _ => box_accumulator(MultisetAccumulator::<V> { call, value: PhantomData }),
    }
}

/// Creates an accumulator that folds each value into a running result.
fn create_running_accumulator(call: AggregateCall, retracting: bool) -> Result<Box<dyn Accumulator>> {
    let is_bytes = matches!(call.arg_ty, DataType::String | DataType::Bytes);
    let is_decimal = matches!(call.arg_ty, DataType::Decimal { .. });
    let is_float = matches!(call.arg_ty, DataType::Float32 | DataType::Float64);

    Ok(match call.function {
        F::Count => box_accumulator(CountAccumulator),

        F::Sum | F::Avg if is_decimal => box_accumulator(SumAvgAccumulator::<i128>::new(call)),
        F::Sum | F::Avg if is_float && retracting => box_accumulator(RetractableAccumulator::<SINGLE_SUM> { call }),
        F::Sum | F::Avg if is_float => box_accumulator(SumAvgAccumulator::<f64>::new(call)),
        F::Sum | F::Avg => box_accumulator(SumAvgAccumulator::<i64>::new(call)),

        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp if retracting => {
            box_accumulator(RetractableAccumulator::<VARIANCE_SUMS> { call })
        }
        F::StddevPop | F::StddevSamp | F::VarPop | F::VarSamp => box_accumulator(VarianceAccumulator { call }),

        F::Min if is_bytes => box_accumulator(BytesMinMaxAccumulator::<MIN> { call }),
        F::Max if is_bytes => box_accumulator(BytesMinMaxAccumulator::<MAX> { call }),
        F::Min if is_decimal => box_accumulator(MinMaxAccumulator::<i128, MIN> { call, value: PhantomData }),
        F::Max if is_decimal => box_accumulator(MinMaxAccumulator::<i128, MAX> { call, value: PhantomData }),
        F::Min => box_accumulator(MinMaxAccumulator::<i64, MIN> { call, value: PhantomData }),
        F::Max => box_accumulator(MinMaxAccumulator::<i64, MAX> { call, value: PhantomData }),

        F::BitmapBuild => box_accumulator(BitmapBuildAccumulator),
        F::BitmapOr => box_accumulator(BitmapCombineAccumulator::<OR>),
        F::BitmapAnd => box_accumulator(BitmapCombineAccumulator::<AND>),
        F::BitmapXor => box_accumulator(BitmapCombineAccumulator::<XOR>),

        F::FirstValue
        | F::LastValue
        | F::ArrayAgg
        | F::Collect
        | F::Own
        | F::MlCounts
        | F::MaxBy
        | F::MinBy
        | F::Corr
        | F::RegrSlope => {
            return Err(Error::new(ErrorCode::Internal, "an aggregate has no accumulator"));
        }
    })
}
