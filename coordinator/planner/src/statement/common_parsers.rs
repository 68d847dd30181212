//! Parsers that several statements share: names, lists of names, options, comments.

use crate::text::error::SqlSpan;
use crate::text::name::SpannedName;
use crate::text::token::{consume_phrase, consume_word, expect_word, fail_on_next_token, to_sql_span};
use crate::text::types;
use datafusion_sql::sqlparser::ast::Ident;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::Field;
use std::collections::BTreeMap;

/// Parses an option's key or value: a quoted string, or bare words as in `table.exec.state.ttl`.
pub fn parse_option_key_or_value(parser: &mut Parser, accepted: &str) -> Result<String, ParserError> {
    let token = parser.next_token();
    let mut text = match token.token {
        Token::SingleQuotedString(text) => return Ok(text),
        Token::Word(word) => word.value,
        Token::Number(..) => token.token.to_string(),
        _ => return parser.expected(accepted, token),
    };

    loop {
        match parser.peek_token().token {
            Token::Period => text.push('.'),
            Token::Minus => text.push('-'),
            Token::Word(word) => text.push_str(&word.value),
            Token::Number(number, _) => text.push_str(&number),
            _ => return Ok(text),
        }
        parser.next_token();
    }
}

pub fn parse_if_not_exists(parser: &mut Parser) -> Result<bool, ParserError> {
    let is_present = consume_phrase(parser, "IF NOT");
    if is_present {
        expect_word(parser, "EXISTS")?;
    }
    Ok(is_present)
}

/// Parses an unqualified name. There are no catalogs or databases.
pub fn parse_name(parser: &mut Parser) -> Result<SpannedName, ParserError> {
    let token = parser.peek_token();
    let Ident { value, .. } = parser.parse_identifier()?;
    if parser.peek_token().token == Token::Period {
        return fail_on_next_token(parser, "a plain name (there are no catalogs and databases)");
    }
    Ok(SpannedName { text: value, span: to_sql_span(token.span) })
}

pub fn parse_name_list(parser: &mut Parser) -> Result<Vec<SpannedName>, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let names = parser.parse_comma_separated(parse_name)?;
    parser.expect_token(&Token::RParen)?;
    Ok(names)
}

/// Parses a model's `(name type, …)` list. If `takes_metadata`, also returns the key of each `METADATA [FROM 'key']`.
pub fn parse_field_list(
    parser: &mut Parser,
    takes_metadata: bool,
) -> Result<Vec<(Field, Option<SpannedName>)>, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let fields = parser.parse_comma_separated(|parser| {
        let name = parse_name(parser)?;
        let (ty, nullable) = types::parse_type(parser)?;
        let mut metadata_key = None;
        if takes_metadata && consume_word(parser, "METADATA") {
            let text = if consume_word(parser, "FROM") { parse_string_literal(parser)? } else { name.text.clone() };
            metadata_key = Some(SpannedName { text, span: name.span });
        }
        skip_comment_clause(parser)?;
        Ok((Field::new(name.text, ty, nullable), metadata_key))
    })?;

    parser.expect_token(&Token::RParen)?;
    Ok(fields)
}

pub fn skip_comment_clause(parser: &mut Parser) -> Result<(), ParserError> {
    if consume_word(parser, "COMMENT") {
        parse_string_literal(parser)?;
    }
    Ok(())
}

pub fn parse_string_literal(parser: &mut Parser) -> Result<String, ParserError> {
    let token = parser.next_token();
    match token.token {
        Token::SingleQuotedString(text) => Ok(text),
        _ => parser.expected("a string in single quotes", token),
    }
}

/// Parses `('key' = 'value', …)`.
pub fn parse_options(parser: &mut Parser) -> Result<WithOptions, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let mut options = WithOptions::default();
    while parser.peek_token().token != Token::RParen {
        let key_token = parser.peek_token();
        let key = parse_string_literal(parser)?;
        parser.expect_token(&Token::Eq)?;
        let value = parse_string_literal(parser)?;
        options.key_spans.insert(key.clone(), to_sql_span(key_token.span));
        if options.values.insert(key, value).is_some() {
            return parser.expected("each option once", key_token);
        }
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }

    parser.expect_token(&Token::RParen)?;
    Ok(options)
}

/// The options in `WITH (…)`, and the position of each key.
#[derive(Clone, Debug, Default)]
pub struct WithOptions {
    pub values: BTreeMap<String, String>,
    pub key_spans: BTreeMap<String, SqlSpan>,
}
