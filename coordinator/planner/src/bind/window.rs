//! Plans calls of the windowing table functions.

use super::columns::{find, time_attribute};
use crate::logical::nodes::WindowTvf;
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::statement::table_functions::{ParameterKind, TableFunctionParameter};
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::Result;
use datafusion_expr::{Extension, LogicalPlan};
use ef_proto::plan::{CalendarWindows, WindowKind};
use std::sync::Arc;

/// Plans a call of a window function. `make` builds the window from its intervals, and `zone` is the session's time zone.
pub fn window(
    call: &TableCall,
    parameters: &[TableFunctionParameter],
    make: fn([i64; 3]) -> WindowKind,
    input: LogicalPlan,
    zone: Option<String>,
) -> Result<LogicalPlan, PlannerError> {
    let name = &call.function;
    let mut column = None;
    let mut lengths = Vec::new();
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Descriptor(columns) => column = Some((columns, arg.span)),
            ArgumentValue::Number(millis) => lengths.push((*millis, arg.span)),
            ArgumentValue::Months(_) | ArgumentValue::Model(_) | ArgumentValue::Words(_) | ArgumentValue::Text(_) => {}
        }
    }

    let Some([ident]) = column.map(|(columns, _)| columns.as_slice()) else {
        let at = column.map_or(call.span, |(_, at)| at);
        return Err(PlannerError::new(format!("{name} takes one time column"), at).hint("accepted: DESCRIPTOR(ts)"));
    };

    let time = time_attribute(&input, ident)?;
    let window = if call.args.iter().any(|arg| matches!(arg.value, ArgumentValue::Months(_))) {
        calendar(call)?
    } else {
        fixed(name, parameters, make, &lengths)?
    };

    // Windows follow UTC, unless the session has another time zone.
    let zone = zone.or(Some("UTC".into()));
    let partition_by = call.partition_by.iter().map(|ident| find(&input, ident)).collect::<Result<Vec<_>, _>>()?;
    let node = WindowTvf::try_new(input, window, time, partition_by, call.span, zone)
        .map_err(|error| from_datafusion(error, call.span))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Builds windows whose intervals, `lengths`, are all in milliseconds.
fn fixed(
    name: &str,
    parameters: &[TableFunctionParameter],
    make: fn([i64; 3]) -> WindowKind,
    lengths: &[(i64, SqlSpan)],
) -> Result<WindowKind, PlannerError> {
    // Window sizes, slides, steps and gaps must be positive; only offsets may be zero or negative.
    let intervals = parameters.iter().filter(|(_, kind)| matches!(kind, ParameterKind::Number(_)));
    let mandatory: Vec<&str> = intervals.map(|(name, _)| *name).collect();
    if let Some((_, at)) = lengths.iter().take(mandatory.len()).find(|(millis, _)| *millis <= 0) {
        return Err(PlannerError::new(
            format!("{name} with a length of zero or less is not possible: its intervals must be positive"),
            *at,
        )
        .hint("accepted: an INTERVAL of at least one millisecond"));
    }

    if let ([part, _], [(length, _), (size, at), ..]) = (mandatory.as_slice(), lengths)
        && size % length != 0
    {
        let what = part.to_lowercase();
        return Err(PlannerError::new(format!("{name}: the size is not a multiple of the {what}"), *at)
            .hint(format!("accepted: {what} first, then a size that is a multiple of the {what}")));
    }

    let length = |at: usize| lengths.get(at).map_or(0, |(millis, _)| *millis);
    Ok(make([length(0), length(1), length(2)]))
}

/// Builds windows that have an interval in months.
fn calendar(call: &TableCall) -> Result<WindowKind, PlannerError> {
    let length = |names: &[&str]| {
        call.args.iter().find(|arg| names.contains(&arg.parameter)).map(|arg| match arg.value {
            ArgumentValue::Months(months) => (months, 0),
            ArgumentValue::Number(millis) => (0, millis),
            _ => (0, 0),
        })
    };

    let size = length(&["SIZE"]).unwrap_or_default();
    let (step_months, step_ms) = length(&["SLIDE", "STEP"]).unwrap_or(size);
    let (offset_months, offset_ms) = length(&["OFFSET"]).unwrap_or_default();
    let cumulates = call.function == "CUMULATE";
    let windows = CalendarWindows { size_months: size.0, step_months, step_ms, offset_months, offset_ms, cumulates };
    windows.check().map(|()| WindowKind::Calendar(windows)).map_err(|message| {
        let hint =
            "accepted: a size in months or years with a slide or step in months; for CUMULATE also a step of a day";
        PlannerError::new(message, call.span).hint(hint)
    })
}
