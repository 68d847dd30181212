//! The second input of DETR and its relatives, which marks the pixels that show the image rather than padding.

use super::graph_input::ModelGraphInput;
use super::tensor::{Tensor, TensorElementType};
use ef_vision::{ImagePlacement, InputGeometry};

/// A graph's input `[N, H, W]` with a name like `pixel_mask`. It may be coarser than the image.
#[derive(Clone, Copy)]
pub struct PixelMaskInput {
    /// The position among the graph's inputs.
    pub index: usize,
    kind: TensorElementType,
    pub declared: TensorElementType,
    height: Option<usize>,
    width: Option<usize>,
}

impl PixelMaskInput {
    pub fn find(inputs: &[ModelGraphInput]) -> Option<PixelMaskInput> {
        inputs.iter().enumerate().find_map(|(index, input)| match input.shape.as_deref() {
            Some(&[_, height, width]) if input.name.contains("pixel_mask") && input.kind != TensorElementType::Text => {
                Some(PixelMaskInput { index, kind: input.kind, declared: input.declared, height, width })
            }
            _ => None,
        })
    }

    /// The height and the width of the mask.
    pub fn resolve_shape(&self, geometry: InputGeometry) -> [usize; 2] {
        [self.height.unwrap_or(geometry.height), self.width.unwrap_or(geometry.width)]
    }

    pub fn build_tensor(&self, geometry: InputGeometry, placement: ImagePlacement, rows: usize) -> Tensor {
        let [height, width] = self.resolve_shape(geometry);
        let values = (0..rows * height * width).map(|cell| {
            let x = ((cell % width) as f32 + 0.5) * geometry.width as f32 / width as f32;
            let y = ((cell / width % height) as f32 + 0.5) * geometry.height as f32 / height as f32;
            f64::from(placement.covers_point(x, y))
        });
        Tensor::of_numbers(vec![rows, height, width], self.kind, values.collect())
    }
}
