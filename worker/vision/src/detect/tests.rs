//! One object, encoded in the layout of each detector family.

use super::*;
use crate::RgbImage;
use DetectionLayout::*;
use ef_proto::model_steps::{ImageFit, ImageSteps, ResizeFilter};

const GEOMETRY: InputGeometry = InputGeometry { width: 64, height: 32, channels: 3, is_planar: true };
const OBJECT: BoundingBox = BoundingBox { x1: 0.25, y1: 0.25, x2: 0.75, y2: 0.5 };

fn steps() -> DetectionSteps {
    let labels = vec!["cat".into(), "dog".into()];
    DetectionSteps { labels, keep: vec![], min_score: 0.3, iou: 0.45, across_classes: false, max: 100, tiles: (1, 1) }
}

fn detect(
    layout: DetectionLayout,
    steps: DetectionSteps,
    outputs: &[(Vec<usize>, Vec<f32>)],
) -> Result<Vec<Detection<String>>, String> {
    let outputs: Vec<OutputTensor> = outputs.iter().map(|(shape, values)| OutputTensor { shape, values }).collect();
    let (fit, filter) = (ImageFit::Stretch, ResizeFilter::Linear);
    let image = ImageSteps { fit, is_bgr: false, scale: 1.0, mean: [0.0; 3], std: [1.0; 3], filter, size: None };
    let whole = BoundingBox { x1: 0.0, y1: 0.0, x2: 1.0, y2: 1.0 };
    let (_, placement) = GEOMETRY.fill(&RgbImage::new(5, 5, vec![0; 75]), whole, &image, |_, byte| byte);
    let (decoder, mut found) = (DetectionDecoder::new(layout, GEOMETRY, steps, &outputs)?, Vec::new());
    decoder.decode(&outputs, placement, &mut found)?;
    Ok(decoder.finish(found))
}

/// An output of 42 rows, of which these come at `at`.
fn rows<const N: usize>(at: usize, given: &[[f32; N]]) -> (Vec<usize>, Vec<f32>) {
    let mut rows = [[0.0; N]; 42];
    rows[at..][..given.len()].copy_from_slice(given);
    (vec![1, 42, N], rows.concat())
}

fn transposed((shape, values): (Vec<usize>, Vec<f32>)) -> (Vec<usize>, Vec<f32>) {
    let (count, length) = (shape[1], shape[2]);
    (vec![1, length, count], (0..count * length).map(|at| values[at % count * length + at / count]).collect())
}

#[test]
fn every_layout_gives_the_same_object() {
    let list = |values: [f32; 2]| (vec![1, 2], values.to_vec());
    let (boxes, count) = ((vec![1, 2, 4], vec![0.25, 0.25, 0.5, 0.75, 0.0, 0.0, 1.0, 1.0]), (vec![1], vec![1.0]));
    for (layout, outputs) in [
        // The second cell of the grid with stride 16.
        (Yolox, vec![rows(33, &[[1.0, 0.75, 2f32.ln(), 0.5f32.ln(), 1.0, 0.1, 0.8]])]),
        (Yolov5, vec![rows(7, &[[32.0, 12.0, 32.0, 8.0, 1.0, 0.1, 0.8]])]),
        (Yolov5, vec![rows(7, &[[0.5, 0.375, 0.5, 0.25, 1.0, 0.1, 0.8]])]),
        (Yolov8, vec![transposed(rows(7, &[[32.0, 12.0, 32.0, 8.0, 0.1, 0.8]]))]),
        (Yolov8, vec![transposed(rows(7, &[[0.5, 0.375, 0.5, 0.25, 0.1, 0.8]]))]),
        (Ssd, vec![boxes.clone(), list([1.0, 0.0]), list([0.8, 0.7]), count.clone()]),
        (Ssd, vec![list([0.8, 0.7]), boxes, count, list([1.0, 0.0])]),
        (Detr, vec![(vec![1, 1, 3], vec![0.0, 8f32.ln(), 0.0]), (vec![1, 1, 4], vec![0.5, 0.375, 0.5, 0.25])]),
    ] {
        let found = detect(layout, steps(), &outputs).expect("it fits");
        let [Detection { label, score, area }] = &found[..] else { panic!("{layout:?}: {found:?}") };
        assert!(label == "dog" && (score - 0.8).abs() < 1e-5 && area.iou(OBJECT) > 0.999, "{layout:?}: {found:?}");
    }
}

