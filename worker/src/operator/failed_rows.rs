//! Finds the rows of a batch for which an expression fails, and sends them to an error table (`'error.expressions'`).
//!
//! Expressions are evaluated for a whole batch, so an error does not show which row caused it. Bisection finds the row.

use super::OperatorContext;
use crate::error::{Error, ErrorCode, Result};
use crate::expr::{CompiledExpr, EvalContext};
use crate::metrics::OperatorMetrics;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use ef_connectors::format::{DecodeError, ErrorRows};
use ef_proto::counters::Counter;
use ef_proto::expr::{Expr, ExprKind};
use ef_proto::plan::EdgeOutput;
use ef_proto::schema::{DataType, Schema};
use std::ops::Range;

/// Evaluates an operator's expressions for a range of rows.
type RangeEvaluator<'a> = dyn FnMut(Range<usize>) -> Result<()> + 'a;

/// The rows that an operator has left out because an expression failed.
pub struct FailedRows {
    table: String,
    /// The columns of the operator's inputs.
    columns: Vec<InputColumn>,
    pending: ErrorRows,
    total_rows: u64,
}

struct InputColumn {
    name: String,
    /// None if the column's type has no such cast.
    cast_to_string: Option<CompiledExpr>,
}

impl FailedRows {
    pub fn new(table: &str, inputs: &[Schema]) -> FailedRows {
        let fields = inputs.iter().flat_map(|input| &input.fields);
        let columns = fields.map(|field| {
            let input = Box::new(Expr::column(0, field.ty.clone()));
            let cast = Expr { kind: ExprKind::Cast { input, safe: true }, ty: DataType::String };
            let cast_to_string = CompiledExpr::compile(&cast, &Schema::new(vec![field.clone()])).ok();
            InputColumn { name: field.name.clone(), cast_to_string }
        });
        FailedRows { table: table.into(), columns: columns.collect(), pending: ErrorRows::default(), total_rows: 0 }
    }

    /// Evaluates the rows in order, and halves each range that fails until the rows at fault are found.
    pub(super) fn evaluate_skipping_failures(
        &mut self,
        columns: &[ArrayRef],
        rows: Range<usize>,
        evaluate_range: &mut RangeEvaluator<'_>,
    ) -> Result<()> {
        match evaluate_range(rows.clone()) {
            Err(error) if error.code == ErrorCode::Invalid && rows.len() == 1 => {
                self.record_failed_row(columns, rows.start, error);
                Ok(())
            }
            Err(error) if error.code == ErrorCode::Invalid && rows.len() > 1 => {
                let middle = rows.start.midpoint(rows.end);
                self.evaluate_skipping_failures(columns, rows.start..middle, evaluate_range)?;
                self.evaluate_skipping_failures(columns, middle..rows.end, evaluate_range)
            }
            result => result,
        }
    }

    /// Queues an error row with the input row's values as `name=value, …`. Values that cannot be cast to text are left
    /// out.
    fn record_failed_row(&mut self, columns: &[ArrayRef], row: usize, error: Error) {
        let mut values = Vec::new();
        for (InputColumn { name, cast_to_string }, column) in self.columns.iter_mut().zip(columns) {
            let Some(cast) = cast_to_string else { continue };
            let Ok(text) = cast.evaluate_columns(&[column.slice(row, 1)], 1, &EvalContext::default()) else { continue };
            values.push(format!("{name}={}", if text.is_valid(0) { text.as_string::<i32>().value(0) } else { "NULL" }));
        }

        // Error tables have the columns of a source's decoding errors. This row has no position in a source, so those
        // stay zero or empty.
        let error = DecodeError::new(0, 0, None, error.message, values.join(", ").as_bytes());
        self.pending.push(&self.table, None, None, &error);
        self.total_rows += 1;
    }

    pub(super) fn emit_to_error_output(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        match self.pending.take()? {
            Some(rows) => context.out.emit_to(EdgeOutput::Errors, rows),
            None => Ok(()),
        }
    }

    pub(super) fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::DroppedRows, self.total_rows);
    }
}
