//! REGEXP and related functions, with Java's syntax, on the `fancy_regex` crate. A literal pattern is compiled and
//! checked once at the start; a pattern from a column is recompiled when it changes.

mod labeled_value;

use super::{LiteralArguments, ParsedArgumentCache};
use crate::expr::value::{CellReader, ColumnOrConstant, I64Reader, Kernel, build, build_texts, write_some};
use arrow_array::builder::{ListBuilder, StringBuilder};
use arrow_array::types::Int32Type;
use arrow_array::{BooleanArray, StringArray};
use ef_proto::function::Builtin;
use ef_proto::function::pattern::translated;
use ef_proto::schema::DataType;
use fancy_regex::{NoExpand, Regex};
use labeled_value::{Extraction, LabeledValuePattern};
use std::sync::Arc;

pub(super) fn regex(pattern: &str) -> Result<Regex, String> {
    Regex::new(&translated(pattern)?).map_err(|e| format!("regular expression '{pattern}': {e}"))
}

/// Converts a matching error: look-around or backreferences may exceed the backtracking limit.
pub(super) fn tried<T>(result: fancy_regex::Result<T>) -> Result<T, String> {
    result.map_err(|e| format!("regular expression: {e}"))
}

/// The inputs of a regular expression function for one batch: each row's string, and the pattern to search in it.
struct Searches<'a> {
    texts: CellReader<&'a StringArray>,
    patterns: CellReader<&'a StringArray>,
    regexes: ParsedArgumentCache<'a, Regex>,
}

impl<'a> Searches<'a> {
    fn new(args: &'a [ColumnOrConstant], fixed: Option<&'a Regex>) -> Searches<'a> {
        Searches { texts: args[0].texts(), patterns: args[1].texts(), regexes: ParsedArgumentCache::new(fixed, regex) }
    }

    /// A row's string and regular expression. `None` if either is NULL.
    fn of(&mut self, row: usize) -> Result<Option<(&'a str, &Regex)>, String> {
        match self.texts.get(row).zip(self.patterns.get(row)) {
            Some((text, pattern)) => Ok(Some((text, self.regexes.of(pattern)?))),
            None => Ok(None),
        }
    }
}

pub(super) fn kernel(function: Builtin, types: &[DataType], literals: &LiteralArguments) -> Result<Kernel, String> {
    let fixed = literals.text(1).map(regex).transpose()?;
    let group_type = types.get(2).cloned();
    let labeled = fixed.as_ref().and_then(LabeledValuePattern::recognize);
    Ok(match function {
        Builtin::RegexpReplace => Box::new(move |args, rows| {
            let replacements = args[2].texts();
            let mut searches = Searches::new(args, fixed.as_ref());
            build_texts(rows, |row, out| {
                let Some(with) = replacements.get(row) else { return Ok(false) };
                // As in Flink, an invalid pattern gives NULL, and `$1` in the replacement is literal.
                let Ok(Some((text, regex))) = searches.of(row) else { return Ok(false) };
                out.extend_from_slice(tried(regex.try_replacen(text, 0, NoExpand(with)))?.as_bytes());
                Ok(true)
            })
        }),
        Builtin::Regexp => Box::new(move |args, rows| {
            let patterns = args[1].texts();
            let mut searches = Searches::new(args, fixed.as_ref());
            let mut out = BooleanArray::builder(rows);
            for row in 0..rows {
                match searches.of(row)? {
                    // As in Flink, an empty pattern matches nothing.
                    Some((text, regex)) => {
                        out.append_value(patterns.get(row) != Some("") && tried(regex.is_match(text))?);
                    }
                    None => out.append_null(),
                }
            }
            Ok(Arc::new(out.finish()))
        }),
        Builtin::RegexpCount => Box::new(move |args, rows| {
            let mut searches = Searches::new(args, fixed.as_ref());
            build::<Int32Type>(rows, &DataType::Int32, |row| {
                let Some((text, regex)) = searches.of(row)? else { return Ok(None) };
                let mut count = 0;
                for found in regex.find_iter(text) {
                    tried(found)?;
                    count += 1;
                }
                Ok(Some(count))
            })
        }),
        Builtin::RegexpInstr => Box::new(move |args, rows| {
            let mut searches = Searches::new(args, fixed.as_ref());
            build::<Int32Type>(rows, &DataType::Int32, |row| {
                let Some((text, regex)) = searches.of(row)? else { return Ok(None) };
                let found = tried(regex.find(text))?;
                Ok(Some(found.map_or(0, |found| text[..found.start()].chars().count() as i32 + 1)))
            })
        }),
        Builtin::RegexpSubstr => Box::new(move |args, rows| {
            let mut searches = Searches::new(args, fixed.as_ref());
            build_texts(rows, |row, out| {
                let Some((text, regex)) = searches.of(row)? else { return Ok(false) };
                Ok(write_some(tried(regex.find(text))?.map(|found| found.as_str()), out))
            })
        }),
        Builtin::RegexpExtractAll => Box::new(move |args, rows| {
            // Without a group argument, the function extracts capture group 1 of the regular expression.
            let groups = group_of(args, group_type.as_ref(), 1)?;
            let mut searches = Searches::new(args, fixed.as_ref());
            let mut out = ListBuilder::new(StringBuilder::new());

            for row in 0..rows {
                let group = groups(row).and_then(|group| usize::try_from(group).ok());
                let (Some((text, regex)), Some(group)) = (searches.of(row)?, group) else {
                    out.append_null();
                    continue;
                };

                if group >= regex.captures_len() {
                    out.append_null();
                    continue;
                }

                for found in regex.captures_iter(text) {
                    out.values().append_option(tried(found)?.get(group).map(|found| found.as_str()));
                }
                out.append(true);
            }
            Ok(Arc::new(out.finish()))
        }),
        _ => Box::new(move |args, rows| {
            let groups = group_of(args, group_type.as_ref(), 0)?;
            let mut searches = Searches::new(args, fixed.as_ref());
            build_texts(rows, |row, out| {
                let Some(group) = groups(row) else { return Ok(false) };
                if let Some(labeled) = labeled.as_ref().filter(|labeled| labeled.group == group)
                    && let Some(Extraction::Decided(value)) = searches.texts.get(row).map(|text| labeled.extract(text))
                {
                    return Ok(write_some(value, out));
                }

                let Some((text, regex)) = searches.of(row)? else { return Ok(false) };
                let captures = tried(regex.captures(text))?;
                let group = usize::try_from(group).ok();
                let found = captures.as_ref().and_then(|captures| captures.get(group?));
                Ok(write_some(found.map(|found| found.as_str()), out))
            })
        }),
    })
}

