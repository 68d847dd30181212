//! JSON paths as Flink accepts them: `$.key.other[0]['quoted key'][*]`, `$..key` and `$.list[?(@.n > 1)]`, optionally
//! preceded by `lax` or `strict`.

use super::document::{self, JsonValueKind};
use serde_json::Value;
use serde_json::value::RawValue;
use std::cmp::Ordering;

/// Maximum nesting depth of a filter in a JSON path.
const LEVELS_MAX: usize = 20;

/// A parsed JSON path, such as `$.list[0].name`, as JSON_VALUE and related SQL functions take it.
#[derive(Debug)]
pub struct JsonPath {
    /// In lax mode a missing value is empty rather than an error.
    pub is_lax: bool,
    pub steps: Vec<Step>,
}

/// One step of a JSON path, such as a key, an array index or a filter.
#[derive(Debug)]
pub enum Step {
    Key(String),
    /// An array index, counted from the end if it is negative.
    Index(i64),
    /// The JSON path wildcard `*`, which selects all items of an array or all fields of an object.
    Each,
    /// The JSON path step `..`, which selects the value itself and all its descendants.
    Below,
    /// The items that pass this filter.
    Where(PathFilter),
}

/// The condition of a filter in a JSON path, as in `[?(@.n > 1)]`.
#[derive(Debug)]
pub enum PathFilter {
    All(Vec<PathFilter>),
    Any(Vec<PathFilter>),
    Not(Box<PathFilter>),
    /// A filter condition that holds if this JSON path matches a value.
    Exists(Vec<Step>),
    Compare(Vec<Step>, Comparison, Value),
}

/// A comparison operator in a JSON path filter, as a test on the ordering of two values (`None` if they are not
/// comparable).
type Comparison = fn(Option<Ordering>) -> bool;

/// The result of evaluating a JSON path.
#[derive(Debug)]
pub enum PathMatch<'a> {
    Nothing,
    One(&'a RawValue),
    /// The matches of a path that can match several values.
    Many(Vec<&'a RawValue>),
}

impl JsonPath {
    pub fn parse(path: &str) -> Result<JsonPath, String> {
        let wrong = || {
            format!(
                "JSON path '{path}': expected `$`, then `.key`, `['key']`, `[index]`, `[*]`, `..key` or `[?(@.key > 1)]`"
            )
        };
        let text = path.trim();
        let mode = text.split_once(char::is_whitespace).filter(|(mode, _)| !mode.starts_with('$'));
        let (is_lax, text) = match mode {
            Some((mode, rest)) if mode.eq_ignore_ascii_case("lax") => (true, rest.trim_start()),
            Some((mode, rest)) if mode.eq_ignore_ascii_case("strict") => (false, rest.trim_start()),
            _ => (false, text),
        };
        let rest = text.strip_prefix('$').ok_or_else(wrong)?;
        match steps(rest, &['.', '['], LEVELS_MAX) {
            Some((steps, "")) => Ok(JsonPath { is_lax, steps }),
            _ => Err(wrong()),
        }
    }

    /// Finds the path in a document that is not parsed yet. Invalid JSON has no match.
    pub fn find_in<'a>(&self, text: &'a str) -> PathMatch<'a> {
        let (document, steps) = match self.steps.as_slice() {
            [Step::Key(key), rest @ ..] => (document::read_field(text, key), rest),
            steps => (document::read(text), steps),
        };
        document.map_or(PathMatch::Nothing, |document| find(steps, document))
    }
}

fn find<'a>(steps: &[Step], document: &'a RawValue) -> PathMatch<'a> {
    let is_single = |step: &&Step| matches!(step, Step::Key(_) | Step::Index(_));
    let (first, rest) = steps.split_at(steps.iter().take_while(is_single).count());
    let Some(at) = first.iter().try_fold(document, |at, step| step.of(at)) else { return PathMatch::Nothing };
    if rest.is_empty() {
        return PathMatch::One(at);
    }
    let mut found = vec![at];
    for step in rest {
        found = found.into_iter().flat_map(|at| step.all(at)).collect();
    }
    PathMatch::Many(found)
}

impl Step {
    /// Applies a step that selects a single value.
    fn of<'a>(&self, at: &'a RawValue) -> Option<&'a RawValue> {
        match self {
            Step::Key(key) => document::field(at, key),
            Step::Index(index) => {
                let items = document::items(at);
                let index = if *index < 0 { items.len() as i64 + index } else { *index };
                items.get(usize::try_from(index).ok()?).copied()
            }
            Step::Each | Step::Below | Step::Where(_) => None,
        }
    }

    fn all<'a>(&self, at: &'a RawValue) -> Vec<&'a RawValue> {
        match self {
            Step::Key(_) | Step::Index(_) => self.of(at).into_iter().collect(),
            Step::Each => inside(at),
            Step::Below => {
                let mut found = Vec::new();
                let mut waiting = vec![at];
                while let Some(next) = waiting.pop() {
                    found.push(next);
                    waiting.extend(inside(next).into_iter().rev());
                }
                found
            }
            Step::Where(test) => match document::kind(at) {
                JsonValueKind::List => document::items(at).into_iter().filter(|item| test.holds(item)).collect(),
                _ => Some(at).filter(|at| test.holds(at)).into_iter().collect(),
            },
        }
    }
}

