//! An input of a query whose state has its own time to live, set by the hint STATE_TTL.

use datafusion_common::{DFSchemaRef, DataFusionError, Result};
use datafusion_expr::{Expr, Extension, LogicalPlan, UserDefinedLogicalNodeCore};
use std::fmt;
use std::sync::Arc;

/// Wraps an input in a node that carries its state TTL.
pub fn with_state_ttl(input: LogicalPlan, ms: i64) -> LogicalPlan {
    LogicalPlan::Extension(Extension { node: Arc::new(TtlNode { input: Arc::new(input), ms }) })
}

/// A logical plan node that attaches the TTL of a STATE_TTL hint to its input.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd)]
pub struct TtlNode {
    pub input: Arc<LogicalPlan>,
    pub ms: i64,
}

impl UserDefinedLogicalNodeCore for TtlNode {
    fn name(&self) -> &str {
        "StateTtl"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        self.input.schema()
    }

    fn expressions(&self) -> Vec<Expr> {
        vec![]
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "StateTtl: {} ms", self.ms)
    }

    fn with_exprs_and_inputs(&self, _exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Result<TtlNode> {
        let input = inputs
            .into_iter()
            .next()
            .ok_or_else(|| DataFusionError::Internal("the plan node of a STATE_TTL hint has no input".into()))?;
        Ok(TtlNode { input: Arc::new(input), ms: self.ms })
    }

    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![output_columns.to_vec()])
    }
}
