//! Binds a model's declared output columns to the outputs of its ONNX graph, and converts tensors to columns.

use super::graph::ModelGraph;
use super::graph_input::shown;
use super::tensor::{Tensor, TensorElementType, TensorValues};
use crate::error::{Error, Result};
use arrow_array::builder::{ListBuilder, PrimitiveBuilder};
use arrow_array::{ArrayRef, ArrowPrimitiveType, BooleanArray, PrimitiveArray, StringArray, types::*};
use arrow_buffer::NullBuffer;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::{DataType, Schema};
use std::sync::Arc;

/// Where one SQL output column of a model comes from: a whole output tensor of the ONNX graph, or one column of such a tensor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ModelOutputBinding {
    pub output: usize,
    pub column: Option<usize>,
}

/// Binds the declared outputs: by `'onnx.outputs'`, else by name, else a classifier's by [`ModelSpec::by_type`], else by
/// position (a matrix fills as many scalar columns as it has). `found` are the graph's outputs from a run with one row.
/// A BOOLEAN is a label or a probability above 0.5.
pub fn bind(
    outputs: &Schema,
    graph: &ModelGraph,
    found: &[Tensor],
    option: Option<&str>,
) -> std::result::Result<Vec<ModelOutputBinding>, String> {
    let names = &graph.outputs[..];
    let width = |output: usize| found[output].width();
    let listed = || {
        let all = names.iter().zip(found).map(|(name, Tensor { shape, values })| {
            let dims: Vec<_> = shape.iter().enumerate().map(|(i, dim)| (i > 0).then_some(*dim)).collect();
            format!("`{name}` {}", shown(values.kind(), Some(&dims)))
        });
        all.collect::<Vec<_>>().join(", ")
    };

    let by_name = |name: &str| ModelOutputBinding::named(name, names);
    let bounds: Vec<ModelOutputBinding> = if let Some(option) = option {
        let wanted: Vec<&str> = option.split(',').map(str::trim).collect();
        if wanted.len() != outputs.len() {
            return Err(format!("'onnx.outputs' names {} outputs for {} declared ones", wanted.len(), outputs.len()));
        }
        let bound = wanted.iter().map(|name| {
            by_name(name).ok_or_else(|| format!("'onnx.outputs' names `{name}`, but the graph has {}", listed()))
        });
        bound.collect::<std::result::Result<_, _>>()?
    } else if let Some(bounds) = outputs.fields.iter().map(|field| by_name(&field.name)).collect() {
        bounds
    } else if let Some(wanted) = of_classifier(outputs, graph, found) {
        wanted.iter().filter_map(|name| by_name(name)).collect()
    } else {
        let mut output = 0;
        let mut column = 0;
        let mut bounds = Vec::new();
        for field in &outputs.fields {
            if output >= found.len() {
                return Err(format!("OUTPUT declares {} columns, but the graph has {}", outputs.len(), listed()));
            }
            let whole = matches!(field.ty, DataType::Array(_)) || (column == 0 && width(output) == 1);
            bounds.push(ModelOutputBinding { output, column: (!whole).then_some(column) });
            column = if whole { width(output) } else { column + 1 };
            if column == width(output) {
                (output, column) = (output + 1, 0);
            }
        }

        // Refuse to guess: the first of several scores is often not the one that the column means.
        if let (1, Some(field)) = (column, outputs.fields.last()) {
            let name = &names[output];
            let last = width(output) - 1;
            return Err(format!(
                "OUTPUT column `{}` could be any of `{name}[0]` to `{name}[{last}]`; declare a column for each, or \
                 choose one with 'onnx.outputs'; the graph has {}",
                field.name,
                listed()
            ));
        }

        for (field, bound) in outputs.fields.iter().zip(&bounds) {
            if by_name(&field.name).is_some_and(|named| named.output != bound.output) {
                return Err(format!(
                    "OUTPUT column `{}` has the name of one output of the graph and the position of another; name the \
                     outputs in 'onnx.outputs'; the graph has {}",
                    field.name,
                    listed()
                ));
            }
        }
        bounds
    };

    for (field, bound) in outputs.fields.iter().zip(&bounds) {
        let ty = found[bound.output].kind();
        if found[bound.output].shape.first() != Some(&1) {
            return Err(format!("output `{}` does not have one row for each row of the input", names[bound.output]));
        }

        let item = if let DataType::Array(item) = &field.ty { item } else { &field.ty };
        let accepted: &[DataType] = if ty.is_float() {
            &[DataType::Float32, DataType::Float64]
        } else if ty == TensorElementType::Boolean {
            &[DataType::Boolean]
        } else if ty == TensorElementType::Text {
            &[DataType::String]
        } else {
            &[DataType::Int64, DataType::Int32]
        };

        let array = matches!(field.ty, DataType::Array(_));
        let columns = width(bound.output);
        let fits = if array {
            bound.column.is_none() && ty.is_number()
        } else {
            bound.column.map_or(columns == 1, |column| column < columns)
        };
        let is_flag = field.ty == DataType::Boolean && ty.is_number();

        if !fits || !(accepted.contains(item) || is_flag) {
            let names: Vec<String> = accepted.iter().map(DataType::to_string).collect();
            let names = names.join(" or ");
            let wanted =
                if columns == 1 { names } else { format!("ARRAY<{}>, or {columns} columns of {names},", accepted[0]) };
            return Err(format!(
                "OUTPUT column `{}` is declared {}; {wanted} would be accepted, the graph has {}",
                field.name,
                field.ty,
                listed()
            ));
        }
    }
    Ok(bounds)
}

