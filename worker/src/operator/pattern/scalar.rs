//! Evaluates a DEFINE condition of `MATCH_RECOGNIZE` for one partial match, directly on the encoded rows that it reads.
//! The condition's inputs, such as `LAST(a.price)`, are called items.
//!
//! Building arrays for a few values costs many times more than comparing them. So the usual conditions (comparisons,
//! logic and simple arithmetic) are interpreted here. All others go to [`CompiledExpr`]; both must give equal results.

mod bounds;
mod encoding;

pub use bounds::ValueBounds;
pub use encoding::FieldEncoding;

use super::rows::{MatchPath, PatternRowBuffer};
use crate::expr::{CompiledExpr, EvalContext};
use crate::operator::row_format::RowFormat;
use ef_proto::expr::{BinaryOp, Expr, ExprKind, LiteralValue, UnaryOp};
use ef_proto::function::Builtin;
use ef_proto::plan::{PatternItem, PatternItemKind};
use ef_proto::schema::{DataType, Field, Schema};
use std::cmp::Ordering;

/// An expression over the values that FIRST and LAST read from a partial match. It cannot fail.
pub enum ScalarExpr {
    /// A column of the row that a FIRST or LAST selects.
    Item {
        item: PatternItem,
        /// The columns to skip in the encoded row to reach this one.
        preceding_fields: Vec<FieldEncoding>,
        encoding: FieldEncoding,
    },
    /// A literal number, or NULL.
    Number(ScalarValue<'static>),
    /// A literal string or decimal.
    Encoded(Box<[u8]>),
    Unary(UnaryOp, Box<ScalarExpr>),
    Binary(BinaryOp, Box<[ScalarExpr; 2]>),
    /// Discards the unused high bits and extends the sign, so that an integer overflows as its narrower type would.
    Narrow {
        unused_bits: u32,
        input: Box<ScalarExpr>,
    },
    ToDouble(Box<ScalarExpr>),
    Abs(Box<ScalarExpr>),
}

#[derive(Clone, Copy)]
pub enum ScalarValue<'a> {
    Null,
    /// An integer or a time; 0 or 1 for a BOOLEAN.
    Int(i64),
    Float(f64),
    /// A value in Arrow's row format, whose bytes compare as the values do.
    Encoded(&'a [u8]),
}

use ScalarValue::{Encoded, Float, Int, Null};

const FALSE: i64 = 0;
const TRUE: i64 = 1;

/// The number of bits of an integer type.
fn integer_bits(ty: &DataType) -> Option<u32> {
    match ty {
        DataType::Int8 => Some(8),
        DataType::Int16 => Some(16),
        DataType::Int32 => Some(32),
        DataType::Int64 => Some(64),
        _ => None,
    }
}

impl ScalarExpr {
    /// None if the expression needs anything that is not implemented here.
    pub fn compile(expr: &Expr, items: &[PatternItem], schema: &Schema) -> Option<ScalarExpr> {
        match &expr.kind {
            ExprKind::Column(item) => Self::compile_item(items.get(*item)?, schema),
            ExprKind::Literal(_) => Self::compile_literal(expr),
            ExprKind::Cast { input, .. } => match (integer_bits(&input.ty), integer_bits(&expr.ty), &expr.ty) {
                (Some(from_bits), Some(to_bits), _) if from_bits <= to_bits => Self::compile(input, items, schema),
                (Some(_), _, DataType::Float64) => {
                    Some(ScalarExpr::ToDouble(Box::new(Self::compile(input, items, schema)?)))
                }
                _ => None,
            },
            ExprKind::Unary { op, input } => {
                let unary = ScalarExpr::Unary(*op, Box::new(Self::compile(input, items, schema)?));
                if matches!(op, UnaryOp::Negate) { unary.narrow_to_type(&expr.ty) } else { Some(unary) }
            }
            ExprKind::Binary { op, left, right } => Self::compile_binary(*op, left, right, &expr.ty, items, schema),
            ExprKind::Call { function, args } if function == Builtin::Abs.name() => {
                let argument = args.first().filter(|argument| argument.ty == expr.ty)?;
                ScalarExpr::Abs(Box::new(Self::compile(argument, items, schema)?)).narrow_to_type(&expr.ty)
            }
            _ => None,
        }
    }

