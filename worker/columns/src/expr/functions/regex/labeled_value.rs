//! The fast path of REGEXP_EXTRACT for a value after a label, as in `id=(\d+)` or `(&|^)user=([^&]*)`.
//!
//! A substring search and a scan replace the three passes in which the regex engine finds a group. Character classes are
//! known only for ASCII, so the engine still decides wherever another character would be tested.

use fancy_regex::{Assertion, Expr, Regex};
use memchr::memmem::Finder;

/// Whether each ASCII character is in a class.
type AsciiClass = [bool; 128];

/// A pattern of an optional separator, a literal label, and a final group that repeats a character class.
pub struct LabeledValuePattern {
    separator: Option<Separator>,
    label: Finder<'static>,
    value_class: AsciiClass,
    value_len_min: usize,
    /// The number of the final group.
    pub group: i64,
}

/// What must precede the label: one character, or the start of the string.
struct Separator {
    class: AsciiClass,
    matches_start: bool,
}

pub enum Extraction<'a> {
    Decided(Option<&'a str>),
    Undecided,
}

impl LabeledValuePattern {
    /// None if the pattern has another shape.
    pub fn recognize(regex: &Regex) -> Option<LabeledValuePattern> {
        let tree = Expr::parse_tree(regex.as_str()).ok()?;
        let Expr::Concat(parts) = &tree.expr else { return None };
        let [leading @ .., Expr::Group(value)] = &parts[..] else { return None };
        let Expr::Repeat { child, lo, hi: usize::MAX, greedy: true } = &**value else { return None };

        let mut separator = None;
        let mut label = String::new();
        for (index, part) in leading.iter().enumerate() {
            match part {
                Expr::Literal { val, casei: false } => label.push_str(val),
                _ if index == 0 => {
                    separator.insert(Separator { class: [false; 128], matches_start: false }).add_alternatives(part)?;
                }
                _ => return None,
            }
        }

        // A label of one repeated character could follow both the start and a separator there, and the order of the
        // alternatives would decide.
        let first_byte = label.bytes().next()?;
        if separator.is_some() && label.bytes().all(|byte| byte == first_byte) {
            return None;
        }

        Some(LabeledValuePattern {
            separator,
            label: Finder::new(&label).into_owned(),
            value_class: build_ascii_class(child)?,
            value_len_min: *lo,
            group: regex.captures_len() as i64 - 1,
        })
    }

    /// Finds the final group of the first match.
    pub fn extract<'a>(&self, text: &'a str) -> Extraction<'a> {
        let bytes = text.as_bytes();
        let mut search_start = 0;
        while let Some(offset) = self.label.find(&bytes[search_start..]) {
            let label_start = search_start + offset;
            search_start = label_start + 1;
            let is_separated = match (&self.separator, bytes[..label_start].last()) {
                (None, _) => true,
                (Some(separator), None) => separator.matches_start,
                (Some(separator), Some(byte @ 0..128)) => separator.class[usize::from(*byte)],
                (Some(_), Some(_)) => return Extraction::Undecided,
            };
            if !is_separated {
                continue;
            }

            let rest = &text[label_start + self.label.needle().len()..];
            let length =
                rest.bytes().take_while(|byte| byte.is_ascii() && self.value_class[usize::from(*byte)]).count();
            if rest.as_bytes().get(length).is_some_and(|byte| !byte.is_ascii()) {
                return Extraction::Undecided;
            }
            if length >= self.value_len_min {
                return Extraction::Decided(Some(&rest[..length]));
            }
        }
        Extraction::Decided(None)
    }
}

impl Separator {
    fn add_alternatives(&mut self, expr: &Expr) -> Option<()> {
        match expr {
            Expr::Group(inner) => self.add_alternatives(inner)?,
            Expr::Alt(alternatives) => alternatives.iter().try_for_each(|inner| self.add_alternatives(inner))?,
            Expr::Assertion(Assertion::StartText) => self.matches_start = true,
            _ => self.class.iter_mut().zip(build_ascii_class(expr)?).for_each(|(old, new)| *old |= new),
        }
        Some(())
    }
}

/// None unless the expression matches exactly one character.
fn build_ascii_class(expr: &Expr) -> Option<AsciiClass> {
    match expr {
        Expr::Literal { val, casei: false } if val.len() == 1 => {
            Some(std::array::from_fn(|code| val.as_bytes() == [code as u8]))
        }
        Expr::Delegate { inner, casei: false } if inner.starts_with('[') => {
            let regex = Regex::new(inner).ok()?;
            let mut class = [false; 128];
            for (is_member, character) in class.iter_mut().zip('\0'..) {
                *is_member = regex.is_match(character.to_string().as_str()).ok()?;
            }
            Some(class)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::regex;
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn extracted_values_equal_those_of_the_regex_engine() {
        let mut rng = SmallRng::seed_from_u64(1);
        let pieces = ["a_=", "a_=", "a", "aa", "&", "&", "?", "1", "23", "é", "\n", "]", "\\", " "];
        for pattern in [
            "(&|^)a_=([^&]*)",
            r"[?&]a_=(\d+)",
            r"(?:^|\s|(\]))a_=(\w{2,})",
            "^a_=(.*)",
            r"aa([\w&&[^a]]+)",
            r"é([^\]\\]+)",
            "[^a]a_=(a*)",
        ] {
            let regex = regex(pattern).unwrap();
            let labeled = LabeledValuePattern::recognize(&regex).expect(pattern);
            for _ in 0..1_500 {
                let text: String =
                    (0..rng.random_range(0..9)).map(|_| pieces[rng.random_range(0..pieces.len())]).collect();
                let captures = regex.captures(text.as_str()).unwrap();
                let expected = captures.and_then(|captures| Some(captures.get(labeled.group as usize)?.as_str()));
                match labeled.extract(&text) {
                    Extraction::Decided(value) => assert_eq!(value, expected, "{pattern} in {text:?}"),
                    Extraction::Undecided => assert!(!text.is_ascii()),
                }
            }
        }

        for pattern in ["a=(.*)b", "a=(.*?)", "a=(.{1,3})", "(?m)^a=(.*)", "(?iu)a=(.*)", "(a|^)aa(.*)", "(ab|c)a=(.*)"]
        {
            assert!(LabeledValuePattern::recognize(&regex(pattern).unwrap()).is_none(), "{pattern}");
        }
    }
}
