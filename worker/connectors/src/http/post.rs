//! The requests of the `http` sink, and how it interprets responses.
//!
//! A service that honours idempotency keys answers a repeated request with 409 while it is still processing the first
//! one. So after an attempt without a response, 409 is retried as well. Other services answer 409 permanently to mean
//! that they already have the rows, so after [`CONFLICTS_MAX`] such responses all rows of the request are rejected.
//! It is not halved: the halves would have new keys, and the service would store their rows a second time.

use super::body::HttpPayload;
use crate::delivery::response::{ResponseVerdict, StatusClass, WebResponse};
use crate::delivery::web::{WebClient, WebService, WebTarget};
use crate::error::Result;
use crate::net::guard::AddressGuard;
use crate::{RejectedRows, SubtaskContext};
use bytes::Bytes;
use ef_proto::connector::{HttpBody, HttpMethod, HttpSinkOptions};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, StatusCode};

/// Maximum retries of a request after status 409. With the backoff they last about three minutes, longer than a service
/// takes to process one request.
const CONFLICTS_MAX: u32 = 26;

/// The part of the `http` sink that builds each request and decides what its response means.
pub struct WebhookService {
    idempotency_header: Option<HeaderName>,
    /// The key of a payload, and how often it was retried after 409. The parts of a payload share its retries.
    conflicts: (String, u32),
}

/// Creates the client without connecting. Fails if a secret is missing.
pub fn poster(
    options: &HttpSinkOptions,
    rejected: RejectedRows,
    place: &SubtaskContext,
    guard: AddressGuard,
) -> Result<WebClient<WebhookService>> {
    let name = options.idempotency_header.as_ref();
    let hook = WebhookService {
        idempotency_header: name.and_then(|name| HeaderName::from_bytes(name.as_bytes()).ok()),
        conflicts: (String::new(), 0),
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
        ca: options.ca.clone(),
        connect_ms: options.connect_timeout_ms,
        request_ms: options.request_timeout_ms,
        retry_delay_ms: None,
    };
    WebClient::new(hook, target, rejected, place, guard)
}

impl WebService for WebhookService {
    type Parcel = HttpPayload;

    /// `rows` are consecutive, because this service has no status for single rows.
    fn body(&self, request: &HttpPayload, rows: &[usize], headers: &mut HeaderMap) -> Bytes {
        let (body, key) = request.part(rows[0], rows[rows.len() - 1]);
        if let (Some(name), Ok(key)) = (&self.idempotency_header, HeaderValue::from_str(&key)) {
            headers.insert(name, key);
        }
        body
    }

    fn judge(&mut self, request: &HttpPayload, rows: &[usize], answer: &WebResponse) -> ResponseVerdict {
        // The service may still be busy with an earlier attempt.
        let repeated = (request.repeated || answer.failures > 0) && self.idempotency_header.is_some();
        if answer.status == StatusCode::CONFLICT && repeated {
            if self.conflicts.0 != request.key {
                self.conflicts = (request.key.clone(), 0);
            }
            if self.conflicts.1 < CONFLICTS_MAX {
                self.conflicts.1 += 1;
                return answer.whole(StatusClass::Again);
            }
            return ResponseVerdict::PerRow(vec![(StatusClass::Refused, answer.hide(&answer.body)); rows.len()]);
        }
        answer.by_status()
    }

    fn raw(request: &HttpPayload, row: usize) -> &[u8] {
        request.row(row)
    }
}

#[cfg(test)]
mod tests;
