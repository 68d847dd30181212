//! Images with a mark in the place of a face, and a search for the marks in any of their usual encodings.

use ef_tests::onnx::OnnxGraphBuilder;
use rand::RngExt;
use rand::rngs::SmallRng;
use std::collections::HashSet;
use std::io::Read;

pub const SIDE: usize = 32;

/// The position of the mark's first byte in a file, counted from 1.
pub const MARK_POSITION: usize = HEADER.len() + 3 * (8 * SIDE + 8) + 1;

const HEADER: &str = "P6\n32 32\n255\n";
const MARK_ROW_BYTES: usize = 48;
const BASE64_DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// This many consecutive bytes of an encoded mark are a leak.
const FRAGMENT_BYTES: usize = 12;

/// A mark consists of letters, so that it survives a cast to STRING.
pub fn draw_mark(rng: &mut SmallRng) -> Vec<u8> {
    (0..8 * MARK_ROW_BYTES).map(|_| BASE64_DIGITS[rng.random_range(0..52)]).collect()
}

/// A grey PPM image with the mark in the columns 8 to 23 of the rows 8 to 15.
pub fn draw_image(mark: &[u8]) -> Vec<u8> {
    let mut image = [HEADER.as_bytes(), &[b'.'; 3 * SIDE * SIDE]].concat();
    for (row, bytes) in mark.chunks(MARK_ROW_BYTES).enumerate() {
        image[MARK_POSITION - 1 + 3 * SIDE * row..][..bytes.len()].copy_from_slice(bytes);
    }
    image
}

/// A detector in the layout of YOLOv8 that always finds one box, around the mark.
pub fn build_detector() -> Vec<u8> {
    let boxes = [16.0, 12.0, 24.0, 12.0, 0.9].map(|value| [value; 8]).concat();
    OnnxGraphBuilder::default()
        .floats("zeros", &[1, 5, 3], &[0.0; 15])
        .floats("boxes", &[1, 5, 8], &boxes)
        .integers("shape", &[1, 3, 1])
        .node("GlobalAveragePool", &["x"], "means")
        .node("Reshape", &["means", "shape"], "colours")
        .node("MatMul", &["zeros", "colours"], "nothing")
        .node("Add", &["nothing", "boxes"], "y")
        .encode_with_shapes(&[1, 3, SIDE, SIDE], &[1, 5, 8])
}

pub fn encode_base64(bytes: &[u8]) -> String {
    let mut encoded = String::new();
    for group in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, index| bits << 8 | usize::from(*group.get(index).unwrap_or(&0)));
        for digit in 0..4 {
            encoded.push(if digit <= group.len() { BASE64_DIGITS[bits >> (18 - 6 * digit) & 63].into() } else { '=' });
        }
    }
    encoded
}

/// Finds fragments of marks: reversed, in either case, in up to two layers of Base64 or hexadecimal, and compressed.
pub struct MarkScanner {
    fragments: HashSet<Vec<u8>>,
}

impl MarkScanner {
    pub fn new(marks: &[Vec<u8>]) -> MarkScanner {
        let mut forms = marks.to_vec();
        for _ in 0..2 {
            for form in forms.clone() {
                forms.extend((0..3).map(|offset| encode_base64(&form[offset..]).into_bytes()));
                forms.push(form.iter().flat_map(|byte| format!("{byte:02X}").into_bytes()).collect());
                forms.push(form.into_iter().rev().collect());
            }
        }

        let fragments = forms.iter().flat_map(|form| form.windows(FRAGMENT_BYTES));
        // Digits alone also occur in times and ids.
        let distinctive = fragments.filter(|fragment| !fragment.iter().all(u8::is_ascii_digit));
        MarkScanner { fragments: distinctive.map(<[u8]>::to_ascii_lowercase).collect() }
    }

    pub fn has_mark(&self, bytes: &[u8]) -> bool {
        let mut frames = (0..bytes.len()).map(|start| &bytes[start..]).filter(|rest| rest.starts_with(&ZSTD_MAGIC));
        self.has_uncompressed_mark(bytes) || frames.any(|frame| self.has_uncompressed_mark(&decompress_frame(frame)))
    }

    fn has_uncompressed_mark(&self, bytes: &[u8]) -> bool {
        bytes.to_ascii_lowercase().windows(FRAGMENT_BYTES).any(|window| self.fragments.contains(window))
    }
}

fn decompress_frame(frame: &[u8]) -> Vec<u8> {
    let mut content = Vec::new();
    // The magic number may occur by accident.
    let _ = zstd::Decoder::with_buffer(frame).and_then(|decoder| decoder.single_frame().read_to_end(&mut content));
    content
}
