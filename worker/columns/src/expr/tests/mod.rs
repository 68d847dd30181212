//! Tests of the evaluator: tables of cases for casts and functions, and a naive recomputation for the rest.

mod casts;
mod functions;
mod nested;
mod operators;
#[cfg(feature = "functions")]
mod oracle;
mod standard;
mod time_patterns;
mod zones;

use super::value::{concat, constant};
use super::{CompiledCalc, CompiledExpr, EvalContext};
use crate::error::Result;
use arrow_array::{Array, ArrayRef, RecordBatch, RecordBatchOptions};
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::schema::{DataType, Field, Schema, TimestampUnit};

const NOW: EvalContext = EvalContext::at(1_773_471_540_123);
const TS: DataType = DataType::Timestamp(TimestampUnit::Milli);

fn int(value: i64) -> Expr {
    Expr::literal(LiteralValue::Int(value), DataType::Int64)
}

fn boolean(value: bool) -> Expr {
    Expr::literal(LiteralValue::Boolean(value), DataType::Boolean)
}

fn float(value: f64) -> Expr {
    Expr::literal(LiteralValue::Float(value), DataType::Float64)
}

fn text(value: &str) -> Expr {
    Expr::literal(LiteralValue::String(value.into()), DataType::String)
}

fn null(ty: DataType) -> Expr {
    Expr::literal(LiteralValue::Null, ty)
}

fn decimal(unscaled: i128, precision: u8, scale: i8) -> Expr {
    Expr::literal(LiteralValue::Decimal(unscaled), DataType::Decimal { precision, scale })
}

fn timestamp(text: &str) -> Expr {
    let ticks = crate::time::civil::parse_timestamp(text.as_bytes(), TimestampUnit::Milli).expect("a timestamp");
    Expr::literal(LiteralValue::Int(ticks), TS)
}

fn binary(op: BinaryOp, left: Expr, right: Expr) -> Expr {
    let boolean = op.is_comparison()
        || matches!(op, BinaryOp::And | BinaryOp::Or | BinaryOp::IsDistinctFrom | BinaryOp::IsNotDistinctFrom);
    let ty = if boolean { DataType::Boolean } else { left.ty.clone() };
    Expr::binary(op, left, right, ty)
}

fn unary(op: UnaryOp, input: Expr) -> Expr {
    let ty = if op == UnaryOp::Negate { input.ty.clone() } else { DataType::Boolean };
    Expr { kind: ExprKind::Unary { op, input: Box::new(input) }, ty }
}

fn call(function: Builtin, args: Vec<Expr>) -> Expr {
    let types: Vec<DataType> = args.iter().map(|a| a.ty.clone()).collect();
    let ty = function.result(&types).expect("argument types");
    Expr { kind: ExprKind::Call { function: function.name().into(), args }, ty }
}

/// A column of literals of one type.
fn column(ty: &DataType, values: &[LiteralValue]) -> ArrayRef {
    let parts: Vec<ArrayRef> = values.iter().map(|v| constant(v, ty).expect("a literal of the type")).collect();
    concat(&parts, ty).expect("parts of one type")
}

fn batch(columns: Vec<(&DataType, ArrayRef)>) -> (Schema, RecordBatch) {
    let fields = columns.iter().enumerate().map(|(i, (ty, _))| Field::new(format!("c{i}"), (*ty).clone(), true));
    let schema = Schema::new(fields.collect());
    let rows = columns.first().map_or(1, |(_, c)| c.len());
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    let arrays = columns.into_iter().map(|(_, c)| c).collect();
    let batch = RecordBatch::try_new_with_options(schema.to_arrow(), arrays, &options).expect("a batch");
    (schema, batch)
}

fn evaluate(expr: &Expr, schema: &Schema, batch: &RecordBatch) -> Result<ArrayRef> {
    let result = CompiledExpr::compile(expr, schema)?.evaluate(batch, &NOW)?;
    assert_eq!(result.len(), batch.num_rows(), "{expr}");
    assert_eq!(*result.data_type(), expr.ty.to_arrow(), "{expr}");
    Ok(result)
}

/// The text of each row, `NULL` for NULLs.
fn shown(array: &ArrayRef, ty: &DataType) -> Vec<String> {
    let text = Expr::column(0, ty.clone()).cast(DataType::String);
    let (schema, batch) = batch(vec![(ty, array.clone())]);
    let texts = evaluate(&text, &schema, &batch).expect("every type prints");
    let texts = super::value::ColumnOrConstant::Array(texts);
    let texts = texts.texts();
    (0..array.len()).map(|row| texts.get(row).map_or("NULL".into(), str::to_string)).collect()
}

