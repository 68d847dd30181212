//! Operators: synchronous, single-threaded, without channels or I/O. Each has its own file; `build` creates one from its plan.
//!
//! The task calls an operator with batches, watermarks and the clock, and the operator emits rows through [`Emit`]. The
//! task forwards watermarks itself, after the operator has emitted the rows that they trigger.

use crate::error::{ErrorCode, Error, Result};
use ef_proto::features::Feature;
use ef_proto::plan::{OperatorKind, WindowKind};
use ef_proto::schema::{DataType, Schema};
use std::ops::Range;

pub mod accumulate;
mod batches;
pub mod bins;
mod borders;
pub mod calc;
mod change;
mod contract;
mod figures;
pub mod first_row;
pub mod group_aggregate;
mod group_set;
pub mod guard;
mod inherited;
pub mod interval_join;
pub mod join;
mod keyed;
mod late_search;
pub mod learn;
pub mod lookup_join;
#[cfg(test)]
mod map_store;
pub mod over;
pub mod pattern;
pub mod predict;
mod resample;
mod row_format;
pub mod score;
pub mod session;
mod set_event_time;
pub mod shared_join;
mod state;
mod store_keys;
mod tallies;
pub mod temporal_join;
#[cfg(test)]
pub mod testing;
pub mod top_n;
pub mod unnest;
pub mod window_aggregate;
pub mod window_assign;
pub mod window_join;
pub mod window_top_n;

pub use contract::{Emit, Operator, Publishes, Scope, Untimely};
pub use inherited::Inherited;

use calc::Calc;
use change::Change;
use figures::Figures;
use first_row::FirstRow;
use group_aggregate::GroupAggregate;
use interval_join::IntervalJoin;
use join::Join;
use learn::Learn;
use over::{ByValue, Over};
use pattern::Match;
use predict::Predict;
use resample::Resample;
use session::SessionAggregate;
use set_event_time::SetEventTime;
use shared_join::SharedJoin;
use temporal_join::TemporalJoin;
use top_n::TopN;
use unnest::Unnest;
use window_aggregate::WindowAggregate;
use window_assign::WindowAssign;
use window_join::WindowJoin;
use window_top_n::WindowTopN;

/// Creates one subtask of an operator. `inputs` are the schemas of its inputs in order; `output` is the schema of its
/// main output.
pub fn build(
    kind: &OperatorKind,
    inputs: &[Schema],
    output: &Schema,
    max_parallelism: u16,
    key_groups: Range<u16>,
) -> Result<Box<dyn Operator>> {
    let input = |i: usize| inputs.get(i).ok_or_else(|| Error::new(ErrorCode::Internal, format!("input {i} is missing")));
    Ok(match kind {
        OperatorKind::Join(_) | OperatorKind::WindowJoin(_) | OperatorKind::TemporalJoin(_)
            if !Feature::Joins.is_built() =>
        {
            return Err(Feature::Joins.missing());
        }
        OperatorKind::Over(_) | OperatorKind::TopN(_) if !Feature::Ranks.is_built() => {
            return Err(Feature::Ranks.missing());
        }
        OperatorKind::Match(_) if !Feature::Patterns.is_built() => return Err(Feature::Patterns.missing()),
        OperatorKind::Predict(_) if !Feature::Trees.is_built() => return Err(Feature::Trees.missing()),
        OperatorKind::Learn(_) | OperatorKind::Change(_) if !Feature::Learning.is_built() => {
            return Err(Feature::Learning.missing());
        }
        OperatorKind::Figures(_) | OperatorKind::Resample(_) if !Feature::Readings.is_built() => {
            return Err(Feature::Readings.missing());
        }
        OperatorKind::Figures(spec) => Box::new(Figures::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Resample(spec) => Box::new(Resample::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::SetEventTime(spec) => Box::new(SetEventTime(spec.delay_ms.unsigned_abs())),
        OperatorKind::Calc(spec) => Box::new(Calc::new(spec, input(0)?, output)?),
        OperatorKind::WindowAssign(spec) => Box::new(WindowAssign::new(spec, input(0)?, output)?),
        OperatorKind::WindowAggregate(spec) if matches!(spec.window, WindowKind::Session { .. }) => {
            Box::new(SessionAggregate::new(spec, input(0)?, output, max_parallelism, key_groups)?)
        }
        OperatorKind::WindowAggregate(spec) => {
            Box::new(WindowAggregate::new(spec, input(0)?, output, max_parallelism, key_groups)?)
        }
        OperatorKind::GroupAggregate(spec) => Box::new(GroupAggregate::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Over(spec) => Box::new(Over::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Match(spec) => Box::new(Match::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::TemporalJoin(spec) if let Some(key) = &spec.shared => {
            Box::new(SharedJoin::new(spec, key, input(0)?, input(1)?, output, key_groups.start == 0)?)
        }
        OperatorKind::TemporalJoin(spec) => {
            Box::new(TemporalJoin::new(spec, input(0)?, input(1)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec) if !spec.calls.is_empty() => {
            Box::new(ByValue::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec) if spec.window_end.is_some() => {
            Box::new(WindowTopN::new(spec, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec)
            if spec.inserts
                && let Some(time) = spec.time =>
        {
            Box::new(FirstRow::new(spec, time, input(0)?, output, max_parallelism)?)
        }
        OperatorKind::TopN(spec) => Box::new(TopN::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Join(spec) if let Some(interval) = spec.interval => {
            Box::new(IntervalJoin::new(spec, interval, (input(0)?, input(1)?), output, max_parallelism)?)
        }
        OperatorKind::Join(spec) => Box::new(Join::new(spec, input(0)?, input(1)?, output, max_parallelism)?),
        OperatorKind::WindowJoin(spec) => {
            Box::new(WindowJoin::new(spec, input(0)?, input(1)?, max_parallelism, key_groups)?)
        }
        OperatorKind::Unnest(spec) => Box::new(Unnest::new(spec, input(0)?, output)?),
        OperatorKind::Predict(spec) => Box::new(Predict::new(spec, input(0)?, output)?),
        OperatorKind::Learn(spec) => Box::new(Learn::new(spec, None, (input(0)?, output), max_parallelism)?),
        OperatorKind::Change(spec) => Box::new(Change::new(spec, input(0)?, output, max_parallelism)?),
        OperatorKind::Score(_) | OperatorKind::Bins(_) | OperatorKind::Guard(_) => {
            return Err(Error::new(ErrorCode::Internal, "an operator that uses the registry is built with its versions"));
        }
        // Created by `LookupJoin::new`, which also gets the lookup.
        OperatorKind::LookupJoin(_) => {
            return Err(Error::new(ErrorCode::Internal, "a lookup join is built with its connector"));
        }
        OperatorKind::Source(_) | OperatorKind::Sink(_) => {
            return Err(Error::new(ErrorCode::Internal, "sources and sinks are connectors"));
        }
    })
}

/// The types of an aggregate's key columns.
fn key_types(keys: &[usize], input: &Schema) -> Result<Vec<DataType>> {
    let missing = || Error::new(ErrorCode::Internal, "a key column of an aggregate is missing");
    keys.iter().map(|key| input.fields.get(*key).map(|field| field.ty.clone()).ok_or_else(missing)).collect()
}
