//! An image model on a device such as a GPU: two sessions behind one batcher, shared by all jobs of the process.
//!
//! Each session has a fixed batch size, because cuDNN plans every convolution again when the size changes, and TensorRT and QNN
//! compile for their shapes. One takes single images, and the other full batches. A graph that fixes its batch size gets two
//! sessions of that size, so that one copies while the other computes. So does one whose outputs depend on the batch.

mod graph;
mod session;
#[cfg(test)]
mod tests;

use super::batcher::{BatchLimits, BatchSession, Batcher};
use super::graph_input::ModelGraphInput;
use super::image_mask::PixelMaskInput;
use super::runtime::providers::explain_unusable;
use super::tensor::Tensor;
use ef_columns::sync::lock;
use ef_proto::model_steps::{DeviceSettings, ImageSteps};
use ef_vision::{InputGeometry, RgbImage, tiles};
use session::ImageSession;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

/// The default batch has at most this many images and pixels: 64 at 224 x 224, 8 at 640 x 640.
const BATCH_IMAGES_MAX: usize = 64;
const BATCH_PIXELS_MAX: usize = 8 * 640 * 640;

/// The share of an output's largest value by which 16-bit kernels for different batch sizes may differ.
const ROUNDING_SHARE: f32 = 0.01;

/// All that decides the sessions: the file's SHA-256, the conversion of its input, and the device.
type DeviceKey = (String, InputGeometry, ImageSteps, DeviceSettings);

static OPENED: Mutex<Vec<(DeviceKey, Weak<ImageDevice>)>> = Mutex::new(Vec::new());

/// The input of a graph that takes images.
pub struct ImageInput<'a> {
    pub port: &'a ModelGraphInput,
    pub fixed_rows: Option<usize>,
    pub geometry: InputGeometry,
    pub steps: ImageSteps,
    pub mask: Option<PixelMaskInput>,
}

/// An image or a tile in the size of the model's input.
#[derive(Clone)]
pub struct DeviceImage {
    pub pixels: Vec<u8>,
    pub mask: Option<Tensor>,
}

/// The sessions of an image model on a device. The batcher gives the graph's outputs for each image.
pub struct ImageDevice {
    pub batcher: Batcher<DeviceImage, Vec<Tensor>>,
    pub description: String,
    capacity: usize,
}

impl ImageDevice {
    pub fn find_or_open(
        file: &[u8],
        input: &ImageInput<'_>,
        device: DeviceSettings,
    ) -> Result<Arc<ImageDevice>, String> {
        let key = (ef_registry::sha256(file), input.geometry, input.steps, device);
        let mut opened = lock(&OPENED);
        opened.retain(|(_, device)| device.strong_count() > 0);
        if let Some(found) = opened.iter().filter(|(known, _)| *known == key).find_map(|(_, device)| device.upgrade()) {
            return Ok(found);
        }

        let new = Arc::new(ImageDevice::open(file, input, device)?);
        opened.push((key, Arc::downgrade(&new)));
        Ok(new)
    }

    /// A batch is computed, the next one is complete, and two more are being decoded.
    pub fn count_inputs_in_flight_max(&self) -> usize {
        4 * self.capacity.max(ef_columns::images::batch_images())
    }

