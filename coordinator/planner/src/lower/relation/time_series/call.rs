//! Lowers the arguments of one time-series aggregate, such as `TIME_IN_STATE(condition, ts)`.

use crate::lower::relation::aggregate_call::lower_filter_clause;
use crate::lower::relation::expr::{self, cast_to};
use crate::lower::relation::rel::PendingRelation;
use crate::text::diagnose::first_column_span;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::DFSchema;
use datafusion_expr::expr::AggregateFunctionParams;
use ef_proto::expr::Expr;
use ef_proto::plan::{TimeSeriesCall, TimeSeriesFunction};
use ef_proto::schema::DataType;

/// A call of a time-series aggregate function, with its value and time translated to expressions over the upstream
/// operator's columns.
pub struct LoweredTimeSeriesCall {
    /// The function (`measure`) and its constant arguments.
    pub spec: TimeSeriesCall,
    pub value: Expr,
    pub time: Expr,
    pub span: SqlSpan,
}

pub fn lower_time_series_call(
    spec: TimeSeriesCall,
    params: &AggregateFunctionParams,
    relation: &PendingRelation,
    schema: &DFSchema,
) -> Result<LoweredTimeSeriesCall, PlannerError> {
    let value_arg = &params.args[0];
    let time_arg = &params.args[1];
    let name = spec.measure.sql();
    let span = first_column_span(time_arg);
    let value = relation.inline_projection(expr::lower_expr(value_arg, schema)?);
    let (has_accepted_type, accepted) = match spec.measure {
        TimeSeriesFunction::InState => (value.ty == DataType::Boolean, "a condition"),
        TimeSeriesFunction::Changes => {
            (!value.ty.is_nested() && value.ty != DataType::Null, "a number, string, boolean, date or time")
        }
        _ => (value.ty.is_numeric(), "a number"),
    };

    if !has_accepted_type {
        return Err(PlannerError::new(
            format!("{name} takes {accepted}, found ({})", value.ty),
            first_column_span(value_arg),
        ));
    }

    // Values are accumulated as DOUBLE, and a condition as 0 or 1. Counting changes only compares values, in any type.
    let mut value = match spec.measure {
        TimeSeriesFunction::Changes => value,
        TimeSeriesFunction::InState => cast_to(value.cast(DataType::Int32), &DataType::Float64),
        _ => cast_to(value, &DataType::Float64),
    };
    // FILTER turns the values of the other rows into NULL.
    if let Some(filter) = params.filter.as_deref() {
        value = Expr::case(vec![(lower_filter_clause(filter, relation, schema)?, value.clone())], None, value.ty);
    }
    Ok(LoweredTimeSeriesCall {
        spec,
        value,
        time: relation.inline_projection(expr::lower_expr(time_arg, schema)?),
        span,
    })
}
