//! `CREATE TABLE`: columns, watermark, primary key, options.

use super::common_parsers::{comment, if_not_exists, name, names, options, string};
use super::like::like;
use super::tree::{ColumnDef, ColumnDefKind, CreateTable, StatementKind};
use crate::text::diagnose::from_parser;
use crate::text::error::PlannerError;
use crate::text::token::{expect_word, peek_word, span, word, words};
use crate::text::types::{self, LengthConstraint};
use datafusion_sql::sqlparser::parser::Parser;
use datafusion_sql::sqlparser::tokenizer::Token;
use ef_proto::schema::Field;

/// Parses the statement after the word TABLE.
pub fn create_table(parser: &mut Parser) -> Result<StatementKind, PlannerError> {
    let at = span(parser.peek_token().span);
    let located = |error| from_parser(error, at);
    let unless_exists = if_not_exists(parser).map_err(located)?;
    let name = name(parser).map_err(located)?;
    let mut table = CreateTable::new(name, unless_exists);
    let unsupported = |parser: &Parser, what: &str, hint: &str| {
        Err(PlannerError::new(format!("{what} is not supported"), span(parser.peek_token().span)).hint(hint))
    };

    if !["WITH", "LIKE", "AS"].iter().any(|word| peek_word(parser, 0, word)) {
        parser.expect_token(&Token::LParen).map_err(located)?;
        loop {
            element(parser, &mut table)?;
            if !parser.consume_token(&Token::Comma) {
                break;
            }
        }
        parser.expect_token(&Token::RParen).map_err(located)?;
    }

    comment(parser).map_err(located)?;
    if peek_word(parser, 0, "DISTRIBUTED") {
        return unsupported(parser, "DISTRIBUTED BY", "accepted: PARTITIONED BY (column, …)");
    }
    if word(parser, "PARTITIONED") {
        expect_word(parser, "BY").map_err(located)?;
        table.partitioned_by = names(parser).map_err(located)?;
    }
    if word(parser, "WITH") {
        table.options = options(parser).map_err(located)?;
    }
    if word(parser, "LIKE") {
        table.like = Some(like(parser).map_err(located)?);
    }
    if word(parser, "AS") {
        table.query = Some(parser.parse_query().map_err(located)?);
    }
    Ok(StatementKind::CreateTable(Box::new(table)))
}

/// Parses a column, the watermark or the primary key.
fn element(parser: &mut Parser, table: &mut CreateTable) -> Result<(), PlannerError> {
    let at = span(parser.peek_token().span);
    let located = |error| from_parser(error, at);
    if words(parser, "WATERMARK FOR") {
        let column = name(parser).map_err(located)?;
        expect_word(parser, "AS").map_err(located)?;
        let expr = parser.parse_expr().map_err(located)?;
        if table.watermark.replace((column, expr, at)).is_some() {
            return Err(
                PlannerError::new("a second WATERMARK is not allowed", at).hint("accepted: one watermark per table")
            );
        }
        return Ok(());
    }

    if word(parser, "CONSTRAINT") {
        name(parser).map_err(located)?;
    }
    if words(parser, "PRIMARY KEY") {
        table.primary_key = names(parser).map_err(located)?;
        return enforced(parser);
    }

    if peek_word(parser, 0, "UNIQUE") && matches!(parser.peek_nth_token(1).token, Token::LParen) {
        return Err(
            PlannerError::new("UNIQUE is not supported", at).hint("accepted: PRIMARY KEY (column, …) NOT ENFORCED")
        );
    }

    let column = name(parser).map_err(located)?;
    if word(parser, "AS") {
        let expr_at = span(parser.peek_token().span);
        let expr = parser.parse_expr().map_err(located)?;
        comment(parser).map_err(located)?;
        table.columns.push(ColumnDef {
            name: column,
            fit: LengthConstraint::Any,
            kind: ColumnDefKind::Computed { expr: Box::new(expr), span: expr_at },
        });
        return Ok(());
    }

    let (ty, nullable, fit) = types::parse_sized_type(parser).map_err(located)?;
    let mut field = Field::new(&column.text, ty, nullable);
    if word(parser, "METADATA") {
        let key = if word(parser, "FROM") { string(parser).map_err(located)? } else { column.text.clone() };
        let virtual_ = word(parser, "VIRTUAL");
        comment(parser).map_err(located)?;
        table.columns.push(ColumnDef { name: column, fit, kind: ColumnDefKind::Metadata { field, key, virtual_ } });
        return Ok(());
    }

    let key_at = parser.peek_token();
    if word(parser, "PRIMARY") {
        expect_word(parser, "KEY").map_err(located)?;
        if !table.primary_key.is_empty() {
            return Err(PlannerError::new("a second PRIMARY KEY is not allowed", span(key_at.span)));
        }
        table.primary_key.push(column.clone());
        field.nullable = false;
        enforced(parser)?;
    }

    comment(parser).map_err(located)?;
    if peek_word(parser, 0, "DEFAULT") {
        return Err(PlannerError::new("DEFAULT is not supported", span(parser.peek_token().span)));
    }

    table.columns.push(ColumnDef { name: column, fit, kind: ColumnDefKind::Physical(field) });
    Ok(())
}

fn enforced(parser: &mut Parser) -> Result<(), PlannerError> {
    if words(parser, "NOT ENFORCED") {
        return Ok(());
    }
    Err(PlannerError::new("a primary key that is enforced is not supported", span(parser.peek_token().span))
        .hint("accepted: PRIMARY KEY (column, …) NOT ENFORCED: uniqueness is assumed, not checked"))
}
