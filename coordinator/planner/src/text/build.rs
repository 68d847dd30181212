//! Helpers that build and match small pieces of the syntax tree.

use super::types;
use datafusion_sql::sqlparser::ast::{
    self, BinaryOperator, CastKind, Expr, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident,
    UnaryOperator, Value, ValueWithSpan,
};
use datafusion_sql::sqlparser::tokenizer::Span as TokenSpan;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;

pub fn cast_to(expr: Expr, ty: &DataType) -> Expr {
    Expr::Cast {
        kind: CastKind::Cast,
        expr: Box::new(expr),
        data_type: types::to_sql_type(ty),
        array: false,
        format: None,
    }
}

pub fn binary_op(left: &Expr, op: BinaryOperator, right: &Expr) -> Expr {
    Expr::BinaryOp { left: Box::new(left.clone()), op, right: Box::new(right.clone()) }
}

pub fn parenthesize(expr: Expr) -> Expr {
    Expr::Nested(Box::new(expr))
}

pub fn negate_if(is_negated: bool, expr: Expr) -> Expr {
    if is_negated { Expr::UnaryOp { op: UnaryOperator::Not, expr: Box::new(expr) } } else { expr }
}

pub fn null_literal() -> Expr {
    Expr::Value(Value::Null.with_empty_span())
}

pub fn string_literal(text: &str) -> Expr {
    Expr::Value(Value::SingleQuotedString(text.into()).with_empty_span())
}

pub fn number_literal(value: i64) -> Expr {
    Expr::Value(Value::Number(value.to_string(), false).with_empty_span())
}

/// Builds the upper-case string literal by which built-in functions take a unit of time.
pub fn time_unit_literal(name: &str) -> Expr {
    string_literal(&name.to_uppercase())
}

pub fn is_non_null_literal(expr: &Expr) -> bool {
    match expr {
        Expr::Value(value) => value.value != Value::Null,
        Expr::Cast { expr, .. } => is_non_null_literal(expr),
        _ => false,
    }
}

pub fn as_integer_literal(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::Number(text, _), .. }) => text.parse().ok(),
        Expr::Cast { expr, .. } | Expr::Nested(expr) => as_integer_literal(expr),
        Expr::UnaryOp { op: UnaryOperator::Minus, expr } => as_integer_literal(expr).map(|n| -n),
        _ => None,
    }
}

pub fn as_string_literal(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Value(ValueWithSpan { value: Value::SingleQuotedString(text), .. }) => Some(text),
        _ => None,
    }
}

/// A plain function call.
pub fn build_call(name: Ident, args: Vec<Expr>) -> Expr {
    let args = args.into_iter().map(|arg| FunctionArg::Unnamed(FunctionArgExpr::Expr(arg))).collect();
    Expr::Function(ast::Function {
        name: name.into(),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: vec![] }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: vec![],
    })
}

/// Builds a call of the function `name`, positioned at `span`.
pub fn call_by_name(name: &str, args: Vec<Expr>, span: TokenSpan) -> Expr {
    build_call(Ident::with_span(span, name), args)
}

pub fn call_builtin(builtin: Builtin, args: Vec<Expr>, span: TokenSpan) -> Expr {
    call_by_name(builtin.name(), args, span)
}

/// The expression of an argument without a name.
pub fn as_unnamed_argument(arg: &FunctionArg) -> Option<&Expr> {
    match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    }
}

/// The arguments of a call with brackets, if all are expressions without a name.
pub fn unnamed_arguments(function: &ast::Function) -> Option<Vec<Expr>> {
    let FunctionArguments::List(list) = &function.args else { return None };
    list.args.iter().map(|arg| as_unnamed_argument(arg).cloned()).collect()
}
