//! SIMILAR TO as a regular expression, when the pattern is a literal.

use crate::text::build::{call, string};
use crate::text::error::PlannerError;
use crate::text::token::unsupported;
use datafusion_sql::sqlparser::ast::{Expr, Ident, UnaryOperator, Value, ValueWithSpan};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;

/// `input [NOT] SIMILAR TO pattern [ESCAPE escape]` as a call of REGEXP.
pub fn rewritten(
    input: &Expr,
    pattern: &Expr,
    escape: Option<&ValueWithSpan>,
    negated: bool,
    at: TokenSpan,
) -> Result<Expr, PlannerError> {
    let refused = |what: &str| Err(unsupported(what, at, "accepted: LIKE, REGEXP(string, pattern)"));
    let Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(pattern), .. }) = pattern else {
        return refused("SIMILAR TO without a literal pattern");
    };

    let escape = match escape.map(|value| value.value.clone().into_string().unwrap_or_default()) {
        None => None,
        Some(text) => match (text.chars().next(), text.chars().count()) {
            (Some(c), 1) => Some(c),
            _ => return refused("an ESCAPE that is not exactly one character"),
        },
    };

    let Some(regex) = regex(pattern, escape) else { return refused("this pattern of SIMILAR TO") };
    let matches = call(Ident::with_span(at, Builtin::Regexp.name()), vec![input.clone(), string(&regex)]);
    Ok(if negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(matches) } } else { matches })
}

/// Translates the pattern to a regex for the whole string: `%` is any string, `_` any character, and SQL's other
/// metacharacters are those of regular expressions. Returns None for a trailing escape or an unclosed bracket.
fn regex(pattern: &str, escape: Option<char>) -> Option<String> {
    let mut out = String::from("^(?s:");
    let mut rest = pattern;
    while let Some(c) = take(&mut rest) {
        match c {
            c if Some(c) == escape => literal(take(&mut rest)?, &mut out),
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '|' | '*' | '+' | '?' | '(' | ')' | '{' | '}' => out.push(c),
            '[' => bracket(&mut rest, &mut out)?,
            c => literal(c, &mut out),
        }
    }

    // Anchor the regex with `\z`, because `$` would also match before a trailing newline.
    out.push_str(r")\z");
    Some(out)
}

fn take(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let c = chars.next();
    *rest = chars.as_str();
    c
}

fn literal(c: char, out: &mut String) {
    if "\\.+*?()|[]{}^$#&-~".contains(c) {
        out.push('\\');
    }
    out.push(c);
}

/// Translates a SIMILAR TO character class, starting after its `[`: characters and ranges, perhaps after `^`, and named
/// classes such as `[:ALPHA:]`.
fn bracket(rest: &mut &str, out: &mut String) -> Option<()> {
    out.push('[');
    loop {
        if let Some(class) = rest.strip_prefix("[:") {
            let (name, behind) = class.split_once(":]")?;
            out.push_str(&format!("[:{}:]", name.to_ascii_lowercase()));
            *rest = behind;
            continue;
        }
        match take(rest)? {
            ']' => break,
            c @ ('^' | '-') => out.push(c),
            c => literal(c, out),
        }
    }

    out.push(']');
    Some(())
}

#[cfg(test)]
mod tests {
    use super::regex;

    #[test]
    fn patterns_of_sql_become_regular_expressions_of_the_whole_text() {
        for (pattern, expected) in [
            ("a%_", "^(?s:a.*.)\\z"),
            ("(ab|c)+[0-9x]?", "^(?s:(ab|c)+[0-9x]?)\\z"),
            ("[^[:ALPHA:]]{2}", "^(?s:[^[:alpha:]]{2})\\z"),
            ("1.5$", "^(?s:1\\.5\\$)\\z"),
            ("10!%", "^(?s:10%)\\z"),
        ] {
            assert_eq!(regex(pattern, Some('!')).as_deref(), Some(expected), "{pattern}");
        }
        assert_eq!(regex("[a", None), None);
        assert_eq!(regex("a!", Some('!')), None);
    }
}
