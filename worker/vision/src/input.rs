//! Turns an image into the input tensor of a model, and remembers where it was put, so that boxes can be mapped back.

use crate::detect::BoundingBox;
use crate::image::RgbImage;
use crate::resize::PixelRegion;
use ef_proto::model_steps::{ImageFit, ImageSteps};

/// The grey with which the YOLO families pad.
const PADDING: u8 = 114;

/// The share of the shorter side that `crop` keeps: 224 of 256, as ImageNet models are evaluated.
const CROPPED_SHARE: f64 = 0.875;

/// Neighbouring tiles overlap by this share of a tile, so that a small object on a border is whole in one of them.
const TILE_OVERLAP: f32 = 0.2;

/// The size and layout of a model's image input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InputGeometry {
    pub width: usize,
    pub height: usize,
    /// 1 for grey, or 3.
    pub channels: usize,
    /// NCHW rather than NHWC.
    pub is_planar: bool,
}

/// Maps the pixels of a model's input to shares of the original image.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ImagePlacement {
    scale: [f32; 2],
    offset: [f32; 2],
    /// The part of the image that the model saw.
    pub(crate) seen: BoundingBox,
}

impl ImagePlacement {
    /// The pixels `from` of the image have become the pixels `to` of the input.
    fn new(image: &RgbImage<'_>, from: &PixelRegion, to: &PixelRegion) -> ImagePlacement {
        let width = image.width as f32;
        let height = image.height as f32;
        let scale = [from.x.len() as f32 / to.x.len() as f32 / width, from.y.len() as f32 / to.y.len() as f32 / height];
        let x1 = from.x.start as f32 / width;
        let y1 = from.y.start as f32 / height;
        let seen = BoundingBox { x1, y1, x2: from.x.end as f32 / width, y2: from.y.end as f32 / height };
        let offset = [x1 - to.x.start as f32 * scale[0], y1 - to.y.start as f32 * scale[1]];
        ImagePlacement { scale, offset, seen }
    }

    /// Whether a point of the input, in pixels, shows the image rather than padding.
    pub fn covers_point(self, x: f32, y: f32) -> bool {
        (self.seen.x1..=self.seen.x2).contains(&(x * self.scale[0] + self.offset[0]))
            && (self.seen.y1..=self.seen.y2).contains(&(y * self.scale[1] + self.offset[1]))
    }

    /// Maps a box in input pixels to the image, and cuts it to the part that the model saw.
    pub(crate) fn to_image(self, area: BoundingBox) -> BoundingBox {
        let x = |x: f32| (x * self.scale[0] + self.offset[0]).clamp(self.seen.x1, self.seen.x2);
        let y = |y: f32| (y * self.scale[1] + self.offset[1]).clamp(self.seen.y1, self.seen.y2);
        BoundingBox { x1: x(area.x1), y1: y(area.y1), x2: x(area.x2), y2: y(area.y2) }
    }
}

/// The parts of an image that a model is run on, row by row.
pub fn tiles((columns, rows): (usize, usize)) -> impl Iterator<Item = BoundingBox> {
    let span = |at: usize, count: usize| {
        let length = 1.0 / (1.0 + (count - 1) as f32 * (1.0 - TILE_OVERLAP));
        let from = at as f32 * length * (1.0 - TILE_OVERLAP);
        (from, from + length)
    };
    (0..rows * columns).map(move |at| {
        let (x1, x2) = span(at % columns, columns);
        let (y1, y2) = span(at / columns, rows);
        BoundingBox { x1, y1, x2, y2 }
    })
}

impl InputGeometry {
    /// Builds the input from the part `tile` of an image. `convert` maps a channel's index and byte to a value of the tensor.
    pub fn fill<T: Copy>(
        &self,
        image: &RgbImage<'_>,
        tile: BoundingBox,
        steps: &ImageSteps,
        convert: impl Fn(usize, u8) -> T,
    ) -> (Vec<T>, ImagePlacement) {
        let (from, to) = self.regions(image.region(tile).unwrap_or_else(|| image.whole()), steps.fit);
        let scaled = image.resized(&from, to.x.len(), to.y.len(), steps.filter);
        let plane = self.width * self.height;
        let (channel_step, pixel_step) = if self.is_planar { (plane, 1) } else { (1, self.channels) };
        let padding: Vec<T> = (0..self.channels).map(|channel| convert(channel, PADDING)).collect();
        let mut values = Vec::with_capacity(plane * self.channels);
        if self.is_planar {
            padding.iter().for_each(|value| values.resize(values.len() + plane, *value))
        } else {
            values = padding.repeat(plane)
        }

        for channel in 0..self.channels {
            let table: [T; 256] = std::array::from_fn(|byte| convert(channel, byte as u8));
            let source = if steps.is_bgr { 2 - channel } else { channel };
            for (row, y) in to.y.clone().enumerate() {
                let start = channel * channel_step + (y * self.width + to.x.start) * pixel_step;
                for (value, pixel) in values[start..].iter_mut().step_by(pixel_step).zip(scaled.row(row).as_chunks().0)
                {
                    *value = table[usize::from(if self.channels == 1 { grey(*pixel) } else { pixel[source] })];
                }
            }
        }

        (values, ImagePlacement::new(image, &from, &to))
    }

