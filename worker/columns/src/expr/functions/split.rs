//! Splits strings: SPLIT by a delimiter, and STR_TO_MAP by patterns, like Java's `String.split`.

use super::maps::of_entries;
#[cfg(feature = "regex")]
use super::regex::{regex, tried};
use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::value::Kernel;
use arrow_array::builder::{ListBuilder, StringBuilder};
use ef_proto::schema::DataType;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// SPLIT. An empty string has no parts; an empty delimiter splits into characters.
pub(super) fn split() -> Kernel {
    Box::new(|args, rows| {
        let texts = args[0].texts();
        let delimiters = args[1].texts();
        let mut out = ListBuilder::new(StringBuilder::new());
        for row in 0..rows {
            let Some((text, delimiter)) = texts.get(row).zip(delimiters.get(row)) else {
                out.append_null();
                continue;
            };

            if text.is_empty() {
                out.append(true);
                continue;
            }

            if delimiter.is_empty() {
                text.chars().for_each(|c| out.values().append_value(c.encode_utf8(&mut [0; 4])));
            } else {
                text.split(delimiter).for_each(|part| out.values().append_value(part));
            }
            out.append(true);
        }
        Ok(Arc::new(out.finish()))
    })
}

/// A separator pattern of STR_TO_MAP. If it has no special characters, it is matched as plain text instead of as a
/// regular expression.
enum Separator {
    Plain(String),
    #[cfg(feature = "regex")]
    Pattern(fancy_regex::Regex),
}

impl Separator {
    fn new(pattern: &str) -> Result<Separator, String> {
        if !pattern.is_empty() && !pattern.contains(|c| r"\.+*?()|[]{}^$".contains(c)) {
            return Ok(Separator::Plain(pattern.into()));
        }
        #[cfg(feature = "regex")]
        return regex(pattern).map(Separator::Pattern);
        #[cfg(not(feature = "regex"))]
        Err(super::without_regex())
    }

    fn matches<'a>(&'a self, text: &'a str) -> Box<dyn Iterator<Item = Result<Range<usize>, String>> + 'a> {
        match self {
            Separator::Plain(by) => Box::new(text.match_indices(by.as_str()).map(|(at, by)| Ok(at..at + by.len()))),
            #[cfg(feature = "regex")]
            Separator::Pattern(by) => Box::new(by.find_iter(text).map(|found| Ok(tried(found)?.range()))),
        }
    }
}

/// Splits the text at the separator's matches into at most `most` parts. Without a limit, trailing empty parts are removed.
fn cut<'t>(text: &'t str, by: &Separator, most: Option<usize>) -> Result<Vec<&'t str>, String> {
    let mut parts = Vec::new();
    let mut from = 0;
    for found in by.matches(text) {
        let found = found?;
        if most.is_some_and(|most| parts.len() + 1 >= most) {
            break;
        }
        // As in Java's `String.split`, an empty match at the start of the text produces no leading empty part.
        if found.end == 0 {
            continue;
        }
        parts.push(&text[from..found.start]);
        from = found.end;
    }

    parts.push(&text[from..]);
    while most.is_none() && parts.last().is_some_and(|part| part.is_empty()) {
        parts.pop();
    }
    Ok(parts)
}

/// STR_TO_MAP, as in `a=1,b=2`. A part without the second separator is a key with a NULL value; for duplicate keys, the
/// last one wins.
pub(super) fn to_map(given: usize, literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = [(1, ","), (2, "=")].map(|(place, default)| {
        let pattern = if place < given { literals.text(place) } else { Some(default) };
        pattern.map(Separator::new).transpose()
    });
    let [between, inside] = fixed;
    let between = between?;
    let inside = inside?;

    Ok(Box::new(move |args, rows| {
        let texts = args[0].texts();
        let patterns = [1, 2].map(|place| args.get(place).map(|arg| arg.texts()));
        let mut between = ParsedArgumentCache::new(between.as_ref(), Separator::new);
        let mut inside = ParsedArgumentCache::new(inside.as_ref(), Separator::new);
        let mut keys = StringBuilder::new();
        let mut values = StringBuilder::new();
        let mut lengths = Vec::with_capacity(rows);
        let mut valid = Vec::with_capacity(rows);

        for row in 0..rows {
            let given = |place: usize| match &patterns[place] {
                None => Some(""),
                Some(texts) => texts.get(row),
            };
            let (Some(text), Some(first), Some(second)) = (texts.get(row), given(0), given(1)) else {
                lengths.push(0);
                valid.push(false);
                continue;
            };

            let (mut entries, mut seen): (Vec<(&str, Option<&str>)>, HashMap<&str, usize>) = Default::default();
            if !text.is_empty() {
                for pair in cut(text, between.of(first)?, None)? {
                    let (key, value) = match cut(pair, inside.of(second)?, Some(2))?[..] {
                        [key, value] => (key, Some(value)),
                        _ => (pair, None),
                    };
                    let place = *seen.entry(key).or_insert(entries.len());
                    if place == entries.len() {
                        entries.push((key, value));
                    }
                    entries[place].1 = value;
                }
            }

            for (key, value) in &entries {
                keys.append_value(key);
                values.append_option(*value);
            }

            lengths.push(entries.len());
            valid.push(true);
        }

        let ty = DataType::Map(Box::new(DataType::String), Box::new(DataType::String));
        of_entries(&ty, Arc::new(keys.finish()), Arc::new(values.finish()), lengths, valid)
    }))
}
