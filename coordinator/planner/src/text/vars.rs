//! `${name}` in a file becomes the value of `-D name=value`, in code and in string literals, not in comments.
//!
//! The substituted text remembers where each piece came from, so that every error later names the line and column of
//! the file that the user wrote.

use super::error::{PlannerError, SqlSpan};
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of bytes by which substitution may lengthen a file.
const SUBSTITUTED_BYTES_MAX: usize = 1 << 20;

/// The SQL after variable substitution, with a mapping back to the original positions.
#[derive(Debug)]
pub struct SubstitutedSql {
    pub text: String,
    edits: Vec<Edit>,
    /// Character offset of the start of each line, in the original SQL and in the substituted SQL.
    original_line_starts: Vec<usize>,
    line_starts: Vec<usize>,
}

/// One variable substitution: the character range of the value in the substituted SQL, and that of the `${name}` in the
/// original SQL.
#[derive(Debug)]
struct Edit {
    name: String,
    start: usize,
    len: usize,
    original_start: usize,
    original_len: usize,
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
pub fn find_variable_uses(sql: &str) -> Result<BTreeMap<String, VariableUse>, PlannerError> {
    let mut uses = BTreeMap::new();
    // The substitution only serves to visit each variable. Its output is discarded.
    substitute_with_resolver(sql, &mut |name, code| {
        let found = if ends_in_table_option_value(code) { VariableUse::TableOption } else { VariableUse::Elsewhere };
        let recorded = uses.entry(name.to_owned()).or_insert(found);
        if found == VariableUse::Elsewhere {
            *recorded = VariableUse::Elsewhere;
        }
        Ok(String::new())
    })?;
    Ok(uses)
}

/// Whether the statement prefix `code` ends inside the value of a table option. `code` lacks the contents of
/// quotes, so it then looks like `CREATE TABLE t (…) WITH ('' = '', '' = '`, and its last word is WITH.
fn ends_in_table_option_value(code: &str) -> bool {
    let words: Vec<&str> = code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|w| !w.is_empty()).collect();

    // The scanner treats an escaped quote (`''`) as the end of one literal and the start of the next, so strip all
    // trailing quotes.
    let is_value = code.ends_with('\'') && code.trim_end_matches('\'').trim_end().ends_with('=');
    let is_declaration =
        words.first().is_some_and(|word| word.eq_ignore_ascii_case("CREATE") || word.eq_ignore_ascii_case("ALTER"));
    // Up to two modifiers, such as TEMPORARY, may stand between CREATE and TABLE.
    let is_about_table = words.iter().take(4).any(|word| word.eq_ignore_ascii_case("TABLE"));
    let is_in_with_clause = words.last().is_some_and(|word| word.eq_ignore_ascii_case("WITH"));
    is_declaration && is_about_table && is_in_with_clause && is_value
}

pub fn substitute_variables(sql: &str, vars: &BTreeMap<String, String>) -> Result<SubstitutedSql, PlannerError> {
    substitute_with_resolver(sql, &mut |name, _| {
        vars.get(name).cloned().ok_or_else(|| {
            if vars.is_empty() {
                String::new()
            } else {
                format!("; variables that are set: {}", vars.keys().cloned().collect::<Vec<_>>().join(", "))
            }
        })
    })
}

/// Returns the value of a variable, given its name and the statement's text before it (without comments and quoted
/// contents). An error is appended to the hint of the "variable is not set" error.
type VariableResolver<'a> = dyn FnMut(&str, &str) -> Result<String, String> + 'a;

/// Substitutes the `${name}` variables in SQL.
fn substitute_with_resolver(sql: &str, resolve: &mut VariableResolver) -> Result<SubstitutedSql, PlannerError> {
    let mut scanner = VariableScanner::new(sql);
    while scanner.offset < scanner.chars.len() {
        if scanner.is_at_variable() {
            scanner.substitute_variable(resolve)?;
        } else {
            scanner.copy_next_character();
        }
    }
    scanner.check_quotes_and_comments_closed()?;

    let VariableScanner { output, edits, line_offsets, .. } = scanner;
    Ok(SubstitutedSql {
        line_starts: line_start_offsets(&output),
        text: output,
        edits,
        original_line_starts: line_offsets,
    })
}

