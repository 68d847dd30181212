//! Detects the character encoding of text, and converts it to UTF-8.
//!
//! Only what the bytes prove is detected: a byte order mark, the zeros of UTF-16, and symbols like `°` that have the
//! same code in all Windows code pages. Any other byte that is not UTF-8 is converted to an invalid byte, so that its
//! field is rejected and never misread. The original length of every converted character is known, so offsets in the
//! text can be mapped back to the file.

use crate::error::{Error, Result};
use ef_proto::connector::TextCharset;
use std::borrow::Cow;

/// The character encoding of a file or message, which determines how it is converted to UTF-8.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TextEncoding {
    /// UTF-8, which needs no conversion.
    #[default]
    Utf8,
    Utf16 {
        big_endian: bool,
    },
    Windows1252,
    /// An unknown Windows code page. Only the characters that are the same in all code pages, such as `°`, are decoded.
    WindowsSigns,
    /// UTF-8 whose lines end with a single carriage return.
    Carriage,
}

/// A byte that never occurs in UTF-8; it replaces an unknown character.
const NONE: u8 = 0xff;

/// Number of bytes that are checked to detect UTF-16 without a byte order mark.
const SAMPLE_BYTES: usize = 4096;

/// The detected character encoding of a file or message, and the length of its byte order mark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DetectedEncoding {
    pub coding: TextEncoding,
    pub mark: usize,
}

/// Detects the encoding of a file by its first bytes, or of a complete message. Err: the name of an unsupported
/// encoding.
pub fn detect(bytes: &[u8], charset: TextCharset) -> std::result::Result<DetectedEncoding, &'static str> {
    let marked = |coding, mark| Ok(DetectedEncoding { coding, mark });
    match bytes {
        [0xef, 0xbb, 0xbf, ..] => return marked(TextEncoding::Utf8, 3),
        [0, 0, 0xfe, 0xff, ..] | [0xff, 0xfe, 0, 0, ..] => return Err("UTF-32"),
        [0xff, 0xfe, ..] => return marked(TextEncoding::Utf16 { big_endian: false }, 2),
        [0xfe, 0xff, ..] => return marked(TextEncoding::Utf16 { big_endian: true }, 2),
        _ => {}
    }

    marked(
        match charset {
            TextCharset::Utf8 => TextEncoding::Utf8,
            TextCharset::Windows1252 => TextEncoding::Windows1252,
            TextCharset::Utf16Le => TextEncoding::Utf16 { big_endian: false },
            TextCharset::Utf16Be => TextEncoding::Utf16 { big_endian: true },
            TextCharset::Utf16 => utf16(bytes).unwrap_or(TextEncoding::Utf16 { big_endian: false }),
            TextCharset::Auto => utf16(bytes).unwrap_or_default(),
        },
        0,
    )
}

/// A document from a server as UTF-8, without a byte order mark.
pub fn document(bytes: &[u8]) -> Result<Cow<'_, [u8]>> {
    let refused = |name| Error::invalid(format!("the text is encoded as {name}, which is not supported"));
    let DetectedEncoding { coding, mark } = detect(bytes, TextCharset::Auto).map_err(refused)?;
    if coding == TextEncoding::Utf8 {
        return Ok(Cow::Borrowed(&bytes[mark..]));
    }
    let mut text = Vec::new();
    coding.decode(&bytes[mark..], &mut text);
    Ok(Cow::Owned(text))
}

/// Whether the encoding is still undecided: more bytes could complete a byte order mark, or reveal UTF-16.
pub fn is_open(bytes: &[u8]) -> bool {
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    marks.iter().any(|mark| bytes.len() < mark.len() && mark.starts_with(bytes))
        || (bytes.len() < 4 && bytes.contains(&0))
}

