//! Teaches sqlparser Flink's lexical rules, and the expressions that only Flink has. The dialect's hooks also limit the
//! parser's work, so that deeply nested SQL fails quickly.

use super::{expression, json};
use crate::contract::edition::{PlannerEdition, is_edition_at_least};
use crate::text::build::{build_call, string_literal};
use crate::text::limits;
use crate::text::token::to_sql_span;
use crate::text::types::{self, CastType, LengthConstraint};
use datafusion_sql::sqlparser::ast::{self, CastKind, Expr, Ident};
use datafusion_sql::sqlparser::dialect::{Dialect, Precedence};
use datafusion_sql::sqlparser::keywords::Keyword;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;
use std::cell::Cell;

/// The sqlparser dialect for Flink SQL.
#[derive(Debug, Default)]
pub struct FlinkDialect {
    /// How many more operands may be parsed; `None` means any number. sqlparser backtracks in nested parentheses, which
    /// can take exponential time.
    operands_left: Option<Cell<usize>>,
    /// How many more expression nodes may be copied. Our own infix operators copy their left operand, which takes
    /// quadratic time in a chain.
    copies_left: Option<Cell<usize>>,
}

impl FlinkDialect {
    /// The dialect for a file of `count` tokens. It fails once the parser has read the file several times over.
    pub fn with_budget_for_tokens(count: usize) -> FlinkDialect {
        FlinkDialect {
            operands_left: Some(Cell::new(5_000 + 2 * count)),
            copies_left: Some(Cell::new(20_000 + 2 * count)),
        }
    }
}

impl Dialect for FlinkDialect {
    fn is_delimited_identifier_start(&self, ch: char) -> bool {
        ch == '`'
    }

    fn is_identifier_start(&self, ch: char) -> bool {
        ch.is_alphabetic() || ch == '_'
    }

    fn is_identifier_part(&self, ch: char) -> bool {
        ch.is_alphanumeric() || ch == '_' || ch == '$'
    }

    /// These keywords need backticks to be used as names, as in Flink. Otherwise sqlparser would parse each malformed
    /// call twice, as the special form and as a plain function, which takes exponential time for nested calls.
    fn is_reserved_for_identifier(&self, keyword: Keyword) -> bool {
        use Keyword::*;
        matches!(
            keyword,
            ARRAY
                | CASE
                | CEIL
                | CONVERT
                | EXISTS
                | EXTRACT
                | FLOOR
                | INTERVAL
                | NOT
                | OVERLAY
                | POSITION
                | SUBSTR
                | SUBSTRING
                | TRIM
        )
    }

    fn supports_filter_during_aggregation(&self) -> bool {
        true
    }

    fn supports_group_by_expr(&self) -> bool {
        true
    }

    fn supports_named_fn_args_with_rarrow_operator(&self) -> bool {
        true
    }

    fn supports_match_recognize(&self) -> bool {
        true
    }

    fn supports_table_versioning(&self) -> bool {
        true
    }

    fn supports_string_literal_concatenation(&self) -> bool {
        false
    }

    fn allow_extract_custom(&self) -> bool {
        true
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        if let Some(budget) = &self.operands_left
            && !try_spend(budget, 1)
        {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }

        let Token::Word(word) = &parser.peek_token_ref().token else { return None };
        if word.quote_style.is_some() {
            return None;
        }

        let is_call = parser.peek_nth_token_ref(1).token == Token::LParen;
        match word.value.to_uppercase().as_str() {
            "CAST" if is_call => Some(parse_cast(parser, CastKind::Cast)),
            "TRY_CAST" if is_call => Some(parse_cast(parser, CastKind::TryCast)),
            "MAP" if parser.peek_nth_token_ref(1).token == Token::LBracket => Some(parse_map(parser)),
            name if is_call && expression::JSON_FUNCTIONS_WITH_CLAUSES.contains(&name) => {
                Some(expression::parse_json_function(parser))
            }
            _ if is_call => json::try_parse_json_constructor(parser, self.prec_value(Precedence::Colon)),
            _ => None,
        }
    }

