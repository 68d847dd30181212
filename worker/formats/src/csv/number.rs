//! Parses numbers as users and spreadsheets write them: `12,5`, `1.234,5`, `1 234`, `(5)`, `5-`.
//!
//! A number often reveals its decimal separator: `12,5` and `1.234,5` are unambiguous. `1,234` is ambiguous, and is
//! read like the file's other numbers, or rejected.

use ef_proto::connector::DecimalMark;

/// The result of converting a locale-formatted number, such as `1.234,5`, to standard notation.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NormalizedNumber {
    /// The number in standard notation: a decimal point and no thousands separators.
    Plain(Vec<u8>),
    /// The separator could mark thousands or a fraction, as in `1,234`.
    Ambiguous,
    /// The text is not a number.
    No,
}

/// A locale-formatted number split into its sign, digits with separators, and exponent.
struct Parts {
    negative: bool,
    /// The digits with their separators: `.`, `,`, and `_` in place of any other thousands separator.
    body: Vec<u8>,
    exponent: Vec<u8>,
}

/// Splits a number into its parts; None if it is not a number in any notation.
fn parts(text: &[u8]) -> Option<Parts> {
    let text = std::str::from_utf8(text).ok()?.trim();
    let bracketed = text.strip_prefix('(').and_then(|text| text.strip_suffix(')'));
    let minus = |c: char| matches!(c, '-' | '\u{2212}');
    let mut negative = bracketed.is_some();
    let mut text = bracketed.unwrap_or(text);
    if !negative {
        let signless = text.strip_prefix(minus).or_else(|| text.strip_suffix(minus));
        negative = signless.is_some();
        text = signless.or_else(|| text.strip_prefix('+')).unwrap_or(text);
    }

    let text = text.trim();
    let (body, exponent) = match text.find(['e', 'E']) {
        Some(at) => text.split_at(at),
        None => (text, ""),
    };
    let digits = exponent.get(1..).unwrap_or_default().trim_start_matches(['+', '-']);
    if !exponent.is_empty() && (digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit())) {
        return None;
    }

    let mark = |c: char| match c {
        '0'..='9' | '.' | ',' => Some(c as u8),
        ' ' | '\u{a0}' | '\u{2009}' | '\u{202f}' | '\'' | '\u{2019}' => Some(b'_'),
        _ => None,
    };
    let body = body.chars().map(mark).collect::<Option<Vec<u8>>>()?;
    body.iter().any(u8::is_ascii_digit).then(|| Parts { negative, body, exponent: exponent.as_bytes().to_vec() })
}

/// The decimal separator that a number reveals. `None` also for numbers without separators.
pub(crate) fn evidence(text: &[u8]) -> Option<DecimalMark> {
    let body = parts(text)?.body;
    let of = |mark| if mark == b'.' { DecimalMark::Point } else { DecimalMark::Comma };
    let other = |mark| if mark == b'.' { DecimalMark::Comma } else { DecimalMark::Point };
    let last = *body.iter().rev().find(|b| matches!(b, b'.' | b','))?;
    let count = body.iter().filter(|b| **b == last).count();
    if count > 1 {
        return groups(&body, Some(last)).then(|| other(last));
    }

    let at = body.iter().position(|b| *b == last)?;
    let whole = &body[..at];
    let fraction = &body[at + 1..];
    if !fraction.iter().all(u8::is_ascii_digit) || !groups(whole, None) {
        return None;
    }

    // The separator marks a fraction if it follows `0` or more than three digits, or is not followed by exactly three digits.
    let grouped = fraction.len() == 3 && (1..=3).contains(&whole.len()) && whole[0] != b'0';
    (!grouped).then(|| of(last))
}

/// Whether the separators in a number's integer part `whole` form groups of thousands. `mark`: the expected separator;
/// None: any single kind.
fn groups(whole: &[u8], mark: Option<u8>) -> bool {
    let Some(mark) = mark.or_else(|| whole.iter().copied().find(|b| !b.is_ascii_digit())) else { return true };
    let mut parts = whole.split(|b| *b == mark);
    let first = parts.next().unwrap_or_default();
    let digits = |part: &[u8]| part.iter().all(u8::is_ascii_digit);
    (1..=3).contains(&first.len()) && digits(first) && parts.all(|part| part.len() == 3 && digits(part))
}

