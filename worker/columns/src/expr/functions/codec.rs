//! Encodings of strings and bytes: base64, hexadecimal, SHA-1, Java's charsets, IPv4 addresses.

use crate::expr::value::{ColumnOrConstant, Kernel, build, build_texts, integer_texts, map_texts};
use arrow_array::BinaryArray;
use arrow_array::builder::BinaryBuilder;
use arrow_array::types::Int64Type;
use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};
use base64::prelude::BASE64_STANDARD;
use ef_proto::function::Builtin;
use ef_proto::schema::DataType;
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(super) fn kernel(function: Builtin, types: &[DataType]) -> Result<Kernel, String> {
    let ty = types[0].clone();
    Ok(match function {
        Builtin::ToBase64 if ty == DataType::Bytes => Box::new(|args, rows| {
            let values = args[0].cells::<BinaryArray>();
            build_texts(rows, |row, out| {
                let Some(bytes) = values.get(row) else { return Ok(false) };
                out.extend_from_slice(BASE64_STANDARD.encode(bytes).as_bytes());
                Ok(true)
            })
        }),
        Builtin::ToBase64 => map_texts(|text, out| {
            out.extend_from_slice(BASE64_STANDARD.encode(text).as_bytes());
            Ok(true)
        }),
        Builtin::FromBase64 => map_texts(|text, out| {
            let bytes = from_base64(text).ok_or_else(|| format!("'{text}' is not base 64"))?;
            out.extend_from_slice(String::from_utf8_lossy(&bytes).as_bytes());
            Ok(true)
        }),
        Builtin::Sha1 => map_texts(|text, out| {
            for byte in sha1(text.as_bytes()) {
                out.extend_from_slice(format!("{byte:02x}").as_bytes());
            }
            Ok(true)
        }),
        Builtin::Hex if ty == DataType::String => map_texts(|text, out| Ok(hex(Some(text.as_bytes()), out))),
        Builtin::Hex if ty == DataType::Bytes => Box::new(|args, rows| {
            let values = args[0].cells::<BinaryArray>();
            build_texts(rows, |row, out| Ok(hex(values.get(row), out)))
        }),
        Builtin::Hex => integer_texts(ty, |value| Some(format!("{value:X}"))),
        Builtin::Unhex => Box::new(|args, rows| {
            let texts = args[0].texts();
            Ok(Arc::new((0..rows).map(|row| texts.get(row).and_then(unhex)).collect::<BinaryArray>()))
        }),
        Builtin::InetAton => Box::new(|args, rows| {
            let texts = args[0].texts();
            build::<Int64Type>(rows, &DataType::Int64, |row| Ok(texts.get(row).and_then(address)))
        }),
        Builtin::InetNtoa => integer_texts(ty, |value| Some(Ipv4Addr::from(u32::try_from(value).ok()?).to_string())),
        Builtin::Encode => Box::new(|args, rows| {
            let texts = args[0].texts();
            let charsets = args[1].texts();
            let mut builder = BinaryBuilder::new();
            for row in 0..rows {
                match texts.get(row).zip(charsets.get(row)) {
                    Some((text, charset)) => builder.append_value(encode(text, Charset::of(charset)?)),
                    None => builder.append_null(),
                }
            }
            Ok(Arc::new(builder.finish()))
        }),
        Builtin::Decode => Box::new(|args: &[ColumnOrConstant], rows| {
            let values = args[0].cells::<BinaryArray>();
            let charsets = args[1].texts();
            build_texts(rows, |row, out| {
                let Some((bytes, charset)) = values.get(row).zip(charsets.get(row)) else { return Ok(false) };
                out.extend_from_slice(decode(bytes, Charset::of(charset)?).as_bytes());
                Ok(true)
            })
        }),
        other => return Err(format!("{} is not an encoding function", other.name())),
    })
}

/// Appends two hexadecimal digits per byte. Returns false for NULL.
fn hex(bytes: Option<&[u8]>, out: &mut Vec<u8>) -> bool {
    bytes.into_iter().flatten().for_each(|byte| out.extend_from_slice(format!("{byte:02X}").as_bytes()));
    bytes.is_some()
}

/// Decodes two hexadecimal digits per byte. With an odd number of digits, the first digit becomes a zero byte.
fn unhex(text: &str) -> Option<Vec<u8>> {
    let digits: Vec<u8> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect::<Option<_>>()?;
    let (odd, pairs) = digits.split_at(digits.len() % 2);
    let pairs = pairs.as_chunks::<2>().0.iter().map(|pair| pair[0] << 4 | pair[1]);
    Some(odd.iter().map(|_| 0).chain(pairs).collect())
}

/// Parses an IPv4 address as MySQL does: the last number is the last octet, and missing octets before it are 0.
fn address(text: &str) -> Option<i64> {
    let parts: Vec<&str> = text.split('.').collect();
    let is_number = |part: &&str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let numbers = parts.iter().filter(|part| is_number(part)).map(|part| part.parse::<u8>().ok().map(i64::from));
    let numbers: Vec<i64> = numbers.collect::<Option<_>>()?;
    let (last, first) = numbers.split_last().filter(|_| numbers.len() == parts.len() && parts.len() <= 4)?;
    Some(first.iter().zip([24, 16, 8]).map(|(number, by)| number << by).sum::<i64>() | last)
}

