//! Writes `SET 'table.local-time-zone'` into the expressions: each conversion between an instant (TIMESTAMP_LTZ) and a
//! local time gets the zone as an argument. Workers have no session.
//!
//! Operations between instants need no zone: comparisons, intervals of at most days, TIMESTAMPDIFF, formats.

use super::OperatorGraph;
use super::columns::text;
use crate::contract::edition::{PlannerEdition, since};
use crate::functions::date_patterns::needs_zoned_plan;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};

/// Applies the session time zone to all expressions of the job.
pub fn localize(graph: &mut OperatorGraph, zone: &str) -> Result<(), PlannerError> {
    for node in &mut graph.nodes {
        for expr in node.kind.about_mut().expressions() {
            in_zone(expr, zone).map_err(|message| PlannerError::new(message, SqlSpan::UNKNOWN))?;
        }
    }
    Ok(())
}

fn in_zone(expr: &mut Expr, zone: &str) -> Result<(), String> {
    for child in expr.children_mut() {
        in_zone(child, zone)?;
    }

    let to_wall = |instant: Expr| match instant.ty {
        DataType::TimestampLtz(unit) => {
            Expr::call(Builtin::ToWall.name(), vec![instant, text(zone)], DataType::Timestamp(unit))
        }
        _ => instant,
    };

    let ty = expr.ty.clone();
    match &mut expr.kind {
        ExprKind::Cast { input, safe } => {
            let from = input.ty.clone();
            let safe = *safe;
            let cast = |input: Expr, ty: &DataType| {
                if input.ty == *ty {
                    input
                } else {
                    Expr { kind: ExprKind::Cast { input: Box::new(input), safe }, ty: ty.clone() }
                }
            };

            match (&from, &ty) {
                (DataType::TimestampLtz(_), DataType::TimestampLtz(_)) | (DataType::Null, _) => {}
                (DataType::TimestampLtz(_), _) => *expr = cast(to_wall(taken(input)), &ty),
                (DataType::Timestamp(_) | DataType::Date, DataType::TimestampLtz(unit)) => {
                    let wall = cast(taken(input), &DataType::Timestamp(*unit));
                    *expr = Expr::call(Builtin::ToInstant.name(), vec![wall, text(zone)], ty);
                }
                (DataType::String, DataType::TimestampLtz(unit)) => {
                    let read = taken(input);
                    let wall = cast(read.clone(), &DataType::Timestamp(*unit));
                    *expr = Expr::call(Builtin::ToInstant.name(), vec![wall, text(zone), read], ty);
                }
                (from, to) if holds_instants(from) != holds_instants(to) => {
                    return Err(format!("CAST of {from} to {to} is not supported with time zone {zone}"));
                }
                _ => {}
            }
        }
        ExprKind::Call { function, args } => match (Builtin::by_name(function), args.first().map(|arg| &arg.ty)) {
            // As in Flink, DATE_FORMAT reads and writes a string in UTC.
            (Some(Builtin::DateFormat), Some(DataType::String)) => {}
            (Some(Builtin::DateFormat), _) if needs_zoned_plan(literal(&args[1]), |letter| letter == 'X') => {
                args.push(text(zone));
            }
            // FROM_UNIXTIME becomes DATE_FORMAT below, unless the two functions read the pattern differently.
            (Some(Builtin::FromUnixtime), _) if args.get(1).is_some_and(differs_from_date_format) => {
                args.push(text(zone))
            }
            (Some(Builtin::DateFormat), _) => args[0] = to_wall(taken(&mut args[0])),
            // Seconds since the Unix epoch do not depend on the time zone.
            (Some(Builtin::Extract), _) if !is_text(&args[0], "EPOCH") => args[1] = to_wall(taken(&mut args[1])),
            (Some(Builtin::FloorTime | Builtin::CeilTime), _) if matches!(args[1].ty, DataType::TimestampLtz(_)) => {
                args.push(text(zone));
            }
            (Some(Builtin::FromUnixtime), _) => {
                let seconds = taken(&mut args[0]);
                let precision = Expr::literal(LiteralValue::Int(0), DataType::Int32);
                let instant = DataType::TimestampLtz(TimestampUnit::Milli);
                args[0] = to_wall(Expr::call(Builtin::ToTimestampLtz.name(), vec![seconds, precision], instant));
                if args.len() == 1 {
                    args.push(text("yyyy-MM-dd HH:mm:ss"));
                }
                *function = Builtin::DateFormat.name().into();
            }
            (Some(Builtin::UnixTimestamp), Some(DataType::String)) => {
                if args.len() == 1 {
                    args.push(text(""));
                }
                args.push(text(zone));
            }
            (Some(Builtin::UnixTimestamp), Some(DataType::Timestamp(unit))) => {
                let instant = DataType::TimestampLtz(*unit);
                let wall = taken(&mut args[0]);
                args[0] = Expr::call(Builtin::ToInstant.name(), vec![wall, text(zone)], instant);
            }
            _ => {}
        },
        _ => {}
    }
    Ok(())
}

/// Moves the expression out, leaving a NULL literal that the caller replaces.
fn taken(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::literal(LiteralValue::Null, DataType::Null))
}

fn literal(expr: &Expr) -> Option<&str> {
    match &expr.kind {
        ExprKind::Literal(LiteralValue::String(text)) => Some(text),
        _ => None,
    }
}

fn is_text(expr: &Expr, text: &str) -> bool {
    literal(expr).is_some_and(|found| found.eq_ignore_ascii_case(text))
}

/// Whether FROM_UNIXTIME's pattern has a time zone, the weekday `u` or square brackets, which are plain text there.
fn differs_from_date_format(pattern: &Expr) -> bool {
    needs_zoned_plan(literal(pattern), |letter| matches!(letter, 'X' | 'u'))
        || (literal(pattern).is_some_and(|pattern| pattern.contains('[')) && since(PlannerEdition::Third))
}

fn holds_instants(ty: &DataType) -> bool {
    match ty {
        DataType::TimestampLtz(_) => true,
        DataType::Array(item) => holds_instants(item),
        DataType::Map(key, value) => holds_instants(key) || holds_instants(value),
        DataType::Row(fields) => fields.iter().any(|field| holds_instants(&field.ty)),
        _ => false,
    }
}
