//! Explains files that cannot be imported: what the file is, and the Python line that exports its model to a supported format.
//! Files are recognized by their first bytes and by names that they contain. None is unpacked or executed.

use super::document::DocumentValue;
use std::path::Path;

const ACCEPTED: &str = "accepted: ONNX, XGBoost's JSON or UBJSON, LightGBM's text file, or an MLflow folder";

/// The number of bytes at each end of a file that are searched for names.
const SEARCHED_BYTES: usize = 64 << 10;

/// The libraries whose names are searched for in a pickle. The first one found owns the outermost object.
const LIBRARIES: [&str; 6] = ["sklearn", "xgboost", "lightgbm", "catboost", "torch", "keras"];

/// Returns the remedy for a model of `library`, which is a Python module or an MLflow flavor.
pub fn export_from(library: &str) -> String {
    let line = match library {
        "sklearn" => {
            r#"open("model.onnx", "wb").write(skl2onnx.to_onnx(model, X[:1].astype("float32")).SerializeToString())"#
        }
        "xgboost" => r#"model.save_model("model.json")"#,
        "lightgbm" => r#"getattr(model, "booster_", model).save_model("model.txt")"#,
        "catboost" => r#"model.save_model("model.onnx", format="onnx")"#,
        "torch" | "pytorch" => r#"torch.onnx.export(model.eval(), (example,), "model.onnx")"#,
        "keras" => r#"model.export("model.onnx", format="onnx")"#,
        "tensorflow" => {
            return "convert it with `python -m tf2onnx.convert --saved-model FOLDER --output model.onnx`".into();
        }
        _ => return "export the model to ONNX with the library that trained it".into(),
    };
    format!("load the model in Python and export it with `{line}`")
}

/// Explains a file that is not JSON, and that is not ONNX for the reason `not_onnx`.
pub fn file(file: &[u8], not_onnx: &str) -> String {
    let head = &file[..file.len().min(SEARCHED_BYTES)];
    let tail = &file[file.len().saturating_sub(SEARCHED_BYTES)..];
    let has = |name: &str| find(head, name).or_else(|| find(tail, name)).is_some();
    let starts = |magics: &[&[u8]]| magics.iter().any(|magic| file.starts_with(magic));

    let (what, remedy) = match file {
        [] => return format!("is empty; {ACCEPTED}"),
        [0x80, 2..=5, ..] => pickle(head),
        _ if starts(&[b"ccopy_reg\n", b"(dp0\n", b"(lp0\n"]) => pickle(head),
        [b'P', b'K', 3, 4, ..] if has("schema.json") => ("a skops file", export_from("sklearn")),
        [b'P', b'K', 3, 4, ..] if has("data.pkl") || has("archive_format") => ("a PyTorch file", export_from("torch")),
        [b'P', b'K', 3, 4, ..] if has("model.weights.") => ("a Keras file", export_from("keras")),
        [b'P', b'K', 3, 4, ..] => ("a ZIP archive", format!("unpack it; {ACCEPTED}")),
        // zlib, then gzip, bzip2, xz, lzma, LZ4 and Zstandard.
        [0x78, 0x01 | 0x5e | 0x9c | 0xda, ..] => ("a compressed joblib file", export_from("sklearn")),
        _ if starts(&[b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x5d\0\0", b"\x04\x22\x4d\x18", b"\x28\xb5\x2f\xfd"]) => {
            ("compressed", format!("unpack it, or if joblib wrote it, {}", export_from("sklearn")))
        }
        _ if starts(&[b"\x89HDF"]) => ("an HDF5 file, as Keras saves it", export_from("keras")),
        _ if starts(&[b"CBM1"]) => ("a CatBoost model", export_from("catboost")),
        [_, _, _, _, b'T', b'F', b'L', b'3', ..] => {
            let remedy = "convert it with `python -m tf2onnx.convert --tflite FILE --output model.onnx`";
            ("a TensorFlow Lite model", remedy.into())
        }
        [_, _, _, _, b'O', b'R', b'T', b'M', ..] => {
            ("in ONNX Runtime's own format", "use the original ONNX file".into())
        }
        [_, _, _, _, 0, 0, 0, 0, b'{', b'"', ..] => ("a safetensors file, which has no graph", export_from("torch")),
        _ if starts(&[b"version https://git-lfs"]) => {
            ("a Git LFS pointer", "fetch the model with `git lfs pull`".into())
        }
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => ("text in UTF-16", "save it as UTF-8".into()),
        [b'[', ..] if has("\"nodeid\"") => ("a dump of XGBoost's trees, which is incomplete", export_from("xgboost")),
        _ if starts(&[b"booster[0]"]) => ("a dump of XGBoost's trees, which is incomplete", export_from("xgboost")),
        [b'<', ..] if has("<PMML") => ("a PMML file", export_from("")),
        _ if is_binary_xgboost(file) => ("in XGBoost's old binary format", export_from("xgboost")),
        [0x08, 0x01, 0x12, ..] if has("saver_filename") => ("a TensorFlow SavedModel", export_from("tensorflow")),
        _ => return format!("is not an ONNX model: {not_onnx}; {ACCEPTED}"),
    };
    format!("is {what}; {remedy}")
}

/// Explains a JSON or UBJSON document that is not an XGBoost model.
pub fn document(document: &DocumentValue) -> String {
    let has = |name: &str| document.get(name).is_some();
    let (what, library) = if has("learner") || has("Config") {
        ("XGBoost's configuration or internal state, not a saved model", "xgboost")
    } else if has("tree_info") {
        ("a JSON dump of a LightGBM model", "lightgbm")
    } else if has("features_info") {
        ("a CatBoost model", "catboost")
    } else if has("class_name") {
        ("the architecture of a Keras model", "keras")
    } else {
        return format!("is JSON, but not an XGBoost model: it has no `learner`; {ACCEPTED}");
    };
    format!("is {what}; {}", export_from(library))
}

/// Explains a folder that is not an MLflow model.
pub fn folder(folder: &Path) -> String {
    if folder.join("saved_model.pb").exists() {
        format!("is a TensorFlow SavedModel; {}", export_from("tensorflow"))
    } else {
        format!("is a folder without MLflow's file `MLmodel`; {ACCEPTED}")
    }
}

fn pickle(head: &[u8]) -> (&'static str, String) {
    let found = LIBRARIES.into_iter().filter_map(|library| Some((find(head, library)?, library))).min();
    let what = "a Python pickle or joblib file, which is never loaded because it can run any code";
    (what, export_from(found.map_or("sklearn", |(_, library)| library)))
}

/// The old format has a header of 136 bytes, followed by the names of the objective and of the booster.
fn is_binary_xgboost(file: &[u8]) -> bool {
    let names = file.get(136..).map_or(&[][..], |rest| &rest[..rest.len().min(80)]);
    file.starts_with(b"binf") || ["\0gbtree", "\0gblinear", "\0dart"].iter().any(|name| find(names, name).is_some())
}

fn find(bytes: &[u8], name: &str) -> Option<usize> {
    bytes.windows(name.len()).position(|window| window == name.as_bytes())
}
