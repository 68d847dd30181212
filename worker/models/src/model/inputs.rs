//! Binds a model's declared input columns to the inputs of its ONNX graph, and converts rows to tensors.

use super::arrays;
use super::graph_input::ModelGraphInput;
use super::tensor::{INPUT_VALUES_MAX, Tensor, TensorElementType, TensorValues, value_count_within};
use crate::error::{Error, Result};
use arrow_array::cast::AsArray;
use arrow_array::types::*;
use arrow_array::{Array, ArrayRef, ArrowPrimitiveType};
use arrow_buffer::NullBuffer;
use arrow_schema::DataType as Arrow;
use ef_proto::model_steps::{SHAPE, parse_shape};
use ef_proto::plan::ModelSpec;
use ef_proto::schema::{DataType, Field, Schema};
use std::ops::Range;

/// How a model's SQL input columns fill the input tensors of its ONNX graph.
#[derive(Default)]
pub struct ModelInputLayout {
    /// One entry per input of the graph, in the graph's order.
    inputs: Vec<BoundInput>,
    /// `'null-inputs' = 'missing'`.
    null_is_missing: bool,
}

struct BoundInput {
    port: ModelGraphInput,
    /// The declared columns that fill the tensor: one per value of a row, or a single ARRAY.
    columns: Range<usize>,
    /// The tensor's shape, without the row axis.
    shape: Vec<usize>,
}

/// The value of `'onnx.shape'`.
pub fn declared_shape(model: &ModelSpec) -> Option<Vec<usize>> {
    parse_shape(model.steps.get(SHAPE.name)?)
}

impl ModelInputLayout {
    /// Binds the columns to the graph's inputs: by name if there is one column per input, and otherwise in order.
    /// `array_shape` is the shape of an ARRAY column, if it is known.
    pub fn new(
        ports: &[ModelGraphInput],
        columns: &Schema,
        array_shape: Option<&[usize]>,
        null_is_missing: bool,
    ) -> std::result::Result<Self, String> {
        let fields = &columns.fields[..];
        let named = if ports.len() == fields.len() { by_name(ports, fields)? } else { None };
        let mut inputs = Vec::new();
        let mut next = 0;

        for (at, port) in ports.iter().enumerate() {
            // An input of unknown width takes the columns that the inputs after it leave.
            let open =
                named.as_ref().map_or(next..fields.len().saturating_sub(ports.len() - at - 1), |it| it[at]..it[at] + 1);
            let fitted = fields.get(open.clone()).and_then(|fields| fit(port, fields, array_shape));
            let (count, shape) = fitted.ok_or_else(|| misfit(ports, fields, array_shape))?;
            value_count_within(&shape, INPUT_VALUES_MAX).map_err(|error| format!("input {} {error}", port.shown()))?;
            inputs.push(BoundInput { port: port.clone(), columns: open.start..open.start + count, shape });
            next += count;
        }

        if next != fields.len() {
            return Err(misfit(ports, fields, array_shape));
        }
        Ok(ModelInputLayout { inputs, null_is_missing })
    }

    /// The shapes of the graph's inputs, without the row axis.
    pub fn shapes(&self) -> Vec<Vec<usize>> {
        self.inputs.iter().map(|input| input.shape.clone()).collect()
    }

    /// Returns the mask of the rows that can be scored: those without a NULL, except where NULL stands for a missing value.
    pub fn scorable(&self, args: &[ArrayRef]) -> Option<NullBuffer> {
        self.inputs.iter().fold(None, |valid, BoundInput { port, columns, .. }| {
            let args = &args[columns.clone()];
            let has_missing_value = port.kind.is_float() || port.kind == TensorElementType::Text;
            let own = match args[0].data_type() {
                _ if !(self.null_is_missing && has_missing_value) => complete(args),
                Arrow::List(_) => args[0].logical_nulls(),
                _ => None,
            };
            NullBuffer::union(valid.as_ref(), own.as_ref())
        })
    }

    /// Removes the rows whose array has another shape than the graph takes from `valid`. Returns the error of the first.
    pub fn remove_misfits(&self, args: &[ArrayRef], valid: &mut Option<NullBuffer>) -> Option<Error> {
        let mut error = None;
        let mut found = Vec::new();
        for BoundInput { port, columns, shape } in &self.inputs {
            let column = &args[columns.start];
            let width = shape.iter().product::<usize>();
            if column.as_list_opt::<i32>().is_none() {
                continue;
            }

            let fits = |row: usize| {
                if valid.as_ref().is_some_and(|valid| valid.is_null(row)) {
                    return false;
                }

                let is_regular = arrays::shape(column, row, &mut found);
                // [16, 3] and [3, 16] have the same size, so only a flat array is reshaped.
                let fits = is_regular && (found == *shape || found == [width]);
                if !fits && error.is_none() {
                    let found = arrays::shown(is_regular.then_some(&found));
                    let port = port.shown();
                    let takes = format!(
                        "takes {width} values{}",
                        if shape.len() > 1 { format!(" as {shape:?}") } else { String::new() }
                    );
                    error =
                        Some(Error::invalid(format!("{found} was passed to the model input {port}, which {takes}")));
                }
                fits
            };
            *valid = Some((0..column.len()).map(fits).collect());
        }
        error
    }

