//! Operators that create, reshape, select or join tensors without computing on their values.

use super::axes::{around, broadcast, common_shape, permuted, position, strides, view};
use super::elementwise::scalar;
use super::operands::{Operands, OperatorResult};
use crate::model::tensor::{Tensor, TensorValues, check_rank, value_count};

fn reshaped(input: &Tensor, shape: Vec<usize>) -> OperatorResult<Tensor> {
    if value_count(&shape)? != input.values.len() {
        return Err(format!("cannot change the shape {:?} to {shape:?}", input.shape));
    }
    Ok(Tensor::new(shape, input.values.clone()))
}

/// Reads a tensor that lists the lengths of axes.
fn lengths(tensor: &Tensor) -> OperatorResult<Vec<usize>> {
    check_rank(tensor.values.len())?;
    let length = |length: &i64| usize::try_from(*length).map_err(|_| format!("has the negative length {length}"));
    tensor.integers()?.iter().map(length).collect()
}

/// Resolves the start or end of a range, which counts from the end if it is negative.
fn bound(index: i64, length: usize) -> i64 {
    if index < 0 { index + length as i64 } else { index }
}

pub fn constant(operands: &Operands) -> OperatorResult<Tensor> {
    let node = operands.node;
    let attribute = node.attribute.first().ok_or("has no value")?;
    let (values, is_list) = match attribute.name.as_str() {
        "value_float" => (TensorValues::Float32(vec![attribute.f]), false),
        "value_floats" => (TensorValues::Float32(attribute.floats.clone()), true),
        "value_int" => (TensorValues::Int64(vec![attribute.i]), false),
        "value_ints" => (TensorValues::Int64(attribute.ints.clone()), true),
        "value_string" => (TensorValues::Text(Vec::from_iter(node.text("value_string"))), false),
        "value_strings" => (TensorValues::Text(node.texts("value_strings")?), true),
        _ => {
            return Tensor::of_attribute(node, "value")?
                .ok_or_else(|| "has no dense tensor in its attribute `value`".into());
        }
    };
    Ok(Tensor::new(Vec::from_iter(is_list.then_some(values.len())), values))
}

pub fn constant_of_shape(operands: &Operands) -> OperatorResult<Tensor> {
    let value = reshaped(&Tensor::of_attribute(operands.node, "value")?.unwrap_or_else(|| scalar(0.0)), Vec::new())?;
    let shape = lengths(operands.get(0)?)?;
    let positions = broadcast(&[], &shape)?;
    Tensor::picked(shape, &value.values, &positions)
}

pub fn shape(operands: &Operands) -> OperatorResult<Tensor> {
    let shape = &operands.get(0)?.shape;
    let axis = |name, default| bound(operands.node.int(name).unwrap_or(default), shape.len()).max(0) as usize;
    let lengths = shape.iter().take(axis("end", shape.len() as i64)).skip(axis("start", 0));
    let lengths: Vec<i64> = lengths.map(|length| *length as i64).collect();
    Ok(Tensor::new(vec![lengths.len()], TensorValues::Int64(lengths)))
}

pub fn reshape(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let wanted = operands.integers(1, "shape")?;
    let length = |(axis, length): (usize, &i64)| match length {
        0 if !operands.node.flag("allowzero") => input.shape.get(axis).copied().unwrap_or(0),
        _ => length.unsigned_abs() as usize,
    };
    let mut shape: Vec<usize> = wanted.iter().enumerate().map(length).collect();
    if let Some(open) = wanted.iter().position(|length| *length == -1) {
        shape[open] = input.values.len() / value_count(&shape)?.max(1);
    }
    reshaped(input, shape)
}

pub fn flatten(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let axis = bound(operands.node.int("axis").unwrap_or(1), input.shape.len());
    let (before, after) = input.shape.split_at_checked(axis as usize).ok_or("has an axis that is out of range")?;
    reshaped(input, vec![before.iter().product(), after.iter().product()])
}

pub fn squeeze(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let axes = operands.axes(1, input.shape.len())?;
    let stays = |axis: &usize| if axes.is_empty() { input.shape[*axis] != 1 } else { !axes.contains(axis) };
    reshaped(input, (0..input.shape.len()).filter(stays).map(|axis| input.shape[axis]).collect())
}

pub fn unsqueeze(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let rank = input.shape.len() + operands.integers(1, "axes")?.len();
    check_rank(rank)?;
    let axes = operands.axes(1, rank)?;
    let mut old = input.shape.iter().copied();
    reshaped(input, (0..rank).filter_map(|axis| if axes.contains(&axis) { Some(1) } else { old.next() }).collect())
}

pub fn transpose(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let order: Vec<usize> = match operands.node.ints("perm") {
        [] => (0..input.shape.len()).rev().collect(),
        order => order.iter().map(|axis| *axis as usize).collect(),
    };
    check_rank(order.len())?;
    let (shape, positions) = permuted(&input.shape, &order)?;
    Tensor::picked(shape, &input.values, &positions)
}

pub fn expand(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let shape = common_shape(&input.shape, &lengths(operands.get(1)?)?)?;
    let positions = broadcast(&input.shape, &shape)?;
    Tensor::picked(shape, &input.values, &positions)
}