    fn compile_item(item: &PatternItem, schema: &Schema) -> Option<ScalarExpr> {
        let (PatternItemKind::First(navigation) | PatternItemKind::Last(navigation)) = &item.kind else { return None };
        let fields = schema.fields.get(..=navigation.column)?;
        let mut encodings: Vec<FieldEncoding> =
            fields.iter().map(|field| FieldEncoding::from_data_type(&field.ty)).collect::<Option<_>>()?;

        let encoding = encodings.pop()?;
        Some(ScalarExpr::Item { item: item.clone(), preceding_fields: encodings, encoding })
    }

    fn compile_binary(
        op: BinaryOp,
        left: &Expr,
        right: &Expr,
        result_type: &DataType,
        items: &[PatternItem],
        schema: &Schema,
    ) -> Option<ScalarExpr> {
        // A timestamp plus or minus a fixed interval is integer arithmetic in the timestamp's unit.
        if matches!(op, BinaryOp::Add | BinaryOp::Sub)
            && let DataType::Timestamp(unit) | DataType::TimestampLtz(unit) = &left.ty
            && let ExprKind::Literal(LiteralValue::Interval { months: 0, days, nanos }) = &right.kind
            && *result_type == left.ty
            && nanos % 1_000_000 == 0
        {
            let millis = i64::from(*days) * 86_400_000 + nanos / 1_000_000;
            let interval = ScalarExpr::Number(Int(millis.checked_mul(unit.per_milli())?));
            return Some(ScalarExpr::Binary(op, Box::new([Self::compile(left, items, schema)?, interval])));
        }

        let is_arithmetic = left.ty == *result_type
            && matches!(
                (op, &left.ty),
                (BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul, _) | (BinaryOp::Div, DataType::Float64)
            );
        let is_predicate = op.is_comparison() || matches!(op, BinaryOp::And | BinaryOp::Or);
        if left.ty != right.ty || !(is_arithmetic || is_predicate) {
            return None;
        }

        let operands = [Self::compile(left, items, schema)?, Self::compile(right, items, schema)?];
        let binary = ScalarExpr::Binary(op, Box::new(operands));
        if is_arithmetic { binary.narrow_to_type(result_type) } else { Some(binary) }
    }

    /// Makes 64-bit arithmetic give the result of type `ty`. None unless that is an integer or DOUBLE: the rounding of
    /// FLOAT, for example, would differ.
    fn narrow_to_type(self, ty: &DataType) -> Option<ScalarExpr> {
        match integer_bits(ty) {
            Some(bits) => Some(ScalarExpr::Narrow { unused_bits: i64::BITS - bits, input: Box::new(self) }),
            None if *ty == DataType::Float64 => Some(self),
            None => None,
        }
    }

    /// Encodes the literal as a row and reads it back, so that it has the same form as the column values it is compared
    /// with.
    fn compile_literal(expr: &Expr) -> Option<ScalarExpr> {
        let encoding = FieldEncoding::from_data_type(&expr.ty)?;
        let mut constant = CompiledExpr::compile(expr, &Schema::new(Vec::new())).ok()?;
        let value = constant.evaluate_columns(&[], 1, &EvalContext::default()).ok()?;
        let rows = RowFormat::of([&Field::new("literal", expr.ty.clone(), true)]).ok()?.encode(&[value], "").ok()?;
        Some(match encoding.decode_value(rows.row(0).data()) {
            Null => ScalarExpr::Number(Null),
            Int(number) => ScalarExpr::Number(Int(number)),
            Float(number) => ScalarExpr::Number(Float(number)),
            Encoded(bytes) => ScalarExpr::Encoded(bytes.into()),
        })
    }

    /// Whether the condition is TRUE if the newest row is added to `path` as a row of `variable`.
    pub fn is_satisfied(&self, rows: &PatternRowBuffer, path: &MatchPath, variable: usize) -> bool {
        matches!(self.evaluate_for_path(rows, path, variable), Int(TRUE))
    }