/// Copies SQL character by character, tracks quotes and comments, and replaces the variables.
struct VariableScanner<'a> {
    sql: &'a str,
    chars: Vec<char>,
    line_offsets: Vec<usize>,
    /// The index of the next character.
    offset: usize,
    context: LexicalContext,
    /// The index of the character that opened the current quote or comment.
    context_start: usize,
    /// The current statement so far, without comments and quoted contents.
    statement_code: String,
    output: String,
    output_chars: usize,
    edits: Vec<Edit>,
}

impl<'a> VariableScanner<'a> {
    fn new(sql: &'a str) -> VariableScanner<'a> {
        VariableScanner {
            sql,
            chars: sql.chars().collect(),
            line_offsets: line_start_offsets(sql),
            offset: 0,
            context: LexicalContext::Code,
            context_start: 0,
            statement_code: String::new(),
            output: String::with_capacity(sql.len()),
            output_chars: 0,
            edits: Vec::new(),
        }
    }

    fn is_at_variable(&self) -> bool {
        let rest = &self.chars[self.offset..];
        let is_in_comment = matches!(self.context, LexicalContext::LineComment | LexicalContext::BlockComment);
        let is_for_workers =
            self.context == LexicalContext::Quoted('\'') && (rest.starts_with(&SECRET) || rest.starts_with(&SITE));
        rest.starts_with(&['$', '{']) && !is_in_comment && !is_for_workers
    }

    fn substitute_variable(&mut self, resolve: &mut VariableResolver) -> Result<(), PlannerError> {
        let rest = &self.chars[self.offset..];
        let Some(closing_brace) = rest.iter().take_while(|c| **c != '\n').position(|c| *c == '}') else {
            return Err(self.error_at(self.offset, "`${` is not closed").hint("accepted: ${name}"));
        };

        let padded_name: String = rest[2..closing_brace].iter().collect();
        let name = padded_name.trim();
        let value = resolve(name, &self.statement_code).map_err(|details| {
            if let Some(variable) = name.strip_prefix("env:") {
                let message =
                    format!("`${{{name}}}` is not supported: SQL cannot read arbitrary environment variables");
                return self.error_at(self.offset, &message).hint(suggest_for_environment(variable));
            }

            let is_password = ["pass", "pw", "secret", "token"].iter().any(|word| name.to_lowercase().contains(word));
            let details = if is_password { format!("{details}; {}", suggest_secret(name)) } else { details };
            self.error_at(self.offset, &format!("variable `{name}` is not set"))
                .hint(format!("set it with -D {name}=VALUE, or in `spec.variables` of a StreamJob{details}"))
        })?;
        if self.output.len() + value.len() > self.sql.len() + SUBSTITUTED_BYTES_MAX {
            let message = format!("variables add more than {SUBSTITUTED_BYTES_MAX} bytes to the SQL");
            return Err(self.error_at(self.offset, &message).hint("each use of a variable counts towards this limit"));
        }

        let len = value.chars().count();
        self.edits.push(Edit {
            name: name.to_owned(),
            start: self.output_chars,
            len,
            original_start: self.offset,
            original_len: closing_brace + 1,
        });
        self.output.push_str(&value);
        self.output_chars += len;
        self.offset += closing_brace + 1;
        Ok(())
    }

    /// Copies a character, or both characters of a block comment's delimiter, and updates the lexical context.
    fn copy_next_character(&mut self) {
        use LexicalContext::{BlockComment, Code, LineComment, Quoted};

        let current = self.chars[self.offset];
        let next = self.chars.get(self.offset + 1).copied();
        let (new_context, char_count) = match (self.context, current, next) {
            (Code, '-', Some('-')) => (LineComment, 1),
            // Consume both characters of `/*`, so that `/*/` does not close the comment.
            (Code, '/', Some('*')) => (BlockComment, 2),
            (Code, '\'' | '`' | '"', _) => (Quoted(current), 1),
            (Quoted(quote), ..) if current == quote => (Code, 1),
            (LineComment, '\n', _) => (Code, 1),
            (BlockComment, '*', Some('/')) => (Code, 2),
            (unchanged, ..) => (unchanged, 1),
        };

        // Keep code and quote characters, and replace a comment by one space.
        match (self.context, new_context) {
            (Code, Code) if current == ';' => self.statement_code.clear(),
            (Code, Code | Quoted(_)) | (Quoted(_), Code) => self.statement_code.push(current),
            (Code, _) => self.statement_code.push(' '),
            _ => {}
        }

        if self.context == Code {
            self.context_start = self.offset;
        }
        self.context = new_context;

        self.output.extend(&self.chars[self.offset..self.offset + char_count]);
        self.output_chars += char_count;
        self.offset += char_count;
    }

    fn check_quotes_and_comments_closed(&self) -> Result<(), PlannerError> {
        let (subject, delimiter) = match self.context {
            LexicalContext::Code | LexicalContext::LineComment => return Ok(()),
            LexicalContext::BlockComment => ("the comment is", "*/"),
            LexicalContext::Quoted('\'') => ("the string is", "'"),
            LexicalContext::Quoted('`') => ("the name in backticks is", "`"),
            LexicalContext::Quoted(_) => ("the double quotes are", "\""),
        };
        let error = self.error_at(self.context_start, &format!("{subject} not closed"));
        Err(error.hint(format!("accepted: {delimiter} at the end")))
    }

    fn error_at(&self, offset: usize, message: &str) -> PlannerError {
        let (line, column) = line_and_column(&self.line_offsets, offset);
        PlannerError::new(message, SqlSpan::at(line, column)).with_source_line(self.sql)
    }
}

impl SubstitutedSql {
    /// Generated SQL, in which `${…}` has no meaning.
    pub fn verbatim(sql: &str) -> SubstitutedSql {
        let line_starts = line_start_offsets(sql);
        SubstitutedSql { text: sql.into(), edits: Vec::new(), original_line_starts: line_starts.clone(), line_starts }
    }

