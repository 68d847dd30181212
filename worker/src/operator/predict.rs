//! `ML_PREDICT`: appends a model's outputs to each input row.
//!
//! A row on which the graph fails, such as one with an unknown category or a short array, gets NULL outputs and is
//! counted: failing the task would only make it read the same row again.

use super::{OperatorContext, StreamOperator};
use crate::error::{Error, Result};
use crate::metrics::OperatorMetrics;
use crate::model::{ModelPredictions, ModelRunner, shared};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;

/// The `ML_PREDICT` operator for a model file, which appends the model's outputs to each row.
pub struct PredictOperator {
    runner: Arc<ModelRunner>,
    args: Vec<usize>,
    schema: SchemaRef,
    /// The number of rows that got NULL outputs because they could not be scored.
    unscored_rows: u64,
    /// Only the first error is logged.
    has_logged_error: bool,
}

impl PredictOperator {
    /// Loads the model; `output` is the operator's schema: the input's columns, then the model's outputs.
    pub fn new(spec: &plan::Predict, input: &Schema, output: &Schema) -> Result<PredictOperator> {
        if let Some(column) = spec.args.iter().find(|column| **column >= input.len()) {
            return Err(Error::invalid(format!(
                "model `{}` reads column {column} of an input with {} columns",
                spec.model.name,
                input.len()
            )));
        }

        let runner = shared::find_or_load(&spec.model, || ModelRunner::load(&spec.model))?;
        Ok(PredictOperator {
            runner,
            args: spec.args.clone(),
            schema: output.to_arrow(),
            unscored_rows: 0,
            has_logged_error: false,
        })
    }
}

impl StreamOperator for PredictOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let args: Vec<ArrayRef> = self.args.iter().map(|column| batch.column(*column).clone()).collect();
        let ModelPredictions { columns, skipped, failed, error } =
            self.runner.predict_or_null(&args, batch.num_rows())?;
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
