//! A model whose input is an image: the steps before and after its graph.
//!
//! The graph gets one image per call. The images of a batch are spread over the machine's cores, which keeps the rows in
//! order for `TRACK` and needs no parallelism in the job.

use super::graph::ModelGraph;
use super::image_mask::PixelMaskInput;
use super::runtime::InferencePlan;
use super::tensor::{INT8, Tensor, TensorElementType, TensorValues};
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use ef_columns::images::{ImageFault, PixelPermit, cores, report_fault};
use ef_proto::model_steps::{ImageSteps, ModelSteps, SampleRange};
use ef_vision::{
    BoundingBox, Detection, DetectionDecoder, ImageHeader, ImagePlacement, InputGeometry, OutputTensor, RgbImage, tiles,
};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

const NO_PRESET: &str = "the model takes an image, but has no preset; give 'preset' for a model file, or `efctl model register \
     --preset`, with one of yolox, yolov5, yolov8, yolo26, ssd, detr or imagenet";

/// A loaded model that takes one image.
pub struct ImageModel {
    session: InferencePlan,
    steps: ImageSteps,
    pub range: SampleRange,
    mask: Option<PixelMaskInput>,
    geometry: InputGeometry,
    /// The input's shape. A graph with a fixed batch gets copies of the image.
    shape: Vec<usize>,
    declared: TensorElementType,
    tiles: (usize, usize),
    decoder: Option<DetectionDecoder>,
    /// The outputs for a black image.
    pub(super) sample: Vec<Tensor>,
}

impl ImageModel {
    /// `detects`: the outputs are to be decoded as objects.
    pub(super) fn new(graph: &ModelGraph, steps: &ModelSteps, detects: bool) -> Result<ImageModel, String> {
        let shown = || graph.inputs.iter().map(|input| input.shown()).collect::<Vec<_>>().join(", ");
        let misfit = || {
            format!(
                "the graph takes {}; accepted for an image: one input [N, 3, H, W] or [N, H, W, 3], or with 1 channel, \
                 and optionally `pixel_mask` [N, H, W]",
                shown()
            )
        };
        let mask = PixelMaskInput::find(&graph.inputs);
        let input = match (&graph.inputs[..], &mask) {
            ([input], None) => input,
            ([_, _], Some(mask)) => &graph.inputs[1 - mask.index],
            _ => return Err(misfit()),
        };

        let (is_planar, channels, height, width) = match input.shape.as_deref() {
            Some(&[_, Some(channels @ (1 | 3)), height, width]) => (true, channels, height, width),
            Some(&[_, height, width, Some(channels @ (1 | 3))]) => (false, channels, height, width),
            // Exports from Hugging Face leave even the number of channels open.
            Some(&[_, None, height, width]) => (true, 3, height, width),
            _ => return Err(misfit()),
        };
        let image = steps.image.ok_or(NO_PRESET)?;
        let (width, height) = match image.size {
            None => width
                .zip(height)
                .ok_or_else(|| format!("the graph takes {}; set its open size with 'image.size'", shown()))?,
            Some(size) if width.is_none_or(|it| it == size.0) && height.is_none_or(|it| it == size.1) => size,
            Some(_) => {
                return Err(format!("'image.size' differs from the fixed size of the graph's input {}", shown()));
            }
        };
        if !matches!(input.kind, TensorElementType::Float32 | TensorElementType::Int32) {
            return Err(format!("the graph takes {}; accepted for an image: f32, f16, u8 or i8", shown()));
        }
        let rows = graph.fixed_rows().unwrap_or(1);
        let shape = if is_planar { vec![rows, channels, height, width] } else { vec![rows, height, width, channels] };
        let geometry = InputGeometry { width, height, channels, is_planar };
        let mut shapes = vec![shape[1..].to_vec()];
        if let Some(mask) = &mask {
            shapes.insert(mask.index, mask.resolve_shape(geometry).into());
        }

        let (session, sample) = graph.plan(Some(rows), &shapes)?;
        let tiles = steps.detect.tiles;
        let mut sample = first_rows(sample, rows);
        let decoder = match (detects, steps.layout) {
            (true, Some(layout)) => {
                Some(DetectionDecoder::new(layout, geometry, steps.detect.clone(), &floats(&mut sample))?)
            }
            (true, None) => {
                return Err("the output is DETECTIONS, but neither a preset nor 'detect.decode' is set".into());
            }
            (false, _) if tiles != (1, 1) => return Err("'image.tiles' needs an output of type DETECTIONS".into()),
            (false, _) => None,
        };
        Ok(ImageModel {
            session,
            steps: image,
            range: steps.range,
            mask,
            geometry,
            shape,
            declared: input.declared,
            tiles,
            decoder,
            sample,
        })
    }

    pub fn description(&self) -> String {
        self.session.description()
    }

