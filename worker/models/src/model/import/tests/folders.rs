//! Models of several files: ONNX with external data, and MLflow folders.

use super::*;
use std::fs;
use std::os::unix::fs::symlink;
use tempfile::TempDir;

/// A folder `model` with `files`, inside a temporary directory.
fn folder(files: &[(&str, &[u8])]) -> (TempDir, PathBuf) {
    let work = tempfile::tempdir().expect("a temporary directory");
    let folder = work.path().join("model");
    fs::create_dir(&folder).expect("writable");
    files.iter().for_each(|(name, bytes)| fs::write(folder.join(name), bytes).expect("writable"));
    (work, folder)
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    ImportedModel::read(path).map(|model| model.onnx).map_err(|error| error.message)
}

#[test]
fn external_tensors_are_embedded_wherever_they_are_and_nothing_else_changes() {
    let data: Vec<u8> = (0..=255).cycle().take(1000).collect();
    // A constant inside a subgraph, which is long enough to widen the length prefixes around it.
    let nested = |tensor: Vec<u8>| field(1, field(5, field(6, field(1, field(5, field(5, tensor))))));
    let w =
        external_tensor("w", &[2, 1], &[("location", "./a"), ("offset", "992"), ("length", "8"), ("checksum", "0")]);
    let saved = linear_model(&w, &nested(external_tensor("c", &[200], &[("location", "b")])));
    let (_work, folder) = folder(&[("m.onnx", &saved), ("a", &data), ("b", &data[1..])]);
    let embedded = |name, dims, values: &[u8]| [tensor_header(name, dims), field(9, values)].concat();
    let expected = linear_model(&embedded("w", &[2, 1], &data[992..]), &nested(embedded("c", &[200], &data[1..801])));
    assert!(read(&folder.join("m.onnx")).expect("accepted") == expected);
}

#[test]
fn changed_external_data_changes_the_digest() {
    let saved = linear_model(&external_tensor("w", &[2, 1], &[("location", "data")]), &[]);
    let digest = |data: &[u8]| {
        let (_work, folder) = folder(&[("m.onnx", &saved), ("data", data)]);
        ImportedModel::read(&folder.join("m.onnx")).expect("accepted").digest
    };
    assert_ne!(digest(&[0; 8]), digest(&[1; 8]));
}

#[test]
fn external_data_must_be_within_a_regular_file_beside_the_model() {
    let (work, folder) = folder(&[("data", &[0; 16])]);
    let outside = work.path().join("outside");
    fs::write(&outside, [0; 16]).expect("writable");
    symlink(&outside, folder.join("link")).expect("writable");
    symlink(work.path(), folder.join("up")).expect("writable");
    fs::create_dir(folder.join("inner")).expect("writable");
    assert!(std::process::Command::new("mkfifo").arg(folder.join("pipe")).status().expect("mkfifo").success());
    let refusal = |dims: &[i64], entries: &[(&str, &str)]| {
        fs::write(folder.join("m.onnx"), linear_model(&external_tensor("w", dims, entries), &[])).expect("writable");
        read(&folder.join("m.onnx")).expect_err("refused")
    };
    for (location, expected) in [
        ("../outside", "not a path"),
        (outside.to_str().expect("UTF-8"), "not a path"),
        ("up/outside", "not a path"),
        ("", "not a path"),
        ("link", "symbolic link"),
        ("inner", "not a regular file"),
        ("pipe", "not a regular file"),
        ("absent", "keeps the tensor `w` in `absent`"),
    ] {
        assert!(refusal(&[2, 1], &[("location", location)]).contains(expected), "{location}");
    }
    for (key, value, expected) in [
        ("offset", "9", "8 bytes from offset 9 are needed, but that file has 16"),
        ("offset", "18446744073709551615", "that file has 16"),
        ("offset", "-1", "its offset is `-1`"),
        ("length", "12", "its shape needs 8"),
    ] {
        assert!(refusal(&[2, 1], &[("location", "data"), (key, value)]).contains(expected), "{value}");
    }
    for dims in [[-2, -1], [1 << 40, 1 << 40]] {
        assert!(refusal(&dims, &[("location", "data")]).contains("shape or element type"));
    }
}

#[test]
fn size_limit_counts_every_use_of_external_data() {
    let w = external_tensor("w", &[1 << 18], &[("location", "data")]);
    let (_work, folder) =
        folder(&[("m.onnx", &linear_model(&w, &field(5, &w).repeat(300))), ("data", &vec![0; 1 << 20])]);
    let (error, memory) = memory::measured(|| read(&folder.join("m.onnx")).expect_err("refused"));
    assert!(error.contains("with its external data is larger than 256 MB"), "{error}");
    assert!(memory.peak_bytes < 1 << 20, "no value is read");
}

fn description(flavors: &str) -> String {
    let generic = "  python_function:\n    data: other\n    env:\n      conda: conda.yaml\n";
    format!(
        "artifact_path: model\nflavors:\n{generic}{flavors}mlflow_version: 3.1.0\nsignature:\n  onnx:\n    data: other\n"
    )
}

#[test]
fn mlflow_folder_gives_the_model_of_its_flavor() {
    let w = external_tensor("w", &[2, 1], &[("location", "weights")]);
    for (flavor, file) in [
        ("xgboost", recorded("xgboost-3.2.0", "binary")),
        ("lightgbm", recorded("lightgbm-4.7.0", "binary")),
        ("onnx", linear_model(&w, &[])),
    ] {
        let plain = description(&format!("  {flavor}:\n    options:\n      data: other\n    data: 'the model'\n"));
        for description in [format!("\u{feff}{}", plain.replace('\n', "\r\n")), plain] {
            let (_work, folder) =
                folder(&[("MLmodel", description.as_bytes()), ("the model", &file), ("weights", &[0; 8])]);
            let expected = read(&folder.join("the model")).expect("accepted");
            assert!(read(&folder).expect("accepted") == expected);
            assert!(read(&folder.join("MLmodel")).expect("accepted") == expected);
        }
    }
}

#[test]
fn other_folders_are_refused_with_a_remedy() {
    for (flavors, expected) in [
        ("  sklearn:\n    pickled_model: model.pkl\n", "flavor `sklearn`, but only `onnx`, `xgboost`, `lightgbm`"),
        ("  pytorch:\n    model_data: data\n", "torch.onnx.export("),
        ("", "flavor `python_function`"),
        ("  lightgbm:\n    data: model.pkl\n", "its file `model.pkl` is a Python pickle"),
        ("  xgboost:\n    data: ../model/model.pkl\n", "not a path"),
        ("  xgboost:\n    code: null\n", "has no `data`"),
    ] {
        let (_work, folder) =
            folder(&[("MLmodel", description(flavors).as_bytes()), ("model.pkl", b"\x80\x05lightgbm")]);
        let error = read(&folder).expect_err("refused");
        assert!(error.contains(expected), "{error}");
    }
    assert!(read(&folder(&[("saved_model.pb", b"")]).1).expect_err("refused").contains("tf2onnx"));
    assert!(read(&folder(&[]).1).expect_err("refused").contains("without MLflow's file `MLmodel`"));
}

#[test]
fn lean_runtime_names_the_way_to_convert_a_model() {
    let (_work, folder) = folder(&[("m.ubj", &recorded("xgboost-3.2.0", "binary"))]);
    let error = super::super::read_onnx(&folder.join("m.ubj")).err().expect("refused");
    assert!(error.contains("`efctl build`"), "{error}");
}