/// Replaces a tree's literals with columns, so that the expression is evaluated without constant folding.
fn unfold(expr: &Expr, columns: &mut Vec<(DataType, ArrayRef)>) -> Expr {
    let mut expr = expr.clone();
    let fixed = |kind: &ExprKind| {
        matches!(kind, ExprKind::Literal(LiteralValue::Null)) || !matches!(kind, ExprKind::Literal(_))
    };
    match &mut expr.kind {
        ExprKind::Literal(value) => {
            columns.push((expr.ty.clone(), column(&expr.ty, &[value.clone(), value.clone(), value.clone()])));
            return Expr::column(columns.len() - 1, expr.ty);
        }
        ExprKind::Cast { input, .. } | ExprKind::Unary { input, .. } | ExprKind::Field { input, .. } => {
            **input = unfold(input, columns);
        }
        ExprKind::Binary { left, right, .. } => {
            **left = unfold(left, columns);
            **right = unfold(right, columns);
        }
        ExprKind::Like { input, pattern, .. } => {
            **input = unfold(input, columns);
            **pattern = unfold(pattern, columns);
        }
        ExprKind::Call { function, args } => {
            let units = ["ef_extract", "ef_floor_time", "ef_ceil_time", "ef_timestamp_diff"];
            for (i, arg) in args.iter_mut().enumerate() {
                let zoned = ["ef_date_format", "ef_from_unixtime", "ef_unix_timestamp"];
                let stays = i == 0 && units.contains(&function.as_str())
                    || i == 1 && function == "ef_to_timestamp_ltz" && arg.ty != DataType::String
                    || i == 2 && zoned.contains(&function.as_str());
                if !stays || fixed(&arg.kind) {
                    *arg = unfold(arg, columns);
                }
            }
        }
        _ => {}
    }
    expr
}

/// Evaluates an expression of literals twice, constant-folded and over columns of three rows, and checks that both agree.
fn value(expr: &Expr) -> Result<String> {
    let (schema, one) = batch(vec![]);
    let folded = evaluate(expr, &schema, &one).map(|array| shown(&array, &expr.ty));
    let mut columns = Vec::new();
    let open = unfold(expr, &mut columns);
    if !columns.is_empty() {
        let (schema, three) = batch(columns.iter().map(|(ty, array)| (ty, array.clone())).collect());
        let rows = evaluate(&open, &schema, &three).map(|array| shown(&array, &expr.ty));
        match (&folded, &rows) {
            (Ok(folded), Ok(rows)) => assert!(rows.iter().all(|row| *row == folded[0]), "{expr}: {folded:?} {rows:?}"),
            (Err(_), Err(_)) => {}
            _ => panic!("{expr}: folded {folded:?}, by rows {rows:?}"),
        }
    }
    folded.map(|texts| texts[0].clone())
}

#[track_caller]
fn check(expr: Expr, expected: &str) {
    match value(&expr) {
        Ok(found) => assert_eq!(found, expected, "{expr}"),
        Err(error) => panic!("{expr}: {error}"),
    }
}

#[track_caller]
fn check_fails(expr: Expr, part: &str) {
    match value(&expr) {
        Ok(found) => panic!("{expr} is {found}, expected an error with `{part}`"),
        Err(error) => assert!(error.message.contains(part), "{expr}: {error}"),
    }
}

#[test]
fn calc_filters_then_projects_and_copies_nothing_when_all_pass() {
    let ty = DataType::Int64;
    let values = column(&ty, &[LiteralValue::Int(1), LiteralValue::Null, LiteralValue::Int(3)]);
    let (input, batch) = batch(vec![(&ty, values.clone()), (&ty, values)]);
    let output = Schema::new(vec![Field::new("x", ty.clone(), true)]);
    let run = |filter: Expr| {
        let calc = ef_proto::plan::Calc { filter: Some(filter), project: vec![Expr::column(1, DataType::Int64)] };
        CompiledCalc::compile(&calc, &input, &output).unwrap().run(&batch, &NOW).unwrap()
    };
    let col = || Expr::column(0, DataType::Int64);
    let some = run(binary(BinaryOp::GtEq, col(), int(2))).expect("a row passes");
    assert_eq!(shown(some.column(0), &ty), ["3"]);
    assert_eq!(some.schema().field(0).name(), "x");
    assert!(run(binary(BinaryOp::Gt, col(), int(5))).is_none());
    let all = run(binary(BinaryOp::Or, unary(UnaryOp::IsNull, col()), binary(BinaryOp::Gt, col(), int(0)))).unwrap();
    assert_eq!(all.column(0).to_data().buffers()[0].as_ptr(), batch.column(1).to_data().buffers()[0].as_ptr());
}

#[test]
fn errors_name_functions_as_sql_does() {
    let zones = column(&DataType::String, &[LiteralValue::String("Mars".into())]);
    let (schema, rows) = batch(vec![(&DataType::String, zones)]);

    // A literal zone fails when the call is compiled, and a column when it is evaluated.
    for zone in [text("Mars"), Expr::column(0, DataType::String)] {
        let expr = call(Builtin::ConvertTz, vec![text("1970-01-01 00:00:00"), text("UTC"), zone]);
        let message = evaluate(&expr, &schema, &rows).expect_err("an unknown zone").message;
        assert!(message.starts_with("CONVERT_TZ(") && !message.contains("ef_"), "{message}");
    }
}
