//! Calls of `RESAMPLE` and `SET_EVENT_TIME`.

use super::columns::{find, place, time_attribute};
use crate::logical::nodes::{OperatorNode, TableOperator, TimeAttribute};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::from_datafusion;
use crate::text::error::PlannerError;
use datafusion_common::Column;
use datafusion_expr::{Extension, LogicalPlan};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::plan::{OperatorKind, Resample, SILENT_STEPS_MAX, SetEventTime};
use ef_proto::schema::{DataType, Field};
use std::sync::Arc;

/// The `RESAMPLE` table function as an operator. Its arguments are the time column, the keys, and the linearly
/// interpolated columns.
#[derive(Debug)]
struct ResampleTableFunction {
    resample: Resample,
    keys: usize,
    age: Field,
}

impl TableOperator for ResampleTableFunction {
    fn function(&self) -> &'static str {
        "RESAMPLE"
    }

    fn time_arg(&self) -> Option<usize> {
        Some(0)
    }

    fn may_null(&self, arg: Option<usize>) -> bool {
        arg.is_none_or(|arg| arg > self.keys)
    }

    fn added(&self) -> &[Field] {
        std::slice::from_ref(&self.age)
    }

    fn make(&self, args: Vec<usize>, _: Option<u64>) -> OperatorKind {
        let (keys, linear) = args[1..].split_at(self.keys);
        OperatorKind::Resample(Resample {
            time: args[0],
            keys: keys.into(),
            linear: linear.into(),
            ..self.resample.clone()
        })
    }
}

impl TableOperator for SetEventTime {
    fn function(&self) -> &'static str {
        "SET_EVENT_TIME"
    }

    fn time_arg(&self) -> Option<usize> {
        Some(0)
    }

    fn make(&self, args: Vec<usize>, _: Option<u64>) -> OperatorKind {
        OperatorKind::SetEventTime(SetEventTime { column: args[0], delay_ms: self.delay_ms })
    }
}

/// Plans a call of `RESAMPLE`. `zone` is the session's time zone.
pub fn resample(call: &TableCall, input: LogicalPlan, zone: Option<String>) -> Result<LogicalPlan, PlannerError> {
    let ident = time_column(call)?;
    let TimeAttribute::Event(time) = time_attribute(&input, ident)? else {
        let message = format!("RESAMPLE: `{}` is processing time, but event time is required", ident.value);
        return Err(PlannerError::new(message, place(ident)).hint("accepted: the column named in WATERMARK FOR"));
    };

    let zone = zone.filter(|_| matches!(type_of(&input, &time), DataType::TimestampLtz(_)));
    let mut args = vec![time];
    let linear = columns(call, "LINEAR");
    for (at, ident) in call.partition_by.iter().chain(linear).enumerate() {
        let refused = |what: String| PlannerError::new(format!("RESAMPLE: `{}` {what}", ident.value), place(ident));
        let column = find(&input, ident)?;
        match type_of(&input, &column) {
            _ if args.contains(&column) => return Err(refused("is named twice".into())),
            ty if at >= call.partition_by.len() && ty != DataType::Float64 => {
                return Err(refused(format!("is {ty}"))
                    .hint("accepted for the `linear` argument: DOUBLE columns; cast the column in a view"));
            }
            _ => args.push(column),
        }
    }

    let step_ms = length(call, "STEP", 1)?.unwrap_or(1);
    let max_age_ms = length(call, "MAX_AGE", 0)?;
    if !linear.is_empty() && max_age_ms.is_none() {
        let hint =
            "accepted: max_age => INTERVAL '5' MINUTE; this is how long an interpolated point waits for the next row";
        return Err(PlannerError::new("RESAMPLE: linear without max_age is not supported", call.span).hint(hint));
    }

    let usual_ms = step_ms.saturating_mul(SILENT_STEPS_MAX).max(max_age_ms.unwrap_or(0));
    let forget_ms = length(call, "FORGET_AFTER", max_age_ms.unwrap_or(1))?.unwrap_or(usual_ms);
    let resample = Resample { keys: vec![], time: 0, step_ms, zone, max_age_ms, forget_ms, linear: vec![] };
    let age = Field::new("age", DataType::Float64, false);
    node(call, input, ResampleTableFunction { resample, keys: call.partition_by.len(), age }, args)
}

pub fn set_event_time(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan, PlannerError> {
    let ident = time_column(call)?;
    let time = find(&input, ident)?;
    let ty = type_of(&input, &time);
    if !ty.is_timestamp() {
        let message = format!("SET_EVENT_TIME: `{}` is {ty}, not a timestamp", ident.value);
        return Err(PlannerError::new(message, place(ident)).hint("accepted: TIMESTAMP or TIMESTAMP_LTZ"));
    }
    node(call, input, SetEventTime { column: 0, delay_ms: length(call, "DELAY", 0)?.unwrap_or(0) }, vec![time])
}

pub(super) fn node(
    call: &TableCall,
    input: LogicalPlan,
    operator: impl TableOperator + 'static,
    args: Vec<Column>,
) -> Result<LogicalPlan, PlannerError> {
    let node = OperatorNode::try_new(input, Arc::new(operator), args, call.span);
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node.map_err(|error| from_datafusion(error, call.span))?) }))
}

pub(super) fn type_of(input: &LogicalPlan, column: &Column) -> DataType {
    let field = input.schema().maybe_index_of_column(column).map(|at| input.schema().field(at));
    field.and_then(|field| DataType::from_arrow(field.data_type())).unwrap_or(DataType::Null)
}

pub(super) fn columns<'a>(call: &'a TableCall, parameter: &str) -> &'a [Ident] {
    match call.args.iter().find(|arg| arg.parameter == parameter).map(|arg| &arg.value) {
        Some(ArgumentValue::Descriptor(columns)) => columns,
        _ => &[],
    }
}

pub(super) fn time_column(call: &TableCall) -> Result<&Ident, PlannerError> {
    let [ident] = columns(call, "TIMECOL") else {
        let message = format!("{} takes one time column", call.function);
        return Err(PlannerError::new(message, call.span).hint("accepted: DESCRIPTOR(ts)"));
    };
    Ok(ident)
}

/// The value of an INTERVAL parameter in milliseconds, if it is given.
fn length(call: &TableCall, parameter: &str, least_ms: i64) -> Result<Option<i64>, PlannerError> {
    let Some(arg) = call.args.iter().find(|arg| arg.parameter == parameter) else { return Ok(None) };
    match arg.value {
        ArgumentValue::Number(millis) if millis >= least_ms => Ok(Some(millis)),
        _ => Err(PlannerError::new(
            format!("{}: {} is too short an interval", call.function, parameter.to_lowercase()),
            arg.span,
        )
        .hint(format!("accepted: an INTERVAL of at least {least_ms} ms"))),
    }
}