    /// Converts the columns to `f64` once, for all calls of [`ModelInputLayout::tensors`]. A NULL becomes NaN.
    pub fn convert(args: &[ArrayRef]) -> Result<Vec<Vec<f64>>> {
        let convert = |arg: &ArrayRef| {
            let column = arrays::items(arg);
            if column.data_type() == &Arrow::Utf8 {
                return Ok(Vec::new());
            }
            let mut values = numbers(column)?;
            if let Some(nulls) = column.nulls() {
                values.iter_mut().zip(nulls).filter(|(_, is_valid)| !is_valid).for_each(|(value, _)| *value = f64::NAN);
            }
            Ok(values)
        };
        args.iter().map(convert).collect()
    }

    /// Builds the graph's inputs from these `rows` of the columns, whose arrays fit.
    pub fn tensors(&self, args: &[ArrayRef], converted: &[Vec<f64>], rows: &[usize]) -> Vec<Tensor> {
        let tensor = |BoundInput { port, columns, shape }: &BoundInput| {
            let args = &args[columns.clone()];
            let converted = &converted[columns.clone()];
            let width = shape.iter().product::<usize>();
            let shape = [&[rows.len()], &shape[..]].concat();
            if port.kind == TensorElementType::Text {
                let string = |arg: &ArrayRef, row| {
                    if arg.is_valid(row) { arg.as_string::<i32>().value(row).into() } else { String::new() }
                };
                let strings = rows.iter().flat_map(|row| args.iter().map(move |arg| string(arg, *row)));
                return Tensor::new(shape, TensorValues::Text(strings.collect()));
            }

            // Nearly all graphs take 32-bit floats, which therefore get no intermediate copy.
            if port.kind == TensorElementType::Float32 {
                let values = row_major(&args[0], converted, rows, width, |value| value as f32);
                return Tensor::new(shape, TensorValues::Float32(values));
            }
            Tensor::of_numbers(shape, port.kind, row_major(&args[0], converted, rows, width, |value| value))
        };
        self.inputs.iter().map(tensor).collect()
    }
}

/// Arranges these `rows` of the `converted` columns as a matrix. If the `first` column is an ARRAY, it is the only one.
fn row_major<T: Copy + Default>(
    first: &ArrayRef,
    converted: &[Vec<f64>],
    rows: &[usize],
    width: usize,
    cast: impl Fn(f64) -> T,
) -> Vec<T> {
    let mut values = vec![T::default(); rows.len() * width];
    if first.as_list_opt::<i32>().is_some() {
        for (values, row) in values.chunks_exact_mut(width).zip(rows) {
            let items = &converted[0][arrays::start(first, *row)..][..width];
            values.iter_mut().zip(items).for_each(|(value, item)| *value = cast(*item));
        }
    } else {
        for (at, column) in converted.iter().enumerate() {
            values.chunks_exact_mut(width).zip(rows).for_each(|(values, row)| values[at] = cast(column[*row]));
        }
    }
    values
}

/// For each of the graph's inputs, the column with its name. None if the order of the columns contradicts no name.
fn by_name(ports: &[ModelGraphInput], fields: &[Field]) -> std::result::Result<Option<Vec<usize>>, String> {
    // skl2onnx replaces the spaces and punctuation in a column's name by underscores.
    let plain = |name: &str| name.to_lowercase().replace(|letter: char| !letter.is_alphanumeric(), "_");
    let names: Vec<String> = fields.iter().map(|field| plain(&field.name)).collect();
    let mut found: Vec<Option<usize>> =
        ports.iter().map(|port| fields.iter().position(|field| field.name == port.name)).collect();
    for (at, port) in ports.iter().enumerate() {
        let name = plain(&port.name);
        let similar = || (0..names.len()).find(|column| names[*column] == name && !found.contains(&Some(*column)));
        found[at] = found[at].or_else(similar);
    }

    if found.iter().enumerate().all(|(at, column)| column.is_none_or(|column| column == at)) {
        return Ok(None);
    }

    let left: Vec<usize> = (0..fields.len()).filter(|column| !found.contains(&Some(*column))).collect();
    if left.len() > 1 || left.len() != found.iter().filter(|column| column.is_none()).count() {
        let names: Vec<String> = ports.iter().map(|port| format!("`{}`", port.name)).collect();
        return Err(format!(
            "INPUT names only some of the graph's inputs, and in another order; declare them as {}",
            names.join(", ")
        ));
    }
    Ok(Some(found.into_iter().map(|column| column.unwrap_or_else(|| left[0])).collect()))
}

