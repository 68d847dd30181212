//! Plans two table functions for sensor readings.
//!
//! `RESAMPLE` turns irregular rows into one row per key and time step. It repeats the key's newest row, or interpolates
//! the `linear` columns, and appends that row's `age`. Values older than `max_age` become NULL, and a key without rows
//! is dropped after `forget_after`. `SET_EVENT_TIME` makes another timestamp column the event time.
//!
//! The operators' column positions are 0 or empty until `build_operator` fills them in, after optimization.

use super::columns::{find_column, find_time_attribute, ident_span};
use super::table_operator::{build_operator_node, column_type, descriptor_columns, time_column_argument};
use crate::logical::nodes::{TableOperator, TimeAttribute};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::error::PlannerError;
use datafusion_common::Column;
use datafusion_expr::LogicalPlan;
use ef_proto::plan::{OperatorKind, Resample, SILENT_STEPS_MAX, SetEventTime};
use ef_proto::schema::{DataType, Field};
use std::ops::RangeFrom;

/// The position of the time column among the arguments of both functions.
const TIME_ARGUMENT: usize = 0;

/// The `RESAMPLE` table function as an operator. Its arguments are the time column, the keys, and the linearly
/// interpolated columns.
#[derive(Debug)]
struct ResampleTableFunction {
    resample: Resample,
    key_count: usize,
    age: Field,
}

impl TableOperator for ResampleTableFunction {
    fn function_name(&self) -> &'static str {
        "RESAMPLE"
    }

    fn event_time_argument(&self) -> Option<usize> {
        Some(TIME_ARGUMENT)
    }

    fn may_set_column_to_null(&self, arg: Option<usize>) -> bool {
        // Only the time and the keys keep their values beyond `max_age`.
        let is_time_or_key = arg.is_some_and(|arg| arg <= TIME_ARGUMENT + self.key_count);
        !is_time_or_key
    }

    fn added_columns(&self) -> &[Field] {
        std::slice::from_ref(&self.age)
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        let (keys, linear) = args[TIME_ARGUMENT + 1..].split_at(self.key_count);
        OperatorKind::Resample(Resample {
            time: args[TIME_ARGUMENT],
            keys: keys.into(),
            linear: linear.into(),
            ..self.resample.clone()
        })
    }
}

impl TableOperator for SetEventTime {
    fn function_name(&self) -> &'static str {
        "SET_EVENT_TIME"
    }

    fn event_time_argument(&self) -> Option<usize> {
        Some(TIME_ARGUMENT)
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::SetEventTime(SetEventTime { column: args[TIME_ARGUMENT], delay_ms: self.delay_ms })
    }
}

/// Plans a call of `RESAMPLE`. `zone` is the session's time zone.
pub fn plan_resample(call: &TableCall, input: LogicalPlan, zone: Option<String>) -> Result<LogicalPlan, PlannerError> {
    let ident = time_column_argument(call)?;
    let TimeAttribute::Event(time) = find_time_attribute(&input, ident)? else {
        let message = format!("RESAMPLE: `{}` is processing time, but event time is required", ident.value);
        return Err(PlannerError::new(message, ident_span(ident)).hint("accepted: the column named in WATERMARK FOR"));
    };

    let zone = if matches!(column_type(&input, &time), DataType::TimestampLtz(_)) { zone } else { None };
    let args = bind_resample_columns(call, &input, time)?;
    let resample = read_resample_intervals(call, zone)?;
    let age = Field::new("age", DataType::Float64, false);
    build_operator_node(call, input, ResampleTableFunction { resample, key_count: call.partition_by.len(), age }, args)
}

/// The operator's argument columns: the time, the keys, then the interpolated columns.
fn bind_resample_columns(call: &TableCall, input: &LogicalPlan, time: Column) -> Result<Vec<Column>, PlannerError> {
    let mut args = vec![time];
    let linear = descriptor_columns(call, "LINEAR");
    for (index, ident) in call.partition_by.iter().chain(linear).enumerate() {
        let column_error =
            |problem: String| PlannerError::new(format!("RESAMPLE: `{}` {problem}", ident.value), ident_span(ident));
        let column = find_column(input, ident)?;
        if args.contains(&column) {
            return Err(column_error("is named twice".into()));
        }

        let ty = column_type(input, &column);
        let is_interpolated = index >= call.partition_by.len();
        if is_interpolated && ty != DataType::Float64 {
            return Err(column_error(format!("is {ty}"))
                .hint("accepted for the `linear` argument: DOUBLE columns; cast the column in a view"));
        }
        args.push(column);
    }

    Ok(args)
}

fn read_resample_intervals(call: &TableCall, zone: Option<String>) -> Result<Resample, PlannerError> {
    let step_ms = interval_argument_ms(call, "STEP", 1..)?.unwrap_or(1);
    let max_age_ms = interval_argument_ms(call, "MAX_AGE", 0..)?;
    let interpolates = !descriptor_columns(call, "LINEAR").is_empty();
    if interpolates && max_age_ms.is_none() {
        let hint =
            "accepted: max_age => INTERVAL '5' MINUTE; this is how long an interpolated point waits for the next row";
        return Err(PlannerError::new("RESAMPLE: linear without max_age is not supported", call.span).hint(hint));
    }

    // By default, a key without new rows is repeated for `SILENT_STEPS_MAX` steps, but at least for `max_age`.
    let default_forget_ms = step_ms.saturating_mul(SILENT_STEPS_MAX).max(max_age_ms.unwrap_or(0));
    let min_forget_ms = max_age_ms.unwrap_or(1);
    let forget_ms = interval_argument_ms(call, "FORGET_AFTER", min_forget_ms..)?.unwrap_or(default_forget_ms);
    Ok(Resample { keys: vec![], time: 0, step_ms, zone, max_age_ms, forget_ms, linear: vec![] })
}

pub fn plan_set_event_time(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let ident = time_column_argument(call)?;
    let time = find_column(&input, ident)?;
    let ty = column_type(&input, &time);
    if !ty.is_timestamp() {
        let message = format!("SET_EVENT_TIME: `{}` is {ty}, not a timestamp", ident.value);
        return Err(PlannerError::new(message, ident_span(ident)).hint("accepted: TIMESTAMP or TIMESTAMP_LTZ"));
    }
    build_operator_node(
        call,
        input,
        SetEventTime { column: 0, delay_ms: interval_argument_ms(call, "DELAY", 0..)?.unwrap_or(0) },
        vec![time],
    )
}

/// The value of an INTERVAL parameter in milliseconds, if it is given. Fails if it is outside `accepted_ms`.
fn interval_argument_ms(
    call: &TableCall,
    parameter: &str,
    accepted_ms: RangeFrom<i64>,
) -> Result<Option<i64>, PlannerError> {
    let min_ms = accepted_ms.start;
    let Some(arg) = call.args.iter().find(|arg| arg.parameter == parameter) else { return Ok(None) };
    match arg.value {
        ArgumentValue::Number(millis) if millis >= min_ms => Ok(Some(millis)),
        _ => Err(PlannerError::new(
            format!("{}: {} is too short an interval", call.function, parameter.to_lowercase()),
            arg.span,
        )
        .hint(format!("accepted: an INTERVAL of at least {min_ms} ms"))),
    }
}
