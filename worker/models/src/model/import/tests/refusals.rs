//! What cannot be imported is refused by name, with a remedy, and never guessed.

use super::*;

#[test]
fn other_formats_are_named_with_their_export() {
    let legacy = [&[0; 136][..], b"\x0f\0\0\0\0\0\0\0binary:logistic\x06\0\0\0\0\0\0\0gbtree"].concat();
    let cases: &[(&[u8], &str, &str)] = &[
        (b"\x80\x04\x95\x10\x8c\x10sklearn.pipeline\x8c\x07xgboost", "pickle", "skl2onnx.to_onnx("),
        (b"\x80\x05\x95\x10\x8c\x0fxgboost.sklearn", "pickle", "save_model(\"model.json\")"),
        (b"ccopy_reg\n_reconstructor\np0\n(clightgbm.sklearn\n", "pickle", "save_model(\"model.txt\")"),
        (b"\x80\x02\x8a\x0al\xfc\x9cF\xf9 j\xa8P\x19.ctorch._utils", "pickle", "torch.onnx.export("),
        (b"\x78\x5e\xed\x9d", "joblib", "skl2onnx"),
        (b"\x1f\x8b\x08\x00", "compressed", "unpack it"),
        (b"PK\x03\x04\x14\0schema.json", "skops", "skl2onnx"),
        (b"PK\x03\x04\0\0model/data.pkl", "PyTorch", "torch.onnx.export("),
        (b"PK\x03\x04\0\0model.weights.h5", "Keras", "format=\"onnx\""),
        (b"PK\x03\x04\0\0model/MLmodel", "ZIP", "unpack it"),
        (b"\x89HDF\r\n\x1a\n", "Keras", "model.export("),
        (b"CBM1\x10\0\0\0", "CatBoost", "save_model(\"model.onnx\", format=\"onnx\")"),
        (b"\x1c\0\0\0TFL3", "TensorFlow Lite", "tf2onnx"),
        (b"\x14\0\0\0ORTM", "ONNX Runtime", "original"),
        (b"\x40\0\0\0\0\0\0\0{\"w\":{}}", "safetensors", "torch.onnx.export("),
        (b"version https://git-lfs.github.com/spec/v1\n", "Git LFS", "git lfs pull"),
        (b"\xff\xfe{\0", "UTF-16", "UTF-8"),
        (b"booster[0]:\n0:[f0<1]", "dump of XGBoost", "save_model("),
        (b"[\n  { \"nodeid\": 0 }]", "dump of XGBoost", "save_model("),
        (&legacy, "old binary format", "save_model(\"model.json\")"),
        (br#"{"learner": {"learner_train_param": {}}}"#, "configuration", "save_model("),
        (br#"{"name": "tree", "tree_info": []}"#, "LightGBM", "save_model(\"model.txt\")"),
        (br#"{"features_info": {}, "oblivious_trees": []}"#, "CatBoost", "format=\"onnx\""),
        (br#"{"rows": 1}"#, "not an XGBoost model", "accepted: ONNX"),
        (b"a,b\n1,2\n", "not an ONNX model", "accepted: ONNX"),
        (b"", "empty", "accepted: ONNX"),
    ];
    let is_supported = |file: &[u8]| cfg!(feature = "vision") && crate::model::stored_steps::is_tflite(file);
    for (file, what, remedy) in cases.iter().filter(|(file, ..)| !is_supported(file)) {
        let error = refusal(*file);
        assert!(error.contains(what) && error.contains(remedy), "{what}: {error}");
    }
}

/// Asserts that `file` is refused with `expected` once its first `from` is replaced by `to`.
fn assert_refused_edits(file: &str, edits: &[(&str, &str, &str)]) {
    for (from, to, expected) in edits {
        assert!(file.contains(from), "{from}");
        let error = refusal(file.replacen(from, to, 1));
        assert!(error.contains(expected), "{to}: {error}");
    }
}

#[test]
fn unknown_or_inconsistent_parts_of_xgboost_are_named() {
    assert_refused_edits(
        &recorded_text("xgboost-3.2.0", "reg:logistic"),
        &[
            ("\"reg:logistic\"", "\"reg:new\\n\"", "objective `reg:new\\n` is not supported"),
            ("\"name\":\"gbtree\"", "\"name\":\"gbnew\"", "booster `gbnew` is not supported"),
            ("\"split_type\":[0", "\"split_type\":[2", "`split_type` 2 is not supported"),
            ("\"split_type\":[0", "\"split_type\":[1", "node 0: the categories of a categorical split are missing"),
            ("\"left_children\":[1", "\"left_children\":[0", "tree 0 is invalid: node 0 is reached twice"),
            ("\"left_children\":[1", "\"left_children\":[99", "node 99 does not exist"),
            ("\"right_children\":[2,", "\"right_children\":[", "`right_children` has"),
            ("\"split_indices\":[", "\"split_indices\":[7", "has only 3 features"),
            ("\"tree_info\":[0", "\"tree_info\":[1", "output 2, but the model has only 1"),
            ("\"num_trees\":\"3\"", "\"num_trees\":\"4\"", "`num_trees`"),
            ("\"[2E-1]\"", "\"[2]\"", "`base_score` `[2]`"),
            ("\"[2E-1]\"", "\"[2E-1,2E-1]\"", "`base_score`"),
            ("\"num_target\":\"1\"", "\"num_target\":\"2000000000\"", "2000000000 classes or targets"),
        ],
    );
}

#[test]
fn unknown_or_inconsistent_parts_of_lightgbm_are_named() {
    assert_refused_edits(
        &recorded_text("lightgbm-4.7.0", "binary with categories"),
        &[
            ("objective=binary sigmoid:1", "objective=new", "objective `new` is not supported"),
            ("sigmoid:1", "sigmoid:1 shift:2", "objective `binary sigmoid:1 shift:2` is not supported"),
            ("version=v4", "version=v5", "format `v5` is not supported"),
            ("decision_type=", "decision_type=9", "is not supported"),
            ("num_leaves=15", "num_leaves=2000000000", "`leaf_value` does not have 2000000000 entries"),
            ("max_feature_idx=3", "max_feature_idx=2000000000", "2000000001 features"),
            ("tree_sizes=", "tree_sizes=1 ", "`tree_sizes`"),
            ("cat_boundaries=0", "cat_boundaries=99", "`cat_boundaries`"),
            ("\"mill\"", "\"pump\"", "feature `kind` are repeated"),
            ("\"mill\"", "7", "all strings or all numbers"),
            ("pandas_categorical:[", "pandas_categorical:[[1], [2], ", "which features"),
        ],
    );
}

#[test]
fn categories_are_not_given_to_one_of_two_equally_likely_features() {
    let file = recorded_text("lightgbm-4.7.0", "regression with codes and categories");
    let codes = file.split("feature_infos=").nth(1).and_then(|rest| rest.split(' ').next()).expect("a feature");
    assert_refused_edits(&file, &[(codes, "-1:0:1:2:3", "which features")]);
}

#[test]
fn file_that_is_cut_short_is_refused() {
    let text = recorded_text("lightgbm-4.7.0", "regression with large categories");
    for (part, expected) in
        [("Tree=2", "cut short"), ("[learning_rate", "cut short"), (", 1099511627777", "pandas_categorical")]
    {
        let end = text.find(part).expect("a part of the file");
        assert!(refusal(&text[..end]).contains(expected), "{part}");
    }
    for file in [recorded("xgboost-3.2.0", "binary"), recorded("xgboost-3.2.0", "reg:gamma")] {
        for end in (2..file.len()).step_by(7) {
            assert!(refusal(&file[..end]).starts_with("is not valid"), "{end}");
        }
    }
}
