//! `'connector' = 'http'` as a sink: sends batches of rows to a web service (a webhook).
//!
//! Delivery is at least once: a request whose response was lost is sent again with the same idempotency key.

use super::options as http;
use ef_formats::options as format_options;
use ef_proto::connector::{
    HttpBody, HttpMethod, HttpSinkOptions, MAX_RETRIES, OnClientError, OptionError, OptionSpec, TableFormat,
    TableOptions, units, word_in_any_case,
};
use ef_proto::schema::Schema;

const BATCH_BYTES_MAX: u64 = 64 << 20;
pub(super) const METHOD: OptionSpec =
    OptionSpec::new("method", "'POST' or 'PUT'", "HTTP method of the requests.").or("POST");
pub(super) const BATCH_FORMAT: OptionSpec = OptionSpec::new(
    "sink.batch.format",
    "'array' or 'lines'",
    "Whether a request is a JSON array or has one row per line. With batches of 1, the default is the row itself.",
)
.or("array");
pub(super) const BATCH_ROWS: OptionSpec =
    OptionSpec::new("sink.batch.max-rows", OptionSpec::COUNT, "A request is sent when this many rows are buffered.")
        .or("500");
pub(super) const BATCH_BYTES: OptionSpec = OptionSpec::new(
    "sink.batch.max-bytes",
    "a size from 1 byte to 64 mb like '256 kb', '1 mb'",
    "Maximum size of a request; a larger row is sent alone.",
)
.or("1 mb");
pub(super) const BATCH_INTERVAL: OptionSpec = OptionSpec::new(
    "sink.batch.interval",
    OptionSpec::DURATION,
    "Longest time that rows are buffered before a request is sent; '0 s' disables this limit.",
)
.or("1 s");
pub(super) const IDEMPOTENCY_HEADER: OptionSpec = OptionSpec::new(
    "sink.idempotency-header",
    "the name of a header, or '' for none",
    "HTTP header for an idempotency key, which stays the same when a request is retried.",
)
.or("Idempotency-Key");

pub(super) fn parse_sink_options(
    options: &mut TableOptions,
    schema: &Schema,
) -> Result<(HttpSinkOptions, TableFormat), OptionError> {
    let url = http::url(options, &http::URL)?;
    let method = METHOD.get(options, word_in_any_case([("POST", HttpMethod::Post), ("PUT", HttpMethod::Put)]))?;
    let format = json(options, schema)?;
    let batch_rows = BATCH_ROWS.get(options, units::parse_count)?;
    let is_asked_for = BATCH_FORMAT.peek(options).is_some();
    let body = BATCH_FORMAT.choice(options, [("array", HttpBody::Array), ("lines", HttpBody::Lines)])?;
    let body = if batch_rows == 1 && !is_asked_for { HttpBody::Row } else { body };
    let batch_bytes = BATCH_BYTES
        .get(options, |text| units::parse_memory_bytes(text).filter(|bytes| (1..=BATCH_BYTES_MAX).contains(bytes)))?;
    let on_client_error = OnClientError::parse(options)?;
    let idempotency_header = IDEMPOTENCY_HEADER.get(options, |name| match name {
        "" => Some(None),
        name => http::is_header(name).then(|| Some(name.to_owned())),
    })?;

    let sink = HttpSinkOptions {
        ca: http::ca(options, &url)?,
        url,
        method,
        body,
        headers: http::headers(options)?,
        batch_rows,
        batch_bytes,
        batch_interval_ms: BATCH_INTERVAL.duration_ms(options)?,
        max_retries: MAX_RETRIES.read(options, units::parse_number)?,
        on_client_error,
        idempotency_header,
        connect_timeout_ms: http::CONNECT.timeout_ms(options)?,
        request_timeout_ms: http::REQUEST.timeout_ms(options)?,
    };

    // Ignore the `lookup.` options here: the same table may also serve lookup joins, and that parser checks them.
    options.with_prefix("lookup.");
    Ok((sink, format))
}

fn json(options: &mut TableOptions, schema: &Schema) -> Result<TableFormat, OptionError> {
    match http::FORMAT.peek(options) {
        Some("json") | None => format_options::sink(options, schema, false),
        Some(other) => Err(http::FORMAT.unaccepted(options, other)),
    }
}

#[cfg(test)]
mod tests;
