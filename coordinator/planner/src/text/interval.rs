//! Parses and builds INTERVAL literals. A day-time interval is measured in milliseconds, a year-month one in months:
//! `INTERVAL '1:30' MINUTE TO SECOND` is 90,000 milliseconds, and `INTERVAL '1-2' YEAR TO MONTH` is 14 months.

use datafusion_sql::sqlparser::ast::{DateTimeField, Expr, Interval, UnaryOperator, Value};

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

// The fields of an interval, ranked from the largest unit to the smallest.
const YEAR_RANK: usize = 0;
const MONTH_RANK: usize = 1;
const DAY_RANK: usize = 2;
const HOUR_RANK: usize = 3;
const MINUTE_RANK: usize = 4;
const SECOND_RANK: usize = 5;

/// The value of an INTERVAL literal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IntervalLength {
    Millis(i64),
    Months(i64),
}

/// Parses a day-time INTERVAL literal to milliseconds.
pub fn parse_interval_millis(expr: &Expr) -> Result<i64, String> {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => Ok(-parse_interval_millis(expr)?),
        Expr::Nested(expr) => parse_interval_millis(expr),
        Expr::Interval(literal) => match parse_length(literal)? {
            IntervalLength::Millis(millis) => Ok(millis),
            IntervalLength::Months(_) => Err(format!("`{expr}` has no fixed length; use days or smaller units")),
        },
        _ => Err(format!("`{expr}` is not an INTERVAL literal")),
    }
}

/// The months of a year-month INTERVAL literal. `None` for any other expression.
pub fn parse_interval_months(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => Some(-parse_interval_months(expr)?),
        Expr::Nested(expr) => parse_interval_months(expr),
        Expr::Interval(literal) => {
            if let Ok(IntervalLength::Months(months)) = parse_length(literal) {
                Some(months)
            } else {
                None
            }
        }
        _ => None,
    }
}

/// Rewrites an INTERVAL literal to a form that DataFusion's planner always accepts: `n milliseconds` or `n months`.
pub fn canonicalize_interval(expr: &Expr) -> Result<Expr, String> {
    match expr {
        Expr::Interval(literal) => Ok(length_to_literal(parse_length(literal)?)),
        _ => Err(format!("`{expr}` is not an INTERVAL literal")),
    }
}

/// Builds an INTERVAL of `amount` units. `unit` is a time unit as TIMESTAMPADD names it, such as HOUR.
pub fn build_interval(amount: i64, unit: &str) -> Option<Expr> {
    multiply_unit(amount, unit).map(length_to_literal)
}

/// None: the unit is unknown, or the length overflows.
fn multiply_unit(amount: i64, unit: &str) -> Option<IntervalLength> {
    let unit_length = match unit.to_uppercase().as_str() {
        "MILLISECOND" => IntervalLength::Millis(1),
        "SECOND" => IntervalLength::Millis(1_000),
        "MINUTE" => IntervalLength::Millis(MINUTE),
        "HOUR" => IntervalLength::Millis(HOUR),
        "DAY" => IntervalLength::Millis(DAY),
        "WEEK" => IntervalLength::Millis(7 * DAY),
        "MONTH" => IntervalLength::Months(1),
        "QUARTER" => IntervalLength::Months(3),
        "YEAR" => IntervalLength::Months(12),
        _ => return None,
    };

    Some(match unit_length {
        IntervalLength::Millis(unit_length) => IntervalLength::Millis(unit_length.checked_mul(amount)?),
        IntervalLength::Months(unit_length) => IntervalLength::Months(unit_length.checked_mul(amount)?),
    })
}

fn length_to_literal(length: IntervalLength) -> Expr {
    let text = match length {
        IntervalLength::Millis(millis) => format!("{millis} milliseconds"),
        IntervalLength::Months(months) => format!("{months} months"),
    };
    Expr::Interval(Interval {
        value: Box::new(Expr::Value(Value::SingleQuotedString(text).with_empty_span())),
        leading_field: None,
        leading_precision: None,
        last_field: None,
        fractional_seconds_precision: None,
    })
}

fn parse_length(literal: &Interval) -> Result<IntervalLength, String> {
    let sql = Expr::Interval(literal.clone()).to_string();
    let malformed = || malformed_interval_message(&sql);
    let signed_text = as_string_or_number(&literal.value).ok_or_else(malformed)?.trim();
    let (is_negative, text) = match signed_text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, signed_text.trim_start_matches('+')),
    };

    // Without a unit after the string, the unit is inside it, as after `canonicalize_interval`.
    let Some(leading) = &literal.leading_field else {
        return parse_canonical_length(text, is_negative).ok_or_else(malformed);
    };

    let sign = if is_negative { -1 } else { 1 };
    if let Some(unit) = find_standalone_unit(leading).filter(|_| literal.last_field.is_none()) {
        let amount = text.parse::<i64>().ok().filter(|amount| *amount >= 0).ok_or_else(malformed)?;
        return multiply_unit(sign * amount, unit).ok_or_else(|| too_long_interval_message(&sql));
    }

    let first_rank = field_rank(leading).ok_or_else(malformed)?;
    let last_rank = field_rank(literal.last_field.as_ref().unwrap_or(leading)).ok_or_else(malformed)?;
    let is_year_month = first_rank <= MONTH_RANK;
    let mixes_months_and_days = is_year_month && last_rank > MONTH_RANK;
    if last_rank < first_rank || mixes_months_and_days {
        return Err(malformed());
    }

    // The string has one number for each field from the first to the last, as in '1 02:30' DAY TO MINUTE.
    let parts: Vec<&str> = text.split(['-', ':', ' ']).filter(|part| !part.is_empty()).collect();
    if parts.len() != last_rank - first_rank + 1 {
        return Err(malformed());
    }

    let length = sign * sum_fields(&parts, first_rank, &sql)?;
    Ok(if is_year_month { IntervalLength::Months(length) } else { IntervalLength::Millis(length) })
}

