//! Operators that work along axes of a tensor: reductions, rankings and normalizations.

use super::axes::{permuted, position, strides, view};
use super::elementwise::{affine, larger, smaller};
use super::operands::{Operands, OperatorResult};
use crate::model::tensor::{Tensor, TensorElementType};

/// The numbers of a tensor, reordered into groups whose members differ only in their indexes along some axes.
struct AxisGroups {
    values: Vec<f64>,
    /// The number of values per group, at least 1.
    length: usize,
    /// The position in the tensor of each of the `values`. Empty if the order is unchanged.
    positions: Vec<usize>,
}

impl AxisGroups {
    fn new(input: &Tensor, axes: &[usize]) -> OperatorResult<AxisGroups> {
        let all = 0..input.shape.len();
        let (inner, mut order): (Vec<usize>, Vec<usize>) = all.partition(|axis| axes.contains(axis));
        let length = inner.iter().map(|axis| input.shape[*axis]).product();
        if length == 0 {
            return Err(format!("cannot compute a result along an axis of length 0 in the shape {:?}", input.shape));
        }

        order.extend(inner);
        let values = input.numbers()?;
        if order.is_sorted() {
            return Ok(AxisGroups { values: values.into_owned(), length, positions: Vec::new() });
        }

        let (_, positions) = permuted(&input.shape, &order)?;
        Ok(AxisGroups { values: positions.iter().map(|at| values[*at]).collect(), length, positions })
    }

    /// Puts `values`, which are in the order of the groups, into the order of the tensor.
    fn restore(&self, values: Vec<f64>) -> Vec<f64> {
        if self.positions.is_empty() {
            return values;
        }
        let mut restored = vec![0.0; values.len()];
        self.positions.iter().zip(values).for_each(|(at, value)| restored[*at] = value);
        restored
    }
}

/// Changes each group of values along `axes` in place.
fn map_groups(input: &Tensor, axes: &[usize], change: &dyn Fn(&mut [f64])) -> OperatorResult<Tensor> {
    let mut groups = AxisGroups::new(input, axes)?;
    let mut values = std::mem::take(&mut groups.values);
    values.chunks_exact_mut(groups.length).for_each(change);
    Ok(Tensor::of_numbers(input.shape.clone(), input.kind(), groups.restore(values)))
}

/// Computes one value of type `kind` from each group of values along `axes`.
fn fold_groups(
    operands: &Operands,
    axes: &[usize],
    kind: TensorElementType,
    fold: &dyn Fn(&[f64]) -> f64,
) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let keeps_axes = operands.node.int("keepdims") != Some(0);
    let groups = AxisGroups::new(input, axes)?;
    let length =
        |(axis, length): (usize, &usize)| if axes.contains(&axis) { keeps_axes.then_some(1) } else { Some(*length) };
    let shape = input.shape.iter().enumerate().filter_map(length).collect();
    Ok(Tensor::of_numbers(shape, kind, groups.values.chunks_exact(groups.length).map(fold).collect()))
}

fn sum(values: &[f64]) -> f64 {
    values.iter().sum()
}

fn sum_of_squares(values: &[f64]) -> f64 {
    values.iter().map(|value| value * value).sum()
}

fn sum_of_magnitudes(values: &[f64]) -> f64 {
    values.iter().map(|value| value.abs()).sum()
}

fn max(values: &[f64]) -> f64 {
    values.iter().copied().fold(f64::NEG_INFINITY, larger)
}

fn log_sum_exp(values: &[f64]) -> f64 {
    let shift = Some(max(values)).filter(|max| max.is_finite()).unwrap_or(0.0);
    values.iter().map(|value| (value - shift).exp()).sum::<f64>().ln() + shift
}

pub fn reduction(op_type: &str) -> Option<fn(&[f64]) -> f64> {
    Some(match op_type {
        "ReduceSum" => sum,
        "ReduceMean" => |values| sum(values) / values.len() as f64,
        "ReduceProd" => |values| values.iter().product(),
        "ReduceMax" => max,
        "ReduceMin" => |values| values.iter().copied().fold(f64::INFINITY, smaller),
        "ReduceSumSquare" => sum_of_squares,
        "ReduceL1" => sum_of_magnitudes,
        "ReduceL2" => |values| sum_of_squares(values).sqrt(),
        "ReduceLogSum" => |values| sum(values).ln(),
        "ReduceLogSumExp" => log_sum_exp,
        _ => return None,
    })
}

pub fn reduce(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let mut axes = operands.axes(1, input.shape.len())?;
    if axes.is_empty() && !operands.node.flag("noop_with_empty_axes") {
        axes.extend(0..input.shape.len());
    }
    fold_groups(operands, &axes, input.kind(), &reduction(&operands.node.op_type).ok_or("is not supported")?)
}

/// The operators `ArgMax` and `ArgMin`.
pub fn position_of_extreme(operands: &Operands) -> OperatorResult<Tensor> {
    let sign = if operands.node.op_type == "ArgMax" { 1.0 } else { -1.0 };
    let takes_last = operands.node.flag("select_last_index");
    let extreme = |values: &[f64]| {
        let beats = |at: usize, best: usize| {
            sign * values[at] > sign * values[best] || takes_last && values[at] == values[best]
        };
        (1..values.len()).fold(0, |best, at| if beats(at, best) { at } else { best }) as f64
    };
    fold_groups(operands, &[operands.axis(0)?], TensorElementType::Int64, &extreme)
}

