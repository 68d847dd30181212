//! Turns the output tensors of a detector into labelled boxes, and suppresses duplicates.

mod plausibility;

use crate::input::{ImagePlacement, InputGeometry};
use ef_proto::model_steps::{DetectionLayout, DetectionSteps};

/// Only this many of the best candidates enter the suppression, whose cost is their number times that of the kept boxes.
const CANDIDATES_MAX: usize = 10_000;

/// The strides of YOLOX's grids. Most variants have the first three.
const STRIDES: [usize; 4] = [8, 16, 32, 64];

/// A rectangle by its top left and bottom right corners.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BoundingBox {
    pub x1: f32,
    pub y1: f32,
    pub x2: f32,
    pub y2: f32,
}

impl BoundingBox {
    pub fn around([x, y, width, height]: [f32; 4]) -> BoundingBox {
        BoundingBox { x1: x - width / 2.0, y1: y - height / 2.0, x2: x + width / 2.0, y2: y + height / 2.0 }
    }

    /// The centre, the width and the height.
    pub fn centred(self) -> [f32; 4] {
        [(self.x1 + self.x2) / 2.0, (self.y1 + self.y2) / 2.0, self.x2 - self.x1, self.y2 - self.y1]
    }

    /// The box with each side moved outwards by this share of its width or height.
    pub fn grown(self, share: f32) -> BoundingBox {
        let [x, y, width, height] = self.centred();
        BoundingBox::around([x, y, width * (1.0 + 2.0 * share), height * (1.0 + 2.0 * share)])
    }

    /// Whether the box has a finite area above zero.
    pub fn is_valid(self) -> bool {
        self.x2 > self.x1 && self.y2 > self.y1 && self.area().is_normal()
    }

    /// The area of the intersection, divided by that of the union.
    pub fn iou(self, other: BoundingBox) -> f32 {
        let shared = self.intersection(other);
        if shared > 0.0 { shared / (self.area() + other.area() - shared) } else { 0.0 }
    }

    fn intersection(self, other: BoundingBox) -> f32 {
        let width = self.x2.min(other.x2) - self.x1.max(other.x1);
        width.max(0.0) * (self.y2.min(other.y2) - self.y1.max(other.y1)).max(0.0)
    }

    fn area(self) -> f32 {
        (self.x2 - self.x1) * (self.y2 - self.y1)
    }
}

/// An object in an image. `L` is its label: a name, or the number of its class.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Detection<L> {
    pub label: L,
    pub score: f32,
    pub area: BoundingBox,
}

/// One output of a detector, for one image.
#[derive(Clone, Copy)]
pub struct OutputTensor<'a> {
    pub shape: &'a [usize],
    pub values: &'a [f32],
}

/// Decodes the outputs of one detector.
pub struct DetectionDecoder {
    layout: DetectionLayout,
    geometry: InputGeometry,
    steps: DetectionSteps,
}

