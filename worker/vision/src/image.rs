//! Decodes and encodes images.

use crate::header::{ImageHeader, ImageKind};
use std::borrow::Cow;
use std::io::Cursor;
use zune_jpeg::JpegDecoder;
use zune_jpeg::zune_core::colorspace::ColorSpace;
use zune_jpeg::zune_core::options::DecoderOptions;

/// The JPEG quality that is used unless a query sets another.
pub const JPEG_QUALITY: u8 = 85;

/// An upright image with three bytes per pixel, row by row. It borrows the pixels of a PPM file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RgbImage<'a> {
    pub width: usize,
    pub height: usize,
    pub pixels: Cow<'a, [u8]>,
}

impl<'a> RgbImage<'a> {
    pub fn new(width: usize, height: usize, pixels: Vec<u8>) -> RgbImage<'static> {
        assert_eq!(pixels.len(), width * height * 3, "an image has three bytes per pixel");
        RgbImage { width, height, pixels: pixels.into() }
    }

    /// Decodes a JPEG, PNG or PPM file. Transparency is ignored. The error names the cause for the user.
    pub fn decode(bytes: &'a [u8]) -> Result<RgbImage<'a>, String> {
        let header = ImageHeader::read(bytes)?;
        let ((width, height), (channels, largest, start)) = (header.stored, header.samples);
        let pixels = match header.kind {
            ImageKind::Jpeg => jpeg(bytes).map_err(|why| format!("the JPEG image is damaged: {why}"))?.into(),
            ImageKind::Png => png(bytes).map_err(|why| format!("the PNG image is damaged: {why}"))?.into(),
            ImageKind::Ppm if (channels, largest) == (3, 255) => Cow::Borrowed(&bytes[start..][..width * height * 3]),
            ImageKind::Ppm => {
                let samples =
                    bytes[start..].chunks_exact(1 + usize::from(largest > 255)).take(width * height * channels);
                let value = |sample: &[u8]| sample.iter().fold(0, |value, byte| value << 8 | usize::from(*byte));
                let scaled = samples.map(|sample| ((value(sample) * 255 + largest / 2) / largest).min(255) as u8);
                to_rgb(scaled.collect(), channels).into()
            }
        };
        if pixels.len() != width * height * 3 {
            return Err("the image is damaged: its pixels do not match its size".into());
        }
        Ok(RgbImage { width, height, pixels }.upright(header.orientation))
    }

    /// Encodes the image. `quality`, from 1 to 100, applies to JPEG.
    pub fn encode(&self, kind: ImageKind, quality: u8) -> Vec<u8> {
        const FITS: &str = "the image has a valid size, and a vector grows";
        let mut file = Vec::new();
        match kind {
            ImageKind::Jpeg => jpeg_encoder::Encoder::new(&mut file, quality)
                .encode(&self.pixels, self.width as u16, self.height as u16, jpeg_encoder::ColorType::Rgb)
                .expect(FITS),
            ImageKind::Png => {
                let mut encoder = png::Encoder::new(&mut file, self.width as u32, self.height as u32);
                encoder.set_color(png::ColorType::Rgb);
                encoder.write_header().and_then(|mut writer| writer.write_image_data(&self.pixels)).expect(FITS);
            }
            ImageKind::Ppm => {
                file = [format!("P6\n{} {}\n255\n", self.width, self.height).as_bytes(), &self.pixels].concat();
            }
        }
        file
    }

    pub fn row(&self, y: usize) -> &[u8] {
        &self.pixels[y * self.width * 3..][..self.width * 3]
    }

    /// Applies an EXIF orientation.
    fn upright(self, orientation: u8) -> RgbImage<'a> {
        if orientation == 1 {
            return self;
        }
        let (swaps, flips_x, flips_y) =
            (orientation >= 5, matches!(orientation, 2 | 3 | 7 | 8), matches!(orientation, 3 | 4 | 6 | 7));
        let (width, height) = if swaps { (self.height, self.width) } else { (self.width, self.height) };
        let mut pixels = Vec::with_capacity(self.pixels.len());
        for (x, y) in (0..height).flat_map(|y| (0..width).map(move |x| if swaps { (y, x) } else { (x, y) })) {
            let (x, y) = (if flips_x { self.width - 1 - x } else { x }, if flips_y { self.height - 1 - y } else { y });
            pixels.extend_from_slice(&self.row(y)[x * 3..][..3]);
        }
        RgbImage::new(width, height, pixels)
    }
}

