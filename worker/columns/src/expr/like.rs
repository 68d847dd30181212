//! LIKE and ILIKE: `%` any characters, `_` one character, an escape character where the statement names one. Patterns
//! that are an equality, a prefix, a suffix or a substring have fast paths.

use super::value::Kernel;
use arrow_array::{ArrayRef, BooleanArray};
use memchr::memmem::Finder;
use std::sync::Arc;

/// A piece of a SQL LIKE pattern: literal text, `_` (one character) or `%` (any characters).
enum PatternToken {
    Text(String),
    One,
    Many,
}

/// A compiled SQL LIKE pattern, with fast paths for simple patterns such as a prefix.
enum Matcher {
    All,
    Equal(String),
    Prefix(String),
    Suffix(String),
    Contains(Box<Finder<'static>>),
    General(Vec<PatternToken>),
}

fn matcher(pattern: &str, escape: Option<char>) -> Result<Matcher, String> {
    let mut parts: Vec<PatternToken> = Vec::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        let literal = match c {
            c if Some(c) == escape => match chars.next() {
                Some(next) if next == '%' || next == '_' || Some(next) == escape => next,
                _ => {
                    return Err(format!(
                        "LIKE pattern '{pattern}': escape `{c}` must be followed by `%`, `_` or itself"
                    ));
                }
            },
            '%' => {
                if !matches!(parts.last(), Some(PatternToken::Many)) {
                    parts.push(PatternToken::Many);
                }
                continue;
            }
            '_' => {
                parts.push(PatternToken::One);
                continue;
            }
            c => c,
        };

        match parts.last_mut() {
            Some(PatternToken::Text(text)) => text.push(literal),
            _ => parts.push(PatternToken::Text(literal.into())),
        }
    }

    Ok(match parts.as_slice() {
        [] => Matcher::Equal(String::new()),
        [PatternToken::Many] => Matcher::All,
        [PatternToken::Text(t)] => Matcher::Equal(t.clone()),
        [PatternToken::Text(t), PatternToken::Many] => Matcher::Prefix(t.clone()),
        [PatternToken::Many, PatternToken::Text(t)] => Matcher::Suffix(t.clone()),
        [PatternToken::Many, PatternToken::Text(t), PatternToken::Many] => {
            Matcher::Contains(Box::new(Finder::new(t).into_owned()))
        }
        _ => Matcher::General(parts),
    })
}

impl Matcher {
    fn matches(&self, text: &str) -> bool {
        match self {
            Matcher::All => true,
            Matcher::Equal(t) => text == t,
            Matcher::Prefix(t) => text.starts_with(t.as_str()),
            Matcher::Suffix(t) => text.ends_with(t.as_str()),
            Matcher::Contains(finder) => finder.find(text.as_bytes()).is_some(),
            Matcher::General(parts) => general(parts, text),
        }
    }
}

/// Matches a general LIKE pattern, backtracking only to the last `%`. Needs linear memory, and at worst text × pattern time.
fn general(parts: &[PatternToken], text: &str) -> bool {
    let mut part = 0;
    let mut rest = text;
    let mut back: Option<(usize, &str)> = None;
    loop {
        let step = match parts.get(part) {
            None if rest.is_empty() => return true,
            None => None,
            Some(PatternToken::Many) if part + 1 == parts.len() => return true,
            Some(PatternToken::Many) => {
                part += 1;
                back = Some((part, rest));
                continue;
            }
            Some(PatternToken::One) => rest.chars().next().map(|c| c.len_utf8()),
            Some(PatternToken::Text(t)) => rest.starts_with(t.as_str()).then_some(t.len()),
        };

        match (step, &mut back) {
            (Some(length), _) => {
                rest = &rest[length..];
                part += 1;
            }
            (None, Some((after, from))) => {
                let Some(c) = from.chars().next() else { return false };
                *from = &from[c.len_utf8()..];
                if let Some(PatternToken::Text(next)) = parts.get(*after) {
                    // The first byte of a character occurs only where characters begin.
                    let Some(skipped) = memchr::memchr(next.as_bytes()[0], from.as_bytes()) else { return false };
                    *from = &from[skipped..];
                }
                (part, rest) = (*after, *from);
            }
            (None, None) => return false,
        }
    }
}

/// The kernel of `input [NOT] LIKE pattern`; `constant` is the pattern where it is a literal.
pub(crate) fn kernel(
    constant: Option<&str>,
    escape: Option<char>,
    negated: bool,
    ignore_case: bool,
) -> Result<Kernel, String> {
    let fold = move |text: &str| if ignore_case { text.to_lowercase() } else { text.to_string() };
    if let Some(pattern) = constant {
        let matcher = matcher(&fold(pattern), escape)?;
        return Ok(Box::new(move |args, rows| {
            let input = args[0].texts();
            Ok(booleans(rows, |row| {
                let text = input.get(row)?;
                let found = if ignore_case { matcher.matches(&text.to_lowercase()) } else { matcher.matches(text) };
                Some(found != negated)
            }))
        }));
    }

    Ok(Box::new(move |args, rows| {
        let input = args[0].texts();
        let pattern = args[1].texts();
        let mut last: Option<(&str, Matcher)> = None;
        let mut out = BooleanArray::builder(rows);

        for row in 0..rows {
            let (Some(text), Some(now)) = (input.get(row), pattern.get(row)) else {
                out.append_null();
                continue;
            };
            if last.as_ref().is_none_or(|(known, _)| *known != now) {
                last = Some((now, matcher(&fold(now), escape)?));
            }
            let found = last.as_ref().is_some_and(|(_, matcher)| matcher.matches(&fold(text)));
            out.append_value(found != negated);
        }
        Ok(Arc::new(out.finish()))
    }))
}

pub(crate) fn booleans(rows: usize, f: impl FnMut(usize) -> Option<bool>) -> ArrayRef {
    Arc::new((0..rows).map(f).collect::<BooleanArray>())
}
