//! Delivers rows to a web service: no redirects, no proxy, bounded in time and in the response bytes read. A refused
//! request is halved down to the rows at fault, unless the service's response has a status for each row.

use super::options::WebSinkOptions;
use super::response::{ResponseVerdict, StatusClass, WebResponse};
use super::rows::EncodedRowBuffer;
use super::{
    BatchSink, DeliveryClient, DeliveryOutcome, DeliveryPayload, EncodedRows, Halving, RequestRowEncoder, start,
};
use crate::connector::OpenContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::net::guard::AddressGuard;
use crate::net::mask::SecretMasks;
use crate::net::retry::RetryPolicy;
use crate::net::{http, request};
use crate::secrets::SecretResolver;
use crate::{RejectedRows, Sink, SubtaskContext};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use ef_proto::secret::SecretTemplate;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use reqwest::{Client, Method, Response, Url};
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
    /// CA certificates for verifying the service. None: the system's root certificates.
    pub ca: Option<SecretTemplate>,
    pub connect_ms: u64,
    /// The time limit of one attempt.
    pub request_ms: u64,
    /// The shortest wait before a retry.
    pub retry_delay_ms: Option<u64>,
}

/// The service-specific part of a web sink: builds request bodies and interprets responses.
pub trait WebService: Send + 'static {
    type Parcel: DeliveryPayload;

    /// Maximum bytes read of a response. It is read to the end so that its connection can be reused.
    const ANSWER_BYTES: usize = 64 << 10;

    /// The body of a request with these rows of the payload. `headers` already holds the table's headers.
    fn body(&self, parcel: &Self::Parcel, rows: &[usize], headers: &mut HeaderMap) -> Bytes;

    /// Interprets the response to the request with these rows.
    fn judge(&mut self, parcel: &Self::Parcel, rows: &[usize], answer: &WebResponse) -> ResponseVerdict;

    /// A row as the error table and messages show it.
    fn raw(parcel: &Self::Parcel, row: usize) -> &[u8];
}

/// Delivers payloads to a web service over HTTP. `S` builds the request bodies and interprets the responses.
pub struct WebClient<S> {
    service: S,
    target: WebTarget,
    secrets: SecretResolver,
    guard: AddressGuard,
    table: String,
    /// The HTTP client, and the CA certificates that it was built with.
    client: (Client, Option<String>),
    /// The Tokio runtime that runs the HTTP requests on the delivery thread.
    runtime: Runtime,
    rejected: RejectedRows,
    /// None: no payload is in flight.
    progress: Option<PayloadProgress>,
    /// Failed attempts for the rows in flight.
    failures: u32,
}

/// The rows of the payload in flight that the service has neither accepted nor rejected yet.
struct PayloadProgress {
    /// The payload's row numbers. Rows that must be retried are moved to the end of their part.
    order: Vec<usize>,
    /// Ranges of `order`.
    parts: Halving,
}

impl PayloadProgress {
    fn new(rows: usize) -> PayloadProgress {
        PayloadProgress { order: (0..rows).collect(), parts: Halving::new(rows) }
    }

    /// The rows of the next request.
    fn rows(&self) -> &[usize] {
        &self.order[self.parts.current().unwrap_or_default()]
    }