/// Detects UTF-16 without a byte order mark: most characters are ASCII and have a zero byte, no character is a zero,
/// and surrogates come in pairs. Text in other encodings has no zeros.
fn utf16(bytes: &[u8]) -> Option<TextEncoding> {
    let sample = &bytes[..bytes.len().min(SAMPLE_BYTES) & !1];
    if sample.len() < 4 || memchr::memchr(0, sample).is_none() {
        return None;
    }

    [false, true]
        .into_iter()
        .find(|big_endian| {
            let units = || sample.as_chunks::<2>().0.iter().map(|pair| unit(pair, *big_endian));
            let ascii = units().filter(|unit| matches!(unit, 9 | 10 | 13 | 0x20..=0x7e)).count();
            let text = !units().any(|unit| matches!(unit, 0..=8 | 11 | 12 | 14..=0x1f | 0xfffe | 0xffff));
            text && ascii * 4 > sample.len()
        })
        .map(|big_endian| TextEncoding::Utf16 { big_endian })
}

fn unit(pair: &[u8], big_endian: bool) -> u16 {
    let pair = [pair[0], pair[1]];
    if big_endian { u16::from_be_bytes(pair) } else { u16::from_le_bytes(pair) }
}

/// Determines from its content the encoding of text that is not UTF-16 and has no byte order mark.
pub fn detect_bytes(text: &[u8]) -> TextEncoding {
    if memchr::memchr(b'\n', text).is_none()
        && let Some(at) = memchr::memchr(b'\r', text)
        && at + 1 < text.len()
        // An even number of quotes before the carriage return shows that it is not inside a quoted field.
        && memchr::memchr_iter(b'"', &text[..at]).count().is_multiple_of(2)
    {
        return TextEncoding::Carriage;
    }

    let Err(error) = std::str::from_utf8(text) else { return TextEncoding::Utf8 };
    // The sample may end in the middle of a character.
    if error.error_len().is_none() {
        return TextEncoding::Utf8;
    }

    let signs = (0..text.len()).filter(|at| text[*at] >= 0x80).all(|at| sign(text, at).is_some());
    if signs { TextEncoding::WindowsSigns } else { TextEncoding::Utf8 }
}

/// Whether a message can be read as UTF-8 without conversion. Only its first two bytes are checked, because this runs
/// for every message.
#[inline]
pub fn is_plain(payload: &[u8]) -> bool {
    match payload {
        [first, second, ..] => *first != 0 && *second != 0 && *first < 0xef,
        _ => true,
    }
}

/// The characters of Windows-1252 from 0x80 to 0x9f, with a space for each unassigned code.
const WINDOWS_1252: [char; 32] = [
    '€', ' ', '‚', 'ƒ', '„', '…', '†', '‡', 'ˆ', '‰', 'Š', '‹', 'Œ', ' ', 'Ž', ' ', ' ', '‘', '’', '“', '”', '•', '–',
    '—', '˜', '™', 'š', '›', 'œ', ' ', 'ž', 'Ÿ',
];

fn windows_1252(byte: u8) -> Option<char> {
    match byte {
        0x80..=0x9f => Some(WINDOWS_1252[byte as usize - 0x80]).filter(|c| *c != ' '),
        _ => Some(char::from(byte)),
    }
}

/// Decodes the byte at `at` if it is the same character in all Windows code pages. Superscripts differ in some code
/// pages, so they are accepted only after an `m`, as in `m²`.
fn sign(text: &[u8], at: usize) -> Option<char> {
    match text[at] {
        byte @ (0xa0 | 0xa7 | 0xb0 | 0xb1 | 0xb5 | 0xb7) => Some(char::from(byte)),
        byte @ (0xb2 | 0xb3) if at > 0 && text[at - 1] == b'm' => Some(char::from(byte)),
        _ => None,
    }
}

