//! Files as cameras write them: BMP, TIFF, samples of 16 and 32 bits, padded JPEG, and damaged forms of these.

use super::*;
use crate::header::find_short_tag;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tiff::encoder::colortype::{ColorType, Gray8, Gray16, Gray32Float};
use tiff::encoder::{TiffEncoder, TiffValue};

fn write_tiff<C: ColorType>(pages: &[&[C::Inner]]) -> Vec<u8>
where
    [C::Inner]: TiffValue,
{
    let mut file = Cursor::new(Vec::new());
    let mut encoder = TiffEncoder::new(&mut file).expect("a vector grows");
    for samples in pages {
        encoder.write_image::<C>(samples.len() as u32, 1, samples).expect("valid");
    }
    file.into_inner()
}

/// A file that is three pixels wide, with a palette of the greys 10, 20 and 30.
fn write_bmp(height: i32, bits: i32, compression: i32, data: &[u8]) -> Vec<u8> {
    let fields = [0, 0, 66, 40, 3, height, bits << 16 | 1, compression, 0, 0, 0, 3, 0, 0x0a0a0a, 0x141414, 0x1e1e1e];
    [b"BM", fields.map(i32::to_le_bytes).as_flattened(), data].concat()
}

fn write_bmp_files() -> [Vec<u8>; 4] {
    [
        write_bmp(2, 4, 0, &[0x22, 0x10, 0, 0, 0x01, 0x20, 0, 0]),
        write_bmp(-2, 8, 0, &[0, 1, 2, 0, 2, 2, 1, 0]),
        write_bmp(2, 8, 1, &[2, 2, 1, 1, 0, 0, 0, 3, 0, 1, 2, 0, 0, 1]),
        write_bmp(2, 4, 2, &[0, 3, 0x22, 0x10, 0, 0, 0, 2, 1, 0, 2, 0x12, 0, 1]),
    ]
}

fn decode_greys(file: &[u8], range: SampleRange) -> Vec<u8> {
    let image = RgbImage::decode_in_range(file, &ImageHeader::read(file).expect("valid"), range).expect("valid");
    image.pixels.iter().step_by(3).copied().collect()
}

#[test]
fn bmp_has_the_same_pixels_in_every_encoding() {
    for file in write_bmp_files() {
        assert_eq!(decode_greys(&file, SampleRange::Full), [10, 20, 30, 30, 30, 20]);
        assert!((0..file.len()).all(|length| ImageHeader::read(&file[..length]).is_err()));
    }
}

#[test]
fn range_applies_to_every_deep_format_and_to_no_other() {
    let samples = [1_000u16, 1_200, 2_000];
    let big_endian = samples.map(u16::to_be_bytes).concat();
    let mut png_file = Vec::new();
    let mut encoder = png::Encoder::new(&mut png_file, 3, 1);
    encoder.set_depth(png::BitDepth::Sixteen);
    encoder.write_header().and_then(|mut writer| writer.write_image_data(&big_endian)).expect("valid");

    let floats = write_tiff::<Gray32Float>(&[&samples.map(f32::from)]);
    assert_eq!(decode_greys(&png_file, SampleRange::Full), [3, 4, 7]);
    assert_eq!(decode_greys(&floats, SampleRange::Full), [0, 51, 255]);

    for file in [png_file, floats, write_tiff::<Gray16>(&[&samples]), [b"P5 3 1 65535\n", &big_endian[..]].concat()] {
        assert_eq!(decode_greys(&file, SampleRange::Auto), [0, 51, 255]);
        assert_eq!(decode_greys(&file, SampleRange::Between(1_100.0, 1_355.0)), [0, 100, 255]);
    }
    assert_eq!(decode_greys(&write_tiff::<Gray8>(&[&[7, 9]]), SampleRange::Auto), [7, 9]);
}

#[test]
fn hot_and_dead_pixels_hide_neither_the_range_nor_flatness() {
    let samples = [&[0, u16::MAX], &[29_000, 29_200, 30_000].repeat(999)[..]].concat();
    let file = write_tiff::<Gray16>(&[&samples]);

    assert_eq!(decode_greys(&file, SampleRange::Auto)[..5], [0, 255, 0, 51, 255]);
    assert!(RgbImage::decode(&file).expect("valid").is_flatter_than(8));
}

#[test]
fn padding_before_any_jpeg_segment_changes_no_pixel() {
    let file = RgbImage::new(9, 9, (0..243).collect()).encode(ImageKind::Jpeg, 90);
    let expected = RgbImage::decode(&file).expect("valid");

    for marker in (3..file.len() - 1).filter(|at| file[*at] == 0xff && file[at + 1] >= 0xc0) {
        for padding in [&[0; 7][..], &[0xff; 5], b"pad\xff\0ding"] {
            let padded = [&file[..marker], padding, &file[marker..]].concat();
            assert_eq!(RgbImage::decode(&padded).as_ref(), Ok(&expected), "{padding:?} at {marker}");
        }
    }
}

#[test]
fn limits_admit_64_megapixels_and_refuse_more_before_decoding() {
    assert!(ImageHeader::new(ImageKind::Jpeg, 9_248, 6_936).is_ok());

    let mut wide = write_tiff::<Gray8>(&[&[7]]);
    let (width_offset, _) = find_short_tag(&wide, 256).expect("a width");
    wide[width_offset..][..4].fill(0x7f);
    for (file, expected) in [
        (wide, "2139062143 x 1 pixels"),
        (write_bmp(i32::MIN, 8, 1, &[0, 1]), "3 x 2147483648 pixels"),
        (write_tiff::<Gray8>(&[&[7], &[9]]), "several pages"),
    ] {
        let error = ImageHeader::read(&file).expect_err(expected);
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn mutated_bmp_and_tiff_files_never_panic() {
    let mut rng = SmallRng::seed_from_u64(7);
    for original in write_bmp_files().into_iter().chain([write_tiff::<Gray16>(&[&[1, 2, 3]])]) {
        for _ in 0..2_000 {
            let mut file = original.clone();
            file[rng.random_range(0..original.len())] = rng.random();
            if let Ok(image) = RgbImage::decode(&file) {
                assert_eq!(image.pixels.len(), image.width * image.height * 3);
            }
        }
    }
}