    /// Like [`InputGeometry::fill`], but leaves the bytes as they are, pixel by pixel, for a device that converts them itself.
    pub fn fill_bytes(&self, image: &RgbImage<'_>, tile: BoundingBox, steps: &ImageSteps) -> (Vec<u8>, ImagePlacement) {
        let (from, to) = self.regions(image.region(tile).unwrap_or_else(|| image.whole()), steps.fit);
        let scaled = image.resized(&from, to.x.len(), to.y.len(), steps.filter);
        let mut bytes = vec![PADDING; self.width * self.height * self.channels];

        for (row, y) in to.y.clone().enumerate() {
            let line = &mut bytes[(y * self.width + to.x.start) * self.channels..][..to.x.len() * self.channels];
            if self.channels == 1 {
                line.iter_mut().zip(scaled.row(row).as_chunks().0).for_each(|(byte, pixel)| *byte = grey(*pixel));
                continue;
            }

            line.copy_from_slice(scaled.row(row));
            if steps.is_bgr {
                line.as_chunks_mut::<3>().0.iter_mut().for_each(|pixel| pixel.swap(0, 2));
            }
        }
        (bytes, ImagePlacement::new(image, &from, &to))
    }

    /// The pixels of the image that are used, and the pixels of the input that they fill.
    fn regions(&self, from: PixelRegion, fit: ImageFit) -> (PixelRegion, PixelRegion) {
        let ratios = [self.width as f64 / from.x.len() as f64, self.height as f64 / from.y.len() as f64];
        let whole = PixelRegion { x: 0..self.width, y: 0..self.height };
        let within = |outer: &std::ops::Range<usize>, length: f64| {
            let length = (length.round() as usize).clamp(1, outer.len());
            let start = outer.start + if fit == ImageFit::PadCorner { 0 } else { (outer.len() - length) / 2 };
            start..start + length
        };
        let part = |outer: &PixelRegion, of: &PixelRegion, ratio: f64| PixelRegion {
            x: within(&outer.x, of.x.len() as f64 * ratio),
            y: within(&outer.y, of.y.len() as f64 * ratio),
        };
        match fit {
            ImageFit::Stretch => (from, whole),
            ImageFit::Crop => (part(&from, &whole, CROPPED_SHARE / ratios[0].max(ratios[1])), whole),
            ImageFit::PadCorner | ImageFit::PadCentre => (from.clone(), part(&whole, &from, ratios[0].min(ratios[1]))),
        }
    }
}

/// The luma of ITU-R BT.601.
fn grey([red, green, blue]: [u8; 3]) -> u8 {
    ((77 * u32::from(red) + 150 * u32::from(green) + 29 * u32::from(blue) + 128) >> 8) as u8
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::model_steps::ResizeFilter;

    #[test]
    fn box_maps_back_to_its_object_for_every_fit_layout_and_tile() {
        let is_red = |x: usize, y: usize| (120..150).contains(&x) && (40..60).contains(&y);
        let pixels = (0..100).flat_map(|y| (0..300).flat_map(move |x| [if is_red(x, y) { 255 } else { 0 }, 0, 0]));
        let image = RgbImage::new(300, 100, pixels.collect());
        for fit in [ImageFit::PadCorner, ImageFit::PadCentre, ImageFit::Stretch, ImageFit::Crop] {
            for (is_planar, grid) in [(true, (1, 1)), (false, (1, 1)), (true, (2, 1))] {
                let geometry = InputGeometry { width: 200, height: 160, channels: 3, is_planar };
                let (filter, tile) = (ResizeFilter::Linear, tiles(grid).next().expect("a tile"));
                let steps =
                    ImageSteps { fit, is_bgr: true, scale: 1.0, mean: [0.0; 3], std: [1.0; 3], filter, size: None };
                let (values, placement) = geometry.fill(&image, tile, &steps, |_, byte| byte);
                let red = |at: &usize| values[if is_planar { 2 * 200 * 160 + at } else { at * 3 + 2 }] > 127;
                let found: Vec<usize> = (0..200 * 160).filter(red).collect();
                if fit == ImageFit::Crop && grid != (1, 1) {
                    continue;
                }
                let (first, last) = (found[0], found[found.len() - 1]);
                let [x1, y1, x2, y2] = [first % 200, first / 200, last % 200 + 1, last / 200 + 1].map(|at| at as f32);
                let mapped = placement.to_image(BoundingBox { x1, y1, x2, y2 });
                assert!(
                    mapped.iou(BoundingBox { x1: 0.4, y1: 0.4, x2: 0.5, y2: 0.6 }) > 0.9,
                    "{fit:?} {grid:?}: {mapped:?}"
                );
            }
        }
    }
}
