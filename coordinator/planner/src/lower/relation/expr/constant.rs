//! Checks constant arguments that must have a certain form: units of time, regular expressions, date patterns. A worker
//! would reject an invalid one only when the job starts; here the error has a position in the SQL.

use crate::lower::graph::columns::as_string_literal;
use crate::text::error::{PlannerError, SqlSpan};
use ef_connectors::time_pattern::{DateTimePattern, PatternDialect};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::function::bit_field::{BitOrder, check_width};
use ef_proto::function::pattern::{END as JAVA_END_OF_INPUT, translated as translate_java_regex};
use ef_proto::function::{Builtin, kinds};
use ef_proto::schema::DataType;

/// Units in which a difference of times is counted.
const DURATION_UNITS: &[&str] = &[
    "NANOSECOND",
    "MICROSECOND",
    "MILLISECOND",
    "SECOND",
    "MINUTE",
    "HOUR",
    "DAY",
    "WEEK",
    "MONTH",
    "QUARTER",
    "YEAR",
    "DECADE",
    "CENTURY",
];
/// Units to which a time can be rounded, in addition to [`DURATION_UNITS`].
const ROUNDING_UNITS: &[&str] = &["MILLENNIUM"];
/// Fields that EXTRACT accepts in addition to the units of time.
const EXTRACT_FIELDS: &[&str] = &["ISOYEAR", "DOY", "DOW", "ISODOW", "EPOCH"];

/// The fields that EXTRACT accepts for an INTERVAL value.
const INTERVAL_FIELDS: &[&str] = &["YEAR", "QUARTER", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND", "MILLISECOND"];

/// Checks the constant arguments of a call at `span`.
pub fn check_constant_args(builtin: Builtin, args: &[Expr], span: SqlSpan) -> Result<(), PlannerError> {
    for (position, arg) in args.iter().enumerate() {
        let Some(pattern) = as_string_literal(arg) else { continue };
        // Bit flags that describe what the function expects at this position.
        let kind = builtin.kind(position);
        if kind & kinds::REGEX != 0 {
            check_regex(pattern, span)?;
        } else if kind & kinds::DATES != 0 {
            check_date_pattern(builtin, &args[0].ty, pattern, span)?;
        }
    }

    match builtin {
        Builtin::TimestampDiff => check_time_unit(args, &[DURATION_UNITS], span),
        Builtin::FloorTime | Builtin::CeilTime => check_time_unit(args, &[DURATION_UNITS, ROUNDING_UNITS], span),
        Builtin::Extract if args[1].ty == DataType::Interval => check_time_unit(args, &[INTERVAL_FIELDS], span),
        Builtin::Extract => check_time_unit(args, &[DURATION_UNITS, ROUNDING_UNITS, EXTRACT_FIELDS], span),
        Builtin::ReadInt | Builtin::ReadUint | Builtin::ReadFloat => {
            let hint = "the arguments are the bytes, the offset in bits, the width in bits and the bit order";
            let width = &args[2];
            let bit_order = args.get(3).and_then(as_string_literal);
            check_bit_field(builtin, width, bit_order).map_err(|message| PlannerError::new(message, span).hint(hint))
        }
        Builtin::Percentile => check_percentile_fraction(args, span),
        _ => Ok(()),
    }
}

/// The unit is the first argument.
fn check_time_unit(args: &[Expr], accepted_lists: &[&[&str]], span: SqlSpan) -> Result<(), PlannerError> {
    let Some(unit) = args.first().and_then(as_string_literal) else { return Ok(()) };
    let accepted = accepted_lists.concat();

    // Accept units like `SECOND(2)`, which the planner itself generates for a cast to TIMESTAMP(2).
    let is_cast = unit.starts_with("SECOND(");
    if is_cast || accepted.iter().any(|name| name.eq_ignore_ascii_case(unit)) {
        return Ok(());
    }

    Err(PlannerError::new(format!("unit of time `{unit}` is not supported here"), span)
        .hint(format!("accepted: {}", accepted.join(", "))))
}

fn check_percentile_fraction(args: &[Expr], span: SqlSpan) -> Result<(), PlannerError> {
    let Some(ExprKind::Literal(fraction)) = args.get(1).map(|arg| &arg.kind) else { return Ok(()) };
    if matches!(fraction, LiteralValue::Float(value) if (0.0..=1.0).contains(value)) {
        return Ok(());
    }

    Err(PlannerError::new(format!("PERCENTILE with the fraction {fraction} is out of range"), span)
        .hint("accepted: a number from 0 to 1, such as 0.9"))
}

fn check_bit_field(builtin: Builtin, width: &Expr, order: Option<&str>) -> Result<(), String> {
    let order = order.map_or(Ok(BitOrder::Big), BitOrder::parse)?;
    let result = if builtin == Builtin::ReadFloat { DataType::Float64 } else { DataType::Int64 };

    match width.kind {
        ExprKind::Literal(LiteralValue::Int(bits)) => check_width(bits, order, &result).map(drop),
        _ => Ok(()),
    }
}

pub fn check_regex(pattern: &str, span: SqlSpan) -> Result<(), PlannerError> {
    let hint = "accepted: a regular expression, as in '([a-z]+)-[0-9]{2}'";

    // The translation turns Java's `$` into a look-ahead, which the regex crate rejects, so restore the `$`.
    let translated = translate_java_regex(pattern).map_err(|message| PlannerError::new(message, span).hint(hint))?;
    let Err(error) = regex::Regex::new(&translated.replace(JAVA_END_OF_INPUT, "$")) else { return Ok(()) };

    // Keep only the last line of the regex syntax error, which names the mistake; the lines before show its position.
    let report = error.to_string();
    let mistake = report.lines().last().unwrap_or_default().trim_start_matches("error: ");
    // The worker supports these features, although the regex crate does not.
    if ["look-around", "backreference", "unrecognized flag"].iter().any(|feature| mistake.contains(feature)) {
        return Ok(());
    }
    Err(PlannerError::new(format!("regular expression '{pattern}': {mistake}"), span).hint(hint))
}

fn check_date_pattern(
    builtin: Builtin,
    first_arg_type: &DataType,
    pattern: &str,
    span: SqlSpan,
) -> Result<(), PlannerError> {
    let dialect = PatternDialect::of(builtin, first_arg_type);
    let compiled = match builtin {
        Builtin::DateFormat | Builtin::FromUnixtime => DateTimePattern::for_formatting(pattern, dialect),
        _ => DateTimePattern::for_parsing(pattern, dialect),
    };
    let hint = "accepted: Java's pattern letters, and other text in quotes, as in 'yyyy-MM-dd''T''HH:mm:ssXXX'";
    compiled.map(drop).map_err(|message| PlannerError::new(message, span).hint(hint))
}