/// Adds up consecutive fields, in months or in milliseconds. `sql` is the whole literal, for error messages.
fn sum_fields(fields: &[&str], first_rank: usize, sql: &str) -> Result<i64, String> {
    let mut total = 0i64;
    for (field, rank) in fields.iter().zip(first_rank..) {
        let amount = if rank == SECOND_RANK { parse_seconds_as_millis(field) } else { field.parse::<i64>().ok() };
        let Some(amount) = amount else { return Err(malformed_interval_message(sql)) };
        let unit_length = match rank {
            YEAR_RANK => 12,
            DAY_RANK => DAY,
            HOUR_RANK => HOUR,
            MINUTE_RANK => MINUTE,
            // Months and milliseconds are the units of the result.
            _ => 1,
        };

        total = amount
            .checked_mul(unit_length)
            .and_then(|length| total.checked_add(length))
            .ok_or_else(|| too_long_interval_message(sql))?;
    }
    Ok(total)
}

fn as_string_or_number(expr: &Expr) -> Option<&str> {
    let Expr::Value(value) = expr else { return None };
    match &value.value {
        Value::SingleQuotedString(text) | Value::Number(text, _) => Some(text.as_str()),
        _ => None,
    }
}

fn malformed_interval_message(sql: &str) -> String {
    format!("malformed `{sql}`; accepted: INTERVAL '10' SECOND, INTERVAL '1:30' MINUTE TO SECOND")
}

fn too_long_interval_message(sql: &str) -> String {
    format!("the interval `{sql}` is too long")
}

/// The name of a unit that cannot be part of a range such as `DAY TO HOUR`.
fn find_standalone_unit(field: &DateTimeField) -> Option<&'static str> {
    match field {
        DateTimeField::Millisecond | DateTimeField::Milliseconds => Some("MILLISECOND"),
        DateTimeField::Week(None) | DateTimeField::Weeks => Some("WEEK"),
        DateTimeField::Quarter => Some("QUARTER"),
        _ => None,
    }
}

fn field_rank(field: &DateTimeField) -> Option<usize> {
    Some(match field {
        DateTimeField::Year | DateTimeField::Years => YEAR_RANK,
        DateTimeField::Month | DateTimeField::Months => MONTH_RANK,
        DateTimeField::Day | DateTimeField::Days => DAY_RANK,
        DateTimeField::Hour | DateTimeField::Hours => HOUR_RANK,
        DateTimeField::Minute | DateTimeField::Minutes => MINUTE_RANK,
        DateTimeField::Second | DateTimeField::Seconds => SECOND_RANK,
        _ => return None,
    })
}

/// Parses seconds such as `4`, `0.5` or `4.001` to milliseconds.
fn parse_seconds_as_millis(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    if fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // Cut or pad the fraction to three digits: `.5` is 500 ms.
    let millis: i64 = format!("{:0<3}", &fraction[..fraction.len().min(3)]).parse().ok()?;
    whole.parse::<i64>().ok()?.checked_mul(1_000)?.checked_add(millis)
}

/// Parses `n milliseconds` or `n months`, the forms that [`canonicalize_interval`] produces.
fn parse_canonical_length(text: &str, is_negative: bool) -> Option<IntervalLength> {
    let (amount, unit) = text.split_once(' ')?;
    let amount = amount.parse::<i64>().ok()? * if is_negative { -1 } else { 1 };
    match unit {
        "milliseconds" => Some(IntervalLength::Millis(amount)),
        "months" => Some(IntervalLength::Months(amount)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use datafusion_sql::sqlparser::dialect::GenericDialect;
    use datafusion_sql::sqlparser::parser::Parser;

    fn parse(text: &str) -> Result<IntervalLength, String> {
        let sql = format!("INTERVAL {text}");
        let parsed = Parser::new(&GenericDialect).try_with_sql(&sql).and_then(|mut parser| parser.parse_expr());
        let Ok(Expr::Interval(literal)) = parsed else { panic!("{sql} is {parsed:?}") };
        parse_length(&literal)
    }

    #[test]
    fn milliseconds_weeks_and_quarters_take_one_whole_number() {
        assert_eq!(parse("'250' MILLISECOND"), Ok(IntervalLength::Millis(250)));
        assert_eq!(parse("'-2' WEEKS"), Ok(IntervalLength::Millis(-1_209_600_000)));
        assert_eq!(parse("'3' QUARTER"), Ok(IntervalLength::Months(9)));

        for text in ["'1.5' WEEK", "'--1' WEEK", "'1 2' WEEK TO DAY", "'1' WEEK TO DAY", "'' QUARTER"] {
            assert!(parse(text).is_err_and(|error| error.starts_with("malformed")), "{text}");
        }
        assert!(parse("'9223372036854775807' WEEK").is_err_and(|error| error.ends_with("is too long")));
    }
}
