//! `[default = …]` of proto2, as protoc writes it into a descriptor.

use super::{ProtobufDefault, ProtobufType};

pub fn parse(kind: &ProtobufType, text: &str) -> Option<ProtobufDefault> {
    Some(match kind {
        ProtobufType::Double | ProtobufType::Float => ProtobufDefault::Float(match text {
            "inf" => f64::INFINITY,
            "-inf" => f64::NEG_INFINITY,
            "nan" => f64::NAN,
            number => number.parse().ok()?,
        }),
        ProtobufType::Uint32 | ProtobufType::Uint64 | ProtobufType::Fixed32 | ProtobufType::Fixed64 => {
            ProtobufDefault::Uint(text.parse().ok()?)
        }
        ProtobufType::Int32
        | ProtobufType::Int64
        | ProtobufType::Sint32
        | ProtobufType::Sint64
        | ProtobufType::Sfixed32
        | ProtobufType::Sfixed64 => ProtobufDefault::Int(text.parse().ok()?),
        ProtobufType::Bool => ProtobufDefault::Int(text.parse::<bool>().ok()?.into()),
        ProtobufType::String => ProtobufDefault::Bytes(text.as_bytes().to_vec()),
        ProtobufType::Bytes => ProtobufDefault::Bytes(unescape(text.as_bytes())?),
        ProtobufType::Enum(values) => {
            ProtobufDefault::Int(values.declared.iter().find(|(_, name)| name == text)?.0.into())
        }
        ProtobufType::Message(_) | ProtobufType::Timestamp | ProtobufType::Wrapper(_) => return None,
    })
}

/// Resolves C escape sequences.
fn unescape(text: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((byte, after)) = rest.split_first() {
        rest = after;
        if *byte != b'\\' {
            out.push(*byte);
            continue;
        }

        let (letter, after) = rest.split_first()?;
        rest = after;
        match letter {
            b'n' => out.push(b'\n'),
            b'r' => out.push(b'\r'),
            b't' => out.push(b'\t'),
            b'a' => out.push(7),
            b'b' => out.push(8),
            b'f' => out.push(12),
            b'v' => out.push(11),
            b'x' => {
                let digits = rest.iter().take(2).take_while(|digit| digit.is_ascii_hexdigit()).count();
                let value = std::str::from_utf8(&rest[..digits]).ok()?;
                out.push(u8::from_str_radix(value, 16).ok()?);
                rest = &rest[digits..];
            }
            b'0'..=b'7' => {
                let digits = rest.iter().take(2).take_while(|digit| (b'0'..=b'7').contains(digit)).count();
                let value = rest[..digits].iter().fold(u32::from(letter - b'0'), |v, d| v * 8 + u32::from(d - b'0'));
                out.push(value as u8);
                rest = &rest[digits..];
            }
            other => out.push(*other),
        }
    }
    Some(out)
}
