//! Converts a batch to a learner's row-wise input, and the learner's predictions back to columns.

use crate::error::Result;
use crate::learn::{labels, width, winner};
use crate::model::{ModelRunner, Tensor, TensorValues, bound_columns, numbers};
use crate::operator::window_assign::times_ms;
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, Float32Array, Float64Array, RecordBatch, StringArray};
use arrow_buffer::NullBuffer;
use ef_proto::plan::{self, InputEncoding, LearnerConfig, LearningAlgorithm};
use ef_proto::schema::{DataType, Field};
use std::collections::HashMap;
use std::sync::Arc;

/// The most numbers that are processed at once, counting each input once for each class.
const PART_VALUES_MAX: usize = 1 << 20;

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
    inputs: usize,
    /// The encoded inputs in row-major order.
    values: Vec<f64>,
    /// Whether the learner can use the row: each input fits the `f32` of a published model, or is a missing value that
    /// the learner accepts. Its categories are known, and its arrays have the declared length.
    is_whole: Vec<bool>,
    labels: Vec<TrainingLabel>,
    times: Vec<Option<i64>>,
    resets: Option<BooleanArray>,
    width: usize,
    /// The predictions, `width` values per row.
    scores: Vec<f64>,
    is_scored: Vec<bool>,
    /// The outputs of the graph that has predicted the rows, if any.
    graph_outputs: Option<Vec<Tensor>>,
}

fn is_finite(value: f64) -> bool {
    (value as f32).is_finite()
}

/// Each declared input's name and encoding, and the position of its first number in an encoded row.
fn encoded_inputs(plan: &plan::Learn) -> impl Iterator<Item = (&str, &InputEncoding, usize)> {
    const NUMBER: &InputEncoding = &InputEncoding { categories: Vec::new(), length: 0 };
    let encodings = plan.learner.encodings.iter().chain(std::iter::repeat(NUMBER));
    plan.model.inputs.fields.iter().zip(encodings).scan(0, |next, (field, encoding)| {
        *next += encoding.columns();
        Some((field.name.as_str(), encoding, *next - encoding.columns()))
    })
}

/// The inputs that are single numbers, with their positions in an encoded row. Only they have a profile.
pub fn profiled_inputs(plan: &plan::Learn) -> impl Iterator<Item = (&str, usize)> {
    encoded_inputs(plan).filter(|(_, encoding, _)| encoding.is_number()).map(|(name, _, at)| (name, at))
}

/// The name of each number in an encoded row: that of its input, and for an array with the index.
pub fn column_names(plan: &plan::Learn) -> Vec<String> {
    let name =
        |name: &str, is_array: bool, index: usize| if is_array { format!("{name}[{index}]") } else { name.into() };
    encoded_inputs(plan)
        .flat_map(|(input, it, _)| (1..=it.columns()).map(move |index| name(input, it.length > 0, index)))
        .collect()
}

/// Splits a batch so that the encoded rows of each part take little memory.
pub fn parts<'a>(plan: &plan::Learn, batch: &'a RecordBatch) -> impl Iterator<Item = RecordBatch> + use<'a> {
    let rows = (PART_VALUES_MAX / (plan.columns() * plan.learner.classes.len().max(1)).max(1)).max(1);
    (0..batch.num_rows()).step_by(rows).map(move |from| batch.slice(from, rows.min(batch.num_rows() - from)))
}

/// The numbers of a column, with NaN for NULL.
fn numbers_or_nan(column: &ArrayRef) -> Result<Vec<f64>> {
    let mut values = numbers(column)?;
    if let Some(nulls) = column.nulls() {
        values.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid).for_each(|(value, _)| *value = f64::NAN);
    }
    Ok(values)
}

