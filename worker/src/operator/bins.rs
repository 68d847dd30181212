//! The first step of `ML_DRIFT`: emits each row once per model input, with the histogram bin that the input's value
//! falls into. The bins are those recorded with the model version that is in production. A window aggregate then counts
//! the rows in each bin.
//!
//! `ML_DRIFT` compares the distribution of live inputs with the recorded one. An input's "profile" holds its bins and
//! the expected share of rows in each. The "champion" is the model version in production.

use super::{OperatorContext, StreamOperator};
use crate::error::Result;
use crate::model::ActiveModelVersions;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray};
use arrow_schema::SchemaRef;
use ef_proto::plan;
use ef_proto::schema::Schema;
use ef_registry::profile::bin as find_bin;
use std::iter::repeat_n;
use std::sync::Arc;

/// The first step of `ML_DRIFT`: maps each model input of a row to its histogram bin.
pub struct DriftBinsOperator {
    plan: plan::Bins,
    versions: ActiveModelVersions,
    schema: SchemaRef,
}

impl DriftBinsOperator {
    pub fn new(plan: &plan::Bins, versions: ActiveModelVersions, output: &Schema) -> DriftBinsOperator {
        DriftBinsOperator { plan: plan.clone(), versions, schema: output.to_arrow() }
    }
}

impl StreamOperator for DriftBinsOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let model = self.versions.loaded();
        let row_count = batch.num_rows();
        let version = model.served.champion.as_ref().map(|champion| i64::from(champion.number));

        for (input_index, (name, column)) in self.plan.features.iter().zip(&self.plan.args).enumerate() {
            let profile = model.profile.get(input_index);
            let encoded_shares =
                profile.map(|profile| profile.shares.iter().flat_map(|share| share.to_le_bytes()).collect::<Vec<_>>());
            let values = batch.column(*column).as_primitive::<Float64Type>();
            // Without a profile, all values fall into the first bin.
            let bins = values.iter().map(|value| match value {
                Some(value) if !value.is_nan() => profile.map_or(0, |profile| find_bin(profile, value) as i64),
                _ => plan::Bins::MISSING,
            });

            // The input's name, the model version, the expected shares and the row's bin.
            let appended_columns: [ArrayRef; 4] = [
                Arc::new(StringArray::from_iter_values(repeat_n(name, row_count))),
                Arc::new(repeat_n(version, row_count).collect::<Int64Array>()),
                Arc::new(repeat_n(encoded_shares.as_deref(), row_count).collect::<BinaryArray>()),
                Arc::new(Int64Array::from_iter_values(bins)),
            ];

            context.emit(
                &self.schema,
                [batch.columns(), &appended_columns].concat(),
                "cannot build the histogram bins of a model's inputs",
            )?;
        }
        Ok(())
    }

    fn on_model_generation(&mut self, generation: u32) -> Result<()> {
        self.versions.switch_to_generation(generation)
    }
}
