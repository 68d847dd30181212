//! Explains a header that has only some of the table's columns. Such a line is otherwise reported as a bad row, with a
//! delimiter that was never confirmed.

use super::names;
use ef_proto::connector::edit_distance;

const SHOWN_NAMES_MAX: usize = 20;
const SHOWN_CHARS_MAX: usize = 60;

/// Returns the cause and the remedy if `line` names at least half of the columns, but not all.
pub(super) fn explain_near_header(columns: &[String], line: &[String]) -> Option<String> {
    let places = names::places(columns, line);
    let missing = &columns[places.fields.iter().position(Option::is_none)?];
    let has_values = line.iter().any(|name| name.starts_with(|first: char| first.is_ascii_digit()));
    if has_values || places.twofold.is_some() || 2 * places.found() < columns.len() {
        return None;
    }

    let shorten = |name: &String| name.chars().take(SHOWN_CHARS_MAX).collect::<String>();
    let unused =
        line.iter().enumerate().filter(|(field, name)| !name.is_empty() && !places.fields.contains(&Some(*field)));
    let mut candidates: Vec<String> = unused.map(|(_, name)| shorten(name)).collect();
    candidates.sort_by_cached_key(|name| measure_difference(&name.to_lowercase(), &missing.to_lowercase()));

    let shown: Vec<String> = candidates.iter().take(SHOWN_NAMES_MAX).map(|name| format!("{name:?}")).collect();
    let remedy = match shown.as_slice() {
        [] => "remove it from the table".into(),
        [only] => format!("rename it to {only}"),
        _ => format!("rename it to one of {}", shown.join(", ")),
    };
    Some(format!("the header has no column {missing:?}; {remedy}, or let `efctl sample FILE` declare the table"))
}

/// An abbreviation is closer than any misspelling.
fn measure_difference(name: &str, wanted: &str) -> usize {
    if name.starts_with(wanted) || wanted.starts_with(name) { 0 } else { edit_distance(name, wanted) }
}
