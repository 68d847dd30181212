//! Encodes the reason of a failed operation as Flink's clients expect it: a `SerializedThrowable` in Java's object
//! serialization format. Flink's command line reads only that object, and ignores the JSON fields beside it.

use base64::Engine;
use serde_json::{Value, json};

const CLASS: &str = "java.lang.Exception";

/// The markers of Java's object stream protocol.
const STREAM_HEADER: [u8; 4] = [0xac, 0xed, 0, 5];
const NULL: u8 = 0x70;
const CLASS_DESCRIPTOR: u8 = 0x72;
const OBJECT: u8 = 0x73;
const END_OF_ANNOTATIONS: u8 = 0x78;
const LONG_STRING: u8 = 0x7c;
const SERIALIZABLE: u8 = 2;

/// Name, `serialVersionUID` and string fields of each Java class, subclass first. Java sets the omitted fields to null.
const HIERARCHY: [(&str, i64, &[&str]); 3] = [
    (
        "org.apache.flink.util.SerializedThrowable",
        7284183123441947635,
        &["fullStringifiedStackTrace", "originalErrorClassName"],
    ),
    (CLASS, -3387516993124229948, &[]),
    ("java.lang.Throwable", -3042686055658047285, &["detailMessage"]),
];

/// The JSON of a failure cause in Flink's REST API.
pub(super) fn failure_cause(reason: &str) -> Value {
    let serialized = base64::engine::general_purpose::STANDARD.encode(serialize(reason));
    json!({ "class": CLASS, "stack-trace": reason, "serialized-throwable": serialized })
}

fn serialize(reason: &str) -> Vec<u8> {
    let mut out = STREAM_HEADER.to_vec();
    out.push(OBJECT);
    for (class, version, fields) in HIERARCHY {
        out.push(CLASS_DESCRIPTOR);
        write_name(&mut out, class);
        out.extend(version.to_be_bytes());
        out.push(SERIALIZABLE);
        out.extend((fields.len() as u16).to_be_bytes());
        for field in fields {
            out.push(b'L');
            write_name(&mut out, field);
            write_string(&mut out, "Ljava/lang/String;");
        }
        out.push(END_OF_ANNOTATIONS);
    }

    out.push(NULL);
    // The field values follow in the opposite order: superclass first.
    for value in [reason, reason, CLASS] {
        write_string(&mut out, value);
    }
    out
}

fn write_name(out: &mut Vec<u8>, ascii: &str) {
    out.extend((ascii.len() as u16).to_be_bytes());
    out.extend(ascii.bytes());
}

/// Writes a string in Java's modified UTF-8, which encodes each UTF-16 unit by itself, and NUL in two bytes.
fn write_string(out: &mut Vec<u8>, value: &str) {
    let mut bytes = Vec::with_capacity(value.len());
    let continuation = |bits: u16| 0x80 | (bits & 0x3f) as u8;
    for unit in value.encode_utf16() {
        match unit {
            1..0x80 => bytes.push(unit as u8),
            0 | 0x80..0x800 => bytes.extend([0xc0 | (unit >> 6) as u8, continuation(unit)]),
            _ => bytes.extend([0xe0 | (unit >> 12) as u8, continuation(unit >> 6), continuation(unit)]),
        }
    }
    out.push(LONG_STRING);
    out.extend((bytes.len() as u64).to_be_bytes());
    out.extend(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_in_modified_utf8() {
        let mut out = Vec::new();
        write_string(&mut out, "a\0ü😀");
        assert_eq!(out[..9], [LONG_STRING, 0, 0, 0, 0, 0, 0, 0, 11]);
        assert_eq!(out[9..], [b'a', 0xc0, 0x80, 0xc3, 0xbc, 0xed, 0xa0, 0xbd, 0xed, 0xb8, 0x80]);
    }
}
