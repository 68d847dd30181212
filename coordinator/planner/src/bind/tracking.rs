//! Calls of `TRACK` and `CROSSINGS`.

use super::columns::{find, place, time_attribute};
use super::readings::{columns, node, time_column, type_of};
use super::settings::{check_settings, setting};
use crate::logical::nodes::{TableOperator, TimeAttribute};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::diagnose::from_datafusion;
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
    fn function(&self) -> &'static str {
        "TRACK"
    }

    fn added(&self) -> &[Field] {
        &self.added
    }

    fn make(&self, args: Vec<usize>, _: Option<u64>) -> OperatorKind {
        OperatorKind::Track(Track { time: args[0], objects: args[1], keys: args[2..].into(), settings: self.settings })
    }
}

/// `CROSSINGS` as an operator. Its arguments are the time, the position, the keys and the line.
#[derive(Debug)]
struct CrossingsTableFunction {
    margin: f64,
    keep_ms: u64,
    direction: Field,
}

impl TableOperator for CrossingsTableFunction {
    fn function(&self) -> &'static str {
        "CROSSINGS"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        matches!(arg, 1 | 2).then_some(&DataType::Float64)
    }

    fn added(&self) -> &[Field] {
        std::slice::from_ref(&self.direction)
    }

    fn make(&self, args: Vec<usize>, _: Option<u64>) -> OperatorKind {
        let CrossingsTableFunction { margin, keep_ms, .. } = *self;
        OperatorKind::Crossings(Crossings {
            time: args[0],
            x: args[1],
            y: args[2],
            keys: args[3..].into(),
            margin,
            keep_ms,
        })
    }
}

pub fn track(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan> {
    let time = event_time(call, &input)?;
    let [objects] = typed_columns(call, &input, "OBJECTS", "one column of type DETECTIONS", DataType::is_detections)?;
    check_settings(call, &["min-score", "min-frames", "keep"])?;
    let share = |text: &str| text.parse().ok().filter(|share| (0.0..=1.0).contains(share));

    let settings = TrackerSettings {
        min_score: setting(call, "min-score", "a number from 0 to 1", share)?.unwrap_or(0.5),
        min_frames: setting(call, "min-frames", "an integer from 1 to 255", |text| {
            text.parse::<u8>().ok().filter(|it| *it > 0)
        })?
        .map_or(2, u32::from),
        keep_ms: keep_ms(call)?.unwrap_or(2_000),
    };

    let added = Track::added(&type_of(&input, &time));
    let args = [vec![time, objects], keys(call, &input)?].concat();
    node(call, input, TrackTableFunction { settings, added }, args)
}

pub fn crossings(call: &TableCall, input: LogicalPlan) -> Result<LogicalPlan> {
    let [x, y] = typed_columns(call, &input, "POSITION", "two numeric columns", DataType::is_numeric)?;
    let mut args = [vec![event_time(call, &input)?, x, y], keys(call, &input)?].concat();
    check_settings(call, &["margin", "keep"])?;
    let margin = setting(call, "margin", "a number of 0 or more", |text| {
        text.parse().ok().filter(|it| (0.0..f64::INFINITY).contains(it))
    })?;
    let direction = Field::new("direction", DataType::Int32, true);
    let operator =
        CrossingsTableFunction { margin: margin.unwrap_or(0.03), keep_ms: keep_ms(call)?.unwrap_or(60_000), direction };
    let line = call.args.iter().find(|arg| arg.parameter == "LINE").expect("the parameter is required");
    let ArgumentValue::Text(text) = &line.value else {
        args.extend(typed_columns::<1>(call, &input, "LINE", "one STRING column", |ty| *ty == DataType::String)?);
        return node(call, input, operator, args);
    };

    CountingLine::parse(text).map_err(|what| PlannerError::new(format!("CROSSINGS: {what}"), line.span))?;
    let project = |plan: LogicalPlan, added: Option<Expr>| {
        let kept = plan.schema().columns().into_iter().filter(|column| column.name != LINE).map(Expr::Column);
        let projected = LogicalPlanBuilder::from(plan).project(kept.chain(added)).and_then(LogicalPlanBuilder::build);
        projected.map_err(|error| from_datafusion(error, call.span))
    };
    args.push(Column::new_unqualified(LINE));
    project(node(call, project(input, Some(lit(text.as_str()).alias(LINE)))?, operator, args)?, None)
}

fn event_time(call: &TableCall, input: &LogicalPlan) -> Result<Column> {
    let ident = time_column(call)?;
    let TimeAttribute::Event(time) = time_attribute(input, ident)? else {
        let message = format!("{}: `{}` is processing time, but event time is required", call.function, ident.value);
        return Err(PlannerError::new(message, place(ident)).hint("accepted: the column named in WATERMARK FOR"));
    };
    Ok(time)
}

fn keys(call: &TableCall, input: &LogicalPlan) -> Result<Vec<Column>> {
    call.partition_by.iter().map(|ident| find(input, ident)).collect()
}

/// The columns of a DESCRIPTOR, which must be `N` and have an accepted type.
fn typed_columns<const N: usize>(
    call: &TableCall,
    input: &LogicalPlan,
    parameter: &str,
    accepted: &str,
    accepts: impl Fn(&DataType) -> bool,
) -> Result<[Column; N]> {
    let wrong = |what: String, at| {
        PlannerError::new(format!("{}: {what}", call.function), at).hint(format!("accepted: {accepted}"))
    };
    let mut found = Vec::new();
    for ident in columns(call, parameter) {
        found.push(find(input, ident)?);
        let ty = type_of(input, &found[found.len() - 1]);
        if !accepts(&ty) {
            return Err(wrong(format!("`{}` is {ty}", ident.value), place(ident)));
        }
    }

    found.try_into().map_err(|found: Vec<Column>| {
        wrong(format!("{} has {} columns", parameter.to_lowercase(), found.len()), call.span)
    })
}

fn keep_ms(call: &TableCall) -> Result<Option<u64>> {
    setting(call, "keep", "a duration from '1 ms' to '1 d'", |text| {
        parse_duration_ms(text).filter(|ms| (1..=KEEP_MS_MAX).contains(ms))
    })
}
