//! Options of `'connector' = 'http'` as a source: a webhook (`'listen'`), or a URL that is polled (`'url'`).

use crate::http::options as http;
use ef_formats::options as format_options;
use ef_proto::connector::{ERROR_TABLE, OnError, OptionError, OptionSpec, TableFormat, TableOptions, units};
use ef_proto::schema::{DataType, Field, Schema};
use ef_proto::secret::SecretTemplate;
use std::net::SocketAddr;

pub const INTERVAL: OptionSpec = OptionSpec::new(
    "scan.interval",
    OptionSpec::DURATION,
    "How often a source requests its URL; if unset, it does so once and ends.",
);
pub const MAX_PAGES: OptionSpec = OptionSpec::new(
    "scan.max-pages",
    "an integer from 1 to 10000",
    "How many pages a source reads by following the header Link; if unset, all, and more than 10000 are an error.",
);
pub const PAGES_MAX: usize = 10_000;
pub const LISTEN: OptionSpec = OptionSpec::new(
    "listen",
    "an address and port like '0.0.0.0:8088'",
    "Makes a source a webhook that receives POST and PUT requests at this address; it replaces 'url'.",
);
pub const TOKEN: OptionSpec = OptionSpec::new(
    "listen.token",
    OptionSpec::SECRET,
    "Token that every request to a webhook must carry; without it, only the job's own account and root may post, to a \
     loopback address.",
);
pub const CERTIFICATE: OptionSpec =
    OptionSpec::new("listen.tls.cert.pem", "PEM text", "Certificate chain with which a webhook serves HTTPS.");
pub const KEY: OptionSpec =
    OptionSpec::new("listen.tls.key.pem", OptionSpec::SECRET, "Private key of the webhook's certificate.");
pub const MAX_SIZE: OptionSpec = OptionSpec::new(
    "message.max-size",
    "a size up to '16 mb'",
    "Largest request or response body that a source accepts.",
)
.or("1 mb");
pub const MAX_RATE: OptionSpec =
    OptionSpec::new("listen.max-rate", OptionSpec::COUNT, "Requests per second that a webhook accepts.").or("1000");
pub const LOG_SIZE: OptionSpec = OptionSpec::new(
    "ingest.log.max-size",
    "a size of at least '64 mb'",
    "Maximum size of a source's on-disk log of messages; while it is full, a webhook responds with 503.",
)
.or("1 gb");
pub const LOG_ON_GAP: OptionSpec = OptionSpec::new(
    "ingest.log.on-gap",
    "'fail' or 'continue'",
    "What a webhook does when it restores a checkpoint whose log of messages is not on its worker.",
)
.or("fail");
pub const METADATA: &[&str] = &["timestamp", "path"];

pub fn metadata_refused(key: &str, field: &Field) -> Option<&'static str> {
    match key {
        "timestamp" => (!field.ty.is_timestamp()).then_some("TIMESTAMP_LTZ(3)"),
        "path" => (field.ty != DataType::String).then_some("STRING"),
        _ => None,
    }
}

/// The options of an HTTP source.
#[derive(Clone, Debug)]
pub struct HttpSourceOptions {
    pub input: HttpInput,
    pub message_bytes: usize,
    pub log_bytes: u64,
    pub continues_after_gap: bool,
    pub format: TableFormat,
}

/// Where an HTTP source gets its messages.
#[derive(Clone, Debug)]
pub enum HttpInput {
    Webhook(WebhookOptions),
    Poll(HttpPollOptions),
}

/// The options of an HTTP source that receives requests.
#[derive(Clone, Debug)]
pub struct WebhookOptions {
    pub address: SocketAddr,
    pub token: Option<SecretTemplate>,
    /// The certificate chain and the private key.
    pub tls: Option<(SecretTemplate, SecretTemplate)>,
    pub requests_per_second: u32,
}

/// The options of an HTTP source that sends requests.
#[derive(Clone, Debug)]
pub struct HttpPollOptions {
    pub url: SecretTemplate,
    pub headers: Vec<(String, SecretTemplate)>,
    pub ca: Option<SecretTemplate>,
    pub connect_timeout_ms: u64,
    pub request_timeout_ms: u64,
    /// `None`: one request.
    pub interval_ms: Option<u64>,
    pub max_pages: Option<usize>,
}

impl HttpSourceOptions {
    pub fn parse(options: &mut TableOptions, physical: &Schema) -> Result<HttpSourceOptions, OptionError> {
        let input = match LISTEN.read(options, |text| text.parse().ok())? {
            Some(address) => HttpInput::Webhook(webhook(options, address)?),
            None => HttpInput::Poll(poll(options)?),
        };
        let mut format = format_options::source(options, physical)?;

        // A message stays in the log after it was acknowledged, so failing on it would fail every restart.
        let is_endless = !matches!(input, HttpInput::Poll(HttpPollOptions { interval_ms: None, .. }));
        if ERROR_TABLE.peek(options).is_some() || is_endless && *format.on_error_mut() == OnError::Fail {
            format.skip_errors();
        }

        let size = |text: &str| units::parse_memory_bytes(text).filter(|bytes| (1..=16 << 20).contains(bytes));
        let message_bytes = MAX_SIZE.get(options, size)? as usize;
        let log_bytes =
            LOG_SIZE.get(options, |text| units::parse_memory_bytes(text).filter(|bytes| *bytes >= 64 << 20))?;
        let continues_after_gap = LOG_ON_GAP.choice(options, [("fail", false), ("continue", true)])?;
        Ok(HttpSourceOptions { input, message_bytes, log_bytes, continues_after_gap, format })
    }
}

fn webhook(options: &mut TableOptions, address: SocketAddr) -> Result<WebhookOptions, OptionError> {
    let token = TOKEN.secret(options)?;
    if token.is_none() && !address.ip().is_loopback() {
        let what = "option 'listen' is reachable from other machines, so 'listen.token' = '${secret:name}' is required";
        return Err(LISTEN.error(options, what));
    }
    let tls = match (CERTIFICATE.template(options)?, KEY.secret(options)?) {
        (Some(_), None) => return Err(KEY.missing(options)),
        (None, Some(_)) => return Err(CERTIFICATE.missing(options)),
        (certificate, key) => certificate.zip(key),
    };
    let requests_per_second = MAX_RATE.get(options, |text| units::parse_number(text).filter(|rate| *rate > 0))?;
    Ok(WebhookOptions { address, token, tls, requests_per_second })
}

fn poll(options: &mut TableOptions) -> Result<HttpPollOptions, OptionError> {
    let url = http::url(options, &http::URL.accepting("an address like 'https://host/path', or the option 'listen'"))?;
    Ok(HttpPollOptions {
        headers: http::headers(options)?,
        ca: http::ca(options, &url)?,
        url,
        connect_timeout_ms: http::CONNECT.timeout_ms(options)?,
        request_timeout_ms: http::REQUEST.timeout_ms(options)?,
        max_pages: MAX_PAGES
            .read(options, |text| units::parse_number(text).filter(|pages| (1..=PAGES_MAX).contains(pages)))?,
        interval_ms: INTERVAL.read(options, |text| units::parse_duration_ms(text).filter(|ms| *ms > 0))?,
    })
}