#[test]
fn options_filter_and_suppress() {
    let row = |x: f32, cat: f32, dog: f32| [x, 12.0, 16.0, 8.0, 1.0, cat, dog];
    let outputs = [rows(
        0,
        &[row(10.0, 0.9, 0.0), row(11.0, 0.8, 0.0), row(11.0, 0.0, 0.7), row(50.0, 0.6, 0.0), row(f32::NAN, 1.0, 0.0)],
    )];
    let scores =
        |steps| detect(Yolov5, steps, &outputs).expect("it fits").iter().map(|it| it.score).collect::<Vec<f32>>();
    assert_eq!(scores(steps()), [0.9, 0.7, 0.6]);
    assert_eq!(scores(DetectionSteps { across_classes: true, ..steps() }), [0.9, 0.6]);
    assert_eq!(scores(DetectionSteps { keep: vec!["dog".into()], ..steps() }), [0.7]);
    assert_eq!(scores(DetectionSteps { max: 1, ..steps() }), [0.9]);
    assert_eq!(scores(DetectionSteps { iou: 0.95, min_score: 0.65, ..steps() }), [0.9, 0.8, 0.7]);
}

#[test]
fn wrong_preset_labels_and_classes_are_refused() {
    let error = |layout, steps, output| detect(layout, steps, &[output]).expect_err("a misfit");
    assert!(error(Yolov8, steps(), rows::<7>(0, &[])).contains("[1, 42, 7] do not fit"));
    assert!(error(Yolov5, steps(), transposed(rows::<7>(0, &[]))).contains("do not fit"));
    assert_eq!(error(Yolox, steps(), rows::<8>(0, &[])), "the model has 3 classes, but 2 labels are given");
    let cow = DetectionSteps { keep: vec!["cow".into()], ..steps() };
    assert!(error(Yolox, cow, rows::<7>(0, &[])).ends_with("accepted: cat, dog"));
}

#[test]
fn final_boxes_are_decoded_in_pixels_and_in_shares() {
    for row in [[16.0, 8.0, 48.0, 16.0, 0.8, 1.0], [0.25, 0.25, 0.75, 0.5, 0.8, 1.0]] {
        let found = detect(Yolo26, steps(), &[rows(0, &[row, row])]).expect("it fits");
        assert_eq!(found, vec![Detection { label: "dog".to_owned(), score: 0.8, area: OBJECT }; 2]);
    }
    assert_eq!(detect(Yolo26, steps(), &[(vec![1, 0, 6], vec![])]), Ok(vec![]));
}

#[test]
fn impossible_values_are_refused() {
    for (layout, output, expected) in [
        (Yolov5, rows(0, &[[16.0, 8.0, 48.0, 16.0, 0.01, 5.0]]), "the score 5, but scores are from 0 to 1; for YOLO26"),
        (Yolov5, rows(0, &[[16.0, 8.0, 48.0, 16.0, 0.9, 0.0]]), "the preset is 'yolo26'"),
        (Yolov8, rows::<6>(0, &[]), "the preset is 'yolo26'"),
        (Yolov8, transposed(rows(0, &[[32.0, 12.0, 32.0, 8.0, -7.0]])), "the score -7"),
        (Yolox, rows(0, &[[1.0, 1.0, 1.0, 1.0, 3.0, 0.5]]), "the score 3"),
        (Yolo26, rows(0, &[[32.0, 12.0, 16.0, 8.0, 0.9, 1.0]]), "boxes that end before they begin"),
        (Yolo26, rows(0, &[[16.0, 8.0, 48.0, 16.0, 1.0, 0.8]]), "the class 0.8"),
        (Yolo26, transposed(rows::<7>(0, &[])), "the preset is 'yolov8'"),
        (Yolov5, rows(0, &[[f32::NAN; 7]; 42]), "is NaN"),
    ] {
        let error = detect(layout, DetectionSteps { labels: vec![], ..steps() }, &[output]).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}