fn jpeg(bytes: &[u8]) -> Result<Vec<u8>, String> {
    // Without strict mode, a damaged scan decodes to a partly grey image.
    let options = DecoderOptions::default().set_strict_mode(true).jpeg_set_out_colorspace(ColorSpace::RGB);
    let options = options.set_max_width(usize::from(u16::MAX)).set_max_height(usize::from(u16::MAX));
    let decode = || JpegDecoder::new_with_options(Cursor::new(bytes), options).decode();
    let decoded = std::panic::catch_unwind(decode).map_err(|_| "its decoder failed")?;
    decoded.map_err(|error| error.to_string().trim().trim_matches('"').to_owned())
}

fn png(bytes: &[u8]) -> Result<Vec<u8>, png::DecodingError> {
    let mut decoder = png::Decoder::new(Cursor::new(bytes));
    decoder.set_transformations(png::Transformations::normalize_to_color8());
    let mut reader = decoder.read_info()?;
    let mut samples = vec![0; reader.output_buffer_size().ok_or(png::DecodingError::LimitsExceeded)?];
    let frame = reader.next_frame(&mut samples)?;
    samples.truncate(frame.buffer_size());
    Ok(to_rgb(samples, frame.color_type.samples()))
}

/// Converts grey or RGB samples, with or without alpha.
fn to_rgb(samples: Vec<u8>, channels: usize) -> Vec<u8> {
    match channels {
        3 => samples,
        4 => samples.chunks_exact(4).flat_map(|pixel| [pixel[0], pixel[1], pixel[2]]).collect(),
        _ => samples.chunks_exact(channels).flat_map(|pixel| [pixel[0]; 3]).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng, rngs::SmallRng};

    const KINDS: [ImageKind; 3] = [ImageKind::Jpeg, ImageKind::Png, ImageKind::Ppm];

    fn gradient() -> RgbImage<'static> {
        RgbImage::new(37, 21, (0..21u8).flat_map(|y| (0..37u8).flat_map(move |x| [x * 6, y * 9, 90])).collect())
    }

    #[test]
    fn every_format_round_trips() {
        for (kind, tolerance) in KINDS.into_iter().zip([8, 0, 0]) {
            let file = gradient().encode(kind, 95);
            let image = RgbImage::decode(&file).expect("valid");
            assert_eq!((image.width, image.height, ImageKind::of(&file)), (37, 21, Some(kind)));
            assert!(image.pixels.iter().zip(&*gradient().pixels).all(|(a, b)| a.abs_diff(*b) <= tolerance), "{kind:?}");
        }
    }

    #[test]
    fn every_truncation_is_refused_by_the_header_check() {
        for file in KINDS.map(|kind| gradient().encode(kind, 90)) {
            assert!((0..file.len()).all(|length| ImageHeader::read(&file[..length]).is_err()));
            assert!(ImageHeader::read(&file[..file.len() - 9]).is_err_and(|why| why.contains("is truncated")));
            assert!(RgbImage::decode(&[&file[..], b"\0\0\r\n"].concat()).is_ok(), "cameras append padding");
        }
    }

    #[test]
    fn exif_orientations_put_the_first_pixel_into_its_corner() {
        let file = gradient().encode(ImageKind::Jpeg, 100);
        let corners = [(0, 0), (36, 0), (36, 20), (0, 20), (0, 0), (20, 0), (20, 36), (0, 36)];
        for (orientation, (x, y)) in (1..).zip(corners) {
            let exif = [b"\xff\xe1\0\x1cExif\0\0II*\0\x08\0\0\0\x01\0\x12\x01\x03\0\x01\0\0\0", &[orientation, 0][..]];
            let file = [&file[..2], &exif.concat(), &file[2..]].concat();
            let image = RgbImage::decode(&file).expect("valid");
            assert_eq!(ImageHeader::read(&file).map(|header| header.size()), Ok((image.width, image.height)));
            assert!(image.row(y)[x * 3] < 6 && image.row(y)[x * 3 + 1] < 6, "orientation {orientation}");
        }
    }

    #[test]
    fn grey_ppm_with_comments_and_16_bits_is_scaled() {
        let image = RgbImage::decode(b"P5\n# made by a scanner\n2 1\n1023\n\x03\xff\x02\0").expect("valid");
        assert_eq!(*image.pixels, [255, 255, 255, 128, 128, 128]);
        assert!(RgbImage::decode(b"P6 60000 60000 255\n").is_err_and(|why| why.contains("60000 x 60000 pixels")));
    }

    #[test]
    fn mutated_files_never_panic() {
        let mut random = SmallRng::seed_from_u64(45);
        for original in KINDS.map(|kind| gradient().encode(kind, 90)) {
            for _ in 0..3_000 {
                let mut file = original.clone();
                for _ in 0..random.random_range(1..4) {
                    let end = if random.random() { 24 } else { file.len() };
                    file[random.random_range(0..end)] = random.random();
                }
                if let Ok(image) = RgbImage::decode(&file) {
                    assert_eq!(image.pixels.len(), image.width * image.height * 3);
                }
            }
        }
    }
}
