//! Reads TIFF files with one page. All sizes are checked before the library allocates for them.

use crate::header::{ImageHeader, ImageKind, check_sample_bytes, find_short_tag, truncated};
use crate::samples::{SampleFormat, SampleLayout, unpack_sample};
use ef_proto::model_steps::SampleRange;
use std::borrow::Cow;
use std::io::{Cursor, ErrorKind};
use tiff::decoder::{ChunkType, Decoder, DecodingSampleType, Limits};
use tiff::tags::Tag;
use tiff::{ColorType, TiffError};

const ACCEPTED: &str =
    "accepted: one page of grey, RGB, CMYK or palette pixels, uncompressed or with LZW, Deflate, PackBits or Group 4";
const COMPRESSIONS: [u16; 6] = [1, 4, 5, 8, 32_773, 32_946];

/// The tag for the meaning of the samples, and its value for indexes into a palette.
const PHOTOMETRIC: usize = 262;
const PALETTE: usize = 3;

const TAG_BYTES_MAX: usize = 16 << 20;

/// Further pages are searched behind at most this many previews.
const PREVIEWS_MAX: usize = 16;

enum TiffFault {
    Library(TiffError),
    Truncated,
    Unsupported(String),
    TooLarge(String),
}

impl From<TiffError> for TiffFault {
    fn from(error: TiffError) -> TiffFault {
        match error {
            TiffError::IoError(error) if error.kind() == ErrorKind::UnexpectedEof => TiffFault::Truncated,
            TiffError::UnsupportedError(error) => TiffFault::Unsupported(error.to_string()),
            error => TiffFault::Library(error),
        }
    }
}

struct TiffFile<'a> {
    decoder: Decoder<Cursor<Cow<'a, [u8]>>>,
    has_palette: bool,
}

pub fn read_header(bytes: &[u8]) -> Result<ImageHeader, String> {
    read_file(bytes, |file| {
        let (width, height) = file.decoder.dimensions()?;
        let header = ImageHeader::new(ImageKind::Tiff, width as usize, height as usize).map_err(TiffFault::TooLarge)?;
        let orientation = file.decoder.find_tag_unsigned(Tag::Orientation)?.filter(|value| (1..=8).contains(value));

        file.check_chunks(bytes.len())?;
        let is_deep = file.read_layout()?.format != SampleFormat::U8;
        file.check_pages()?;
        Ok(ImageHeader { is_deep, orientation: orientation.unwrap_or(1), ..header })
    })
}

/// Decodes a file that [`read_header`] has accepted.
pub fn decode_pixels(bytes: &[u8], range: SampleRange) -> Result<Vec<u8>, String> {
    read_file(bytes, |file| {
        let layout = file.read_layout()?;
        let samples = file.read_samples()?;
        if file.has_palette {
            return file.apply_palette(&samples);
        }
        Ok(layout.convert_to_rgb(samples.into(), range).into_owned())
    })
}

