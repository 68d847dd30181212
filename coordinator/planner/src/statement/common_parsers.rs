//! Parsers that several statements share: names, lists of names, options, comments.

use crate::text::error::SqlSpan;
use crate::text::name::SpannedName;
use crate::text::token::{expect_word, span, unexpected, word, words};
use crate::text::types;
use datafusion_sql::sqlparser::ast::Ident;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::Field;
use std::collections::BTreeMap;

/// Parses an option's key or value: a quoted string, or bare words as in `table.exec.state.ttl`.
pub fn option_word(parser: &mut Parser, accepted: &str) -> Result<String, ParserError> {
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

pub fn if_not_exists(parser: &mut Parser) -> Result<bool, ParserError> {
    let given = words(parser, "IF NOT");
    if given {
        expect_word(parser, "EXISTS")?;
    }
    Ok(given)
}

/// Parses an unqualified name. There are no catalogs or databases.
pub fn name(parser: &mut Parser) -> Result<SpannedName, ParserError> {
    let token = parser.peek_token();
    let Ident { value, .. } = parser.parse_identifier()?;
    if parser.peek_token().token == Token::Period {
        return unexpected(parser, "a plain name (there are no catalogs and databases)");
    }
    Ok(SpannedName { text: value, span: span(token.span) })
}

pub fn names(parser: &mut Parser) -> Result<Vec<SpannedName>, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let names = parser.parse_comma_separated(name)?;
    parser.expect_token(&Token::RParen)?;
    Ok(names)
}

/// Parses a model's `(name type, …)` list. If `takes_metadata`, also returns the key of each `METADATA [FROM 'key']`.
pub fn fields(parser: &mut Parser, takes_metadata: bool) -> Result<Vec<(Field, Option<SpannedName>)>, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let fields = parser.parse_comma_separated(|parser| {
        let name = name(parser)?;
        let (ty, nullable) = types::parse_type(parser)?;
        let mut key = (takes_metadata && word(parser, "METADATA")).then(|| name.clone());
        if let Some(key) = key.as_mut().filter(|_| word(parser, "FROM")) {
            key.text = string(parser)?;
        }
        comment(parser)?;
        Ok((Field::new(name.text, ty, nullable), key))
    })?;

    parser.expect_token(&Token::RParen)?;
    Ok(fields)
}

pub fn comment(parser: &mut Parser) -> Result<(), ParserError> {
    if word(parser, "COMMENT") {
        string(parser)?;
    }
    Ok(())
}

pub fn string(parser: &mut Parser) -> Result<String, ParserError> {
    let token = parser.next_token();
    match token.token {
        Token::SingleQuotedString(text) => Ok(text),
        _ => parser.expected("a string in single quotes", token),
    }
}

/// Parses `('key' = 'value', …)`.
pub fn options(parser: &mut Parser) -> Result<WithOptions, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let mut options = WithOptions::default();
    while parser.peek_token().token != Token::RParen {
        let at = parser.peek_token();
        let key = string(parser)?;
        parser.expect_token(&Token::Eq)?;
        let value = string(parser)?;
        options.places.insert(key.clone(), span(at.span));
        if options.values.insert(key, value).is_some() {
            return parser.expected("each option once", at);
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
    pub places: BTreeMap<String, SqlSpan>,
}