impl TextEncoding {
    /// The encoding's name, as shown in error and log messages.
    pub fn name(self) -> &'static str {
        match self {
            TextEncoding::Utf8 => "UTF-8",
            TextEncoding::Utf16 { big_endian: false } => "UTF-16 (little-endian)",
            TextEncoding::Utf16 { big_endian: true } => "UTF-16 (big-endian)",
            TextEncoding::Windows1252 | TextEncoding::WindowsSigns => "Windows-1252",
            TextEncoding::Carriage => "UTF-8 with carriage returns as line ends",
        }
    }

    /// Whether every byte `\n` is a line end, so that a file can be read in parts.
    pub fn splits(self) -> bool {
        !matches!(self, TextEncoding::Utf16 { .. } | TextEncoding::Carriage)
    }

    /// Converts `bytes` to UTF-8 and appends them to `out`, except for an incomplete character at the end.
    pub fn decode(self, bytes: &[u8], out: &mut Vec<u8>) {
        match self {
            TextEncoding::Utf8 => out.extend_from_slice(bytes),
            TextEncoding::Utf16 { big_endian } => utf16_text(bytes, big_endian, out),
            TextEncoding::Windows1252 => single_bytes(bytes, out, |at| windows_1252(bytes[at])),
            TextEncoding::WindowsSigns => single_bytes(bytes, out, |at| sign(bytes, at)),
            TextEncoding::Carriage => out.extend(bytes.iter().map(|b| if *b == b'\r' { b'\n' } else { *b })),
        }
    }

    /// The length that the UTF-8 `text` had in this encoding, before it was converted.
    pub fn bytes_of(self, text: &[u8]) -> usize {
        match self {
            TextEncoding::Utf8 | TextEncoding::Carriage => text.len(),
            TextEncoding::Windows1252 | TextEncoding::WindowsSigns => text.iter().filter(|b| begins(**b)).count(),
            // A character with four bytes in UTF-8 is a surrogate pair in UTF-16.
            TextEncoding::Utf16 { .. } => {
                text.iter().map(|b| 2 * (begins(*b) as usize + (0xf0..=0xf4).contains(b) as usize)).sum()
            }
        }
    }
}

/// Whether a byte of UTF-8 begins a character.
fn begins(byte: u8) -> bool {
    byte & 0xc0 != 0x80
}

fn push(character: char, out: &mut Vec<u8>) {
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
}

fn single_bytes(bytes: &[u8], out: &mut Vec<u8>, character: impl Fn(usize) -> Option<char>) {
    let mut rest = 0;
    while let Some(run) = bytes[rest..].iter().position(|b| *b >= 0x80) {
        out.extend_from_slice(&bytes[rest..rest + run]);
        match character(rest + run) {
            Some(character) => push(character, out),
            None => out.push(NONE),
        }
        rest += run + 1;
    }
    out.extend_from_slice(&bytes[rest..]);
}

