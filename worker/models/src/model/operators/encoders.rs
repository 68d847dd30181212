//! The preprocessing operators of `ai.onnx.ml`, which scale, impute and encode features.

use super::operands::{Operator, OperatorResult};
use crate::model::onnx::OnnxNode;
use crate::model::tensor::{Tensor, TensorElementType, TensorValues, value_count};
use std::collections::HashMap;

/// Checks that a parameter has one value for all columns of `input`, or one per column.
fn check_columns(parameters: usize, input: &Tensor) -> OperatorResult<()> {
    match input.shape.last().copied().unwrap_or(1) {
        columns if parameters == 1 || parameters == columns => Ok(()),
        columns => Err(format!("has {parameters} parameters for {columns} columns")),
    }
}

pub fn scaler(node: &OnnxNode) -> OperatorResult<Operator> {
    let or = |values: &[f32], default| if values.is_empty() { vec![default] } else { values.to_vec() };
    let offsets = or(node.floats("offset"), 0.0);
    let scales = or(node.floats("scale"), 1.0);
    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        check_columns(offsets.len(), input).and(check_columns(scales.len(), input))?;
        let parameters = offsets.iter().cycle().zip(scales.iter().cycle());
        let scaled = input.floats()?.iter().zip(parameters).map(|(x, (offset, scale))| (x - offset) * scale).collect();
        Ok(vec![Tensor::new(input.shape.clone(), TensorValues::Float32(scaled))])
    }))
}

pub fn imputer(node: &OnnxNode) -> OperatorResult<Operator> {
    let (replaced, with): (f64, Vec<f64>) =
        match (node.floats("imputed_value_floats"), node.ints("imputed_value_int64s")) {
            ([], []) => return Err("has no values to impute".into()),
            ([], with) => {
                (node.int("replaced_value_int64").unwrap_or(0) as f64, with.iter().map(|it| *it as f64).collect())
            }
            (with, _) => (
                node.float("replaced_value_float").map_or(f64::NAN, f64::from),
                with.iter().map(|it| f64::from(*it)).collect(),
            ),
        };

    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        check_columns(with.len(), input)?;
        let mut values = input.numbers()?.into_owned();
        for (value, with) in values.iter_mut().zip(with.iter().cycle()) {
            if *value == replaced || (replaced.is_nan() && value.is_nan()) {
                *value = *with;
            }
        }
        Ok(vec![Tensor::of_numbers(input.shape.clone(), input.kind(), values)])
    }))
}

/// The position of each category in an operator's list. Numbers are equal whatever their type, and NaN equals NaN.
struct CategoryIndex {
    positions: HashMap<Vec<u8>, usize>,
    count: usize,
    holds_strings: bool,
}

/// Calls `visit` with bytes that identify each of the values.
fn each_key(values: &TensorValues, visit: &mut dyn FnMut(&[u8])) {
    if let TensorValues::Text(strings) = values {
        return strings.iter().for_each(|string| visit(string.as_bytes()));
    }
    for number in values.float64().unwrap_or_default().iter() {
        // Adding 0 turns -0 into 0.
        visit(&if number.is_nan() { f64::NAN } else { number + 0.0 }.to_le_bytes());
    }
}

impl CategoryIndex {
    fn new(categories: &TensorValues) -> CategoryIndex {
        let mut positions = HashMap::new();
        let mut count = 0;
        each_key(categories, &mut |key| {
            positions.entry(key.to_vec()).or_insert(count);
            count += 1;
        });
        CategoryIndex { positions, count, holds_strings: categories.kind() == TensorElementType::Text }
    }

    fn accepts(&self, values: &TensorValues) -> bool {
        self.holds_strings == (values.kind() == TensorElementType::Text)
    }

    /// The position of each value, or the number of categories for an unknown one.
    fn find(&self, values: &TensorValues) -> OperatorResult<Vec<usize>> {
        if !self.accepts(values) {
            return Err(format!("has no categories of the input's type {}", values.kind()));
        }
        let mut found = Vec::with_capacity(values.len());
        each_key(values, &mut |key| found.push(self.positions.get(key).copied().unwrap_or(self.count)));
        Ok(found)
    }
}

