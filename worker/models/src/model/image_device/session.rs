//! A session on a device that takes one fixed number of images in each call.

use super::graph::build_device_file;
use super::{DeviceImage, ImageInput};
use crate::model::batcher::BatchSession;
use crate::model::image_mask::PixelMaskInput;
use crate::model::runtime::onnxruntime::{run_session, to_ort};
use crate::model::runtime::providers::{ProviderSession, explain_unusable, open_session};
use crate::model::tensor::Tensor;
use ef_proto::model_steps::DeviceSettings;
use ef_vision::InputGeometry;
use ort::memory::{AllocationDevice, Allocator, AllocatorType, MemoryInfo, MemoryType};
use ort::session::{Session, SessionInputValue};
use ort::value::Tensor as OrtTensor;

/// The fields are dropped in this order, each before the one that has allocated it.
pub struct ImageSession {
    /// The images of a call. Those of earlier calls fill the rest.
    pixels: OrtTensor<u8>,
    _allocator: Allocator,
    session: Session,
    pub description: String,
    mask: Option<PixelMaskInput>,
    rows: usize,
    /// The images of a batch affect each other's outputs, so a call gets only copies of one image.
    pub mixes_rows: bool,
}

impl ImageSession {
    pub fn open(
        file: &[u8],
        input: &ImageInput<'_>,
        rows: usize,
        device: DeviceSettings,
    ) -> Result<ImageSession, String> {
        let ProviderSession { session, description } = open_session(&build_device_file(file, input, rows)?, device)?;

        let InputGeometry { width, height, channels, .. } = input.geometry;
        let allocate = || -> ort::Result<_> {
            // A GPU copies page-locked memory several times as fast, and without the CPU.
            let allocator = match device.name {
                "cuda" | "tensorrt" => {
                    let memory = MemoryInfo::new(
                        AllocationDevice::CUDA_PINNED,
                        0,
                        AllocatorType::Device,
                        MemoryType::CPUOutput,
                    )?;
                    Allocator::new(&session, memory)?
                }
                _ => Allocator::default(),
            };
            Ok((OrtTensor::new(&allocator, [rows, height, width, channels])?, allocator))
        };
        let (pixels, _allocator) = allocate().map_err(|cause| explain_unusable(device.name, cause))?;
        Ok(ImageSession { pixels, _allocator, session, description, mask: input.mask, rows, mixes_rows: false })
    }

    fn join_masks(&self, images: &[DeviceImage]) -> Option<Tensor> {
        let first = images[0].mask.as_ref()?;
        let mut values = first.values.pick(&[]);
        for image in images.iter().cycle().take(self.rows) {
            values.append(&image.mask.as_ref()?.values)?;
        }
        Some(Tensor::new([&[self.rows], &first.shape[1..]].concat(), values))
    }
}

impl BatchSession<DeviceImage, Vec<Tensor>> for ImageSession {
    fn capacity(&self) -> usize {
        if self.mixes_rows { 1 } else { self.rows }
    }

    fn run_batch(&mut self, images: &[DeviceImage]) -> Result<Vec<Vec<Tensor>>, String> {
        let (_, pixels) = self.pixels.try_extract_tensor_mut::<u8>().map_err(|error| error.to_string())?;
        let filled = if self.mixes_rows { self.rows } else { images.len() };
        for (row, image) in pixels.chunks_exact_mut(images[0].pixels.len()).zip(images.iter().cycle().take(filled)) {
            row.copy_from_slice(&image.pixels);
        }

        let mut inputs: Vec<SessionInputValue<'_>> = vec![(&self.pixels).into()];
        if let Some((mask, masks)) = self.mask.zip(self.join_masks(images)) {
            inputs.insert(mask.index, to_ort(masks, mask.declared)?.into());
        }
        let outputs = run_session(&mut self.session, &inputs)?;

        if self.capacity() == 1 {
            return Ok(vec![outputs.into_iter().map(|output| output.first_row(self.rows)).collect()]);
        }
        if outputs.iter().any(|output| output.shape.first() != Some(&self.rows)) {
            return Err("an output does not have a row for each image".into());
        }
        Ok((0..images.len()).map(|row| outputs.iter().map(|output| output.copy_row(row)).collect()).collect())
    }
}
