//! The single DataFusion aggregate that represents all time-series aggregates in a logical plan.
//!
//! A time-series aggregate, such as a time-weighted average, depends on the time of each value. DataFusion never
//! evaluates one, so a placeholder carries the actual call through its planner and optimizer.

use arrow_schema::DataType as Arrow;
use datafusion_common::{DataFusionError, Result};
use datafusion_expr::expr::AggregateFunctionParams;
use datafusion_expr::function::AccumulatorArgs;
use datafusion_expr::{Accumulator, AggregateUDFImpl, Expr, Signature, Volatility};
use ef_proto::plan::TimeSeriesCall;

/// The name of the DataFusion aggregate that stands for all time-series aggregates. Its arguments are the value, the
/// time, and a [`TimeSeriesCall`] as a JSON string. It returns a DOUBLE, with milliseconds as the unit of time.
pub const TIME_SERIES_UDAF: &str = "ef_figure";

/// The DataFusion aggregate that stands for every time-series aggregate in a logical plan.
#[derive(Debug, PartialEq, Eq, Hash)]
pub struct TimeSeriesUdaf(Signature);

impl Default for TimeSeriesUdaf {
    fn default() -> TimeSeriesUdaf {
        TimeSeriesUdaf(Signature::any(3, Volatility::Immutable))
    }
}

impl AggregateUDFImpl for TimeSeriesUdaf {
    fn name(&self) -> &str {
        TIME_SERIES_UDAF
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, _args: &[Arrow]) -> Result<Arrow> {
        Ok(Arrow::Float64)
    }

    fn accumulator(&self, _args: AccumulatorArgs) -> Result<Box<dyn Accumulator>> {
        Err(DataFusionError::NotImplemented(format!(
            "{TIME_SERIES_UDAF} is evaluated by the worker, not by the planner"
        )))
    }
}

/// The time-series aggregate that a call represents, and the call's arguments.
pub fn as_time_series_call(call: &Expr) -> Option<(TimeSeriesCall, &AggregateFunctionParams)> {
    match call {
        Expr::Alias(alias) => as_time_series_call(&alias.expr),
        Expr::AggregateFunction(call) if call.func.name() == TIME_SERIES_UDAF => {
            const CALL_JSON_ARGUMENT: usize = 2;
            let text = call.params.args.get(CALL_JSON_ARGUMENT)?.as_literal()?.try_as_str()??;
            Some((serde_json::from_str(text).ok()?, &call.params))
        }
        _ => None,
    }
}