/// Fills an input with the first of `fields`. Returns how many it takes, and its shape without the row axis.
fn fit(port: &ModelGraphInput, fields: &[Field], array_shape: Option<&[usize]>) -> Option<(usize, Vec<usize>)> {
    let fits = |ty: &DataType| match ty {
        DataType::String => port.kind == TensorElementType::Text,
        DataType::Boolean => port.kind.is_number() || port.kind == TensorElementType::Boolean,
        DataType::Decimal { .. } => false,
        _ => ty.is_numeric() && port.kind.is_number(),
    };

    if let (depth @ 1.., item) = arrays::depth(&fields.first()?.ty) {
        let axes = port.shape.as_ref().map(|shape| shape.get(1..).unwrap_or_default());
        let shape: Vec<usize> = match array_shape {
            Some(shape) => axes.is_none_or(|axes| arrays::fits(axes, shape)).then(|| shape.to_vec())?,
            None => axes?.iter().copied().collect::<Option<_>>()?,
        };
        let has_axes = !shape.is_empty() && [1, shape.len()].contains(&depth);
        return (has_axes && item.is_numeric() && fits(item)).then_some((1, shape));
    }

    let (count, shape) = match port.shape.as_deref() {
        Some([_]) => (1, Vec::new()),
        Some([_, Some(width)]) => (*width, vec![*width]),
        None | Some([_, None]) => (fields.len(), vec![fields.len()]),
        _ => return None,
    };
    fields.get(..count)?.iter().all(|field| fits(&field.ty)).then_some((count, shape))
}

/// Whether an axis other than the batch has no fixed length.
fn has_open_axis(port: &ModelGraphInput) -> bool {
    port.shape.as_ref().is_none_or(|shape| shape.iter().skip(1).any(Option::is_none))
}

/// The error for columns that do not fit the graph, with the columns that would.
fn misfit(ports: &[ModelGraphInput], fields: &[Field], array_shape: Option<&[usize]>) -> String {
    let hint = match ports {
        [port] => match port.shape.as_deref() {
            _ if port.kind == TensorElementType::Text => "one STRING column for each value".into(),
            Some([_, Some(n)]) => format!("{n} numeric columns or one ARRAY<FLOAT> of {n} values"),
            Some(shape @ [_, _, _, _]) if shape.contains(&Some(3)) => "one BYTES column with an image".into(),
            Some([_, rest @ ..]) if rest.len() > 1 => {
                match rest.iter().try_fold(1usize, |n, dim| n.checked_mul((*dim)?)) {
                    Some(n) => format!("an ARRAY with {} axes, or one ARRAY<FLOAT> of {n} values", rest.len()),
                    None => format!("an ARRAY with {} axes, or a flat one with 'onnx.shape'", rest.len()),
                }
            }
            _ => "numeric columns".into(),
        },
        _ if fields.iter().any(|field| arrays::depth(&field.ty).0 > 0) && ports.iter().any(has_open_axis) => {
            "a graph whose ARRAY inputs have fixed shapes".into()
        }
        _ => {
            let width = |port: &ModelGraphInput| port.shape.as_ref().and_then(|shape| *shape.get(1)?).unwrap_or(1);
            format!(
                "{} columns, one for each value of each input",
                ports.iter().map(width).fold(0, usize::saturating_add)
            )
        }
    };

    let ports: Vec<String> = ports.iter().map(ModelGraphInput::shown).collect();
    let columns: Vec<String> = fields.iter().map(|field| format!("{} {}", field.name, field.ty)).collect();
    let shape = array_shape.map(|shape| format!(" of the shape {shape:?}")).unwrap_or_default();
    format!(
        "INPUT ({}){shape} does not fit the graph's inputs {}; {hint} would be accepted",
        columns.join(", "),
        ports.join(", ")
    )
}

/// Returns the validity mask of the rows that have no NULL input.
pub fn complete(args: &[ArrayRef]) -> Option<NullBuffer> {
    args.iter().fold(None, |nulls, arg| {
        let nulls = NullBuffer::union(nulls.as_ref(), arg.logical_nulls().as_ref());
        match arg.as_list_opt::<i32>() {
            // An array that contains a NULL element counts as a NULL input.
            Some(list) if arrays::has_null(list.values(), 0..list.values().len()) => {
                let whole = |i: usize| !arrays::has_null(arg, i..i + 1);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_for_several_array_inputs_with_open_axes_asks_for_fixed_shapes() {
        let kind = TensorElementType::Float32;
        let names = ["a", "b"];
        let ports =
            names.map(|name| ModelGraphInput { name: name.into(), kind, declared: kind, shape: Some(vec![None; 2]) });
        let arrays = names.map(|name| Field::new(name, DataType::Array(DataType::Float32.into()), true));
        let numbers = names.map(|name| Field::new(name, DataType::Float32, true));

        assert!(misfit(&ports, &arrays, None).ends_with("ARRAY inputs have fixed shapes would be accepted"));
        assert!(misfit(&ports, &numbers[..1], None).contains("2 columns"));
    }
}
