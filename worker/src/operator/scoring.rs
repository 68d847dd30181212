//! The operator of `ML_PREDICT`, which keeps the batches that a device is still scoring in the order of their arrival.
//!
//! While the input has a backlog, the task reads on, so that decoding and the device overlap. Otherwise it waits for the results
//! at once. No batch is pending across a watermark or a barrier, so none is part of a checkpoint, and each is finished with the
//! model version that started it.

use super::{OperatorContext, StreamOperator, TimeStatus};
use crate::error::Result;
use crate::metrics::OperatorMetrics;
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use std::collections::VecDeque;

/// A source of images sends what it has, so a batch of this many rows suggests that more are waiting.
const BACKLOG_ROWS: usize = 4;

/// Appends a model's outputs to rows, in two steps. The other methods are those of [`StreamOperator`].
pub trait BatchScorer: Send {
    type Pending: Send;

    fn start_batch(&mut self, batch: &RecordBatch) -> Result<Self::Pending>;

    /// Whether the batch can be finished without waiting.
    fn is_ready(pending: &Self::Pending) -> bool;

    fn finish_batch(
        &mut self,
        batch: RecordBatch,
        pending: Self::Pending,
        context: &mut OperatorContext<'_>,
    ) -> Result<()>;

    /// The number of pending rows that keeps the model's device busy.
    fn count_rows_in_flight_max(&self) -> usize;

    fn report_metrics(&self, metrics: &OperatorMetrics);

    fn on_model_generation(&mut self, _generation: u32) -> Result<()> {
        Ok(())
    }

    fn snapshot(&mut self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _blobs: &[Vec<u8>]) -> Result<()> {
        Ok(())
    }
}

/// The `ML_PREDICT` operator for a model file or a registry model.
pub struct ScoringOperator<S: BatchScorer> {
    pending: VecDeque<(RecordBatch, S::Pending)>,
    pending_rows: usize,
    scorer: S,
}

impl<S: BatchScorer> ScoringOperator<S> {
    pub fn new(scorer: S) -> ScoringOperator<S> {
        ScoringOperator { pending: VecDeque::new(), pending_rows: 0, scorer }
    }

    /// Emits the oldest batches as far as they are ready, and waits for them until fewer than `rows_max` rows are pending.
    fn emit_batches(&mut self, rows_max: usize, context: &mut OperatorContext<'_>) -> Result<()> {
        while let Some((batch, pending)) =
            self.pending.pop_front_if(|(_, pending)| self.pending_rows >= rows_max || S::is_ready(pending))
        {
            self.pending_rows -= batch.num_rows();
            self.scorer.finish_batch(batch, pending, context)?;
        }
        Ok(())
    }
}

impl<S: BatchScorer> StreamOperator for ScoringOperator<S> {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let rows = batch.num_rows();
        let pending = self.scorer.start_batch(&batch)?;
        self.pending.push_back((batch, pending));
        self.pending_rows += rows;

        self.emit_batches(if rows >= BACKLOG_ROWS { self.scorer.count_rows_in_flight_max() } else { 0 }, context)
    }

    fn on_clock(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.emit_batches(usize::MAX, context)
    }

    fn on_watermark(&mut self, _watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.emit_batches(0, context)
    }

    fn on_input_caught_up(&mut self, _time: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        self.emit_batches(0, context)
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        self.emit_batches(0, context)
    }

    fn time_status(&self) -> TimeStatus {
        let has_pending_results = !self.pending.is_empty();
        TimeStatus {
            has_pending_results,
            needs_clock_ticks: has_pending_results,
            has_processing_timers: has_pending_results,
            ..TimeStatus::default()
        }
    }

    fn on_model_generation(&mut self, generation: u32) -> Result<()> {
        self.scorer.on_model_generation(generation)
    }

    fn snapshot(&mut self, _: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        assert!(self.pending.is_empty(), "all rows are emitted before a barrier");
        Ok(self.scorer.snapshot())
    }

    fn restore(&mut self, _: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.scorer.restore(blobs)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        self.scorer.report_metrics(metrics);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operator::testing::OperatorTestEnv;
    use crate::state::StateStoreKind;
    use arrow_array::{ArrayRef, NullArray};
    use std::sync::Arc;

    /// Records the sizes of the batches that it has finished. Those of an odd size are ready at once, and the others never.
    struct SlowScorer(Vec<usize>);

    impl BatchScorer for SlowScorer {
        type Pending = bool;

        fn start_batch(&mut self, batch: &RecordBatch) -> Result<bool> {
            Ok(batch.num_rows() % 2 == 1)
        }

        fn is_ready(is_ready: &bool) -> bool {
            *is_ready
        }

        fn finish_batch(&mut self, batch: RecordBatch, _: bool, _: &mut OperatorContext<'_>) -> Result<()> {
            self.0.push(batch.num_rows());
            Ok(())
        }

        fn count_rows_in_flight_max(&self) -> usize {
            30
        }

        fn report_metrics(&self, _: &OperatorMetrics) {}
    }

    fn push_rows(operator: &mut ScoringOperator<SlowScorer>, rows: usize) -> Vec<usize> {
        let batch = RecordBatch::try_from_iter([("image", Arc::new(NullArray::new(rows)) as ArrayRef)]).unwrap();
        operator.on_batch(0, batch, &mut OperatorTestEnv::new(StateStoreKind::Memory).scope()).unwrap();
        std::mem::take(&mut operator.scorer.0)
    }

    #[test]
    fn batches_stay_in_order_and_are_pending_only_during_a_backlog() {
        let operator = &mut ScoringOperator::new(SlowScorer(Vec::new()));
        assert_eq!(push_rows(operator, 2), [2], "a few frames are awaited");
        assert_eq!(push_rows(operator, 10), [0; 0]);
        assert_eq!(push_rows(operator, 11), [0; 0], "a ready batch does not overtake");
        assert_eq!(push_rows(operator, 12), [10, 11], "the limit is reached");
        assert_eq!(push_rows(operator, 2), [12, 2], "the backlog has ended");
    }

    #[test]
    fn no_batch_is_pending_across_a_barrier_or_a_watermark() {
        type Event = fn(&mut ScoringOperator<SlowScorer>, &mut OperatorContext<'_>) -> Result<()>;
        let events: [Event; 3] = [
            |operator, context| operator.before_barrier(context),
            |operator, context| operator.on_watermark(1, context),
            |operator, context| operator.on_input_caught_up(1, context),
        ];

        for event in events {
            let operator = &mut ScoringOperator::new(SlowScorer(Vec::new()));
            let mut env = OperatorTestEnv::new(StateStoreKind::Memory);
            push_rows(operator, 10);
            operator.on_clock(&mut env.scope()).unwrap();
            assert!(operator.time_status().has_pending_results && operator.time_status().needs_clock_ticks);

            event(operator, &mut env.scope()).unwrap();
            assert_eq!((&operator.scorer.0[..], operator.time_status().has_pending_results), (&[10][..], false));
        }
    }
}
