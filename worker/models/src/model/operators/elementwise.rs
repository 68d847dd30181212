//! Operators that compute each value of their output from the values at the same position in their inputs.
//!
//! They compute in 64-bit floats and round to the tensor's type, so one implementation serves all types. NaN stays NaN.

use super::axes::{broadcast, broadcast_numbers, common_shape};
use super::operands::{Operands, OperatorResult};
use crate::model::tensor::{Tensor, TensorElementType, TensorValues, VALUES_MAX, value_count_within};
use std::f64::consts::{FRAC_2_PI, SQRT_2};

/// A function of a value and the node's attributes `alpha` and `beta`, and the defaults of these attributes.
type UnaryFunction = (fn(f64, [f64; 2]) -> f64, [f32; 2]);

pub fn unary_function(op_type: &str) -> Option<UnaryFunction> {
    let function: fn(f64, [f64; 2]) -> f64 = match op_type {
        "LeakyRelu" => return Some((|x, [alpha, _]| if x < 0.0 { alpha * x } else { x }, [0.01, 0.0])),
        "Elu" => return Some((|x, [alpha, _]| if x < 0.0 { alpha * (x.exp() - 1.0) } else { x }, [1.0, 0.0])),
        "Selu" => {
            let selu = |x: f64, [alpha, gamma]: [f64; 2]| gamma * if x < 0.0 { alpha * (x.exp() - 1.0) } else { x };
            return Some((selu, [1.673_263_2, 1.050_701]));
        }
        "HardSigmoid" => return Some((|x, [alpha, beta]| (alpha * x + beta).clamp(0.0, 1.0), [0.2, 0.5])),
        "HardSwish" => |x, _| x * (x / 6.0 + 0.5).clamp(0.0, 1.0),
        "Relu" => |x, _| if x < 0.0 { 0.0 } else { x },
        "Sigmoid" => |x, _| 1.0 / (1.0 + (-x).exp()),
        "Tanh" => |x, _| x.tanh(),
        "Softplus" => |x, _| softplus(x),
        "Softsign" => |x, _| x / (1.0 + x.abs()),
        "Mish" => |x, _| x * softplus(x).tanh(),
        "Gelu" => |x, _| x / 2.0 * (1.0 + erf(x / SQRT_2)),
        "Erf" => |x, _| erf(x),
        "Abs" => |x, _| x.abs(),
        "Neg" => |x, _| -x,
        "Sign" => |x, _| if x == 0.0 { 0.0 } else { x.signum() },
        "Exp" => |x, _| x.exp(),
        "Log" => |x, _| x.ln(),
        "Sqrt" => |x, _| x.sqrt(),
        "Reciprocal" => |x, _| x.recip(),
        "Floor" => |x, _| x.floor(),
        "Ceil" => |x, _| x.ceil(),
        "Round" => |x, _| x.round_ties_even(),
        "Not" => |x, _| f64::from(x == 0.0),
        "IsNaN" => |x, _| f64::from(x.is_nan()),
        _ => return None,
    };
    Some((function, [0.0; 2]))
}

fn softplus(x: f64) -> f64 {
    x.max(0.0) + (1.0 + (-x.abs()).exp()).ln()
}

/// The error function, within 1.5e-7: formula 7.1.26 of Abramowitz and Stegun.
fn erf(x: f64) -> f64 {
    let t = 1.0 / (1.0 + 0.327_591_1 * x.abs());
    let factors = [1.061_405_429, -1.453_152_027, 1.421_413_741, -0.284_496_736, 0.254_829_592];
    (1.0 - factors.iter().fold(0.0, |sum, factor| (sum + factor) * t) * (-x * x).exp()).copysign(x)
}

pub fn unary(operands: &Operands) -> OperatorResult<Tensor> {
    let node = operands.node;
    let input = operands.get(0)?;
    let (mut function, [alpha, beta]) = unary_function(&node.op_type).ok_or("is not supported")?;
    if node.text("approximate").is_some_and(|method| method == "tanh") {
        function = |x, _| x / 2.0 * (1.0 + (FRAC_2_PI.sqrt() * (x + 0.044_715 * x * x * x)).tanh());
    }
    // Selu calls its second attribute `gamma`.
    let attributes = [node.float("alpha").unwrap_or(alpha), node.float("beta").or(node.float("gamma")).unwrap_or(beta)];
    let values = input.numbers()?.iter().map(|x| function(*x, attributes.map(f64::from))).collect();
    let kind = if node.op_type == "IsNaN" { TensorElementType::Boolean } else { input.kind() };
    Ok(Tensor::of_numbers(input.shape.clone(), kind, values))
}

