//! The HTTP server of a webhook. It responds with 204 only when the request's body is durable in the log.

use super::credentials::WebhookCredentials;
use super::options::WebhookOptions;
use super::record::append_message;
use crate::error::{ErrorContext, Result};
use crate::format::{GzipFault, inflate, is_gzip, parse_precision};
use crate::intake::IntakeLog;
use crate::secrets::SecretResolver;
use crate::sync::lock;
use ef_proto::rpc::InputWarning;
use ef_tls::{AcceptedStream, ListenerQuota, OpenRequest, PeerInfo, accept_within};
use http_body::Body;
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT_ENCODING, ALLOW, AUTHORIZATION, CONNECTION, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue,
    RETRY_AFTER, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;
use tokio_stream::StreamExt;

/// For a further connection, the longest silent one is closed. When three quarters are in use, responses end their
/// connections, so that all senders get their turn.
const CONNECTIONS_MAX: usize = 256;
/// A body of up to this size reserves no memory, so no other sender can delay it. `CONNECTIONS_MAX` bounds their sum.
const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// The memory for the larger bodies of all requests in progress.
const BODIES_BYTES_MAX: usize = 32 << 20;
/// How often a request that waits for memory looks for stalled senders.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const HEADER_BYTES_MAX: usize = 16 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// A token bucket that holds the requests of one second. Tokens are counted in thousandths.
struct RateLimit {
    per_second: u64,
    tokens: u64,
    last_ms: i64,
}

impl RateLimit {
    fn admits(&mut self, now_ms: i64) -> bool {
        let passed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.last_ms, now_ms)).clamp(0, 1_000) as u64;
        self.tokens = (self.tokens + passed_ms * self.per_second).min(1_000 * self.per_second);
        self.tokens.checked_sub(1_000).map(|left| self.tokens = left).is_some()
    }
}

/// The server of one webhook.
pub struct Webhook {
    listener: std::net::TcpListener,
    credentials: Mutex<WebhookCredentials>,
    message_bytes: usize,
    rate: Mutex<RateLimit>,
    bodies: Semaphore,
    log: Arc<IntakeLog>,
    connections: ListenerQuota,
    format: BodyFormat,
}

/// What the table's format makes of a request.
#[derive(Clone, Copy)]
pub struct BodyFormat {
    pub decompresses: bool,
    /// The body becomes a value as it is, in any encoding.
    pub is_opaque: bool,
    pub has_precision: bool,
}

type Refusal = (StatusCode, String);

impl Webhook {
    pub fn bind(
        options: &WebhookOptions,
        message_bytes: usize,
        secrets: &SecretResolver,
        log: Arc<IntakeLog>,
        format: BodyFormat,
    ) -> Result<Webhook> {
        let credentials = WebhookCredentials::load(options, secrets)?;

        let failed = || format!("cannot listen at {}", options.address);
        let listener = std::net::TcpListener::bind(options.address).unavailable(failed)?;
        listener.set_nonblocking(true).unavailable(failed)?;

        Ok(Webhook {
            listener,
            credentials: Mutex::new(credentials),
            message_bytes,
            rate: Mutex::new(RateLimit {
                per_second: options.requests_per_second.into(),
                tokens: 0,
                last_ms: i64::MIN,
            }),
            connections: ListenerQuota::new(CONNECTIONS_MAX),
            format,
            bodies: Semaphore::new(BODIES_BYTES_MAX),
            log,
        })
    }

    pub async fn serve(self) -> Result<()> {
        let listener = self
            .listener
            .try_clone()
            .and_then(tokio::net::TcpListener::from_std)
            .unavailable(|| "cannot listen".into())?;
        let webhook = Arc::new(self);
        webhook.log.status.set_connected(true);

        let for_tls = webhook.clone();
        let get_acceptor = Box::new(move || lock(&for_tls.credentials).refresh_acceptor());
        let mut accepted = accept_within(listener.into(), webhook.connections, get_acceptor);
        while let Some(Ok(stream)) = accepted.next().await {
            let webhook = webhook.clone();
            tokio::spawn(async move { webhook.serve_connection(stream).await });
        }
        Ok(())
    }

