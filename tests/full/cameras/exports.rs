//! Detectors as current tools export them: final boxes, 16-bit floats, a pixel mask, and names in the metadata.

use super::images::pictures;
use super::*;

/// The score of `final` is the image's brightness. The width of the box of `masked` is the share of its mask that is set.
const WRITE_MODELS: &str = r#"
from onnx_writer import Graph, field

def declare(tag, name, kind, *shape):
    dims = b"".join(field(1, field(1, length)) for length in shape)
    return field(tag, field(1, name) + field(2, field(1, field(1, kind) + field(2, dims))))

def save(path, graph, *outputs, metadata=b""):
    open(path, "wb").write(field(1, 7) + field(7, b"".join([*graph.parts, *outputs])) + field(8, field(2, 13)) + metadata)

def place(graph, tensor, index, values, *shape):
    mean = graph.node("ReduceMean", graph.node("Cast", tensor, to=1), keepdims=0)
    scaled = graph.node("Mul", mean, graph.floats([at == index for at in range(len(values))], *shape))
    return graph.node("Add", scaled, graph.floats(values, *shape))

graph = Graph()
graph.parts[1] = declare(11, "image", 10, 1, 3, 8, 8)
boxes = graph.node("Cast", place(graph, "image", 4, [2, 2, 6, 6, 0, 2] + [0] * 54, 1, 10, 6), to=10)
names = field(14, field(1, "names") + field(2, str({0: 'a "b", c', 1: "d\xa0'\"", 2: "men's shoe"})))
save("final.onnx", graph, declare(12, boxes, 10, 1, 10, 6), metadata=names)

graph = Graph(1, 3, 8, 8)
graph.parts.insert(1, declare(11, "pixel_mask", 7, 1, 4, 4))
logits = place(graph, "image", -1, [0, 0], 1, 1, 2)
boxes = place(graph, "pixel_mask", 2, [0.5, 0.5, 0, 0.5], 1, 1, 4)
save("masked.onnx", graph, declare(12, logits, 1, 1, 1, 2), declare(12, boxes, 1, 1, 1, 4))
"#;

/// Writes the models, and a 16-bit image of two pixels with the value 1024.
fn prepare_workspace() -> tempfile::TempDir {
    let work = workspace();
    let mut python = std::process::Command::new("python3");
    python.args(["-B", "-c", WRITE_MODELS]).env("PYTHONPATH", examples().join("common")).current_dir(work.path());
    assert!(python.status().expect("python3 starts").success());

    std::fs::write(work.path().join("deep.pgm"), b"P5 2 1 65535\n\x04\0\x04\0").expect("writable");
    work
}

fn build_job(options: &str) -> String {
    format!(
        "{} CREATE MODEL detector INPUT (image BYTES) OUTPUT (objects DETECTIONS) WITH ({options});
         SELECT o.label, o.score, o.x1 FROM ML_PREDICT(TABLE pictures, MODEL detector, DESCRIPTOR(image)), UNNEST(objects) AS o;",
        pictures("deep.pgm", "")
    )
}

#[test]
fn half_precision_model_with_final_boxes_has_the_names_of_its_metadata() {
    let work = prepare_workspace();
    let model = "'provider' = 'onnx', 'path' = 'final.onnx', 'preset' = 'yolo26', 'image.fit' = 'stretch', 'image.range' = '0,1280'";

    for (options, label) in [
        ("'runtime' = 'tract'", "men's shoe"),
        ("'detect.keep' = 'men''s shoe'", "men's shoe"),
        ("'detect.labels' = 'metadata'", "men's shoe"),
        ("'detect.keep' = '2'", "2"),
        ("'detect.labels' = 'x,y,z'", "z"),
    ] {
        let rows = select(work.path(), &build_job(&format!("{model}, {options}")));
        let [row] = &rows[..] else { panic!("{options}: {rows:?}") };
        assert!(
            row["label"] == label && row["x1"] == 0.25 && (number(row, "score") - 0.8).abs() < 0.001,
            "{options}: {row:?}"
        );
    }
}

#[test]
fn registry_refuses_a_wrong_preset_and_takes_the_range_of_a_job() {
    let work = prepare_workspace();
    let register = [
        "model",
        "--registry",
        "registry",
        "register",
        "detector",
        "final.onnx",
        "--set",
        "image.fit=stretch",
        "--preset",
    ];
    let refused = EfctlRun::new(work.path(), &register).arg("yolov5").done();
    assert!(refused.code != Some(0) && refused.stderr.contains("the preset is 'yolo26'"), "{refused:?}");
    EfctlRun::new(work.path(), &register).arg("yolo26").done().success();

    let [plain, ranged] = ["", ", 'image.range' = '0,1024'"].map(|range| {
        let sql = build_job(&format!("'provider' = 'registry' {range}"));
        prepare_with_summary(work.path(), &sql).args(&["--registry", "registry"]).done().success()
    });
    assert!(plain.stdout.is_empty() && plain.stderr.contains("flat images: 1."), "{plain:?}");
    assert_eq!(ranged.stdout.trim(), r#"{"label":"men's shoe","score":1.0,"x1":0.25}"#);
}

#[test]
fn pixel_mask_covers_the_image_but_not_its_padding() {
    let work = prepare_workspace();
    for (options, x1) in [("'runtime' = 'tract'", 0.0), ("'image.fit' = 'pad-corner'", 0.25)] {
        let sql = build_job(&format!("'provider' = 'onnx', 'path' = 'masked.onnx', 'preset' = 'detr', {options}"));
        let rows = select(work.path(), &sql);
        assert!(matches!(&rows[..], [row] if row["x1"] == x1 && row["score"] == 0.5), "{options}: {rows:?}");
    }
}
