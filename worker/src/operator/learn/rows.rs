//! Converts a batch to a learner's row-wise input, and the learner's predictions back to columns.
//!
//! An encoded row is a flat list of numbers: one for a numeric input, one for each element of an array, and one for
//! each category of a string (one-hot). Scores are the model's raw outputs for a row. A graph is a trained model in
//! ONNX form. A baseline is an anomaly detector that learns row by row.

use crate::error::Result;
use crate::learn::{class_labels, count_scores_per_row, index_of_highest_score};
use crate::model::{ModelRunner, Tensor, TensorValues, build_output_columns, numbers};
use crate::operator::window_assign::read_timestamps_as_ms;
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

/// Stands for an unknown category, or an array of the wrong length. No learner uses a row that contains it.
const UNUSABLE_VALUE: f64 = f64::INFINITY;

/// The graph of an anomaly detector outputs whether a row is unusual, and then its score.
const ANOMALY_SCORE_OUTPUT: usize = 1;

/// The label of a row that a model learns from.
#[derive(Clone, Copy)]
pub enum TrainingLabel {
    /// The class index, or the regression target.
    Known(f64),
    Missing,
    /// The label cannot be learned from: it is an unknown class, or a number that is not finite.
    Unusable,
}

impl TrainingLabel {
    #[inline]
    fn from_class_index(index: Option<usize>) -> TrainingLabel {
        index.map_or(TrainingLabel::Unusable, |index| TrainingLabel::Known(index as f64))
    }
}

/// A batch converted to rows of numbers for training a model, with space for the model's predictions.
pub struct LearnerBatch {
    inputs_per_row: usize,
    /// The encoded inputs in row-major order.
    values: Vec<f64>,
    /// Whether the learner can use the row: each input fits the `f32` of a published model, or is a missing value that
    /// the learner accepts. Its categories are known, and its arrays have the declared length.
    is_usable: Vec<bool>,
    labels: Vec<TrainingLabel>,
    times: Vec<Option<i64>>,
    resets: Option<BooleanArray>,
    scores_per_row: usize,
    /// The predictions, in row-major order.
    scores: Vec<f64>,
    is_scored: Vec<bool>,
    /// The outputs of the graph that has predicted the rows, if any.
    graph_outputs: Option<Vec<Tensor>>,
}

/// One usable row of a [`LearnerBatch`], with the space for its prediction.
pub struct LearnerRow<'a> {
    pub inputs: &'a [f64],
    pub label: TrainingLabel,
    pub scores: &'a mut [f64],
    pub is_scored: &'a mut bool,
}

/// A declared input of a model, and its position in an encoded row.
struct EncodedInput<'a> {
    name: &'a str,
    encoding: &'a InputEncoding,
    /// The position of the input's first number.
    offset: usize,
}

fn is_finite_as_f32(value: f64) -> bool {
    (value as f32).is_finite()
}

/// Lists the model's inputs. One without a declared encoding is a single number.
fn list_encoded_inputs(plan: &plan::Learn) -> impl Iterator<Item = EncodedInput<'_>> {
    const NUMBER: &InputEncoding = &InputEncoding { categories: Vec::new(), length: 0 };
    let encodings = plan.learner.encodings.iter().chain(std::iter::repeat(NUMBER));

    let mut next_offset = 0;
    plan.model.inputs.fields.iter().zip(encodings).map(move |(field, encoding)| {
        let offset = next_offset;
        next_offset += encoding.columns();
        EncodedInput { name: &field.name, encoding, offset }
    })
}

/// The inputs that are single numbers, with their positions in an encoded row. A model version records the distribution
/// of only these inputs.
pub fn list_scalar_inputs(plan: &plan::Learn) -> impl Iterator<Item = (&str, usize)> {
    list_encoded_inputs(plan).filter(|input| input.encoding.is_number()).map(|input| (input.name, input.offset))
}

/// The name of each number in an encoded row: that of its input, and for an array with the index.
pub fn column_names(plan: &plan::Learn) -> Vec<String> {
    let mut names = Vec::new();
    for EncodedInput { name, encoding, .. } in list_encoded_inputs(plan) {
        let is_array = encoding.length > 0;
        for index in 1..=encoding.columns() {
            names.push(if is_array { format!("{name}[{index}]") } else { name.into() });
        }
    }
    names
}

/// Splits a batch so that the encoded rows of each part take little memory.
pub fn split_batch<'a>(plan: &plan::Learn, batch: &'a RecordBatch) -> impl Iterator<Item = RecordBatch> + use<'a> {
    let values_per_row = (plan.columns() * plan.learner.classes.len().max(1)).max(1);
    let part_rows = (PART_VALUES_MAX / values_per_row).max(1);
    (0..batch.num_rows())
        .step_by(part_rows)
        .map(move |offset| batch.slice(offset, part_rows.min(batch.num_rows() - offset)))
}

