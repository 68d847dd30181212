//! Reads BMP files: with a palette, run lengths, bit masks or plain colours, from the bottom or from the top.

use crate::header::{ImageHeader, ImageKind, little_endian, truncated};
use crate::samples::unpack_sample;

const FILE_HEADER_BYTES: usize = 14;

/// The oldest header has 16-bit sizes, no compression and three bytes per palette entry.
const CORE_HEADER_BYTES: usize = 12;

enum PixelEncoding {
    Indexes,
    RunsOfIndexes,
    Bgr,
    /// The bits of red, green and blue.
    Masks([u32; 3]),
}

struct BmpFile<'a> {
    header: ImageHeader,
    is_top_down: bool,
    bits: usize,
    row_bytes: usize,
    encoding: PixelEncoding,
    palette: Vec<[u8; 3]>,
    data: &'a [u8],
}

pub fn read_header(bytes: &[u8]) -> Result<ImageHeader, String> {
    let file = BmpFile::parse(bytes)?;
    if matches!(file.encoding, PixelEncoding::RunsOfIndexes) {
        file.walk_runs(|_, _, _| {}).ok_or_else(|| truncated("BMP", bytes))?;
    }
    Ok(file.header)
}

pub fn decode_pixels(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let file = BmpFile::parse(bytes)?;
    let (width, height) = file.header.stored;
    let mut pixels = vec![file.palette[0]; width * height];

    if matches!(file.encoding, PixelEncoding::RunsOfIndexes) {
        file.walk_runs(|x, y, index| pixels[file.locate_row(y) + x] = file.palette[usize::from(index)])
            .ok_or_else(|| truncated("BMP", bytes))?;
    } else {
        for (y, row) in file.data.chunks_exact(file.row_bytes).take(height).enumerate() {
            for (x, pixel) in pixels[file.locate_row(y)..][..width].iter_mut().enumerate() {
                *pixel = file.read_pixel(row, x);
            }
        }
    }
    Ok(pixels.into_flattened())
}

impl BmpFile<'_> {
    fn parse(bytes: &[u8]) -> Result<BmpFile<'_>, String> {
        let info_bytes = read_field(bytes, FILE_HEADER_BYTES, 4)?;
        let is_core = info_bytes == CORE_HEADER_BYTES;
        let side_bytes = if is_core { 2 } else { 4 };
        let width = read_field(bytes, 18, side_bytes)?;
        let height = read_field(bytes, 18 + side_bytes, side_bytes)? as i32;
        let header = ImageHeader::new(ImageKind::Bmp, width, height.unsigned_abs() as usize)?;

        let bits = read_field(bytes, 20 + 2 * side_bytes, 2)?;
        let compression = if info_bytes < 20 { 0 } else { read_field(bytes, 30, 4)? };
        let encoding = match (compression, bits) {
            (0, 1 | 2 | 4 | 8) => PixelEncoding::Indexes,
            (1, 8) | (2, 4) => PixelEncoding::RunsOfIndexes,
            (0, 24 | 32) => PixelEncoding::Bgr,
            (0, 16) => PixelEncoding::Masks([0x7c00, 0x03e0, 0x001f]),
            (3 | 6, 16 | 32) => {
                let masks = [read_field(bytes, 54, 4)?, read_field(bytes, 58, 4)?, read_field(bytes, 62, 4)?];
                PixelEncoding::Masks(masks.map(|mask| mask as u32))
            }
            _ => {
                return Err(format!(
                    "the BMP image has {bits} bits per pixel and compression {compression}; accepted: up to 32 bits, \
                     uncompressed or with run lengths"
                ));
            }
        };

        let row_bytes = (width * bits).div_ceil(32) * 4;
        let (front, data) = bytes.split_at_checked(read_field(bytes, 10, 4)?).ok_or_else(|| truncated("BMP", bytes))?;
        if !matches!(encoding, PixelEncoding::RunsOfIndexes) && data.len() < row_bytes * header.stored.1 {
            return Err(truncated("BMP", bytes));
        }

        let entries = front.get(FILE_HEADER_BYTES + info_bytes..).filter(|entries| bits > 8 || !entries.is_empty());
        let entries = entries.ok_or("the BMP image is damaged: its pixels begin inside its header or palette")?;
        let colours = entries.chunks_exact(if is_core { 3 } else { 4 }).map(|entry| [entry[2], entry[1], entry[0]]);
        let palette = colours.chain(std::iter::repeat([0; 3])).take(256).collect();
        Ok(BmpFile { header, is_top_down: height < 0, bits, row_bytes, encoding, palette, data })
    }

    /// The index of the first pixel of a stored row.
    fn locate_row(&self, y: usize) -> usize {
        let (width, height) = self.header.stored;
        width * if self.is_top_down { y } else { height - 1 - y }
    }

    fn read_pixel(&self, row: &[u8], x: usize) -> [u8; 3] {
        let stored = &row[x * self.bits / 8..];
        match self.encoding {
            PixelEncoding::Indexes | PixelEncoding::RunsOfIndexes => {
                self.palette[usize::from(unpack_sample(row, x, self.bits))]
            }
            PixelEncoding::Bgr => [stored[2], stored[1], stored[0]],
            PixelEncoding::Masks(masks) => {
                let value = little_endian(&stored[..self.bits / 8]) as u32;
                masks.map(|mask| (u64::from(value & mask) * 255 / u64::from(mask.max(1))) as u8)
            }
        }
    }

    /// Passes on the column, the stored row and the palette index of each pixel. None if the data ends early.
    fn walk_runs(&self, mut on_pixel: impl FnMut(usize, usize, u8)) -> Option<()> {
        let (width, height) = self.header.stored;
        let mut rest = self.data;
        let mut x = 0;
        let mut y = 0;

        while y < height {
            let code = rest.split_off(..2)?;
            let (count, indexes) = match (usize::from(code[0]), usize::from(code[1])) {
                (0, 0) => {
                    x = 0;
                    y += 1;
                    continue;
                }
                (0, 1) => break,
                (0, 2) => {
                    let jump = rest.split_off(..2)?;
                    x = width.min(x + usize::from(jump[0]));
                    y += usize::from(jump[1]);
                    continue;
                }
                (0, count) => (count, rest.split_off(..(count * self.bits).div_ceil(16) * 2)?),
                (count, _) => (count, &code[1..]),
            };

            for index in (0..indexes.len() * 8 / self.bits).cycle().take(count.min(width - x)) {
                on_pixel(x, y, unpack_sample(indexes, index, self.bits));
                x += 1;
            }
        }
        Some(())
    }
}

fn read_field(bytes: &[u8], offset: usize, length: usize) -> Result<usize, String> {
    bytes.get(offset..offset + length).map(little_endian).ok_or_else(|| truncated("BMP", bytes))
}