    /// Shrinks the current part to `rows`, which are among its rows.
    fn keep(&mut self, rows: &[usize]) {
        let part = self.parts.current().unwrap_or_default();
        self.order[part.end - rows.len()..part.end].copy_from_slice(rows);
        self.parts.advance(part.len() - rows.len());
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
    opening: &OpenContext<'_>,
) -> Result<Box<dyn Sink>> {
    let place = opening.place;
    let parse = |text: String| SecretTemplate::parse(&text).map_err(|error| Error::invalid(error.to_string()));
    let header =
        authorization.map(|value| parse(value).map(|value| ("Authorization".to_owned(), value))).transpose()?;

    let target = WebTarget {
        method: Method::POST,
        url: parse(format!("{}{path}", common.url))?,
        content,
        headers: header.into_iter().collect(),
        login: common.login.clone(),
        ca: common.ca.clone(),
        connect_ms: common.connect_ms,
        request_ms: common.request_ms,
        retry_delay_ms: common.retry_delay_ms,
    };

    let rejected = RejectedRows::new(common.on_refusal, place);
    let web = WebClient::new(service, target, rejected.clone(), place, AddressGuard::of_process())?;
    let outbox = start(web, RetryPolicy { retries_max: common.retries_max }, place, "web")?;
    let buffer = EncodedRowBuffer::new(encoder, common, opening.table.columns, rejected);
    Ok(Box::new(BatchSink::new(buffer, outbox, common.interval_ms, place)))
}

impl WebTarget {
    fn client(&self, ca: Option<&str>, guard: AddressGuard, table: &str) -> Result<Client> {
        let [connect, request] = [self.connect_ms, self.request_ms].map(Duration::from_millis);
        http::client(guard, 1, connect, request, ca, table)
    }

    fn reveal_ca(&self, secrets: &SecretResolver) -> Result<Option<String>> {
        self.ca.as_ref().map(|ca| Ok(secrets.reveal(ca)?.expose().to_owned())).transpose()
    }
}

impl<S: WebService> WebClient<S> {
    /// Creates the client without connecting. Fails if a secret is missing.
    pub fn new(
        service: S,
        target: WebTarget,
        rejected: RejectedRows,
        place: &SubtaskContext,
        guard: AddressGuard,
    ) -> Result<WebClient<S>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let ca = target.reveal_ca(&place.secrets)?;
        let web = WebClient {
            client: (target.client(ca.as_deref(), guard, &place.table)?, ca),
            service,
            target,
            secrets: place.secrets.clone(),
            guard,
            table: place.table.clone(),
            runtime: runtime
                .unavailable(|| format!("table `{}`: cannot start the async runtime for HTTP", place.table))?,
            rejected,
            progress: None,
            failures: 0,
        };

        web.reveal()?;
        Ok(web)
    }