    /// The objects in an image, the best first.
    pub fn detect(&self, image: &RgbImage<'_>) -> Result<Vec<Detection<String>>, String> {
        let decoder = self.decoder.as_ref().ok_or("the model is not a detector")?;
        let mut found = Vec::new();
        for tile in tiles(self.tiles) {
            let (mut outputs, placement) = self.run(image, tile)?;
            decoder.decode(&floats(&mut outputs), placement, &mut found)?;
        }
        Ok(decoder.finish(found))
    }

    /// The graph's outputs for a whole image.
    pub fn outputs(&self, image: &RgbImage<'_>) -> Result<Vec<Tensor>, String> {
        Ok(self.run(image, BoundingBox { x1: 0.0, y1: 0.0, x2: 1.0, y2: 1.0 })?.0)
    }

    fn run(&self, image: &RgbImage<'_>, tile: BoundingBox) -> Result<(Vec<Tensor>, ImagePlacement), String> {
        fn repeated<T: Copy>(values: Vec<T>, rows: usize) -> Vec<T> {
            if rows == 1 { values } else { values.repeat(rows) }
        }
        let steps @ ImageSteps { scale, mean, std, .. } = &self.steps;
        let rows = self.shape[0];
        let (values, placement) = if self.declared.widened() == TensorElementType::Float32 {
            let convert = |channel: usize, byte| (f32::from(byte) * scale - mean[channel]) / std[channel];
            let (values, placement) = self.geometry.fill(image, tile, steps, convert);
            (TensorValues::Float32(repeated(values, rows)), placement)
        } else {
            // A quantized graph has the scaling built in.
            let zero = if self.declared == TensorElementType::Other(INT8) { 128 } else { 0 };
            let (values, placement) = self.geometry.fill(image, tile, steps, |_, byte| i32::from(byte) - zero);
            (TensorValues::Int32(repeated(values, rows)), placement)
        };

        let mut inputs = vec![Tensor::new(self.shape.clone(), values)];
        if let Some(mask) = &self.mask {
            inputs.insert(mask.index, mask.build_tensor(self.geometry, placement, rows));
        }
        Ok((first_rows(self.session.run(inputs, false)?, rows), placement))
    }

    /// Decodes each image of a BYTES column and passes it to `work`, on all cores. The result is None for NULL.
    pub fn map_images<T: Send + Sync>(
        &self,
        column: &ArrayRef,
        work: impl Fn(&RgbImage<'_>) -> Result<T, String> + Sync,
    ) -> Vec<Option<Result<T, String>>> {
        let results = map_files(column, |file| {
            let header = ImageHeader::read(file)?;
            let _permit = PixelPermit::acquire(&header);
            let image = RgbImage::decode_in_range(file, &header, self.range)?;
            Ok((work(&image)?, ImageFault::check_contrast(&header, &image)))
        });

        // Only this thread belongs to the task.
        results.iter().flatten().flatten().filter_map(|(_, fault)| fault.clone()).for_each(report_fault);
        results.into_iter().map(|result| Some(result?.map(|(value, _)| value))).collect()
    }
}

fn first_rows(outputs: Vec<Tensor>, rows: usize) -> Vec<Tensor> {
    if rows == 1 { outputs } else { outputs.into_iter().map(|output| output.first_row(rows)).collect() }
}

/// Converts the numeric outputs to floats, because some exports give the classes as integers, and leaves out the others.
fn floats(outputs: &mut [Tensor]) -> Vec<OutputTensor<'_>> {
    for output in outputs.iter_mut().filter(|output| output.kind() != TensorElementType::Float32) {
        if let Some(values) = output.values.float32() {
            output.values = TensorValues::Float32(values.into());
        }
    }
    let views = outputs.iter().filter_map(|Tensor { shape, values }| match values {
        TensorValues::Float32(values) => Some(OutputTensor { shape, values }),
        _ => None,
    });
    views.collect()
}

/// Passes each value of a BYTES column to `work`, on all cores. The result is None for NULL.
fn map_files<T: Send + Sync>(
    column: &ArrayRef,
    work: impl Fn(&[u8]) -> Result<T, String> + Sync,
) -> Vec<Option<Result<T, String>>> {
    let images = column.as_binary::<i32>();
    let next = AtomicUsize::new(0);
    let results: Vec<OnceLock<Result<T, String>>> = (0..images.len()).map(|_| OnceLock::new()).collect();
    let take_turns = || {
        let rows =
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed)).take_while(|row| *row < images.len());
        for row in rows.filter(|row| images.is_valid(*row)) {
            results[row].get_or_init(|| work(images.value(row)));
        }
    };

    std::thread::scope(|scope| {
        for _ in 1..cores().min(images.len() - images.null_count()) {
            // If no thread can be started, this one does all the work.
            let _ = std::thread::Builder::new().name("images".into()).spawn_scoped(scope, take_turns);
        }
        take_turns();
    });
    results.into_iter().map(OnceLock::into_inner).collect()
}
