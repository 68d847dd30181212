//! `${name}` in a file becomes the value of `-D name=value`, in code and in string literals, not in comments.
//!
//! The substituted text remembers where each piece came from, so that every error later names the line and column of
//! the file that the user wrote.

use super::error::{PlannerError, SqlSpan};
use std::collections::BTreeMap;

/// Maximum number of bytes by which substitution may lengthen a file.
const SUBSTITUTED_BYTES_MAX: usize = 1 << 20;

/// The SQL after variable substitution, with a mapping back to the original positions.
#[derive(Debug)]
pub struct SubstitutedSql {
    pub text: String,
    edits: Vec<Edit>,
    /// Character offset of the start of each line, in the original SQL and in the substituted SQL.
    original_lines: Vec<usize>,
    lines: Vec<usize>,
}

/// One variable substitution: the character range of the value in the substituted SQL, and that of the `${name}` in the
/// original SQL.
#[derive(Debug)]
struct Edit {
    at: usize,
    len: usize,
    from: usize,
    from_len: usize,
}

/// Prefixes of the `${…}` references that workers resolve instead of the planner: secrets and site labels.
const SECRET: [char; 9] = ['$', '{', 's', 'e', 'c', 'r', 'e', 't', ':'];
const SITE: [char; 7] = ['$', '{', 's', 'i', 't', 'e', ':'];

/// The kind of SQL text that the variable scanner is in: code, a quoted string or name, or a comment.
#[derive(Clone, Copy, PartialEq)]
enum LexicalContext {
    Code,
    /// Inside a string literal or quoted identifier, which ends at this quote character.
    Quoted(char),
    LineComment,
    BlockComment,
}

/// Where a job's SQL uses a `${name}` variable: only in table options, or elsewhere.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VariableUse {
    /// The variable is used only in the values of table options.
    TableOption,
    /// The variable is used outside table options: in a query, a SET statement or a declaration.
    Elsewhere,
}

/// The variables that the SQL uses, and where.
pub fn uses(sql: &str) -> Result<BTreeMap<String, VariableUse>, PlannerError> {
    let mut uses = BTreeMap::new();
    scan(sql, &mut |name, code| {
        let found = if is_table_option(code) { VariableUse::TableOption } else { VariableUse::Elsewhere };
        uses.entry(name.to_owned()).and_modify(|known: &mut VariableUse| *known = found.max(*known)).or_insert(found);
        Ok(String::new())
    })?;
    Ok(uses)
}

/// Whether the statement prefix `code` ends inside the value of a table option.
fn is_table_option(code: &str) -> bool {
    let words: Vec<&str> = code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|w| !w.is_empty()).collect();
    let is = |word: &&str, wanted: &str| word.eq_ignore_ascii_case(wanted);
    // The scanner treats an escaped quote (`''`) as the end of one literal and the start of the next, so strip all
    // trailing quotes.
    let is_value = code.ends_with('\'') && code.trim_end_matches('\'').trim_end().ends_with('=');
    is_value
        && words.first().is_some_and(|word| is(word, "CREATE") || is(word, "ALTER"))
        && words.iter().take(4).any(|word| is(word, "TABLE"))
        && words.last().is_some_and(|word| is(word, "WITH"))
}

pub fn substitute(sql: &str, vars: &BTreeMap<String, String>) -> Result<SubstitutedSql, PlannerError> {
    scan(sql, &mut |name, _| {
        vars.get(name).cloned().ok_or_else(|| {
            if vars.is_empty() {
                String::new()
            } else {
                format!("; variables that are set: {}", vars.keys().cloned().collect::<Vec<_>>().join(", "))
            }
        })
    })
}