    /// Replaces the HTTP client if the secret with the CA certificates was rotated.
    fn renew_client(&mut self) -> Result<()> {
        let ca = self.target.reveal_ca(&self.secrets)?;
        if ca != self.client.1 {
            self.client = (self.target.client(ca.as_deref(), self.guard, &self.table)?, ca);
        }
        Ok(())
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

    /// Sends a request with these rows. Err: there was no response, or no request was sent.
    async fn ask(&self, parcel: &S::Parcel, rows: &[usize]) -> std::result::Result<WebResponse, DeliveryOutcome> {
        let again = |why| DeliveryOutcome::Retry { why, after_ms: None };
        let (url, mut headers, masks) = self.reveal().map_err(unrevealed)?;
        if rows.is_empty() {
            let limit = Duration::from_millis(self.target.connect_ms);
            let reached = tokio::time::timeout(limit, http::reach(&url, self.guard)).await;
            let unreached = |error: std::io::Error| format!("{}: {}", self.at(), masks.hide(&error.to_string()));
            let reached = reached.unwrap_or_else(|late| Err(late.into()));
            return Err(reached.map_or_else(|error| again(unreached(error)), |()| DeliveryOutcome::Delivered));
        }

        let body = self.service.body(parcel, rows, &mut headers);
        let sent = self.client.0.request(self.target.method.clone(), url).headers(headers).body(body).send().await;
        let response = sent.map_err(|error| {
            let Error { code, message, .. } = http::failed(error);
            let why = format!("{}: {}", self.at(), masks.hide(&message));
            if code == ErrorCode::Invalid { DeliveryOutcome::Failed(Error::invalid(why)) } else { again(why) }
        })?;
        let status = response.status();
        let after_ms = request::retry_after_ms(response.headers());
        let body = read(response, S::ANSWER_BYTES).await;
        Ok(WebResponse { status, body, after_ms, failures: self.failures, at: self.at(), masks })
    }

    /// Sends the next part of the payload.
    fn attempt(&mut self, parcel: &S::Parcel, progress: &mut PayloadProgress) -> DeliveryOutcome {
        let asked = self.renew_client().map_err(unrevealed);
        let answer = match asked.and_then(|()| self.runtime.block_on(self.ask(parcel, progress.rows()))) {
            Ok(answer) => answer,
            Err(outcome) => return outcome,
        };
        let verdict = self.service.judge(parcel, progress.rows(), &answer);
        match self.apply(verdict, parcel, progress, &answer) {
            Ok(Some(words)) => DeliveryOutcome::Retry { why: answer.describe(&words), after_ms: answer.after_ms },
            Ok(None) if progress.rows().is_empty() => DeliveryOutcome::Delivered,
            Ok(None) => DeliveryOutcome::Partial,
            Err(error) => DeliveryOutcome::Failed(error),
        }
    }

    /// Records what has become of the rows that were sent. Some: the reason why rows must be retried after a delay.
    fn apply(
        &self,
        verdict: ResponseVerdict,
        parcel: &S::Parcel,
        progress: &mut PayloadProgress,
        answer: &WebResponse,
    ) -> Result<Option<String>> {
        let reject = |row, words: &str| self.rejected.reject(S::raw(parcel, row), &answer.describe(words));
        let fails = |class, words: &str| match class {
            StatusClass::Misconfigured => Err(Error::invalid(answer.describe(words))),
            StatusClass::Elsewhere => Err(Error::invalid(format!(
                "{}; redirects are not followed, expected the URL that the redirect points to",
                answer.describe(words)
            ))),
            StatusClass::Delivered | StatusClass::Again | StatusClass::Refused => Ok(()),
        };

        match verdict {
            ResponseVerdict::Whole(StatusClass::Again, words) => return Ok(Some(words)),
            ResponseVerdict::Whole(StatusClass::Refused, words) => {
                progress.parts.refused().map_or(Ok(()), |at| reject(progress.order[at], &words))?;
            }
            ResponseVerdict::Whole(class, words) => {
                fails(class, &words)?;
                progress.parts.done();
            }
            ResponseVerdict::PerRow(statuses) => {
                statuses.iter().try_for_each(|(class, words)| fails(*class, words))?;
                let rows = progress.rows().iter().zip(&statuses);
                let having = |wanted| rows.clone().filter(move |(_, (class, _))| *class == wanted);
                having(StatusClass::Refused).try_for_each(|(row, (_, words))| reject(*row, words))?;
                let again: Vec<usize> = having(StatusClass::Again).map(|(row, _)| *row).collect();
                let why = having(StatusClass::Again).next().map(|(_, (_, words))| {
                    format!("{} of {} items failed temporarily: {words}", again.len(), statuses.len())
                });
                progress.keep(&again);
                return Ok(why);
            }
        }
        Ok(None)
    }
}

impl<S: WebService> DeliveryClient for WebClient<S> {
    type Parcel = S::Parcel;

    fn carry(&mut self, parcel: &mut S::Parcel) -> DeliveryOutcome {
        let mut progress = self.progress.take().unwrap_or_else(|| PayloadProgress::new(parcel.rows() as usize));
        let mut outcome = self.attempt(parcel, &mut progress);
        if let DeliveryOutcome::Retry { after_ms, .. } = &mut outcome {
            *after_ms = self.target.retry_delay_ms.max(*after_ms);
        }
        self.failures = if let DeliveryOutcome::Retry { .. } = outcome { self.failures + 1 } else { 0 };
        if let DeliveryOutcome::Retry { .. } | DeliveryOutcome::Partial = outcome {
            self.progress = Some(progress);
        }
        outcome
    }
}

/// The outcome when a secret cannot be resolved. One that is being rotated may be missing for a moment; it existed at the start.
fn unrevealed(error: Error) -> DeliveryOutcome {
    match error.code {
        ErrorCode::NotFound => DeliveryOutcome::Retry { why: error.message, after_ms: None },
        _ => DeliveryOutcome::Failed(error),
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

#[cfg(test)]
mod tests;
