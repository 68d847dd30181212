//! Computes a sink's current result from the state of a GROUP BY. It has its own copies of the filters and projections
//! between the two, because the real ones may run in other tasks, and must not emit these rows.

use super::part_encoder::PartEncoder;
use crate::error::Result;
use crate::expr::{CompiledCalc, EvalContext};
use crate::operator::StreamOperator;
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use ef_proto::plan::{OperatorKind, ResultOrigin};
use ef_proto::rpc::ResultGap;

/// Reads the result of one subtask of a GROUP BY.
pub struct StateReader {
    calcs: Vec<CompiledCalc>,
    gap: Option<ResultGap>,
}

impl StateReader {
    pub fn new(origin: &ResultOrigin<'_>, gap: Option<ResultGap>) -> Result<StateReader> {
        let mut calcs = Vec::new();
        let mut input = &origin.reporter.schema;
        for operator in &origin.calcs {
            if let OperatorKind::Calc(calc) = &operator.kind {
                calcs.push(CompiledCalc::compile(calc, input, &operator.schema)?);
            }
            input = &operator.schema;
        }
        Ok(StateReader { calcs, gap })
    }

    pub fn encode_rows(
        &mut self,
        aggregate: &mut dyn StreamOperator,
        store: &mut dyn KeyedStateStore,
        encoder: &mut PartEncoder,
    ) -> Result<()> {
        encoder.record_gap(self.gap);
        let has_read_all = aggregate.visit_current_rows(store, &mut |groups| match self.apply_calcs(groups) {
            Ok(rows) => rows.is_none_or(|rows| encoder.append_rows(rows.columns())),
            // A changed expression may fail for an old key. Viewing that key must not fail the job.
            Err(_) => {
                encoder.record_gap(Some(ResultGap::Unreadable));
                true
            }
        })?;

        encoder.record_gap((!has_read_all).then_some(ResultGap::TooLarge));
        Ok(())
    }

    fn apply_calcs(&mut self, mut batch: RecordBatch) -> Result<Option<RecordBatch>> {
        // `ResultOrigin` admits no expression that reads the time.
        let context = EvalContext { now_ms: 0, watermark_ms: None };
        for calc in &mut self.calcs {
            let Some(rows) = calc.run(&batch, &context)? else { return Ok(None) };
            batch = rows;
        }
        Ok(Some(batch))
    }
}