impl DetectionDecoder {
    /// `sample` are the model's outputs for any image. Fails if they do not fit the layout or the labels.
    pub fn new(
        layout: DetectionLayout,
        geometry: InputGeometry,
        steps: DetectionSteps,
        sample: &[OutputTensor<'_>],
    ) -> Result<DetectionDecoder, String> {
        let decoder = DetectionDecoder { layout, geometry, steps };
        let classes = decoder.each(sample, &mut |_| {})?;
        plausibility::check_outputs(layout, sample)?;

        let DetectionSteps { labels, keep, .. } = &decoder.steps;
        if let Some(classes) = classes.filter(|classes| !labels.is_empty() && *classes != labels.len()) {
            return Err(format!("the model has {classes} classes, but {} labels are given", labels.len()));
        }
        let is_number =
            |label: &String| label.parse::<usize>().is_ok_and(|class| classes.is_none_or(|all| class < all));
        match keep.iter().find(|label| if labels.is_empty() { !is_number(label) } else { !labels.contains(label) }) {
            Some(label) if labels.is_empty() => {
                Err(format!("'detect.keep' names `{label}`, but the model has no labels; accepted: numbers of classes"))
            }
            Some(label) => {
                let first = labels[..labels.len().min(20)].join(", ");
                let more = if labels.len() > 20 { ", …" } else { "" };
                Err(format!(
                    "'detect.keep' names `{label}`, which is not a label of the model; accepted: {first}{more}"
                ))
            }
            None => Ok(decoder),
        }
    }

    /// Adds the objects in the outputs for one tile to `found`.
    pub fn decode(
        &self,
        outputs: &[OutputTensor<'_>],
        placement: ImagePlacement,
        found: &mut Vec<Detection<usize>>,
    ) -> Result<(), String> {
        let mut add = |object: Detection<usize>| {
            // `clamp` passes NaN on, which makes the box invalid.
            let area = placement.to_image(object.area);
            let is_kept = || self.steps.keep.is_empty() || self.steps.keep.contains(&self.label(object.label));
            if object.score >= self.steps.min_score && area.is_valid() && is_kept() {
                found.push(Detection { area, score: object.score.min(1.0), ..object });
            }
        };
        self.each(outputs, &mut add)?;

        plausibility::check_for_nan(outputs)?;
        plausibility::check_outputs(self.layout, outputs)
    }

    /// Suppresses the duplicates among the objects of all tiles, and returns the others, the best first.
    pub fn finish(&self, mut found: Vec<Detection<usize>>) -> Vec<Detection<String>> {
        use DetectionLayout::*;
        let DetectionSteps { iou, across_classes, max, tiles, .. } = self.steps;
        let is_tiled = tiles != (1, 1);
        let suppresses = is_tiled || across_classes || matches!(self.layout, Yolox | Yolov5 | Yolov8);
        found.sort_by(|a, b| b.score.total_cmp(&a.score));

        let mut kept: Vec<Detection<usize>> = Vec::new();
        for object in found.into_iter().take(CANDIDATES_MAX) {
            // The border of a tile cuts objects, and a cut box is mostly inside the whole one.
            let overlap = |better: BoundingBox| {
                if is_tiled {
                    better.intersection(object.area) / better.area().min(object.area.area())
                } else {
                    better.iou(object.area)
                }
            };

            let hides = |better: &Detection<usize>| {
                (across_classes || better.label == object.label) && overlap(better.area) > iou
            };
            if kept.len() < max && !(suppresses && kept.iter().any(hides)) {
                kept.push(object);
            }
        }

        kept.into_iter()
            .map(|Detection { label, score, area }| Detection { label: self.label(label), score, area })
            .collect()
    }

    fn label(&self, class: usize) -> String {
        self.steps.labels.get(class).cloned().unwrap_or_else(|| class.to_string())
    }

    /// Passes on the candidates, in pixels of the input. Returns the number of classes if the outputs reveal it.
    fn each(
        &self,
        outputs: &[OutputTensor<'_>],
        add: &mut dyn FnMut(Detection<usize>),
    ) -> Result<Option<usize>, String> {
        let (decoded, expected) = match self.layout {
            DetectionLayout::Yolox => (
                self.yolox(outputs, add).map(Some),
                "[1, cells, 5 + classes], with a cell for every 8, 16 and 32 pixels",
            ),
            DetectionLayout::Yolov5 => (self.yolov5(outputs, add).map(Some), "[1, boxes, 5 + classes]"),
            DetectionLayout::Yolov8 => (self.yolov8(outputs, add).map(Some), "[1, 4 + classes, boxes]"),
            DetectionLayout::Yolo26 => (self.decode_final_boxes(outputs, add).map(|()| None), "[1, boxes, 6]"),
            DetectionLayout::Ssd => (
                self.ssd(outputs, add).map(|()| None),
                "boxes [1, N, 4], classes [1, N], scores [1, N] and their number",
            ),
            DetectionLayout::Detr => {
                (self.detr(outputs, add).map(Some), "logits [1, N, classes + 1] and boxes [1, N, 4]")
            }
            DetectionLayout::Classes => (self.classes(outputs, add).map(Some), "[1, classes]"),
        };

        decoded.ok_or_else(|| {
            let shapes: Vec<String> = outputs.iter().map(|output| format!("{:?}", output.shape)).collect();
            format!(
                "the model's outputs {} do not fit its preset or 'detect.decode', which needs {expected}{}",
                shapes.join(", "),
                plausibility::suggest_preset(self.layout, outputs)
            )
        })
    }

    fn yolox(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<usize> {
        let OutputTensor { shape: &[1, cells, length @ (6..)], values } = *outputs.first()? else { return None };
        let grids = STRIDES.map(|stride| (stride, self.geometry.width / stride, self.geometry.height / stride));
        let fits =
            |count: &usize| grids[..*count].iter().map(|(_, columns, rows)| columns * rows).sum::<usize>() == cells;
        let mut rows = values.chunks_exact(length);

        for (stride, columns, count) in &grids[..[3, 4].into_iter().find(fits)?] {
            for (cell, row) in
                rows.by_ref().take(columns * count).enumerate().filter(|(_, row)| row[4] >= self.steps.min_score)
            {
                let (label, best) = best(row[5..].iter().copied());
                let cells =
                    [row[0] + (cell % columns) as f32, row[1] + (cell / columns) as f32, row[2].exp(), row[3].exp()];
                add(Detection {
                    label,
                    score: row[4] * best,
                    area: BoundingBox::around(cells.map(|it| it * *stride as f32)),
                });
            }
        }
        Some(length - 5)
    }

    fn yolov5(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<usize> {
        let OutputTensor { shape: &[1, boxes, length @ (6..)], values } = *outputs.first()? else { return None };
        let in_shares = values.chunks_exact(length).all(|row| row[0] <= 2.0);
        for row in values.chunks_exact(length).filter(|row| row[4] >= self.steps.min_score) {
            let (label, best) = best(row[5..].iter().copied());
            add(Detection {
                label,
                score: row[4] * best,
                area: self.pixels([row[0], row[1], row[2], row[3]], in_shares),
            });
        }
        (boxes > length).then_some(length - 5)
    }

    fn yolov8(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<usize> {
        let OutputTensor { shape: &[1, length @ (5..), boxes @ (1..)], values } = *outputs.first()? else {
            return None;
        };

        let (sides, scores) = values.split_at(4 * boxes);
        let in_shares = sides[..boxes].iter().all(|x| *x <= 2.0);
        let mut highest = vec![0f32; boxes];
        for class in scores.chunks_exact(boxes) {
            highest.iter_mut().zip(class).for_each(|(highest, score)| *highest = highest.max(*score));
        }

        for at in (0..boxes).filter(|at| highest[*at] >= self.steps.min_score) {
            let (label, score) = best(scores[at..].iter().step_by(boxes).copied());
            add(Detection {
                label,
                score,
                area: self.pixels([0, 1, 2, 3].map(|side| sides[side * boxes + at]), in_shares),
            });
        }
        (boxes > length).then_some(length - 4)
    }

    /// Rows of two corners, a score and a class, from a graph that has removed the duplicates itself.
    fn decode_final_boxes(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<()> {
        let OutputTensor { shape: &[1, _, 6], values } = *outputs.first()? else { return None };
        let rows = values.as_chunks::<6>().0;
        let in_shares = rows.iter().all(|row| row[2] <= 2.0 && row[3] <= 2.0);

        for &[x1, y1, x2, y2, score, class] in rows {
            let area = self.pixels(BoundingBox { x1, y1, x2, y2 }.centred(), in_shares);
            add(Detection { label: class.round() as usize, score, area });
        }
        Some(())
    }

    fn ssd(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<()> {
        let boxes = outputs.iter().find(|output| matches!(output.shape, [1, _, 4]))?;
        let mut lists = outputs.iter().filter(|output| output.shape == &boxes.shape[..2]).map(|output| output.values);
        let mut classes = lists.next()?;
        let mut scores = lists.next()?;

        // TensorFlow 1 and 2 export the two lists in different orders, and their names mean nothing.
        if classes.iter().any(|class| class.fract() != 0.0) || scores.iter().any(|score| *score > 1.0) {
            std::mem::swap(&mut classes, &mut scores);
        }

        let count = *outputs.iter().find(|output| output.shape == [1])?.values.first()? as usize;
        for ((&[y1, x1, y2, x2], class), score) in
            boxes.values.as_chunks().0.iter().zip(classes).zip(scores).take(count)
        {
            let area = self.pixels(BoundingBox { x1, y1, x2, y2 }.centred(), true);
            add(Detection { label: *class as usize, score: *score, area });
        }
        Some(())
    }

    fn detr(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<usize> {
        let [OutputTensor { shape: &[1, count, length @ (2..)], values }, boxes, ..] = *outputs else { return None };
        for (logits, sides) in values.chunks_exact(length).zip(boxes.values.as_chunks().0) {
            // The last class is "no object".
            let (label, score) = best(softmax(logits).take(length - 1));
            add(Detection { label, score, area: self.pixels(*sides, true) });
        }
        (boxes.shape == [1, count, 4]).then_some(length - 1)
    }

    /// A classifier: each class is an object that fills the image.
    fn classes(&self, outputs: &[OutputTensor<'_>], add: &mut dyn FnMut(Detection<usize>)) -> Option<usize> {
        let OutputTensor { shape: &[1, classes], values } = *outputs.first()? else { return None };
        let are_probabilities = values.iter().all(|value| (0.0..=1.0).contains(value));
        for (label, (value, probability)) in values.iter().zip(softmax(values)).enumerate() {
            let score = if are_probabilities { *value } else { probability };
            add(Detection { label, score, area: self.pixels([0.5, 0.5, 1.0, 1.0], true) });
        }
        Some(classes)
    }

    /// A box in pixels of the input. The TensorFlow Lite exports of YOLOv5 and YOLOv8 give shares, their ONNX exports pixels.
    fn pixels(&self, [x, y, width, height]: [f32; 4], in_shares: bool) -> BoundingBox {
        let (across, down) =
            if in_shares { (self.geometry.width as f32, self.geometry.height as f32) } else { (1.0, 1.0) };
        BoundingBox::around([x * across, y * down, width * across, height * down])
    }
}

/// The first highest score, with its position.
fn best(scores: impl Iterator<Item = f32>) -> (usize, f32) {
    scores.enumerate().fold((0, f32::MIN), |best, next| if next.1 > best.1 { next } else { best })
}

fn softmax(logits: &[f32]) -> impl Iterator<Item = f32> {
    let (_, highest) = best(logits.iter().copied());
    let total: f32 = logits.iter().map(|logit| (logit - highest).exp()).sum();
    logits.iter().map(move |logit| (logit - highest).exp() / total)
}

/// Compares two detectors on one image. Returns how many of the objects that either is sure of the other finds too, and
/// the number of those objects.
pub fn matched_share(one: &[Detection<String>], other: &[Detection<String>]) -> (usize, usize) {
    const SURE: f32 = 0.5;
    let count = |ours: &[Detection<String>], theirs: &[Detection<String>]| {
        let sure = || ours.iter().filter(|object| object.score >= SURE);
        let is_found = |object: &&Detection<String>| {
            theirs
                .iter()
                .any(|it| it.label == object.label && it.score >= SURE / 2.0 && it.area.iou(object.area) >= 0.5)
        };
        (sure().filter(is_found).count(), sure().count())
    };

    let forth = count(one, other);
    let back = count(other, one);
    (forth.0 + back.0, forth.1 + back.1)
}

#[cfg(test)]
mod tests;
