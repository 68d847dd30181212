//! `CREATE TABLE`: columns, watermark, primary key, options.

use super::common_parsers::{
    parse_if_not_exists, parse_name, parse_name_list, parse_options, parse_string_literal, skip_comment_clause,
};
use super::like::parse_like_clause;
use super::tree::{ColumnDef, ColumnDefKind, CreateTable, StatementKind};
use crate::text::diagnose::convert_parser_error;
use crate::text::error::{PlannerError, SqlSpan};
use crate::text::token::{
    consume_phrase, consume_word, expect_word, next_token_span, peek_any_word, peek_word, to_sql_span, unsupported,
};
use crate::text::types::{self, LengthConstraint};
use datafusion_sql::sqlparser::parser::Parser;
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::Field;

/// Parses the statement after the word TABLE.
pub fn parse_create_table(parser: &mut Parser) -> Result<StatementKind, PlannerError> {
    let span = next_token_span(parser);
    let syntax_error = |error| convert_parser_error(error, span);
    let unless_exists = parse_if_not_exists(parser).map_err(syntax_error)?;
    let name = parse_name(parser).map_err(syntax_error)?;
    let mut table = CreateTable::new(name, unless_exists);

    if !peek_any_word(parser, 0, &["WITH", "LIKE", "AS"]) {
        parser.expect_token(&Token::LParen).map_err(syntax_error)?;
        loop {
            parse_table_element(parser, &mut table)?;
            if !parser.consume_token(&Token::Comma) {
                break;
            }
        }
        parser.expect_token(&Token::RParen).map_err(syntax_error)?;
    }

    skip_comment_clause(parser).map_err(syntax_error)?;
    if peek_word(parser, 0, "DISTRIBUTED") {
        return Err(unsupported("DISTRIBUTED BY", parser.peek_token().span, "accepted: PARTITIONED BY (column, …)"));
    }
    if consume_word(parser, "PARTITIONED") {
        expect_word(parser, "BY").map_err(syntax_error)?;
        table.partitioned_by = parse_name_list(parser).map_err(syntax_error)?;
    }
    if consume_word(parser, "WITH") {
        table.options = parse_options(parser).map_err(syntax_error)?;
    }
    if consume_word(parser, "LIKE") {
        table.like = Some(parse_like_clause(parser).map_err(syntax_error)?);
    }
    if consume_word(parser, "AS") {
        table.query = Some(parser.parse_query().map_err(syntax_error)?);
    }
    Ok(StatementKind::CreateTable(Box::new(table)))
}

/// Parses a column, the watermark or the primary key.
fn parse_table_element(parser: &mut Parser, table: &mut CreateTable) -> Result<(), PlannerError> {
    let span = next_token_span(parser);
    let syntax_error = |error| convert_parser_error(error, span);
    if consume_phrase(parser, "WATERMARK FOR") {
        let column = parse_name(parser).map_err(syntax_error)?;
        expect_word(parser, "AS").map_err(syntax_error)?;
        let expr = parser.parse_expr().map_err(syntax_error)?;
        if table.watermark.replace((column, expr, span)).is_some() {
            let message = "a second WATERMARK is not allowed";
            return Err(PlannerError::new(message, span).hint("accepted: one watermark per table"));
        }
        return Ok(());
    }

    if consume_word(parser, "CONSTRAINT") {
        parse_name(parser).map_err(syntax_error)?;
    }
    if consume_phrase(parser, "PRIMARY KEY") {
        table.primary_key = parse_name_list(parser).map_err(syntax_error)?;
        return expect_not_enforced(parser);
    }

    if peek_word(parser, 0, "UNIQUE") && matches!(parser.peek_nth_token(1).token, Token::LParen) {
        let message = "UNIQUE is not supported";
        return Err(PlannerError::new(message, span).hint("accepted: PRIMARY KEY (column, …) NOT ENFORCED"));
    }

    parse_column(parser, table, span)
}

/// Parses a computed, METADATA or physical column, and adds it to the table.
fn parse_column(parser: &mut Parser, table: &mut CreateTable, span: SqlSpan) -> Result<(), PlannerError> {
    let syntax_error = |error| convert_parser_error(error, span);
    let column = parse_name(parser).map_err(syntax_error)?;
    if consume_word(parser, "AS") {
        let expr_span = next_token_span(parser);
        let expr = parser.parse_expr().map_err(syntax_error)?;
        skip_comment_clause(parser).map_err(syntax_error)?;
        table.columns.push(ColumnDef {
            name: column,
            length_constraint: LengthConstraint::Any,
            kind: ColumnDefKind::Computed { expr: Box::new(expr), span: expr_span },
        });
        return Ok(());
    }

    let (ty, nullable, length_constraint) = types::parse_sized_type(parser).map_err(syntax_error)?;
    let mut field = Field::new(&column.text, ty, nullable);
    if consume_word(parser, "METADATA") {
        let key = if consume_word(parser, "FROM") {
            parse_string_literal(parser).map_err(syntax_error)?
        } else {
            column.text.clone()
        };
        let virtual_ = consume_word(parser, "VIRTUAL");
        skip_comment_clause(parser).map_err(syntax_error)?;
        table.columns.push(ColumnDef {
            name: column,
            length_constraint,
            kind: ColumnDefKind::Metadata { field, key, virtual_ },
        });
        return Ok(());
    }

    let key_token = parser.peek_token();
    if consume_word(parser, "PRIMARY") {
        expect_word(parser, "KEY").map_err(syntax_error)?;
        if !table.primary_key.is_empty() {
            return Err(PlannerError::new("a second PRIMARY KEY is not allowed", to_sql_span(key_token.span)));
        }
        table.primary_key.push(column.clone());
        field.nullable = false;
        expect_not_enforced(parser)?;
    }

    skip_comment_clause(parser).map_err(syntax_error)?;
    if peek_word(parser, 0, "DEFAULT") {
        return Err(PlannerError::new("DEFAULT is not supported", next_token_span(parser)));
    }

    table.columns.push(ColumnDef { name: column, length_constraint, kind: ColumnDefKind::Physical(field) });
    Ok(())
}

fn expect_not_enforced(parser: &mut Parser) -> Result<(), PlannerError> {
    if consume_phrase(parser, "NOT ENFORCED") {
        return Ok(());
    }
    Err(PlannerError::new("a primary key that is enforced is not supported", next_token_span(parser))
        .hint("accepted: PRIMARY KEY (column, …) NOT ENFORCED: uniqueness is assumed, not checked"))
}
