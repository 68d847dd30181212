//! Tests how declared columns are bound to a graph, and what happens to rows with NULL, NaN or unknown values.

use super::*;

/// Returns the values of a FLOAT output for one row of inputs 1, 2, 3…, or the refusal.
fn first_row(file: &tempfile::NamedTempFile, inputs: &[&str], outputs: &[&str]) -> Result<Vec<f32>, String> {
    let declared = |names: &[&str]| schema(&Vec::from_iter(names.iter().map(|name| (*name, DataType::Float32))));
    let model =
        inspect(file.path(), &declared(inputs), &declared(outputs), &BTreeMap::new()).map_err(|it| it.message)?;
    let args = Vec::from_iter((1..=inputs.len()).map(|at| Arc::new(Float64Array::from(vec![at as f64])) as ArrayRef));
    let found = ModelRunner::load(&model).expect("loaded").predict(&args, 1).expect("predicted");
    Ok(found.iter().flat_map(floats).flatten().collect())
}

fn runner(file: &tempfile::NamedTempFile, inputs: &[(&str, DataType)], output: DataType, missing: bool) -> ModelRunner {
    let model = inspect(file.path(), &schema(inputs), &schema(&[("out", output)]), &BTreeMap::new()).expect("accepted");
    ModelRunner::load(&ModelSpec { null_is_missing: missing, ..model }).expect("loaded")
}

#[test]
fn named_inputs_are_fed_by_name() {
    let names = ["air_temp", "Speed", "wear"];
    let inputs = names.iter().map(|name| info(name, 1, &[None, Some(1)])).collect();
    let file = write(vec![node("Concat", &names, &["y"], &[("axis", Value::Int(1))])], inputs, &["y"]);
    let fed = |inputs| first_row(&file, inputs, &["a", "b", "c"]);
    assert_eq!(fed(&["wear", "air temp", "speed"]), Ok(vec![2.0, 3.0, 1.0]));
    assert_eq!(fed(&["wear", "air_temp", "rpm"]), Ok(vec![2.0, 3.0, 1.0]));
    assert_eq!(fed(&["a", "speed", "c"]), Ok(vec![1.0, 2.0, 3.0]));
    assert!(fed(&["wear", "b", "c"]).is_err_and(|error| error.contains("`air_temp`, `Speed`, `wear`")));
}

#[test]
fn a_single_probability_is_that_of_the_second_class_or_refused() {
    let labels = ("classlabels_int64s", Value::Ints(&[0, 1]));
    let classifier = || vec![stump("TreeEnsembleClassifier", [0.25, 0.75], "NONE", std::slice::from_ref(&labels))];
    for outputs in [["label", "probabilities"], ["probabilities", "label"]] {
        assert_eq!(first_row(&write(classifier(), matrix(1), &outputs), &["a"], &["p"]), Ok(vec![0.25]));
    }
    let softmax = |classes| write(vec![node("Softmax", &["x"], &["y"], &[])], matrix(classes), &["y"]);
    assert!(first_row(&softmax(2), &["a", "b"], &["p"]).is_ok_and(|p| (p[0] - 0.731_058_6).abs() < 1e-6));
    assert!(first_row(&softmax(3), &["a", "b", "c"], &["p"]).is_err_and(|error| error.contains("'onnx.outputs'")));
    let two = write(
        vec![node("Neg", &["x"], &["low"], &[]), node("Abs", &["x"], &["high"], &[])],
        matrix(1),
        &["low", "high"],
    );
    assert!(first_row(&two, &["a"], &["high", "other"]).is_err_and(|error| error.contains("'onnx.outputs'")));
}

#[test]
fn null_is_skipped_and_counted_or_passed_as_a_missing_value() {
    let missing = ("nodes_missing_value_tracks_true", Value::Ints(&[1, 0, 0]));
    let file = write(vec![stump("TreeEnsembleRegressor", [1.0, 2.0], "NONE", &[missing])], matrix(1), &["y"]);
    let args: [ArrayRef; 1] = [Arc::new(Int64Array::from(vec![None, Some(9), None]))];
    for (missing, expected, skipped) in [(false, None, 2), (true, Some(1.0), 0)] {
        let runner = runner(&file, &[("a", DataType::Int64)], DataType::Float32, missing);
        let found = runner.predict_or_null(&args, 3).expect("predicted");
        assert_eq!((floats(&found.columns[0]), found.skipped), (vec![expected, Some(2.0), expected], skipped));
    }
}

#[test]
fn an_unknown_category_fails_only_its_own_row() {
    let encoder = node(
        "OneHotEncoder",
        &["x"],
        &["hot"],
        &[("cats_strings", Value::Texts(&["a", "b"])), ("zeros", Value::Int(0))],
    );
    let position = node("ArgMax", &["hot"], &["y"], &[("axis", Value::Int(-1))]);
    let file = write(vec![encoder, position], vec![info("x", 8, &[None, Some(1)])], &["y"]);
    let kinds: ArrayRef = Arc::new(arrow_array::StringArray::from(vec![Some("b"), Some("new"), None, Some("a")]));
    let runner = runner(&file, &[("x", DataType::String)], DataType::Int64, false);
    let found = runner.predict_or_null(&[kinds], 4).expect("predicted");
    assert_eq!(Vec::from_iter(found.columns[0].as_primitive::<Int64Type>()), [Some(1), None, None, Some(0)]);
    assert_eq!((found.skipped, found.failed), (1, 1));
    assert!(found.error.is_some_and(|error| error.message.contains("OneHotEncoder has no category 'new'")));
}

#[test]
fn a_flag_is_null_where_its_score_is_nan() {
    let file = write(vec![node("Sigmoid", &["x"], &["y"], &[])], matrix(1), &["y"]);
    let values: ArrayRef = Arc::new(Float64Array::from(vec![1.0, f64::NAN, -1.0]));
    let found = runner(&file, &[("x", DataType::Float64)], DataType::Boolean, false).predict(&[values], 3);
    assert_eq!(Vec::from_iter(found.expect("predicted")[0].as_boolean()), [Some(true), None, Some(false)]);
}

#[test]
fn only_graphs_that_treat_rows_separately_get_batches() {
    for (axis, batch, rows) in [(1, None, 1024), (1, Some(1), 1024), (0, None, 1)] {
        let softmax = node("Softmax", &["x"], &["y"], &[("axis", Value::Int(axis))]);
        let file = write(vec![softmax], vec![info("x", 1, &[batch, Some(2)])], &["y"]);
        let runner = runner(&file, &[("x", array(DataType::Float32))], array(DataType::Float32), false);
        assert_eq!(runner.batch_rows(), rows, "axis {axis}, batch {batch:?}");
    }
}
