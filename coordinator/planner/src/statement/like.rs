//! `CREATE TABLE … LIKE t (INCLUDING ALL EXCLUDING OPTIONS …)`: copies parts of another table's declaration.

use super::common_parsers::parse_name;
use super::tree::{
    CONSTRAINTS, ColumnDefKind, CreateTable, GENERATED, LikeClause, LikeMergeRule, METADATA, OPTIONS, PARTITIONS,
    PARTS, WATERMARKS,
};
use crate::text::error::PlannerError;
use crate::text::token::{consume_word, expect_word, fail_on_next_token};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;

/// Parses the clause after the word LIKE.
pub fn parse_like_clause(parser: &mut Parser) -> Result<LikeClause, ParserError> {
    let LikeClause { table, mut rules } = LikeClause::including_all(parse_name(parser)?);
    if parser.consume_token(&Token::LParen) {
        while !parser.consume_token(&Token::RParen) {
            let rule = if consume_word(parser, "EXCLUDING") {
                LikeMergeRule::Excluding
            } else if consume_word(parser, "OVERWRITING") {
                LikeMergeRule::Overwriting
            } else {
                expect_word(parser, "INCLUDING")?;
                LikeMergeRule::Including
            };

            if consume_word(parser, "ALL") {
                rules = [rule; PARTS.len()];
            } else if let Some(part) = PARTS.iter().position(|part| consume_word(parser, part)) {
                rules[part] = rule;
            } else {
                return fail_on_next_token(parser, &format!("ALL, {}", PARTS.join(", ")));
            }
        }
    }
    Ok(LikeClause { table, rules })
}

/// Applies `CREATE TABLE … LIKE`: returns the new table with the parts that it copies from `base`.
pub fn apply_like_clause(
    mut table: CreateTable,
    like: &LikeClause,
    base: &CreateTable,
) -> Result<CreateTable, PlannerError> {
    inherit_columns(&mut table, like, base)?;
    inherit_watermark(&mut table, like, base)?;
    inherit_primary_key_and_partitions(&mut table, like, base)?;
    inherit_options(&mut table, like, base)?;
    Ok(table)
}

fn inherit_columns(table: &mut CreateTable, like: &LikeClause, base: &CreateTable) -> Result<(), PlannerError> {
    let mut columns = Vec::new();
    for column in &base.columns {
        let rule = match column.kind {
            ColumnDefKind::Physical(_) => LikeMergeRule::Including,
            ColumnDefKind::Metadata { .. } => like.rules[METADATA],
            ColumnDefKind::Computed { .. } => like.rules[GENERATED],
        };
        let is_redeclared = table.columns.iter().any(|other| other.name.text == column.name.text);
        match rule {
            LikeMergeRule::Excluding => {}
            LikeMergeRule::Overwriting if is_redeclared => {}
            LikeMergeRule::Including if is_redeclared => {
                return Err(declared_twice_error(&format!("column `{}`", column.name.text), like));
            }
            _ => columns.push(column.clone()),
        }
    }

    columns.append(&mut table.columns);
    table.columns = columns;
    Ok(())
}

fn inherit_watermark(table: &mut CreateTable, like: &LikeClause, base: &CreateTable) -> Result<(), PlannerError> {
    if base.watermark.is_none() || like.rules[WATERMARKS] == LikeMergeRule::Excluding {
        return Ok(());
    }

    if table.watermark.is_none() {
        table.watermark = base.watermark.clone();
    } else if like.rules[WATERMARKS] == LikeMergeRule::Including {
        return Err(declared_twice_error("a WATERMARK", like));
    }
    Ok(())
}

fn inherit_primary_key_and_partitions(
    table: &mut CreateTable,
    like: &LikeClause,
    base: &CreateTable,
) -> Result<(), PlannerError> {
    for (part, clause, base_columns, columns) in [
        (CONSTRAINTS, "a PRIMARY KEY", &base.primary_key, &mut table.primary_key),
        (PARTITIONS, "PARTITIONED BY", &base.partitioned_by, &mut table.partitioned_by),
    ] {
        match like.rules[part] {
            LikeMergeRule::Excluding => {}
            LikeMergeRule::Including if !base_columns.is_empty() && !columns.is_empty() => {
                return Err(declared_twice_error(clause, like));
            }
            _ if columns.is_empty() => columns.clone_from(base_columns),
            _ => {}
        }
    }
    Ok(())
}

fn inherit_options(table: &mut CreateTable, like: &LikeClause, base: &CreateTable) -> Result<(), PlannerError> {
    if like.rules[OPTIONS] == LikeMergeRule::Excluding {
        return Ok(());
    }

    for (key, value) in &base.options.values {
        if !table.options.values.contains_key(key) {
            table.options.values.insert(key.clone(), value.clone());
        } else if like.rules[OPTIONS] == LikeMergeRule::Including {
            return Err(declared_twice_error(&format!("option '{key}'"), like));
        }
    }
    Ok(())
}

fn declared_twice_error(part: &str, like: &LikeClause) -> PlannerError {
    let message = format!(
        "{part} is declared both in table `{}` and here, in the table that copies it with LIKE",
        like.table.text
    );
    PlannerError::new(message, like.table.span)
        .hint("accepted: OVERWRITING … in the brackets after LIKE, or EXCLUDING …")
}