    fn open(file: &[u8], input: &ImageInput<'_>, device: DeviceSettings) -> Result<ImageDevice, String> {
        let images = build_test_images(input);
        let mut first = ImageSession::open(file, input, input.fixed_rows.unwrap_or(1), device)?;
        let fail = |cause| explain_unusable(device.name, cause);

        first.mixes_rows = true;
        let mut alone = Vec::new();
        for image in &images {
            alone.extend(first.run_batch(std::slice::from_ref(image)).map_err(fail)?);
        }

        let pixels = input.geometry.width * input.geometry.height;
        let default_rows = (BATCH_PIXELS_MAX / pixels).clamp(1, BATCH_IMAGES_MAX);
        let rows = input.fixed_rows.or(device.batch_size).unwrap_or(default_rows);
        let second = match open_for_batches(file, input, rows, device, &images, &alone) {
            Ok(second) => {
                first.mixes_rows = false;
                second
            }
            // The size was the user's choice, so fewer images per call would be a silent slowdown.
            Err(cause) if input.fixed_rows.is_none() && device.batch_size.is_some() => return Err(fail(cause)),
            Err(cause) => {
                tracing::info!("a model gets one image per call on {}: {cause}", device.name);
                let mut second = ImageSession::open(file, input, input.fixed_rows.unwrap_or(1), device)?;
                second.mixes_rows = true;
                second
            }
        };

        let mut sessions = vec![first, second];
        let first_cost = time_call(&mut sessions[0], &images[0]).map_err(fail)?;
        let second_cost = time_call(&mut sessions[1], &images[0]).map_err(fail)?;
        let capacity = sessions[1].capacity();
        let break_even = match sessions[0].capacity() == capacity {
            true => 1,
            false => (second_cost.div_duration_f64(first_cost).ceil() as usize).clamp(2, capacity),
        };

        let description = format!("{}, {capacity} per call", sessions[1].description);
        let limits = BatchLimits { capacity, break_even, wait: Duration::from_millis(device.batch_wait_ms) };
        let batcher = Batcher::start(sessions, limits).map_err(|cause| fail(cause.to_string()))?;
        Ok(ImageDevice { batcher, description, capacity })
    }
}

/// Opens a session for `rows` images, and checks that `images` get the same outputs together as they got `alone`.
fn open_for_batches(
    file: &[u8],
    input: &ImageInput<'_>,
    rows: usize,
    device: DeviceSettings,
    images: &[DeviceImage],
    alone: &[Vec<Tensor>],
) -> Result<ImageSession, String> {
    let mut session = ImageSession::open(file, input, rows, device)?;
    let batch: Vec<DeviceImage> = images.iter().cycle().take(rows).cloned().collect();
    let together = session.run_batch(&batch)?;

    let agree =
        |(together, alone): (&Vec<Tensor>, &Vec<Tensor>)| together.iter().zip(alone).all(|(a, b)| are_close(a, b));
    match together.iter().zip(alone.iter().cycle()).all(agree) {
        true => Ok(session),
        false => Err(format!("its outputs for an image depend on the others in a batch of {rows}")),
    }
}

/// Patterns of different brightness and contrast.
fn build_test_images(input: &ImageInput<'_>) -> Vec<DeviceImage> {
    const SIDE: usize = 96;
    let build = |number: usize| {
        let byte = |at: usize| ((at % (3 * SIDE) * number + at / (3 * SIDE) * 7 + at % 3 * 50) % (85 * number)) as u8;
        let image = RgbImage::new(SIDE, SIDE, (0..SIDE * SIDE * 3).map(byte).collect());
        let whole = tiles((1, 1)).next().expect("one tile");
        let (pixels, placement) = input.geometry.fill_bytes(&image, whole, &input.steps);
        DeviceImage { pixels, mask: input.mask.map(|mask| mask.build_tensor(input.geometry, placement, 1)) }
    };
    (1..=3).map(build).collect()
}

fn are_close(left: &Tensor, right: &Tensor) -> bool {
    let (Some(a), Some(b)) = (left.values.float32(), right.values.float32()) else { return left == right };
    let largest = a.iter().filter(|value| value.is_finite()).fold(1e-2, |largest, value| value.abs().max(largest));
    let is_close =
        |(a, b): (&f32, &f32)| a == b || (a - b).abs() <= ROUNDING_SHARE * largest || a.is_nan() && b.is_nan();
    left.shape == right.shape && a.iter().zip(b.iter()).all(is_close)
}

/// The shortest of three calls.
fn time_call(session: &mut ImageSession, image: &DeviceImage) -> Result<Duration, String> {
    let mut shortest = Duration::MAX;
    for _ in 0..3 {
        #[expect(clippy::disallowed_methods, reason = "the device's speed decides only which session gets an image")]
        let started = Instant::now();
        session.run_batch(std::slice::from_ref(image))?;
        shortest = shortest.min(started.elapsed());
    }
    Ok(shortest)
}
