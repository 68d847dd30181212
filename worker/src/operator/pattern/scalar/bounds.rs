//! Evaluates a [`ScalarExpr`] for many partial matches at once, from the least and the greatest value of each input
//! (interval arithmetic). A result may be unknown, but is never wrong, and is always known if all inputs are exact.

use super::ScalarValue::{Float, Int, Null};
use super::{FALSE, ScalarExpr, ScalarValue, TRUE, apply_binary_op, apply_unary_op};
use ValueBounds::{Between, Exact, Unknown};
use ef_proto::expr::{BinaryOp, UnaryOp};

/// What is known about a set of values of one type.
#[derive(Clone, Copy)]
pub enum ValueBounds<'a> {
    /// All values are this one, including the sign of a zero.
    Exact(ScalarValue<'a>),
    /// A lower and an upper bound, both included. No value is NULL or NaN.
    Between(ScalarValue<'a>, ScalarValue<'a>),
    Unknown,
}

impl<'a> ValueBounds<'a> {
    fn to_pair(self) -> Option<[ScalarValue<'a>; 2]> {
        match self {
            Exact(value) => Some([value, value]),
            Between(low, high) => Some([low, high]),
            Unknown => None,
        }
    }
}

impl ScalarExpr {
    /// Whether the condition is TRUE for all inputs within their bounds, or for none. None if that is unknown.
    pub fn is_satisfied_within<'a>(&'a self, read_column: &impl Fn(usize) -> ValueBounds<'a>) -> Option<bool> {
        let ScalarExpr::Binary(op @ (BinaryOp::And | BinaryOp::Or), operands) = self else {
            let Exact(value) = self.evaluate_bounds(read_column) else { return None };
            return Some(matches!(value, Int(TRUE)));
        };

        // Here NULL counts as FALSE, so it decides an AND too.
        let deciding = Some(*op == BinaryOp::Or);
        let left = operands[0].is_satisfied_within(read_column);
        if left == deciding {
            return deciding;
        }
        let right = operands[1].is_satisfied_within(read_column);
        if right == deciding { deciding } else { left.and(right) }
    }

    fn evaluate_bounds<'a>(&'a self, read_column: &impl Fn(usize) -> ValueBounds<'a>) -> ValueBounds<'a> {
        match self {
            ScalarExpr::Item { preceding_fields, .. } => read_column(preceding_fields.len()),
            ScalarExpr::Number(value) => Exact(*value),
            ScalarExpr::Encoded(bytes) => Exact(ScalarValue::Encoded(bytes)),
            ScalarExpr::Unary(op, input) => bound_unary_op(*op, input.evaluate_bounds(read_column)),
            ScalarExpr::Binary(op, operands) => {
                let left = operands[0].evaluate_bounds(read_column);
                bound_binary_op(*op, left, operands[1].evaluate_bounds(read_column)).unwrap_or(Unknown)
            }
            ScalarExpr::Narrow { unused_bits, input } => match input.evaluate_bounds(read_column) {
                Exact(Int(number)) => Exact(Int((number << unused_bits) >> unused_bits)),
                Between(Int(low), Int(high)) if low < i64::MIN >> unused_bits || high > i64::MAX >> unused_bits => {
                    Unknown
                }
                unchanged => unchanged,
            },
            ScalarExpr::ToDouble(input) => match input.evaluate_bounds(read_column) {
                Exact(Int(number)) => Exact(Float(number as f64)),
                Between(Int(low), Int(high)) => Between(Float(low as f64), Float(high as f64)),
                null_or_unknown => null_or_unknown,
            },
            ScalarExpr::Abs(input) => match input.evaluate_bounds(read_column) {
                Exact(Int(number)) => Exact(Int(number.wrapping_abs())),
                Exact(Float(number)) => Exact(Float(number.abs())),
                Between(Int(i64::MIN), _) => Unknown,
                Between(Int(low), Int(high)) => Between(Int(low.max(-high).max(0)), Int(high.max(-low))),
                Between(Float(low), Float(high)) => Between(Float(low.max(-high).max(0.0)), Float(high.max(-low))),
                null_or_unknown => null_or_unknown,
            },
        }
    }
}

