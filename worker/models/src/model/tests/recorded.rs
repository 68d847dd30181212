//! Replays onnxruntime's outputs for exported and random models in each engine. `tests/data/models/record.py` records them, and
//! `EDGEFLOW_MODEL_RECORDING` names a larger recording than the committed one.

use super::{array, schema};
use crate::model::engine::EngineChoice;
use crate::model::graph::ModelGraph;
use crate::model::onnx::{OnnxGraph, OnnxModel};
use crate::model::{ModelRunner, Tensor, TensorValues, needs_tract};
use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, Float64Array, ListArray, StringArray};
use ef_proto::plan::ModelSpec;
use ef_proto::schema::DataType;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

const RECORDING: &str = "EDGEFLOW_MODEL_RECORDING";

struct RecordedCase {
    name: String,
    file: Vec<u8>,
    /// The inputs, then the expected outputs.
    tensors: Vec<Tensor>,
}

fn cases() -> Vec<RecordedCase> {
    let committed = || concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/models/recorded.zst").into();
    let file = std::fs::File::open(std::env::var(RECORDING).unwrap_or_else(|_| committed())).expect("a recording");
    let bytes = zstd::decode_all(file).expect("zstd");
    let (mut rest, mut messages) = (&bytes[..], Vec::new());
    while let Some((length, more)) = rest.split_first_chunk() {
        let (message, more) = more.split_at(u32::from_le_bytes(*length) as usize);
        messages.push(message);
        rest = more;
    }
    let case = |[file, data]: &[&[u8]; 2]| {
        let OnnxGraph { name, initializer, .. } = OnnxGraph::decode(*data).expect("a message");
        let tensors = initializer.iter().map(|tensor| Tensor::decode(tensor).expect("a tensor")).collect();
        RecordedCase { name, file: file.to_vec(), tensors }
    };
    messages.as_chunks().0.iter().map(case).collect()
}

/// The columns that feed a tensor: one per value of a row, or an ARRAY for more than two axes.
fn columns(tensor: &Tensor) -> Vec<(DataType, ArrayRef)> {
    let (width, numbers) = (tensor.width(), tensor.values.float64().unwrap_or_default());
    if tensor.shape.len() > 2 {
        let rows = numbers.chunks(width).map(|row| Some(row.iter().copied().map(Some)));
        return vec![(array(DataType::Float64), Arc::new(ListArray::from_iter_primitive::<Float64Type, _, _>(rows)))];
    }
    let column = |at: usize| -> (DataType, ArrayRef) {
        match &tensor.values {
            TensorValues::Text(strings) => {
                (DataType::String, Arc::new(StringArray::from_iter_values(strings[at..].iter().step_by(width))))
            }
            _ => (
                DataType::Float64,
                Arc::new(Float64Array::from_iter_values(numbers[at..].iter().step_by(width).copied())),
            ),
        }
    };
    (0..width).map(column).collect()
}

impl RecordedCase {
    /// Loads `file` for the case's columns, and returns the runner with its arguments.
    fn load(&self, file: &[u8], choice: EngineChoice) -> Result<(ModelRunner, Vec<ArrayRef>), String> {
        let graph = ModelGraph::decode_for(file, choice)?;
        let (inputs, expected) = self.tensors.split_at(self.tensors.len().saturating_sub(graph.outputs.len()));
        let (types, args): (Vec<DataType>, Vec<ArrayRef>) = inputs.iter().flat_map(columns).unzip();
        let output = |tensor: &Tensor| match tensor.values {
            TensorValues::Text(_) => ("", DataType::String),
            _ => ("", array(if tensor.kind().is_float() { DataType::Float64 } else { DataType::Int64 })),
        };
        let model = ModelSpec {
            name: "m".into(),
            provider: String::new(),
            path: String::new(),
            digest: String::new(),
            inputs: schema(&Vec::from_iter(types.into_iter().map(|ty| ("", ty)))),
            outputs: schema(&Vec::from_iter(expected.iter().map(output))),
            bindings: graph.outputs.clone(),
            batch_rows: 16,
            null_is_missing: false,
            steps: Default::default(),
        };
        Ok((ModelRunner::new(&model, &graph, false)?, args))
    }

    fn compare(&self, runner: &ModelRunner, args: &[ArrayRef]) -> Result<(), String> {
        let found = runner.predict(args, args[0].len()).map_err(|error| error.message)?;
        for (column, expected) in found.iter().zip(&self.tensors[self.tensors.len() - found.len()..]) {
            let (found, is_right) = if let TensorValues::Text(expected) = &expected.values {
                let found: Vec<&str> = column.as_string::<i32>().iter().flatten().collect();
                (format!("{found:?}"), found == *expected)
            } else {
                let found = crate::model::numbers(column.as_list::<i32>().values()).expect("numbers");
                let expected = expected.numbers()?;
                let is_close = |(a, b): (&f64, &f64)| {
                    a == b || a.is_nan() && b.is_nan() || b.is_finite() && (a - b).abs() <= 1e-4 * b.abs().max(1.0)
                };
                (format!("{found:.4?}"), found.len() == expected.len() && found.iter().zip(&*expected).all(is_close))
            };
            if !is_right {
                return Err(format!("found {found:.200}, expected {:.200}", format!("{:.4?}", expected.values)));
            }
        }
        Ok(())
    }
}

