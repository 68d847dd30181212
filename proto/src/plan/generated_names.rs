//! Shows the names that DataFusion gives to unnamed expressions as SQL: `n % Int64(5)` becomes `n % 5`.
//!
//! Plans keep the generated names, because the descriptions of stored state contain them.

use crate::features::CLUSTER;
use crate::function::Builtin;

/// Rewords the literals and function names in a text with generated names. Strings in single quotes stay unchanged.
pub fn reword_generated_names(text: &str) -> String {
    if !CLUSTER {
        return text.to_owned();
    }

    let mut reworded = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let length = match first {
            '\'' => rest[1..].find('\'').map_or(1, |end| end + 2),
            _ => rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len()).max(first.len_utf8()),
        };
        let (token, after) = rest.split_at(length);

        let (replacement, remaining) = reword_token(token, after).unwrap_or_else(|| (token.to_owned(), after));
        reworded.push_str(&replacement);
        rest = remaining;
    }
    reworded
}

/// Returns the SQL for the construct that begins with `token`, and the text after the construct.
fn reword_token<'a>(token: &str, after: &'a str) -> Option<(String, &'a str)> {
    if let Some(number) = token.strip_prefix("__common_expr_") {
        return Some((format!("$f{number}"), after));
    }

    let arguments = after.strip_prefix('(')?;
    match token {
        "count" => Some(("COUNT(*)".into(), arguments.strip_prefix("Int64(1))")?)),
        "Utf8" if arguments.starts_with('"') => {
            let (string, rest) = arguments[1..].split_once("\")")?;
            Some((format!("'{}'", string.replace('\'', "''")), rest))
        }
        "Int8" | "Int16" | "Int32" | "Int64" | "UInt64" | "Float32" | "Float64" | "Boolean" | "Decimal128" | "Utf8" => {
            let (value, rest) = arguments.split_once(')')?;
            Some((value.split(',').next()?.to_uppercase(), rest))
        }
        "IntervalMonthDayNano" => {
            let (fields, rest) = arguments.split_once(')')?;
            Some((reword_interval(fields)?, rest))
        }
        _ => Some((Builtin::by_name(token)?.shown(), after)),
    }
}

/// `fields` has the form `{ months: 0, days: 0, nanoseconds: 5 }`.
fn reword_interval(fields: &str) -> Option<String> {
    let numbers: Vec<i64> = fields.split([' ', ',']).filter_map(|word| word.parse().ok()).collect();
    match numbers[..] {
        [0, days, nanoseconds] => {
            let ms = days.checked_mul(86_400_000)?.checked_add(nanoseconds / 1_000_000)?;
            Some(format!("INTERVAL '{}' SECOND", ms as f64 / 1e3))
        }
        [months, 0, 0] => Some(format!("INTERVAL '{months}' MONTH")),
        _ => None,
    }
}
