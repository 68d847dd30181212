//! Recognizes an image by its first bytes, and checks that it is complete and within the size limits, without decoding it.

use std::borrow::Cow;
use std::ops::Range;

/// The largest image file, and the most pixels, which take 200 MB when decoded.
pub const IMAGE_BYTES_MAX: usize = 128 << 20;
pub const PIXELS_MAX: usize = 1 << 26;
/// The most memory for the samples of an image, before they are reduced to 8-bit RGB.
const SAMPLE_BYTES_MAX: usize = 256 << 20;
const SIDE_MAX: usize = 65_535;

const ACCEPTED: &str = "accepted: JPEG, PNG, BMP, TIFF or binary PPM";
const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

/// Other formats that users mistake for images, each with the offset of its signature.
const OTHERS: [(usize, &[u8], &str); 8] = [
    (0, b"GIF8", "a GIF image"),
    (8, b"WEBP", "a WebP image"),
    (4, b"ftyphei", "a HEIC image"),
    (4, b"ftypavif", "an AVIF image"),
    (4, b"ftyp", "a video, which needs 'connector' = 'camera'"),
    (0, b"/9j/", "a JPEG image in Base64"),
    (0, b"iVBORw0", "a PNG image in Base64"),
    (0, b"data:image/", "a data URL"),
];

/// The file format of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageKind {
    Jpeg,
    Png,
    /// Binary PPM, or its grey form PGM.
    Ppm,
    Bmp,
    Tiff,
}

impl ImageKind {
    pub fn of(bytes: &[u8]) -> Option<ImageKind> {
        match bytes {
            [0xff, 0xd8, 0xff, ..] => Some(ImageKind::Jpeg),
            [b'P', b'5' | b'6', next, ..] if next.is_ascii_whitespace() => Some(ImageKind::Ppm),
            // The length of the second header distinguishes a BMP file from text that begins with these letters.
            [b'B', b'M', ..] if matches!(bytes.get(14..18), Some([12..=124, 0, 0, 0])) => Some(ImageKind::Bmp),
            [b'I', b'I', 42 | 43, 0, ..] | [b'M', b'M', 0, 42 | 43, ..] => Some(ImageKind::Tiff),
            _ => bytes.starts_with(PNG_SIGNATURE).then_some(ImageKind::Png),
        }
    }
}

/// The format and size of a complete image file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageHeader {
    pub kind: ImageKind,
    /// Whether a sample has more than 8 bits.
    pub is_deep: bool,
    /// The size as stored, before the EXIF orientation is applied.
    pub(crate) stored: (usize, usize),
    /// The EXIF orientation, from 1 (upright) to 8.
    pub(crate) orientation: u8,
    /// For PPM: the samples per pixel, the largest sample, and the offset of the first one.
    pub(crate) samples: (usize, usize, usize),
}

impl ImageHeader {
    /// Checks an image file. The error names the cause for the user.
    pub fn read(bytes: &[u8]) -> Result<ImageHeader, String> {
        if bytes.len() > IMAGE_BYTES_MAX {
            return Err(format!("the image has {} bytes; accepted: at most {} MB", bytes.len(), IMAGE_BYTES_MAX >> 20));
        }

        match ImageKind::of(bytes) {
            Some(ImageKind::Jpeg) => walk_jpeg(bytes, |_| {}),
            Some(ImageKind::Bmp) => crate::bmp::read_header(bytes),
            Some(ImageKind::Tiff) => crate::tiff::read_header(bytes),
            Some(ImageKind::Png) => png(bytes),
            Some(ImageKind::Ppm) => ppm(bytes),
            None if bytes.is_empty() => Err(format!("the image is empty; {ACCEPTED}")),
            None => {
                let other = OTHERS.iter().find(|(at, mark, _)| bytes.get(*at..).is_some_and(|it| it.starts_with(mark)));
                Err(format!("found {}; {ACCEPTED}", other.map_or("data that is not an image", |(.., what)| what)))
            }
        }
    }

