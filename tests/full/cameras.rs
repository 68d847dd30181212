//! Images, cameras and tracks. The references in `../shared/data/vision` were computed with onnxruntime, LiteRT, OpenCV and
//! another implementation of ByteTrack.

mod exports;
mod ffmpeg;
mod formats;
pub mod images;
pub mod live;
mod planning;
mod privacy;
mod recordings;
mod retention;
mod tls;
pub mod videos;

use ef_tests::prerequisite::fail_as_missing;
use ef_tests::servers::executables;
use ef_tests::table::{JsonRow, objects};
use ef_tests::{EfctlRun, shared};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A directory for a test.
pub fn workspace() -> tempfile::TempDir {
    let has = |variable: &str, file: &str| {
        std::env::var_os(variable).is_some() || Path::new("/usr/local/lib/edgeflow").join(file).exists()
    };
    let has_runtimes = has("EDGEFLOW_ONNXRUNTIME", "libonnxruntime.so") && has("EDGEFLOW_LITERT", "libLiteRt.so");
    if executables::find("ffmpeg", "ffmpeg").is_err() || !has_runtimes {
        fail_as_missing("ffmpeg, ONNX Runtime or LiteRT is not installed: `sh deploy/setup.sh vision` installs them");
    }
    tempfile::tempdir().expect("a temporary directory")
}

pub fn data(name: &str) -> String {
    shared::folder().join("data/vision").join(name).display().to_string()
}

/// The rows of a file of references, by column name.
pub fn expected(name: &str) -> Vec<BTreeMap<String, String>> {
    let text = shared::text(Path::new(&data(&format!("expected/{name}.csv"))));
    let cells = |line: &str| line.split(',').map(String::from).collect::<Vec<_>>();
    let header = cells(text.lines().next().expect("a header"));
    text.lines().skip(1).map(|line| header.iter().cloned().zip(cells(line)).collect()).collect()
}

/// Declares the model `detector` from a file of YOLOX-Nano.
pub fn yolox(file: &str, options: &str) -> String {
    format!(
        "CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS)
         WITH ('provider' = 'onnx', 'path' = '{}', 'preset' = 'yolox', 'labels' = '{}' {options});",
        data(&format!("models/{file}")),
        data("models/coco_labels.txt")
    )
}

pub fn select(work: &Path, sql: &str) -> Vec<JsonRow> {
    // The tests' build has tract without optimization. It then needs minutes of CPU time to load and run a quantized model.
    objects(&EfctlRun::sql(work, sql).done_slowly().success().stdout)
}

/// Prepares a run that prints its summary, with the counters, to standard error.
fn prepare_with_summary(work: &Path, sql: &str) -> EfctlRun {
    std::fs::write(work.join("job.sql"), sql).expect("writable");
    EfctlRun::new(work, &["run", "job.sql"])
}

/// The rows that a job has written to the directory `name`.
pub fn written(work: &Path, name: &str) -> Vec<JsonRow> {
    if work.join(name).exists() { objects(&ef_tests::rows::directory(&work.join(name))) } else { Vec::new() }
}

pub fn json_sink(name: &str, options: &str) -> String {
    format!("CREATE TABLE {name} WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json' {options}) AS")
}

pub fn number(row: &JsonRow, column: &str) -> f64 {
    row[column].as_f64().unwrap_or_else(|| panic!("`{column}` is no number in {row:?}"))
}

/// All files below a directory, hidden ones included.
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<PathBuf> =
        entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.sort();
    found
}

/// The published and the staged files of a sink of images: all but the markers of its newest checkpoint.
pub fn list_image_files(directory: &Path) -> Vec<PathBuf> {
    let mut found = files(directory);
    found.retain(|path| !path.to_string_lossy().contains("/.staging/.published-"));
    found
}

/// Writes a video or images of a moving test pattern with a counter.
pub fn pattern(path: &Path, seconds: u32, arguments: &str) {
    let mut command = std::process::Command::new("ffmpeg");
    command.args(
        format!("-v error -nostdin -f lavfi -i testsrc=size=320x192:rate=10:duration={seconds} {arguments}")
            .split_whitespace(),
    );
    assert!(command.arg(path).status().expect("ffmpeg starts").success());
}

fn examples() -> PathBuf {
    ef_tests::repository().join("deploy/examples")
}

/// Writes `detector.onnx` of the example, which finds warm colours.
pub fn example_detector(work: &Path) -> PathBuf {
    let examples = examples();
    let mut command = std::process::Command::new("python3");
    command
        .arg("-B")
        .arg(examples.join("footfall/shops.py"))
        .arg("detector")
        .env("PYTHONPATH", examples.join("common"));
    std::fs::write(work.join("detector.onnx"), command.output().expect("python3 starts").stdout).expect("writable");
    work.join("detector.onnx")
}