fn bound_unary_op(op: UnaryOp, input: ValueBounds<'_>) -> ValueBounds<'static> {
    match (op, input) {
        (_, Exact(value)) | (UnaryOp::IsNull | UnaryOp::IsNotNull, Between(value, _)) => {
            Exact(apply_unary_op(op, value))
        }
        (UnaryOp::Negate, Between(low, high)) if !matches!(low, Int(i64::MIN)) => {
            Between(apply_unary_op(op, high), apply_unary_op(op, low))
        }
        _ => Unknown,
    }
}

fn bound_binary_op<'a>(op: BinaryOp, left: ValueBounds<'a>, right: ValueBounds<'a>) -> Option<ValueBounds<'a>> {
    match (op, left, right) {
        (_, Exact(left), Exact(right)) => Some(Exact(apply_binary_op(op, left, right))),
        (BinaryOp::And, Exact(Int(FALSE)), _) | (BinaryOp::And, _, Exact(Int(FALSE))) => Some(Exact(Int(FALSE))),
        (BinaryOp::Or, Exact(Int(TRUE)), _) | (BinaryOp::Or, _, Exact(Int(TRUE))) => Some(Exact(Int(TRUE))),
        (BinaryOp::And | BinaryOp::Or, ..) => None,
        (_, Exact(Null), _) | (_, _, Exact(Null)) => Some(Exact(Null)),
        (_, Exact(Float(number)), Between(..)) | (_, Between(..), Exact(Float(number))) if number.is_nan() => {
            Some(Exact(apply_binary_op(op, Float(number), Float(number))))
        }
        (BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul | BinaryOp::Div, ..) => {
            bound_arithmetic(op, left.to_pair()?, right.to_pair()?)
        }
        _ => decide_comparison(op, left.to_pair()?, right.to_pair()?).map(|truth| Exact(Int(truth.into()))),
    }
}

fn decide_comparison(op: BinaryOp, left: [ScalarValue<'_>; 2], right: [ScalarValue<'_>; 2]) -> Option<bool> {
    if matches!(op, BinaryOp::Eq | BinaryOp::NotEq) {
        let are_disjoint = is_true(BinaryOp::Lt, left[1], right[0]) || is_true(BinaryOp::Gt, left[0], right[1]);
        return are_disjoint.then_some(op == BinaryOp::NotEq);
    }

    let truth = is_true(op, left[0], right[1]);
    (truth == is_true(op, left[1], right[0])).then_some(truth)
}

fn is_true(op: BinaryOp, left: ScalarValue<'_>, right: ScalarValue<'_>) -> bool {
    matches!(apply_binary_op(op, left, right), Int(TRUE))
}

/// These operations are monotonic in each operand, also with rounding, so the bounds give the extreme results. None
/// where that fails: with an integer overflow, an infinite operand or a divisor that may be zero.
fn bound_arithmetic(
    op: BinaryOp,
    left: [ScalarValue<'_>; 2],
    right: [ScalarValue<'_>; 2],
) -> Option<ValueBounds<'static>> {
    match (left, right) {
        ([Int(a), Int(b)], [Int(c), Int(d)]) => match op {
            BinaryOp::Add => Some(Between(Int(a.checked_add(c)?), Int(b.checked_add(d)?))),
            BinaryOp::Sub => Some(Between(Int(a.checked_sub(d)?), Int(b.checked_sub(c)?))),
            BinaryOp::Mul => {
                let products = [a.checked_mul(c)?, a.checked_mul(d)?, b.checked_mul(c)?, b.checked_mul(d)?];
                Some(Between(Int(products.into_iter().min()?), Int(products.into_iter().max()?)))
            }
            _ => None,
        },
        ([Float(a), Float(b)], [Float(c), Float(d)]) if [a, b, c, d].into_iter().all(f64::is_finite) => {
            let results = match op {
                BinaryOp::Add => return Some(Between(Float(a + c), Float(b + d))),
                BinaryOp::Sub => return Some(Between(Float(a - d), Float(b - c))),
                BinaryOp::Mul => [a * c, a * d, b * c, b * d],
                BinaryOp::Div if c > 0.0 || d < 0.0 => [a / c, a / d, b / c, b / d],
                _ => return None,
            };
            Some(Between(Float(results.into_iter().reduce(f64::min)?), Float(results.into_iter().reduce(f64::max)?)))
        }
        _ => None,
    }
}
