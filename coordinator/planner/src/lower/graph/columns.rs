//! Builds and inspects column references in expressions.

use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue};
use ef_proto::schema::{DataType, RowKind, Schema};

pub fn identity(schema: &Schema) -> Vec<Expr> {
    schema.fields.iter().enumerate().map(|(i, field)| Expr::column(i, field.ty.clone())).collect()
}

pub fn column_of(expr: &Expr) -> Option<usize> {
    match expr.kind {
        ExprKind::Column(index) => Some(index),
        _ => None,
    }
}

/// Whether all column indices in the expression are less than `limit`.
pub fn below(expr: &Expr, limit: usize) -> bool {
    expr.columns().iter().all(|column| *column < limit)
}

/// A predicate that keeps the non-deleted rows of a source whose last column is the row kind.
pub fn is_there(schema: &Schema) -> Expr {
    let kind = Expr::column(schema.len() - 1, DataType::Int8);
    let insert = Expr::literal(LiteralValue::Int(RowKind::Insert as i64), DataType::Int8);
    Expr::binary(BinaryOp::Eq, kind, insert, DataType::Boolean)
}

/// The constant for the row kind INSERT in a changelog.
pub fn insertion() -> Expr {
    Expr { kind: ExprKind::Literal(LiteralValue::Int(0)), ty: DataType::Int8 }
}

/// A constant of type STRING.
pub fn text(text: &str) -> Expr {
    Expr::literal(LiteralValue::String(text.into()), DataType::String)
}
