//! Timeouts for requests to a store. They grow with the request's size, and a response may take as long as data keeps
//! arriving. A fixed total timeout would make large transfers impossible on a slow link.
//!
//! The kernel detects a dead link sooner: sent data must be acknowledged within half a minute.

use super::http_client::build_http_client;
use crate::last_error::LastStoreError;
use async_trait::async_trait;
use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// The slowest link on which a state file can still be transferred: 64 KB/s.
const BYTES_PER_MS: u64 = 64;

/// A factory for HTTP clients with an idle timeout: they wait up to `silence` for the first byte of a response, and for
/// each further one.
#[derive(Debug)]
pub struct IdleTimeoutConnector {
    pub silence: Duration,
    pub last_error: LastStoreError,
}

impl HttpConnector for IdleTimeoutConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client =
            build_http_client(options).map_err(|source| object_store::Error::Generic { store: "HTTP", source })?;
        Ok(HttpClient::new(IdleTimeoutService { client, silence: self.silence, last_error: self.last_error.clone() }))
    }
}

/// An HTTP client for an object store that fails a request if the server stays silent for too long.
#[derive(Debug)]
struct IdleTimeoutService {
    client: HttpClient,
    silence: Duration,
    last_error: LastStoreError,
}

fn limit(silence: Duration, bytes: usize) -> Duration {
    silence + Duration::from_millis(bytes as u64 / BYTES_PER_MS)
}

/// The error for an HTTP server that has sent nothing for this long.
#[derive(Debug, thiserror::Error)]
#[error("no answer within {} s", .0.as_secs_f32())]
struct IdleTimeoutError(Duration);

impl From<IdleTimeoutError> for HttpError {
    fn from(silent: IdleTimeoutError) -> HttpError {
        HttpError::new(HttpErrorKind::Timeout, silent)
    }
}

#[async_trait]
impl HttpService for IdleTimeoutService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let limit = limit(self.silence, request.body().content_length());
        let answer = tokio::time::timeout(limit, self.client.execute(request)).await;
        let answer = answer.map_err(|_| HttpError::from(IdleTimeoutError(limit))).flatten();
        self.last_error.hear(match &answer {
            Ok(answer) if is_for_now(answer.status().as_u16()) => Some(answer.status().to_string()),
            Ok(_) => None,
            Err(error) => Some(innermost(error)),
        });
        let answer = answer?;
        let until = Box::pin(tokio::time::sleep(self.silence));
        Ok(answer.map(|body| HttpResponseBody::new(IdleTimeoutBody { body, silence: self.silence, until })))
    }
}

/// Whether the client retries after this status.
fn is_for_now(status: u16) -> bool {
    // 408: request timeout. 429: too many requests.
    matches!(status, 408 | 429 | 500..)
}

/// The innermost, actionable cause, such as `Connection refused`.
fn innermost(error: &(dyn Error + 'static)) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// A response body that fails if no data arrives for `silence`.
struct IdleTimeoutBody {
    body: HttpResponseBody,
    silence: Duration,
    until: Pin<Box<Sleep>>,
}

impl Body for IdleTimeoutBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        if let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) {
            let until = Instant::now() + self.silence;
            self.until.as_mut().reset(until);
            return Poll::Ready(frame);
        }
        ready!(self.until.as_mut().poll(context));
        Poll::Ready(Some(Err(IdleTimeoutError(self.silence).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_timeout_grows_with_its_size() {
        let of = |bytes| limit(Duration::from_secs(60), bytes).as_secs();
        assert_eq!(of(0), 60);
        assert_eq!(of(crate::PART_BYTES), 60 + 81);
        assert_eq!(of(2 * crate::PART_BYTES), 60 + 163);
    }

    #[tokio::test]
    async fn stalled_response_times_out_and_complete_one_is_read() {
        /// A mock HTTP server that responds with this status. `None`: it never responds.
        #[derive(Debug)]
        struct Says(Option<u16>);
        #[async_trait]
        impl HttpService for Says {
            async fn call(&self, _: HttpRequest) -> Result<HttpResponse, HttpError> {
                let Some(status) = self.0 else { return std::future::pending().await };
                let mut answer = HttpResponse::new(HttpResponseBody::from("whole".to_owned()));
                *answer.status_mut() = status.try_into().expect("a status");
                Ok(answer)
            }
        }
        let last_error = LastStoreError::default();
        let ask = async |says: Option<u16>, silence: Duration| {
            let service =
                IdleTimeoutService { client: HttpClient::new(Says(says)), silence, last_error: last_error.clone() };
            let answer = service.call(HttpRequest::new(object_store::client::HttpRequestBody::empty())).await?;
            answer.into_body().bytes().await
        };
        assert_eq!(ask(Some(200), Duration::from_secs(600)).await.expect("answers").as_ref(), b"whole");
        let error = ask(None, Duration::ZERO).await.expect_err("nobody answers");
        assert_eq!(error.kind(), HttpErrorKind::Timeout, "which is tried again");
        assert_eq!(last_error.now().as_deref(), Some("no answer within 0 s"));
        for (status, told) in [(200, None), (429, Some("429 Too Many Requests")), (404, None)] {
            ask(Some(status), Duration::from_secs(600)).await.expect("answers");
            assert_eq!(last_error.now().as_deref(), told);
        }
    }
}
