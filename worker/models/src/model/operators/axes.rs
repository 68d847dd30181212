//! Index arithmetic on row-major tensors. An operator that moves values lists their positions, and then picks them.

use crate::model::tensor::{Tensor, value_count};

/// Resolves an index or an axis, which counts from the end if it is negative.
pub fn position(index: i64, length: usize) -> Result<usize, String> {
    let found = usize::try_from(if index < 0 { index + length as i64 } else { index }).ok().filter(|at| *at < length);
    found.ok_or_else(|| format!("has the index or axis {index}, which is out of range for a length of {length}"))
}

/// The distance between neighbouring values along each axis.
pub fn strides(shape: &[usize]) -> Vec<isize> {
    (1..=shape.len()).map(|next| shape[next..].iter().product::<usize>() as isize).collect()
}

/// The number of values in the axes before `axis`, in that axis, and in the axes after it.
pub fn around(shape: &[usize], axis: usize) -> (usize, usize, usize) {
    (shape[..axis].iter().product(), shape[axis], shape[axis + 1..].iter().product())
}

/// The positions of all values of a view with this `shape` and these `strides`, whose first value is at `first`.
pub fn view(shape: &[usize], strides: &[isize], first: usize) -> Result<Vec<usize>, String> {
    if value_count(shape)? == 0 {
        return Ok(Vec::new());
    }
    let mut positions = vec![first];
    for (length, stride) in shape.iter().zip(strides).filter(|(length, _)| **length > 1) {
        let mut next = Vec::with_capacity(positions.len() * length);
        for start in positions {
            next.extend((0..*length as isize).map(|step| start.wrapping_add_signed(step * stride)));
        }
        positions = next;
    }
    Ok(positions)
}

/// The shape and the positions of the values of a tensor whose axes are put into `order`.
pub fn permuted(shape: &[usize], order: &[usize]) -> Result<(Vec<usize>, Vec<usize>), String> {
    if order.len() != shape.len() || (0..shape.len()).any(|axis| !order.contains(&axis)) {
        return Err(format!("has the axes {order:?}, which do not fit the shape {shape:?}"));
    }
    let strides = strides(shape);
    let (shape, strides): (Vec<usize>, Vec<isize>) = order.iter().map(|axis| (shape[*axis], strides[*axis])).unzip();
    let positions = view(&shape, &strides, 0)?;
    Ok((shape, positions))
}

/// The shape to which two shapes broadcast, by NumPy's rules.
pub fn common_shape(left: &[usize], right: &[usize]) -> Result<Vec<usize>, String> {
    let (long, short) = if left.len() < right.len() { (right, left) } else { (left, right) };
    let mut shape = long.to_vec();
    for (length, other) in shape.iter_mut().rev().zip(short.iter().rev()) {
        match (*length, *other) {
            (1, _) => *length = *other,
            (_, 1) => {}
            _ if length == other => {}
            _ => return Err(format!("has inputs of the shapes {left:?} and {right:?}, which do not fit together")),
        }
    }
    Ok(shape)
}

/// The positions of the values of a tensor of shape `from` when it is broadcast to `to`, a result of [`common_shape`].
pub fn broadcast(from: &[usize], to: &[usize]) -> Result<Vec<usize>, String> {
    let mut all = vec![0; to.len() - from.len()];
    all.extend(strides(from).into_iter().zip(from).map(|(stride, length)| if *length == 1 { 0 } else { stride }));
    view(to, &all, 0)
}

/// The numbers of `tensor`, broadcast to `shape`, a result of [`common_shape`].
pub fn broadcast_numbers(tensor: &Tensor, shape: &[usize]) -> Result<Vec<f64>, String> {
    let values = tensor.numbers()?;
    Ok(match &values[..] {
        _ if tensor.shape == shape => values.into_owned(),
        [value] => vec![*value; value_count(shape)?],
        values => broadcast(&tensor.shape, shape)?.into_iter().map(|at| values[at]).collect(),
    })
}