fn inside(at: &RawValue) -> Vec<&RawValue> {
    match document::kind(at) {
        JsonValueKind::Object => document::fields(at).into_iter().map(|(_, value)| value).collect(),
        JsonValueKind::List => document::items(at),
        _ => Vec::new(),
    }
}

impl PathFilter {
    fn holds(&self, at: &RawValue) -> bool {
        match self {
            PathFilter::All(tests) => tests.iter().all(|test| test.holds(at)),
            PathFilter::Any(tests) => tests.iter().any(|test| test.holds(at)),
            PathFilter::Not(test) => !test.holds(at),
            PathFilter::Exists(steps) => match find(steps, at) {
                PathMatch::Nothing => false,
                PathMatch::One(_) => true,
                PathMatch::Many(found) => !found.is_empty(),
            },
            PathFilter::Compare(steps, passes, with) => match find(steps, at) {
                PathMatch::One(value) => {
                    serde_json::from_str(value.get()).is_ok_and(|value: Value| passes(compare(&value, with)))
                }
                _ => false,
            },
        }
    }
}

/// Compares two JSON values. `None` if they are not comparable.
fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => a.as_f64()?.partial_cmp(&b.as_f64()?),
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        _ => (a == b).then_some(Ordering::Equal),
    }
}

const COMPARISONS: [(&str, Comparison); 6] = [
    ("==", |order| order == Some(Ordering::Equal)),
    ("!=", |order| order != Some(Ordering::Equal)),
    ("<=", |order| order.is_some_and(Ordering::is_le)),
    (">=", |order| order.is_some_and(Ordering::is_ge)),
    ("<", |order| order == Some(Ordering::Less)),
    (">", |order| order == Some(Ordering::Greater)),
];

/// Parses the steps of a JSON path and returns the remaining input. `ends` holds the characters that end a name after a dot.
fn steps<'t>(mut rest: &'t str, ends: &[char], levels: usize) -> Option<(Vec<Step>, &'t str)> {
    let mut steps = Vec::new();
    loop {
        let after_dots = match (rest.strip_prefix(".."), rest.strip_prefix('.')) {
            (Some(after), _) => {
                steps.push(Step::Below);
                Some(after)
            }
            (None, after) => after,
        };

        match after_dots {
            // `$.['key']` is `$['key']`.
            Some(after) if after.starts_with('[') => rest = after,
            Some(after) => {
                let (name, after) = after.split_at(after.find(ends).unwrap_or(after.len()));
                steps.push(match name {
                    "" => return None,
                    "*" => Step::Each,
                    name => Step::Key(name.into()),
                });
                rest = after;
            }
            None => {
                let Some(after) = rest.strip_prefix('[') else { return Some((steps, rest)) };
                let (step, after) = bracket(after.trim_start(), levels)?;
                steps.push(step);
                rest = after.trim_start().strip_prefix(']')?;
            }
        }
    }
}

/// Parses the contents of `[…]` and returns the remaining input.
fn bracket(text: &str, levels: usize) -> Option<(Step, &str)> {
    if let Some(after) = text.strip_prefix('*') {
        return Some((Step::Each, after));
    }
    if let Some(after) = text.strip_prefix('?') {
        let (test, after) = any(after.trim_start().strip_prefix('(')?, levels.checked_sub(1)?)?;
        return Some((Step::Where(test), after.strip_prefix(')')?));
    }
    if let Some((key, after)) = quoted(text) {
        return Some((Step::Key(key), after));
    }
    let (index, after) = text.split_at(text.find(']')?);
    Some((Step::Index(index.trim().parse().ok()?), after))
}

/// Parses a single- or double-quoted string and returns the remaining input.
fn quoted(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|c| matches!(c, '\'' | '"'))?;
    let mut inside = String::new();
    let mut is_escaped = false;
    for (at, c) in text.char_indices().skip(1) {
        match c {
            _ if is_escaped => {
                inside.push(c);
                is_escaped = false;
            }
            '\\' => is_escaped = true,
            c if c == quote => return Some((inside, &text[at + 1..])),
            c => inside.push(c),
        }
    }
    None
}

fn any(text: &str, levels: usize) -> Option<(PathFilter, &str)> {
    joined(text, "||", PathFilter::Any, |text| joined(text, "&&", PathFilter::All, |text| one(text, levels)))
}

fn joined<'t>(
    text: &'t str,
    by: &str,
    join: fn(Vec<PathFilter>) -> PathFilter,
    part: impl Fn(&'t str) -> Option<(PathFilter, &'t str)>,
) -> Option<(PathFilter, &'t str)> {
    let (first, mut rest) = part(text)?;
    let mut tests = vec![first];
    while let Some(after) = rest.trim_start().strip_prefix(by) {
        let (test, after) = part(after)?;
        tests.push(test);
        rest = after;
    }
    let test = if tests.len() == 1 { tests.remove(0) } else { join(tests) };
    Some((test, rest.trim_start()))
}