    /// The value if the newest row is added to `path` as a row of `variable`.
    #[inline]
    pub fn evaluate_for_path<'a>(
        &'a self,
        rows: &'a PatternRowBuffer,
        path: &MatchPath,
        variable: usize,
    ) -> ScalarValue<'a> {
        self.evaluate(&|item| path.find_item_row(item, Some(variable)).map(|row| &*rows.get(row).bytes))
    }

    fn evaluate<'a>(&'a self, read_row: &impl Fn(&PatternItem) -> Option<&'a [u8]>) -> ScalarValue<'a> {
        match self {
            ScalarExpr::Item { item, preceding_fields, encoding } => {
                let Some(mut bytes) = read_row(item) else { return Null };
                for field in preceding_fields {
                    bytes = &bytes[field.value_length(bytes)..];
                }
                encoding.decode_value(bytes)
            }
            ScalarExpr::Number(value) => *value,
            ScalarExpr::Encoded(bytes) => Encoded(bytes),
            ScalarExpr::Unary(op, input) => apply_unary_op(*op, input.evaluate(read_row)),
            ScalarExpr::Binary(op, operands) => {
                apply_binary_op(*op, operands[0].evaluate(read_row), operands[1].evaluate(read_row))
            }
            ScalarExpr::Narrow { unused_bits, input } => match input.evaluate(read_row) {
                Int(number) => Int((number << unused_bits) >> unused_bits),
                _ => Null,
            },
            ScalarExpr::ToDouble(input) => match input.evaluate(read_row) {
                Int(number) => Float(number as f64),
                _ => Null,
            },
            ScalarExpr::Abs(input) => match input.evaluate(read_row) {
                Int(number) => Int(number.wrapping_abs()),
                Float(number) => Float(number.abs()),
                _ => Null,
            },
        }
    }
}

fn apply_unary_op(op: UnaryOp, value: ScalarValue<'_>) -> ScalarValue<'static> {
    let truth = match (op, value) {
        (UnaryOp::Negate, Int(number)) => return Int(number.wrapping_neg()),
        (UnaryOp::Negate, Float(number)) => return Float(-number),
        (UnaryOp::Not, Int(truth)) => truth == FALSE,
        (UnaryOp::Negate | UnaryOp::Not, _) => return Null,
        (UnaryOp::IsNull, _) => matches!(value, Null),
        (UnaryOp::IsNotNull, _) => !matches!(value, Null),
        (UnaryOp::IsTrue, _) => matches!(value, Int(TRUE)),
        (UnaryOp::IsNotTrue, _) => !matches!(value, Int(TRUE)),
        (UnaryOp::IsFalse, _) => matches!(value, Int(FALSE)),
        (UnaryOp::IsNotFalse, _) => !matches!(value, Int(FALSE)),
    };
    Int(truth.into())
}

#[inline]
fn apply_binary_op(op: BinaryOp, left: ScalarValue<'_>, right: ScalarValue<'_>) -> ScalarValue<'static> {
    // Logic and arithmetic return directly. Comparisons continue with the operands' order, which is None for NaN.
    let order = match (op, left, right) {
        (BinaryOp::And, Int(FALSE), _) | (BinaryOp::And, _, Int(FALSE)) | (BinaryOp::Or, Int(FALSE), Int(FALSE)) => {
            return Int(FALSE);
        }
        (BinaryOp::Or, Int(TRUE), _) | (BinaryOp::Or, _, Int(TRUE)) | (BinaryOp::And, Int(TRUE), Int(TRUE)) => {
            return Int(TRUE);
        }
        (BinaryOp::Add, Int(a), Int(b)) => return Int(a.wrapping_add(b)),
        (BinaryOp::Sub, Int(a), Int(b)) => return Int(a.wrapping_sub(b)),
        (BinaryOp::Mul, Int(a), Int(b)) => return Int(a.wrapping_mul(b)),
        (BinaryOp::Add, Float(a), Float(b)) => return Float(a + b),
        (BinaryOp::Sub, Float(a), Float(b)) => return Float(a - b),
        (BinaryOp::Mul, Float(a), Float(b)) => return Float(a * b),
        (BinaryOp::Div, Float(a), Float(b)) => return Float(a / b),
        (_, Int(a), Int(b)) => Some(a.cmp(&b)),
        (_, Float(a), Float(b)) => a.partial_cmp(&b),
        (_, Encoded(a), Encoded(b)) => Some(a.cmp(b)),
        _ => return Null,
    };

    let accepts_order = match op {
        BinaryOp::NotEq => return Int((order != Some(Ordering::Equal)).into()),
        BinaryOp::Lt => Ordering::is_lt,
        BinaryOp::LtEq => Ordering::is_le,
        BinaryOp::Gt => Ordering::is_gt,
        BinaryOp::GtEq => Ordering::is_ge,
        _ => Ordering::is_eq,
    };
    Int(order.is_some_and(accepts_order).into())
}

#[cfg(test)]
mod tests;
