//! Splits SQL into statements and tokens, only as far as `INCLUDE` needs it. An `efctl` without the planner uses it too.

use std::ops::Range;

/// A word, a quoted string or name, or a single other character.
#[derive(Clone, Copy)]
pub struct SqlToken<'a> {
    pub start: usize,
    pub text: &'a str,
}

impl SqlToken<'_> {
    pub fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }

    pub fn end(&self) -> usize {
        self.start + self.text.len()
    }
}

#[derive(Default)]
pub struct ScannedSql<'a> {
    pub tokens: Vec<SqlToken<'a>>,
    pub comments: Vec<Range<usize>>,
    /// The offset of a quote or comment that is still open at the end.
    pub unclosed: Option<usize>,
}

pub fn scan_sql(sql: &str) -> ScannedSql<'_> {
    let mut scanned = ScannedSql::default();
    let mut start = 0;

    while start < sql.len() {
        let Some(length) = measure_token(&sql[start..]) else {
            scanned.unclosed = Some(start);
            break;
        };

        let text = &sql[start..start + length];
        if text.starts_with("--") || text.starts_with("/*") {
            scanned.comments.push(start..start + length);
        } else if !text.trim().is_empty() {
            scanned.tokens.push(SqlToken { start, text });
        }
        start += length;
    }
    scanned
}

/// Whether the statement reads or writes rows, and so belongs to a job.
pub fn is_query(statement: &[SqlToken<'_>]) -> bool {
    let first_words = ["INSERT", "SELECT", "WITH", "VALUES", "BEGIN", "EXECUTE", "("];
    if first_words.iter().any(|word| statement[0].is(word)) {
        return true;
    }

    let creates_table = statement[0].is("CREATE") && statement.iter().take(3).any(|token| token.is("TABLE"));
    let mut depth = 0;
    creates_table
        && statement.iter().any(|token| {
            depth += i32::from(token.is("(")) - i32::from(token.is(")"));
            depth == 0 && token.is("AS")
        })
}

/// None if the token is not closed.
fn measure_token(rest: &str) -> Option<usize> {
    let is_in_word = |character: char| character.is_alphanumeric() || character == '_';

    match rest.chars().next()? {
        '-' if rest.starts_with("--") => Some(rest.find('\n').unwrap_or(rest.len())),
        '/' if rest.starts_with("/*") => Some(rest[2..].find("*/")? + 4),
        quote @ ('\'' | '"' | '`') => {
            let mut length = 0;
            // A doubled quote continues the token.
            while rest[length..].starts_with(quote) {
                length += rest[length + 1..].find(quote)? + 2;
            }
            Some(length)
        }
        first if is_in_word(first) => Some(rest.find(|character| !is_in_word(character)).unwrap_or(rest.len())),
        other => Some(other.len_utf8()),
    }
}
