//! Hints: `t /*+ OPTIONS('key' = 'value') */` reads or writes table `t` with other options. It becomes a separate table,
//! declared `LIKE t`. `ttl.rs` reads the hint `STATE_TTL` after a SELECT, and `lookup_hint.rs` the hint `LOOKUP`. Other
//! hints concern Flink's optimizer, and have no effect.

use super::common_parsers::{WithOptions, options};
use super::dialect::FlinkDialect;
use super::lookup_hint::{self, LOOKUP, LookupHint};
use super::tree::{CreateTable, LikeClause};
use super::ttl::{self, STATE_TTL, StateTtlHints};
use crate::text::diagnose::from_parser;
use crate::text::error::PlannerError;
use crate::text::name::{BEHIND_NAME, SpannedName};
use crate::text::token::{span, word};
use datafusion_sql::sqlparser::keywords::Keyword;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::{Span as TokenSpan, Token, TokenWithSpan, Tokenizer, Word};

/// The hints (`/*+ … */` comments) collected from a SQL file.
#[derive(Debug, Default)]
pub struct SqlHints {
    /// The table copies created for OPTIONS hints, each with its hint's options applied, in file order.
    pub tables: Vec<CreateTable>,
    pub ttls: StateTtlHints,
    lookups: Vec<LookupHint>,
    /// A warning for each SQL hint that has no effect.
    pub notices: Vec<String>,
}

impl SqlHints {
    /// Parses the text of a SQL hint comment (`/*+ … */`). `before` is the preceding token.
    pub fn add(&mut self, text: &str, at: TokenSpan, before: Option<&mut TokenWithSpan>) -> Result<(), PlannerError> {
        let at = span(at);
        let wrong = |error: ParserError| {
            let message = from_parser(error, at).message;
            PlannerError::new(format!("the SQL has a hint that cannot be read: {message}"), at)
                .hint("accepted: t /*+ OPTIONS('key' = 'value') */")
        };
        let text = text.trim_start_matches('+');
        let dialect = FlinkDialect::default();
        let tokens = Tokenizer::new(&dialect, text).tokenize_with_location().map_err(|e| wrong(e.into()))?;
        let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens);
        let select = before.as_deref().filter(|token| is_select(token)).map(|token| token.span.start);
        let mut given = None;

        while parser.peek_token_ref().token != Token::EOF {
            if word(&mut parser, "OPTIONS") {
                given = Some(options(&mut parser).map_err(wrong)?);
            } else if word(&mut parser, STATE_TTL) {
                let ttls = ttl::parse(options(&mut parser).map_err(wrong)?, at)?;
                let Some(place) = select else {
                    let error = PlannerError::new(
                        "the hint STATE_TTL does not follow a SELECT; put it directly after that keyword",
                        at,
                    );
                    return Err(error.hint("accepted: SELECT /*+ STATE_TTL('t' = '1 d') */ … FROM t"));
                };
                self.ttls.entry((place.line, place.column)).or_default().extend(ttls);
            } else if word(&mut parser, LOOKUP) {
                let given = options(&mut parser).map_err(wrong)?;
                let select = select.ok_or_else(|| lookup_hint::misplaced_hint(at))?;
                self.lookups.push(LookupHint::parse(given, select, at)?);
            } else {
                let name = parser.next_token().token.to_string();
                let mut open = 0;
                while parser.peek_token_ref().token != Token::EOF {
                    match parser.peek_token_ref().token {
                        Token::LParen => open += 1,
                        Token::RParen => open -= 1,
                        _ if open == 0 => break,
                        _ => {}
                    }
                    parser.next_token();
                }
                self.notices.push(format!("the hint {name} at line {} has no effect", at.line));
            }
            let _ = parser.consume_token(&Token::Comma);
        }

        let Some(WithOptions { values, .. }) = given else { return Ok(()) };
        let places = values.keys().map(|key| (key.clone(), at)).collect();
        match before {
            Some(TokenWithSpan { token: Token::Word(word), span }) if word.keyword != Keyword::SELECT => {
                self.change(word, *span, WithOptions { values, places });
                Ok(())
            }
            _ => {
                let error = PlannerError::new("the hint OPTIONS does not follow a table name", at);
                Err(error.hint("accepted: FROM t /*+ OPTIONS('key' = 'value') */"))
            }
        }
    }

    /// Applies the LOOKUP hints to their tables. Called when all tokens are known.
    pub fn place_lookups(&mut self, tokens: &mut [TokenWithSpan]) -> Result<(), PlannerError> {
        for hint in std::mem::take(&mut self.lookups) {
            let (at, options) = hint.place(tokens)?;
            let TokenWithSpan { token: Token::Word(table), span } = &mut tokens[at] else { continue };
            if !options.values.is_empty() {
                self.change(table, *span, options);
            }
        }
        self.tables.sort_by_key(|table| (table.name.span.line, table.name.span.column));
        Ok(())
    }

    /// Applies an OPTIONS hint: declares a copy of the table with these options, and replaces the table's name by the copy's.
    fn change(&mut self, table: &mut Word, place: TokenSpan, WithOptions { values, places }: WithOptions) {
        // An OPTIONS hint creates a renamed copy of its table. The name contains the option keys but not the values:
        // names are shown, logged and identify state, whereas a value may be a password or may change.
        let keys: Vec<String> = values.keys().map(|key| format!("'{key}'")).collect();
        let like = SpannedName { text: table.value.clone(), span: span(place) };
        let named = |number: usize| {
            let number = if number == 1 { String::new() } else { format!(" {number}") };
            format!("{}{BEHIND_NAME}{}) */{number}", table.value, keys.join(", "))
        };
        let is_taken = |name: &String| self.tables.iter().any(|t| t.name.text == *name && t.options.values != values);
        let name = (1..).map(named).find(|name| !is_taken(name)).unwrap_or_default();
        *table = Word { value: name.clone(), quote_style: Some('`'), keyword: Keyword::NoKeyword };

        let empty = CreateTable::new(SpannedName { text: name, span: span(place) }, true);
        self.tables.push(CreateTable {
            options: WithOptions { values, places },
            like: Some(LikeClause::all_of(like)),
            ..empty
        });
    }
}

fn is_select(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(word) if word.keyword == Keyword::SELECT)
}
