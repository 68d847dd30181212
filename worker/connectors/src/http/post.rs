//! The requests of the `http` sink, and how it handles responses: rejections follow `'sink.on-client-error'`.
//!
//! A service that honours idempotency keys answers a repeated request with 409 while it is still processing the first
//! one. So after an attempt without a response, 409 is retried as well. Other services answer 409 permanently to mean
//! that they already have the rows, so after [`CONFLICTS_MAX`] such responses it counts as a rejection.

use super::body::HttpPayload;
use crate::SubtaskContext;
use crate::delivery::DeliveryOutcome;
use crate::delivery::web::{WebClient, WebResponse, WebService, WebTarget};
use crate::error::Result;
use crate::net::guard::AddressGuard;
use bytes::Bytes;
use ef_proto::connector::{HttpBody, HttpMethod, HttpSinkOptions, OnClientError};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode};

/// Maximum retries of a request after status 409. With the backoff they last about three minutes, longer than a service
/// takes to process one request.
const CONFLICTS_MAX: u32 = 26;

/// The part of the `http` sink that builds each request and decides what its response means.
pub struct WebhookService {
    idempotency_header: Option<HeaderName>,
    on_client_error: OnClientError,
    /// How often the request in flight was answered with 409.
    conflicts: u32,
}

/// Creates the client without connecting. Fails if a secret is missing.
pub fn poster(
    options: &HttpSinkOptions,
    place: &SubtaskContext,
    guard: AddressGuard,
) -> Result<WebClient<WebhookService>> {
    let name = options.idempotency_header.as_ref();
    let hook = WebhookService {
        idempotency_header: name.and_then(|name| HeaderName::from_bytes(name.as_bytes()).ok()),
        on_client_error: options.on_client_error,
        conflicts: 0,
    };
    let target = WebTarget {
        method: match options.method {
            HttpMethod::Post => Method::POST,
            HttpMethod::Put => Method::PUT,
        },
        url: options.url.clone(),
        content: if options.body == HttpBody::Lines { "application/x-ndjson" } else { "application/json" },
        headers: options.headers.clone(),
        login: None,
        connect_ms: options.connect_timeout_ms,
        request_ms: options.request_timeout_ms,
    };
    WebClient::new(hook, target, place, guard)
}

impl WebService for WebhookService {
    type Parcel = HttpPayload;

    fn body(&self, request: &HttpPayload, headers: &mut HeaderMap) -> Bytes {
        if let (Some(name), Ok(key)) = (&self.idempotency_header, HeaderValue::from_str(&request.key)) {
            headers.insert(name, key);
        }
        request.body.clone()
    }

    fn judge(&mut self, request: &mut HttpPayload, answer: &WebResponse) -> DeliveryOutcome {
        // The service may still be busy with an earlier attempt.
        let repeated = (request.repeated || answer.failures > 0) && self.idempotency_header.is_some();
        if answer.status == StatusCode::CONFLICT && repeated && self.conflicts < CONFLICTS_MAX {
            self.conflicts += 1;
            return answer.again(&answer.hide(&answer.body));
        }
        let outcome = answer.judge(request, self.on_client_error);
        if !matches!(outcome, DeliveryOutcome::Retry { .. }) {
            self.conflicts = 0;
        }
        outcome
    }
}

#[cfg(test)]
mod tests;
