//! The stateless operator that filters and then projects rows by evaluating expressions.

use super::{Operator, Scope};
use crate::error::Result;
use crate::expr::{CompiledCalc, EvalContext};
use arrow_array::RecordBatch;
use ef_proto::plan;
use ef_proto::schema::Schema;

pub struct Calc {
    program: CompiledCalc,
    watermark_ms: Option<i64>,
}

impl Calc {
    pub fn new(plan: &plan::Calc, input: &Schema, output: &Schema) -> Result<Calc> {
        Ok(Calc { program: CompiledCalc::compile(plan, input, output)?, watermark_ms: None })
    }
}

impl Operator for Calc {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut Scope<'_>) -> Result<()> {
        let context = EvalContext { now_ms: scope.now_ms, watermark_ms: self.watermark_ms };
        match self.program.run(&batch, &context)? {
            Some(batch) => scope.out.emit(batch),
            None => Ok(()),
        }
    }

    fn on_watermark(&mut self, watermark: i64, _: &mut Scope<'_>) -> Result<()> {
        // SQL's watermark is the earliest time that is not late, so add one.
        self.watermark_ms = Some(watermark.saturating_add(1));
        Ok(())
    }
}
