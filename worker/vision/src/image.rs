//! Decodes and encodes images.

use crate::header::{ImageHeader, ImageKind, strip_jpeg_padding};
use crate::samples::{SampleFormat, SampleLayout};
use ef_proto::model_steps::SampleRange;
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

    /// Decodes an image file. Transparency is ignored. The error names the cause for the user.
    pub fn decode(bytes: &'a [u8]) -> Result<RgbImage<'a>, String> {
        RgbImage::decode_in_range(bytes, &ImageHeader::read(bytes)?, SampleRange::Full)
    }

    /// Decodes the file from which `header` was read. `range` applies to samples of more than 8 bits.
    pub fn decode_in_range(bytes: &'a [u8], header: &ImageHeader, range: SampleRange) -> Result<RgbImage<'a>, String> {
        let (width, height) = header.stored;
        let pixels = match header.kind {
            ImageKind::Jpeg => decode_jpeg(bytes).map_err(|why| format!("the JPEG image is damaged: {why}"))?.into(),
            ImageKind::Png => {
                decode_png(bytes, range).map_err(|why| format!("the PNG image is damaged: {why}"))?.into()
            }
            ImageKind::Ppm => decode_ppm(bytes, header, range),
            ImageKind::Bmp => crate::bmp::decode_pixels(bytes)?.into(),
            ImageKind::Tiff => crate::tiff::decode_pixels(bytes, range)?.into(),
        };

        if pixels.len() != width * height * 3 {
            return Err("the image is damaged: its pixels do not match its size".into());
        }
        Ok(RgbImage { width, height, pixels }.upright(header.orientation))
    }

    /// Encodes the image. `quality`, from 1 to 100, applies to JPEG. BMP and TIFF are only read, and become PNG.
    pub fn encode(&self, kind: ImageKind, quality: u8) -> Vec<u8> {
        const FITS: &str = "the image has a valid size, and a vector grows";
        let mut file = Vec::new();
        match kind {
            ImageKind::Jpeg => jpeg_encoder::Encoder::new(&mut file, quality)
                .encode(&self.pixels, self.width as u16, self.height as u16, jpeg_encoder::ColorType::Rgb)
                .expect(FITS),
            ImageKind::Png | ImageKind::Bmp | ImageKind::Tiff => {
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

        let swaps = orientation >= 5;
        let flips_x = matches!(orientation, 2 | 3 | 7 | 8);
        let flips_y = matches!(orientation, 3 | 4 | 6 | 7);
        let (width, height) = if swaps { (self.height, self.width) } else { (self.width, self.height) };
        let mut pixels = Vec::with_capacity(self.pixels.len());
        for (x, y) in (0..height).flat_map(|y| (0..width).map(move |x| if swaps { (y, x) } else { (x, y) })) {
            let x = if flips_x { self.width - 1 - x } else { x };
            let y = if flips_y { self.height - 1 - y } else { y };
            pixels.extend_from_slice(&self.row(y)[x * 3..][..3]);
        }
        RgbImage::new(width, height, pixels)
    }
}

fn decode_jpeg(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let bytes = &*strip_jpeg_padding(bytes)?;

    // Without strict mode, a damaged scan decodes to a partly grey image.
    let options = DecoderOptions::default().set_strict_mode(true).jpeg_set_out_colorspace(ColorSpace::RGB);
    let options = options.set_max_width(usize::from(u16::MAX)).set_max_height(usize::from(u16::MAX));
    let decode = || JpegDecoder::new_with_options(Cursor::new(bytes), options).decode();
    let decoded = std::panic::catch_unwind(decode).map_err(|_| "its decoder failed")?;
    decoded.map_err(|error| error.to_string().trim().trim_matches('"').to_owned())
}

fn decode_png(bytes: &[u8], range: SampleRange) -> Result<Vec<u8>, png::DecodingError> {
    let mut decoder = png::Decoder::new(Cursor::new(bytes));
    decoder.set_transformations(match range {
        SampleRange::Full => png::Transformations::normalize_to_color8(),
        _ => png::Transformations::EXPAND,
    });

    let mut reader = decoder.read_info()?;
    let mut samples = vec![0; reader.output_buffer_size().ok_or(png::DecodingError::LimitsExceeded)?];
    let frame = reader.next_frame(&mut samples)?;
    samples.truncate(frame.buffer_size());

    let (format, largest) = match frame.bit_depth {
        png::BitDepth::Sixteen => (SampleFormat::BigEndianU16, u16::MAX),
        _ => (SampleFormat::U8, 255),
    };
    let layout =
        SampleLayout { format, largest: Some(largest), channels: frame.color_type.samples(), is_planar: false };
    Ok(layout.convert_to_rgb(samples.into(), range).into_owned())
}

fn decode_ppm<'a>(bytes: &'a [u8], header: &ImageHeader, range: SampleRange) -> Cow<'a, [u8]> {
    let (channels, largest, start) = header.samples;
    let format = if header.is_deep { SampleFormat::BigEndianU16 } else { SampleFormat::U8 };
    let samples = &bytes[start..][..header.stored.0 * header.stored.1 * channels * format.count_bytes()];

    SampleLayout { format, largest: Some(largest as u16), channels, is_planar: false }
        .convert_to_rgb(samples.into(), range)
}

#[cfg(test)]
mod format_tests;

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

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
