//! Scales a part of an image, first along its columns and then along its rows, with fixed-point weights.

use crate::detect::BoundingBox;
use crate::image::RgbImage;
use ef_proto::model_steps::ResizeFilter;
use std::ops::Range;

/// The weights of one output pixel along one axis add up to 2 to the power of this.
const WEIGHT_BITS: u32 = 11;

/// A rectangle of pixels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PixelRegion {
    pub x: Range<usize>,
    pub y: Range<usize>,
}

/// For each output position along an axis: the first input position, and `taps` weights from there.
struct AxisWeights {
    taps: usize,
    starts: Vec<usize>,
    weights: Vec<u32>,
}

impl AxisWeights {
    /// A triangle filter with pixel centres at halves. For `Linear` this is OpenCV's `INTER_LINEAR`; for `Smooth` the triangle
    /// widens with the reduction, as in Pillow.
    fn new(from: usize, to: usize, filter: ResizeFilter) -> AxisWeights {
        let step = from as f64 / to as f64;
        let radius = if filter == ResizeFilter::Smooth { step.max(1.0) } else { 1.0 };
        let taps = ((2.0 * radius).ceil() as usize).min(from);
        let mut starts = Vec::with_capacity(to);
        let mut weights = Vec::with_capacity(to * taps);

        for at in 0..to {
            let centre = ((at as f64 + 0.5) * step - 0.5).clamp(0.0, (from - 1) as f64);
            let start = (((centre - radius).floor() + 1.0).max(0.0) as usize).min(from - taps);
            let weight = |tap: usize| (1.0 - ((start + tap) as f64 - centre).abs() / radius).max(0.0);
            let total: f64 = (0..taps).map(weight).sum();

            // Rounding the running sum keeps the total exact.
            let mut sum = 0.0;
            let mut given = 0;
            for tap in 0..taps {
                sum += weight(tap) / total;
                let rounded = (sum * f64::from(1 << WEIGHT_BITS)).round() as u32;
                weights.push(rounded - std::mem::replace(&mut given, rounded));
            }
            starts.push(start);
        }
        AxisWeights { taps, starts, weights }
    }

    fn each(&self) -> impl Iterator<Item = (&usize, &[u32])> {
        self.starts.iter().zip(self.weights.chunks_exact(self.taps))
    }
}

impl RgbImage<'_> {
    pub(crate) fn whole(&self) -> PixelRegion {
        PixelRegion { x: 0..self.width, y: 0..self.height }
    }

    /// The pixels that a box touches. None if it is empty or outside the image.
    pub(crate) fn region(&self, area: BoundingBox) -> Option<PixelRegion> {
        // The slack keeps a share such as 0.1, which no float is exactly, from touching one more pixel.
        let range = |from: f32, to: f32, length: usize| {
            let from = from * length as f32 + 0.01;
            let to = to * length as f32 - 0.01;
            from as usize..(to.ceil() as usize).min(length)
        };
        let x = range(area.x1, area.x2, self.width);
        let y = range(area.y1, area.y2, self.height);
        (!x.is_empty() && !y.is_empty()).then_some(PixelRegion { x, y })
    }

    /// The part of the image inside a box. None if no pixel is.
    pub fn cropped(&self, area: BoundingBox) -> Option<RgbImage<'static>> {
        let region = self.region(area)?;
        Some(self.resized(&region, region.x.len(), region.y.len(), ResizeFilter::Linear))
    }

    /// The image with its longer side reduced to at most `side` pixels.
    pub fn thumbnail(&self, side: usize) -> RgbImage<'static> {
        let longer = self.width.max(self.height).max(side);
        let reduced = |length: usize| (length * side / longer).max(1);
        self.resized(&self.whole(), reduced(self.width), reduced(self.height), ResizeFilter::Smooth)
    }

    pub(crate) fn resized(
        &self,
        region: &PixelRegion,
        width: usize,
        height: usize,
        filter: ResizeFilter,
    ) -> RgbImage<'static> {
        let across = AxisWeights::new(region.x.len(), width, filter);
        let down = AxisWeights::new(region.y.len(), height, filter);
        let mut pixels = vec![0; width * height * 3];
        let mut blended = vec![[0u32; 3]; region.x.len()];

        for (out, (top, weights)) in pixels.chunks_exact_mut(width * 3).zip(down.each()) {
            blended.fill([0; 3]);
            for (y, weight) in (region.y.start + top..).zip(weights) {
                let row = &self.row(y)[region.x.start * 3..];
                // Both factors fit 16 bits, which lets the compiler multiply eight at once without AVX.
                let product = |value: u8| u32::from(value) * u32::from(*weight as u16);
                blended.as_flattened_mut().iter_mut().zip(row).for_each(|(sum, value)| *sum += product(*value));
            }

            for (out, (left, weights)) in out.as_chunks_mut::<3>().0.iter_mut().zip(across.each()) {
                let mut sums = [1u32 << (2 * WEIGHT_BITS - 1); 3];
                for (pixel, weight) in blended[*left..].iter().zip(weights) {
                    sums = [0, 1, 2].map(|channel| sums[channel] + pixel[channel] * weight);
                }
                *out = sums.map(|sum| (sum >> (2 * WEIGHT_BITS)) as u8);
            }
        }
        RgbImage::new(width, height, pixels)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resized(values: &[u8], width: usize, filter: ResizeFilter) -> Vec<u8> {
        let image = RgbImage::new(values.len(), 1, values.iter().flat_map(|value| [*value; 3]).collect());
        image.resized(&image.whole(), width, 1, filter).pixels.iter().step_by(3).copied().collect()
    }

    #[test]
    fn linear_filter_has_two_taps_at_half_pixels() {
        assert_eq!(resized(&[0, 100], 4, ResizeFilter::Linear), [0, 25, 75, 100]);
        assert_eq!(resized(&[0, 10, 20, 255, 255, 50], 2, ResizeFilter::Linear), [10, 255]);
        assert_eq!(resized(&[7, 9, 200], 3, ResizeFilter::Linear), [7, 9, 200]);
    }

    #[test]
    fn flat_image_stays_flat_at_any_size() {
        for (from, to) in (1..40).flat_map(|from| (1..40).map(move |to| (from, to))) {
            for filter in [ResizeFilter::Linear, ResizeFilter::Smooth] {
                assert_eq!(resized(&vec![255; from], to, filter), vec![255; to]);
            }
        }
    }

    #[test]
    fn smooth_filter_averages_what_linear_skips() {
        let stripes: Vec<u8> = (0..90).map(|at| if at % 3 == 0 { 240 } else { 0 }).collect();
        assert_eq!(resized(&stripes, 10, ResizeFilter::Linear)[4], 0);
        assert_eq!(resized(&stripes, 10, ResizeFilter::Smooth)[4], 80);
    }
}
