//! The settings in the MAP argument of a table function.

use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::text::error::PlannerError;

type Result<T> = std::result::Result<T, PlannerError>;

fn settings(call: &TableCall) -> impl Iterator<Item = &(String, String)> {
    call.args.iter().flat_map(|arg| if let ArgumentValue::Words(pairs) = &arg.value { &pairs[..] } else { &[] })
}

pub fn check_settings(call: &TableCall, known: &[&str]) -> Result<()> {
    settings(call).find(|(key, _)| !known.contains(&key.as_str())).map_or(Ok(()), |(key, _)| {
        let error = PlannerError::new(format!("{} has no setting '{key}'", call.function), call.span);
        Err(error.hint(format!("accepted: '{}'", known.join("', '"))))
    })
}

pub fn setting<T>(call: &TableCall, key: &str, accepted: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>> {
    let Some((_, text)) = settings(call).filter(|(name, _)| name == key).last() else { return Ok(None) };
    let error = || {
        PlannerError::new(format!("{}: '{key}' is '{text}'", call.function), call.span)
            .hint(format!("accepted: {accepted}"))
    };
    parse(text.trim()).map(Some).ok_or_else(error)
}
