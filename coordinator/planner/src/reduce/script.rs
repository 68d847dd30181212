//! A job's SQL as tokens and statements that can be edited, and the text that results from edits.
//!
//! Positions count the characters of the SQL with its variables substituted, because a value may hold any piece of SQL. A
//! value that no edit touches becomes `${name}` again.

use crate::text::error::PlannerError;
use crate::text::vars::substitute_variables;
use ef_proto::job_config;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

/// SQL with the variables that it uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReducedSql {
    pub sql: String,
    pub vars: BTreeMap<String, String>,
}

/// Replacements that are applied together. An empty one removes its range.
pub type Edit = Vec<(Range<usize>, String)>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// A keyword, a name or a number.
    Word,
    /// A string literal.
    Text,
    Symbol,
}

pub struct Token {
    pub kind: TokenKind,
    /// Without quotes and their escapes.
    pub value: String,
    pub range: Range<usize>,
}

impl Token {
    pub fn is_word(&self, word: &str) -> bool {
        self.kind == TokenKind::Word && self.value.eq_ignore_ascii_case(word)
    }

    pub fn is_symbol(&self, symbol: &str) -> bool {
        self.kind == TokenKind::Symbol && self.value == symbol
    }
}

/// One use of a variable, with the range of its value.
pub struct Substitution {
    pub name: String,
    pub range: Range<usize>,
}

pub struct Script {
    characters: Vec<char>,
    /// Includes the tokens of hints, but not those of other comments.
    pub tokens: Vec<Token>,
    pub comments: Vec<Range<usize>>,
    pub substitutions: Vec<Substitution>,
    vars: BTreeMap<String, String>,
}

impl Script {
    pub fn parse(sql: &str, vars: &BTreeMap<String, String>) -> Result<Script, PlannerError> {
        let substituted = substitute_variables(sql, vars)?;
        let substitutions = substituted.list_values().map(|(name, range)| Substitution { name: name.into(), range });

        let mut script = Script {
            characters: substituted.text.chars().collect(),
            tokens: Vec::new(),
            comments: Vec::new(),
            substitutions: substitutions.collect(),
            vars: vars.clone(),
        };
        let mut position = 0;
        while position < script.characters.len() {
            position = script.scan_token_or_comment(position);
        }
        Ok(script)
    }

    /// Returns the position after it.
    fn scan_token_or_comment(&mut self, start: usize) -> usize {
        let rest = &self.characters[start..];
        let is_in_word = |character: &char| character.is_alphanumeric() || matches!(character, '_' | '$');

        let (kind, value, length) = match rest {
            [first, ..] if first.is_whitespace() => return start + 1,
            ['/', '*', '+', ..] => (TokenKind::Symbol, "/*+".to_owned(), 3),
            ['-', '-', ..] | ['/', '*', ..] => {
                let end = start + measure_comment(rest);
                self.comments.push(start..end);
                return end;
            }
            ['*', '/', ..] => (TokenKind::Symbol, "*/".to_owned(), 2),
            [quote @ ('\'' | '`'), ..] => {
                let (value, length) = scan_quoted(rest);
                (if *quote == '`' { TokenKind::Word } else { TokenKind::Text }, value, length)
            }
            [first, ..] if is_in_word(first) => {
                let length = rest.iter().take_while(|character| is_in_word(character)).count();
                (TokenKind::Word, rest[..length].iter().collect(), length)
            }
            _ => (TokenKind::Symbol, rest[0].to_string(), 1),
        };

        self.tokens.push(Token { kind, value, range: start..start + length });
        start + length
    }

    /// The tokens of each statement with its semicolon. The words that open a statement set belong to none.
    pub fn list_statements(&self) -> impl Iterator<Item = &[Token]> {
        let statements = self.tokens.split_inclusive(|token| token.is_symbol(";"));
        statements
            .map(|tokens| match tokens {
                [first, _, _, begin, rest @ ..] if first.is_word("EXECUTE") && begin.is_word("BEGIN") => rest,
                _ => tokens,
            })
            .filter(|tokens| tokens.first().is_some_and(|first| !first.is_symbol(";")))
    }

    pub fn read_text(&self, range: Range<usize>) -> String {
        self.characters[range].iter().collect()
    }

    pub fn read_whole_text(&self) -> String {
        self.characters.iter().collect()
    }

    /// Whether the job names a checkpoint directory. The settings of the object store are then those of that directory.
    pub fn has_own_checkpoint_store(&self) -> bool {
        self.list_statements().any(|tokens| parse_setting_key(tokens).is_some_and(|key| key == job_config::DIR))
    }

    /// Applies edits. One that lies within another has no effect.
    pub fn render(&self, edits: &[Edit]) -> ReducedSql {
        let mut replacements: Vec<(Range<usize>, String)> = edits.concat();
        replacements.sort_by_key(|(range, _)| (range.start, Reverse(range.end)));
        replacements.dedup_by(|(inner, _), (outer, _)| inner.start < outer.end);

        let mut vars = BTreeMap::new();
        let mut references = Vec::new();
        for Substitution { name, range } in &self.substitutions {
            let next = replacements.partition_point(|(replaced, _)| replaced.end <= range.start);
            if replacements.get(next).is_none_or(|(replaced, _)| range.end <= replaced.start) {
                vars.insert(name.clone(), self.vars[name].clone());
                references.push((range.clone(), format!("${{{name}}}")));
            }
        }
        replacements.extend(references);
        replacements.sort_by_key(|(range, _)| (range.start, range.end));

        let mut sql = String::new();
        let mut position = 0;
        for (range, text) in replacements {
            sql.extend(&self.characters[position..range.start]);
            if text.is_empty() {
                // Errors at the site then name the same lines as the job's file has.
                sql.push(' ');
                sql.extend(self.characters[range.clone()].iter().filter(|character| **character == '\n'));
            }
            sql.push_str(&text);
            position = range.end;
        }
        sql.extend(&self.characters[position..]);
        ReducedSql { sql, vars }
    }
}

/// The key of a SET statement, which may be written without quotes.
pub fn parse_setting_key(statement: &[Token]) -> Option<String> {
    let (first, rest) = statement.split_first()?;
    let key = rest.iter().take_while(|token| !token.is_symbol("="));
    first.is_word("SET").then(|| key.map(|token| token.value.as_str()).collect())
}

/// The length of the comment at the start of `text`, without the end of a line.
fn measure_comment(text: &[char]) -> usize {
    let length = if text[0] == '-' {
        text.iter().position(|character| *character == '\n')
    } else {
        text[2..].windows(2).position(|pair| pair == ['*', '/']).map(|position| position + 4)
    };
    length.unwrap_or(text.len())
}

/// The value and the length of the quoted string or name at the start of `text`.
fn scan_quoted(text: &[char]) -> (String, usize) {
    let quote = text[0];
    let mut value = String::new();
    let mut position = 1;
    while let Some(&character) = text.get(position) {
        position += 1;
        if character == quote {
            if text.get(position) != Some(&quote) {
                break;
            }
            position += 1;
        }
        value.push(character);
    }
    (value, position)
}
