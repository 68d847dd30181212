//! The schema against which an expression is lowered.

use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use ef_proto::expr::Expr;

/// Translates DataFusion expressions over `schema` to typed expressions over column positions.
pub struct ExprLowering<'a> {
    pub schema: &'a DFSchema,
}

/// A typed expression translated from a DataFusion expression, or the planning error.
pub type LoweredExprResult = Result<Expr, PlannerError>;
