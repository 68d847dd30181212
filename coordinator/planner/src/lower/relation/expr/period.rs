//! `(start, end) OVERLAPS (start, end)`: whether two periods have a moment in common. The earlier bound of a period is
//! its start, in whichever order they are written.

use super::cast_to_common_type;
use super::scope::{ExprLowering, LoweredExprResult};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Expr as DfExpr, Operator};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::schema::DataType;

fn cast_bounds_to_common_type(left: Expr, right: Expr, op: &Operator) -> Result<(Expr, Expr), PlannerError> {
    cast_to_common_type(left, right, op).map_err(|error| PlannerError::new(error, SqlSpan::UNKNOWN))
}

fn build_at_or_after(left: Expr, right: Expr) -> LoweredExprResult {
    let (left, right) = cast_bounds_to_common_type(left, right, &Operator::GtEq)?;
    Ok(Expr::binary(BinaryOp::GtEq, left, right, DataType::Boolean))
}

fn is_point_in_time(ty: &DataType) -> bool {
    ty.is_timestamp() || matches!(ty, DataType::Date | DataType::Time | DataType::Null)
}

struct Period {
    start: Expr,
    end: Expr,
}

impl ExprLowering<'_> {
    pub fn lower_overlaps(&self, args: [&DfExpr; 4]) -> LoweredExprResult {
        let [first_start, first_end, second_start, second_end] = args;
        let first = self.lower_period(first_start, first_end)?;
        let second = self.lower_period(second_start, second_end)?;

        let first_reaches_second = build_at_or_after(first.end, second.start)?;
        let second_reaches_first = build_at_or_after(second.end, first.start)?;
        Ok(first_reaches_second.and(second_reaches_first))
    }

    /// The earlier and the later bound of a period. If one is NULL, Flink treats the second as the earlier one.
    fn lower_period(&self, first: &DfExpr, second: &DfExpr) -> Result<Period, PlannerError> {
        let first = self.lower_expr(first)?;
        let mut second = self.lower_expr(second)?;
        let is_supported =
            is_point_in_time(&first.ty) && (is_point_in_time(&second.ty) || second.ty == DataType::Interval);
        if !is_supported {
            let error = PlannerError::new(
                format!("a period from {} to {} is not supported", first.ty, second.ty),
                SqlSpan::UNKNOWN,
            );
            return Err(error.hint("accepted: (time, time), (time, INTERVAL '1' HOUR)"));
        }

        if second.ty == DataType::Interval {
            let ty = first.ty.clone();
            second = Expr::binary(BinaryOp::Add, first.clone(), second, ty);
        }

        // Cast both bounds to the more precise type, so that neither is truncated.
        let (first, second) = cast_bounds_to_common_type(first, second, &Operator::LtEq)?;
        let in_order = Expr::binary(BinaryOp::LtEq, first.clone(), second.clone(), DataType::Boolean);
        Ok(Period {
            start: Expr::case(vec![(in_order.clone(), first.clone())], Some(second.clone()), first.ty.clone()),
            end: Expr::case(vec![(in_order, second.clone())], Some(first), second.ty),
        })
    }
}