/// Binds the output columns of a model graph that outputs a label and probabilities, only probabilities, or one score. None
/// for any other graph.
fn of_classifier(outputs: &Schema, graph: &ModelGraph, found: &[Tensor]) -> Option<Vec<String>> {
    let is_label = |tensor: &Tensor| !tensor.kind().is_float() && tensor.width() == 1;
    let has_label = outputs.fields.iter().any(|field| !matches!(field.ty, DataType::Float32 | DataType::Float64));
    let (label, scores) = match found {
        [label, scores] if is_label(label) && scores.kind().is_float() => (0, 1),
        [scores, label] if is_label(label) && scores.kind().is_float() => (1, 0),
        [score] if score.kind().is_float() && (score.width() == 1 || graph.ends_in_softmax && !has_label) => (0, 0),
        _ => return None,
    };
    ModelSpec::by_type(outputs, &graph.outputs[label], &graph.outputs[scores], found[scores].width())
}

/// Builds a model's declared output columns from tensors, whose `names` the bindings refer to.
pub fn build_output_columns(
    model: &ModelSpec,
    names: &[&str],
    tensors: &[Tensor],
    valid: Option<NullBuffer>,
) -> Result<Vec<ArrayRef>> {
    let column = |(field, binding): (&ef_proto::schema::Field, &String)| {
        let wrong =
            || Error::invalid(format!("model output `{}` cannot be mapped to the ONNX output `{binding}`", field.name));
        let bound = ModelOutputBinding::named(binding, names).ok_or_else(wrong)?;
        let mut column = OutputColumnBuilder::new(&field.ty)?;
        let tensor = &tensors[bound.output];
        let width = column.extend(tensor, bound, tensor.shape[0]).ok_or_else(wrong)?;
        Ok(column.finish(matches!(field.ty, DataType::Array(_)), width, valid.clone()))
    };
    model.outputs.fields.iter().zip(&model.bindings).map(column).collect()
}

impl ModelOutputBinding {
    /// Parses the format of [`ModelOutputBinding::shown`]. Names match case-insensitively, but an exact match is preferred.
    fn named(name: &str, names: &[impl AsRef<str>]) -> Option<ModelOutputBinding> {
        let (name, column) = match name.strip_suffix(']').and_then(|name| name.rsplit_once('[')) {
            Some((name, column)) => (name, Some(column.parse().ok()?)),
            None => (name, None),
        };
        let names = || names.iter().map(AsRef::as_ref);
        let output = names().position(|n| n == name).or_else(|| names().position(|n| n.eq_ignore_ascii_case(name)))?;
        Some(ModelOutputBinding { output, column })
    }

    /// Formats the binding as it is stored in the plan: `probabilities` or `probabilities[1]`.
    pub fn shown(self, names: &[String]) -> String {
        match self.column {
            None => names[self.output].clone(),
            Some(column) => format!("{}[{column}]", names[self.output]),
        }
    }
}

/// Collects the values of one SQL output column of a model, while inference runs on several batches of rows.
pub struct OutputColumnBuilder {
    values: TensorValues,
    /// The column is a BOOLEAN, whose values are collected as numbers.
    is_flag: bool,
}

