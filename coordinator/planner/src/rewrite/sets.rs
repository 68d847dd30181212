//! Extracts `EXCEPT ALL` and `INTERSECT ALL` from a query. DataFusion would plan them as joins, which do not count
//! duplicates.
//!
//! `left EXCEPT ALL right` becomes `SELECT * FROM placeholder`. The placeholder table refers to a [`TableCall`] that
//! holds both operands, and that is planned separately.

use super::rewriter::{QueryRewriter, try_visit};
use super::table_call::TableCall;
use crate::statement::dialect::FlinkDialect;
use crate::text::error::PlannerError;
use crate::text::token::to_sql_span;
use datafusion_sql::sqlparser::ast::{Query, SetExpr, SetOperator, SetQuantifier, Spanned, TableFactor, Values};
use datafusion_sql::sqlparser::parser::Parser;

pub const EXCEPT_ALL: &str = "EXCEPT ALL";
pub const INTERSECT_ALL: &str = "INTERSECT ALL";

pub fn rewrite_except_and_intersect_all(body: &mut SetExpr, rewriter: &mut QueryRewriter) -> Result<(), PlannerError> {
    let span = to_sql_span(body.span());
    let SetExpr::SetOperation { op, set_quantifier, left, right } = body else { return Ok(()) };
    let function = match (&op, &set_quantifier) {
        (SetOperator::Except | SetOperator::Minus, SetQuantifier::All) => EXCEPT_ALL,
        (SetOperator::Intersect, SetQuantifier::All) => INTERSECT_ALL,
        _ => {
            rewrite_except_and_intersect_all(left, rewriter)?;
            return rewrite_except_and_intersect_all(right, rewriter);
        }
    };

    let left = take_operand_as_subquery(left, rewriter)?;
    let right = take_operand_as_subquery(right, rewriter)?;
    let call = TableCall { right_input: Some(right), ..TableCall::new(function, left, span) };
    let placeholder = rewriter.register_table_call(call, None);

    let query = Parser::new(&FlinkDialect::default())
        .try_with_sql(&format!("SELECT * FROM {placeholder}"))
        .and_then(|mut parser| parser.parse_query())
        .map_err(|error| PlannerError::new(error.to_string(), span))?;
    *body = *query.body;
    Ok(())
}

/// The operand is moved, not copied: a chain of these operations would otherwise take quadratic memory.
fn take_operand_as_subquery(operand: &mut SetExpr, rewriter: &mut QueryRewriter) -> Result<TableFactor, PlannerError> {
    let empty = SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: vec![] });
    let query = Query {
        with: None,
        body: Box::new(std::mem::replace(operand, empty)),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: vec![],
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: vec![],
    };

    let mut factor = TableFactor::Derived { lateral: false, subquery: Box::new(query), alias: None, sample: None };
    try_visit(&mut factor, rewriter).map(|()| factor)
}