/// Opens the file for `read`, and describes any failure for the user.
fn read_file<T>(bytes: &[u8], read: impl FnOnce(&mut TiffFile<'_>) -> Result<T, TiffFault>) -> Result<T, String> {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| read(&mut TiffFile::open(bytes)?)));
    result.map_err(|_| "the TIFF image is damaged: its decoder failed")?.map_err(|fault| match fault {
        // The library's message may quote the values of a tag.
        TiffFault::Library(error) => format!("the TIFF image is damaged: {:.100}", error.to_string()),
        TiffFault::Truncated => truncated("TIFF", bytes),
        TiffFault::Unsupported(what) => format!("the TIFF image is not supported ({what:.100}); {ACCEPTED}"),
        TiffFault::TooLarge(message) => message,
    })
}

impl TiffFile<'_> {
    fn open(bytes: &[u8]) -> Result<TiffFile<'_>, TiffFault> {
        // The library refuses palettes, so it gets a copy that declares the indexes as grey.
        let palette_tag = find_short_tag(bytes, PHOTOMETRIC).filter(|(_, value)| *value == PALETTE);
        let mut content = Cow::Borrowed(bytes);
        if let Some((offset, _)) = palette_tag {
            content.to_mut()[offset + usize::from(bytes.starts_with(b"MM"))] = 1;
        }

        let mut limits = Limits::default();
        limits.decoding_buffer_size = TAG_BYTES_MAX;
        Ok(TiffFile {
            decoder: Decoder::new(Cursor::new(content))?.with_limits(limits),
            has_palette: palette_tag.is_some(),
        })
    }

    /// Checks that the strips or tiles can be decoded, fit into memory with their padding, and lie inside the file.
    fn check_chunks(&mut self, file_bytes: usize) -> Result<(), TiffFault> {
        match self.decoder.find_tag_unsigned(Tag::Compression)?.unwrap_or(1) {
            6 | 7 => return Err(TiffFault::Unsupported("JPEG compression".into())),
            other if !COMPRESSIONS.contains(&other) => {
                return Err(TiffFault::Unsupported(format!("compression {other}")));
            }
            _ => {}
        }
        if self.decoder.find_tag_unsigned::<u16>(Tag::FillOrder)? == Some(2) {
            return Err(TiffFault::Unsupported("reversed bits".into()));
        }

        let (width, height) = self.decoder.dimensions()?;
        let padded_width = u64::from(width).next_multiple_of(self.decoder.chunk_dimensions().0.max(1).into());
        let channels: u16 = self.decoder.find_tag_unsigned(Tag::SamplesPerPixel)?.unwrap_or(1);
        let pixel_bytes = u64::from(channels) * u64::from(self.decoder.colortype()?.bit_depth().div_ceil(8));
        let sample_bytes = (padded_width * u64::from(height)).saturating_mul(pixel_bytes);
        check_sample_bytes(sample_bytes.try_into().unwrap_or(usize::MAX)).map_err(TiffFault::TooLarge)?;

        let tags = match self.decoder.get_chunk_type() {
            ChunkType::Strip => [Tag::StripOffsets, Tag::StripByteCounts],
            ChunkType::Tile => [Tag::TileOffsets, Tag::TileByteCounts],
        };
        let [offsets, lengths] = tags.map(|tag| self.decoder.get_tag_u64_vec(tag));
        if offsets?.into_iter().zip(lengths?).any(|(offset, length)| offset.saturating_add(length) > file_bytes as u64)
        {
            return Err(TiffFault::Truncated);
        }
        Ok(())
    }

    /// Refuses a second page, which no row would show. Leaves the decoder at another image.
    fn check_pages(&mut self) -> Result<(), TiffFault> {
        const PREVIEW_OR_MASK: u32 = 0b101;
        let size = self.decoder.dimensions()?;

        for _ in 0..PREVIEWS_MAX {
            // A directory without an image holds metadata, such as an EXIF thumbnail.
            if !self.decoder.more_images() || self.decoder.next_image().is_err() {
                break;
            }
            let role: u32 = self.decoder.find_tag_unsigned(Tag::NewSubfileType)?.unwrap_or(0);
            if role & PREVIEW_OR_MASK == 0 || self.decoder.dimensions()? > size {
                return Err(TiffFault::Unsupported("several pages".into()));
            }
        }
        Ok(())
    }

    /// The layout of the result of [`TiffFile::read_samples`].
    fn read_layout(&mut self) -> Result<SampleLayout, TiffFault> {
        let colour = self.decoder.colortype()?;
        let buffer = self.decoder.image_buffer_layout()?;
        let is_planar = buffer.planes > 1;
        // The library locates the padding of tiles only in the first plane.
        if is_planar && self.decoder.get_chunk_type() == ChunkType::Tile {
            return Err(TiffFault::Unsupported("tiles with a plane for each colour".into()));
        }

        let is_known = match colour {
            ColorType::Gray(1 | 2 | 4 | 8) => true,
            _ if self.has_palette => false,
            ColorType::CMYK(8) => !is_planar,
            ColorType::Gray(bits)
            | ColorType::RGB(bits)
            | ColorType::RGBA(bits)
            | ColorType::Multiband { bit_depth: bits, num_samples: 2 } => matches!(bits, 8 | 16 | 32 | 64),
            _ => false,
        };
        if !is_known {
            return Err(TiffFault::Unsupported(format!("pixels of type {colour:?}")));
        }

        let (format, largest) = match buffer.sample_type {
            Some(DecodingSampleType::U8) => (SampleFormat::U8, Some((1 << colour.bit_depth()) - 1)),
            Some(DecodingSampleType::U16) => (SampleFormat::U16, Some(u16::MAX)),
            Some(DecodingSampleType::I16) => (SampleFormat::I16, None),
            Some(DecodingSampleType::U32) => (SampleFormat::U32, None),
            Some(DecodingSampleType::I32) => (SampleFormat::I32, None),
            Some(DecodingSampleType::F32) => (SampleFormat::F32, None),
            Some(DecodingSampleType::F64) => (SampleFormat::F64, None),
            _ => {
                return Err(TiffFault::Unsupported(format!(
                    "{}-bit {:?} samples",
                    colour.bit_depth(),
                    buffer.sample_format
                )));
            }
        };
        Ok(SampleLayout { format, largest, channels: colour.num_samples().into(), is_planar })
    }

    /// The samples, with at least a byte for each, and with RGB in place of CMY.
    fn read_samples(&mut self) -> Result<Vec<u8>, TiffFault> {
        let mut samples = vec![0; self.decoder.image_buffer_layout()?.complete_len];
        self.decoder.read_image_bytes(&mut samples)?;

        match self.decoder.colortype()? {
            ColorType::Gray(bits @ ..8) => {
                let width = self.decoder.dimensions()?.0 as usize;
                let rows = samples.chunks_exact((width * usize::from(bits)).div_ceil(8));
                samples = rows.flat_map(|row| (0..width).map(|x| unpack_sample(row, x, bits.into()))).collect();
            }
            ColorType::CMYK(_) => {
                for pixel in samples.as_chunks_mut::<4>().0 {
                    *pixel = pixel.map(|ink| (u16::from(255 - ink) * u16::from(255 - pixel[3]) / 255) as u8);
                }
            }
            _ => {}
        }
        Ok(samples)
    }

    fn apply_palette(&mut self, indexes: &[u8]) -> Result<Vec<u8>, TiffFault> {
        let palette = self.decoder.get_tag_u16_vec(Tag::ColorMap)?;
        let colours = palette.len() / 3;
        if indexes.iter().any(|index| usize::from(*index) >= colours) {
            return Err(TiffFault::Unsupported("an incomplete palette".into()));
        }

        let entries = indexes.iter().flat_map(|index| [0, 1, 2].map(|channel| channel * colours + usize::from(*index)));
        Ok(entries.map(|entry| (palette[entry] >> 8) as u8).collect())
    }
}
