//! Draws boxes, lines and labels on an image, and makes parts of it unrecognizable.

use crate::detect::{BoundingBox, Detection};
use crate::font::{GLYPH_HEIGHT, GLYPH_WIDTH, is_set};
use crate::image::RgbImage;
use crate::resize::PixelRegion;

const WHITE: [u8; 3] = [255; 3];
const BLACK: [u8; 3] = [0; 3];
const LINE: [u8; 3] = [255, 64, 64];

/// The colours of boxes, chosen by their labels. Black text is readable on each.
const PALETTE: [[u8; 3]; 5] = [[64, 224, 112], [255, 200, 40], [80, 200, 255], [255, 140, 200], [190, 160, 255]];

/// A blurred box is grown by this share, because boxes are tight, and becomes this many blocks along its longer side.
const BLUR_MARGIN: f32 = 0.1;
const BLUR_BLOCKS: usize = 6;

/// An image that is being changed.
pub struct Canvas<'a> {
    image: RgbImage<'a>,
    /// The width of a stroke, and the size of a letter's pixel.
    pen: usize,
}

impl<'a> Canvas<'a> {
    pub fn new(image: RgbImage<'a>) -> Canvas<'a> {
        Canvas { pen: (image.width.max(image.height) + 160).div_euclid(320).max(1), image }
    }

    pub fn finish(self) -> RgbImage<'a> {
        self.image
    }

    /// Draws an object's box, with its label and score.
    pub fn object(&mut self, object: &Detection<impl AsRef<str>>) {
        let Some(PixelRegion { x, y }) = self.image.region(object.area) else { return };
        let label = object.label.as_ref();
        let pen = self.pen;
        let colour = PALETTE[label.bytes().map(usize::from).sum::<usize>() % PALETTE.len()];

        for (left, top, width, height) in [
            (x.start, y.start, x.len(), pen),
            (x.start, y.end.saturating_sub(pen), x.len(), pen),
            (x.start, y.start, pen, y.len()),
            (x.end.saturating_sub(pen), y.start, pen, y.len()),
        ] {
            self.fill(left, top, width, height, colour);
        }

        let top = y.start.saturating_sub((GLYPH_HEIGHT + 2) * pen);
        self.text(x.start, top, &format!("{label} {:.2}", object.score), (BLACK, colour));
    }

    /// Replaces a box by a few blocks of its mean colours. Unlike a smooth blur, this cannot be undone.
    pub fn blur(&mut self, area: BoundingBox) {
        let Some(PixelRegion { x, y }) = self.image.region(area.grown(BLUR_MARGIN)) else { return };
        let side = x.len().max(y.len()).div_ceil(BLUR_BLOCKS);
        for (left, top) in y.clone().step_by(side).flat_map(|top| x.clone().step_by(side).map(move |left| (left, top)))
        {
            let width = side.min(x.end - left);
            let height = side.min(y.end - top);
            let mut sums = [0u64; 3];
            for pixel in (top..top + height).flat_map(|row| &self.image.row(row).as_chunks::<3>().0[left..][..width]) {
                sums = [0, 1, 2].map(|channel| sums[channel] + u64::from(pixel[channel]));
            }
            self.fill(left, top, width, height, sums.map(|sum| (sum / (width * height) as u64) as u8));
        }
    }

    /// Draws a counting line, and an arrow in its direction 1.
    pub fn counting_line(&mut self, from: [f64; 2], to: [f64; 2]) {
        let pixels = |[x, y]: [f64; 2]| {
            [x.clamp(-1.0, 2.0) * self.image.width as f64, y.clamp(-1.0, 2.0) * self.image.height as f64]
        };
        let from = pixels(from);
        let to = pixels(to);
        let unit = 6.0 * self.pen as f64 / (to[0] - from[0]).hypot(to[1] - from[1]).max(1.0);
        let dx = (to[0] - from[0]) * unit;
        let dy = (to[1] - from[1]) * unit;
        let point = |along: f64, right: f64| {
            [(from[0] + to[0]) / 2.0 + along * dx - right * dy, (from[1] + to[1]) / 2.0 + along * dy + right * dx]
        };
        self.stroke(from, to);
        for tail in [point(0.0, 0.0), point(-0.6, 2.0), point(0.6, 2.0)] {
            self.stroke(tail, point(0.0, 3.0));
        }
    }

