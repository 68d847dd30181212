//! Tests that tract keeps NaN, and that ordinary rows do not pay for it.

use super::*;
use crate::model::engine::EngineChoice;
use crate::model::graph::ModelGraph;
use crate::model::runtime::InferencePlan;
use crate::model::tract::TractPlan;

fn plan(file: &[u8], rows: Option<usize>) -> InferencePlan {
    ModelGraph::decode_for(file, EngineChoice::Tract).and_then(|it| it.plan(rows, &[vec![2]])).expect("compiled").0
}

/// Scores rows of two values, and returns whether each value of the output is NaN.
fn nans(plan: &InferencePlan, values: &[f32]) -> Vec<bool> {
    let input = Tensor::new(vec![values.len() / 2, 2], TensorValues::Float32(values.to_vec()));
    let outputs = plan.run(vec![input], false).expect("scored");
    outputs[0].floats().expect("numbers").iter().map(|value| value.is_nan()).collect()
}

fn step(op_type: &str, inputs: &[&str], output: &str) -> OnnxNode {
    node(op_type, inputs, &[output], &[])
}

#[test]
fn statically_quantized_network_scores_nan_only_for_a_row_with_nan() {
    let constants =
        vec![filled("scale", &[], 0.1), constant("zero", 3, &[], vec![0]), constant("w", 3, &[2, 1], vec![3, 5])];
    let quantize = |input| step("QuantizeLinear", &[input, "scale", "zero"], "q");
    let dequantize = |input, output| step("DequantizeLinear", &[input, "scale", "zero"], output);
    let layer = |input| {
        [dequantize("w", "weights"), step("MatMul", &[input, "weights"], "sum"), step("Sigmoid", &["sum"], "y")]
    };
    let plain = [&[quantize("x"), dequantize("q", "d")][..], &layer("d")].concat();
    let transposed =
        [step("Transpose", &["x"], "t"), quantize("t"), dequantize("q", "d"), step("Transpose", &["d"], "e")];
    let integers = step("QLinearMatMul", &["q", "scale", "zero", "w", "scale", "zero", "scale", "zero"], "p");
    let logarithm = [&[step("Log", &["x"], "log"), quantize("log"), dequantize("q", "d")][..], &layer("d")].concat();
    for (nodes, bad) in [
        (plain, f32::NAN),
        ([&transposed[..], &layer("e")].concat(), f32::NAN),
        (vec![quantize("x"), integers, dequantize("p", "y")], f32::NAN),
        (logarithm, -1.0),
    ] {
        let file = encoded(nodes, constants.clone(), 2);
        for plan in [plan(&file, Some(2)), plan(&file, None)] {
            assert_eq!(nans(&plan, &[1.0, bad, 1.0, 2.0]), [true, false]);
            assert_eq!(nans(&plan, &[1.0, 2.0, 1.0, 2.0]), [false, false]);
        }
        assert_eq!(nans(&plan(&file, Some(1)), &[bad, 1.0]), [true]);
    }
}

#[test]
fn ordinary_rows_skip_the_corrections_unless_the_graph_can_compute_nan() {
    let network = |first: OnnxNode, weight: f32| {
        let layers = [step("MatMul", &["in", "w"], "a"), step("Relu", &["a"], "b"), step("MatMul", &["b", "v"], "c")];
        let nodes = [&[first][..], &layers, &[step("Sigmoid", &["c"], "y")]].concat();
        let constants = [("w", &[2, 8][..], weight), ("v", &[8, 1], 0.5), ("two", &[], 2.0), ("zero", &[], 0.0)];
        plan(&encoded(nodes, constants.map(|(name, dims, value)| filled(name, dims, value)).into(), 2), Some(2))
    };
    let scaled = network(step("Div", &["x", "two"], "in"), 0.5);
    let tract: &TractPlan = (&*scaled as &dyn std::any::Any).downcast_ref().expect("the engine is tract");
    let (all, fused) = tract.node_counts();
    assert!(fused.is_some_and(|fused| fused + 2 <= all), "{fused:?} of {all} nodes");
    assert_eq!(nans(&scaled, &[1.0, 2.0, f32::NAN, 2.0]), [false, true]);
    assert_eq!(nans(&scaled, &[1.0, 2.0, f32::INFINITY, f32::NEG_INFINITY]), [false, true]);
    assert_eq!(nans(&network(step("Sqrt", &["x"], "in"), 0.5), &[1.0, 2.0, -1.0, 2.0]), [false, true]);
    assert_eq!(nans(&network(step("Div", &["x", "zero"], "in"), 0.5), &[0.0; 4]), [true, true]);
    assert_eq!(nans(&network(step("Neg", &["x"], "in"), f32::NAN), &[1.0; 4]), [true, true]);
}
