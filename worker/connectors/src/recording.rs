//! Recorded messages, which `efctl sample --save` writes and job tests send again.
//!
//! A recording is NDJSON. Its first line has the version, and distinguishes it from a file of plain messages:
//!
//! ```text
//! {"edgeflow_recording":1}
//! {"offset_ms":0,"metadata":{"topic":"plant/m1"},"payload":"{\"mm_s\": 9}"}
//! {"offset_ms":250,"key":"m1","payload_base64":"/wA="}
//! ```
//!
//! A key or payload that is not UTF-8 is in `key_base64` or `payload_base64`. A message without a payload is a tombstone.

use crate::error::{Error, Result};
use crate::format::document;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::{self, Write};

const VERSION: u64 = 1;
/// The first line is within this many bytes, also in UTF-16.
const HEADER_BYTES_MAX: usize = 256;

/// A message as its source has received it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RecordedMessage {
    /// The time since the arrival of the first message. It never decreases.
    pub offset_ms: u64,
    pub key: Option<Vec<u8>>,
    /// None for a tombstone.
    pub payload: Option<Vec<u8>>,
    /// The values of METADATA columns by their keys, such as `topic`, as the format `json` reads them. The key of the message
    /// and `received-time` are not among them.
    pub metadata: BTreeMap<String, serde_json::Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderLine {
    edgeflow_recording: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MessageLine {
    offset_ms: Option<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, serde_json::Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
}

/// Whether a file that begins with these bytes is a recording, even a damaged one or one of another version.
pub fn is_recording(file: &[u8]) -> bool {
    let head = document(&file[..file.len().min(HEADER_BYTES_MAX)]);
    head.is_ok_and(|head| memchr::memmem::find(&head, b"\"edgeflow_recording\"").is_some())
}

/// Parses a whole file. Errors name the line; the caller adds the file's name.
pub fn read_recording(file: &[u8]) -> Result<Vec<RecordedMessage>> {
    if read_version(file) != Some(VERSION) {
        return Err(Error::invalid(format!(
            "line 1: expected {{\"edgeflow_recording\":{VERSION}}}; this efctl reads no other version of recordings"
        )));
    }

    let text = document(file)?;
    let line_end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
    let mut lines = (1..).zip(text.split(|byte| *byte == line_end)).filter(|(_, line)| !line.trim_ascii().is_empty());
    if let Some((number, header)) = lines.next() {
        parse_line::<HeaderLine>(header).map_err(|reason| Error::invalid(format!("line {number}: {reason}")))?;
    }

    let mut messages: Vec<RecordedMessage> = Vec::new();
    for (number, line) in lines {
        let previous_ms = messages.last().map_or(0, |message| message.offset_ms);
        let message = parse_message(line, previous_ms);
        messages.push(message.map_err(|reason| Error::invalid(format!("line {number}: {reason}")))?);
    }
    Ok(messages)
}

pub fn write_recording(messages: &[RecordedMessage], out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{}", serde_json::to_string(&HeaderLine { edgeflow_recording: VERSION })?)?;

    for message in messages {
        let (key, key_base64) = encode_bytes(message.key.as_deref());
        let (payload, payload_base64) = encode_bytes(message.payload.as_deref());
        let metadata = message.metadata.clone();
        let line =
            MessageLine { offset_ms: Some(message.offset_ms), metadata, key, key_base64, payload, payload_base64 };
        writeln!(out, "{}", serde_json::to_string(&line)?)?;
    }
    out.flush()
}

fn read_version(file: &[u8]) -> Option<u64> {
    let head = document(&file[..file.len().min(HEADER_BYTES_MAX)]).ok()?;
    let first_value = serde_json::Deserializer::from_slice(&head).into_iter::<serde_json::Value>().next()?.ok()?;
    first_value.get("edgeflow_recording")?.as_u64()
}

fn parse_message(line: &[u8], previous_ms: u64) -> std::result::Result<RecordedMessage, String> {
    let line: MessageLine = parse_line(line)?;

    let offset_ms = line.offset_ms.unwrap_or(previous_ms);
    if offset_ms < previous_ms {
        return Err(format!("`offset_ms` is {offset_ms}, expected at least the previous message's {previous_ms}"));
    }

    Ok(RecordedMessage {
        offset_ms,
        key: decode_bytes("key", line.key, line.key_base64)?,
        payload: decode_bytes("payload", line.payload, line.payload_base64)?,
        metadata: line.metadata,
    })
}

fn parse_line<'a, T: Deserialize<'a>>(line: &'a [u8]) -> std::result::Result<T, String> {
    serde_json::from_slice(line).map_err(|error| error.to_string().replace(" at line 1 column ", " at column "))
}

/// Returns the bytes either as a string, or in Base64.
fn encode_bytes(bytes: Option<&[u8]>) -> (Option<String>, Option<String>) {
    let Some(bytes) = bytes else { return (None, None) };

    match str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

fn decode_bytes(
    name: &str,
    text: Option<String>,
    base64: Option<String>,
) -> std::result::Result<Option<Vec<u8>>, String> {
    let Some(base64) = base64 else { return Ok(text.map(String::into_bytes)) };

    if text.is_some() {
        return Err(format!("found both `{name}` and `{name}_base64`, expected one of them"));
    }
    BASE64_STANDARD.decode(base64).map(Some).map_err(|error| format!("`{name}_base64` is not Base64: {error}"))
}