/// Writes the numbers of one input into each of `rows`. An unknown category or a wrong length becomes infinity, which no
/// learner uses.
fn encode<'a>(column: &ArrayRef, encoding: &InputEncoding, rows: impl Iterator<Item = &'a mut [f64]>) -> Result<()> {
    if let Some(strings) = column.as_string_opt::<i32>() {
        let positions: HashMap<&str, usize> = encoding.categories.iter().map(String::as_str).zip(0..).collect();
        for (row, string) in rows.zip(strings) {
            match string.and_then(|string| positions.get(string)) {
                Some(position) => row[*position] = 1.0,
                None => row[0] = f64::INFINITY,
            }
        }
    } else if let Some(lists) = column.as_list_opt::<i32>() {
        for (row, list) in rows.zip(lists.iter()) {
            match list.filter(|list| list.len() == encoding.columns()) {
                Some(list) => row[..list.len()].copy_from_slice(&numbers_or_nan(&list)?),
                None => row[0] = f64::INFINITY,
            }
        }
    } else if let Some(doubles) = column.as_primitive_opt::<Float64Type>().filter(|doubles| doubles.null_count() == 0) {
        rows.zip(doubles.values().iter()).for_each(|(row, value)| row[0] = *value);
    } else {
        rows.zip(numbers_or_nan(column)?).for_each(|(row, value)| row[0] = value);
    }
    Ok(())
}

impl LearnerBatch {
    pub fn new(plan: &plan::Learn, batch: &RecordBatch) -> Result<LearnerBatch> {
        let inputs = plan.columns();
        let rows = batch.num_rows();
        let mut times = Vec::new();
        let mut values = vec![0.0; rows * inputs];
        let width = width(&plan.learner, inputs);
        for (arg, (_, encoding, at)) in plan.args.iter().zip(encoded_inputs(plan)) {
            encode(batch.column(*arg), encoding, values.chunks_exact_mut(inputs).map(|row| &mut row[at..]))?;
        }

        let is_usable = |value: &f64| is_finite(*value) || plan.model.null_is_missing && value.is_nan();
        // Counting is vectorized, and most batches have only finite values.
        let is_whole = if values.iter().filter(|value| value.abs() <= f64::from(f32::MAX)).count() == values.len() {
            vec![true; rows]
        } else {
            values.chunks_exact(inputs).map(|row| row.iter().all(is_usable)).collect()
        };
        let labels = match plan.label {
            Some(label) => read_labels(&plan.learner, batch.column(label))?,
            None => vec![TrainingLabel::Known(0.0); rows],
        };
        plan.time.map_or(Ok(()), |time| times_ms(batch.column(time), &mut times))?;

        let resets = plan.reset.map(|reset| batch.column(reset).as_boolean().clone());
        let scores = vec![0.0; rows * width];
        let is_scored = vec![false; rows];
        Ok(LearnerBatch {
            inputs,
            values,
            is_whole,
            labels,
            times,
            resets,
            width,
            scores,
            is_scored,
            graph_outputs: None,
        })
    }

    /// The number of rows whose inputs the learner cannot use.
    pub fn unusable(&self) -> u64 {
        self.is_whole.iter().filter(|is_whole| !**is_whole).count() as u64
    }

    /// Whether the row starts a new warm-up.
    pub fn resets(&self, at: usize) -> bool {
        self.resets.as_ref().is_some_and(|resets| resets.is_valid(at) && resets.value(at))
    }

    pub fn time_ms(&self, at: usize) -> i64 {
        self.times.get(at).copied().flatten().unwrap_or(i64::MIN)
    }

    /// Returns a row's inputs and label, and the output slots for its prediction. None if the row is not usable.
    #[inline]
    pub fn get(&mut self, at: usize) -> Option<(&[f64], TrainingLabel, &mut [f64], &mut bool)> {
        let row = &self.values[at * self.inputs..][..self.inputs];
        let scores = &mut self.scores[at * self.width..][..self.width];
        self.is_whole[at].then_some((row, self.labels[at], scores, &mut self.is_scored[at]))
    }

