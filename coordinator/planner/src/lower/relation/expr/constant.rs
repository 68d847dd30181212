//! Checks constant arguments that must have a certain form: units of time, regular expressions, date patterns. A worker
//! would reject an invalid one only when the job starts; here the error has a position in the SQL.

use ef_connectors::time_pattern::{DateTimePattern, PatternDialect};
use ef_proto::expr::{Expr, ExprKind, LiteralValue};
use ef_proto::function::bit_field::{BitOrder, check_width};
use ef_proto::function::pattern::{END, translated};
use ef_proto::function::{Builtin, kinds};
use ef_proto::schema::DataType;

/// Units in which a difference of times is counted.
const LENGTHS: &[&str] = &[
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
/// Units to which a time can be rounded, in addition to [`LENGTHS`].
const ROUNDED: &[&str] = &["MILLENNIUM"];
/// Fields that EXTRACT accepts in addition to the units of time.
const FIELDS: &[&str] = &["ISOYEAR", "DOY", "DOW", "ISODOW", "EPOCH"];

/// The fields that EXTRACT accepts for an INTERVAL value.
const OF_INTERVALS: &[&str] = &["YEAR", "QUARTER", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND", "MILLISECOND"];

/// Checks the constant arguments of a call. The error is a message and a hint on what is accepted.
pub fn check(builtin: Builtin, args: &[Expr]) -> Result<(), (String, String)> {
    let text = |at: usize| match args.get(at).map(|arg| &arg.kind) {
        Some(ExprKind::Literal(LiteralValue::String(text))) => Some(text.as_str()),
        _ => None,
    };

    let unit = |known: &[&[&str]]| {
        let Some(found) = text(0) else { return Ok(()) };
        // Accept units like `SECOND(2)`, which the planner itself generates for a cast to TIMESTAMP(2).
        let is_cast = found.starts_with("SECOND(");
        if is_cast || known.iter().copied().flatten().any(|unit| unit.eq_ignore_ascii_case(found)) {
            return Ok(());
        }
        Err((
            format!("unit of time `{found}` is not supported here"),
            format!("accepted: {}", known.concat().join(", ")),
        ))
    };

    for place in 0..args.len() {
        let Some(pattern) = text(place) else { continue };
        match builtin.kind(place) {
            kind if kind & kinds::REGEX != 0 => regular(pattern)?,
            kind if kind & kinds::DATES != 0 => date_pattern(builtin, &args[0].ty, pattern)?,
            _ => {}
        }
    }

    match builtin {
        Builtin::TimestampDiff => unit(&[LENGTHS]),
        Builtin::FloorTime | Builtin::CeilTime => unit(&[LENGTHS, ROUNDED]),
        Builtin::Extract if args[1].ty == DataType::Interval => unit(&[OF_INTERVALS]),
        Builtin::Extract => unit(&[LENGTHS, ROUNDED, FIELDS]),
        Builtin::ReadInt | Builtin::ReadUint | Builtin::ReadFloat => check_bit_field(builtin, &args[2], text(3))
            .map_err(|message| {
                (message, "the arguments are the bytes, the offset in bits, the width in bits and the bit order".into())
            }),
        Builtin::Percentile => match args.get(1).map(|arg| &arg.kind) {
            Some(ExprKind::Literal(LiteralValue::Float(share))) if (0.0..=1.0).contains(share) => Ok(()),
            Some(ExprKind::Literal(share)) => Err((
                format!("PERCENTILE with the fraction {share} is out of range"),
                "accepted: a number from 0 to 1, such as 0.9".into(),
            )),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn check_bit_field(builtin: Builtin, width: &Expr, order: Option<&str>) -> Result<(), String> {
    let order = order.map_or(Ok(BitOrder::Big), BitOrder::parse)?;
    let result = if builtin == Builtin::ReadFloat { DataType::Float64 } else { DataType::Int64 };

    match width.kind {
        ExprKind::Literal(LiteralValue::Int(bits)) => check_width(bits, order, &result).map(drop),
        _ => Ok(()),
    }
}

pub fn regular(pattern: &str) -> Result<(), (String, String)> {
    let hint = || "accepted: a regular expression, as in '([a-z]+)-[0-9]{2}'".to_string();
    // The regex crate accepts all patterns that the worker does, except look-around and backreferences.
    let translated = translated(pattern).map_err(|error| (error, hint()))?.replace(END, "$");
    let Err(error) = regex::Regex::new(&translated) else { return Ok(()) };
    // Keep only the last line of the regex syntax error, which names the mistake; the lines before show its position.
    let why = error.to_string();
    let why = why.lines().last().unwrap_or_default().trim_start_matches("error: ");
    if ["look-around", "backreference", "unrecognized flag"].iter().any(|more| why.contains(more)) {
        return Ok(());
    }
    Err((format!("regular expression '{pattern}': {why}"), hint()))
}

fn date_pattern(builtin: Builtin, first: &DataType, pattern: &str) -> Result<(), (String, String)> {
    let dialect = PatternDialect::of(builtin, first);
    let compiled = match builtin {
        Builtin::DateFormat | Builtin::FromUnixtime => DateTimePattern::for_formatting(pattern, dialect),
        _ => DateTimePattern::for_parsing(pattern, dialect),
    };
    let hint = "accepted: Java's pattern letters, and other text in quotes, as in 'yyyy-MM-dd''T''HH:mm:ssXXX'";
    compiled.map(drop).map_err(|what| (what, hint.into()))
}