    fn parse_infix(&self, parser: &mut Parser, expr: &Expr, _precedence: u8) -> Option<Result<Expr, ParserError>> {
        if limits::is_operator_chain_too_long(expr) {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        let parsed = expression::parse_flink_infix_operator(parser, expr, self.prec_value(Precedence::Between))?;
        if let Some(budget) = &self.copies_left
            && !try_spend(budget, limits::count_nodes(expr))
        {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        Some(parsed)
    }
}

/// Subtracts `cost` from the budget. Returns false if the budget was already used up.
fn try_spend(budget: &Cell<usize>, cost: usize) -> bool {
    let remaining = budget.get();
    budget.set(remaining.saturating_sub(cost));
    remaining > 0
}

/// `CAST(expr AS type)` with Flink's types.
fn parse_cast(parser: &mut Parser, kind: CastKind) -> Result<Expr, ParserError> {
    let span = to_sql_span(parser.next_token().span);
    parser.expect_token(&Token::LParen)?;
    let expr = parser.parse_expr()?;
    parser.expect_keyword_is(Keyword::AS)?;

    // NULL needs no truncation or padding, so the length of its type is ignored.
    let is_null = matches!(&expr, Expr::Value(value) if value.value == ast::Value::Null);
    let CastType { ty, constraint, digits } = if is_null {
        let (ty, _nullable) = types::parse_type(parser)?;
        CastType { ty, constraint: LengthConstraint::Any, digits: None }
    } else {
        types::parse_cast_type(parser)?
    };
    parser.expect_token(&Token::RParen)?;

    // The first edition (version of the planning rules) ignored the fractional digits, and its jobs must keep their
    // plans. Asking for the edition marks the plan as dependent on it, so ask only if there are digits.
    let digits = if digits.is_some() && is_edition_at_least(PlannerEdition::Second) { digits } else { None };
    let data_type = types::explicit_cast_type(&ty, digits, span);
    let cast = Expr::Cast { kind, expr: Box::new(expr), data_type, array: false, format: None };
    Ok(apply_length_constraint(cast, constraint))
}

/// Wraps a cast in the calls that truncate or pad its result.
fn apply_length_constraint(cast: Expr, constraint: LengthConstraint) -> Expr {
    match constraint {
        LengthConstraint::Any => cast,
        // No string reaches `i32::MAX` characters, so this VARCHAR needs no truncation.
        LengthConstraint::Most(length) if length >= i32::MAX as u64 => cast,
        LengthConstraint::Most(length) => truncate_string(cast, length),
        LengthConstraint::Exactly(length) => build_call(
            Ident::new("RPAD"),
            vec![truncate_string(cast, length), unsigned_literal(length), string_literal(" ")],
        ),
        LengthConstraint::Digits(digits) => {
            let unit = match digits {
                0 => ast::DateTimeField::Second,
                // `SECOND(n)` is not a Flink unit, but `Builtin::FloorTime` accepts it, to truncate to n fractional
                // digits.
                digits => ast::DateTimeField::Custom(Ident::new(format!("SECOND({digits})"))),
            };
            Expr::Floor { expr: Box::new(cast), field: ast::CeilFloorKind::DateTimeField(unit) }
        }
    }
}

fn truncate_string(text: Expr, length: u64) -> Expr {
    build_call(Ident::new("SUBSTRING"), vec![text, unsigned_literal(1), unsigned_literal(length)])
}

fn unsigned_literal(value: u64) -> Expr {
    Expr::Value(ast::Value::Number(value.to_string(), false).with_empty_span())
}

/// Parses `MAP[key, value, …]`.
fn parse_map(parser: &mut Parser) -> Result<Expr, ParserError> {
    let name = parser.next_token();
    parser.expect_token(&Token::LBracket)?;
    let items = parser.parse_comma_separated(Parser::parse_expr)?;
    parser.expect_token(&Token::RBracket)?;
    Ok(build_call(Ident::with_span(name.span, "MAP"), items))
}
