//! `'connector' = 'http'` as a sink: sends batches of rows to a web service (a webhook).
//!
//! Delivery is at least once: a request whose response was lost is sent again with the same idempotency key.

use super::option::word_in_any_case;
use super::options::{OptionError, TableOptions};
use super::{OptionSpec, TableFormat, format, http, units};
use crate::schema::Schema;
use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

const BATCH_BYTES_MAX: u64 = 64 << 20;

pub(super) const METHOD: OptionSpec =
    OptionSpec::new("method", "'POST' or 'PUT'", "HTTP method of the requests.").or("POST");
pub(super) const BATCH_FORMAT: OptionSpec = OptionSpec::new(
    "sink.batch.format",
    "'array' or 'lines'",
    "How the rows of a request are written: as a JSON array, or one row per line. With batches of 1, the \
     body is the row itself.",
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
pub(super) const MAX_RETRIES: OptionSpec = OptionSpec::new(
    "sink.max-retries",
    "an integer; leave the option out to retry forever",
    "Maximum number of retries of a failed batch; if unset, there is no limit.",
);
pub(super) const ON_CLIENT_ERROR: OptionSpec = OptionSpec::new(
    "sink.on-client-error",
    "'fail' or 'drop'",
    "How a row that the server rejects is handled if no 'error.table' is set: it fails the job, or is \
     dropped, counted and logged.",
)
.or("fail");
pub(super) const IDEMPOTENCY_HEADER: OptionSpec = OptionSpec::new(
    "sink.idempotency-header",
    "the name of a header, or '' for none",
    "HTTP header for an idempotency key, which stays the same when a request is retried.",
)
.or("Idempotency-Key");

/// Options of the `http` sink, which sends batches of rows to a web service.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HttpSinkOptions {
    /// The URL, which contains no user name or password. May reference secrets, because the webhook URLs of chat
    /// services are themselves secret.
    pub url: SecretTemplate,
    pub method: HttpMethod,
    pub body: HttpBody,
    /// The HTTP request headers, from the options `'headers.<name>'`.
    pub headers: Vec<(String, SecretTemplate)>,
    /// `'sink.batch.max-rows'`: maximum rows per request.
    pub batch_rows: u64,
    /// `'sink.batch.max-bytes'`. A larger row is sent in its own request.
    pub batch_bytes: u64,
    /// `'sink.batch.interval'`. 0: flush only by row count, by size and at checkpoints.
    pub batch_interval_ms: u64,
    /// `'sink.max-retries'` per request. `None`: retry forever, with backpressure.
    pub max_retries: Option<u32>,
    pub on_client_error: OnClientError,
    /// `'sink.idempotency-header'`; None: there is no such header.
    pub idempotency_header: Option<String>,
    /// `'tls.ca.pem'`. `None`: the system's root certificates.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    /// Timeout of one attempt.
    pub request_timeout_ms: u64,
}

/// The HTTP method with which the HTTP sink sends its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpMethod {
    Post,
    Put,
}

/// How the HTTP sink encodes a batch of rows as a request body (the option `'sink.batch.format'`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpBody {
    /// A JSON array of rows: `[{…},{…}]`.
    Array,
    /// One row per line.
    Lines,
    /// The body is one row without a wrapper. Used if `'sink.batch.max-rows' = '1'`.
    Row,
}

/// A sink's policy for a row that its server rejects, if there is no error table (the option `'sink.on-client-error'`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnClientError {
    #[default]
    Fail,
    /// Drop the row, count it and log it.
    Drop,
}

impl OnClientError {
    /// Parses `'sink.on-client-error'`.
    pub fn parse(options: &mut TableOptions) -> Result<OnClientError, OptionError> {
        ON_CLIENT_ERROR.choice(options, [("fail", OnClientError::Fail), ("drop", OnClientError::Drop)])
    }
}

impl HttpMethod {
    pub const fn name(self) -> &'static str {
        match self {
            HttpMethod::Post => "POST",
            HttpMethod::Put => "PUT",
        }
    }
}

impl HttpSinkOptions {
    pub(super) fn parse(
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
        let batch_bytes = BATCH_BYTES.get(options, |text| {
            units::parse_memory_bytes(text).filter(|bytes| (1..=BATCH_BYTES_MAX).contains(bytes))
        })?;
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
}

fn json(options: &mut TableOptions, schema: &Schema) -> Result<TableFormat, OptionError> {
    match http::FORMAT.peek(options) {
        Some("json") | None => format::sink(options, schema, false),
        Some(other) => Err(http::FORMAT.unaccepted(options, other)),
    }
}

#[cfg(test)]
mod tests;
