//! The stateless operator that filters and then projects rows by evaluating expressions.

use super::{FailedRows, OperatorContext, StreamOperator};
use crate::error::Result;
use crate::expr::{CompiledCalc, EvalContext};
use crate::metrics::OperatorMetrics;
use arrow_array::RecordBatch;
use ef_proto::plan;
use ef_proto::schema::Schema;

/// The stateless operator that filters and projects rows, like Flink's Calc.
pub struct CalcOperator {
    program: CompiledCalc,
    watermark_ms: Option<i64>,
    failed: Option<FailedRows>,
}

impl CalcOperator {
    pub fn new(plan: &plan::Calc, input: &Schema, output: &Schema) -> Result<CalcOperator> {
        Ok(CalcOperator { program: CompiledCalc::compile(plan, input, output)?, watermark_ms: None, failed: None })
    }
}

impl StreamOperator for CalcOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let context = EvalContext { now_ms: scope.now_ms, watermark_ms: self.watermark_ms };
        let Some(failed) = &mut self.failed else {
            return self.program.run(&batch, &context)?.map_or(Ok(()), |batch| scope.out.emit(batch));
        };

        let mut results = Vec::new();
        failed.evaluate(batch.columns(), 0..batch.num_rows(), &mut |rows| {
            results.extend(self.program.run(&batch.slice(rows.start, rows.len()), &context)?);
            Ok(())
        })?;
        results.into_iter().try_for_each(|batch| scope.out.emit(batch))?;
        failed.emit(scope)
    }

    fn divert_failed_rows(&mut self, rows: FailedRows) {
        self.failed = Some(rows);
    }

    fn count(&self, metrics: &OperatorMetrics) {
        self.failed.iter().for_each(|failed| failed.count(metrics));
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut OperatorContext<'_>) -> Result<()> {
        // Operators get the watermark as the last millisecond that is late, but SQL shows it as the first one that is
        // not, so add one.
        self.watermark_ms = Some(watermark.saturating_add(1));
        Ok(())
    }
}