/// Converts a locale-formatted number, such as `1.234,5`, to standard notation. `decimal`: the file's decimal
/// separator, if it is known.
pub(crate) fn respelled(text: &[u8], decimal: Option<DecimalMark>) -> NormalizedNumber {
    let Some(Parts { negative, body, exponent }) = parts(text) else { return NormalizedNumber::No };
    let Some(decimal) = decimal.or_else(|| evidence(text)) else {
        return match body.iter().any(|b| matches!(b, b'.' | b',')) {
            true if evidence_free(&body) => NormalizedNumber::Ambiguous,
            true => NormalizedNumber::No,
            false if groups(&body, None) => NormalizedNumber::Plain(plain(negative, &body, &[], &exponent)),
            false => NormalizedNumber::No,
        };
    };

    let mark = if decimal == DecimalMark::Point { b'.' } else { b',' };
    let (whole, fraction) = match body.iter().position(|b| *b == mark) {
        Some(at) => (&body[..at], &body[at + 1..]),
        None => (&body[..], &body[body.len()..]),
    };
    if (whole.is_empty() || groups(whole, None)) && fraction.iter().all(u8::is_ascii_digit) {
        NormalizedNumber::Plain(plain(negative, whole, fraction, &exponent))
    } else {
        NormalizedNumber::No
    }
}

/// Whether a number's only separator could mark either thousands or a three-digit fraction, as in `1,234`.
fn evidence_free(body: &[u8]) -> bool {
    body.iter().filter(|b| !b.is_ascii_digit()).count() == 1 && groups(body, None)
}

fn plain(negative: bool, whole: &[u8], fraction: &[u8], exponent: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(whole.len() + fraction.len() + exponent.len() + 2);
    out.extend(negative.then_some(b'-'));
    out.extend(whole.iter().filter(|b| b.is_ascii_digit()));
    if !fraction.is_empty() {
        out.push(b'.');
        out.extend_from_slice(fraction);
    }
    out.extend_from_slice(exponent);
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_in_their_notation_or_not_at_all() {
        let (comma, point) = (Some(DecimalMark::Comma), Some(DecimalMark::Point));
        for (text, decimal, expected) in [
            ("12,5", None, "12.5"),
            ("-0,123", None, "-0.123"),
            (",5", None, ".5"),
            ("1234,567", None, "1234.567"),
            ("1.234,5", None, "1234.5"),
            ("1,234.5", None, "1234.5"),
            ("1,234,567", None, "1234567"),
            ("1.234.567", None, "1234567"),
            ("1 234,567", None, "1234.567"),
            ("12'345.60", None, "12345.60"),
            ("1\u{a0}234", None, "1234"),
            ("\u{2212}5", None, "-5"),
            ("5,2-", None, "-5.2"),
            ("(1.234,50)", None, "-1234.50"),
            ("7,3e-2", None, "7.3e-2"),
            ("1,234", comma, "1.234"),
            ("1,234", point, "1234"),
            ("1.234", comma, "1234"),
            ("1.234", point, "1.234"),
            ("1,234", None, "ambiguous"),
            ("12,5", point, "no"),
            ("1,23,456", None, "no"),
            ("1.2.3", None, "no"),
            ("10.0.0.1", None, "no"),
            ("2026-01-02", None, "no"),
            ("12 5", None, "no"),
            ("1,234.567,8", None, "no"),
            ("", None, "no"),
            ("-", None, "no"),
            ("about 5", None, "no"),
            ("5 bar", None, "no"),
            ("e5", None, "no"),
        ] {
            let found = match respelled(text.as_bytes(), decimal) {
                NormalizedNumber::Plain(text) => String::from_utf8(text).expect("digits"),
                NormalizedNumber::Ambiguous => "ambiguous".into(),
                NormalizedNumber::No => "no".into(),
            };
            assert_eq!(found, expected, "{text} with {decimal:?}");
        }
    }

    #[test]
    fn only_what_can_mean_one_thing_is_evidence() {
        let (comma, point) = (Some(DecimalMark::Comma), Some(DecimalMark::Point));
        for (text, expected) in [
            ("12,5", comma),
            ("12.5", point),
            ("0,123", comma),
            ("0.123", point),
            ("1.234.567", comma),
            ("1,234,567", point),
            ("1,234", None),
            ("1.234", None),
            ("1234", None),
            ("10.0.0.1", None),
            ("01.02.2026", None),
        ] {
            assert_eq!(evidence(text.as_bytes()), expected, "{text}");
        }
    }
}
