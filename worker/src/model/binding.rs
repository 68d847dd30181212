//! Converts columns to tensors and back: binds the declared input and output columns to the ONNX graph's inputs and outputs.

use super::graph::{ModelGraph, ModelGraphInput, shown};
use super::tensor::{Tensor, TensorElementType, TensorValues};
use crate::error::{Error, Result};
use arrow_array::builder::{ListBuilder, PrimitiveBuilder};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType, BooleanArray, PrimitiveArray, StringArray};
use arrow_buffer::NullBuffer;
use arrow_schema::DataType as Arrow;
use ef_proto::plan::ModelSpec;
use ef_proto::schema::{DataType, Schema};
use std::sync::Arc;

/// How a model's SQL input columns map to the input tensors of its ONNX graph.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ModelInputLayout {
    /// n numeric columns form the single input `[N, n]`.
    Matrix,
    /// One ARRAY column forms the single input `[N, …]`.
    Array,
    /// Each column is a separate input, `[N]` or `[N, 1]`.
    Each,
}

/// Determines the input mapping, and the shapes of the graph's inputs without the row axis.
pub fn feed(graph: &ModelGraph, inputs: &Schema) -> std::result::Result<(ModelInputLayout, Vec<Vec<usize>>), String> {
    let ports = &graph.inputs;
    let accepted = || {
        let ports: Vec<String> = ports.iter().map(ModelGraphInput::shown).collect();
        let columns: Vec<String> = inputs.fields.iter().map(|f| format!("{} {}", f.name, f.ty)).collect();
        let hint = match &graph.inputs[..] {
            [port] => match port.shape.as_deref() {
                Some([_, Some(n)]) => format!("{n} numeric columns or one ARRAY<FLOAT> of {n} values"),
                Some([_, rest @ ..]) if rest.len() > 1 => {
                    let n: Option<usize> = rest.iter().copied().product();
                    format!("one ARRAY<FLOAT>{}", n.map_or(String::new(), |n| format!(" of {n} values")))
                }
                _ => "numeric columns".into(),
            },
            ports => format!("{} columns, one for each input", ports.len()),
        };
        format!(
            "INPUT ({}) does not fit the graph's inputs {}; {hint} would be accepted",
            columns.join(", "),
            ports.join(", ")
        )
    };
    let number = |ty: &DataType| ty.is_numeric() && !matches!(ty, DataType::Decimal { .. });
    if let ([port], [field]) = (&ports[..], &inputs.fields[..])
        && let DataType::Array(item) = &field.ty
    {
        let rest: Option<Vec<usize>> = port.shape.as_ref().and_then(|s| s.get(1..)?.iter().copied().collect());
        return match rest {
            Some(rest) if !rest.is_empty() && number(item) && port.kind.is_number() => {
                Ok((ModelInputLayout::Array, vec![rest]))
            }
            _ => Err(accepted()),
        };
    }
    let scalars = inputs.fields.iter().all(|f| number(&f.ty) || f.ty == DataType::String || f.ty == DataType::Boolean);
    if let [port] = &ports[..]
        && inputs.fields.iter().all(|f| number(&f.ty))
        && port.kind.is_number()
    {
        let n = inputs.len();
        match port.shape.as_deref() {
            None | Some([_, None]) => return Ok((ModelInputLayout::Matrix, vec![vec![n]])),
            Some([_, Some(columns)]) if *columns == n => return Ok((ModelInputLayout::Matrix, vec![vec![n]])),
            _ => {}
        }
    }
    if scalars && ports.len() == inputs.len() {
        let shapes: Option<Vec<Vec<usize>>> = ports
            .iter()
            .zip(&inputs.fields)
            .map(|(port, field)| {
                let kinds = (number(&field.ty) || field.ty == DataType::Boolean) && port.kind.is_number()
                    || field.ty == DataType::String && port.kind == TensorElementType::Text;
                match port.shape.as_deref() {
                    Some([_]) if kinds => Some(vec![]),
                    Some([_, Some(1) | None]) if kinds => Some(vec![1]),
                    _ => None,
                }
            })
            .collect();
        if let Some(shapes) = shapes {
            return Ok((ModelInputLayout::Each, shapes));
        }
    }
    Err(accepted())
}

/// Returns the validity mask of the rows that have no NULL input.
pub fn complete(args: &[ArrayRef]) -> Option<NullBuffer> {
    args.iter().fold(None, |nulls, arg| {
        let nulls = NullBuffer::union(nulls.as_ref(), arg.logical_nulls().as_ref());
        match arg.as_list_opt::<i32>() {
            // An array that contains a NULL element counts as a NULL input.
            Some(list) if list.values().null_count() > 0 => {
                let whole = |i: usize| list.is_valid(i) && list.value(i).null_count() == 0;
                NullBuffer::union(nulls.as_ref(), Some(&(0..list.len()).map(whole).collect::<Vec<_>>().into()))
            }
            _ => nulls,
        }
    })
}

