//! Builds the write request, and interprets the response.
//!
//! Servers differ in what they write of a refused request, and in which lines they name. None of that is relied on: the
//! request is halved, and a line that is written twice is the same point.

use super::line::LineProtocolEncoder;
use super::options::InfluxDbOptions;
use crate::Sink;
use crate::connector::OpenContext;
use crate::delivery::EncodedRows;
use crate::delivery::response::{ResponseVerdict, StatusClass, WebResponse};
use crate::delivery::web::{self, WebService};
use crate::error::Result;
use crate::net::http::escape;
use bytes::Bytes;
use ef_proto::schema::Schema;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};
use serde_json::Value;
use std::io::Write as _;

pub fn open(parsed: &InfluxDbOptions, schema: &Schema, opening: &OpenContext<'_>) -> Result<Box<dyn Sink>> {
    let mut path = format!("{}?", parsed.path);
    for (name, value) in &parsed.query {
        path.extend([name, "="]);
        escape(value, &mut path);
        path.push('&');
    }
    let service = Points { gzip: parsed.gzip };
    let token = parsed.token.as_ref().map(|token| format!("Token {token}"));
    let content = "text/plain; charset=utf-8";
    let path = path.trim_end_matches('&');
    web::open(LineProtocolEncoder::new(parsed, schema), service, &parsed.common, path, content, token, opening)
}

/// Builds InfluxDB write requests, and interprets their responses.
struct Points {
    gzip: bool,
}

impl WebService for Points {
    type Parcel = EncodedRows;

    fn body(&self, lines: &EncodedRows, rows: &[usize], headers: &mut HeaderMap) -> Bytes {
        let body = lines.concat(rows);
        if !self.gzip {
            return body.into();
        }
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        let written = gzip.write_all(&body).and_then(|()| gzip.finish());
        written.expect("writing to memory cannot fail").into()
    }

    fn judge(&mut self, _: &EncodedRows, rows: &[usize], answer: &WebResponse) -> ResponseVerdict {
        let class = StatusClass::of(answer.status);
        if !matches!(class, StatusClass::Refused | StatusClass::Again) {
            return answer.by_status();
        }

        let message = message(&answer.body);
        match class_of_message(&message) {
            Some(class) => answer.whole(class),
            // A backlog that is older than the retention period would otherwise take two requests for each row.
            None if class == StatusClass::Refused && dropped_points(&message) == Some(rows.len()) => {
                ResponseVerdict::PerRow(vec![(class, answer.hide(&answer.body)); rows.len()])
            }
            None => answer.by_status(),
        }
    }

    fn raw(lines: &EncodedRows, row: usize) -> &[u8] {
        lines.row(row).trim_ascii_end()
    }
}

/// The error message of a response: its JSON field `error` or `message`, or else the whole body.
fn message(body: &[u8]) -> String {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let field = json["error"].as_str().or(json["message"].as_str());
    field.map_or_else(|| String::from_utf8_lossy(body).into_owned(), str::to_owned)
}

/// The class of the errors whose status is misleading, and which have no code. Only the start of the message counts,
/// because the rest may quote a row.
fn class_of_message(message: &str) -> Option<StatusClass> {
    const MISCONFIGURED: [&str; 8] = [
        "Authorization header was malformed",
        "database is required",
        "missing query parameter",
        "db name",
        "database name error",
        "error validating database name",
        "invalid character in database",
        "cannot write to ",
    ];

    let message = message.strip_prefix("write buffer error: ").unwrap_or(message);
    // InfluxDB 3 answers 400 while it shuts down, or while its write buffer is full.
    if message.starts_with("error from wal") {
        return Some(StatusClass::Again);
    }
    MISCONFIGURED.iter().any(|start| message.starts_with(start)).then_some(StatusClass::Misconfigured)
}

/// The number at the end of `partial write: … dropped=2`. It is a lower bound: it covers one shard, and omits the
/// lines that could not be parsed.
fn dropped_points(message: &str) -> Option<usize> {
    message.split_once("partial write")?.1.rsplit_once(" dropped=")?.1.parse().ok()
}

#[cfg(test)]
mod tests;
