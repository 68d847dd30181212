//! Images from files and messages, through each runtime, and back to files.

use super::*;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::servers::ports;
use ef_tests::wait::{self, PATIENCE};

const PERSONS: &str = "FROM ML_PREDICT(TABLE pictures, MODEL detector, DESCRIPTOR(image)), UNNEST(objects) AS o
                       WHERE o.label = 'person' AND o.score >= 0.25";
const BAD_ROWS: &str = "CREATE TABLE bad (file STRING, raw STRING, error STRING) WITH ('connector' = 'filesystem', 'path' = 'bad', 'format' = 'json');";

pub fn pictures(path: &str, options: &str) -> String {
    format!(
        "CREATE TABLE pictures (image BYTES, name STRING METADATA FROM 'file.name')
         WITH ('connector' = 'filesystem', 'path' = '{path}', 'format' = 'image' {options});"
    )
}

/// Checks a person against its reference, and prints both.
fn assert_person(what: &str, found: &JsonRow, reference: &BTreeMap<String, String>, tolerance: f64, iou_min: f64) {
    let sides = ["x1", "y1", "x2", "y2"];
    let (a, b) =
        (sides.map(|side| number(found, side)), sides.map(|side| reference[side].parse::<f64>().expect("a number")));
    let area = |[x1, y1, x2, y2]: [f64; 4]| (x2 - x1).max(0.0) * (y2 - y1).max(0.0);
    let common = area([a[0].max(b[0]), a[1].max(b[1]), a[2].min(b[2]), a[3].min(b[3])]);
    let (iou, score, wanted) = (
        common / (area(a) + area(b) - common),
        number(found, "score"),
        reference["score"].parse::<f64>().expect("a number"),
    );
    println!("{what}: score {score:.4}, reference {wanted}, IoU {iou:.4}");
    assert!((score - wanted).abs() <= tolerance && iou >= iou_min, "{what}: {found:?}, expected {reference:?}");
}

fn assert_all_persons(way: &str, work: &Path) {
    let (found, references) = (written(work, "persons"), expected("images"));
    let references: Vec<_> = references.iter().filter(|row| row["label"] == "person").collect();
    assert_eq!(found.len(), references.len(), "{found:?}");
    for reference in references {
        let name = &reference["file"];
        let row = found
            .iter()
            .find(|row| row["name"].as_str().is_some_and(|it| it.rsplit('/').next() == Some(name)))
            .expect("a row for each file");
        assert_eq!(
            [row["width"].to_string(), row["height"].to_string()],
            ["width", "height"].map(|side| reference[side].clone()),
            "{name}"
        );
        assert_person(&format!("{way} {name}"), row, reference, if name == "plain.png" { 0.002 } else { 0.01 }, 0.97);
    }
    let bad = written(work, "bad");
    let has = |cause: &str| {
        bad.iter().any(|row| row["error"].as_str().is_some_and(|it| it.contains(cause)) && row["raw"] == "")
    };
    assert!(bad.len() == 2 && has("60000 x 60000 pixels") && has("is truncated"), "{bad:?}");
}

fn all_persons(table: &str) -> String {
    let columns = "name, IMAGE_WIDTH(image) AS width, IMAGE_HEIGHT(image) AS height, o.score, o.x1, o.y1, o.x2, o.y2";
    let (model, sink) = (yolox("yolox_nano.onnx", ""), json_sink("persons", ""));
    format!(
        "SET 'execution.checkpointing.interval' = '200 ms'; {BAD_ROWS} {table} {model} {sink} SELECT {columns} {PERSONS};"
    )
}

#[test]
#[ignore = "needs ../shared"]
fn images_from_files_give_the_reference_persons() {
    let work = workspace();
    select(work.path(), &all_persons(&pictures(&data("images"), ", 'error.table' = 'bad'")));
    assert_all_persons("file", work.path());
}

#[test]
#[ignore = "needs ../shared"]
fn images_from_mqtt_and_http_give_the_reference_persons() {
    let broker = MosquittoServer::start(MosquittoOptions::default());
    let (port, images) = (ports::free(1)[0], files(Path::new(&data("images"))));
    let mqtt = format!(
        "'topic') WITH ('connector' = 'mqtt', 'url' = 'mqtt://127.0.0.1:{}', 'topic' = 'shots/#'",
        broker.port()
    );
    for (way, connector) in
        [("mqtt", mqtt), ("http", format!("'path') WITH ('connector' = 'http', 'listen' = '127.0.0.1:{port}'"))]
    {
        let work = workspace();
        let table = format!(
            "CREATE TABLE pictures (image BYTES, name STRING METADATA FROM {connector}, 'format' = 'image', 'error.table' = 'bad');"
        );
        let mut job = EfctlRun::sql(work.path(), &all_persons(&table))
            .args(&["--state-dir", "state"])
            .start()
            .expect("it starts");
        let is_listening = || {
            if way == "mqtt" {
                broker.said().contains("Sending SUBACK")
            } else {
                std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
            }
        };
        job.until(is_listening).expect("the job listens");
        let mut session = broker.session(&TestMqttLogin::new("camera")).expect("a session");
        for path in &images {
            let name = format!("shots/{}", path.file_name().expect("a name").display());
            if way == "mqtt" {
                session.publish(&name, &[std::fs::read(path).expect("readable")]).expect("it is sent");
                continue;
            }
            let mut curl = std::process::Command::new("curl");
            curl.args(["--silent", "--fail", "--noproxy", "*", "--data-binary", &format!("@{}", path.display())]);
            assert!(curl.arg(format!("http://127.0.0.1:{port}/{name}")).status().expect("curl starts").success());
        }
        let has_all = || written(work.path(), "persons").len() + written(work.path(), "bad").len() >= images.len();
        assert!(wait::until(PATIENCE, has_all), "{}", job.logged());
        assert_all_persons(way, work.path());
    }
}

