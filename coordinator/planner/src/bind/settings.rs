//! Reads a table function's settings, such as `MAP['keep', '2 s']`. If a key is repeated, its last value counts. Also
//! has two value parsers for the options of `CREATE MODEL`.

use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::error::PlannerError;
use ef_proto::connector::parse_duration_ms;

type Result<T> = std::result::Result<T, PlannerError>;

fn setting_entries(call: &TableCall) -> impl Iterator<Item = &(String, String)> {
    call.args.iter().flat_map(|arg| if let ArgumentValue::StringMap(pairs) = &arg.value { &pairs[..] } else { &[] })
}

pub fn reject_unknown_settings(call: &TableCall, known: &[&str]) -> Result<()> {
    let Some((key, _)) = setting_entries(call).find(|(key, _)| !known.contains(&key.as_str())) else { return Ok(()) };
    let error = PlannerError::new(format!("{} has no setting '{key}'", call.function), call.span);
    Err(error.hint(format!("accepted: '{}'", known.join("', '"))))
}

pub fn read_setting<T>(
    call: &TableCall,
    key: &str,
    accepted: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>> {
    let Some((_, text)) = setting_entries(call).filter(|(name, _)| name == key).last() else { return Ok(None) };
    parse(text.trim()).map(Some).ok_or_else(|| {
        PlannerError::new(format!("{}: '{key}' is '{text}'", call.function), call.span)
            .hint(format!("accepted: {accepted}"))
    })
}

/// Parses a positive integer.
pub fn parse_positive_count(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|count| *count > 0)
}

/// Parses a positive duration of at most a century.
pub fn parse_positive_duration_ms(text: &str) -> Option<u64> {
    parse_duration_ms(text).filter(|ms| (1..=100 * 366 * 86_400_000).contains(ms))
}