fn one(text: &str, levels: usize) -> Option<(PathFilter, &str)> {
    let text = text.trim_start();
    let levels = levels.checked_sub(1)?;
    if let Some(after) = text.strip_prefix('!') {
        let (test, after) = one(after, levels)?;
        return Some((PathFilter::Not(Box::new(test)), after));
    }
    if let Some(after) = text.strip_prefix('(') {
        let (test, after) = any(after, levels)?;
        return Some((test, after.strip_prefix(')')?));
    }

    let ends = ['.', '[', ' ', '=', '!', '<', '>', '&', '|', ')'];
    let (steps, rest) = steps(text.strip_prefix('@')?, &ends, levels)?;
    let rest = rest.trim_start();
    let comparison = COMPARISONS.iter().find_map(|(sign, passes)| Some((*passes, rest.strip_prefix(sign)?)));
    let Some((passes, after)) = comparison else { return Some((PathFilter::Exists(steps), rest)) };
    let after = after.trim_start();
    let (with, rest) = match quoted(after) {
        Some((text, rest)) => (Value::String(text), rest),
        None => {
            let (word, rest) = after.split_at(after.find([' ', '&', '|', ')']).unwrap_or(after.len()));
            (serde_json::from_str(word).ok()?, rest)
        }
    };
    Some((PathFilter::Compare(steps, passes, with), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(path: &str) -> String {
        let text = r#"{"a":{"b c":[10,20,30],"n":null},"l":[{"n":1,"s":"x"},{"n":2},{"n":3,"s":"y"}]}"#;
        match JsonPath::parse(path).unwrap_or_else(|e| panic!("{e}")).find_in(text) {
            PathMatch::Nothing => "nothing".into(),
            PathMatch::One(value) => value.get().into(),
            PathMatch::Many(values) => format!("many {}", values.iter().map(|v| v.get()).collect::<Vec<_>>().join(" ")),
        }
    }

    #[test]
    fn paths_lead_where_flinks_do() {
        for (path, expected) in [
            ("$.a.n", "null"),
            ("$.a['b c'][1]", "20"),
            ("lax $.a[\"b c\"][-1]", "30"),
            ("$.['a'].['b c'][0]", "10"),
            ("strict $.a.b", "nothing"),
            ("$.a.b[*]", "nothing"),
            ("$.l[*].n", "many 1 2 3"),
            ("$.l[*].s", "many \"x\" \"y\""),
            ("$..n", "many null 1 2 3"),
            ("$.a.*", "many [10,20,30] null"),
            ("$.l[?(@.n > 1)].n", "many 2 3"),
            ("$.l[?(@.s)].n", "many 1 3"),
            ("$.l[?(!@.s || @.s == 'y' && @.n>=3)].n", "many 2 3"),
            ("$.l[?(@.n != 2 && (@.s == \"x\" || @.n < 1))].n", "many 1"),
            ("$.l[?(@.n > 9)]", "many "),
        ] {
            assert_eq!(found(path), expected, "{path}");
        }
    }

    #[test]
    fn invalid_paths_are_refused() {
        let deep = format!("$[?({}@.a{})]", "(".repeat(100_000), ")".repeat(100_000));
        for path in ["", "a.b", "$a", "$.", "$[", "$[x]", "$['a]", "$[?(@.a >)]", "$[?(a)]", "$[?(@.a > 1]", &deep] {
            let error = JsonPath::parse(path).expect_err(path);
            assert!(error.contains("expected `$`, then"), "{error}");
        }
    }

    #[test]
    fn single_pass_agrees_with_the_general_parser_on_every_damaged_document() {
        let text =
            r#" {"a":{"b":[1, -0.5 ,{"c":"x\ny"},[]],"d":null}, "e":true,"a" : {"b":[10,false,{"c":{}}]},"b":"ä"}"#;
        let paths =
            ["$", "$.a.b[2].c", "$.a.d", "$.a.b[1]", "$.b", "$[0]", "$.e.b"].map(|path| JsonPath::parse(path).unwrap());
        let mut answered = 0;
        for (at, old) in text.char_indices() {
            for new in ["", "0", "-", ".", "e", ",", ":", "\"", "\\", "\t", "\u{1}", "{", "}", "[", "]"] {
                for rest in [&text[at..], &text[at + old.len_utf8()..]] {
                    let text = [&text[..at], new, rest].concat();
                    let mut index = super::super::index::DocumentIndex::default();
                    ["[1, {}]", &text].into_iter().for_each(|text| index.add(text));
                    for path in &paths {
                        let general = document::read(&text).map_or(PathMatch::Nothing, |all| find(&path.steps, all));
                        let Some(found) = index.find(1, &text, &path.steps) else { continue };
                        let expected = if let PathMatch::One(value) = general { Some(value.get()) } else { None };
                        assert_eq!(found, expected, "{path:?} in {text}");
                        answered += 1;
                    }
                }
            }
        }
        assert!(answered > 2_000, "{answered}");
    }
}
