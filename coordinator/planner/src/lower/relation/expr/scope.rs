//! The schema against which an expression is lowered.

use crate::text::error::PlannerError;
use datafusion_common::DFSchema;
use ef_proto::expr::Expr;

pub struct Lowering<'a> {
    pub schema: &'a DFSchema,
}

pub type Lowered = Result<Expr, PlannerError>;