/// Converts a numeric column to `f64`. This is exact except for huge BIGINTs, which a float model cannot distinguish anyway.
pub fn numbers(column: &dyn Array) -> Result<Vec<f64>> {
    fn of<T: ArrowPrimitiveType>(column: &dyn Array, to: impl Fn(T::Native) -> f64) -> Vec<f64> {
        column.as_primitive::<T>().values().iter().map(|v| to(*v)).collect()
    }
    Ok(match column.data_type() {
        Arrow::Float32 => of::<Float32Type>(column, f64::from),
        Arrow::Float64 => of::<Float64Type>(column, |v| v),
        Arrow::Int8 => of::<Int8Type>(column, f64::from),
        Arrow::Int16 => of::<Int16Type>(column, f64::from),
        Arrow::Int32 => of::<Int32Type>(column, f64::from),
        Arrow::Int64 => of::<Int64Type>(column, |v| v as f64),
        Arrow::Boolean => column.as_boolean().values().iter().map(|v| if v { 1.0 } else { 0.0 }).collect(),
        other => return Err(Error::invalid(format!("a model's input cannot be of type {other}"))),
    })
}

/// Builds the input tensors from `rows` of the columns, padded with zeros to `size` rows.
pub fn tensors(
    feed: ModelInputLayout,
    ports: &[ModelGraphInput],
    shapes: &[Vec<usize>],
    args: &[ArrayRef],
    valid: Option<&NullBuffer>,
    rows: std::ops::Range<usize>,
    size: usize,
) -> Result<Vec<Tensor>> {
    let args: Vec<ArrayRef> = args.iter().map(|arg| arg.slice(rows.start, rows.len())).collect();
    let is_valid = |row: usize| valid.is_none_or(|valid| valid.is_valid(rows.start + row));
    match feed {
        ModelInputLayout::Matrix => {
            let width = args.len();
            let mut values = vec![0f64; size * width];
            for (column, arg) in args.iter().enumerate() {
                for (row, value) in numbers(arg)?.into_iter().enumerate() {
                    values[row * width + column] = if is_valid(row) { value } else { 0.0 };
                }
            }
            Ok(vec![Tensor::new(vec![size, width], TensorValues::of_numbers(ports[0].kind, values))])
        }
        ModelInputLayout::Array => {
            let width: usize = shapes[0].iter().product();
            let mut values = vec![0f64; size * width];
            let list = args[0].as_list::<i32>();
            let items = numbers(list.values())?;
            for (row, range) in list.value_offsets().windows(2).enumerate().filter(|(row, _)| is_valid(*row)) {
                let items = &items[range[0] as usize..range[1] as usize];
                if items.len() != width {
                    return Err(Error::invalid(format!(
                        "an array of {} values was passed to the model input {}, which takes {width} values",
                        items.len(),
                        ports[0].shown()
                    )));
                }
                values[row * width..][..width].copy_from_slice(items);
            }
            let shape = [size].into_iter().chain(shapes[0].iter().copied()).collect();
            Ok(vec![Tensor::new(shape, TensorValues::of_numbers(ports[0].kind, values))])
        }
        ModelInputLayout::Each => args
            .iter()
            .zip(ports)
            .zip(shapes)
            .map(|((arg, port), rest)| {
                let shape = [size].into_iter().chain(rest.iter().copied()).collect();
                if let Some(texts) = arg.as_string_opt::<i32>() {
                    let mut values: Vec<String> = texts.iter().map(|text| text.unwrap_or("").to_string()).collect();
                    values.resize(size, String::new());
                    return Ok(Tensor::new(shape, TensorValues::Text(values)));
                }
                let mut values = numbers(arg)?;
                values.resize(size, 0.0);
                Ok(Tensor::new(shape, TensorValues::of_numbers(port.kind, values)))
            })
            .collect(),
    }
}

/// Where one SQL output column of a model comes from: a whole output tensor of the ONNX graph, or one column of such a tensor.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ModelOutputBinding {
    pub output: usize,
    pub column: Option<usize>,
}

