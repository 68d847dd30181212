//! Converts a batch to a learner's row-wise input, and the learner's predictions back to columns.

use crate::error::Result;
use crate::learn::{labels, winner};
use crate::model::{Tensor, TensorValues, bound_columns, numbers};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_buffer::NullBuffer;
use ef_proto::plan::{self, LearnerConfig};

/// The label of a row that a model learns from.
#[derive(Clone, Copy)]
pub enum TrainingLabel {
    /// The class index, or the regression target.
    Known(f64),
    Missing,
    /// The label cannot be learned from: it is an unknown class, or a number that is not finite.
    Unusable,
}

/// A batch converted to rows of numbers for training a model, with space for the model's predictions.
pub struct LearnerBatch {
    pub inputs: usize,
    /// The input values in row-major order.
    pub values: Vec<f64>,
    /// Whether the learner can use the row: each input fits the `f32` of a published model, or is a missing value that
    /// the learner accepts.
    pub is_whole: Vec<bool>,
    labels: Vec<TrainingLabel>,
    width: usize,
    /// The predictions, `width` values per row.
    pub scores: Vec<f64>,
    pub is_scored: Vec<bool>,
}

fn is_finite(value: f64) -> bool {
    (value as f32).is_finite()
}

impl LearnerBatch {
    pub fn new(plan: &plan::Learn, batch: &RecordBatch, width: usize) -> Result<LearnerBatch> {
        let (inputs, rows) = (plan.args.len(), batch.num_rows());
        let args: Vec<ArrayRef> = plan.args.iter().map(|arg| batch.column(*arg).clone()).collect();
        let mut values = vec![0.0; rows * inputs];
        for (input, arg) in args.iter().enumerate() {
            values.chunks_exact_mut(inputs).zip(numbers(arg)?).for_each(|(row, value)| row[input] = value);
            if arg.null_count() > 0 {
                (0..rows).filter(|row| arg.is_null(*row)).for_each(|row| values[row * inputs + input] = f64::NAN);
            }
        }
        let is_usable = |value: &f64| is_finite(*value) || plan.model.null_is_missing && value.is_nan();
        let is_whole = values.chunks_exact(inputs).map(|row| row.iter().all(is_usable)).collect();
        let labels = match plan.label {
            Some(label) => read_labels(&plan.learner, batch.column(label))?,
            None => vec![TrainingLabel::Known(0.0); rows],
        };
        let (scores, is_scored) = (vec![0.0; rows * width], vec![false; rows]);
        Ok(LearnerBatch { inputs, values, is_whole, labels, width, scores, is_scored })
    }

    /// Returns a row's inputs and label, and the output slots for its prediction. None if the row is not usable.
    #[inline]
    pub fn get(&mut self, at: usize) -> Option<(&[f64], TrainingLabel, &mut [f64], &mut bool)> {
        let (row, scores) =
            (&self.values[at * self.inputs..][..self.inputs], &mut self.scores[at * self.width..][..self.width]);
        self.is_whole[at].then_some((row, self.labels[at], scores, &mut self.is_scored[at]))
    }

    /// Converts the predictions to the model's declared output columns, in the same way as for its published ONNX file.
    pub fn outputs(self, plan: &plan::Learn) -> Result<Vec<ArrayRef>> {
        let (rows, mut tensors) = (self.is_scored.len(), Vec::new());
        if !plan.learner.classes.is_empty() {
            let winners: Vec<usize> = self.scores.chunks_exact(self.width).map(winner).collect();
            tensors.push(Tensor::new(vec![rows], labels(&plan.learner).pick(&winners)));
        }
        tensors.push(Tensor::new(vec![rows, self.width], TensorValues::Float64(self.scores)));
        let valid = Some(NullBuffer::from(self.is_scored)).filter(|valid| valid.null_count() > 0);
        bound_columns(&plan.model, plan.learner.graph_outputs(), &tensors, valid)
    }
}

fn read_labels(learner: &LearnerConfig, column: &ArrayRef) -> Result<Vec<TrainingLabel>> {
    let known = |position: Option<usize>| {
        position.map_or(TrainingLabel::Unusable, |position| TrainingLabel::Known(position as f64))
    };
    if let Some(texts) = column.as_string_opt::<i32>() {
        let label = |text: &str| known(learner.classes.iter().position(|class| class == text));
        return Ok(texts.iter().map(|text| text.map_or(TrainingLabel::Missing, label)).collect());
    }
    let (classes, nulls) = (learner.numbered_classes().unwrap_or_default(), column.nulls());
    let label = |(at, value): (usize, f64)| match learner.classes.is_empty() {
        _ if nulls.is_some_and(|nulls| nulls.is_null(at)) => TrainingLabel::Missing,
        true if is_finite(value) => TrainingLabel::Known(value),
        _ => known(classes.iter().position(|class| *class as f64 == value)),
    };
    Ok(numbers(column)?.into_iter().enumerate().map(label).collect())
}
