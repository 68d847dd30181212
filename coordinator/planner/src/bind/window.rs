//! Plans calls of the windowing table functions TUMBLE, HOP, CUMULATE and SESSION, and checks their intervals.

use super::columns::{find_column, find_time_attribute};
use crate::logical::nodes::WindowTvf;
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::statement::table_functions::{ParameterKind, TableFunctionParameter};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_common::Result;
use datafusion_expr::{Extension, LogicalPlan};
use ef_proto::plan::{CalendarWindows, WindowKind};
use std::sync::Arc;

/// Plans a call of a window function. `build_window` builds the window from its intervals, and `zone` is the session's
/// time zone.
pub fn plan_window_call(
    call: &TableCall,
    parameters: &[TableFunctionParameter],
    build_window: fn([i64; 3]) -> WindowKind,
    input: LogicalPlan,
    zone: Option<String>,
) -> Result<LogicalPlan, PlannerError> {
    let name = &call.function;
    let mut column = None;
    let mut intervals_ms = Vec::new();
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Descriptor(columns) => column = Some((columns, arg.span)),
            ArgumentValue::Number(millis) => intervals_ms.push((*millis, arg.span)),
            ArgumentValue::Months(_)
            | ArgumentValue::Model(_)
            | ArgumentValue::StringMap(_)
            | ArgumentValue::Text(_) => {}
        }
    }

    let Some([ident]) = column.map(|(columns, _)| columns.as_slice()) else {
        let span = column.map_or(call.span, |(_, span)| span);
        return Err(PlannerError::new(format!("{name} takes one time column"), span).hint("accepted: DESCRIPTOR(ts)"));
    };

    let time = find_time_attribute(&input, ident)?;
    let window = if call.args.iter().any(|arg| matches!(arg.value, ArgumentValue::Months(_))) {
        build_calendar_window(call)?
    } else {
        build_fixed_length_window(name, parameters, build_window, &intervals_ms)?
    };

    // Windows follow UTC, unless the session has another time zone.
    let zone = zone.or(Some("UTC".into()));
    let partition_by =
        call.partition_by.iter().map(|ident| find_column(&input, ident)).collect::<Result<Vec<_>, _>>()?;
    let node = WindowTvf::try_new(input, window, time, partition_by, call.span, zone)
        .map_err(|error| convert_datafusion_error(error, call.span))?;
    Ok(LogicalPlan::Extension(Extension { node: Arc::new(node) }))
}

/// Builds windows whose intervals are all in milliseconds, rather than months.
fn build_fixed_length_window(
    name: &str,
    parameters: &[TableFunctionParameter],
    build_window: fn([i64; 3]) -> WindowKind,
    intervals_ms: &[(i64, SqlSpan)],
) -> Result<WindowKind, PlannerError> {
    // Window sizes, slides, steps and gaps must be positive; only offsets may be zero or negative.
    let intervals = parameters.iter().filter(|(_, kind)| matches!(kind, ParameterKind::Number(_)));
    let mandatory: Vec<&str> = intervals.map(|(name, _)| *name).collect();
    if let Some((_, span)) = intervals_ms.iter().take(mandatory.len()).find(|(millis, _)| *millis <= 0) {
        let message = format!("{name} with a length of zero or less is not possible: its intervals must be positive");
        return Err(PlannerError::new(message, *span).hint("accepted: an INTERVAL of at least one millisecond"));
    }

    // Only HOP and CUMULATE have two mandatory intervals: the slide or step, then the size.
    if let ([step_parameter, _], [(step, _), (size, span), ..]) = (mandatory.as_slice(), intervals_ms)
        && size % step != 0
    {
        let step_name = step_parameter.to_lowercase();
        return Err(PlannerError::new(format!("{name}: the size is not a multiple of the {step_name}"), *span)
            .hint(format!("accepted: {step_name} first, then a size that is a multiple of the {step_name}")));
    }

    // The intervals are passed in the order of the parameters. An omitted offset is 0.
    Ok(build_window(std::array::from_fn(|index| intervals_ms.get(index).map_or(0, |(millis, _)| *millis))))
}

/// Builds windows that have an interval in months.
fn build_calendar_window(call: &TableCall) -> Result<WindowKind, PlannerError> {
    let size = find_interval_argument(call, &["SIZE"]).unwrap_or_default();
    let step = find_interval_argument(call, &["SLIDE", "STEP"]).unwrap_or(size);
    let offset = find_interval_argument(call, &["OFFSET"]).unwrap_or_default();
    let windows = CalendarWindows {
        size_months: size.months,
        step_months: step.months,
        step_ms: step.millis,
        offset_months: offset.months,
        offset_ms: offset.millis,
        cumulates: call.function == "CUMULATE",
    };

    let hint = "accepted: a size in months or years with a slide or step in months; for CUMULATE also a step of a day";
    windows.check().map_err(|message| PlannerError::new(message, call.span).hint(hint))?;
    Ok(WindowKind::Calendar(windows))
}

#[derive(Clone, Copy, Default)]
struct IntervalArgument {
    months: i64,
    millis: i64,
}

fn find_interval_argument(call: &TableCall, parameter_names: &[&str]) -> Option<IntervalArgument> {
    let arg = call.args.iter().find(|arg| parameter_names.contains(&arg.parameter))?;
    Some(match arg.value {
        ArgumentValue::Months(months) => IntervalArgument { months, millis: 0 },
        ArgumentValue::Number(millis) => IntervalArgument { months: 0, millis },
        _ => IntervalArgument::default(),
    })
}
