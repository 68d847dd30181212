//! SIMILAR TO as a regular expression, when the pattern is a literal.

use crate::text::build::{build_call, negate_if, string_literal};
use crate::text::error::PlannerError;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{Expr, Ident, Value, ValueWithSpan};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;

/// `input [NOT] SIMILAR TO pattern [ESCAPE escape]` as a call of REGEXP.
pub fn rewrite_similar_to(
    input: &Expr,
    pattern: &Expr,
    escape: Option<&ValueWithSpan>,
    negated: bool,
    span: TokenSpan,
) -> Result<Expr, PlannerError> {
    let reject = |construct: &str| Err(unsupported(construct, span, "accepted: LIKE, REGEXP(string, pattern)"));
    let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(pattern), .. }) = pattern else {
        return reject("SIMILAR TO without a literal pattern");
    };

    let escape = match escape.map(|value| value.value.clone().into_string().unwrap_or_default()) {
        None => None,
        Some(text) => match (text.chars().next(), text.chars().count()) {
            (Some(c), 1) => Some(c),
            _ => return reject("an ESCAPE that is not exactly one character"),
        },
    };

    let Some(regex) = pattern_to_regex(pattern, escape) else { return reject("this pattern of SIMILAR TO") };
    let matches =
        build_call(Ident::with_span(span, Builtin::Regexp.name()), vec![input.clone(), string_literal(&regex)]);
    Ok(negate_if(negated, matches))
}

/// Translates the pattern to a regex for the whole string: `%` is any string, `_` any character, and SQL's other
/// metacharacters are those of regular expressions. Returns None for a trailing escape or an unclosed bracket.
fn pattern_to_regex(pattern: &str, escape: Option<char>) -> Option<String> {
    let mut regex = String::from("^(?s:");
    let mut rest = pattern;
    while let Some(c) = take_first_char(&mut rest) {
        match c {
            c if Some(c) == escape => push_regex_escaped(take_first_char(&mut rest)?, &mut regex),
            '%' => regex.push_str(".*"),
            '_' => regex.push('.'),
            '|' | '*' | '+' | '?' | '(' | ')' | '{' | '}' => regex.push(c),
            '[' => translate_character_class(&mut rest, &mut regex)?,
            c => push_regex_escaped(c, &mut regex),
        }
    }

    // Anchor the regex with `\z`, because `$` would also match before a trailing newline.
    regex.push_str(r")\z");
    Some(regex)
}

fn take_first_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let c = chars.next();
    *rest = chars.as_str();
    c
}

fn push_regex_escaped(c: char, regex: &mut String) {
    if "\\.+*?()|[]{}^$#&-~".contains(c) {
        regex.push('\\');
    }
    regex.push(c);
}

/// Translates a SIMILAR TO character class, starting after its `[`: characters and ranges, perhaps after `^`, and named
/// classes such as `[:ALPHA:]`.
fn translate_character_class(rest: &mut &str, regex: &mut String) -> Option<()> {
    regex.push('[');
    loop {
        if let Some(class) = rest.strip_prefix("[:") {
            let (name, after_class) = class.split_once(":]")?;
            regex.push_str(&format!("[:{}:]", name.to_ascii_lowercase()));
            *rest = after_class;
            continue;
        }
        match take_first_char(rest)? {
            ']' => break,
            c @ ('^' | '-') => regex.push(c),
            c => push_regex_escaped(c, regex),
        }
    }

    regex.push(']');
    Some(())
}

#[cfg(test)]
mod tests {
    use super::pattern_to_regex;

    #[test]
    fn patterns_of_sql_become_regular_expressions_of_the_whole_text() {
        for (pattern, expected) in [
            ("a%_", "^(?s:a.*.)\\z"),
            ("(ab|c)+[0-9x]?", "^(?s:(ab|c)+[0-9x]?)\\z"),
            ("[^[:ALPHA:]]{2}", "^(?s:[^[:alpha:]]{2})\\z"),
            ("1.5$", "^(?s:1\\.5\\$)\\z"),
            ("10!%", "^(?s:10%)\\z"),
        ] {
            assert_eq!(pattern_to_regex(pattern, Some('!')).as_deref(), Some(expected), "{pattern}");
        }
        assert_eq!(pattern_to_regex("[a", None), None);
        assert_eq!(pattern_to_regex("a!", Some('!')), None);
    }
}