/// Decodes base64 as Java does: padding is optional, and trailing bits are ignored.
pub(super) fn from_base64(text: &str) -> Option<Vec<u8>> {
    const JAVA: GeneralPurpose = GeneralPurpose::new(&STANDARD, NO_PAD.with_decode_allow_trailing_bits(true));
    let digits = text.trim_end_matches('=');
    let padded = digits.len() < text.len();
    if padded && !text.len().is_multiple_of(4) { None } else { JAVA.decode(digits).ok() }
}

/// SHA-1 (FIPS 180-4). Not for security: like MD5, it exists because queries use it for fingerprints.
fn sha1(bytes: &[u8]) -> [u8; 20] {
    let mut state = [0x6745_2301u32, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];
    let mut message = bytes.to_vec();
    message.push(0x80);
    message.resize((message.len() + 8).next_multiple_of(64), 0);

    let end = message.len() - 8;
    message[end..].copy_from_slice(&(bytes.len() as u64 * 8).to_be_bytes());
    for block in message.as_chunks::<64>().0 {
        let mut words = [0u32; 80];
        for (word, bytes) in words.iter_mut().zip(block.as_chunks::<4>().0) {
            *word = u32::from_be_bytes(*bytes);
        }

        for i in 16..80 {
            words[i] = (words[i - 3] ^ words[i - 8] ^ words[i - 14] ^ words[i - 16]).rotate_left(1);
        }

        let [mut a, mut b, mut c, mut d, mut e] = state;
        for (i, word) in words.iter().enumerate() {
            let (mixed, constant) = match i / 20 {
                0 => ((b & c) | (!b & d), 0x5a82_7999),
                1 => (b ^ c ^ d, 0x6ed9_eba1),
                2 => ((b & c) | (b & d) | (c & d), 0x8f1b_bcdc),
                _ => (b ^ c ^ d, 0xca62_c1d6u32),
            };
            let next = a.rotate_left(5).wrapping_add(mixed).wrapping_add(e).wrapping_add(constant).wrapping_add(*word);
            (a, b, c, d, e) = (next, a, b.rotate_left(30), c, d);
        }

        for (kept, new) in state.iter_mut().zip([a, b, c, d, e]) {
            *kept = kept.wrapping_add(new);
        }
    }

    let mut digest = [0; 20];
    for (bytes, word) in digest.as_chunks_mut::<4>().0.iter_mut().zip(state) {
        bytes.copy_from_slice(&word.to_be_bytes());
    }
    digest
}

/// The charsets that every Java platform supports.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Charset {
    Ascii,
    Latin1,
    Utf8,
    Utf16,
    Utf16Be,
    Utf16Le,
}

impl Charset {
    fn of(name: &str) -> Result<Charset, String> {
        Ok(match name.to_ascii_uppercase().as_str() {
            "US-ASCII" | "ASCII" => Charset::Ascii,
            "ISO-8859-1" | "LATIN1" => Charset::Latin1,
            "UTF-8" | "UTF8" => Charset::Utf8,
            "UTF-16" => Charset::Utf16,
            "UTF-16BE" => Charset::Utf16Be,
            "UTF-16LE" => Charset::Utf16Le,
            _ => {
                return Err(format!(
                    "charset '{name}' is not known; known are US-ASCII, ISO-8859-1, UTF-8, UTF-16, UTF-16BE, UTF-16LE"
                ));
            }
        })
    }
}

/// A character that the charset lacks becomes `?`.
fn encode(text: &str, charset: Charset) -> Vec<u8> {
    let narrow = |below: u32| text.chars().map(|c| if (c as u32) < below { c as u8 } else { b'?' }).collect();
    match charset {
        Charset::Ascii => narrow(0x80),
        Charset::Latin1 => narrow(0x100),
        Charset::Utf8 => text.as_bytes().to_vec(),
        Charset::Utf16 => [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_be_bytes).collect(),
        Charset::Utf16Be => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        Charset::Utf16Le => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    }
}

/// Bytes that are invalid in the charset become U+FFFD.
fn decode(bytes: &[u8], charset: Charset) -> String {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.chunks(2).map(|b| if b.len() == 2 { unit([b[0], b[1]]) } else { 0xfffd }).collect();
        String::from_utf16_lossy(&units)
    };

    match charset {
        Charset::Ascii => bytes.iter().map(|b| if b.is_ascii() { *b as char } else { '\u{fffd}' }).collect(),
        Charset::Latin1 => bytes.iter().map(|b| *b as char).collect(),
        Charset::Utf8 => String::from_utf8_lossy(bytes).into_owned(),
        Charset::Utf16Le => wide(bytes, u16::from_le_bytes),
        Charset::Utf16Be => wide(bytes, u16::from_be_bytes),
        Charset::Utf16 => match bytes {
            [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
            [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
            rest => wide(rest, u16::from_be_bytes),
        },
    }
}
