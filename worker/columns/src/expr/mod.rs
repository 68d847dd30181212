//! Expression evaluation. `ef_proto::expr` trees are compiled at task start to kernels over the supported physical
//! types, with the same evaluator in every build. Constant subtrees are folded, and literals are never repeated per
//! row. `ef_proto::expr` defines the semantics; [`feature_of`] names the cargo feature that a call needs.
//!
//! An error names the expression and the first offending value. The session's time zone is UTC.

mod arithmetic;
mod calc;
mod cast;
mod compare;
mod compile;
mod decimal;
pub mod functions;
mod interval;
mod like;
mod logic;
mod node;
pub mod pattern;
#[cfg(test)]
mod tests;
mod value;

pub use calc::CompiledCalc;
pub use cast::float_text::write_plain_double;
pub use cast::text::write_float;
pub use functions::feature_of;
pub use logic::known_as;

use crate::error::Result;
use arrow_array::cast::AsArray;
use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_buffer::BooleanBuffer;
use ef_proto::expr::Expr;
use ef_proto::schema::{DataType, Schema};
use node::{EvalInput, ExprNode};

/// The values that evaluating an expression needs besides the rows: the current time, which the task reads once per
/// batch, and the current watermark.
#[derive(Clone, Copy, Debug, Default)]
pub struct EvalContext {
    pub now_ms: i64,
    /// `None` until the first watermark.
    pub watermark_ms: Option<i64>,
}

impl EvalContext {
    pub const fn at(now_ms: i64) -> EvalContext {
        EvalContext { now_ms, watermark_ms: None }
    }
}

/// A scalar SQL expression that is compiled for evaluation on batches of rows.
pub struct CompiledExpr {
    node: ExprNode,
    ty: DataType,
}

impl CompiledExpr {
    /// Checks the tree against the columns of `input` and picks the kernels. Errors in the expression itself (an
    /// unknown function, a bad pattern) are reported here, not at the first row.
    pub fn compile(expr: &Expr, input: &Schema) -> Result<CompiledExpr> {
        Ok(CompiledExpr { node: compile::program(expr, input)?, ty: expr.ty.clone() })
    }

    pub fn ty(&self) -> &DataType {
        &self.ty
    }

    /// The value of every row, in the Arrow type of the expression.
    pub fn evaluate(&mut self, batch: &RecordBatch, ctx: &EvalContext) -> Result<ArrayRef> {
        self.evaluate_columns(batch.columns(), batch.num_rows(), ctx)
    }

    /// Evaluates the expression on separate columns of `rows` rows each, instead of on a record batch.
    pub fn evaluate_columns(&mut self, columns: &[ArrayRef], rows: usize, ctx: &EvalContext) -> Result<ArrayRef> {
        if rows == 0 {
            // Return early for an empty batch. Constants are evaluated even without rows, so a failing one would raise
            // a spurious error.
            return Ok(value::nulls(&self.ty, 0));
        }
        let EvalContext { now_ms, watermark_ms } = *ctx;
        Ok(self.node.evaluate(&EvalInput { columns, len: rows, now_ms, watermark_ms })?.to_array(rows))
    }

    /// Evaluates a boolean expression, and returns the rows for which it is TRUE (neither FALSE nor NULL).
    pub fn passes(&mut self, batch: &RecordBatch, ctx: &EvalContext) -> Result<BooleanArray> {
        let array = self.evaluate(batch, ctx)?;
        let array = array.as_boolean_opt().ok_or_else(|| {
            crate::error::Error::invalid(format!("a filter must be BOOLEAN, this one is {}", self.ty))
        })?;
        Ok(BooleanArray::new(known_as(array, true), None))
    }
}

pub(crate) fn all_set(bits: &BooleanBuffer) -> bool {
    bits.count_set_bits() == bits.len()
}