    /// Draws dotted lines at every tenth, with their values.
    pub fn grid(&mut self) {
        let width = self.image.width;
        let height = self.image.height;
        for tenth in 1..10 {
            let x = width * tenth / 10;
            let y = height * tenth / 10;
            for (step, colour) in (0..width.max(height)).step_by(3).zip([WHITE, BLACK].into_iter().cycle()) {
                self.fill(x, step, 1, 1, colour);
                self.fill(step, y, 1, 1, colour);
            }
            self.text(x, height.saturating_sub((GLYPH_HEIGHT + 2) * self.pen), &format!("0.{tenth}"), (WHITE, BLACK));
            self.text(0, y, &format!("0.{tenth}"), (WHITE, BLACK));
        }
    }

    fn stroke(&mut self, from: [f64; 2], to: [f64; 2]) {
        let steps = (to[0] - from[0]).abs().max((to[1] - from[1]).abs()).ceil().max(1.0);
        for share in (0..=steps as usize).map(|step| step as f64 / steps) {
            let [x, y] = [0, 1].map(|axis| from[axis] + (to[axis] - from[axis]) * share);
            if x >= 0.0 && y >= 0.0 {
                self.fill(x as usize, y as usize, self.pen, self.pen, LINE);
            }
        }
    }

    fn text(&mut self, left: usize, top: usize, text: &str, (colour, background): ([u8; 3], [u8; 3])) {
        let pen = self.pen;
        let advance = (GLYPH_WIDTH + 1) * self.pen;
        for (letter, left) in text.chars().zip((left..self.image.width).step_by(advance)) {
            self.fill(left, top, advance + pen, (GLYPH_HEIGHT + 2) * pen, background);
            for (x, y) in (0..GLYPH_HEIGHT).flat_map(|y| (0..GLYPH_WIDTH).map(move |x| (x, y))) {
                if is_set(letter, x, y) {
                    self.fill(left + (x + 1) * pen, top + (y + 1) * pen, pen, pen, colour);
                }
            }
        }
    }

    /// Fills the part of a rectangle that is inside the image.
    fn fill(&mut self, left: usize, top: usize, width: usize, height: usize, colour: [u8; 3]) {
        let columns = left.min(self.image.width)..(left + width).min(self.image.width);
        for row in self.image.pixels.to_mut().chunks_exact_mut(self.image.width * 3).skip(top).take(height) {
            row.as_chunks_mut().0[columns.clone()].fill(colour);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn noise(width: usize, height: usize) -> RgbImage<'static> {
        RgbImage::new(
            width,
            height,
            (0..width * height * 3).map(|at| ef_proto::keys::hash_u64(at as u64) as u8).collect(),
        )
    }

    #[test]
    fn blur_leaves_few_colours_in_the_box_and_the_rest_unchanged() {
        let (mut canvas, area) = (Canvas::new(noise(200, 100)), BoundingBox { x1: 0.5, y1: 0.0, x2: 0.9, y2: 1.0 });
        canvas.blur(area);
        let image = canvas.finish();
        let inside = image.cropped(area).expect("inside");
        assert!(inside.pixels.chunks(3).collect::<BTreeSet<_>>().len() <= BLUR_BLOCKS * BLUR_BLOCKS);
        let left = BoundingBox { x1: 0.0, y1: 0.0, x2: 0.45, y2: 1.0 };
        assert_eq!(image.cropped(left), noise(200, 100).cropped(left));
    }

    #[test]
    fn drawing_outside_the_image_changes_no_size() {
        for (width, height) in [(1, 1), (3, 900), (700, 2)] {
            let mut canvas = Canvas::new(noise(width, height));
            for edge in [-1e30, -0.5, 0.5, 1.0, 1e30, f32::NAN, f32::INFINITY] {
                let area = BoundingBox { x1: edge, y1: -edge, x2: 1.0 - edge, y2: edge };
                canvas.object(&Detection { label: "größe ✓", score: edge, area });
                canvas.blur(area);
                canvas.counting_line([f64::from(edge), 0.5], [0.5, f64::from(edge)]);
            }
            canvas.grid();
            assert_eq!(canvas.finish().pixels.len(), width * height * 3);
        }
    }
}
