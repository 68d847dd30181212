//! Builds and inspects column references and literals in expressions.

use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::schema::{DataType, RowKind, Schema};

pub fn select_all_columns(schema: &Schema) -> Vec<Expr> {
    schema.fields.iter().enumerate().map(|(i, field)| Expr::column(i, field.ty.clone())).collect()
}

pub fn as_column_index(expr: &Expr) -> Option<usize> {
    match expr.kind {
        ExprKind::Column(index) => Some(index),
        _ => None,
    }
}

/// Whether all column indices in the expression are less than `limit`.
pub fn reads_only_columns_before(expr: &Expr, limit: usize) -> bool {
    expr.columns().iter().all(|column| *column < limit)
}

/// A predicate that keeps the non-deleted rows of a source whose last column is the row kind.
pub fn build_not_deleted_filter(schema: &Schema) -> Expr {
    let row_kind = Expr::column(schema.len() - 1, DataType::Int8);
    build_equality(row_kind, row_kind_literal(RowKind::Insert))
}

/// The constant for the row kind INSERT in a changelog.
pub fn insert_kind_literal() -> Expr {
    Expr { kind: ExprKind::Literal(LiteralValue::Int(0)), ty: DataType::Int8 }
}

pub fn row_kind_literal(kind: RowKind) -> Expr {
    Expr::literal(LiteralValue::Int(kind as i64), DataType::Int8)
}

pub fn build_equality(left: Expr, right: Expr) -> Expr {
    Expr::binary(BinaryOp::Eq, left, right, DataType::Boolean)
}

pub fn as_string_literal(expr: &Expr) -> Option<&str> {
    match &expr.kind {
        ExprKind::Literal(LiteralValue::String(value)) => Some(value),
        _ => None,
    }
}

/// A constant of type STRING.
pub fn string_literal(value: &str) -> Expr {
    Expr::literal(LiteralValue::String(value.into()), DataType::String)
}
