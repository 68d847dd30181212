//! `ML_PREDICT`: appends a model's outputs to each input row.

use super::{OperatorContext, StreamOperator};
use crate::error::{Error, Result};
use crate::model::{ModelRunner, shared};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::Schema;
use std::sync::Arc;

/// The `ML_PREDICT` operator for a model file, which appends the model's outputs to each row.
pub struct PredictOperator {
    runner: Arc<ModelRunner>,
    args: Vec<usize>,
    schema: SchemaRef,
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
        let runner = shared::find_or(&spec.model, || ModelRunner::load(&spec.model))?;
        Ok(PredictOperator { runner, args: spec.args.clone(), schema: output.to_arrow() })
    }
}

impl StreamOperator for PredictOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let args: Vec<ArrayRef> = self.args.iter().map(|column| batch.column(*column).clone()).collect();
        let mut columns = batch.columns().to_vec();
        columns.extend(self.runner.predict(&args, batch.num_rows())?);
        scope.emit(&self.schema, columns, "appending a model's outputs")
    }
}
