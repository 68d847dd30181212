//! Reduces the samples of an image file to 8-bit RGB, and measures the contrast that is left.

use crate::image::RgbImage;
use ef_proto::model_steps::SampleRange;
use std::borrow::Cow;

/// The range and the contrast of an image are estimated from this many pixels.
const RANGE_PROBES: usize = 1 << 16;
const CONTRAST_PROBES: usize = 1 << 12;

/// One probe in this many is ignored at each end, because sensors have dead and hot pixels.
const PROBES_PER_OUTLIER: usize = 1_000;

/// The number type of a sample, in the machine's byte order unless it names another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleFormat {
    U8,
    BigEndianU16,
    U16,
    I16,
    U32,
    I32,
    F32,
    F64,
}

impl SampleFormat {
    pub fn count_bytes(self) -> usize {
        match self {
            Self::U8 => 1,
            Self::BigEndianU16 | Self::U16 | Self::I16 => 2,
            Self::U32 | Self::I32 | Self::F32 => 4,
            Self::F64 => 8,
        }
    }

    fn read_sample(self, samples: &[u8], index: usize) -> f32 {
        match self {
            Self::U8 => samples[index].into(),
            Self::BigEndianU16 => u16::from_be_bytes(samples.as_chunks().0[index]).into(),
            Self::U16 => u16::from_ne_bytes(samples.as_chunks().0[index]).into(),
            Self::I16 => i16::from_ne_bytes(samples.as_chunks().0[index]).into(),
            Self::U32 => u32::from_ne_bytes(samples.as_chunks().0[index]) as f32,
            Self::I32 => i32::from_ne_bytes(samples.as_chunks().0[index]) as f32,
            Self::F32 => f32::from_ne_bytes(samples.as_chunks().0[index]),
            Self::F64 => f64::from_ne_bytes(samples.as_chunks().0[index]) as f32,
        }
    }
}

/// How the decoded samples of a file are stored.
#[derive(Clone, Copy, Debug)]
pub struct SampleLayout {
    pub format: SampleFormat,
    /// The value for white, if the file declares one.
    pub largest: Option<u16>,
    /// Grey or RGB, each with or without alpha.
    pub channels: usize,
    /// Each channel is stored in one piece.
    pub is_planar: bool,
}

impl SampleLayout {
    pub fn convert_to_rgb(self, samples: Cow<'_, [u8]>, range: SampleRange) -> Cow<'_, [u8]> {
        if self.largest == Some(255) && !self.is_planar {
            return match self.channels {
                3 => samples,
                4 => samples.as_chunks::<4>().0.iter().flat_map(|pixel| [pixel[0], pixel[1], pixel[2]]).collect(),
                channels => samples.chunks_exact(channels).flat_map(|pixel| [pixel[0]; 3]).collect(),
            };
        }

        let pixels = samples.len() / self.format.count_bytes() / self.channels;
        let (black, white) = match (range, self.largest) {
            (SampleRange::Full, Some(largest)) | (_, Some(largest @ ..=255)) => (0.0, f32::from(largest)),
            (SampleRange::Between(black, white), _) => (black, white),
            _ => self.estimate_range(&samples, pixels),
        };

        // The cast saturates, and makes NaN black.
        let colours = (0..pixels).map(|pixel| self.read_pixel(&samples, pixels, pixel));
        colours.flat_map(|colour| colour.map(|value| ((value - black) * 255.0 / (white - black) + 0.5) as u8)).collect()
    }

    fn read_pixel(self, samples: &[u8], pixels: usize, pixel: usize) -> [f32; 3] {
        let first = if self.is_planar { pixel } else { pixel * self.channels };
        if self.channels < 3 {
            return [self.format.read_sample(samples, first); 3];
        }

        let step = if self.is_planar { pixels } else { 1 };
        [0, 1, 2].map(|channel| self.format.read_sample(samples, first + channel * step))
    }

    fn estimate_range(self, samples: &[u8], pixels: usize) -> (f32, f32) {
        let probes = spread_probes(pixels, RANGE_PROBES).flat_map(|pixel| self.read_pixel(samples, pixels, pixel));
        find_bounds(probes.filter(|value| value.is_finite()).collect())
    }
}

impl RgbImage<'_> {
    /// Whether nearly all pixels differ by less than `levels` in each channel.
    pub fn is_flatter_than(&self, levels: u8) -> bool {
        (0..3).all(|channel| {
            let probes = spread_probes(self.width * self.height, CONTRAST_PROBES);
            let (darkest, brightest) =
                find_bounds(probes.map(|pixel| self.pixels[pixel * 3 + channel].into()).collect());
            brightest - darkest < f32::from(levels)
        })
    }
}

/// At most `most` different pixels. The step is a prime above any number of pixels, so they do not line up in columns.
fn spread_probes(pixels: usize, most: usize) -> impl Iterator<Item = usize> {
    (0..pixels.min(most) as u64).map(move |probe| (probe * 2_654_435_761 % pixels as u64) as usize)
}

/// The least and the greatest value, without outliers.
fn find_bounds(mut values: Vec<f32>) -> (f32, f32) {
    let Some(last) = values.len().checked_sub(1) else { return (0.0, 0.0) };
    let outliers = values.len() / PROBES_PER_OUTLIER;
    [outliers, last - outliers].map(|rank| *values.select_nth_unstable_by(rank, f32::total_cmp).1).into()
}

/// The sample at `index` in a row of samples with 1, 2, 4 or 8 bits.
pub fn unpack_sample(row: &[u8], index: usize, bits: usize) -> u8 {
    row[index * bits / 8] << (index * bits % 8) >> (8 - bits)
}
