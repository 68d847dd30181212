//! Imported models predict what XGBoost and LightGBM predict.

use super::*;
use crate::model::{ModelRunner, inspect};
use arrow_array::cast::AsArray;
use arrow_array::types::{Float64Type, Int64Type};
use arrow_array::{ArrayRef, Float64Array, StringArray};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Scores the case's rows as a job with `'path'` does, and describes the first difference from the recording.
fn compare(case: &RecordedCase, path: &Path) -> Result<(), String> {
    let column = |(name, values): &(String, Vec<Value>)| -> (Field, ArrayRef) {
        if values.iter().any(Value::is_string) {
            let values = StringArray::from_iter(values.iter().map(Value::as_str));
            return (Field::new(name, DataType::String, true), Arc::new(values));
        }
        let values = Float64Array::from_iter_values(values.iter().map(|value| value.as_f64().unwrap_or(f64::NAN)));
        (Field::new(name, DataType::Float64, true), Arc::new(values))
    };
    let (inputs, columns): (Vec<Field>, Vec<ArrayRef>) = case.inputs.iter().map(column).unzip();
    let label_type = |label: &Value| if label.is_string() { DataType::String } else { DataType::Int64 };
    let label = case.labels.first().map(|label| Field::new("class", label_type(label), true));
    let scores = case.scores.first().map(|_| Field::new("scores", DataType::Array(DataType::Float64.into()), true));
    let outputs = Schema::new(label.into_iter().chain(scores).collect());
    let model = inspect(path, &Schema::new(inputs), &outputs, &BTreeMap::new()).map_err(|error| error.message)?;
    let found = ModelRunner::load(&model).and_then(|runner| runner.predict(&columns, columns[0].len()));
    let found = found.map_err(|error| error.message)?;
    for (row, expected) in case.labels.iter().enumerate() {
        let label: Value = match found[0].as_string_opt::<i32>() {
            Some(names) => names.value(row).into(),
            None => found[0].as_primitive::<Int64Type>().value(row).into(),
        };
        if label != *expected {
            return Err(format!("row {row}: {label} instead of {expected}"));
        }
    }
    for (row, expected) in case.scores.iter().enumerate() {
        let scores = found[found.len() - 1].as_list::<i32>().value(row);
        let scores = scores.as_primitive::<Float64Type>().values();
        let is_close = |(found, expected): (&f64, &f64)| (found - expected).abs() <= 2e-5 * expected.abs().max(1.0);
        if scores.len() != expected.len() || !scores.iter().zip(expected).all(is_close) {
            return Err(format!("row {row}: {scores:?} instead of {expected:?}"));
        }
    }
    Ok(())
}

#[test]
fn recorded_models_predict_as_their_libraries_in_every_build() {
    let folder = std::env::var_os("EDGEFLOW_BOOSTER_RECORDINGS").map_or_else(testdata, PathBuf::from);
    let work = tempfile::tempdir().expect("a temporary directory");
    // The name suggests another format: only the content counts.
    let path = work.path().join("model.onnx");
    let (mut cases, mut failures) = (0, Vec::new());
    for entry in std::fs::read_dir(folder).expect("a folder of recordings") {
        let library = entry.expect("readable").path();
        for case in recording(&library) {
            cases += 1;
            std::fs::write(&path, case.bytes()).expect("writable");
            let failure = match (&case.refused, import(case.bytes())) {
                (Some(expected), Err(error)) if error.contains(expected) => None,
                (_, Err(error)) => Some(error),
                (Some(_), Ok(_)) => Some("is not refused".into()),
                (None, Ok(model)) if !is_interpreted(&model.onnx) => Some("needs the full build".into()),
                (None, Ok(_)) => compare(&case, &path).err(),
            };
            failures.extend(failure.map(|failure| format!("{}, {}: {failure}", library.display(), case.name)));
        }
    }
    assert!(cases >= 30 && failures.is_empty(), "of {cases} cases:\n{}", failures.join("\n"));
    println!("{cases} cases");
}

#[test]
fn editors_and_formatters_do_not_change_a_model() {
    let json = recorded_text("xgboost-3.2.0", "reg:squarederror codes");
    let text = recorded_text("lightgbm-4.7.0", "binary with categories");
    let pretty = format!("{:#}", serde_json::from_str::<Value>(&json).expect("JSON"));
    let onnx = |file: &str| import(file).expect("accepted").onnx;
    assert!(onnx(&pretty) == onnx(&json));
    for file in [pretty, text] {
        let windows = file.replace('\n', " \r\n");
        for variant in [format!("\u{feff}{windows}"), format!("\n\n{file}\n\n"), file.trim_end().into()] {
            assert!(onnx(&variant) == onnx(&file), "{}", &variant[..20]);
        }
    }
}

#[test]
fn named_features_are_inputs_and_numbered_features_are_a_matrix() {
    let signature = |library, name| {
        let onnx = import(recorded(library, name)).expect("accepted").onnx;
        crate::model::trial::check(None, &onnx).expect("it runs")
    };
    assert_eq!(signature("xgboost-3.2.0", "reg:gamma"), "`input` f32 [N, 3] → `value` f32 [N, 1]");
    assert!(signature("lightgbm-4.7.0", "binary matrix").starts_with("`input` f64 [N, 3] → `label`"));
    assert!(signature("lightgbm-4.7.0", "binary matrix of floats").starts_with("`input` f32 [N, 3] → `label`"));
    assert_eq!(
        signature("lightgbm-4.7.0", "regression of roots"),
        "`torque` f64 [N, 1], `value` f64 [N, 1], `label` f64 [N, 1] → `value_` f32 [N, 1]"
    );
}

#[test]
fn notice_reports_the_trees_used_after_early_stopping() {
    let notices = |name| import(recorded("xgboost-3.2.0", name)).expect("accepted").notices.concat();
    assert!(notices("binary stopped").contains("the first 1 of 3 trees"));
    assert!(notices("reg:squarederror stopped").contains("all 3 trees are used"));
    assert_eq!(notices("binary"), "");
}

#[test]
fn plan_identifies_a_converted_model_by_its_original_file() {
    let model = import(recorded("xgboost-3.2.0", "binary")).expect("accepted");
    assert!(model.digest.ends_with(&format!("bytes:{}", recorded("xgboost-3.2.0", "binary").len())));
    assert_eq!(ImportedModel::embedded(model.onnx.clone(), &model.digest).digest, model.digest);
    // Plans of earlier releases have this digest for an ONNX file, which is passed on unchanged.
    let plain = import(model.onnx.clone()).expect("accepted");
    assert_eq!(plain.digest, format!("crc32:{:08x},bytes:{}", crc32fast::hash(&model.onnx), model.onnx.len()));
    assert!(plain.onnx == model.onnx);
    assert_ne!(ImportedModel::embedded(Vec::new(), &plain.digest).digest, plain.digest);
}