/// Replays the `selected` cases, and fails with all wrong results and all refusals that are not `accepted`.
fn replay(choice: EngineChoice, selected: impl Fn(&RecordedCase) -> bool, accepted: impl Fn(&str) -> bool) {
    let (mut right, mut refused, mut faults) = (0, 0, Vec::new());
    for case in cases().iter().filter(|case| selected(case)) {
        match case.load(&case.file, choice).map(|(runner, args)| case.compare(&runner, &args)) {
            Ok(Ok(())) => right += 1,
            Err(error) if accepted(&error) => refused += 1,
            Ok(Err(error)) | Err(error) => faults.push(format!("{}: {error}", case.name)),
        }
    }
    println!("{choice:?}: {right} right, {refused} refused, {} wrong", faults.len());
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    assert!(right > 20 && right > 3 * refused, "{right} right, {refused} refused");
}

fn is_sequence(case: &RecordedCase) -> bool {
    case.name.starts_with("sequence")
}

#[test]
fn recorded_outputs_are_met_by_the_interpreter() {
    replay(EngineChoice::Interpreter { fuses: false }, |case| !is_sequence(case), |_| false);
}

#[test]
fn recorded_outputs_are_met_by_fused_dense_networks() {
    replay(EngineChoice::Interpreter { fuses: true }, |case| !is_sequence(case), |_| false);
}

/// tract may refuse a graph that the interpreter can run, but only in words that are meant for users.
#[cfg(feature = "onnx")]
#[test]
fn recorded_outputs_are_met_by_tract() {
    let is_plain = |error: &str| error.contains("operator") && error.len() < 300 && !error.contains(['{', '#', '"']);
    replay(EngineChoice::Tract, |case| !is_sequence(case), is_plain);
    replay(EngineChoice::Fastest, is_sequence, |_| false);
}

#[test]
fn recorded_trees_linear_models_and_dense_networks_need_no_tract() {
    let rare = ["sequence", "svm", "svc", "export svr", "neighbours", "local-outlier-factor"];
    for case in cases().iter().filter(|case| !rare.iter().any(|name| case.name.contains(name))) {
        assert!(!needs_tract(&case.file), "{}", case.name);
    }
}

/// The outline of a file is checked with tract even if the interpreter runs it, but must reject nothing that tract can run.
#[cfg(feature = "onnx")]
#[test]
fn recorded_models_pass_the_checks_of_their_outline() {
    let step = if std::env::var_os(RECORDING).is_some() { 1 } else { 4 };
    for case in cases().iter().step_by(step) {
        if let Err(error) = crate::model::outline::check_outline(&case.file) {
            assert!(case.load(&case.file, EngineChoice::Tract).is_err(), "{}: {error}", case.name);
        }
    }
}

/// A standalone binary aborts on a panic, so the interpreter must answer every damaged graph with an error or a result.
#[test]
fn recorded_models_with_random_damage_cause_no_panic() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut below = |limit: usize| rng.random_range(0..limit.max(1));
    let odd = [0, 1, 2, 3, -1, -2, 7, 1 << 40, i64::MAX, i64::MIN];
    for case in cases().iter().filter(|case| !is_sequence(case)).flat_map(|case| [case; 4]) {
        let mut model = OnnxModel::decode(&case.file[..]).expect("a model");
        let OnnxGraph { node: nodes, initializer, .. } = model.graph.as_mut().expect("a graph");
        let (node, constant, value) = (below(nodes.len()), below(initializer.len()), odd[below(odd.len())]);
        let (other, node) = (nodes[below(nodes.len())].op_type.clone(), &mut nodes[node]);
        let attribute = below(node.attribute.len());
        match (below(6), node.attribute.get_mut(attribute), initializer.get_mut(constant)) {
            (0 | 1, Some(attribute), _) => {
                let at = below(attribute.ints.len());
                *attribute.ints.get_mut(at).unwrap_or(&mut attribute.i) = value;
            }
            (2, Some(attribute), _) => drop((attribute.ints.pop(), attribute.floats.pop(), attribute.strings.pop())),
            (0..=3, _, Some(constant)) => {
                (constant.data_type, constant.raw_data) = (7, Vec::new());
                constant.int64_data = vec![value; below(4)];
                constant.dims = vec![constant.int64_data.len() as i64];
            }
            (4, ..) => node.op_type = other,
            _ if below(2) == 0 => node.input.reverse(),
            _ => drop(node.input.pop()),
        }
        let run = || {
            let (runner, args) = case.load(&model.encode_to_vec(), EngineChoice::Interpreter { fuses: true }).ok()?;
            Some(runner.predict_or_null(&args, args[0].len()).expect("failed rows are NULL").failed)
        };
        assert!(std::panic::catch_unwind(run).is_ok(), "{}", case.name);
    }
}