#[test]
#[ignore = "needs ../shared"]
fn each_model_gives_the_reference_person_in_onnx_runtime_and_litert() {
    assert_reference_person(&[
        ("yolox_nano.onnx", "onnxruntime", 0.005),
        ("yolox_nano_int8.onnx", "onnxruntime", 0.05),
        ("yolox_nano_fp16.tflite", "litert", 0.005),
        ("ssd_mobilenet_v1_uint8.tflite", "auto", 0.05),
    ]);
}

pub fn assert_reference_person(cases: &[(&str, &str, f64)]) {
    let work = workspace();
    let ssd = format!(
        "CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS)
         WITH ('provider' = 'onnx', 'path' = '{}', 'preset' = 'ssd', 'detect.labels' = 'person', 'detect.min-score' = '0.5');",
        data("models/ssd_mobilenet_v1_uint8.tflite")
    );
    for &(file, runtime, tolerance) in cases {
        let model = if runtime == "auto" { ssd.clone() } else { yolox(file, &format!(", 'runtime' = '{runtime}'")) };
        let found =
            select(work.path(), &format!("{} {model} SELECT o.* {PERSONS};", pictures(&data("images/plain.png"), "")));
        let reference = expected("models")
            .into_iter()
            .find(|row| row["model"] == file && row["label"] == "person")
            .expect("a reference");
        assert_eq!(found.len(), 1, "{file} in {runtime}: {found:?}");
        // With INT8, ONNX Runtime's own box has an IoU of 0.93 to 0.99 with the reference when the last bit of the input varies.
        let overlap_min = if file.contains("_int8") && runtime == "tract" { 0.92 } else { 0.95 };
        assert_person(&format!("{file} in {runtime}"), &found[0], &reference, tolerance, overlap_min);
    }
}

#[test]
#[ignore = "needs ../shared"]
fn missing_device_or_library_is_an_error() {
    let work = workspace();
    let run = |file: &str, options: &str| {
        let sql =
            format!("{} {} SELECT o.score {PERSONS};", pictures(&data("images/plain.png"), ""), yolox(file, options));
        EfctlRun::sql(work.path(), &format!("SET 'restart-strategy.type' = 'none'; {sql}"))
    };
    run("yolox_nano.onnx", ", 'device' = 'cpu'").done().success();
    let (onnx, tflite) = ("yolox_nano.onnx", "yolox_nano_fp16.tflite");
    for (file, device) in [(onnx, "cuda"), (onnx, "tensorrt"), (onnx, "openvino"), (onnx, "qnn"), (tflite, "gpu")] {
        let done = run(file, &format!(", 'device' = '{device}'")).done();
        assert!(
            done.code != Some(0)
                && done.stdout.is_empty()
                && done.stderr.contains(&format!("needs 'device' = '{device}'")),
            "{done:?}"
        );
    }
    for (file, variable) in [(onnx, "EDGEFLOW_ONNXRUNTIME"), (tflite, "EDGEFLOW_LITERT")] {
        let done = run(file, "").env(variable, "missing.so").done();
        assert!(done.code != Some(0) && done.stderr.contains(&format!("or set {variable}")), "{done:?}");
    }
}

#[test]
#[ignore = "needs ../shared"]
fn register_accepts_a_faithful_quantization_and_refuses_a_ruined_one() {
    let work = workspace();
    let (images, labels) = (data("images"), data("models/coco_labels.txt"));
    let register = |file: &str, like: &[&str]| {
        let args =
            ["model", "--registry", "registry", "register", "detector", "--preset", "yolox", "--labels", &labels];
        EfctlRun::new(work.path(), &args).arg(data(&format!("models/{file}"))).args(like).done()
    };
    register("yolox_nano.onnx", &[]).success();
    let like = ["--like", "1", "--images", &images];
    let (accepted, refused) =
        (register("yolox_nano_int8.onnx", &like).success(), register("yolox_nano_int8_ruined.onnx", &like));
    println!("{}{}", accepted.stderr, refused.stderr);
    assert!(
        refused.code == Some(1) && refused.stderr.contains("is not registered: the new model and version 1 disagree"),
        "{refused:?}"
    );

    let without_images = register("yolox_nano_int8.onnx", &["--like", "1", "--images", "."]);
    assert!(without_images.stderr.contains("the directory has no readable image"), "{without_images:?}");
}