fn utf16_text(bytes: &[u8], big_endian: bool, out: &mut Vec<u8>) {
    out.reserve(bytes.len() / 2);
    let mut pairs = bytes.as_chunks::<2>().0.iter().map(|pair| unit(pair, big_endian)).peekable();
    while let Some(first) = pairs.next() {
        match first {
            0..=0x7f => out.push(first as u8),
            0xd800..=0xdbff => match pairs.peek() {
                Some(second @ 0xdc00..=0xdfff) => {
                    let code = 0x10000 + ((first as u32 - 0xd800) << 10 | (*second as u32 - 0xdc00));
                    push(char::from_u32(code).expect("a surrogate pair is a character"), out);
                    pairs.next();
                }
                Some(_) => out.push(NONE),
                None => {}
            },
            0xdc00..=0xdfff => out.push(NONE),
            _ => push(char::from_u32(first as u32).expect("no surrogate"), out),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn encode(text: &str, coding: TextEncoding) -> Vec<u8> {
        match coding {
            TextEncoding::Utf16 { big_endian } => text
                .encode_utf16()
                .flat_map(|unit| if big_endian { unit.to_be_bytes() } else { unit.to_le_bytes() })
                .collect(),
            TextEncoding::Windows1252 => {
                text.chars().map(|c| (0..=255).find(|b| windows_1252(*b) == Some(c)).expect("in the table")).collect()
            }
            _ => text.bytes().collect(),
        }
    }

    const UTF16: [TextEncoding; 2] =
        [TextEncoding::Utf16 { big_endian: false }, TextEncoding::Utf16 { big_endian: true }];

    proptest! {
        #[test]
        fn decoded_text_is_the_same_and_leads_back_to_its_bytes(text in any::<String>(), cut in any::<prop::sample::Index>()) {
            for coding in UTF16 {
                let (bytes, mut out) = (encode(&text, coding), Vec::new());
                coding.decode(&bytes, &mut out);
                prop_assert_eq!(&out, text.as_bytes());
                let cut = text.char_indices().map(|(at, _)| at).nth(cut.index(text.len() + 1)).unwrap_or(text.len());
                prop_assert_eq!(coding.bytes_of(&out[..cut]), encode(&text[..cut], coding).len());
            }
        }

        #[test]
        fn what_is_no_character_counts_its_bytes_too(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            for coding in [TextEncoding::Windows1252, TextEncoding::WindowsSigns, TextEncoding::Carriage] {
                let mut out = Vec::new();
                coding.decode(&bytes, &mut out);
                prop_assert_eq!(coding.bytes_of(&out), bytes.len());
            }
            for coding in UTF16 {
                let mut out = Vec::new();
                coding.decode(&bytes, &mut out);
                let rest = bytes.len() - coding.bytes_of(&out);
                prop_assert!(rest <= 3, "at most half a pair and half a unit are left: {}", rest);
            }
        }
    }

    #[test]
    fn encodings_are_detected_by_marks_and_zeros_and_never_guessed() {
        let little = TextEncoding::Utf16 { big_endian: false };
        let big = TextEncoding::Utf16 { big_endian: true };
        let text = "Zeit;Druck\r\n1;5,4\r\n";
        for coding in UTF16 {
            assert_eq!(detect(&encode(text, coding), TextCharset::Auto), Ok(DetectedEncoding { coding, mark: 0 }));
            let marked = encode(&format!("\u{feff}{text}"), coding);
            assert_eq!(
                detect(&marked, TextCharset::Windows1252),
                Ok(DetectedEncoding { coding, mark: 2 }),
                "a mark says more"
            );
        }
        for (bytes, charset, coding, mark) in [
            (&b"\xef\xbb\xbf1"[..], TextCharset::Auto, TextEncoding::Utf8, 3),
            (b"a,b", TextCharset::Auto, TextEncoding::Utf8, 0),
            (b"", TextCharset::Auto, TextEncoding::Utf8, 0),
            (b"5\0", TextCharset::Auto, TextEncoding::Utf8, 0),
            (b"padded\0\0", TextCharset::Auto, TextEncoding::Utf8, 0),
            (b"abcd", TextCharset::Utf16, little, 0),
            (b"\0a\0b", TextCharset::Utf16, big, 0),
            (b"abcd", TextCharset::Windows1252, TextEncoding::Windows1252, 0),
        ] {
            assert_eq!(detect(bytes, charset), Ok(DetectedEncoding { coding, mark }), "{bytes:?}");
        }
        assert_eq!(detect(b"\xff\xfe\0\0a\0\0\0", TextCharset::Auto), Err("UTF-32"));
    }

    #[test]
    fn signs_that_all_windows_code_pages_share_are_read_and_letters_are_not_guessed() {
        assert_eq!(detect_bytes(b"Temp [\xb0C];Flow [m\xb3/h]\n"), TextEncoding::WindowsSigns);
        assert_eq!(detect_bytes(b"Temp [\xb0C];M\xfcller\n"), TextEncoding::Utf8);
        assert_eq!(detect_bytes("°C Müller\n".as_bytes()), TextEncoding::Utf8);
        assert_eq!(detect_bytes(&"°C\n".as_bytes()[..1]), TextEncoding::Utf8, "a character that is cut off");
        let mut out = Vec::new();
        TextEncoding::WindowsSigns.decode(b"5 \xb0C \xfc", &mut out);
        assert_eq!(out, "5 °C ".bytes().chain([NONE]).collect::<Vec<_>>());
        out.clear();
        TextEncoding::Windows1252.decode(b"\x80 \xfc \x81", &mut out);
        assert_eq!(out, "€ ü ".bytes().chain([NONE]).collect::<Vec<_>>());
    }

    #[test]
    fn carriage_returns_alone_are_line_ends_where_there_are_no_others() {
        assert_eq!(detect_bytes(b"a,b\r1,2\r"), TextEncoding::Carriage);
        for text in [&b"a,b\r\n1,2\r\n"[..], b"a,b\r", b"1,\"a\rb\"", b"a\rb\n"] {
            assert_eq!(detect_bytes(text), TextEncoding::Utf8, "{text:?}");
        }
    }
}
