//! Writes `SET 'table.local-time-zone'` into the expressions: each conversion between an instant (TIMESTAMP_LTZ) and a
//! local time gets the zone as an argument. Workers have no session.
//!
//! Operations between instants need no zone: comparisons, intervals of at most days, TIMESTAMPDIFF, formats.

use super::OperatorGraph;
use super::columns::{as_string_literal, string_literal};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::functions::date_patterns::needs_time_zone_handling;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, TimestampUnit};

/// Applies the session time zone to all expressions of the job.
pub fn apply_session_time_zone(graph: &mut OperatorGraph, zone: &str) -> Result<(), PlannerError> {
    for node in &mut graph.nodes {
        for expr in node.kind.about_mut().expressions() {
            apply_zone_to_expr(expr, zone).map_err(|message| PlannerError::new(message, SqlSpan::UNKNOWN))?;
        }
    }
    Ok(())
}

fn apply_zone_to_expr(expr: &mut Expr, zone: &str) -> Result<(), String> {
    for child in expr.children_mut() {
        apply_zone_to_expr(child, zone)?;
    }

    match &mut expr.kind {
        ExprKind::Cast { .. } => apply_zone_to_cast(expr, zone)?,
        ExprKind::Call { function, args } => apply_zone_to_call(function, args, zone),
        _ => {}
    }
    Ok(())
}

fn apply_zone_to_cast(cast: &mut Expr, zone: &str) -> Result<(), String> {
    let ExprKind::Cast { input, safe } = &mut cast.kind else { return Ok(()) };
    let from = input.ty.clone();
    let to = cast.ty.clone();

    match (&from, &to) {
        (DataType::TimestampLtz(_), DataType::TimestampLtz(_)) | (DataType::Null, _) => {}
        (DataType::TimestampLtz(_), _) => *cast = cast_if_needed(to_local_time(take_expr(input), zone), to, *safe),
        (DataType::Timestamp(_) | DataType::Date, DataType::TimestampLtz(unit)) => {
            let local_time = cast_if_needed(take_expr(input), DataType::Timestamp(*unit), *safe);
            *cast = Expr::call(Builtin::ToInstant.name(), vec![local_time, string_literal(zone)], to);
        }
        (DataType::String, DataType::TimestampLtz(unit)) => {
            // The string is passed too, because it may have a zone offset of its own.
            let string = take_expr(input);
            let local_time = cast_if_needed(string.clone(), DataType::Timestamp(*unit), *safe);
            *cast = Expr::call(Builtin::ToInstant.name(), vec![local_time, string_literal(zone), string], to);
        }
        _ if contains_timestamp_ltz(&from) != contains_timestamp_ltz(&to) => {
            return Err(format!("CAST of {from} to {to} is not supported with time zone {zone}"));
        }
        _ => {}
    }
    Ok(())
}

fn apply_zone_to_call(function: &mut String, args: &mut Vec<Expr>, zone: &str) {
    match Builtin::by_name(function) {
        Some(Builtin::DateFormat) => apply_zone_to_date_format(args, zone),
        Some(Builtin::FromUnixtime) => apply_zone_to_from_unixtime(function, args, zone),
        Some(Builtin::UnixTimestamp) => apply_zone_to_unix_timestamp(args, zone),
        Some(Builtin::Extract) => {
            // Seconds since the Unix epoch do not depend on the time zone.
            if let [unit, time, ..] = args.as_mut_slice()
                && !is_epoch_unit(unit)
            {
                *time = to_local_time(take_expr(time), zone);
            }
        }
        Some(Builtin::FloorTime | Builtin::CeilTime) => {
            if let [_unit, time, ..] = args.as_slice()
                && matches!(time.ty, DataType::TimestampLtz(_))
            {
                args.push(string_literal(zone));
            }
        }
        _ => {}
    }
}