/// The operators `Softmax` and `LogSoftmax`.
pub fn softmax(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let is_log = operands.node.op_type == "LogSoftmax";
    // Before opset 13, the operator covered all axes from `axis` on.
    let axes =
        if operands.opset < 13 { (operands.axis(1)?..input.shape.len()).collect() } else { vec![operands.axis(-1)?] };
    map_groups(input, &axes, &|values| {
        let max = max(values);
        values.iter_mut().for_each(|value| *value -= max);
        let total = log_sum_exp(values);
        values.iter_mut().for_each(|value| *value = if is_log { *value - total } else { (*value - total).exp() });
    })
}

pub fn cumulative_sum(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let is_exclusive = operands.node.flag("exclusive");
    let is_reversed = operands.node.flag("reverse");
    map_groups(input, &operands.axes(1, input.shape.len())?, &|values| {
        let mut total = 0.0;
        for step in 0..values.len() {
            let at = if is_reversed { values.len() - 1 - step } else { step };
            let before = total;
            total += values[at];
            values[at] = if is_exclusive { before } else { total };
        }
    })
}

/// Divides each group of values along `axis` by its `norm`, unless that is zero.
fn normalize(input: &Tensor, axis: usize, norm: fn(&[f64]) -> f64) -> OperatorResult<Tensor> {
    map_groups(input, &[axis], &|values| {
        let norm = Some(norm(values)).filter(|norm| *norm != 0.0).unwrap_or(1.0);
        values.iter_mut().for_each(|value| *value /= norm);
    })
}

pub fn lp_normalization(operands: &Operands) -> OperatorResult<Tensor> {
    let norm = reduction(if operands.node.int("p") == Some(1) { "ReduceL1" } else { "ReduceL2" });
    normalize(operands.get(0)?, operands.axis(-1)?, norm.ok_or("is not supported")?)
}

pub fn normalizer(operands: &Operands) -> OperatorResult<Tensor> {
    let norm: fn(&[f64]) -> f64 = match operands.node.text("norm").as_deref() {
        None | Some("MAX") => |values| values.iter().copied().fold(f64::NEG_INFINITY, f64::max),
        Some("L1") => sum_of_magnitudes,
        Some("L2") => |values| sum_of_squares(values).sqrt(),
        Some(other) => return Err(format!("has the norm `{other}`; MAX, L1 or L2 would be accepted")),
    };
    let input = operands.get(0)?;
    let input = Tensor::of_numbers(input.shape.clone(), TensorElementType::Float32, input.numbers()?.into_owned());
    normalize(&input, position(-1, input.shape.len())?, norm)
}

pub fn layer_normalization(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let epsilon = f64::from(operands.node.float("epsilon").unwrap_or(1e-5));
    let normal = map_groups(input, &Vec::from_iter(operands.axis(-1)?..input.shape.len()), &|values| {
        let mean = sum(values) / values.len() as f64;
        values.iter_mut().for_each(|value| *value -= mean);
        let deviation = (sum_of_squares(values) / values.len() as f64 + epsilon).sqrt();
        values.iter_mut().for_each(|value| *value /= deviation);
    })?;
    affine(normal, operands.optional(1), operands.optional(2))
}

/// Returns the `k` largest or smallest values along an axis, and their indexes. Among equal values, lower indexes win.
pub fn top_k(operands: &Operands) -> OperatorResult<Vec<Tensor>> {
    let input = operands.get(0)?;
    let axis = operands.axis(-1)?;
    let k = operands.integers(1, "k")?.first().copied().or(operands.node.int("k")).unwrap_or(-1);
    let mut shape = input.shape.clone();
    shape[axis] = usize::try_from(k)
        .ok()
        .filter(|k| *k <= shape[axis])
        .ok_or("has a `k` (the number of top values) that is out of range")?;

    let sign = if operands.node.int("largest") == Some(0) { 1.0 } else { -1.0 };
    let groups = AxisGroups::new(input, &[axis])?;
    let mut values = Vec::new();
    let mut indexes = Vec::new();
    for group in groups.values.chunks_exact(groups.length) {
        let mut order: Vec<usize> = (0..group.len()).collect();
        // Adding 0 turns -0 into 0, which `total_cmp` would distinguish.
        order.sort_unstable_by(|a, b| (sign * group[*a] + 0.0).total_cmp(&(sign * group[*b] + 0.0)).then(a.cmp(b)));
        values.extend(order.iter().map(|at| group[*at]));
        indexes.extend(order.iter().map(|at| *at as f64));
    }

    let first = view(&shape, &strides(&input.shape), 0)?;
    let tensor = |kind, sorted| {
        let sorted = groups.restore(sorted);
        Tensor::of_numbers(shape.clone(), kind, first.iter().map(|at| sorted[*at]).collect())
    };
    Ok(vec![tensor(input.kind(), values), tensor(TensorElementType::Int64, indexes)])
}
