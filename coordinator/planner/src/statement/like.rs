//! `CREATE TABLE … LIKE t (INCLUDING ALL EXCLUDING OPTIONS …)`: copies parts of another table's declaration.

use super::common_parsers::name;
use super::tree::{
    CONSTRAINTS, ColumnDefKind, CreateTable, GENERATED, LikeClause, LikeMergeRule, METADATA, OPTIONS, PARTITIONS,
    PARTS, WATERMARKS,
};
use crate::text::error::PlannerError;
use crate::text::token::{expect_word, unexpected, word};
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;

/// Parses the clause after the word LIKE.
pub fn like(parser: &mut Parser) -> Result<LikeClause, ParserError> {
    let LikeClause { table, mut rules } = LikeClause::all_of(name(parser)?);
    if parser.consume_token(&Token::LParen) {
        while !parser.consume_token(&Token::RParen) {
            let rule = if word(parser, "EXCLUDING") {
                LikeMergeRule::Excluding
            } else if word(parser, "OVERWRITING") {
                LikeMergeRule::Overwriting
            } else {
                expect_word(parser, "INCLUDING")?;
                LikeMergeRule::Including
            };

            if word(parser, "ALL") {
                rules = [rule; PARTS.len()];
            } else if let Some(part) = PARTS.iter().position(|part| word(parser, part)) {
                rules[part] = rule;
            } else {
                return unexpected(parser, &format!("ALL, {}", PARTS.join(", ")));
            }
        }
    }
    Ok(LikeClause { table, rules })
}

/// Applies `CREATE TABLE … LIKE`: returns the new table with the parts that it copies from `base`.
pub fn merge(mut new: CreateTable, like: &LikeClause, base: &CreateTable) -> Result<CreateTable, PlannerError> {
    let rule = |part: usize| like.rules[part];
    let twice = |what: String| {
        let message = format!(
            "{what} is declared both in table `{}` and here, in the table that copies it with LIKE",
            like.table.text
        );
        PlannerError::new(message, like.table.span)
            .hint("accepted: OVERWRITING … in the brackets after LIKE, or EXCLUDING …")
    };

    let mut columns = Vec::new();
    for column in &base.columns {
        let rule = match column.kind {
            ColumnDefKind::Physical(_) => LikeMergeRule::Including,
            ColumnDefKind::Metadata { .. } => rule(METADATA),
            ColumnDefKind::Computed { .. } => rule(GENERATED),
        };
        let is_here = new.columns.iter().any(|other| other.name.text == column.name.text);
        match rule {
            LikeMergeRule::Excluding => {}
            LikeMergeRule::Overwriting if is_here => {}
            LikeMergeRule::Including if is_here => return Err(twice(format!("column `{}`", column.name.text))),
            _ => columns.push(column.clone()),
        }
    }

    columns.append(&mut new.columns);
    new.columns = columns;
    if base.watermark.is_some() && rule(WATERMARKS) != LikeMergeRule::Excluding {
        match &new.watermark {
            Some(_) if rule(WATERMARKS) == LikeMergeRule::Including => return Err(twice("a WATERMARK".into())),
            Some(_) => {}
            None => new.watermark = base.watermark.clone(),
        }
    }

    for (part, what, old, here) in [
        (CONSTRAINTS, "a PRIMARY KEY", &base.primary_key, &mut new.primary_key),
        (PARTITIONS, "PARTITIONED BY", &base.partitioned_by, &mut new.partitioned_by),
    ] {
        match rule(part) {
            LikeMergeRule::Excluding => {}
            LikeMergeRule::Including if !old.is_empty() && !here.is_empty() => return Err(twice(what.into())),
            _ if here.is_empty() => here.clone_from(old),
            _ => {}
        }
    }

    for (key, value) in base.options.values.iter().filter(|_| rule(OPTIONS) != LikeMergeRule::Excluding) {
        if !new.options.values.contains_key(key) {
            new.options.values.insert(key.clone(), value.clone());
        } else if rule(OPTIONS) == LikeMergeRule::Including {
            return Err(twice(format!("option '{key}'")));
        }
    }
    Ok(new)
}