    async fn serve_connection(&self, stream: AcceptedStream) {
        let peer = stream.peer();
        let service = hyper::service::service_fn(|request| async {
            Ok::<_, std::convert::Infallible>(self.respond(request, &peer).await)
        });
        let mut server = http1::Builder::new();
        server.header_read_timeout(None).max_buf_size(HEADER_BYTES_MAX);
        // An error concerns only this sender, which has got no acknowledgement.
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(&self, request: Request<Incoming>, peer: &PeerInfo) -> Response<String> {
        let (status, reason) = self.store(request, peer).await.err().unwrap_or((StatusCode::NO_CONTENT, String::new()));
        if !status.is_success() {
            self.log.status.count_error();
        }

        let advice = match status {
            StatusCode::UNAUTHORIZED => Some((WWW_AUTHENTICATE, "Bearer")),
            StatusCode::UNSUPPORTED_MEDIA_TYPE => {
                Some((ACCEPT_ENCODING, if self.format.decompresses { "gzip" } else { "identity" }))
            }
            StatusCode::METHOD_NOT_ALLOWED => Some((ALLOW, "POST, PUT")),
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => Some((RETRY_AFTER, "1")),
            _ => None,
        };
        let mut response = Response::new(reason);
        *response.status_mut() = status;
        let headers = [(CONTENT_TYPE, "text/plain"), (X_CONTENT_TYPE_OPTIONS, "nosniff")].into_iter().chain(advice);
        response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));

        if self.connections.is_crowded() {
            self.log.status.report_warning(describe_crowding(), self.log.now_ms());
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }

    /// The token may follow any scheme, such as `Bearer` or InfluxDB's `Token`, or be the query parameter `token`.
    fn check_sender(&self, request: &Request<Incoming>, peer: &PeerInfo) -> std::result::Result<(), Refusal> {
        let refuse = |reason: &str| Err((StatusCode::UNAUTHORIZED, format!("{reason}\n")));
        let Some(token) = lock(&self.credentials).refresh_token() else {
            // An Origin header shows that a web page has made the browser post here.
            if peer.is_own_account && !request.headers().contains_key(hyper::header::ORIGIN) {
                return Ok(());
            }
            if !peer.is_own_account {
                self.log.status.report_warning(describe_other_account(), self.log.now_ms());
            }
            return refuse("without 'listen.token', only the job's own account and root may post, and no web page");
        };

        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.rsplit(' ').next());
        let query = reqwest::Url::parse(&format!("query:?{}", request.uri().query().unwrap_or_default())).ok();
        let parameter =
            query.as_ref().and_then(|url| url.query_pairs().find(|(name, _)| name == "token")).map(|(_, value)| value);
        if header.into_iter().chain(parameter.as_deref()).any(|given| ef_tls::fingerprint(given.as_bytes()) == token) {
            return Ok(());
        }
        refuse("expected the header Authorization: Bearer TOKEN, or ?token=TOKEN")
    }

    async fn store(&self, request: Request<Incoming>, peer: &PeerInfo) -> std::result::Result<(), Refusal> {
        self.check_sender(&request, peer)?;
        let mut open = peer.connection.begin_request();
        if ![Method::POST, Method::PUT].contains(request.method()) {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "expected POST or PUT\n".into()));
        }
        if !lock(&self.rate).admits(self.log.now_ms()) {
            return Err((
                StatusCode::TOO_MANY_REQUESTS,
                "more requests per second than 'listen.max-rate' allows\n".into(),
            ));
        }
        let (head, body) = request.into_parts();
        let length = body.size_hint().exact().unwrap_or(self.message_bytes as u64);
        if length > self.message_bytes as u64 {
            return Err(self.too_large());
        }
        let received = timeout(BODY_TIMEOUT, self.receive_body(body, length, &mut open)).await;
        let too_slow = || (StatusCode::REQUEST_TIMEOUT, "the body is incomplete\n".to_owned());
        let (body, _memory) = received.map_err(|_| too_slow())??;
        // A sender that cannot get the response repeats the request.
        if !open.serve() {
            return Err(too_slow());
        }
        self.check_encoding(&head.headers)?;
        let path = self.describe_path(&head.uri)?;

        let log = self.log.clone();
        let is_compressed = self.format.decompresses && is_gzip(&body);
        let appended = tokio::task::spawn_blocking(move || {
            if is_compressed {
                check_gzip(&body)?;
            }
            append_message(&log, &path, &body).map_err(refuse_for_now)
        });
        appended.await.map_err(refuse_for_now)?
    }

    /// Senders also put a character set into `Content-Encoding`, so only known compressions are refused.
    fn check_encoding(&self, headers: &HeaderMap) -> std::result::Result<(), Refusal> {
        let values = headers.get_all(CONTENT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        for coding in values.flat_map(|value| value.split(',')).map(|coding| coding.trim().to_ascii_lowercase()) {
            let is_readable = match coding.trim_start_matches("x-") {
                "gzip" => self.format.decompresses,
                other => {
                    !["deflate", "zlib", "br", "zstd", "compress", "snappy", "lz4", "bzip2", "xz"].contains(&other)
                }
            };
            if !is_readable && !self.format.is_opaque {
                return Err((
                    StatusCode::UNSUPPORTED_MEDIA_TYPE,
                    format!("the Content-Encoding {coding} is not supported\n"),
                ));
            }
        }
        Ok(())
    }

    /// The request's path for the log. Of its query, which may have the token, only the precision is kept.
    fn describe_path(&self, uri: &Uri) -> std::result::Result<String, Refusal> {
        match uri.query().unwrap_or_default().split('&').find_map(|pair| pair.strip_prefix("precision=")) {
            Some(unit) if self.format.has_precision && !["", "auto"].contains(&unit) => {
                match parse_precision(unit.as_bytes()) {
                    Some(_) => Ok(format!("{}?precision={unit}", uri.path())),
                    None => Err((StatusCode::BAD_REQUEST, "expected the precision ns, us, ms, s, m or h\n".into())),
                }
            }
            _ => Ok(uri.path().into()),
        }
    }

    /// Reads a body of at most `length` bytes. Returns it with the memory that is reserved for it, if it is large.
    async fn receive_body(
        &self,
        mut body: Incoming,
        length: u64,
        open: &mut OpenRequest,
    ) -> std::result::Result<(Vec<u8>, Option<SemaphorePermit<'_>>), Refusal> {
        let mut bytes = Vec::new();
        let mut memory = None;
        while let Some(frame) = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let frame = frame.map_err(|error| (StatusCode::BAD_REQUEST, format!("{error}\n")))?;
            bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            if bytes.len() > self.message_bytes {
                return Err(self.too_large());
            }

            // Reserve the whole length at once: bodies that each held a part could wait for each other.
            if bytes.len() > SMALL_BODY_BYTES_MAX && memory.is_none() {
                open.serve();
                memory = Some(self.reserve_memory(length).await);
                open.wait_for_client();
            }
        }
        Ok((bytes, memory))
    }

    /// Waits in line for memory, and meanwhile disconnects stalled senders, which may hold it.
    async fn reserve_memory(&self, bytes: u64) -> SemaphorePermit<'_> {
        let mut reserved = std::pin::pin!(self.bodies.acquire_many(bytes as u32));
        loop {
            match timeout(STALL_CHECK_INTERVAL, reserved.as_mut()).await {
                Ok(permit) => return permit.expect("the semaphore is never closed"),
                Err(_) => self.connections.close_stalled(),
            }
        }
    }

    fn too_large(&self) -> Refusal {
        (
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body has more than {} bytes ('message.max-size')\n", self.message_bytes),
        )
    }
}