pub fn slice(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let starts = operands.integers(1, "starts")?;
    let ends = operands.integers(2, "ends")?;
    let axes = operands.integers(3, "axes")?;
    let steps = operands.integers(4, "steps")?;
    let mut shape = input.shape.clone();
    let mut strides = strides(&input.shape);
    let mut first = 0;

    for (at, (start, end)) in starts.into_iter().zip(ends).enumerate() {
        let axis = position(axes.get(at).copied().unwrap_or(at as i64), shape.len())?;
        let length = shape[axis] as i64;
        let step = steps.get(at).copied().unwrap_or(1);
        let start = bound(start, shape[axis]);
        let end = bound(end, shape[axis]);
        let (start, span) = match step {
            0 => return Err("has a step of 0".into()),
            1.. => (start.clamp(0, length), end.clamp(0, length) - start.clamp(0, length)),
            _ => (start.max(0).min(length - 1), start.max(0).min(length - 1) - end.clamp(-1, length - 1)),
        };
        shape[axis] = (span.max(0) as u64).div_ceil(step.unsigned_abs()) as usize;
        first += start as isize * strides[axis];
        strides[axis] *= if shape[axis] > 1 { step as isize } else { 0 };
    }

    let positions = view(&shape, &strides, first as usize)?;
    Tensor::picked(shape, &input.values, &positions)
}

pub fn split(operands: &Operands) -> OperatorResult<Vec<Tensor>> {
    let input = operands.get(0)?;
    let axis = operands.axis(0)?;
    let parts = operands.node.output.len().max(1);
    let lengths = operands.integers(1, "split")?;
    let strides = strides(&input.shape);
    let whole = input.shape[axis];
    let mut from = 0;

    let part = |at: usize| {
        let mut shape = input.shape.clone();
        shape[axis] = lengths.get(at).map_or(whole.div_ceil(parts).min(whole - from), |length| *length as usize);
        if shape[axis] > whole - from {
            return Err(format!("cannot split an axis of length {whole} into {lengths:?}"));
        }
        let values = input.values.pick(&view(&shape, &strides, from * strides[axis] as usize)?);
        from += shape[axis];
        Ok(Tensor::new(shape, values))
    };
    (0..parts).map(part).collect()
}

/// Joins tensors along an axis.
pub fn concat(inputs: &[&Tensor], axis: usize) -> OperatorResult<Tensor> {
    let first = inputs
        .first()
        .filter(|first| axis < first.shape.len())
        .ok_or("has no input that can be concatenated along the given axis")?;
    let mut shape = first.shape.clone();
    for input in inputs {
        shape[axis] = input.shape.get(axis).copied().unwrap_or(0);
        if input.shape != shape {
            return Err(format!("cannot concatenate tensors of the shapes {:?} and {:?}", first.shape, input.shape));
        }
    }

    shape[axis] = inputs.iter().map(|input| input.shape[axis]).sum();
    let mut positions = vec![0; value_count(&shape)?];
    let (before, length, after) = around(&shape, axis);
    let mut all = TensorValues::zeros(inputs.iter().fold(first.kind(), |kind, input| kind.wider(input.kind())), 0);
    let mut column = 0;

    for input in inputs {
        let width = input.shape[axis] * after;
        let start = all.len();
        for row in 0..before {
            let part = &mut positions[row * length * after + column..][..width];
            part.iter_mut().zip(start + row * width..).for_each(|(position, from)| *position = from);
        }
        all.append(&input.values).ok_or("cannot mix strings and numbers")?;
        column += width;
    }
    Tensor::picked(shape, &all, &positions)
}

/// Selects the slices of `input` at the `indexes` of an axis.
pub fn gather(input: &Tensor, axis: usize, indexes: &Tensor) -> OperatorResult<Tensor> {
    let (before, length, after) = around(&input.shape, axis);
    let shape = [&input.shape[..axis], &indexes.shape, &input.shape[axis + 1..]].concat();
    let mut positions = Vec::with_capacity(value_count(&shape)?);
    let indexes = indexes.integers()?.iter().map(|index| position(*index, length)).collect::<Result<Vec<_>, _>>()?;
    for row in 0..before {
        for start in indexes.iter().map(|index| (row * length + index) * after) {
            positions.extend(start..start + after);
        }
    }
    Tensor::picked(shape, &input.values, &positions)
}

pub fn array_feature_extractor(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let indexes = operands.get(1)?;
    let indexes = reshaped(indexes, vec![indexes.values.len()])?;
    let mut found = gather(input, position(-1, input.shape.len())?, &indexes)?;
    if found.shape.len() == 1 {
        found.shape.insert(0, 1);
    }
    Ok(found)
}

pub fn gather_elements(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let indexes = operands.get(1)?;
    let axis = operands.axis(0)?;
    let fits = |other: usize| other == axis || indexes.shape[other] <= input.shape[other];
    if indexes.shape.len() != input.shape.len() || !(0..input.shape.len()).all(fits) {
        return Err(format!(
            "has indexes of shape {:?}, which do not match the input's shape {:?}",
            indexes.shape, input.shape
        ));
    }

    let mut strides = strides(&input.shape);
    let stride = std::mem::take(&mut strides[axis]) as usize;
    let mut positions = view(&indexes.shape, &strides, 0)?;
    for (at, index) in positions.iter_mut().zip(indexes.integers()?.iter()) {
        *at += position(*index, input.shape[axis])? * stride;
    }
    Tensor::picked(indexes.shape.clone(), &input.values, &positions)
}
