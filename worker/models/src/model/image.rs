//! A model whose input is an image: the steps before and after its graph.
//!
//! The images of a batch are spread over the machine's cores, which keeps the rows in order for `TRACK` and needs no parallelism
//! in the job. On the CPU, each core calls the graph with one image. For a device, it passes the image to an [`ImageDevice`].

use super::batcher::Announcement;
use super::device_error::{build_device_error, is_device_error};
use super::graph::ModelGraph;
use super::image_device::{DeviceImage, ImageDevice, ImageInput};
use super::image_mask::PixelMaskInput;
use super::runtime::InferencePlan;
use super::stored_steps::is_tflite;
use super::tensor::{INT8, Tensor, TensorElementType, TensorValues};
use crate::error::Error;
use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use ef_columns::images::{ImageFault, PixelPermit, cores, report_fault};
use ef_proto::model_steps::{ImageSteps, ModelSteps, SampleRange};
use ef_vision::{
    BoundingBox, Detection, DetectionDecoder, ImageHeader, ImagePlacement, InputGeometry, OutputTensor, RgbImage, tiles,
};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, OnceLock};
use tokio::sync::oneshot;

const NO_PRESET: &str = "the model takes an image, but has no preset; give 'preset' for a model file, or `efctl model register \
     --preset`, with one of yolox, yolov5, yolov8, yolo26, ssd, detr or imagenet";