    /// Predicts all rows with a learned graph. The scores are the last output, or the second of a detector.
    pub fn predict_with(&mut self, graph: &ModelRunner, learner: &LearnerConfig) -> Result<()> {
        let values = TensorValues::Float32(self.values.iter().map(|value| *value as f32).collect());
        let outputs = graph.run(Tensor::new(vec![self.is_whole.len(), self.inputs], values))?;
        if let Some(scores) =
            outputs.last().filter(|_| learner.algorithm.needs_label()).and_then(|scores| scores.values.float64())
        {
            self.scores = scores.into_owned();
        }

        if let Some(scores) =
            outputs.get(1).filter(|_| learner.anomalies.is_some()).and_then(|scores| scores.values.float64())
        {
            self.scores.iter_mut().step_by(self.width).zip(scores.iter()).for_each(|(stored, score)| *stored = *score);
        }

        self.is_scored.clone_from(&self.is_whole);
        self.graph_outputs = Some(outputs);
        Ok(())
    }

    /// Converts the predictions to the model's declared output columns, in the same way as for its published ONNX file.
    pub fn outputs(self, plan: &plan::Learn) -> Result<Vec<ArrayRef>> {
        let rows = self.is_scored.len();
        let learner = &plan.learner;
        let fields = &plan.model.outputs.fields;
        let valid = Some(NullBuffer::from(self.is_scored)).filter(|valid| valid.null_count() > 0);
        let mut tensors = Vec::new();

        match (self.graph_outputs, learner.anomalies) {
            // A graph that was fitted before the job's SQL asked for the distance has none.
            (Some(outputs), _) if outputs.len() >= learner.graph_outputs().len() => tensors = outputs,
            _ if learner.has_window() => {
                return Ok(fields
                    .iter()
                    .map(|field| arrow_array::new_null_array(&field.ty.to_arrow(), rows))
                    .collect());
            }
            (_, Some(anomalies)) => {
                let column = |field| baseline_column(plan, field, &self.scores, anomalies.threshold, valid.clone());
                return Ok(fields.iter().map(column).collect());
            }
            _ => {
                let scores = self.scores.chunks_exact(self.width);
                if !learner.classes.is_empty() {
                    tensors.push(Tensor::new(
                        vec![rows],
                        labels(learner).pick(&Vec::from_iter(scores.clone().map(winner))),
                    ));
                }

                tensors.push(match learner.algorithm {
                    LearningAlgorithm::KMeans => Tensor::new(
                        vec![rows],
                        TensorValues::Float64(scores.map(|it| it[winner(it)].abs().sqrt()).collect()),
                    ),
                    _ => Tensor::new(vec![rows, self.width], TensorValues::Float64(self.scores)),
                });
            }
        }
        bound_columns(&plan.model, learner.graph_outputs(), &tensors, valid)
    }
}

/// An output column of a baseline. `scores` has the score and the position of the cause of each row.
fn baseline_column(
    plan: &plan::Learn,
    field: &Field,
    scores: &[f64],
    threshold: f64,
    valid: Option<NullBuffer>,
) -> ArrayRef {
    let rows = scores.as_chunks::<2>().0.iter();
    match field.ty {
        DataType::Boolean => Arc::new(BooleanArray::new(rows.map(|[score, _]| *score > threshold).collect(), valid)),
        DataType::Float32 => Arc::new(Float32Array::new(rows.map(|[score, _]| *score as f32).collect(), valid)),
        DataType::Float64 => Arc::new(Float64Array::new(rows.map(|[score, _]| *score).collect(), valid)),
        _ => {
            let names = column_names(plan);
            let is_valid = |row| valid.as_ref().is_none_or(|valid| valid.is_valid(row));
            Arc::new(StringArray::from_iter(
                rows.enumerate().map(|(row, [_, cause])| is_valid(row).then(|| &names[*cause as usize])),
            ))
        }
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

    let classes = learner.numbered_classes().unwrap_or_default();
    let nulls = column.nulls();
    let label = |(at, value): (usize, f64)| match learner.classes.is_empty() {
        _ if nulls.is_some_and(|nulls| nulls.is_null(at)) => TrainingLabel::Missing,
        true if is_finite(value) => TrainingLabel::Known(value),
        _ => known(classes.iter().position(|class| *class as f64 == value)),
    };
    Ok(numbers(column)?.into_iter().enumerate().map(label).collect())
}