/// Returns a function that gives, for each row, the number of the regex capture group to extract.
fn group_of<'a>(
    args: &'a [ColumnOrConstant],
    ty: Option<&DataType>,
    default: i64,
) -> Result<Box<dyn Fn(usize) -> Option<i64> + 'a>, String> {
    match args.get(2).zip(ty) {
        None => Ok(Box::new(move |_| Some(default))),
        Some((groups, ty)) => {
            let groups = I64Reader::of(groups, ty).ok_or_else(|| format!("{ty} is not a group number"))?;
            Ok(Box::new(move |row| groups.get(row)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_what_they_do_in_java() {
        for (pattern, matching, others) in [
            (r"^\w+$", vec!["abc_1", "x\n"], vec!["Ärger", "", "a b", "x\n\n"]),
            (r"^\d+$", vec!["123"], vec!["١٢٣"]),
            ("(?i)^ärger$", vec!["ärger", "äRGER"], vec!["Ärger"]),
            ("(?iu)^ärger$", vec!["ärger", "Ärger"], vec!["arger"]),
            ("(?i)^[a-cx]+(?-i)Y$", vec!["abCXY"], vec!["abCXy", "dY"]),
            ("^(?i:a)b$", vec!["Ab", "ab"], vec!["AB"]),
            ("^.$", vec!["😀", "x"], vec!["\r", "\u{2028}", "xy"]),
            ("(?s)^.$", vec!["\n", "x"], vec!["xy"]),
            ("(?m)^b$", vec!["a\nb\nc", "a\r\nb"], vec!["ab"]),
            (r"a(?!b)", vec!["ac", "a"], vec!["ab"]),
            (r"(?<=\d)x", vec!["1x"], vec!["ax"]),
            (r"(.)\1", vec!["acc"], vec!["ab"]),
            (r"(?<c>.)-\k<c>", vec!["a-a"], vec!["a-b"]),
            (r"^\Qa.b[\E+$", vec!["a.b[["], vec!["axb["]),
            (r"^[\w&&[^\d]]+$", vec!["ab_"], vec!["a1"]),
            (r"^[\x41-\x43\-]+$", vec!["AB-C"], vec!["D"]),
            (r"^[a-]+$", vec!["a-a"], vec!["b"]),
            (r"^\p{Alpha}\p{Lu}\p{IsLatin}$", vec!["aÄß"], vec!["ÄÄß", "aaß"]),
            (r"^\u00e4\t\x7e<>_$", vec!["ä\t~<>_"], vec!["ä"]),
            ("(?x) a b # comment", vec!["ab"], vec!["a b"]),
            ("^[[:alpha:]_]+$", vec!["ab_"], vec!["a1", ":"]),
            ("^(?s:[^[:digit:]]*)\\z", vec!["a\n"], vec!["a1"]),
            ("^a{2,3}+$", vec!["aa", "aaa"], vec!["a", "aaaa"]),
            (r"\bx\b", vec!["a x b"], vec!["éxé"]),
        ] {
            let regex = regex(pattern).expect(pattern);
            for text in matching {
                assert!(regex.is_match(text).expect(pattern), "{pattern} is in {text:?}");
            }
            for text in others {
                assert!(!regex.is_match(text).expect(pattern), "{pattern} is not in {text:?}");
            }
        }
    }
}
