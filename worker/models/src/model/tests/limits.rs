//! Tests that graphs and files which need too much memory or work are refused before they take it.

use super::*;
use crate::model::engine::EngineChoice;
use crate::model::graph::ModelGraph;
use crate::model::import::tests::memory::measured;
use onnx::OnnxInitializer;

const ENGINES: &[EngineChoice] = &[
    EngineChoice::Interpreter { fuses: false },
    EngineChoice::Interpreter { fuses: true },
    #[cfg(feature = "onnx")]
    EngineChoice::Tract,
];

fn shape(name: &str, dims: &[i64]) -> OnnxInitializer {
    constant(name, 7, &[dims.len() as i64], dims.iter().flat_map(|dim| dim.to_le_bytes()).collect())
}

/// Loads the file and runs one row. Checks that this is refused with the `expected` words, within `megabytes`.
#[track_caller]
fn assert_refused(file: &[u8], choice: EngineChoice, expected: &str, megabytes: isize) {
    let (result, used) = measured(|| ModelGraph::decode_for(file, choice)?.plan(Some(1), &[vec![1]]).map(drop));
    assert!(result.as_ref().is_err_and(|error| error.contains(expected)), "{choice:?}: {result:?}");
    assert!(used.peak_bytes < megabytes << 20, "{choice:?}: {used:?}");
}

/// A graph that adds `count` copies of `large`, each made by one node of `op_type`, to `x`.
fn sum_of(op_type: &str, inputs: &[&str], count: usize, constants: Vec<OnnxInitializer>) -> Vec<u8> {
    let names: Vec<String> = (0..count).map(|at| format!("large{at}")).collect();
    let mut nodes: Vec<OnnxNode> = names.iter().map(|name| node(op_type, inputs, &[name], &[])).collect();
    nodes.push(node("Sum", &Vec::from_iter(names.iter().map(String::as_str).chain(["x"])), &["y"], &[]));
    encoded(nodes, constants, 1)
}

#[test]
fn small_file_with_gigabytes_of_tensors_is_refused_by_each_engine() {
    for (op_type, inputs) in [("ConstantOfShape", &["shape"][..]), ("Expand", &["x", "shape"])] {
        let file = sum_of(op_type, inputs, 8, vec![shape("shape", &[1, 1 << 25])]);
        ENGINES.iter().for_each(|engine| assert_refused(&file, *engine, "use a smaller model", 8));
    }
}

#[test]
fn tensors_that_fit_one_by_one_are_limited_together() {
    let text = OnnxInitializer { string_data: vec![vec![b'a'; 1 << 20]], ..constant("text", 8, &[], Vec::new()) };
    let copies = |each, count| sum_of("Expand", &["text", "shape"], count, vec![text.clone(), shape("shape", &[each])]);
    assert_refused(&copies(10, 1000), ENGINES[0], "96 MB of memory", 128);
    assert_refused(&copies(10_000, 1), ENGINES[0], "96 MB of memory", 8);
    let joined = encoded(vec![node("Concat", &["text"; 10_000], &["y"], &[])], vec![text], 1);
    assert_refused(&joined, ENGINES[0], "96 MB of memory", 8);
}

#[test]
fn endless_work_and_countless_axes_are_refused() {
    let square = node("Expand", &["x", "shape"], &["square"], &[]);
    let product = vec![square.clone(), node("MatMul", &["square", "square"], &["y"], &[])];
    let sum = vec![square, node("Sum", &["square"; 20], &["y"], &[])];
    for nodes in [product, sum] {
        assert_refused(&encoded(nodes, vec![shape("shape", &[1024, 1024])], 1), ENGINES[0], "too many values", 32);
    }
    assert_refused(&sum_of("Expand", &["x", "shape"], 1, vec![shape("shape", &[1; 100_000])]), ENGINES[0], "axes", 8);
}

#[test]
fn dense_networks_do_not_multiply_their_weights_in_memory() {
    let product = |output: &str| node("MatMul", &["x", "w"], &[output], &[]);
    let shared = (0..100).map(|at| product(&at.to_string())).chain([product("y")]).collect();
    for (nodes, dims) in [(shared, [256, 256]), (vec![product("y")], [1, 1 << 18])] {
        let file = encoded(nodes, vec![filled("w", &dims, 1.0)], dims[0]);
        let (result, used) =
            measured(|| ModelGraph::decode_for(&file, ENGINES[1])?.plan(Some(1), &[vec![dims[0] as usize]]).map(drop));
        assert!(result.is_ok() && used.peak_bytes < 16 << 20, "{result:?}, {used:?}");
    }
}

#[test]
fn graph_that_is_too_wide_for_a_full_batch_gets_smaller_ones() {
    let file = encoded(vec![node("MatMul", &["x", "w"], &["y"], &[])], vec![filled("w", &[1, 5000], 1.0)], 1);
    let (name, provider, path, digest, outputs, bindings, null_is_missing, steps) = Default::default();
    let inputs = schema(&[("x", DataType::Float32)]);
    let model =
        ModelSpec { name, provider, path, digest, inputs, outputs, bindings, batch_rows: 1024, null_is_missing, steps };
    assert_eq!(ModelRunner::from_registry_version(&model, &file).expect("loaded").batch_rows(), 256);
}

#[test]
fn large_file_with_a_fault_is_refused_without_a_copy_of_its_weights() {
    let weights = || filled("w", &[1, 9 << 18], 1.0);
    let product = |inputs: &[&str]| vec![node("MatMul", inputs, &["y"], &[])];
    let zeros = OnnxInitializer { int64_data: vec![0; 14 << 20], ..constant("w", 7, &[14 << 20], Vec::new()) };
    for (nodes, weights, expected) in [
        (product(&["x", "w"]), OnnxInitializer { dims: vec![1, 5], ..weights() }, "constant `w`"),
        (product(&["x", "v"]), weights(), "reads `v`"),
        (vec![node("MatMul", &["x", "w"], &["z"], &[])], weights(), "its output `y`"),
        (vec![node("Unknown", &["x", "w"], &["y"], &[])], weights(), "operator Unknown"),
        #[cfg(feature = "onnx")]
        (vec![node("Add", &["w", "three"], &["y"], &[])], weights(), "operator Add"),
        (product(&["x", "w"]), zeros, "too many parts"),
    ] {
        let file = encoded(nodes, vec![weights, filled("three", &[3], 1.0)], 1);
        assert_refused(&file, EngineChoice::Fastest, expected, 2);
    }
    assert_eq!(outline::check(&encoded(product(&["x", "w"]), vec![weights()], 1)), Ok(()));
}