fn describe_crowding() -> InputWarning {
    InputWarning {
        subject: format!("the webhook has more than {} connections", CONNECTIONS_MAX / 4 * 3),
        detail: "so senders must connect again for each request".into(),
        remedy: "No request is lost. A reverse proxy can combine the connections.".into(),
        is_urgent: false,
    }
}

fn describe_other_account() -> InputWarning {
    InputWarning {
        subject: "the webhook refuses the requests of another account of this machine".into(),
        detail: "because it has no token".into(),
        remedy: "Set 'listen.token', and let the sender pass that token.".into(),
        is_urgent: true,
    }
}

fn check_gzip(body: &[u8]) -> std::result::Result<(), Refusal> {
    inflate(body, &mut |_| {}).map_err(|fault| match fault {
        GzipFault::TooLong => (StatusCode::PAYLOAD_TOO_LARGE, format!("{fault}\n")),
        GzipFault::Damaged(_) => (StatusCode::BAD_REQUEST, format!("{fault}\n")),
    })
}

fn refuse_for_now(cause: impl std::fmt::Display) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_limit_allows_a_burst_of_one_second_and_survives_a_clock_that_jumps() {
        let mut limit = RateLimit { per_second: 10, tokens: 0, last_ms: i64::MIN };
        let mut admitted = |now_ms| (0..100).filter(|_| limit.admits(now_ms)).count();
        assert_eq!([5_000, 5_050, 5_100, 5_600, 0, 100, i64::MAX].map(&mut admitted), [10, 0, 1, 5, 0, 1, 10]);
    }
}
