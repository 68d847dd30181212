//! Recognizes an image by its first bytes, and checks that it is complete and within the size limits, without decoding it.

/// The largest image file, and the most pixels: those of an 8K frame, which take 100 MB when decoded.
pub const IMAGE_BYTES_MAX: usize = 128 << 20;
const PIXELS_MAX: usize = 1 << 25;
const SIDE_MAX: usize = 65_535;

const ACCEPTED: &str = "accepted: JPEG, PNG or binary PPM";
const PNG_SIGNATURE: &[u8] = b"\x89PNG\r\n\x1a\n";

/// Other formats that users mistake for images, each with the offset of its signature.
const OTHERS: [(usize, &[u8], &str); 11] = [
    (0, b"GIF8", "a GIF image"),
    (0, b"BM", "a BMP image"),
    (0, b"II*\0", "a TIFF image"),
    (0, b"MM\0*", "a TIFF image"),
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
}

impl ImageKind {
    pub fn of(bytes: &[u8]) -> Option<ImageKind> {
        match bytes {
            [0xff, 0xd8, 0xff, ..] => Some(ImageKind::Jpeg),
            [b'P', b'5' | b'6', next, ..] if next.is_ascii_whitespace() => Some(ImageKind::Ppm),
            _ => bytes.starts_with(PNG_SIGNATURE).then_some(ImageKind::Png),
        }
    }
}

/// The format and size of a complete image file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageHeader {
    pub kind: ImageKind,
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
            Some(ImageKind::Jpeg) => jpeg(bytes),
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

    fn new(kind: ImageKind, width: usize, height: usize) -> Result<ImageHeader, String> {
        if !(1..=SIDE_MAX).contains(&width) || !(1..=SIDE_MAX).contains(&height) || width * height > PIXELS_MAX {
            return Err(format!(
                "the image has {width} x {height} pixels; accepted: 1 to {PIXELS_MAX} pixels in total"
            ));
        }
        Ok(ImageHeader { kind, stored: (width, height), orientation: 1, samples: (3, 255, 0) })
    }
}

fn truncated(name: &str, bytes: &[u8]) -> String {
    format!("the {name} image is truncated: it ends after {} bytes", bytes.len())
}

/// Walks the segments up to the end marker. A thumbnail inside a segment has markers of its own, which are skipped with it.
fn jpeg(bytes: &[u8]) -> Result<ImageHeader, String> {
    let (mut at, mut header, mut orientation, mut has_scan) = (2, None, 1, false);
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
        let length = bytes.get(at + 1..at + 3).map(big_endian).ok_or_else(short)?.max(2);
        match (marker, bytes.get(at + 3..at + 1 + length).ok_or_else(short)?) {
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
    }
    let header = header.filter(|_| has_scan).ok_or("the JPEG image is damaged: it has no pixels")?;
    Ok(ImageHeader { orientation, ..header })
}

fn png(bytes: &[u8]) -> Result<ImageHeader, String> {
    let (mut rest, mut header, mut orientation) = (&bytes[PNG_SIGNATURE.len()..], None, 1);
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
            (b"IHDR", size) if size.len() > 8 => {
                header = Some(ImageHeader::new(ImageKind::Png, big_endian(&size[..4]), big_endian(&size[4..8]))?);
            }
            (b"eXIf", tiff) => orientation = exif_orientation(tiff).unwrap_or(1),
            (b"IEND", _) => break,
            _ => {}
        }
    }
    Ok(ImageHeader { orientation, ..header.ok_or("the PNG image is damaged: it has no header")? })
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
    let (channels, start) = (if bytes[1] == b'6' { 3 } else { 1 }, bytes.len() - rest.len() + 1);
    if bytes.len() - start < width * height * channels * (1 + usize::from(largest > 255)) {
        return Err(truncated("PPM", bytes));
    }
    Ok(ImageHeader { samples: (channels, largest, start), ..header })
}

fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

fn exif_orientation(tiff: &[u8]) -> Option<u8> {
    const TAG: usize = 0x0112;
    let number = |at: usize, length: usize| {
        let bytes = tiff.get(at..)?.get(..length)?;
        let little_endian = || bytes.iter().rev().fold(0, |number, byte| number << 8 | usize::from(*byte));
        Some(if tiff.starts_with(b"II") { little_endian() } else { big_endian(bytes) })
    };
    let directory = number(4, 4)?;
    let mut entries = (0..number(directory, 2)?).map(|entry| directory + 2 + 12 * entry);
    let entry = entries.find(|entry| number(*entry, 2) == Some(TAG))?;
    number(entry + 8, 2).filter(|value| (1..=8).contains(value)).map(|value| value as u8)
}
