//! `(start, end) OVERLAPS (start, end)`: whether two periods have a moment in common. The earlier bound of a period is
//! its start, in whichever order they are written.

use super::alike;
use super::scope::{ExprLowering, LoweredExprResult};
use crate::text::error::{PlannerError, SqlSpan};
use datafusion_expr::{Expr as DfExpr, Operator};
use ef_proto::expr::{BinaryOp, Expr};
use ef_proto::schema::DataType;

fn same_type(left: Expr, right: Expr, op: &Operator) -> Result<(Expr, Expr), PlannerError> {
    alike(left, right, op).map_err(|error| PlannerError::new(error, SqlSpan::UNKNOWN))
}

fn compared(op: BinaryOp, df_op: Operator, left: Expr, right: Expr) -> LoweredExprResult {
    let (left, right) = same_type(left, right, &df_op)?;
    Ok(Expr::binary(op, left, right, DataType::Boolean))
}

impl ExprLowering<'_> {
    pub fn overlaps(&self, args: [&DfExpr; 4]) -> LoweredExprResult {
        let first = self.period(args[0], args[1])?;
        let second = self.period(args[2], args[3])?;
        let one = compared(BinaryOp::GtEq, Operator::GtEq, first.1, second.0)?;
        let other = compared(BinaryOp::GtEq, Operator::GtEq, second.1, first.0)?;
        Ok(one.and(other))
    }

    /// The earlier and the later bound of a period. If one is NULL, Flink treats the second as the earlier one.
    fn period(&self, one: &DfExpr, other: &DfExpr) -> Result<(Expr, Expr), PlannerError> {
        let one = self.expr(one)?;
        let mut other = self.expr(other)?;
        let moment =
            |ty: &DataType| ty.is_timestamp() || matches!(ty, DataType::Date | DataType::Time | DataType::Null);
        if !moment(&one.ty) || !moment(&other.ty) && other.ty != DataType::Interval {
            let error = PlannerError::new(
                format!("a period from {} to {} is not supported", one.ty, other.ty),
                SqlSpan::UNKNOWN,
            );
            return Err(error.hint("accepted: (time, time), (time, INTERVAL '1' HOUR)"));
        }

        if other.ty == DataType::Interval {
            let ty = one.ty.clone();
            other = Expr::binary(BinaryOp::Add, one.clone(), other, ty);
        }

        // Cast both bounds to the more precise type, so that neither is truncated.
        let (one, other) = same_type(one, other, &Operator::LtEq)?;
        let in_order = Expr::binary(BinaryOp::LtEq, one.clone(), other.clone(), DataType::Boolean);
        let either =
            |yes: &Expr, no: &Expr| Expr::case(vec![(in_order.clone(), yes.clone())], Some(no.clone()), yes.ty.clone());
        Ok((either(&one, &other), either(&other, &one)))
    }
}
