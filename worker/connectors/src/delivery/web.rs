//! One attempt to deliver rows to a web service: no redirects, no proxy, bounded in time and in the response bytes
//! read. The status code decides the outcome ([`StatusClass`]), unless the service's response has more detail.

use super::options::WebSinkOptions;
use super::rows::EncodedRowBuffer;
use super::{BatchSink, DeliveryClient, DeliveryOutcome, DeliveryPayload, EncodedRows, RequestRowEncoder, start};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::net::guard::AddressGuard;
use crate::net::mask::SecretMasks;
use crate::net::retry::RetryPolicy;
use crate::net::{http, request};
use crate::secrets::SecretResolver;
use crate::{Sink, SubtaskContext};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ef_proto::connector::OnClientError;
use ef_proto::secret::SecretTemplate;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Client, Method, Response, StatusCode, Url};
use std::time::Duration;
use tokio::runtime::Runtime;

/// The URL, method, headers and timeouts of requests, from the table's options.
#[derive(Clone, Debug)]
pub struct WebTarget {
    pub method: Method,
    pub url: SecretTemplate,
    /// The content type of the body.
    pub content: &'static str,
    pub headers: Vec<(String, SecretTemplate)>,
    /// User and password of Basic authentication.
    pub login: Option<(String, SecretTemplate)>,
    pub connect_ms: u64,
    /// The time limit of one attempt.
    pub request_ms: u64,
}

/// The service-specific part of a web sink: builds request bodies and interprets responses.
pub trait WebService: Send + 'static {
    type Parcel: DeliveryPayload;

    /// Maximum bytes read of a response. It is read to the end so that its connection can be reused.
    const ANSWER_BYTES: usize = 64 << 10;

    /// The body of a request. `headers` already holds the table's headers.
    fn body(&self, parcel: &Self::Parcel, headers: &mut HeaderMap) -> Bytes;

    /// Turns the response into a delivery outcome. Rows that were accepted or rejected may be removed from the payload,
    /// as in [`DeliveryClient::carry`].
    fn judge(&mut self, parcel: &mut Self::Parcel, answer: &WebResponse) -> DeliveryOutcome;
}

/// Delivers payloads to a web service over HTTP. `S` builds the request bodies and interprets the responses.
pub struct WebClient<S> {
    service: S,
    target: WebTarget,
    secrets: SecretResolver,
    guard: AddressGuard,
    client: Client,
    /// The Tokio runtime that runs the HTTP requests on the delivery thread.
    runtime: Runtime,
    /// Failed attempts for the payload in flight.
    failures: u32,
}

/// The HTTP response of a web service to a sink's request.
pub struct WebResponse {
    pub status: StatusCode,
    pub body: Vec<u8>,
    /// The delay before a retry that the service has requested.
    pub after_ms: Option<u64>,
    /// Earlier failed attempts for the same payload.
    pub failures: u32,
    /// The request as error messages show it: `POST 'https://host/path'`.
    at: String,
    masks: SecretMasks,
}

/// The meaning of an HTTP status for a delivery: success, retry, redirect or permanent rejection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatusClass {
    Delivered,
    /// A retryable status: 408, 425, 429 and 5xx.
    Again,
    /// A redirect.
    Elsewhere,
    Refused,
}

impl StatusClass {
    pub fn of(status: StatusCode) -> StatusClass {
        match status.as_u16() {
            200..=299 => StatusClass::Delivered,
            300..=399 => StatusClass::Elsewhere,
            _ if http::passes(status) => StatusClass::Again,
            _ => StatusClass::Refused,
        }
    }
}

impl WebResponse {
    /// Masks the secrets in a response text, and limits its length.
    pub fn hide(&self, words: &[u8]) -> String {
        self.masks.hide(&String::from_utf8_lossy(words))
    }

    /// A message for users with the request, the response status and the explanation in `words`.
    pub fn describe(&self, words: &str) -> String {
        let colon = if words.is_empty() { "" } else { ": " };
        format!("{}: {}{colon}{words}", self.at, self.status)
    }