impl OutputColumnBuilder {
    pub fn new(ty: &DataType) -> Result<OutputColumnBuilder> {
        let item = if let DataType::Array(item) = ty { item } else { ty };
        let values = match item {
            DataType::Float32 => TensorValues::Float32(vec![]),
            DataType::Float64 | DataType::Boolean => TensorValues::Float64(vec![]),
            DataType::Int32 => TensorValues::Int32(vec![]),
            DataType::Int64 => TensorValues::Int64(vec![]),
            DataType::String => TensorValues::Text(vec![]),
            other => return Err(Error::invalid(format!("a model's output cannot be of type {other}"))),
        };
        Ok(OutputColumnBuilder { values, is_flag: *item == DataType::Boolean })
    }

    /// Appends the first `rows` rows of the tensor; returns the values per row. None: the tensor is of another type.
    pub fn extend(&mut self, tensor: &Tensor, bound: ModelOutputBinding, rows: usize) -> Option<usize> {
        fn take<T: Clone>(values: &[T], width: usize, bound: ModelOutputBinding, rows: usize, out: &mut Vec<T>) {
            match bound.column {
                Some(column) => out.extend(values.chunks_exact(width).take(rows).map(|row| row[column].clone())),
                None => out.extend_from_slice(&values[..rows * width]),
            }
        }

        let width = tensor.width();
        if bound.column.is_some_and(|column| column >= width) {
            return None;
        }

        match (&mut self.values, &tensor.values) {
            (TensorValues::Text(out), TensorValues::Text(values)) => take(values, width, bound, rows, out),
            (TensorValues::Float32(out), values) => take(&values.float32()?, width, bound, rows, out),
            (TensorValues::Float64(out), values) => take(&values.float64()?, width, bound, rows, out),
            (TensorValues::Int32(out), values) => take(&values.int32()?, width, bound, rows, out),
            (TensorValues::Int64(out), values) => take(&values.int64()?, width, bound, rows, out),
            _ => return None,
        }
        Some(if bound.column.is_some() { 1 } else { width })
    }

    /// Moves the collected rows, each of `width` values, to the `valid` rows of a batch. At least one row must be valid.
    pub fn spread(&mut self, valid: &NullBuffer, width: usize) {
        let mut positions = vec![0; valid.len() * width];
        for (collected, row) in valid.valid_indices().enumerate() {
            positions[row * width..][..width].iter_mut().zip(collected * width..).for_each(|(to, from)| *to = from);
        }
        self.values = self.values.pick(&positions);
    }

    /// Builds the column with `width` values per row (1 unless it is an ARRAY). Rows that are not `valid` are NULL.
    pub fn finish(self, array: bool, width: usize, valid: Option<NullBuffer>) -> ArrayRef {
        fn list<T: ArrowPrimitiveType>(values: Vec<T::Native>, width: usize, valid: Option<NullBuffer>) -> ArrayRef {
            let mut builder = ListBuilder::new(PrimitiveBuilder::<T>::with_capacity(values.len()));
            for (row, items) in values.chunks_exact(width.max(1)).enumerate() {
                let valid = valid.as_ref().is_none_or(|valid| valid.is_valid(row));
                if valid {
                    builder.values().append_slice(items);
                }
                builder.append(valid);
            }
            Arc::new(builder.finish())
        }

        fn of<T: ArrowPrimitiveType>(
            values: Vec<T::Native>,
            array: bool,
            width: usize,
            valid: Option<NullBuffer>,
        ) -> ArrayRef {
            if array {
                list::<T>(values, width, valid)
            } else {
                Arc::new(PrimitiveArray::<T>::new(values.into(), valid))
            }
        }

        match self.values {
            // A score of NaN is neither true nor false.
            TensorValues::Float64(values) if self.is_flag => {
                let is_number: NullBuffer = values.iter().map(|value| !value.is_nan()).collect();
                let valid = NullBuffer::union(valid.as_ref(), Some(&is_number).filter(|it| it.null_count() > 0));
                Arc::new(BooleanArray::new(values.iter().map(|value| *value > 0.5).collect(), valid))
            }
            TensorValues::Float32(values) => of::<Float32Type>(values, array, width, valid),
            TensorValues::Float64(values) => of::<Float64Type>(values, array, width, valid),
            TensorValues::Int32(values) => of::<Int32Type>(values, array, width, valid),
            TensorValues::Int64(values) => of::<Int64Type>(values, array, width, valid),
            TensorValues::Boolean(values) => Arc::new(BooleanArray::new(values.into(), valid)),
            TensorValues::Text(values) => {
                let is_valid = |row: usize| valid.as_ref().is_none_or(|valid| valid.is_valid(row));
                let texts = values.iter().enumerate().map(|(row, text)| is_valid(row).then_some(text.as_str()));
                Arc::new(StringArray::from_iter(texts))
            }
        }
    }
}
