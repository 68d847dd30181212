//! Converts between EdgeFlow's tensors and tract's.

use crate::model::runtime::narrowed;
use crate::model::tensor::{FLOAT16, INT8, Tensor as Plain, TensorElementType, TensorValues, UINT8};
use tract_onnx::prelude::*;
use tract_onnx::tract_hir::internal::*;

pub fn datum_type(kind: TensorElementType) -> TractResult<DatumType> {
    Ok(match kind {
        TensorElementType::Float32 => f32::datum_type(),
        TensorElementType::Float64 => f64::datum_type(),
        TensorElementType::Int32 => i32::datum_type(),
        TensorElementType::Int64 => i64::datum_type(),
        TensorElementType::Boolean => bool::datum_type(),
        TensorElementType::Text => String::datum_type(),
        TensorElementType::Other(UINT8) => u8::datum_type(),
        TensorElementType::Other(INT8) => i8::datum_type(),
        TensorElementType::Other(FLOAT16) => DatumType::F16,
        TensorElementType::Other(_) => bail!("elements of {kind} are not supported"),
    })
}

pub fn to_tract(plain: Plain) -> TractResult<Tensor> {
    let tensor = match plain.values {
        TensorValues::Float32(values) => tensor1(&values),
        TensorValues::Float64(values) => tensor1(&values),
        TensorValues::Int32(values) => tensor1(&values),
        TensorValues::Int64(values) => tensor1(&values),
        TensorValues::Boolean(values) => tensor1(&values),
        TensorValues::Text(values) => tensor1(&values),
    };
    tensor.into_shape(&plain.shape)
}

/// Converts a value for an input of the graph, which may declare 8-bit integers or 16-bit floats.
pub fn to_input(plain: Plain, declared: DatumType) -> TractResult<Tensor> {
    let narrow = match (&plain.values, declared.unquantized()) {
        (TensorValues::Int32(values), DatumType::U8) => narrowed::<u8>(values).map(|values| tensor1(&values)),
        (TensorValues::Int32(values), DatumType::I8) => narrowed::<i8>(values).map(|values| tensor1(&values)),
        (_, DatumType::F16) => return Ok(to_tract(plain)?.cast_to_dt(declared)?.into_owned()),
        _ => return to_tract(plain),
    };
    narrow.map_err(TractError::msg)?.into_shape(&plain.shape)
}

pub fn from_tract(tensor: &Tensor) -> TractResult<Plain> {
    fn values<T: Datum>(tensor: &Tensor) -> TractResult<Vec<T>> {
        Ok(tensor.try_as_plain_ram()?.as_slice::<T>()?.to_vec())
    }

    let ty = tensor.datum_type();
    let found = if ty == f32::datum_type() {
        TensorValues::Float32(values(tensor)?)
    } else if ty == f64::datum_type() {
        TensorValues::Float64(values(tensor)?)
    } else if ty == i32::datum_type() {
        TensorValues::Int32(values(tensor)?)
    } else if ty == i64::datum_type() {
        TensorValues::Int64(values(tensor)?)
    } else if ty == bool::datum_type() {
        TensorValues::Boolean(values(tensor)?)
    } else if ty == String::datum_type() {
        TensorValues::Text(values(tensor)?)
    } else if ty.is_float() {
        TensorValues::Float32(values(&*tensor.cast_to::<f32>()?)?)
    } else {
        TensorValues::Int64(values(&*tensor.cast_to::<i64>()?)?)
    };
    Ok(Plain::new(tensor.shape().to_vec(), found))
}