#[test]
fn onnx_runtime_takes_an_ordinary_model_that_tract_refuses() {
    let work = workspace();
    let script = "import onnx_writer; g = onnx_writer.Graph(1, 2, 2); open('det.onnx', 'wb').write(g.file(g.node('Det', 'image'), 1))";
    let mut python = std::process::Command::new("python3");
    python.args(["-B", "-c", script]).env("PYTHONPATH", examples().join("common")).current_dir(work.path());
    assert!(python.status().expect("python3 starts").success());
    let run = |options: &str| {
        let sql = format!(
            "CREATE VIEW t AS SELECT ARRAY[3e0, 1, 2, 4] AS matrix;
             CREATE MODEL det INPUT (matrix ARRAY<DOUBLE>) OUTPUT (det FLOAT) WITH ({options});
             SELECT ROUND(det) AS det FROM ML_PREDICT(TABLE t, MODEL det, DESCRIPTOR(matrix));"
        );
        EfctlRun::sql(work.path(), &sql).args(&["--registry", "registry"]).done()
    };
    assert!(run("'provider' = 'onnx', 'path' = 'det.onnx'").stderr.contains("or set 'runtime' = 'onnxruntime'"));
    let register = ["model", "--registry", "registry", "register", "det", "det.onnx", "--runtime", "onnxruntime"];
    EfctlRun::new(work.path(), &register).done().success();
    for options in ["'provider' = 'onnx', 'path' = 'det.onnx', 'runtime' = 'onnxruntime'", "'provider' = 'registry'"] {
        assert_eq!(run(options).success().stdout.trim(), r#"{"det":10.0}"#);
    }
}

#[test]
fn monitored_images_become_one_file_each_although_the_job_is_killed() {
    let work = workspace();
    let (stock, input, out) = (work.path().join("stock"), work.path().join("in"), work.path().join("out"));
    [&stock, &input].into_iter().for_each(|path| std::fs::create_dir(path).expect("writable"));
    pattern(&stock.join("%02d.png"), 6, "");
    let sql = format!(
        "SET 'execution.checkpointing.interval' = '100 ms'; {}
         CREATE TABLE snapshots WITH ('connector' = 'filesystem', 'path' = 'out', 'format' = 'image', 'file.name' = '{{tens}}/{{name}}.jpg') AS
         SELECT '../' || LEFT(name, 1) AS tens, 'same' AS name, IMAGE_CROP(image, 0.5, 0, 1, 0.25) AS image FROM pictures;",
        pictures("in", ", 'source.monitor-interval' = '20 ms'")
    );
    let published = || files(&out).into_iter().filter(|path| path.extension().is_some_and(|it| it == "jpg")).count();
    for (round, images) in files(&stock).chunks(10).enumerate() {
        let mut job = EfctlRun::sql(work.path(), &sql)
            .args(&["--state-dir", "state", "-p", ["1", "3", "2"][round % 3]])
            .start()
            .expect("it starts");
        for image in images {
            let (bytes, path) =
                (std::fs::read(image).expect("readable"), input.join(image.file_name().expect("a name")));
            std::fs::write(&path, &bytes[..100]).and_then(|()| std::fs::write(&path, &bytes)).expect("writable");
            wait::nap(std::time::Duration::from_millis(30));
        }
        job.until(|| published() >= if round == 5 { 60 } else { round * 10 + 1 }).expect("images are published");
    }
    assert_eq!((published(), list_image_files(&out).len()), (60, 60), "{:?}", files(&out));
    let sizes = select(
        work.path(),
        &format!(
            "{} SELECT IMAGE_WIDTH(image) AS w, IMAGE_HEIGHT(image) AS h FROM pictures;",
            pictures("out/x._*", "")
        ),
    );
    assert!(
        sizes.len() == 60 && sizes.iter().all(|row| (number(row, "w"), number(row, "h")) == (160.0, 48.0)),
        "{sizes:?}"
    );
}

#[test]
fn unnest_of_large_values_stays_within_the_limits_of_a_batch() {
    let work = workspace();
    pattern(&work.path().join("frame.ppm"), 1, "-frames:v 1 -s 1280x720");
    let ones = ["1"; 900].join(", ");
    let sql =
        format!("SELECT IMAGE_WIDTH(IF(n > 0, image, NULL)) AS width FROM pictures, UNNEST(ARRAY[{ones}]) AS t(n);");
    let rows = select(work.path(), &format!("{} {sql}", pictures("frame.ppm", "")));
    assert!(rows.len() == 900 && rows.iter().all(|row| row["width"] == 1280));
    let raw = "CREATE TABLE t (b BYTES) WITH ('connector' = 'filesystem', 'path' = 'frame.jpg', 'format' = 'raw'); SELECT * FROM t;";
    pattern(&work.path().join("frame.jpg"), 1, "-frames:v 1");
    assert!(EfctlRun::sql(work.path(), raw).done().stderr.contains("use 'format' = 'image'"));
}
