//! Runs a version of the registry on the encoded rows of a learner, so that the promotion gate can compare versions.

use super::{ModelInputLayout, ModelRunner, without_outputs};
use crate::error::{Error, Result};
use crate::model::Tensor;
use arrow_array::types::Float32Type;
use arrow_array::{ArrayRef, Float32Array, ListArray, StringArray};
use ef_proto::plan::{InputEncoding, Learn, ModelSpec};
use ef_proto::schema::{DataType, Field, Schema};
use std::sync::Arc;

fn list_encodings(plan: &Learn) -> Vec<InputEncoding> {
    let mut encodings = plan.learner.encodings.clone();
    encodings.resize(plan.model.inputs.len(), InputEncoding::default());
    encodings
}

/// Rebuilds an input column from the numbers that each row has for it.
fn decode_column<'a>(encoding: &InputEncoding, rows: impl Iterator<Item = &'a [f32]>) -> ArrayRef {
    if encoding.is_number() {
        Arc::new(Float32Array::from_iter_values(rows.map(|row| row[0])))
    } else if encoding.categories.is_empty() {
        Arc::new(ListArray::from_iter_primitive::<Float32Type, _, _>(
            rows.map(|row| Some(row.iter().copied().map(Some))),
        ))
    } else {
        let positions = rows.map(|row| row.iter().position(|value| *value != 0.0).unwrap_or_default());
        Arc::new(StringArray::from_iter_values(positions.map(|position| &encoding.categories[position])))
    }
}

/// The last float output with `width` scores for each row. For two classes, the probability of the second will also do.
fn find_scores(outputs: &[Tensor], rows: usize, width: usize) -> Option<Vec<f64>> {
    let floats = outputs.iter().rev().filter(|output| output.kind().is_float());

    floats.filter_map(|output| output.values.float64()).find_map(|values| {
        if values.len() == rows * width {
            Some(values.into_owned())
        } else {
            (width == 2 && values.len() == rows)
                .then(|| values.iter().flat_map(|second| [1.0 - second, *second]).collect())
        }
    })
}

impl ModelRunner {
    /// The declaration with which a version must be loaded for [`ModelRunner::score_learner_rows`].
    pub fn declare_learner_inputs(plan: &Learn) -> ModelSpec {
        let declare_input = |(field, encoding): (&Field, InputEncoding)| {
            let ty = match &field.ty {
                DataType::Array(_) => DataType::Array(DataType::Float32.into()),
                _ if encoding.is_number() => DataType::Float32,
                _ => DataType::String,
            };
            Field::new(&field.name, ty, false)
        };

        let inputs =
            Schema::new(plan.model.inputs.fields.iter().zip(list_encodings(plan)).map(declare_input).collect());
        ModelSpec { batch_rows: plan.model.batch_rows, ..without_outputs(inputs) }
    }

    /// Returns the probability of each class, or the value of a regression, for each row.
    pub fn score_learner_rows(&self, plan: &Learn, rows: std::slice::ChunksExact<'_, f32>) -> Result<Vec<f64>> {
        let mut args = Vec::new();
        let mut first = 0;
        for encoding in list_encodings(plan) {
            args.push(decode_column(&encoding, rows.clone().map(|row| &row[first..first + encoding.columns()])));
            first += encoding.columns();
        }

        let mut valid = None;
        let misfit = self.layout.remove_misfits(&args, &mut valid);
        let graph = self.plans.last().filter(|_| misfit.is_none() && self.open.is_none());
        let graph = graph.ok_or_else(|| Error::invalid("the version takes other inputs"))?;

        let converted = ModelInputLayout::convert(&args)?;
        let width = plan.learner.classes.len().max(1);
        let mut scores = Vec::new();
        for chunk in Vec::from_iter(0..rows.len()).chunks(graph.rows_max) {
            let padded = graph.padded(chunk);
            let inputs = self.layout.tensors(&args, &converted, &padded);
            let outputs = graph.run(inputs, padded.len(), false).map_err(Error::invalid)?;

            let found = find_scores(&outputs, padded.len(), width)
                .ok_or_else(|| Error::invalid("the version has other outputs"))?;
            scores.extend_from_slice(&found[..chunk.len() * width]);
        }
        Ok(scores)
    }
}