/// Substitutes the `${name}` variables in SQL. `value` gets each name and the statement's text before it (without
/// comments and quoted contents). If it fails, its error is appended to the hint of the "variable is not set" error.
fn scan(
    sql: &str,
    value: &mut dyn FnMut(&str, &str) -> Result<String, String>,
) -> Result<SubstitutedSql, PlannerError> {
    let mut code = String::new();
    let chars: Vec<char> = sql.chars().collect();
    let mut text = String::with_capacity(sql.len());
    let mut written = 0;
    let mut edits = Vec::new();
    let mut within = LexicalContext::Code;
    let mut opened = 0;
    let mut i = 0;
    let original_lines = line_starts(sql);

    while i < chars.len() {
        let c = chars[i];
        let next = chars.get(i + 1).copied();
        let is_for_workers = chars[i..].starts_with(&SECRET) || chars[i..].starts_with(&SITE);
        let is_for_workers = is_for_workers && within == LexicalContext::Quoted('\'');

        if c == '$'
            && next == Some('{')
            && !is_for_workers
            && matches!(within, LexicalContext::Code | LexicalContext::Quoted(_))
        {
            let (line, column) = position(&original_lines, i);
            let at = SqlSpan::at(line, column);
            let end = chars[i..].iter().position(|c| *c == '}' || *c == '\n').map(|n| i + n);
            let Some(end) = end.filter(|end| chars[*end] == '}') else {
                return Err(PlannerError::new("`${` is not closed", at).hint("accepted: ${name}").locate(sql));
            };

            let name: String = chars[i + 2..end].iter().collect();
            let value = value(name.trim(), &code).map_err(|given| {
                PlannerError::new(format!("variable `{}` is not set", name.trim()), at)
                    .hint(format!("set it with -D {}=VALUE, or in `spec.variables` of a StreamJob{given}", name.trim()))
                    .locate(sql)
            })?;
            if text.len() + value.len() > sql.len() + SUBSTITUTED_BYTES_MAX {
                let what = format!("variables add more than {SUBSTITUTED_BYTES_MAX} bytes to the SQL");
                return Err(PlannerError::new(what, at)
                    .hint("each use of a variable counts towards this limit")
                    .locate(sql));
            }

            let len = value.chars().count();
            edits.push(Edit { at: written, len, from: i, from_len: end + 1 - i });
            text.push_str(&value);
            written += len;
            i = end + 1;
            continue;
        }

        if within == LexicalContext::Code {
            opened = i;
        }

        let before = within;
        within = match (within, c, next) {
            (LexicalContext::Code, '-', Some('-')) => LexicalContext::LineComment,
            (LexicalContext::Code, '/', Some('*')) => {
                // Consume both characters of `/*`, so that `/*/` does not close the comment.
                text.push('/');
                written += 1;
                i += 1;
                LexicalContext::BlockComment
            }
            (LexicalContext::Code, '\'' | '`' | '"', _) => LexicalContext::Quoted(c),
            (LexicalContext::Quoted(quote), c, _) if c == quote => LexicalContext::Code,
            (LexicalContext::LineComment, '\n', _) => LexicalContext::Code,
            (LexicalContext::BlockComment, '*', Some('/')) => {
                text.push('*');
                written += 1;
                i += 1;
                LexicalContext::Code
            }
            (within, ..) => within,
        };

        match (before, within) {
            (LexicalContext::Code, LexicalContext::Code) if c == ';' => code.clear(),
            (LexicalContext::Code, LexicalContext::Code | LexicalContext::Quoted(_))
            | (LexicalContext::Quoted(_), LexicalContext::Code) => code.push(c),
            (LexicalContext::Code, _) => code.push(' '),
            _ => {}
        }

        text.push(chars[i]);
        written += 1;
        i += 1;
    }

    let unclosed = match within {
        LexicalContext::Code | LexicalContext::LineComment => None,
        LexicalContext::BlockComment => Some(("the comment is", "*/")),
        LexicalContext::Quoted('\'') => Some(("the string is", "'")),
        LexicalContext::Quoted('`') => Some(("the name in backticks is", "`")),
        LexicalContext::Quoted(_) => Some(("the double quotes are", "\"")),
    };

    if let Some((what, closes)) = unclosed {
        let (line, column) = position(&original_lines, opened);
        let error = PlannerError::new(format!("{what} not closed"), SqlSpan::at(line, column));
        return Err(error.hint(format!("accepted: {closes} at the end")).locate(sql));
    }

    let lines = line_starts(&text);
    Ok(SubstitutedSql { text, edits, original_lines, lines })
}

