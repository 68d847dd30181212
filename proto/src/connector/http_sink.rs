//! The options of an `http` sink, as a plan stores them, and those that all sinks with a server share.

use super::OptionSpec;
use super::options::{OptionError, TableOptions};
use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

pub const MAX_RETRIES: OptionSpec = OptionSpec::new(
    "sink.max-retries",
    "an integer; leave the option out to retry forever",
    "Maximum number of retries of a failed batch; if unset, there is no limit.",
);

pub const ON_CLIENT_ERROR: OptionSpec = OptionSpec::new(
    "sink.on-client-error",
    "'fail' or 'drop'",
    "How a row that the server rejects is handled if no 'error.table' is set: it fails the job, or is \
     dropped, counted and logged.",
)
.or("fail");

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
