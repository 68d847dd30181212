//! Evaluates a DEFINE condition for one partial match, directly on the encoded rows that it reads.
//!
//! Building arrays for a few values costs many times more than comparing them. So the usual conditions (comparisons, logic
//! and simple arithmetic) are interpreted here, with the results of [`CompiledExpr`], which evaluates all others.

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
    Item {
        item: PatternItem,
        before: Vec<FieldEncoding>,
        encoding: FieldEncoding,
    },
    Number(ScalarValue<'static>),
    Encoded(Box<[u8]>),
    Unary(UnaryOp, Box<ScalarExpr>),
    Binary(BinaryOp, Box<[ScalarExpr; 2]>),
    /// Wraps an integer to a type with this many bits less than 64.
    Narrow(u32, Box<ScalarExpr>),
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

/// How a column is laid out in Arrow's row format. Each value begins with a byte that is 0 for NULL.
#[derive(Clone, Copy)]
pub enum FieldEncoding {
    Boolean,
    /// This many bytes, big endian, with the sign bit inverted.
    Int(usize),
    Float32,
    Float64,
    Decimal,
    /// 1 for an empty value. Otherwise 2, then four blocks of 8 bytes and any number of 32 bytes. The byte after each
    /// block is 255 if another one follows.
    Bytes,
}

impl FieldEncoding {
    fn of(ty: &DataType) -> Option<FieldEncoding> {
        Some(match ty {
            DataType::Boolean => FieldEncoding::Boolean,
            DataType::Int8 => FieldEncoding::Int(1),
            DataType::Int16 => FieldEncoding::Int(2),
            DataType::Int32 | DataType::Date | DataType::Time => FieldEncoding::Int(4),
            DataType::Int64 | DataType::Timestamp(_) | DataType::TimestampLtz(_) => FieldEncoding::Int(8),
            DataType::Float32 => FieldEncoding::Float32,
            DataType::Float64 => FieldEncoding::Float64,
            DataType::Decimal { .. } => FieldEncoding::Decimal,
            DataType::String | DataType::Bytes => FieldEncoding::Bytes,
            _ => return None,
        })
    }

    /// The length of the value at the start of `bytes`.
    #[inline]
    fn length(self, bytes: &[u8]) -> usize {
        match self {
            FieldEncoding::Boolean => 2,
            FieldEncoding::Int(width) => 1 + width,
            FieldEncoding::Float32 => 5,
            FieldEncoding::Float64 => 9,
            FieldEncoding::Decimal => 17,
            FieldEncoding::Bytes if bytes[0] < 2 => 1,
            FieldEncoding::Bytes => {
                let mut length = 10;
                while bytes[length - 1] == 255 {
                    length += if length < 37 { 9 } else { 33 };
                }
                length
            }
        }
    }

    #[inline]
    fn read(self, bytes: &[u8]) -> ScalarValue<'_> {
        let int = |width: usize| match bytes[1..].first_chunk() {
            Some(eight) => (i64::from_be_bytes(*eight) ^ i64::MIN) >> (64 - 8 * width),
            None => {
                bytes[2..=width].iter().fold(i64::from((bytes[1] ^ 0x80) as i8), |n, byte| n << 8 | i64::from(*byte))
            }
        };

        // Negative floats are stored with all other bits inverted.
        let float = |bits: i64, others: i64| bits ^ (bits >> 63) & others;
        match self {
            _ if bytes[0] == 0 => Null,
            FieldEncoding::Boolean => Int(bytes[1].into()),
            FieldEncoding::Int(width) => Int(int(width)),
            FieldEncoding::Float32 => Float(f32::from_bits(float(int(4), i32::MAX.into()) as u32).into()),
            FieldEncoding::Float64 => Float(f64::from_bits(float(int(8), i64::MAX) as u64)),
            FieldEncoding::Decimal | FieldEncoding::Bytes => Encoded(&bytes[..self.length(bytes)]),
        }
    }
}