/// A function of two values, and whether its result is a boolean.
type BinaryFunction = (fn(f64, f64) -> f64, bool);

pub fn binary_function(op_type: &str) -> Option<BinaryFunction> {
    Some(match op_type {
        "Add" | "Sum" | "Mean" => (|a, b| a + b, false),
        "Sub" => (|a, b| a - b, false),
        "Mul" => (|a, b| a * b, false),
        "Div" => (|a, b| a / b, false),
        "Pow" => (|a, b| if b == 2.0 { a * a } else { a.powf(b) }, false),
        "Max" => (larger, false),
        "Min" => (smaller, false),
        "PRelu" => (|x, slope| if x < 0.0 { slope * x } else { x }, false),
        "Equal" => (|a, b| f64::from(a == b), true),
        "Less" => (|a, b| f64::from(a < b), true),
        "LessOrEqual" => (|a, b| f64::from(a <= b), true),
        "Greater" => (|a, b| f64::from(a > b), true),
        "GreaterOrEqual" => (|a, b| f64::from(a >= b), true),
        "And" => (|a, b| a * b, true),
        "Or" => (|a, b| a + b, true),
        "Xor" => (|a, b| a - b, true),
        _ => return None,
    })
}

/// The larger value. Unlike `f64::max`, this is NaN if either value is.
pub fn larger(a: f64, b: f64) -> f64 {
    if a < b || b.is_nan() { b } else { a }
}

/// The smaller value. Unlike `f64::min`, this is NaN if either value is.
pub fn smaller(a: f64, b: f64) -> f64 {
    if a > b || b.is_nan() { b } else { a }
}

/// Applies `function` to two tensors, which are broadcast to the same shape.
pub fn combine(left: &Tensor, right: &Tensor, (function, is_boolean): BinaryFunction) -> OperatorResult<Tensor> {
    let shape = common_shape(&left.shape, &right.shape)?;
    let mut values = broadcast_numbers(left, &shape)?;
    values
        .iter_mut()
        .zip(broadcast_numbers(right, &shape)?)
        .for_each(|(value, other)| *value = function(*value, other));
    let kind = if is_boolean { TensorElementType::Boolean } else { left.kind().wider(right.kind()) };
    Ok(Tensor::of_numbers(shape, kind, values))
}

/// Returns `input * factor + offset`, without the parts that are None.
pub fn affine(mut input: Tensor, factor: Option<&Tensor>, offset: Option<&Tensor>) -> OperatorResult<Tensor> {
    if let Some(factor) = factor {
        input = combine(&input, factor, (|a, b| a * b, false))?;
    }
    match offset {
        Some(offset) => combine(&input, offset, (|a, b| a + b, false)),
        None => Ok(input),
    }
}

/// A tensor of one number and no axes.
pub fn scalar(value: f32) -> Tensor {
    Tensor::new(Vec::new(), TensorValues::Float32(vec![value]))
}

/// An operator with two inputs, or with any number of inputs as `Sum`.
pub fn binary(operands: &Operands) -> OperatorResult<Tensor> {
    let op_type = operands.node.op_type.as_str();
    let inputs = operands.all();
    let first = operands.get(0)?;
    if op_type == "Equal"
        && let (TensorValues::Text(left), TensorValues::Text(right)) = (&first.values, &operands.get(1)?.values)
    {
        let shape = common_shape(&first.shape, &inputs[1].shape)?;
        let pairs = broadcast(&first.shape, &shape)?.into_iter().zip(broadcast(&inputs[1].shape, &shape)?);
        return Ok(Tensor::new(shape, TensorValues::Boolean(pairs.map(|(a, b)| left[a] == right[b]).collect())));
    }

    let function = binary_function(op_type).ok_or("is not supported")?;
    let mut result = None;
    for input in &inputs[1..] {
        // The inputs may be far smaller than the intermediate results.
        operands.budget.spend(result.as_ref().map_or(0, |result: &Tensor| result.values.len()))?;
        result = Some(combine(result.as_ref().unwrap_or(first), input, function)?);
    }

    let result = result.unwrap_or_else(|| first.clone());
    if op_type == "Mean" { combine(&result, &scalar(inputs.len() as f32), (|a, b| a / b, false)) } else { Ok(result) }
}