fn apply_zone_to_date_format(args: &mut Vec<Expr>, zone: &str) {
    let [time, pattern, ..] = args.as_mut_slice() else { return };
    // As in Flink, DATE_FORMAT reads and writes a string in UTC.
    if time.ty == DataType::String {
        return;
    }

    // The pattern letter `X` prints the zone's offset, so the function itself needs the zone.
    if needs_time_zone_handling(as_string_literal(pattern), |letter| letter == 'X') {
        args.push(string_literal(zone));
    } else {
        *time = to_local_time(take_expr(time), zone);
    }
}

/// `FROM_UNIXTIME(seconds [, pattern])` becomes DATE_FORMAT, unless the two functions read the pattern differently.
fn apply_zone_to_from_unixtime(function: &mut String, args: &mut Vec<Expr>, zone: &str) {
    let pattern = args.get(1);
    let has_pattern = pattern.is_some();
    if pattern.is_some_and(is_read_differently_by_date_format) {
        args.push(string_literal(zone));
        return;
    }

    let seconds = take_expr(&mut args[0]);
    let precision = Expr::literal(LiteralValue::Int(0), DataType::Int32);
    let instant_type = DataType::TimestampLtz(TimestampUnit::Milli);
    let instant = Expr::call(Builtin::ToTimestampLtz.name(), vec![seconds, precision], instant_type);

    args[0] = to_local_time(instant, zone);
    if !has_pattern {
        args.push(string_literal("yyyy-MM-dd HH:mm:ss"));
    }
    *function = Builtin::DateFormat.name().into();
}

fn apply_zone_to_unix_timestamp(args: &mut Vec<Expr>, zone: &str) {
    let has_pattern = args.len() > 1;
    let Some(time) = args.first_mut() else { return };

    match time.ty {
        DataType::String => {
            // The zone is the third argument, so an empty string stands in for a missing pattern.
            if !has_pattern {
                args.push(string_literal(""));
            }
            args.push(string_literal(zone));
        }
        DataType::Timestamp(unit) => {
            let instant_type = DataType::TimestampLtz(unit);
            *time = Expr::call(Builtin::ToInstant.name(), vec![take_expr(time), string_literal(zone)], instant_type);
        }
        _ => {}
    }
}

/// Converts a TIMESTAMP_LTZ, and returns any other value unchanged.
fn to_local_time(instant: Expr, zone: &str) -> Expr {
    let DataType::TimestampLtz(unit) = instant.ty else { return instant };
    Expr::call(Builtin::ToWall.name(), vec![instant, string_literal(zone)], DataType::Timestamp(unit))
}

fn cast_if_needed(input: Expr, ty: DataType, safe: bool) -> Expr {
    if input.ty == ty { input } else { Expr { kind: ExprKind::Cast { input: Box::new(input), safe }, ty } }
}

/// Moves the expression out, leaving a NULL literal that the caller replaces.
fn take_expr(expr: &mut Expr) -> Expr {
    std::mem::replace(expr, Expr::literal(LiteralValue::Null, DataType::Null))
}

fn is_epoch_unit(unit: &Expr) -> bool {
    as_string_literal(unit).is_some_and(|name| name.eq_ignore_ascii_case("EPOCH"))
}

/// Whether FROM_UNIXTIME's pattern has a time zone, the weekday `u` or square brackets, which are plain text there.
fn is_read_differently_by_date_format(pattern: &Expr) -> bool {
    needs_time_zone_handling(as_string_literal(pattern), |letter| matches!(letter, 'X' | 'u'))
        || (as_string_literal(pattern).is_some_and(|pattern| pattern.contains('['))
            && is_edition_at_least(PlannerEdition::Third))
}

fn contains_timestamp_ltz(ty: &DataType) -> bool {
    match ty {
        DataType::TimestampLtz(_) => true,
        DataType::Array(item) => contains_timestamp_ltz(item),
        DataType::Map(key, value) => contains_timestamp_ltz(key) || contains_timestamp_ltz(value),
        DataType::Row(fields) => fields.iter().any(|field| contains_timestamp_ltz(&field.ty)),
        _ => false,
    }
}