/// A loaded model that takes one image.
pub struct ImageModel {
    backend: ImageBackend,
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

enum ImageBackend {
    /// The calling thread runs the graph.
    Session(InferencePlan),
    Device(Arc<ImageDevice>),
}

/// A graph's outputs for one tile of an image. Only detectors have several tiles.
pub struct TileOutputs {
    pub tensors: Vec<Tensor>,
    placement: ImagePlacement,
}

/// The outputs for each tile of an image, and what is suspicious about it.
pub(super) type ImageOutputs = (Vec<TileOutputs>, Option<ImageFault>);

impl ImageModel {
    /// `detects`: the outputs are to be decoded as objects.
    pub(super) fn new(
        graph: &ModelGraph,
        file: &[u8],
        steps: &ModelSteps,
        detects: bool,
    ) -> Result<ImageModel, String> {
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

        let backend = match steps.device.is_cpu() || is_tflite(file) {
            true => ImageBackend::Session(session),
            false => {
                let input = ImageInput { port: input, fixed_rows: graph.fixed_rows(), geometry, steps: image, mask };
                ImageBackend::Device(ImageDevice::find_or_open(file, &input, steps.device)?)
            }
        };
        Ok(ImageModel {
            backend,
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
        match &self.backend {
            ImageBackend::Session(session) => session.description(),
            ImageBackend::Device(device) => device.description.clone(),
        }
    }

    /// The objects in an image, the best first.
    pub fn detect(&self, image: &RgbImage<'_>) -> Result<Vec<Detection<String>>, String> {
        self.decode_objects(self.run(image).map_err(|error| error.message)?)
    }

    pub(super) fn decode_objects(&self, tiles: Vec<TileOutputs>) -> Result<Vec<Detection<String>>, String> {
        let decoder = self.decoder.as_ref().ok_or("the model is not a detector")?;
        let mut found = Vec::new();
        for TileOutputs { mut tensors, placement } in tiles {
            decoder.decode(&floats(&mut tensors), placement, &mut found)?;
        }
        Ok(decoder.finish(found))
    }

    /// Runs the graph on each image of a BYTES column and passes its outputs to `work`, on all cores. The result is None for
    /// NULL, and the cause for an image that cannot be scored. Fails if the device fails.
    pub fn map_images<T: Send + Sync>(
        &self,
        column: &ArrayRef,
        work: impl Fn(Vec<TileOutputs>) -> Result<T, String> + Sync,
    ) -> Result<Vec<Option<Result<T, String>>>, Error> {
        let results = map_files(column, |file| {
            let (tiles, fault) = self.read_image(file, |image| self.run(image))?;
            Ok((work(tiles?).map_err(Error::invalid)?, fault))
        });
        separate_failures(results)
    }

    /// The number of images that keeps the device busy. None without one.
    pub(super) fn count_images_in_flight_max(&self) -> Option<usize> {
        let ImageBackend::Device(device) = &self.backend else { return None };
        Some(device.count_inputs_in_flight_max().div_ceil(self.tiles.0 * self.tiles.1).max(cores()))
    }

    /// Notifies the device that an image is about to be decoded, so that a batch may wait for it.
    pub(super) fn announce_image(&self) -> Option<Announcement<DeviceImage, Vec<Tensor>>> {
        let ImageBackend::Device(device) = &self.backend else { return None };
        Some(device.batcher.announce(self.tiles.0 * self.tiles.1))
    }

    /// Decodes an announced image on this thread, and frees the thread while the device computes.
    pub(super) async fn run_announced_file(
        &self,
        file: &[u8],
        mut announcement: Announcement<DeviceImage, Vec<Tensor>>,
    ) -> Result<ImageOutputs, Error> {
        let submit_tile = |(input, placement)| {
            let (reply, response) = oneshot::channel();
            announcement.submit(input, |outputs| drop(reply.send(outputs)));
            (response, placement)
        };
        let (responses, fault) =
            self.read_image(file, |image| self.prepare_for_device(image).map(submit_tile).collect::<Vec<_>>())?;

        let mut tiles = Vec::new();
        for (response, placement) in responses {
            tiles.push(accept_response(response.await.ok(), placement)?);
        }
        Ok((tiles, fault))
    }

    fn read_image<T>(
        &self,
        file: &[u8],
        work: impl FnOnce(&RgbImage<'_>) -> T,
    ) -> Result<(T, Option<ImageFault>), Error> {
        let header = ImageHeader::read(file).map_err(Error::invalid)?;
        let _permit = PixelPermit::acquire(&header);
        let image = RgbImage::decode_in_range(file, &header, self.range).map_err(Error::invalid)?;
        Ok((work(&image), ImageFault::check_contrast(&header, &image)))
    }

    /// Runs the graph on each tile, and waits for it.
    fn run(&self, image: &RgbImage<'_>) -> Result<Vec<TileOutputs>, Error> {
        let device = match &self.backend {
            ImageBackend::Device(device) => device,
            ImageBackend::Session(session) => {
                return tiles(self.tiles).map(|tile| self.run_session(session, image, tile)).collect();
            }
        };

        let mut announcement = device.batcher.announce(self.tiles.0 * self.tiles.1);
        let submit_tile = |(input, placement)| {
            let (reply, response) = sync_channel(1);
            announcement.submit(input, move |outputs| drop(reply.send(outputs)));
            (response, placement)
        };
        let responses: Vec<_> = self.prepare_for_device(image).map(submit_tile).collect();
        responses.into_iter().map(|(response, placement)| accept_response(response.recv().ok(), placement)).collect()
    }

    fn prepare_for_device(&self, image: &RgbImage<'_>) -> impl Iterator<Item = (DeviceImage, ImagePlacement)> {
        tiles(self.tiles).map(move |tile| {
            let (pixels, placement) = self.geometry.fill_bytes(image, tile, &self.steps);
            let mask = self.mask.map(|mask| mask.build_tensor(self.geometry, placement, 1));
            (DeviceImage { pixels, mask }, placement)
        })
    }

    fn run_session(
        &self,
        session: &InferencePlan,
        image: &RgbImage<'_>,
        tile: BoundingBox,
    ) -> Result<TileOutputs, Error> {
        let (inputs, placement) = self.build_tensors(image, tile);
        match session.run(inputs, false) {
            Ok(outputs) => Ok(TileOutputs { tensors: first_rows(outputs, self.shape[0]), placement }),
            Err(cause) if session.is_device_at_fault(&|| self.build_tensors(image, tile).0) => {
                Err(build_device_error(&cause))
            }
            Err(cause) => Err(Error::invalid(cause)),
        }
    }

    fn build_tensors(&self, image: &RgbImage<'_>, tile: BoundingBox) -> (Vec<Tensor>, ImagePlacement) {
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
        (inputs, placement)
    }
}

/// Every input has the size and type with which the device was tested, so no failure is the image's.
fn accept_response(
    response: Option<Result<Vec<Tensor>, String>>,
    placement: ImagePlacement,
) -> Result<TileOutputs, Error> {
    let tensors = response.unwrap_or_else(|| Err("its thread has ended".into()));
    Ok(TileOutputs { tensors: tensors.map_err(|cause| build_device_error(&cause))?, placement })
}

/// Fails if the device has failed for any image, and otherwise reports the images' faults to the task of this thread.
pub(super) fn separate_failures<T>(
    results: Vec<Option<Result<(T, Option<ImageFault>), Error>>>,
) -> Result<Vec<Option<Result<T, String>>>, Error> {
    let separate = |result| match result {
        None => Ok(None),
        Some(Ok((value, fault))) => {
            Option::into_iter(fault).for_each(report_fault);
            Ok(Some(Ok(value)))
        }
        Some(Err(error)) if is_device_error(&error) => Err(error),
        Some(Err(Error { message, .. })) => Ok(Some(Err(message))),
    };
    results.into_iter().map(separate).collect()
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
fn map_files<T: Send + Sync>(column: &ArrayRef, work: impl Fn(&[u8]) -> T + Sync) -> Vec<Option<T>> {
    let images = column.as_binary::<i32>();
    let next = AtomicUsize::new(0);
    let results: Vec<OnceLock<T>> = (0..images.len()).map(|_| OnceLock::new()).collect();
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