    pub fn again(&self, words: &str) -> DeliveryOutcome {
        DeliveryOutcome::Retry { why: self.describe(words), after_ms: self.after_ms }
    }

    /// The outcome when the service permanently rejects `rows` rows: the table's option decides whether the job
    /// continues without them.
    pub fn refused(&self, rows: u64, words: &str, rule: OnClientError) -> DeliveryOutcome {
        match rule {
            OnClientError::Fail => DeliveryOutcome::Failed(Error::invalid(self.describe(words))),
            OnClientError::Drop => DeliveryOutcome::Refused { rows, why: self.describe(words) },
        }
    }

    /// The outcome for the payload according to the status code alone.
    pub fn judge<P: DeliveryPayload>(&self, parcel: &mut P, rule: OnClientError) -> DeliveryOutcome {
        let words = self.hide(&self.body);
        match StatusClass::of(self.status) {
            StatusClass::Delivered => DeliveryOutcome::Delivered,
            StatusClass::Again => self.again(&words),
            StatusClass::Elsewhere => DeliveryOutcome::Failed(Error::invalid(format!(
                "{}; redirects are not followed, expected the final address",
                self.describe(&words)
            ))),
            StatusClass::Refused => {
                let outcome = self.refused(parcel.rows(), &words, rule);
                if let DeliveryOutcome::Refused { .. } = outcome {
                    *parcel = P::default();
                }
                outcome
            }
        }
    }
}

/// Opens a sink whose rows are encoded one by one. Requests are sent to `path` under the table's address.
pub fn open<E: RequestRowEncoder + 'static>(
    encoder: E,
    service: impl WebService<Parcel = EncodedRows>,
    common: &WebSinkOptions,
    path: &str,
    content: &'static str,
    authorization: Option<String>,
    place: &SubtaskContext,
) -> Result<Box<dyn Sink>> {
    let parse = |text: String| SecretTemplate::parse(&text).map_err(|error| Error::invalid(error.to_string()));
    let header =
        authorization.map(|value| parse(value).map(|value| ("Authorization".to_owned(), value))).transpose()?;
    let target = WebTarget {
        method: Method::POST,
        url: parse(format!("{}{path}", common.url))?,
        content,
        headers: header.into_iter().collect(),
        login: common.login.clone(),
        connect_ms: common.connect_ms,
        request_ms: common.request_ms,
    };
    let web = WebClient::new(service, target, place, AddressGuard::of_process())?;
    let outbox = start(web, RetryPolicy { retries_max: common.retries_max }, place, "web")?;
    Ok(Box::new(BatchSink::new(
        EncodedRowBuffer::new(encoder, common, &place.table),
        outbox,
        common.interval_ms,
        place,
    )))
}

