//! Tests statically quantized graphs. The expected values are those of ONNX Runtime 1.32.

use super::*;
use crate::model::graph::ModelGraph;
use onnx::OnnxInitializer;

const UINT8: i32 = 2;
const INT8: i32 = 3;

/// Runs `nodes` on rows of two values, and compares the integers in the tensor `result`.
fn assert_integers(mut nodes: Vec<OnnxNode>, constants: Vec<OnnxInitializer>, input: &[f32], expected: &[f32]) {
    nodes.push(node("Cast", &["result"], &["y"], &[("to", Value::Int(1))]));
    let graph = ModelGraph::decode(&encoded(nodes, constants, 2)).expect("the graph is supported");
    let row_count = input.len() / 2;

    for planned_rows in [Some(row_count), None] {
        let (plan, _) = graph.plan(planned_rows, &[vec![2]]).expect("the graph compiles");
        let tensor = Tensor::new(vec![row_count, 2], TensorValues::Float32(input.to_vec()));
        let outputs = plan.run(vec![tensor], false).expect("the graph runs");

        assert_eq!(&outputs[0].floats().expect("numbers")[..], expected, "planned for {planned_rows:?} rows");
    }
}

fn quantize_input(output: &str) -> OnnxNode {
    node("QuantizeLinear", &["x", "scale", "zero"], &[output], &[])
}

fn make_constants(integer_type: i32, zero_point: i8) -> Vec<OnnxInitializer> {
    vec![filled("scale", &[], 0.1), constant("zero", integer_type, &[], vec![zero_point.cast_unsigned()])]
}

#[test]
fn very_large_values_saturate_at_their_own_end_of_the_range() {
    let input = [u32::MAX as f32, f32::INFINITY, -(u32::MAX as f32), f32::NEG_INFINITY];
    let nodes = vec![quantize_input("result")];

    assert_integers(nodes.clone(), make_constants(UINT8, 10), &input, &[255.0, 255.0, 0.0, 0.0]);
    assert_integers(nodes, make_constants(INT8, -10), &input, &[127.0, 127.0, -128.0, -128.0]);
}

#[test]
fn values_between_two_steps_round_as_in_onnx_runtime() {
    let input = [0.05, 0.15, 0.25, 0.35, 1.55, 2.35, 4.95, 9.15];
    let expected = [0.0, 2.0, 2.0, 4.0, 15.0, 23.0, 49.0, 91.0];

    assert_integers(vec![quantize_input("result")], make_constants(UINT8, 0), &input, &expected);
}

#[test]
fn each_column_can_have_its_own_scale_and_zero_point() {
    let scales = constant("scale", 1, &[2], [0.5_f32, 2.0].map(f32::to_le_bytes).concat());
    let zero_points = constant("zero", INT8, &[2], [1, -3].map(i8::cast_unsigned).into());
    let input = [1.0, 1.0, -3.0, 300.0];

    assert_integers(vec![quantize_input("result")], vec![scales, zero_points], &input, &[3.0, -3.0, -5.0, 127.0]);
}

#[test]
fn signed_output_without_a_zero_point_keeps_negative_values() {
    let quantize = node("QuantizeLinear", &["x", "scale"], &["result"], &[("output_dtype", Value::Int(INT8.into()))]);

    assert_integers(vec![quantize], vec![filled("scale", &[], 0.5)], &[-3.0, 100.0], &[-6.0, 127.0]);
}

#[test]
fn quantized_operator_over_a_row_sees_the_whole_row() {
    for (operator, expected) in [
        ("Softmax", [13.0, 37.0, 25.0, 25.0]),
        ("LogSoftmax", [-66.0, -16.0, -35.0, -35.0]),
        ("Hardmax", [0.0, 50.0, 50.0, 0.0]),
    ] {
        let nodes = vec![
            quantize_input("integers"),
            node("DequantizeLinear", &["integers", "scale", "zero"], &["floats"], &[]),
            node(operator, &["floats"], &["scores"], &[]),
            node("QuantizeLinear", &["scores", "score_scale", "zero"], &["result"], &[]),
        ];
        let mut constants = make_constants(INT8, 0);
        constants.push(filled("score_scale", &[], 0.02));

        assert_integers(nodes, constants, &[1.0, 2.0, 3.0, 3.0], &expected);
    }
}
