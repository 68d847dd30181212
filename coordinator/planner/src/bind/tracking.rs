//! Plans two table functions for video analytics.
//!
//! `TRACK` follows detected objects from frame to frame, and gives each a lasting id. `CROSSINGS` reports when an
//! object's position crosses a counting line, such as a doorway, and in which direction. For both, the setting `keep`
//! is how long an object stays in state after it was last seen.

use super::columns::{find_column, find_time_attribute, ident_span};
use super::settings::{read_setting, reject_unknown_settings};
use super::table_operator::{build_operator_node, column_type, descriptor_columns, time_column_argument};
use crate::logical::nodes::{TableOperator, TimeAttribute};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::PlannerError;
use datafusion_common::Column;
use datafusion_expr::{Expr, LogicalPlan, LogicalPlanBuilder, lit};
use ef_proto::connector::parse_duration_ms;
use ef_proto::plan::{CountingLine, Crossings, OperatorKind, Track, TrackerSettings};
use ef_proto::schema::{DataType, Field};

type Result<T> = std::result::Result<T, PlannerError>;

/// The column in which a literal line reaches the operator.
const LINE: &str = "__ef_line";

/// The longest `keep`, which bounds how long a key's state lasts.
const KEEP_MS_MAX: u64 = 86_400_000;

/// `TRACK` as an operator. Its arguments are the time, the objects and the keys.
#[derive(Debug)]
struct TrackTableFunction {
    settings: TrackerSettings,
    added: Vec<Field>,
}

impl TableOperator for TrackTableFunction {
    fn function_name(&self) -> &'static str {
        "TRACK"
    }

    fn added_columns(&self) -> &[Field] {
        &self.added
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Track(Track { time: args[0], objects: args[1], keys: args[2..].into(), settings: self.settings })
    }
}

/// `CROSSINGS` as an operator. Its arguments are the time, the position, the keys and the line.
#[derive(Debug)]
struct CrossingsTableFunction {
    /// Positions closer to the line than this are ignored, so that jitter does not count as a crossing.
    margin: f64,
    keep_ms: u64,
    direction: Field,
}

impl CrossingsTableFunction {
    const TIME_ARGUMENT: usize = 0;
    const X_ARGUMENT: usize = 1;
    const Y_ARGUMENT: usize = 2;
    const FIRST_KEY_ARGUMENT: usize = 3;
}

impl TableOperator for CrossingsTableFunction {
    fn function_name(&self) -> &'static str {
        "CROSSINGS"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        matches!(arg, Self::X_ARGUMENT | Self::Y_ARGUMENT).then_some(&DataType::Float64)
    }

    fn added_columns(&self) -> &[Field] {
        std::slice::from_ref(&self.direction)
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        let CrossingsTableFunction { margin, keep_ms, .. } = *self;
        OperatorKind::Crossings(Crossings {
            time: args[Self::TIME_ARGUMENT],
            x: args[Self::X_ARGUMENT],
            y: args[Self::Y_ARGUMENT],
            // The line column is the last of the keys.
            keys: args[Self::FIRST_KEY_ARGUMENT..].into(),
            margin,
            keep_ms,
        })
    }
}