/// Reads the list whose attribute is `prefix` followed by its type.
fn list(node: &OnnxNode, prefix: &str) -> OperatorResult<TensorValues> {
    let name = |suffix| format!("{prefix}_{suffix}");
    Ok(match (Tensor::of_attribute(node, &name("tensor"))?, node.ints(&name("int64s")), node.floats(&name("floats"))) {
        (Some(tensor), ..) => tensor.values,
        (None, [], []) => TensorValues::Text(node.texts(&name("strings"))?),
        (None, [], floats) => TensorValues::Float32(floats.to_vec()),
        (None, integers, _) => TensorValues::Int64(integers.to_vec()),
    })
}

/// A lookup table of `LabelEncoder`: its keys, and its values followed by the default.
fn table(
    node: &OnnxNode,
    keys: &TensorValues,
    mut values: TensorValues,
) -> OperatorResult<(CategoryIndex, TensorValues)> {
    let default = match (Tensor::of_attribute(node, "default_tensor")?, values.kind()) {
        (Some(tensor), _) => tensor.values,
        (None, TensorElementType::Text) => {
            TensorValues::Text(vec![node.text("default_string").unwrap_or_else(|| "_Unused".into())])
        }
        (None, kind) if kind.is_float() => TensorValues::Float32(vec![node.float("default_float").unwrap_or(-0.0)]),
        (None, _) => TensorValues::Int64(vec![node.int("default_int64").unwrap_or(-1)]),
    };

    if keys.len() != values.len() || default.len() != 1 || values.append(&default).is_none() {
        return Err(format!(
            "has {} keys, but its values or its default do not match the keys in number or type",
            keys.len()
        ));
    }
    Ok((CategoryIndex::new(keys), values))
}

/// The operators `LabelEncoder` and `CategoryMapper`, which map values through a lookup table.
pub fn label_encoder(node: &OnnxNode) -> OperatorResult<Operator> {
    // `CategoryMapper` and the first version of `LabelEncoder` map in either direction, depending on the input's type.
    let both_ways = |strings: Vec<String>, integers: Vec<i64>| -> OperatorResult<_> {
        let strings = TensorValues::Text(strings);
        let integers = TensorValues::Int64(integers);
        Ok(vec![table(node, &strings, integers.clone())?, table(node, &integers, strings)?])
    };
    let classes = node.texts("classes_strings")?;
    let tables = match classes.len() as i64 {
        _ if node.op_type == "CategoryMapper" => {
            both_ways(node.texts("cats_strings")?, node.ints("cats_int64s").to_vec())?
        }
        0 => vec![table(node, &list(node, "keys")?, list(node, "values")?)?],
        count => both_ways(classes, (0..count).collect())?,
    };

    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        let (keys, values) = tables.iter().find(|(keys, _)| keys.accepts(&input.values)).unwrap_or(&tables[0]);
        Ok(vec![Tensor::picked(input.shape.clone(), values, &keys.find(&input.values)?)?])
    }))
}

pub fn one_hot_encoder(node: &OnnxNode) -> OperatorResult<Operator> {
    let categories = CategoryIndex::new(&list(node, "cats")?);
    let ignores_unknown = node.int("zeros") != Some(0);
    Ok(Box::new(move |operands| {
        let input = operands.get(0)?;
        let found = if input.kind().is_float() {
            categories.find(&TensorValues::of_numbers(TensorElementType::Int64, input.numbers()?.into_owned()))
        } else {
            categories.find(&input.values)
        };
        let shape = [&input.shape[..], &[categories.count]].concat();
        let mut encoded = vec![0.0; value_count(&shape)?];

        for (at, category) in found?.into_iter().enumerate() {
            if category < categories.count {
                encoded[at * categories.count + category] = 1.0;
            } else if !ignores_unknown && !operands.is_test {
                let value = match &input.values {
                    TensorValues::Text(strings) => format!("'{}'", strings[at]),
                    _ => input.numbers()?[at].to_string(),
                };
                return Err(format!("has no category {value}; train with handle_unknown='ignore' to score such rows"));
            }
        }
        Ok(vec![Tensor::new(shape, TensorValues::Float32(encoded))])
    }))
}