impl SubstitutedSql {
    /// Maps a position in the substituted SQL to the original file, both counted from 1.
    pub fn original(&self, line: u64, column: u64) -> (u64, u64) {
        if self.edits.is_empty() || line == 0 {
            return (line, column);
        }

        let Some(start) = self.lines.get(line as usize - 1) else { return (line, column) };
        let offset = start + column.saturating_sub(1) as usize;
        let before = self.edits.iter().rev().find(|edit| edit.at <= offset);
        let original = match before {
            None => offset,
            // A position inside a substituted value maps to the `${` that it replaced.
            Some(edit) if offset < edit.at + edit.len => edit.from,
            Some(edit) => offset - (edit.at + edit.len) + edit.from + edit.from_len,
        };
        position(&self.original_lines, original)
    }
}

fn line_starts(text: &str) -> Vec<usize> {
    std::iter::once(0).chain(text.chars().enumerate().filter(|(_, c)| *c == '\n').map(|(i, _)| i + 1)).collect()
}

fn position(starts: &[usize], offset: usize) -> (u64, u64) {
    let line = starts.partition_point(|start| *start <= offset);
    (line as u64, (offset - starts[line - 1] + 1) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vars(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
    }

    #[test]
    fn variables_are_replaced_in_code_and_literals_but_not_in_comments() {
        let sql = "-- ${a}\n/* ${a} */ SELECT ${a}, '${a}', `${a}` /* '${a}' */";
        let out = substitute(sql, &vars(&[("a", "long value")])).unwrap();
        assert_eq!(out.text, "-- ${a}\n/* ${a} */ SELECT long value, 'long value', `long value` /* '${a}' */");
    }

    #[test]
    fn variables_of_table_options_are_distinguished_from_others() {
        let sql = "SET 'a' = '${setting}'; -- ${comment}\n\
                   create temporary table t (a AS 'x' = '${column}', b TIMESTAMP WITH LOCAL TIME ZONE) /* c */ with \
                   ('path' = 'it''s ${dir}/${file}', '${key}' = 'x;', 'n' =\n'${both}', 'bare' = ${bare}) \
                   AS SELECT 1 WHERE 'a' = '${query}';\
                   CREATE MODEL m WITH ('path' = '${model}'); SELECT ${both}";
        let uses = uses(sql).unwrap();
        let names =
            |wanted| uses.iter().filter(|(_, found)| **found == wanted).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(VariableUse::TableOption), ["dir", "file"]);
        assert_eq!(names(VariableUse::Elsewhere), ["bare", "both", "column", "key", "model", "query", "setting"]);
    }

    #[test]
    fn a_star_does_not_close_the_comment_that_it_opens() {
        let out = substitute("/*/ ${a} */ ${a}", &vars(&[("a", "1")])).unwrap();
        assert_eq!(out.text, "/*/ ${a} */ 1");
        assert!(substitute("/*/ 1", &vars(&[])).is_err());
    }

    #[test]
    fn secrets_and_labels_in_literals_are_left_to_the_worker() {
        let sql = "WITH ('password' = '${secret:redis}', 'url' = '${site:host}/${a}')";
        let out = substitute(sql, &vars(&[("a", "1")])).unwrap();
        assert_eq!(out.text, "WITH ('password' = '${secret:redis}', 'url' = '${site:host}/1')");
        assert!(substitute("SELECT ${site:host}", &vars(&[])).is_err());
        assert!(substitute("SELECT ${secret:redis}", &vars(&[])).is_err());
    }

    #[test]
    fn places_after_a_replacement_are_those_of_the_original() {
        let sql = "SELECT ${a} x,\n  ${a}${b} y";
        let out = substitute(sql, &vars(&[("a", "1\n2"), ("b", "")])).unwrap();
        for (needle, expected) in [("x", (1, 13)), ("y", (2, 12)), ("1", (1, 8))] {
            let offset = out.text.find(needle).unwrap();
            let (line, column) = position(&out.lines, offset);
            assert_eq!(out.original(line, column), expected, "{needle}");
        }
    }

    #[test]
    fn an_unset_variable_is_an_error_with_its_place() {
        let error = substitute("SELECT 1;\nSELECT '${path}'", &vars(&[("other", "1")])).unwrap_err();
        assert_eq!((error.line, error.column), (2, 9));
        assert!(error.to_string().contains("variable `path` is not set"), "{error}");
        assert!(error.to_string().contains("variables that are set: other"), "{error}");
    }
}
