//! Flink's lexical rules, and the expressions that only Flink has.

use super::{expression, json};
use crate::contract::edition::{PlannerEdition, since};
use crate::text::build::{call, string};
use crate::text::limits;
use crate::text::token::span;
use crate::text::types::{self, LengthConstraint};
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
    pub fn for_tokens(count: usize) -> FlinkDialect {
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
        if self.operands_left.as_ref().is_some_and(|left| left.replace(left.get().saturating_sub(1)) == 0) {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }

        let Token::Word(word) = &parser.peek_token_ref().token else { return None };
        if word.quote_style.is_some() {
            return None;
        }

        let followed_by = |token: &Token| &parser.peek_nth_token_ref(1).token == token;
        match word.value.to_uppercase().as_str() {
            "CAST" if followed_by(&Token::LParen) => Some(parse_cast(parser, CastKind::Cast)),
            "TRY_CAST" if followed_by(&Token::LParen) => Some(parse_cast(parser, CastKind::TryCast)),
            "MAP" if followed_by(&Token::LBracket) => Some(parse_map(parser)),
            name if followed_by(&Token::LParen) && expression::WITH_CLAUSES.contains(&name) => {
                Some(expression::json_function(parser))
            }
            _ if followed_by(&Token::LParen) => json::constructor(parser, self.prec_value(Precedence::Colon)),
            _ => None,
        }
    }

    fn parse_infix(&self, parser: &mut Parser, expr: &Expr, _precedence: u8) -> Option<Result<Expr, ParserError>> {
        if limits::is_long_chain(expr) {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        let parsed = expression::infix(parser, expr, self.prec_value(Precedence::Between))?;
        let is_spent = |left: &Cell<usize>| left.replace(left.get().saturating_sub(limits::parts(expr))) == 0;
        Some(if self.copies_left.as_ref().is_some_and(is_spent) {
            Err(ParserError::RecursionLimitExceeded)
        } else {
            parsed
        })
    }
}

/// `CAST(expr AS type)` with Flink's types.
fn parse_cast(parser: &mut Parser, kind: CastKind) -> Result<Expr, ParserError> {
    let at = span(parser.next_token().span);
    parser.expect_token(&Token::LParen)?;
    let expr = parser.parse_expr()?;
    parser.expect_keyword_is(Keyword::AS)?;

    let null = matches!(&expr, Expr::Value(value) if value.value == ast::Value::Null);
    let (ty, fit, digits) = if null {
        (types::parse_type(parser)?.0, LengthConstraint::Any, None)
    } else {
        types::parse_cast_type(parser)?
    };
    parser.expect_token(&Token::RParen)?;

    let digits = digits.filter(|_| since(PlannerEdition::Second));
    let data_type = types::written(&ty, digits, at);
    let cast = Expr::Cast { kind, expr: Box::new(expr), data_type, array: false, format: None };
    let number = |n: u64| Expr::Value(ast::Value::Number(n.to_string(), false).with_empty_span());
    let cut = |cast: Expr, n: u64| call(Ident::new("SUBSTRING"), vec![cast, number(1), number(n)]);

    Ok(match fit {
        LengthConstraint::Any => cast,
        // No string reaches `i32::MAX` characters, so this VARCHAR needs no truncation.
        LengthConstraint::Most(n) if n >= i32::MAX as u64 => cast,
        LengthConstraint::Most(n) => cut(cast, n),
        LengthConstraint::Exactly(n) => call(Ident::new("RPAD"), vec![cut(cast, n), number(n), string(" ")]),
        LengthConstraint::Digits(digits) => {
            let unit = match digits {
                0 => ast::DateTimeField::Second,
                // `SECOND(n)` is not a Flink unit, but `Builtin::FloorTime` accepts it, to truncate to n fractional digits.
                digits => ast::DateTimeField::Custom(Ident::new(format!("SECOND({digits})"))),
            };
            Expr::Floor { expr: Box::new(cast), field: ast::CeilFloorKind::DateTimeField(unit) }
        }
    })
}

/// Parses `MAP[key, value, …]`.
fn parse_map(parser: &mut Parser) -> Result<Expr, ParserError> {
    let name = parser.next_token();
    parser.expect_token(&Token::LBracket)?;
    let items = parser.parse_comma_separated(Parser::parse_expr)?;
    parser.expect_token(&Token::RBracket)?;
    Ok(call(Ident::with_span(name.span, "MAP"), items))
}