    /// The width and height of the upright image.
    pub fn size(&self) -> (usize, usize) {
        if self.orientation >= 5 { (self.stored.1, self.stored.0) } else { self.stored }
    }

    pub(crate) fn new(kind: ImageKind, width: usize, height: usize) -> Result<ImageHeader, String> {
        if !(1..=SIDE_MAX).contains(&width) || !(1..=SIDE_MAX).contains(&height) || width * height > PIXELS_MAX {
            return Err(format!(
                "the image has {width} x {height} pixels; accepted: 1 to {PIXELS_MAX} pixels, at most {SIDE_MAX} per side"
            ));
        }
        Ok(ImageHeader { kind, is_deep: false, stored: (width, height), orientation: 1, samples: (3, 255, 0) })
    }
}

pub(crate) fn check_sample_bytes(bytes: usize) -> Result<(), String> {
    if bytes > SAMPLE_BYTES_MAX {
        return Err(format!(
            "the image takes {} MB when decoded; accepted: at most {} MB",
            bytes >> 20,
            SAMPLE_BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// Removes the bytes between the segments of a JPEG file, which some cameras add and the strict decoder refuses.
pub(crate) fn strip_jpeg_padding(bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let mut stripped = Vec::new();
    let mut copied = 0;
    walk_jpeg(bytes, |padding| {
        stripped.extend_from_slice(&bytes[copied..padding.start]);
        copied = padding.end;
    })?;
    if copied == 0 {
        return Ok(bytes.into());
    }

    stripped.extend_from_slice(&bytes[copied..]);
    Ok(stripped.into())
}

pub(crate) fn truncated(name: &str, bytes: &[u8]) -> String {
    format!("the {name} image is truncated: it ends after {} bytes", bytes.len())
}

/// Walks the segments up to the end marker. A thumbnail inside a segment has markers of its own, which are skipped with it.
fn walk_jpeg(bytes: &[u8], mut on_padding: impl FnMut(Range<usize>)) -> Result<ImageHeader, String> {
    let mut at = 2;
    let mut header = None;
    let mut orientation = 1;
    let mut has_scan = false;
    // None inside a scan, whose data follows its segment.
    let mut segment_end = Some(at);

    let short = || truncated("JPEG", bytes);
    loop {
        at += memchr::memchr(0xff, bytes.get(at..).ok_or_else(short)?).ok_or_else(short)? + 1;
        let marker = *bytes.get(at).ok_or_else(short)?;
        match marker {
            // Padding, an escaped byte of a scan, or a restart marker.
            0xff | 0x00 | 0x01 | 0xd0..=0xd7 => continue,
            0xd8 => return Err("the JPEG image is truncated: another image begins before its end".into()),
            0xd9 => break,
            _ => {}
        }
        if let Some(end) = segment_end
            && end < at - 1
        {
            on_padding(end..at - 1);
        }

        let length = bytes.get(at + 1..at + 3).map(big_endian).ok_or_else(short)?.max(2);
        match (marker, bytes.get(at + 3..at + 1 + length).ok_or_else(short)?) {
            (0xc0..=0xc2, _) if header.is_some() => return Err("the JPEG image is damaged: it has two sizes".into()),
            (0xc0..=0xc2, [8, size @ ..]) if size.len() > 4 => {
                header = Some(ImageHeader::new(ImageKind::Jpeg, big_endian(&size[2..4]), big_endian(&size[..2]))?);
            }
            (0xc0..=0xc3 | 0xc5..=0xc7 | 0xc9..=0xcb | 0xcd..=0xcf, _) => {
                return Err(
                    "the JPEG image is 12-bit, lossless or arithmetic; accepted: baseline or progressive".into()
                );
            }
            (0xe1, [b'E', b'x', b'i', b'f', 0, 0, tiff @ ..]) => orientation = exif_orientation(tiff).unwrap_or(1),
            (0xda, _) => has_scan = true,
            _ => {}
        }
        at += 1 + length;
        segment_end = (marker != 0xda).then_some(at);
    }
    let header = header.filter(|_| has_scan).ok_or("the JPEG image is damaged: it has no pixels")?;
    Ok(ImageHeader { orientation, ..header })
}

fn png(bytes: &[u8]) -> Result<ImageHeader, String> {
    let mut rest = &bytes[PNG_SIGNATURE.len()..];
    let mut header = None;
    let mut orientation = 1;
    let short = || truncated("PNG", bytes);

    loop {
        let length = rest.get(..4).map(big_endian).ok_or_else(short)?;
        let chunk = rest.split_off(..length.saturating_add(12)).ok_or_else(short)?;
        let (named, checksum) = chunk[4..].split_at(length + 4);

        // A lower-case first letter marks a chunk that a decoder may ignore.
        if named[0].is_ascii_uppercase() && crc32fast::hash(named) as usize != big_endian(checksum) {
            return Err("the PNG image is damaged: a checksum does not match".into());
        }

        match named.split_at(4) {
            (b"IHDR", fields) if fields.len() > 9 && header.is_none() => header = Some(read_png_fields(fields)?),
            (b"eXIf", tiff) => orientation = exif_orientation(tiff).unwrap_or(1),
            (b"IEND", _) => break,
            _ => {}
        }
    }
    Ok(ImageHeader { orientation, ..header.ok_or("the PNG image is damaged: it has no header")? })
}

fn read_png_fields(fields: &[u8]) -> Result<ImageHeader, String> {
    let header = ImageHeader::new(ImageKind::Png, big_endian(&fields[..4]), big_endian(&fields[4..8]))?;
    let is_deep = fields[8] > 8;
    let channels = match fields[9] {
        0 => 1,
        4 => 2,
        2 => 3,
        _ => 4,
    };

    check_sample_bytes(header.stored.0 * header.stored.1 * channels * (1 + usize::from(is_deep)))?;
    Ok(ImageHeader { is_deep, ..header })
}

fn ppm(bytes: &[u8]) -> Result<ImageHeader, String> {
    let mut rest = &bytes[2..];
    let mut number = || {
        rest = rest.trim_ascii_start();
        while rest.starts_with(b"#") {
            rest = rest[memchr::memchr(b'\n', rest)?..].trim_ascii_start();
        }
        let digits = rest.split_off(..rest.iter().position(|byte| !byte.is_ascii_digit())?)?;
        std::str::from_utf8(digits).ok()?.parse::<usize>().ok()
    };

    let (Some(width), Some(height), Some(largest @ 1..=65_535)) = (number(), number(), number()) else {
        return Err("the PPM image is damaged: its header lacks the width, the height or the largest value".into());
    };

    let header = ImageHeader::new(ImageKind::Ppm, width, height)?;
    let channels = if bytes[1] == b'6' { 3 } else { 1 };
    let start = bytes.len() - rest.len() + 1;
    if bytes.len() - start < width * height * channels * (1 + usize::from(largest > 255)) {
        return Err(truncated("PPM", bytes));
    }
    Ok(ImageHeader { is_deep: largest > 255, samples: (channels, largest, start), ..header })
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

pub(crate) fn little_endian(bytes: &[u8]) -> usize {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn exif_orientation(tiff: &[u8]) -> Option<u8> {
    let (_, value) = find_short_tag(tiff, 0x0112)?;
    (1..=8).contains(&value).then_some(value as u8)
}

/// The offset and the value of a 16-bit tag in the first directory of a TIFF file or of EXIF data.
pub(crate) fn find_short_tag(tiff: &[u8], tag: usize) -> Option<(usize, usize)> {
    let number = |at: usize, length: usize| {
        let bytes = tiff.get(at..)?.get(..length)?;
        Some(if tiff.starts_with(b"II") { little_endian(bytes) } else { big_endian(bytes) })
    };

    let directory = number(4, 4)?;
    let mut entries = (0..number(directory, 2)?).map(|entry| directory + 2 + 12 * entry);
    let entry = entries.find(|entry| number(*entry, 2) == Some(tag))?;
    Some((entry + 8, number(entry + 8, 2)?))
}
