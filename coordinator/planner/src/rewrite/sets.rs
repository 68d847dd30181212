//! Rewrites `EXCEPT ALL` and `INTERSECT ALL` to table calls over two queries. DataFusion would plan them as joins,
//! which do not count duplicates.

use super::rewriter::{QueryRewriter, visit};
use super::table_call::TableCall;
use crate::statement::dialect::FlinkDialect;
use crate::text::error::PlannerError;
use crate::text::token::span;
use datafusion_sql::sqlparser::ast::{Query, SetExpr, SetOperator, SetQuantifier, Spanned, TableFactor, Values};
use datafusion_sql::sqlparser::parser::Parser;

pub const EXCEPT_ALL: &str = "EXCEPT ALL";
pub const INTERSECT_ALL: &str = "INTERSECT ALL";

pub fn replace(body: &mut SetExpr, rewriter: &mut QueryRewriter) -> Result<(), PlannerError> {
    let at = span(body.span());
    let SetExpr::SetOperation { op, set_quantifier, left, right } = body else { return Ok(()) };
    let function = match (&op, &set_quantifier) {
        (SetOperator::Except | SetOperator::Minus, SetQuantifier::All) => EXCEPT_ALL,
        (SetOperator::Intersect, SetQuantifier::All) => INTERSECT_ALL,
        _ => {
            replace(left, rewriter)?;
            return replace(right, rewriter);
        }
    };

    let mut side = |body: &mut SetExpr| {
        // The operand is moved, not copied: a chain of these operations would otherwise take quadratic memory.
        let empty = SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: vec![] });
        let query = Query {
            with: None,
            body: Box::new(std::mem::replace(body, empty)),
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
        visit(&mut factor, rewriter).map(|()| factor)
    };

    let input = side(left)?;
    let other = side(right)?;
    let call = TableCall { other: Some(other), ..TableCall::new(function, input, at) };
    let factor = rewriter.replace(call, None);
    let query = Parser::new(&FlinkDialect::default())
        .try_with_sql(&format!("SELECT * FROM {factor}"))
        .and_then(|mut p| p.parse_query());
    *body = *query.map_err(|error| PlannerError::new(error.to_string(), at))?.body;
    Ok(())
}