/// The numbers of a column, with NaN for NULL.
fn numbers_or_nan(column: &ArrayRef) -> Result<Vec<f64>> {
    let mut values = numbers(column)?;
    if let Some(nulls) = column.nulls() {
        for (value, is_valid) in values.iter_mut().zip(nulls) {
            if !is_valid {
                *value = f64::NAN;
            }
        }
    }
    Ok(values)
}

/// Writes the numbers of one input into each of `rows`. These slices begin at the input's position in a row.
fn encode_input_column<'a>(
    column: &ArrayRef,
    encoding: &InputEncoding,
    rows: impl Iterator<Item = &'a mut [f64]>,
) -> Result<()> {
    if let Some(strings) = column.as_string_opt::<i32>() {
        let positions: HashMap<&str, usize> = encoding.categories.iter().map(String::as_str).zip(0..).collect();
        for (row, string) in rows.zip(strings) {
            match string.and_then(|string| positions.get(string)) {
                Some(position) => row[*position] = 1.0,
                None => row[0] = UNUSABLE_VALUE,
            }
        }
    } else if let Some(lists) = column.as_list_opt::<i32>() {
        for (row, list) in rows.zip(lists.iter()) {
            match list.filter(|list| list.len() == encoding.columns()) {
                Some(list) => row[..list.len()].copy_from_slice(&numbers_or_nan(&list)?),
                None => row[0] = UNUSABLE_VALUE,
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
        let row_count = batch.num_rows();
        let inputs_per_row = plan.columns();
        let scores_per_row = count_scores_per_row(&plan.learner, inputs_per_row);

        let mut values = vec![0.0; row_count * inputs_per_row];
        for (column, EncodedInput { encoding, offset, .. }) in plan.args.iter().zip(list_encoded_inputs(plan)) {
            let rows = values.chunks_exact_mut(inputs_per_row).map(|row| &mut row[offset..]);
            encode_input_column(batch.column(*column), encoding, rows)?;
        }

        // Counting is vectorized, and most batches have only finite values.
        let finite_values = values.iter().filter(|value| value.abs() <= f64::from(f32::MAX)).count();
        let is_usable = if finite_values == values.len() {
            vec![true; row_count]
        } else {
            let is_usable_value =
                |value: &f64| is_finite_as_f32(*value) || (plan.model.null_is_missing && value.is_nan());
            values.chunks_exact(inputs_per_row).map(|row| row.iter().all(is_usable_value)).collect()
        };

        let labels = match plan.label {
            Some(column) => read_labels(&plan.learner, batch.column(column))?,
            // An unsupervised model learns every row, and ignores the label's value.
            None => vec![TrainingLabel::Known(0.0); row_count],
        };
        let mut times = Vec::new();
        if let Some(column) = plan.time {
            read_timestamps_as_ms(batch.column(column), &mut times)?;
        }

        Ok(LearnerBatch {
            inputs_per_row,
            values,
            is_usable,
            labels,
            times,
            resets: plan.reset.map(|column| batch.column(column).as_boolean().clone()),
            scores_per_row,
            scores: vec![0.0; row_count * scores_per_row],
            is_scored: vec![false; row_count],
            graph_outputs: None,
        })
    }

    /// The number of rows whose inputs the learner cannot use.
    pub fn count_unusable_rows(&self) -> u64 {
        self.is_usable.iter().filter(|is_usable| !**is_usable).count() as u64
    }

    /// Whether the row starts a new warm-up.
    pub fn is_reset_row(&self, row: usize) -> bool {
        self.resets.as_ref().is_some_and(|resets| resets.is_valid(row) && resets.value(row))
    }

    pub fn time_ms(&self, row: usize) -> i64 {
        self.times.get(row).copied().flatten().unwrap_or(i64::MIN)
    }

    /// Returns None if the row is not usable.
    #[inline]
    pub fn get_usable_row(&mut self, row: usize) -> Option<LearnerRow<'_>> {
        let inputs = &self.values[row * self.inputs_per_row..][..self.inputs_per_row];
        let scores = &mut self.scores[row * self.scores_per_row..][..self.scores_per_row];
        if !self.is_usable[row] {
            return None;
        }
        Some(LearnerRow { inputs, label: self.labels[row], scores, is_scored: &mut self.is_scored[row] })
    }

    /// Predicts all rows with a learned graph.
    pub fn predict_with(&mut self, graph: &ModelRunner, learner: &LearnerConfig) -> Result<()> {
        let values = TensorValues::Float32(self.values.iter().map(|value| *value as f32).collect());
        let outputs = graph.run(Tensor::new(vec![self.is_usable.len(), self.inputs_per_row], values))?;

        // A regression outputs only its value. A classifier outputs the label, and then the classes' probabilities.
        if learner.algorithm.needs_label()
            && let Some(scores) = outputs.last().and_then(|output| output.values.float64())
        {
            self.scores = scores.into_owned();
        }
        if learner.anomalies.is_some()
            && let Some(scores) = outputs.get(ANOMALY_SCORE_OUTPUT).and_then(|output| output.values.float64())
        {
            let first_score_of_each_row = self.scores.iter_mut().step_by(self.scores_per_row);
            for (stored, score) in first_score_of_each_row.zip(scores.iter()) {
                *stored = *score;
            }
        }

        self.is_scored.clone_from(&self.is_usable);
        self.graph_outputs = Some(outputs);
        Ok(())
    }

    /// Converts the predictions to the model's declared output columns, in the same way as for its published ONNX file.
    pub fn into_output_columns(self, plan: &plan::Learn) -> Result<Vec<ArrayRef>> {
        let row_count = self.is_scored.len();
        let learner = &plan.learner;
        let fields = &plan.model.outputs.fields;
        let validity = Some(NullBuffer::from(self.is_scored)).filter(|validity| validity.null_count() > 0);

        // A k-means graph has too few outputs if `distance` was added to the job's SQL after the graph was fitted.
        if let Some(outputs) = self.graph_outputs
            && outputs.len() >= learner.graph_outputs().len()
        {
            return build_output_columns(&plan.model, learner.graph_outputs(), &outputs, validity);
        }

        // No suitable graph has been fitted to the training window yet, so there are no predictions.
        if learner.has_window() {
            return Ok(fields
                .iter()
                .map(|field| arrow_array::new_null_array(&field.ty.to_arrow(), row_count))
                .collect());
        }
        if let Some(anomalies) = learner.anomalies {
            return Ok(fields
                .iter()
                .map(|field| {
                    build_baseline_output_column(plan, field, &self.scores, anomalies.threshold, validity.clone())
                })
                .collect());
        }

        let mut tensors = Vec::new();
        let row_scores = self.scores.chunks_exact(self.scores_per_row);
        if !learner.classes.is_empty() {
            let winners = Vec::from_iter(row_scores.clone().map(index_of_highest_score));
            tensors.push(Tensor::new(vec![row_count], class_labels(learner).pick(&winners)));
        }

        if learner.algorithm == LearningAlgorithm::KMeans {
            // The scores of k-means are negative squared distances, so the highest belongs to the nearest cluster.
            let distances = row_scores.map(|scores| scores[index_of_highest_score(scores)].abs().sqrt()).collect();
            tensors.push(Tensor::new(vec![row_count], TensorValues::Float64(distances)));
        } else {
            tensors.push(Tensor::new(vec![row_count, self.scores_per_row], TensorValues::Float64(self.scores)));
        }
        build_output_columns(&plan.model, learner.graph_outputs(), &tensors, validity)
    }
}

/// Builds one output of a baseline. Its type selects the alarm, the score, or the name of the most unusual input.
/// `scores` has two values for each row: the score, and the position of that input.
fn build_baseline_output_column(
    plan: &plan::Learn,
    field: &Field,
    scores: &[f64],
    threshold: f64,
    validity: Option<NullBuffer>,
) -> ArrayRef {
    let (pairs, _) = scores.as_chunks::<2>();
    let rows = pairs.iter();

    match field.ty {
        DataType::Boolean => Arc::new(BooleanArray::new(rows.map(|[score, _]| *score > threshold).collect(), validity)),
        DataType::Float32 => Arc::new(Float32Array::new(rows.map(|[score, _]| *score as f32).collect(), validity)),
        DataType::Float64 => Arc::new(Float64Array::new(rows.map(|[score, _]| *score).collect(), validity)),
        _ => {
            let names = column_names(plan);
            let causes = rows.enumerate().map(|(row, [_, cause])| {
                let is_valid = validity.as_ref().is_none_or(|validity| validity.is_valid(row));
                is_valid.then(|| &names[*cause as usize])
            });
            Arc::new(StringArray::from_iter(causes))
        }
    }
}

fn read_labels(learner: &LearnerConfig, column: &ArrayRef) -> Result<Vec<TrainingLabel>> {
    if let Some(strings) = column.as_string_opt::<i32>() {
        let labels = strings.iter().map(|string| match string {
            Some(string) => TrainingLabel::from_class_index(learner.classes.iter().position(|class| class == string)),
            None => TrainingLabel::Missing,
        });
        return Ok(labels.collect());
    }

    let classes = learner.numbered_classes().unwrap_or_default();
    let nulls = column.nulls();
    let labels = numbers(column)?.into_iter().enumerate().map(|(row, value)| {
        if nulls.is_some_and(|nulls| nulls.is_null(row)) {
            TrainingLabel::Missing
        } else if learner.classes.is_empty() && is_finite_as_f32(value) {
            TrainingLabel::Known(value)
        } else {
            TrainingLabel::from_class_index(classes.iter().position(|class| *class as f64 == value))
        }
    });
    Ok(labels.collect())
}