/// The number of bits of an integer type.
fn integer_bits(ty: &DataType) -> Option<u32> {
    let types = [DataType::Int8, DataType::Int16, DataType::Int32, DataType::Int64];
    types.iter().position(|integer| integer == ty).map(|at| 8 << at)
}

impl ScalarExpr {
    /// None if the expression needs anything that is not implemented here.
    pub fn compile(expr: &Expr, items: &[PatternItem], input: &Schema) -> Option<ScalarExpr> {
        let compile = |expr: &Expr| ScalarExpr::compile(expr, items, input);
        let boxed = |expr: &Expr| compile(expr).map(Box::new);
        // Arithmetic is done in 64 bits. That gives the wrapped result of narrower integers, but not the rounding of FLOAT.
        let arithmetic = |result: ScalarExpr| match integer_bits(&expr.ty) {
            Some(bits) => Some(ScalarExpr::Narrow(64 - bits, Box::new(result))),
            None => (expr.ty == DataType::Float64).then_some(result),
        };

        match &expr.kind {
            ExprKind::Column(item) => {
                let item = items.get(*item)?.clone();
                let (PatternItemKind::First(picked) | PatternItemKind::Last(picked)) = &item.kind else { return None };
                let fields = input.fields.get(..=picked.column)?.iter();
                let mut before: Vec<FieldEncoding> =
                    fields.map(|field| FieldEncoding::of(&field.ty)).collect::<Option<_>>()?;
                Some(ScalarExpr::Item { item, encoding: before.pop()?, before })
            }
            ExprKind::Literal(_) => ScalarExpr::literal(expr),
            ExprKind::Cast { input, .. } => match (integer_bits(&input.ty), integer_bits(&expr.ty), &expr.ty) {
                (Some(from), Some(to), _) if from <= to => compile(input),
                (Some(_), _, DataType::Float64) => Some(ScalarExpr::ToDouble(boxed(input)?)),
                _ => None,
            },
            ExprKind::Unary { op: UnaryOp::Negate, input } => {
                arithmetic(ScalarExpr::Unary(UnaryOp::Negate, boxed(input)?))
            }
            ExprKind::Unary { op, input } => Some(ScalarExpr::Unary(*op, boxed(input)?)),
            ExprKind::Binary { op, left, right } => {
                let binary = |right: ScalarExpr| Some(ScalarExpr::Binary(*op, Box::new([compile(left)?, right])));
                match (op, &left.ty, &right.kind) {
                    (
                        BinaryOp::Add | BinaryOp::Sub,
                        DataType::Timestamp(unit) | DataType::TimestampLtz(unit),
                        ExprKind::Literal(LiteralValue::Interval { months: 0, days, nanos }),
                    ) if expr.ty == left.ty && nanos % 1_000_000 == 0 => {
                        let millis = i64::from(*days) * 86_400_000 + nanos / 1_000_000;
                        binary(ScalarExpr::Number(Int(millis.checked_mul(unit.per_milli())?)))
                    }
                    _ if left.ty != right.ty => None,
                    (BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul, ty, _)
                    | (BinaryOp::Div, ty @ DataType::Float64, _)
                        if *ty == expr.ty =>
                    {
                        arithmetic(binary(compile(right)?)?)
                    }
                    _ if op.is_comparison() || matches!(op, BinaryOp::And | BinaryOp::Or) => binary(compile(right)?),
                    _ => None,
                }
            }
            ExprKind::Call { function, args } if function == Builtin::Abs.name() => {
                arithmetic(ScalarExpr::Abs(boxed(args.first().filter(|arg| arg.ty == expr.ty)?)?))
            }
            _ => None,
        }
    }

    fn literal(expr: &Expr) -> Option<ScalarExpr> {
        let encoding = FieldEncoding::of(&expr.ty)?;
        let mut constant = CompiledExpr::compile(expr, &Schema::new(Vec::new())).ok()?;
        let value = constant.evaluate_columns(&[], 1, &EvalContext::default()).ok()?;
        let rows = RowFormat::of([&Field::new("literal", expr.ty.clone(), true)]).ok()?.encode(&[value], "").ok()?;
        Some(match encoding.read(rows.row(0).data()) {
            Null => ScalarExpr::Number(Null),
            Int(number) => ScalarExpr::Number(Int(number)),
            Float(number) => ScalarExpr::Number(Float(number)),
            Encoded(bytes) => ScalarExpr::Encoded(bytes.into()),
        })
    }