    /// Each use of a variable: its name, and the characters of its value in the substituted SQL.
    pub fn list_values(&self) -> impl Iterator<Item = (&str, Range<usize>)> {
        self.edits.iter().map(|edit| (edit.name.as_str(), edit.start..edit.start + edit.len))
    }

    /// Maps a position in the substituted SQL to the original file, both counted from 1.
    pub fn original_position(&self, line: u64, column: u64) -> (u64, u64) {
        if self.edits.is_empty() || line == 0 {
            return (line, column);
        }

        let Some(start) = self.line_starts.get(line as usize - 1) else { return (line, column) };
        let offset = start + column.saturating_sub(1) as usize;
        let preceding_edit = self.edits.iter().rev().find(|edit| edit.start <= offset);
        let original = match preceding_edit {
            None => offset,
            // A position inside a substituted value maps to the `${` that it replaced.
            Some(edit) if offset < edit.start + edit.len => edit.original_start,
            Some(edit) => offset - (edit.start + edit.len) + edit.original_start + edit.original_len,
        };
        line_and_column(&self.original_line_starts, original)
    }
}

/// Only variables with the prefix of secrets are readable, because a job's author must not see a worker's own credentials.
fn suggest_for_environment(variable: &str) -> String {
    let name = variable.strip_prefix("EDGEFLOW_SECRET_").unwrap_or(variable);
    let secret = suggest_secret(name);
    format!(
        "{secret}; for a value that may be stored with the job, write ${{{name}}} and pass -D {name}=\"${variable}\""
    )
}

fn suggest_secret(name: &str) -> String {
    let variable = ef_connectors::secrets::name_variable(name);
    format!("for a password, write '${{secret:{name}}}' and set {variable} where the job runs")
}

fn line_start_offsets(text: &str) -> Vec<usize> {
    std::iter::once(0).chain(text.chars().enumerate().filter(|(_, c)| *c == '\n').map(|(i, _)| i + 1)).collect()
}

fn line_and_column(line_starts: &[usize], offset: usize) -> (u64, u64) {
    let line = line_starts.partition_point(|start| *start <= offset);
    (line as u64, (offset - line_starts[line - 1] + 1) as u64)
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
        let out = substitute_variables(sql, &vars(&[("a", "long value")])).unwrap();
        assert_eq!(out.text, "-- ${a}\n/* ${a} */ SELECT long value, 'long value', `long value` /* '${a}' */");
    }

