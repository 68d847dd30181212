//! The deepest expression that a plan may hold fits on a task's stack, whatever its nodes are.
//!
//! This is an integration test so that it runs the optimized library: unoptimized code needs many times the stack.

use arrow_array::{ArrayRef, BooleanArray, Int64Array, RecordBatch, StringArray};
use ef_columns::expr::{CompiledExpr, EvalContext};
use ef_proto::expr::{BinaryOp, DEPTH_MAX, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, Field, Schema};
use std::sync::Arc;

/// Rust's default stack size for a thread, which is what task threads have.
const STACK_BYTES: usize = 2 << 20;

fn int(value: i64) -> Expr {
    Expr::literal(LiteralValue::Int(value), DataType::Int64)
}

fn text(value: &str) -> Expr {
    Expr::literal(LiteralValue::String(value.into()), DataType::String)
}

fn binary(op: BinaryOp, left: Expr, right: Expr) -> Expr {
    let ty = if op == BinaryOp::Add { DataType::Int64 } else { DataType::Boolean };
    Expr::binary(op, left, right, ty)
}

fn not(input: Expr) -> Expr {
    Expr { kind: ExprKind::Unary { op: UnaryOp::Not, input: input.into() }, ty: DataType::Boolean }
}

fn concat_x(input: Expr) -> Expr {
    let kind = ExprKind::Call { function: Builtin::Concat.name().into(), args: vec![input, text("x")] };
    Expr { kind, ty: DataType::String }
}

fn flag() -> Expr {
    Expr::column(0, DataType::Boolean)
}

fn number() -> Expr {
    Expr::column(0, DataType::Int64)
}

fn otherwise_null(input: Expr) -> Expr {
    let (when, ty) = (binary(BinaryOp::Gt, number(), int(0)), input.ty.clone());
    Expr { kind: ExprKind::Case { branches: vec![(when, input)], otherwise: None }, ty }
}

fn not_in_true(input: Expr) -> Expr {
    let list = vec![Expr::literal(LiteralValue::Boolean(true), DataType::Boolean)];
    Expr { kind: ExprKind::InList { input: input.into(), list, negated: true }, ty: DataType::Boolean }
}

fn other_type(input: Expr) -> Expr {
    let ty = if input.ty == DataType::String { DataType::Int64 } else { DataType::String };
    Expr { kind: ExprKind::Cast { input: input.into(), safe: true }, ty }
}

fn like_t(input: Expr) -> Expr {
    let (input, pattern) = (input.cast(DataType::String).into(), text("t%").into());
    let kind = ExprKind::Like { input, pattern, escape: None, negated: false, case_insensitive: false };
    Expr { kind, ty: DataType::Boolean }
}

#[test]
fn the_deepest_expressions_compile_and_evaluate_on_a_tasks_stack() {
    type Wrap = fn(Expr) -> Expr;
    let cases: [(&str, Expr, Wrap); 9] = [
        ("NOT", flag(), not),
        ("OR", flag(), |e| binary(BinaryOp::Or, e, flag())),
        ("AND, to the right", flag(), |e| binary(BinaryOp::And, flag(), e)),
        ("+", number(), |e| binary(BinaryOp::Add, e, int(1))),
        ("CASE", number(), otherwise_null),
        ("IN", flag(), not_in_true),
        ("CAST", number(), other_type),
        ("LIKE", flag(), like_t),
        ("a builtin", Expr::column(0, DataType::String), concat_x),
    ];
    for (name, leaf, wrap) in cases {
        let task = move || {
            let ty = leaf.ty.clone();
            let column: ArrayRef = match ty {
                DataType::Boolean => Arc::new(BooleanArray::from(vec![Some(true), None, Some(false)])),
                DataType::String => Arc::new(StringArray::from(vec![Some("a"), None, Some("t")])),
                _ => Arc::new(Int64Array::from(vec![Some(7), None, Some(-7)])),
            };
            let schema = Schema::new(vec![Field::new("c", ty, true)]);
            let batch = RecordBatch::try_new(schema.to_arrow(), vec![column]).expect("a batch");
            let mut expr = leaf;
            loop {
                let deeper = wrap(expr.clone());
                if deeper.depth() > DEPTH_MAX {
                    break;
                }
                expr = deeper;
            }
            assert!(expr.depth() > DEPTH_MAX - 2, "{name} is {} deep", expr.depth());
            CompiledExpr::compile(&expr, &schema)?.evaluate(&batch, &EvalContext::at(0)).map(|result| result.len())
        };
        let task = std::thread::Builder::new().name(name.into()).stack_size(STACK_BYTES).spawn(task);
        assert_eq!(task.expect("a thread").join().expect("no overflow"), Ok(3), "{name}");
    }
}