    /// Whether the condition is TRUE if the newest row is added to `path` as a row of `variable`.
    pub fn holds(&self, rows: &PatternRowBuffer, path: &MatchPath, variable: usize) -> bool {
        let row_of = |item: &PatternItem| path.row_of(item, Some(variable)).map(|row| &*rows.get(row).bytes);
        matches!(self.evaluate(&row_of), Int(1))
    }

    fn evaluate<'a>(&'a self, row_of: &impl Fn(&PatternItem) -> Option<&'a [u8]>) -> ScalarValue<'a> {
        match self {
            ScalarExpr::Item { item, before, encoding } => row_of(item)
                .map_or(Null, |row| encoding.read(before.iter().fold(row, |rest, field| &rest[field.length(rest)..]))),
            ScalarExpr::Number(value) => *value,
            ScalarExpr::Encoded(bytes) => Encoded(bytes),
            ScalarExpr::Unary(op, input) => unary(*op, input.evaluate(row_of)),
            ScalarExpr::Binary(op, operands) => binary(*op, operands[0].evaluate(row_of), operands[1].evaluate(row_of)),
            ScalarExpr::Narrow(bits, input) => match input.evaluate(row_of) {
                Int(number) => Int(number << bits >> bits),
                _ => Null,
            },
            ScalarExpr::ToDouble(input) => match input.evaluate(row_of) {
                Int(number) => Float(number as f64),
                _ => Null,
            },
            ScalarExpr::Abs(input) => match input.evaluate(row_of) {
                Int(number) => Int(number.wrapping_abs()),
                Float(number) => Float(number.abs()),
                _ => Null,
            },
        }
    }
}

fn unary(op: UnaryOp, value: ScalarValue<'_>) -> ScalarValue<'static> {
    let truth = match (op, value) {
        (UnaryOp::Negate, Int(number)) => return Int(number.wrapping_neg()),
        (UnaryOp::Negate, Float(number)) => return Float(-number),
        (UnaryOp::Not, Int(truth)) => truth == 0,
        (UnaryOp::Negate | UnaryOp::Not, _) => return Null,
        (UnaryOp::IsNull, _) => matches!(value, Null),
        (UnaryOp::IsNotNull, _) => !matches!(value, Null),
        (UnaryOp::IsTrue, _) => matches!(value, Int(1)),
        (UnaryOp::IsNotTrue, _) => !matches!(value, Int(1)),
        (UnaryOp::IsFalse, _) => matches!(value, Int(0)),
        (UnaryOp::IsNotFalse, _) => !matches!(value, Int(0)),
    };
    Int(truth.into())
}

#[inline]
fn binary(op: BinaryOp, left: ScalarValue<'_>, right: ScalarValue<'_>) -> ScalarValue<'static> {
    let order = match (op, left, right) {
        (BinaryOp::And, Int(0), _) | (BinaryOp::And, _, Int(0)) | (BinaryOp::Or, Int(0), Int(0)) => return Int(0),
        (BinaryOp::Or, Int(1), _) | (BinaryOp::Or, _, Int(1)) | (BinaryOp::And, Int(1), Int(1)) => return Int(1),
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

    let test = match op {
        BinaryOp::NotEq => return Int((order != Some(Ordering::Equal)).into()),
        BinaryOp::Lt => Ordering::is_lt,
        BinaryOp::LtEq => Ordering::is_le,
        BinaryOp::Gt => Ordering::is_gt,
        BinaryOp::GtEq => Ordering::is_ge,
        _ => Ordering::is_eq,
    };
    Int(order.is_some_and(test).into())
}

#[cfg(test)]
mod tests;
