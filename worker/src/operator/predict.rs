//! `ML_PREDICT`: appends a model's outputs to each input row.
//!
//! A row on which the graph fails, such as one with an unknown category or a short array, gets NULL outputs and is
//! counted: failing the task would only make it read the same row again. A failure of the model's device does fail it.

use super::OperatorContext;
use super::scoring::BatchScorer;
use crate::error::{Error, Result};
use crate::metrics::OperatorMetrics;
use crate::model::{ModelPredictions, ModelRunner, PendingPredictions, shared};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;

/// Appends the outputs of a model file to each row.
pub struct FileScorer {
    runner: Arc<ModelRunner>,
    args: Vec<usize>,
    schema: SchemaRef,
    /// The number of rows that got NULL outputs because they could not be scored.
    unscored_rows: u64,
    /// Only the first error is logged.
    has_logged_error: bool,
}

impl FileScorer {
    /// Loads the model; `output` is the operator's schema: the input's columns, then the model's outputs.
    pub fn new(spec: &plan::Predict, input: &Schema, output: &Schema) -> Result<FileScorer> {
        if let Some(column) = spec.args.iter().find(|column| **column >= input.len()) {
            return Err(Error::invalid(format!(
                "model `{}` reads column {column} of an input with {} columns",
                spec.model.name,
                input.len()
            )));
        }

        let runner = shared::find_or_load(&spec.model, || ModelRunner::load(&spec.model))?;
        Ok(FileScorer {
            runner,
            args: spec.args.clone(),
            schema: output.to_arrow(),
            unscored_rows: 0,
            has_logged_error: false,
        })
    }
}

impl BatchScorer for FileScorer {
    type Pending = PendingPredictions;

    fn start_batch(&mut self, batch: &RecordBatch) -> Result<PendingPredictions> {
        let args: Vec<ArrayRef> = self.args.iter().map(|column| batch.column(*column).clone()).collect();
        self.runner.start_predictions(&args, batch.num_rows())
    }

    fn is_ready(pending: &PendingPredictions) -> bool {
        pending.is_ready()
    }

    fn count_rows_in_flight_max(&self) -> usize {
        self.runner.count_rows_in_flight_max()
    }

    fn finish_batch(
        &mut self,
        batch: RecordBatch,
        pending: PendingPredictions,
        context: &mut OperatorContext<'_>,
    ) -> Result<()> {
        let ModelPredictions { columns, skipped, failed, error } = pending.wait()?;
        self.unscored_rows += (skipped + failed) as u64;

        if let Some(error) = error
            && !self.has_logged_error
        {
            tracing::warn!("{error}; rows on which the model fails have NULL outputs");
            self.has_logged_error = true;
        }

        context.emit(&self.schema, [batch.columns(), &columns].concat(), "cannot append a model's outputs to the rows")
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnscoredRows, self.unscored_rows);
        metrics.set_runtime(self.runner.describe_runtime());
    }
}