/// Binds the declared outputs: by `'onnx.outputs'`, else by name, else by position (a matrix fills as many scalar
/// columns as it has). `found` are the graph's outputs from a run with one row.
///
/// `by_type` is set when the columns are declared for all versions of a model, whichever tool exported them. A
/// classifier's outputs are then bound by [`ModelSpec::by_type`] in preference to position, and a BOOLEAN is a label or a
/// probability above 0.5.
pub fn bind(
    outputs: &Schema,
    names: &[String],
    found: &[(TensorElementType, Vec<usize>)],
    option: Option<&str>,
    by_type: bool,
) -> std::result::Result<Vec<ModelOutputBinding>, String> {
    let width = |output: usize| found[output].1.iter().skip(1).product::<usize>();
    let listed = || {
        let all = names.iter().zip(found).map(|(name, (ty, shape))| {
            let dims: Vec<_> = shape.iter().enumerate().map(|(i, dim)| (i > 0).then_some(*dim)).collect();
            format!("`{name}` {}", shown(*ty, Some(&dims)))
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
    } else if by_type && let Some(wanted) = of_classifier(outputs, names, found) {
        wanted.iter().filter_map(|name| by_name(name)).collect()
    } else {
        let (mut output, mut column) = (0, 0);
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
        bounds
    };
    for (field, bound) in outputs.fields.iter().zip(&bounds) {
        let (ty, shape) = &found[bound.output];
        if shape.first() != Some(&1) && !shape.is_empty() {
            return Err(format!("output `{}` does not have one row for each row of the input", names[bound.output]));
        }
        let item = if let DataType::Array(item) = &field.ty { item } else { &field.ty };
        let accepted: &[DataType] = if ty.is_float() {
            &[DataType::Float32, DataType::Float64]
        } else if *ty == TensorElementType::Boolean {
            &[DataType::Boolean]
        } else if *ty == TensorElementType::Text {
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
        let is_flag = by_type && field.ty == DataType::Boolean && ty.is_number();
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

/// Binds the output columns of a model graph that outputs a label and probabilities, or one probability. None for any
/// other graph.
fn of_classifier(outputs: &Schema, names: &[String], found: &[(TensorElementType, Vec<usize>)]) -> Option<Vec<String>> {
    let width = |shape: &[usize]| shape.iter().skip(1).product::<usize>();
    match found {
        [(label, of_label), (scores, shape)] if !label.is_float() && width(of_label) == 1 && scores.is_float() => {
            ModelSpec::by_type(outputs, &names[0], &names[1], width(shape))
        }
        [(score, shape)] if score.is_float() && width(shape) == 1 => {
            ModelSpec::by_type(outputs, &names[0], &names[0], 1)
        }
        _ => None,
    }
}

/// Builds a model's declared output columns from tensors, whose `names` the bindings refer to.
pub fn bound_columns(
    model: &ModelSpec,
    names: &[&str],
    tensors: &[Tensor],
    valid: Option<NullBuffer>,
) -> Result<Vec<ArrayRef>> {
    let column = |(field, binding): (&ef_proto::schema::Field, &String)| {
        let wrong = || Error::invalid(format!("model output `{}` cannot be mapped to `{binding}`", field.name));
        let bound = ModelOutputBinding::named(binding, names).ok_or_else(wrong)?;
        let (mut column, tensor) = (OutputColumnBuilder::new(&field.ty)?, &tensors[bound.output]);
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
pub struct OutputColumnBuilder(TensorValues);

impl OutputColumnBuilder {
    pub fn new(ty: &DataType) -> Result<OutputColumnBuilder> {
        let item = if let DataType::Array(item) = ty { item } else { ty };
        Ok(OutputColumnBuilder(match item {
            DataType::Float32 => TensorValues::Float32(vec![]),
            DataType::Float64 => TensorValues::Float64(vec![]),
            DataType::Int32 => TensorValues::Int32(vec![]),
            DataType::Int64 => TensorValues::Int64(vec![]),
            DataType::Boolean => TensorValues::Boolean(vec![]),
            DataType::String => TensorValues::Text(vec![]),
            other => return Err(Error::invalid(format!("a model's output cannot be of type {other}"))),
        }))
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
        match (&mut self.0, &tensor.values) {
            (TensorValues::Boolean(out), TensorValues::Boolean(values)) => take(values, width, bound, rows, out),
            (TensorValues::Boolean(out), values) => {
                take(&values.float64()?.iter().map(|value| *value > 0.5).collect::<Vec<_>>(), width, bound, rows, out);
            }
            (TensorValues::Text(out), TensorValues::Text(values)) => take(values, width, bound, rows, out),
            (TensorValues::Float32(out), values) => take(&values.float32()?, width, bound, rows, out),
            (TensorValues::Float64(out), values) => take(&values.float64()?, width, bound, rows, out),
            (TensorValues::Int32(out), values) => take(&values.int32()?, width, bound, rows, out),
            (TensorValues::Int64(out), values) => take(&values.int64()?, width, bound, rows, out),
            _ => return None,
        }
        Some(if bound.column.is_some() { 1 } else { width })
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
        match self.0 {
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