pub fn clip(operands: &Operands) -> OperatorResult<Tensor> {
    let mut result = operands.get(0)?.clone();
    for (at, name, function) in [(1, "min", larger as fn(f64, f64) -> f64), (2, "max", smaller)] {
        if let Some(limit) = operands.optional(at).or(operands.node.float(name).map(scalar).as_ref()) {
            result = combine(&result, limit, (function, false))?;
        }
    }
    Ok(result)
}

pub fn binarizer(operands: &Operands) -> OperatorResult<Tensor> {
    let threshold = scalar(operands.node.float("threshold").unwrap_or(0.0));
    combine(operands.get(0)?, &threshold, (|x, threshold| if x.is_nan() { x } else { f64::from(x > threshold) }, false))
}

/// The operator `Where`.
pub fn choose(operands: &Operands) -> OperatorResult<Tensor> {
    let condition = operands.get(0)?;
    let yes = operands.get(1)?;
    let no = operands.get(2)?;
    let shape = common_shape(&condition.shape, &common_shape(&yes.shape, &no.shape)?)?;
    let mut both = yes.values.clone();
    both.append(&no.values).ok_or("cannot mix strings and numbers")?;
    let choices = broadcast(&yes.shape, &shape)?.into_iter().zip(broadcast(&no.shape, &shape)?);
    let chosen = |((at_yes, at_no), holds)| if holds != 0.0 { at_yes } else { yes.values.len() + at_no };
    let positions: Vec<usize> = choices.zip(broadcast_numbers(condition, &shape)?).map(chosen).collect();
    Tensor::picked(shape, &both, &positions)
}

pub fn cast(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    let to = operands.node.int("to").map(|number| TensorElementType::of(number as i32));
    let values = match (&input.values, to.map_or_else(|| operands.get(1).map(Tensor::kind), Ok)?) {
        (values, kind) if values.kind() == kind => values.clone(),
        (TensorValues::Text(strings), kind) => {
            let number = |string: &String| match string.trim().parse() {
                Err(_) if operands.is_test => Ok(0.0),
                parsed => parsed.map_err(|_| format!("cannot convert '{string}' to a number")),
            };
            TensorValues::of_numbers(kind, strings.iter().map(number).collect::<Result<_, _>>()?)
        }
        (_, TensorElementType::Text) if input.kind().is_float() => {
            return Err("cannot convert floats to strings; convert the column in SQL instead".into());
        }
        (_, TensorElementType::Text) => {
            // A string takes many times the memory of a number.
            value_count_within(&input.shape, VALUES_MAX / 4)?;
            TensorValues::Text(input.integers()?.iter().map(i64::to_string).collect())
        }
        (_, kind) => TensorValues::of_numbers(kind, input.numbers()?.into_owned()),
    };
    Ok(Tensor::new(input.shape.clone(), values))
}

pub fn batch_normalization(operands: &Operands) -> OperatorResult<Tensor> {
    let input = operands.get(0)?;
    // The parameters apply to the second axis.
    let parameter = |at| -> OperatorResult<Tensor> {
        let values = operands.get(at)?.values.clone();
        let mut shape = vec![1; input.shape.len().max(2) - 1];
        shape[0] = values.len();
        Ok(Tensor::new(shape, values))
    };
    let epsilon = scalar(operands.node.float("epsilon").unwrap_or(1e-5));
    let deviation = combine(&parameter(4)?, &epsilon, (|variance, epsilon| (variance + epsilon).sqrt(), false))?;
    let factor = combine(&parameter(1)?, &deviation, (|a, b| a / b, false))?;
    affine(combine(input, &parameter(3)?, (|a, b| a - b, false))?, Some(&factor), Some(&parameter(2)?))
}