pub fn plan_object_tracking_call(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan> {
    let time = find_event_time_column(call, &input)?;
    let [objects] = find_descriptor_columns_of_type(
        call,
        &input,
        "OBJECTS",
        "one column of type DETECTIONS",
        DataType::is_detections,
    )?;
    reject_unknown_settings(call, &["min-score", "min-frames", "keep"])?;

    let settings = TrackerSettings {
        min_score: read_setting(call, "min-score", "a number from 0 to 1", parse_fraction)?.unwrap_or(0.5),
        min_frames: read_setting(call, "min-frames", "an integer from 1 to 255", parse_frame_count)?.unwrap_or(2),
        keep_ms: read_keep_setting_ms(call)?.unwrap_or(2_000),
    };

    let added = Track::added(&column_type(&input, &time));
    let args = [vec![time, objects], find_partition_columns(call, &input)?].concat();
    build_operator_node(call, input, TrackTableFunction { settings, added }, args)
}

fn parse_fraction(text: &str) -> Option<f64> {
    text.parse().ok().filter(|fraction| (0.0..=1.0).contains(fraction))
}

fn parse_frame_count(text: &str) -> Option<u32> {
    text.parse::<u8>().ok().filter(|count| *count > 0).map(u32::from)
}

pub fn plan_line_crossings_call(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan> {
    let [x, y] =
        find_descriptor_columns_of_type(call, &input, "POSITION", "two numeric columns", DataType::is_numeric)?;
    let mut args = [vec![find_event_time_column(call, &input)?, x, y], find_partition_columns(call, &input)?].concat();

    reject_unknown_settings(call, &["margin", "keep"])?;
    let margin = read_setting(call, "margin", "a number of 0 or more", |text| {
        text.parse().ok().filter(|distance| (0.0..f64::INFINITY).contains(distance))
    })?;
    let direction = Field::new("direction", DataType::Int32, true);
    let operator = CrossingsTableFunction {
        margin: margin.unwrap_or(0.03),
        keep_ms: read_keep_setting_ms(call)?.unwrap_or(60_000),
        direction,
    };

    // The line is either a DESCRIPTOR of a column or a string literal.
    let line = call.args.iter().find(|arg| arg.parameter == "LINE").expect("the parameter is required");
    let ArgumentValue::Text(text) = &line.value else {
        args.extend(find_descriptor_columns_of_type::<1>(call, &input, "LINE", "one STRING column", |ty| {
            *ty == DataType::String
        })?);
        return build_operator_node(call, input, operator, args);
    };

    // The operator reads the line from a column, so a literal is validated and then passed in a temporary one.
    CountingLine::parse(text).map_err(|problem| PlannerError::new(format!("CROSSINGS: {problem}"), line.span))?;
    let mut input_columns = columns_except_line(&input);
    input_columns.push(lit(text.as_str()).alias(LINE));
    let input_with_line = project_columns(call, input, input_columns)?;
    args.push(Column::new_unqualified(LINE));
    let crossings = build_operator_node(call, input_with_line, operator, args)?;
    let output_columns = columns_except_line(&crossings);
    project_columns(call, crossings, output_columns)
}

fn columns_except_line(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().filter(|column| column.name != LINE).map(Expr::Column).collect()
}

fn project_columns(call: &TableCall, plan: LogicalPlan, columns: Vec<Expr>) -> Result<LogicalPlan> {
    LogicalPlanBuilder::from(plan)
        .project(columns)
        .and_then(LogicalPlanBuilder::build)
        .map_err(|error| convert_datafusion_error(error, call.span))
}

fn find_event_time_column(call: &TableCall, input: &LogicalPlan) -> Result<Column> {
    let ident = time_column_argument(call)?;
    let TimeAttribute::Event(time) = find_time_attribute(input, ident)? else {
        let message = format!("{}: `{}` is processing time, but event time is required", call.function, ident.value);
        return Err(PlannerError::new(message, ident_span(ident)).hint("accepted: the column named in WATERMARK FOR"));
    };
    Ok(time)
}

fn find_partition_columns(call: &TableCall, input: &LogicalPlan) -> Result<Vec<Column>> {
    call.partition_by.iter().map(|ident| find_column(input, ident)).collect()
}

/// The columns of a DESCRIPTOR, which must be `N` and have an accepted type.
fn find_descriptor_columns_of_type<const N: usize>(
    call: &TableCall,
    input: &LogicalPlan,
    parameter: &str,
    accepted: &str,
    accepts: impl Fn(&DataType) -> bool,
) -> Result<[Column; N]> {
    let argument_error = |problem: String, span| {
        PlannerError::new(format!("{}: {problem}", call.function), span).hint(format!("accepted: {accepted}"))
    };
    let mut resolved = Vec::new();
    for ident in descriptor_columns(call, parameter) {
        let column = find_column(input, ident)?;
        let ty = column_type(input, &column);
        if !accepts(&ty) {
            return Err(argument_error(format!("`{}` is {ty}", ident.value), ident_span(ident)));
        }
        resolved.push(column);
    }

    resolved.try_into().map_err(|resolved: Vec<Column>| {
        argument_error(format!("{} has {} columns", parameter.to_lowercase(), resolved.len()), call.span)
    })
}

fn read_keep_setting_ms(call: &TableCall) -> Result<Option<u64>> {
    read_setting(call, "keep", "a duration from '1 ms' to '1 d'", |text| {
        parse_duration_ms(text).filter(|ms| (1..=KEEP_MS_MAX).contains(ms))
    })
}
