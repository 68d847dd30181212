//! The stateless operator that filters and then projects rows by evaluating expressions.

use super::{FailedRows, OperatorContext, PlanFacts, StreamOperator};
use crate::error::Result;
use crate::expr::{CompiledCalc, EvalContext};
use crate::metrics::OperatorMetrics;
use arrow_array::RecordBatch;
use ef_proto::plan;
use ef_proto::schema::Schema;

/// The stateless operator that filters and projects rows, like Flink's Calc.
pub struct CalcOperator {
    expressions: CompiledCalc,
    watermark_ms: Option<i64>,
    /// If set, a row for which an expression fails goes to an error table instead of failing the job.
    failed_rows: Option<FailedRows>,
}

impl CalcOperator {
    pub fn new(plan: &plan::Calc, input: &Schema, output: &Schema) -> Result<CalcOperator> {
        Ok(CalcOperator {
            expressions: CompiledCalc::compile(plan, input, output)?,
            watermark_ms: None,
            failed_rows: None,
        })
    }

    pub fn with_facts(mut self, facts: &PlanFacts<'_>, inputs: &[Schema]) -> Self {
        self.failed_rows = facts.error_table.map(|table| FailedRows::new(table, inputs));
        self
    }
}

impl StreamOperator for CalcOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let eval_context = EvalContext { now_ms: context.now_ms, watermark_ms: self.watermark_ms };
        let Some(failed_rows) = &mut self.failed_rows else {
            if let Some(result) = self.expressions.run(&batch, &eval_context)? {
                context.out.emit(result)?;
            }
            return Ok(());
        };

        let mut results = Vec::new();
        failed_rows.evaluate_skipping_failures(batch.columns(), 0..batch.num_rows(), &mut |rows| {
            results.extend(self.expressions.run(&batch.slice(rows.start, rows.len()), &eval_context)?);
            Ok(())
        })?;

        for result in results {
            context.out.emit(result)?;
        }
        failed_rows.emit_to_error_output(context)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        if let Some(failed_rows) = &self.failed_rows {
            failed_rows.report_metrics(metrics);
        }
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        // Operators get the watermark as the last millisecond that is late, but SQL shows it as the first one that is
        // not, so add one.
        self.watermark_ms = Some(watermark.saturating_add(1));
        Ok(())
    }
}