    #[test]
    fn variables_of_table_options_are_distinguished_from_others() {
        let sql = "SET 'a' = '${setting}'; -- ${comment}\n\
                   create temporary table t (a AS 'x' = '${column}', b TIMESTAMP WITH LOCAL TIME ZONE) /* c */ with \
                   ('path' = 'it''s ${dir}/${file}', '${key}' = 'x;', 'n' =\n'${both}', 'bare' = ${bare}) \
                   AS SELECT 1 WHERE 'a' = '${query}';\
                   CREATE MODEL m WITH ('path' = '${model}'); SELECT ${both}";
        let uses = find_variable_uses(sql).unwrap();
        let names =
            |wanted| uses.iter().filter(|(_, found)| **found == wanted).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(names(VariableUse::TableOption), ["dir", "file"]);
        assert_eq!(names(VariableUse::Elsewhere), ["bare", "both", "column", "key", "model", "query", "setting"]);
    }

    #[test]
    fn a_star_does_not_close_the_comment_that_it_opens() {
        let out = substitute_variables("/*/ ${a} */ ${a}", &vars(&[("a", "1")])).unwrap();
        assert_eq!(out.text, "/*/ ${a} */ 1");
        assert!(substitute_variables("/*/ 1", &vars(&[])).is_err());
    }

    #[test]
    fn secrets_and_labels_in_literals_are_left_to_the_worker() {
        let sql = "WITH ('password' = '${secret:redis}', 'url' = '${site:host}/${a}')";
        let out = substitute_variables(sql, &vars(&[("a", "1")])).unwrap();
        assert_eq!(out.text, "WITH ('password' = '${secret:redis}', 'url' = '${site:host}/1')");
        assert!(substitute_variables("SELECT ${site:host}", &vars(&[])).is_err());
        assert!(substitute_variables("SELECT ${secret:redis}", &vars(&[])).is_err());
    }

    #[test]
    fn places_after_a_replacement_are_those_of_the_original() {
        let sql = "SELECT ${a} x,\n  ${a}${b} y";
        let out = substitute_variables(sql, &vars(&[("a", "1\n2"), ("b", "")])).unwrap();
        for (needle, expected) in [("x", (1, 13)), ("y", (2, 12)), ("1", (1, 8))] {
            let offset = out.text.find(needle).unwrap();
            let (line, column) = line_and_column(&out.line_starts, offset);
            assert_eq!(out.original_position(line, column), expected, "{needle}");
        }
    }

    #[test]
    fn an_unset_variable_is_an_error_with_its_place() {
        let error = substitute_variables("SELECT 1;\nSELECT '${path}'", &vars(&[("other", "1")])).unwrap_err();
        assert_eq!((error.line, error.column), (2, 9));
        assert!(error.to_string().contains("variable `path` is not set"), "{error}");
        assert!(error.to_string().contains("variables that are set: other"), "{error}");
    }
}
