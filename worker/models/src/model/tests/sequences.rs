//! Nested arrays, open axes, and graphs whose batch axis is second.

use super::*;
use arrow_array::builder::{Float32Builder, ListBuilder};

/// A graph that sums its input over `axes`, and drops them.
fn sums(shape: &[Option<i64>], axes: &[i64]) -> tempfile::NamedTempFile {
    let count = ("value_ints", Value::Ints(axes));
    let nodes = vec![
        node("Constant", &[], &["axes"], &[count]),
        node("ReduceSum", &["x", "axes"], &["y"], &[("keepdims", Value::Int(0))]),
    ];
    write(nodes, vec![info("x", 1, shape)], &["y"])
}

/// Scores arrays of ones with these lengths of inner arrays. Returns the results, and the number of failed rows.
fn scores(file: &tempfile::NamedTempFile, shape: Option<&str>, rows: &[&[usize]]) -> (Vec<Option<f32>>, usize) {
    let (inputs, outputs) = (schema(&[("x", array(array(DataType::Float32)))]), schema(&[("y", DataType::Float32)]));
    let steps: BTreeMap<String, String> = shape.map(|shape| ("onnx.shape".into(), shape.into())).into_iter().collect();
    let model = inspect(file.path(), &inputs, &outputs, &steps).expect("accepted");
    let mut column = ListBuilder::new(ListBuilder::new(Float32Builder::new()));
    // The first row is cut off, so that the column has an offset.
    for lengths in [&[1][..]].iter().chain(rows) {
        lengths.iter().for_each(|length| column.values().append_value(vec![Some(1.0); *length]));
        column.append(true);
    }
    let column: ArrayRef = Arc::new(column.finish().slice(1, rows.len()));
    let found = ModelRunner::load(&ModelSpec { steps, ..model })
        .and_then(|it| it.predict_or_null(&[column], rows.len()))
        .expect("scored");
    (found.columns[0].as_primitive::<Float32Type>().iter().collect(), found.failed)
}

const ROWS: [&[usize]; 7] = [&[3], &[3, 3], &[2, 2, 2], &[4, 2], &[], &[3, 3], &[3; 9]];
const OF_TWO_STEPS: [Option<f32>; 7] = [None, Some(6.0), None, None, None, Some(6.0), None];

#[test]
fn nested_array_must_have_the_length_of_each_axis() {
    assert_eq!(scores(&sums(&[None, Some(2), Some(3)], &[1, 2]), None, &ROWS), (OF_TWO_STEPS.into(), 5));
    assert_eq!(scores(&sums(&[None, None, Some(3)], &[1, 2]), Some("2, 3"), &ROWS), (OF_TWO_STEPS.into(), 5));
}

#[test]
fn open_axis_takes_more_lengths_than_plans_are_kept() {
    let file = sums(&[None, None, Some(3)], &[1, 2]);
    assert_eq!(scores(&file, None, &ROWS), (vec![Some(3.0), Some(6.0), None, None, None, Some(6.0), Some(27.0)], 3));
    let rows: Vec<&[usize]> = (1..=12).rev().map(|length| &[3; 12][..length]).collect();
    assert!(scores(&file, None, &rows).0.into_iter().eq((1..=12u8).rev().map(|length| Some(f32::from(3 * length)))));
}

#[test]
fn batch_axis_may_be_second_and_an_output_may_have_no_axes() {
    for (file, shape) in [
        (sums(&[Some(2), Some(1), Some(3)], &[0, 2]), None),
        (sums(&[None, Some(1), Some(3)], &[0, 1, 2]), Some("2,3")),
        (sums(&[None, Some(2), Some(3)], &[0, 1, 2]), None),
    ] {
        assert_eq!(scores(&file, shape, &ROWS), (OF_TWO_STEPS.into(), 5), "{shape:?}");
    }
}

#[test]
fn recurrent_layer_shows_that_time_is_the_first_axis() {
    for (op_type, is_time_major) in [("Tanh", true), ("Transpose", false)] {
        let graph = OnnxGraph {
            node: vec![node(op_type, &["x"], &["a"], &[]), node("GRU", &["a", "w"], &["y"], &[])],
            ..OnnxGraph::default()
        };
        assert_eq!(graph_input::feeds_recurrent_layer(&graph, "x"), is_time_major);
    }
}
