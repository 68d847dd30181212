//! Escapes the values of a key with several columns, so that two keys never have the same text once they are joined.

use std::borrow::Cow;

/// Puts a backslash before each delimiter and backslash in a value. The delimiter is not empty, and has no backslash.
pub fn escape_key_part<'a>(value: &'a str, delimiter: &str, is_last: bool) -> Cow<'a, str> {
    if !is_last && overlaps_next_delimiter(value, delimiter) {
        escape_each_character(value, delimiter).into()
    } else if value.contains('\\') || value.contains(delimiter) {
        value.replace('\\', "\\\\").replace(delimiter, &format!("\\{delimiter}")).into()
    } else {
        value.into()
    }
}

/// Whether the delimiter after the value could be taken to begin within it, as `__` after `a_`.
fn overlaps_next_delimiter(value: &str, delimiter: &str) -> bool {
    let mut splits = delimiter.char_indices().skip(1).map(|(offset, _)| delimiter.split_at(offset));
    splits.any(|(head, tail)| value.ends_with(head) && delimiter.starts_with(tail))
}

fn escape_each_character(value: &str, delimiter: &str) -> String {
    let needs_escape = |character: char| character == '\\' || delimiter.contains(character);
    value.chars().flat_map(|character| needs_escape(character).then_some('\\').into_iter().chain([character])).collect()
}
