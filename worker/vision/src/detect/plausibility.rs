//! Refuses outputs that have the shape of a detector's layout, but values that it cannot have. Several families share a shape,
//! and decoding one as another would give wrong boxes without an error.

use super::OutputTensor;
use ef_proto::model_steps::DetectionLayout;

/// Quantization moves a score or the number of a class by at most this.
const ROUNDING: f32 = 0.05;

/// Checks outputs whose shapes fit the layout.
pub fn check_outputs(layout: DetectionLayout, outputs: &[OutputTensor<'_>]) -> Result<(), String> {
    match find_impossible_value(layout, outputs) {
        None => Ok(()),
        Some(what) => Err(format!(
            "the model's output {:?} does not fit its preset or 'detect.decode': it has {what}{}",
            outputs[0].shape,
            suggest_preset(layout, outputs)
        )),
    }
}

/// Refuses the outputs of a graph that has overflowed, which would look like an image without objects.
pub fn check_for_nan(outputs: &[OutputTensor<'_>]) -> Result<(), String> {
    let values = outputs[0].values;
    if values.iter().filter(|value| value.is_nan()).count() > values.len() / 2 {
        return Err("the model's output is NaN; check its preset, or export it with 32-bit floats".into());
    }
    Ok(())
}

/// The end of an error message, with the preset that takes these outputs.
pub fn suggest_preset(layout: DetectionLayout, outputs: &[OutputTensor<'_>]) -> &'static str {
    match (layout, outputs.first().map(|output| output.shape)) {
        (DetectionLayout::Yolo26, Some([1, length, boxes])) if boxes > length && *boxes > 6 => {
            "; for an export with the output [1, 4 + classes, boxes], the preset is 'yolov8'"
        }
        (DetectionLayout::Yolo26, _) => "",
        (_, Some([1, _, 6])) => "; for YOLO26, YOLOv10 and exports with NMS, the preset is 'yolo26'",
        _ => "",
    }
}

fn find_impossible_value(layout: DetectionLayout, outputs: &[OutputTensor<'_>]) -> Option<String> {
    let OutputTensor { shape, values } = outputs[0];
    match layout {
        DetectionLayout::Yolox | DetectionLayout::Yolov5 => values.chunks_exact(shape[2]).find_map(|row| match row {
            // With a single class, its score is near 1. A 0 is the number of a class.
            [_, _, _, _, objectness, 0.0] if *objectness >= 0.1 => {
                Some("an object whose only class has the score 0".into())
            }
            _ => find_impossible_score(&row[4..]),
        }),
        DetectionLayout::Yolov8 => find_impossible_score(&values[4 * shape[2]..]),
        DetectionLayout::Yolo26 => find_impossible_box(values.as_chunks().0),
        DetectionLayout::Ssd => {
            // One of the lists has the scores. Its values after the last object are undefined.
            let count = *outputs.iter().find(|output| output.shape == [1])?.values.first()? as usize;
            let lists = outputs
                .iter()
                .filter(|output| output.shape.len() == 2)
                .map(|list| &list.values[..count.min(list.values.len())]);
            lists.filter(|list| list.iter().any(|value| value.fract() != 0.0)).find_map(find_impossible_score)
        }
        DetectionLayout::Detr => {
            let side = outputs[1].values.iter().find(|side| side.abs() > 2.0)?;
            Some(format!("the position {side}, but positions are from 0 to 1"))
        }
        DetectionLayout::Classes => None,
    }
}

fn find_impossible_score(scores: &[f32]) -> Option<String> {
    // A pass without an early exit is vectorized.
    if scores.iter().filter(|score| is_impossible_score(**score)).count() == 0 {
        return None;
    }

    let score = scores.iter().find(|score| is_impossible_score(**score))?;
    Some(format!("the score {score}, but scores are from 0 to 1"))
}

fn is_impossible_score(score: f32) -> bool {
    (score - 0.5).abs() > 0.5 + ROUNDING
}

fn find_impossible_box(rows: &[[f32; 6]]) -> Option<String> {
    // Exports with NMS fill their output with rows of 0 or -1.
    let objects = rows.iter().filter(|row| row[4] != 0.0 && row[4] != -1.0);
    let reversed = objects.clone().filter(|[x1, y1, x2, y2, ..]| x2 < x1 || y2 < y1).count();
    if reversed > objects.clone().count() / 3 {
        return Some("boxes that end before they begin, but each needs its top left and bottom right corner".into());
    }

    objects.into_iter().find_map(|&[.., score, class]| {
        if (class - class.round().max(0.0)).abs() > ROUNDING {
            return Some(format!("the class {class}, but classes are integers from 0"));
        }
        find_impossible_score(&[score])
    })
}