impl<S: WebService> WebClient<S> {
    /// Creates the client without connecting. Fails if a secret is missing.
    pub fn new(service: S, target: WebTarget, place: &SubtaskContext, guard: AddressGuard) -> Result<WebClient<S>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let [connect, request] = [target.connect_ms, target.request_ms].map(Duration::from_millis);
        let web = WebClient {
            service,
            target,
            secrets: place.secrets.clone(),
            guard,
            client: http::client(guard, 1, connect, request, &place.table)?,
            runtime: runtime
                .unavailable(|| format!("table `{}`: cannot start the async runtime for HTTP", place.table))?,
            failures: 0,
        };
        web.reveal()?;
        Ok(web)
    }

    fn at(&self) -> String {
        format!("{} '{}'", self.target.method, self.target.url)
    }

    /// The address and the headers with their secrets resolved, and the values to mask in messages. Secrets are looked
    /// up each time, so the next request uses a rotated token.
    fn reveal(&self) -> Result<(Url, HeaderMap, SecretMasks)> {
        let WebTarget { url: given, content, headers: others, login, .. } = &self.target;
        let wrong = |what: &str| Error::invalid(format!("{}: {what}", self.at()));
        let revealed = self.secrets.reveal(given)?;
        let url = http::address(revealed.expose(), self.guard).map_err(|what| wrong(&what))?;
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content));
        let mut secrets: Vec<String> = Vec::new();
        if given.is_reference() {
            // Mask the address as given and as written in a request, each secret by itself, and each part of the
            // address that is not in the table's SQL.
            secrets.extend([revealed.expose().trim().to_owned(), url.to_string()]);
            secrets.extend(self.secrets.values(given)?);
            let shown = given.to_string();
            let parts = url.query().into_iter().flat_map(|query| query.split(['&', '=']));
            let parts = parts.chain(url.path().split('/')).filter(|part| !shown.contains(part));
            secrets.extend(parts.map(str::to_owned));
            // Longest first, because a secret may contain a shorter one.
            secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        }
        if let Some((user, password)) = login {
            let password = self.secrets.reveal(password)?;
            let encoded = BASE64_STANDARD.encode(format!("{user}:{}", password.expose()));
            let mut value = HeaderValue::from_str(&format!("Basic {encoded}")).expect("Base64 fits into a header");
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
            secrets.extend([encoded, password.expose().to_owned()]);
        }
        secrets.extend(request::add_headers(&mut headers, others, &self.secrets, wrong)?);
        Ok((url, headers, SecretMasks::new(secrets)))
    }

    /// Sends the request. Err: there was no response, or no request was sent.
    async fn ask(&self, parcel: &S::Parcel) -> std::result::Result<WebResponse, DeliveryOutcome> {
        let again = |why| DeliveryOutcome::Retry { why, after_ms: None };
        // A secret that is being rotated may be missing for a moment; it existed at the start.
        let (url, mut headers, masks) = self.reveal().map_err(|error| match error.code {
            ErrorCode::NotFound => again(error.message),
            _ => DeliveryOutcome::Failed(error),
        })?;
        if parcel.rows() == 0 {
            let limit = Duration::from_millis(self.target.connect_ms);
            let reached = tokio::time::timeout(limit, http::reach(&url, self.guard)).await;
            let unreached = |error: std::io::Error| format!("{}: {}", self.at(), masks.hide(&error.to_string()));
            let reached = reached.unwrap_or_else(|late| Err(late.into()));
            return Err(reached.map_or_else(|error| again(unreached(error)), |()| DeliveryOutcome::Delivered));
        }
        let body = self.service.body(parcel, &mut headers);
        let sent = self.client.request(self.target.method.clone(), url).headers(headers).body(body).send().await;
        let response = sent.map_err(|error| {
            let Error { code, message, .. } = http::failed(error);
            let why = format!("{}: {}", self.at(), masks.hide(&message));
            if code == ErrorCode::Invalid { DeliveryOutcome::Failed(Error::invalid(why)) } else { again(why) }
        })?;
        let (status, after_ms) = (response.status(), request::retry_after_ms(response.headers()));
        let body = read(response, S::ANSWER_BYTES).await;
        Ok(WebResponse { status, body, after_ms, failures: self.failures, at: self.at(), masks })
    }
}

impl<S: WebService> DeliveryClient for WebClient<S> {
    type Parcel = S::Parcel;

    fn carry(&mut self, parcel: &mut S::Parcel) -> DeliveryOutcome {
        let outcome = match self.runtime.block_on(self.ask(parcel)) {
            Ok(answer) => self.service.judge(parcel, &answer),
            Err(outcome) => outcome,
        };
        self.failures = if let DeliveryOutcome::Retry { .. } = outcome { self.failures + 1 } else { 0 };
        outcome
    }
}

/// Reads at most `limit` bytes of the body. The rest, and read errors, are ignored.
async fn read(mut response: Response, limit: usize) -> Vec<u8> {
    let mut body = Vec::new();
    while let Ok(Some(chunk)) = response.chunk().await {
        let remaining = limit - body.len();
        body.extend_from_slice(&chunk[..chunk.len().min(remaining)]);
        if body.len() == limit {
            break;
        }
    }
    body
}
