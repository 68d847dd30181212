//! Hints: `t /*+ OPTIONS('key' = 'value') */` reads or writes table `t` with other options. It becomes a separate
//! table, declared `LIKE t`. `ttl.rs` reads the hint `STATE_TTL` after a SELECT, and `lookup_hint.rs` the hint
//! `LOOKUP`. Other hints concern Flink's optimizer, and have no effect.

use super::common_parsers::{WithOptions, parse_options};
use super::dialect::FlinkDialect;
use super::lookup_hint::{self, LOOKUP, LookupHint};
use super::tree::{CreateTable, LikeClause};
use super::ttl::{self, STATE_TTL, StateTtlHints};
use crate::text::diagnose::convert_parser_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::name::{OPTIONS_HINT_SEPARATOR, SpannedName};
use crate::text::token::{consume_word, to_sql_span};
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
    /// Parses the text of a SQL hint comment (`/*+ … */`).
    pub fn parse_hint_comment(
        &mut self,
        text: &str,
        comment_span: TokenSpan,
        previous_token: Option<&mut TokenWithSpan>,
    ) -> Result<(), PlannerError> {
        let span = to_sql_span(comment_span);
        let dialect = FlinkDialect::default();
        let tokens = Tokenizer::new(&dialect, text.trim_start_matches('+'))
            .tokenize_with_location()
            .map_err(|error| malformed_hint_error(error.into(), span))?;
        let mut parser = Parser::new(&dialect).with_tokens_with_locations(tokens);
        let select_position =
            previous_token.as_deref().filter(|token| is_select_keyword(token)).map(|token| token.span.start);

        let mut table_options = None;
        while parser.peek_token_ref().token != Token::EOF {
            if consume_word(&mut parser, "OPTIONS") {
                table_options = Some(parse_hint_options(&mut parser, span)?);
            } else if consume_word(&mut parser, STATE_TTL) {
                let ttls = ttl::parse_ttl_hint(parse_hint_options(&mut parser, span)?, span)?;
                let select = select_position.ok_or_else(|| misplaced_ttl_hint_error(span))?;
                self.ttls.entry((select.line, select.column)).or_default().extend(ttls);
            } else if consume_word(&mut parser, LOOKUP) {
                let options = parse_hint_options(&mut parser, span)?;
                let select = select_position.ok_or_else(|| lookup_hint::misplaced_hint_error(span))?;
                self.lookups.push(LookupHint::parse(options, select, span)?);
            } else {
                let name = parser.next_token().token.to_string();
                skip_parenthesized_arguments(&mut parser);
                self.notices.push(format!("the hint {name} at line {} has no effect", span.line));
            }
            let _ = parser.consume_token(&Token::Comma);
        }

        match table_options {
            Some(options) => self.apply_options_hint(options, previous_token, span),
            None => Ok(()),
        }
    }

    /// Applies an OPTIONS hint to the table name before the comment at `span`.
    fn apply_options_hint(
        &mut self,
        options: WithOptions,
        previous_token: Option<&mut TokenWithSpan>,
        span: SqlSpan,
    ) -> Result<(), PlannerError> {
        // The positions of the keys are relative to the comment, so errors point at the whole comment instead.
        let values = options.values;
        let key_spans = values.keys().map(|key| (key.clone(), span)).collect();
        match previous_token {
            Some(TokenWithSpan { token: Token::Word(table), span: table_span }) if table.keyword != Keyword::SELECT => {
                self.replace_with_hinted_copy(table, *table_span, WithOptions { values, key_spans });
                Ok(())
            }
            _ => {
                let error = PlannerError::new("the hint OPTIONS does not follow a table name", span);
                Err(error.hint("accepted: FROM t /*+ OPTIONS('key' = 'value') */"))
            }
        }
    }

    /// Applies the LOOKUP hints to their tables. Called when all tokens are known.
    pub fn apply_lookup_hints(&mut self, tokens: &mut [TokenWithSpan]) -> Result<(), PlannerError> {
        for hint in std::mem::take(&mut self.lookups) {
            let (table_index, options) = hint.find_hinted_table(tokens)?;
            let TokenWithSpan { token: Token::Word(table), span } = &mut tokens[table_index] else { continue };
            if !options.values.is_empty() {
                self.replace_with_hinted_copy(table, *span, options);
            }
        }
        self.tables.sort_by_key(|table| (table.name.span.line, table.name.span.column));
        Ok(())
    }

    /// Applies an OPTIONS hint: declares a copy of the table with these options, and replaces the table's name by the
    /// copy's.
    fn replace_with_hinted_copy(&mut self, table: &mut Word, table_span: TokenSpan, options: WithOptions) {
        let span = to_sql_span(table_span);
        let original = SpannedName { text: table.value.clone(), span };
        let copy_name = self.choose_copy_name(&table.value, &options);
        *table = Word { value: copy_name.clone(), quote_style: Some('`'), keyword: Keyword::NoKeyword };

        // The same hint may occur several times, and then declares the same copy again.
        let if_not_exists = true;
        let empty = CreateTable::new(SpannedName { text: copy_name, span }, if_not_exists);
        self.tables.push(CreateTable { options, like: Some(LikeClause::including_all(original)), ..empty });
    }

    /// The name of a table's copy. It contains the option keys but not the values: names are shown, logged and identify
    /// state, whereas a value may be a password or may change. Copies that differ only in values are numbered.
    fn choose_copy_name(&self, table: &str, options: &WithOptions) -> String {
        let keys: Vec<String> = options.values.keys().map(|key| format!("'{key}'")).collect();
        let mut number = 1;
        loop {
            let suffix = if number == 1 { String::new() } else { format!(" {number}") };
            let name = format!("{table}{}{}) */{suffix}", OPTIONS_HINT_SEPARATOR, keys.join(", "));
            let is_taken =
                self.tables.iter().any(|copy| copy.name.text == name && copy.options.values != options.values);
            if !is_taken {
                return name;
            }
            number += 1;
        }
    }
}

fn is_select_keyword(token: &TokenWithSpan) -> bool {
    matches!(&token.token, Token::Word(word) if word.keyword == Keyword::SELECT)
}

fn parse_hint_options(parser: &mut Parser, span: SqlSpan) -> Result<WithOptions, PlannerError> {
    parse_options(parser).map_err(|error| malformed_hint_error(error, span))
}

fn malformed_hint_error(error: ParserError, span: SqlSpan) -> PlannerError {
    let message = convert_parser_error(error, span).message;
    PlannerError::new(format!("the SQL has a hint that cannot be read: {message}"), span)
        .hint("accepted: t /*+ OPTIONS('key' = 'value') */")
}

fn misplaced_ttl_hint_error(span: SqlSpan) -> PlannerError {
    let message = "the hint STATE_TTL does not follow a SELECT; put it directly after that keyword";
    PlannerError::new(message, span).hint("accepted: SELECT /*+ STATE_TTL('t' = '1 d') */ … FROM t")
}

fn skip_parenthesized_arguments(parser: &mut Parser) {
    let mut depth = 0;
    while parser.peek_token_ref().token != Token::EOF {
        match parser.peek_token_ref().token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            _ if depth == 0 => break,
            _ => {}
        }
        parser.next_token();
    }
}
