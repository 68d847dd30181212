//! Parses the parameters and results that a module declares for its functions.

use crate::statement::dialect::FlinkDialect;
use crate::text::token::{consume_word, expect_word};
use crate::text::types::parse_type;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::function::module::UdfKind;
use ef_proto::schema::{DataType, Field};
use std::collections::HashSet;

/// The declaration of a process table function.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ProcessSignature {
    pub table_parameter: String,
    /// The columns that the function reads from its table.
    pub inputs: Vec<Field>,
    pub arguments: Vec<Field>,
    pub results: Vec<Field>,
    pub state_version: u32,
}

impl ProcessSignature {
    /// Parses `(input TABLE(v DOUBLE), quiet INTERVAL) RETURNS (peak DOUBLE) STATE 1`.
    pub fn parse(text: &str) -> Result<ProcessSignature, String> {
        let signature = parse_whole(text, parse_process_signature)?;
        let arguments = signature.arguments.iter().filter(|argument| argument.ty != DataType::Interval);
        signature.inputs.iter().chain(arguments).chain(&signature.results).try_for_each(check_type_is_supported)?;

        if signature.results.is_empty() {
            return Err("a process table function must return at least one column".into());
        }
        if signature.state_version == 0 {
            return Err(format!("the state version must be between 1 and {}", u32::MAX));
        }

        check_names_differ(signature.list_parameters())?;
        check_names_differ(signature.results.iter().map(|field| field.name.as_str()))?;
        Ok(signature)
    }

    /// The names of the parameters in order, with the two that every call may have.
    pub fn list_parameters(&self) -> Vec<&str> {
        let arguments = self.arguments.iter().map(|argument| argument.name.as_str());
        [self.table_parameter.as_str()].into_iter().chain(arguments).chain(["on_time", "uid"]).collect()
    }
}

fn parse_process_signature(parser: &mut Parser) -> Result<ProcessSignature, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let table_parameter = parser.parse_identifier()?.value;
    expect_word(parser, "TABLE")?;
    let inputs = parse_columns(parser)?;
    let arguments = if parser.consume_token(&Token::Comma) { parse_fields(parser, true)? } else { Vec::new() };
    parser.expect_token(&Token::RParen)?;

    expect_word(parser, "RETURNS")?;
    let results = parse_columns(parser)?;
    expect_word(parser, "STATE")?;
    let state_version = u32::try_from(parser.parse_literal_uint()?).unwrap_or(0);
    Ok(ProcessSignature { table_parameter, inputs, arguments, results, state_version })
}

fn check_names_differ<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let mut seen = HashSet::new();
    match names.into_iter().find(|name| !seen.insert(name.to_lowercase())) {
        Some(name) => Err(format!("the name `{name}` is reserved or used twice")),
        None => Ok(()),
    }
}

pub fn parse_result_type(text: &str, kind: UdfKind) -> Result<DataType, String> {
    let mut fields = parse_supported_type_list(text, kind == UdfKind::Table)?;
    match kind {
        UdfKind::Table => Ok(DataType::Array(Box::new(DataType::Row(fields)))),
        _ if fields.len() == 1 => Ok(fields.remove(0).ty),
        _ => Err("one type is expected as the result of a scalar or aggregate function".into()),
    }
}

/// Parses `DOUBLE, STRING`, or `(word STRING, length INT)` if `has_names`.
pub fn parse_supported_type_list(text: &str, has_names: bool) -> Result<Vec<Field>, String> {
    let fields =
        parse_whole(text, |parser| if has_names { parse_columns(parser) } else { parse_fields(parser, false) })?;
    fields.iter().try_for_each(check_type_is_supported)?;

    if has_names && fields.is_empty() {
        return Err("a table function must have at least one column, but this one declares none".into());
    }
    Ok(fields)
}

fn parse_whole<T>(text: &str, parse: impl FnOnce(&mut Parser) -> Result<T, ParserError>) -> Result<T, String> {
    let dialect = FlinkDialect::default();
    let mut parser = Parser::new(&dialect).try_with_sql(text).map_err(|error| error.to_string())?;
    let parsed = parse(&mut parser).map_err(|error| error.to_string())?;
    parser.expect_token(&Token::EOF).map_err(|error| error.to_string())?;
    Ok(parsed)
}

fn parse_columns(parser: &mut Parser) -> Result<Vec<Field>, ParserError> {
    parser.expect_token(&Token::LParen)?;
    let columns = parse_fields(parser, true)?;
    parser.expect_token(&Token::RParen)?;
    Ok(columns)
}

fn parse_fields(parser: &mut Parser, has_names: bool) -> Result<Vec<Field>, ParserError> {
    let mut fields = Vec::new();
    while !matches!(parser.peek_token().token, Token::EOF | Token::RParen) {
        let name = if has_names { parser.parse_identifier()?.value } else { format!("f{}", fields.len()) };
        let ty = if consume_word(parser, "INTERVAL") { DataType::Interval } else { parse_type(parser)?.0 };
        fields.push(Field::new(name, ty, true));
        if !parser.consume_token(&Token::Comma) {
            break;
        }
    }
    Ok(fields)
}

fn check_type_is_supported(field: &Field) -> Result<(), String> {
    match &field.ty {
        DataType::Array(item) if item.is_numeric() && !matches!(**item, DataType::Decimal { .. }) => Ok(()),
        ty if ty.is_nested() || matches!(ty, DataType::Interval | DataType::Null) => Err(format!(
            "the type {ty} cannot be passed to or from functions; accepted: scalar types except intervals, and arrays \
             of integers, FLOAT or DOUBLE"
        )),
        _ => Ok(()),
    }
}
