//! Builds the write request, and finds the rejected lines in the response.

use super::line::LineProtocolEncoder;
use super::options::InfluxDbOptions;
use crate::delivery::web::{self, StatusClass, WebResponse, WebService};
use crate::delivery::{DeliveryOutcome, DeliveryPayload, EncodedRows};
use crate::error::Result;
use crate::net::http::escape;
use crate::{Sink, SubtaskContext};
use bytes::Bytes;
use ef_proto::connector::OnClientError;
use ef_proto::schema::Schema;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::header::{CONTENT_ENCODING, HeaderMap, HeaderValue};
use serde_json::Value;
use std::io::Write as _;

pub fn open(parsed: &InfluxDbOptions, schema: &Schema, place: &SubtaskContext) -> Result<Box<dyn Sink>> {
    let mut path = format!("{}?", parsed.path);
    for (name, value) in &parsed.query {
        path.extend([name, "="]);
        escape(value, &mut path);
        path.push('&');
    }
    let service = Points { gzip: parsed.gzip, on_refusal: parsed.common.on_refusal };
    let token = parsed.token.as_ref().map(|token| format!("Token {token}"));
    let content = "text/plain; charset=utf-8";
    let path = path.trim_end_matches('&');
    web::open(LineProtocolEncoder::new(parsed, schema), service, &parsed.common, path, content, token, place)
}

/// Builds InfluxDB write requests, and interprets their responses.
struct Points {
    gzip: bool,
    on_refusal: OnClientError,
}

impl WebService for Points {
    type Parcel = EncodedRows;

    fn body(&self, rows: &EncodedRows, headers: &mut HeaderMap) -> Bytes {
        if !self.gzip {
            return rows.bytes.clone().into();
        }
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        let written = gzip.write_all(&rows.bytes).and_then(|()| gzip.finish());
        written.expect("writing to memory cannot fail").into()
    }

    /// Handles the response to a write. A server that rejects one line may not have written the others, so they are
    /// sent again, which yields the same points. That is not needed if the server reports a partial write.
    fn judge(&mut self, rows: &mut EncodedRows, answer: &WebResponse) -> DeliveryOutcome {
        if StatusClass::of(answer.status) != StatusClass::Refused {
            return answer.judge(rows, self.on_refusal);
        }
        let words = answer.hide(&answer.body);
        match blame(rows, &answer.body) {
            RejectedRows::Row(at) => {
                let row = answer.hide(rows.get(at).unwrap_or_default());
                rows.retain(|row| row != at);
                answer.refused(1, &format!("{words}; the row is {row}"), self.on_refusal)
            }
            RejectedRows::Count(count) => {
                *rows = EncodedRows::default();
                answer.refused(count, &words, self.on_refusal)
            }
            RejectedRows::Unknown => answer.judge(rows, self.on_refusal),
        }
    }
}

/// The rows that a time-series database has rejected, as far as its error response identifies them.
#[derive(Debug, PartialEq, Eq)]
enum RejectedRows {
    Row(usize),
    /// The server has rejected this many rows, and has written the others.
    Count(u64),
    Unknown,
}

/// Finds the rejected rows. QuestDB and InfluxDB 2 answer `{"line":3}`, InfluxDB 3 `{"data":[{"line_number":3}]}`, and
/// all versions of InfluxDB `partial write: … dropped=2`.
fn blame(rows: &EncodedRows, body: &[u8]) -> RejectedRows {
    let parsed_body: Value = serde_json::from_slice(body).unwrap_or_default();
    // The server's line numbers do not count line breaks inside strings.
    let line =
        parsed_body["line"].as_u64().or_else(|| parsed_body["data"][0]["line_number"].as_u64()).unwrap_or_default();
    if (1..=rows.rows()).contains(&line) {
        return RejectedRows::Row(line as usize - 1);
    }
    let text = String::from_utf8_lossy(body);
    let Some((_, partial)) = text.split_once("partial write") else { return RejectedRows::Unknown };
    let dropped = partial.rsplit_once("dropped=").map_or("", |(_, rest)| rest);
    let digits: String = dropped.chars().take_while(char::is_ascii_digit).collect();
    // `dropped=` does not count lines that could not be parsed, so assume at least one.
    RejectedRows::Count(digits.parse().unwrap_or(1).clamp(1, rows.rows()))
}

#[cfg(test)]
mod tests;
