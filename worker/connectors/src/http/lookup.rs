//! Looks up rows in a web service: `GET` with the key in the URL. A complete response (200, 203 and others, see
//! [`http::body_of`]) has the rows; 404, 410, 204 and 205 mean no rows.
//!
//! 202, 5xx, 408, 425, 429 and connection failures are retried; other responses, including redirects and partial
//! content, fail the lookup. There is one request per key, with as many in flight as the capacity allows, on one thread
//! with its own runtime.

use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::lookup::{
    LookupByteCount, LookupChannels, LookupKeys, RawLookupResponse, RawLookupValue, SharedLookupState, final_error,
};
use crate::net::guard::AddressGuard;
use crate::net::http::{self, ResponseBodyKind};
use crate::net::request;
use crate::net::retry::{RetryAttempts, RetryPolicy, jitter};
use crate::sync::lock;
use ef_proto::connector::lookup::{HttpLookupOptions, LookupOptions, UrlPiece, url_pieces};
use ef_proto::plan::LookupJoin;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::secret::{SecretString, SecretTemplate};
use futures::{StreamExt, TryStreamExt};
use rand::RngExt;
use rand::rngs::SmallRng;
use reqwest::header::{ACCEPT, HeaderMap, HeaderValue};
use reqwest::{Client, StatusCode, Url};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// The client that looks up the rows of a lookup join in a web service.
struct Http {
    client: Client,
    headers: HeaderMap,
    address: Address,
    options: LookupOptions,
    jitter: Mutex<SmallRng>,
    response_bytes_max: usize,
    /// Limits the requests in flight, across all batches.
    capacity: Semaphore,
    in_flight_max: usize,
    shared: Arc<SharedLookupState>,
}

/// Validates the options, and returns the closure to run on the lookup thread.
pub(super) fn driver(
    options: &HttpLookupOptions,
    spec: &LookupJoin,
    place: &SubtaskContext,
    mut driver: LookupChannels,
) -> Result<Box<dyn FnOnce() + Send>> {
    let in_flight_max = spec.options.capacity.max(1) as usize;
    let guard = AddressGuard::of_process();
    let [connect, request] = [options.connect_timeout_ms, options.request_timeout_ms].map(Duration::from_millis);
    let mut headers = HeaderMap::new();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json"));

    let wrong = |what: &str| Error::invalid(format!("table `{}`: {what}", place.table));
    request::add_headers(&mut headers, &options.headers, &place.secrets, wrong)?;
    let ca = options.ca.as_ref().map(|ca| place.secrets.reveal(ca)).transpose()?;
    let http = Arc::new(Http {
        client: http::client(
            guard,
            in_flight_max,
            connect,
            request,
            ca.as_ref().map(SecretString::expose),
            &place.table,
        )?,
        headers,
        address: Address::new(options, spec, place, guard)?,
        options: spec.options.clone(),
        jitter: Mutex::new(jitter(place)),
        response_bytes_max: options.response_bytes_max as usize,
        capacity: Semaphore::new(in_flight_max),
        in_flight_max,
        shared: driver.shared.clone(),
    });

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.unavailable(|| format!("cannot start lookups of table `{}`", place.table))?;
    Ok(Box::new(move || {
        // Requests still in flight when the task ends are dropped with the Tokio runtime.
        runtime.block_on(async move {
            while let Some(asked) = driver.requests.recv().await {
                let http = http.clone();
                let answers = driver.answers.clone();
                tokio::spawn(async move {
                    let raw = http.answer(&asked).await;
                    // The queue has capacity for every response, so sending fails only if the task has ended.
                    let _ = answers.try_send(RawLookupResponse { asked, raw });
                });
            }
        });
    }))
}

/// The URL template, with placeholders for the key columns.
struct Address {
    pieces: Vec<Piece>,
    /// Key columns that are sent as query parameters.
    query: Vec<(String, usize)>,
    guard: AddressGuard,
}

/// One piece of a lookup URL template: literal text, or a placeholder for a key column.
enum Piece {
    Text(SecretString),
    /// A placeholder for a key column, in the URL's path or query.
    Key {
        key: usize,
        in_path: bool,
    },
}

impl Address {
    fn new(
        options: &HttpLookupOptions,
        spec: &LookupJoin,
        place: &SubtaskContext,
        guard: AddressGuard,
    ) -> Result<Address> {
        let wrong = || format!("table `{}`: option 'url'", place.table);
        let key = |name: &str| spec.keys.iter().position(|key| key.field.name == name);
        let mut pieces = Vec::new();
        let mut in_path = true;
        let mut placed = Vec::new();

        for piece in url_pieces(options.url.as_str()).invalid(wrong)? {
            pieces.push(match piece {
                UrlPiece::Text(text) => {
                    in_path &= !text.contains(['?', '#']);
                    Piece::Text(place.secrets.reveal(&SecretTemplate::parse(&text).invalid(wrong)?)?)
                }
                UrlPiece::Column(name) => {
                    let key = key(&name)
                        .ok_or_else(|| Error::invalid(format!("{}: `{name}` is not a key column", wrong())))?;
                    placed.push(key);
                    Piece::Key { key, in_path }
                }
            });
        }

        let query = spec.keys.iter().enumerate().filter(|(key, _)| !placed.contains(key));
        let query = query.map(|(at, key)| (key.field.name.clone(), at)).collect();
        let address = Address { pieces, query, guard };
        let example = vec!["0".to_string(); spec.keys.len()];
        address.of(&example).invalid(wrong)?;
        Ok(address)
    }

    /// The URL for a key. None: the key cannot be a path segment, so there is no such row.
    fn of(&self, key: &[String]) -> std::result::Result<Option<Url>, String> {
        let mut text = String::new();
        for piece in &self.pieces {
            match piece {
                Piece::Text(plain) => text.push_str(plain.expose()),
                Piece::Key { key: at, in_path } => {
                    let value = &key[*at];
                    if *in_path && matches!(value.as_str(), "" | "." | "..") {
                        return Ok(None);
                    }
                    http::escape(value, &mut text);
                }
            }
        }

        let mut url = http::address(&text, self.guard)?;
        if !self.query.is_empty() {
            url.query_pairs_mut().extend_pairs(self.query.iter().map(|(name, at)| (name.as_str(), key[*at].as_str())));
        }
        Ok(Some(url))
    }
}

/// Why one HTTP request of a lookup has failed.
struct Failure {
    error: Error,
    /// A retry may succeed.
    passes: bool,
    /// The minimum delay before a retry that the service has requested.
    after_ms: Option<u64>,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure { passes: error.code == ErrorCode::Unavailable, error, after_ms: None }
    }
}

/// The failure of a request that got no response.
fn lost(error: Error) -> Failure {
    error.with_message(format!("http: {}", error.message)).into()
}

impl Http {
    async fn answer(&self, asked: &LookupKeys) -> Result<Vec<RawLookupValue>> {
        let held = LookupByteCount::default();
        let one = |at: usize| {
            let key = asked.keys[at].as_slice();
            let held = &held;
            async move {
                let fetched = self.fetch(key).await.and_then(|raw| held.add(&raw).map(|()| raw));
                fetched.map_err(|error| self.shared.failed(key, error))
            }
        };
        futures::stream::iter(0..asked.keys.len()).map(one).buffered(self.in_flight_max).try_collect().await
    }

    /// Looks up a key, and retries a missing key as often as the options allow.
    async fn fetch(&self, key: &[String]) -> Result<RawLookupValue> {
        let url = self.address.of(key).map_err(Error::invalid)?;
        let Some(url) = url else { return Ok(RawLookupValue::Missing) };
        for _ in 0..self.options.missing_retries {
            match self.answer_of(&url).await? {
                RawLookupValue::Missing => {
                    tokio::time::sleep(Duration::from_millis(self.options.missing_delay_ms)).await
                }
                found => return Ok(found),
            }
        }
        self.answer_of(&url).await
    }

    /// Sends the request with all retries, within the timeout for one key.
    async fn answer_of(&self, url: &Url) -> Result<RawLookupValue> {
        let attempts = async {
            let mut attempts = RetryAttempts::new(RetryPolicy { retries_max: Some(self.options.max_retries) });
            loop {
                let Failure { error, passes, after_ms } = match self.attempt(url).await {
                    Ok(raw) => {
                        self.shared.server.clear();
                        return Ok(raw);
                    }
                    Err(failure) => failure,
                };

                if passes {
                    self.shared.server.report_stall(SubtaskStallKind::Server, error.message.as_str());
                }

                let wait_ms = attempts.failed(after_ms, lock(&self.jitter).random());
                let Some(wait_ms) = wait_ms.filter(|_| passes) else { return Err(final_error(&attempts, error)) };
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            }
        };

        let waiting = tokio::time::timeout(Duration::from_millis(self.options.timeout_ms), attempts).await;
        let late = || Error::new(ErrorCode::Unavailable, format!("no answer in {} ms", self.options.timeout_ms));
        waiting.unwrap_or_else(|_| Err(late()))
    }

    async fn attempt(&self, url: &Url) -> std::result::Result<RawLookupValue, Failure> {
        let _permit = self.capacity.acquire().await;
        let sent = self.client.get(url.clone()).headers(self.headers.clone()).send().await;
        let response = sent.map_err(|error| lost(http::failed(error)))?;
        let status = response.status();

        match http::body_of(status) {
            ResponseBodyKind::Whole => {}
            ResponseBodyKind::Empty => return Ok(RawLookupValue::Missing),
            _ if matches!(status, StatusCode::NOT_FOUND | StatusCode::GONE) => return Ok(RawLookupValue::Missing),
            body => {
                let why = match body {
                    ResponseBodyKind::Later => "; the service has not prepared the rows yet",
                    _ if status.is_success() => {
                        "; expected a complete response, like 200 OK, with the rows for the lookup key"
                    }
                    _ if status.is_redirection() => "; redirects are not followed",
                    _ => "",
                };

                let what = format!("http: the service answers {status}{why}");
                let passes = body == ResponseBodyKind::Later || http::passes(status);
                let code = if passes { ErrorCode::Unavailable } else { ErrorCode::Invalid };
                let after_ms = request::retry_after_ms(response.headers());
                return Err(Failure { after_ms, ..Error::new(code, what).into() });
            }
        }

        let body = http::body(response, self.response_bytes_max).await.map_err(lost)?;
        let too_long = || {
            let limit = self.response_bytes_max;
            Error::invalid(format!(
                "http: the response has more than {limit} bytes, the limit set by 'lookup.response.max-bytes'"
            ))
        };
        Ok(RawLookupValue::Document(body.ok_or_else(too_long)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(url: &str, keys: &[&str]) -> Address {
        let at = |name: &str| keys.iter().position(|key| *key == name).expect("a key");
        let mut in_path = true;
        let pieces: Vec<Piece> = url_pieces(url)
            .expect("well-formed")
            .into_iter()
            .map(|piece| match piece {
                UrlPiece::Text(text) => {
                    in_path &= !text.contains('?');
                    let template = SecretTemplate::parse(&text).expect("well-formed");
                    let none = |_: &str| Ok::<_, ef_proto::secret::TemplateError>(String::new());
                    Piece::Text(template.reveal(none).expect("plain"))
                }
                UrlPiece::Column(name) => Piece::Key { key: at(&name), in_path },
            })
            .collect();
        let placed = |key: &&str| url.contains(&format!("{{{key}}}"));
        let query = keys.iter().filter(|key| !placed(key)).map(|key| (key.to_string(), at(key))).collect();
        Address { pieces, query, guard: AddressGuard { denies_private: false } }
    }

    #[test]
    fn key_cannot_change_the_url_outside_its_placeholder() {
        let of = |url: &str, keys: &[&str], values: &[&str]| {
            let values: Vec<String> = values.iter().map(ToString::to_string).collect();
            address(url, keys).of(&values).expect("an address").map(|url| url.to_string())
        };
        let path = |value: &str| of("http://h/d/{id}/x", &["id"], &[value]);
        assert_eq!(path("7"), Some("http://h/d/7/x".into()));
        assert_eq!(path("../admin?a=b#c"), Some("http://h/d/..%2Fadmin%3Fa%3Db%23c/x".into()));
        assert_eq!(path("ä b"), Some("http://h/d/%C3%A4%20b/x".into()));
        for nowhere in ["", ".", ".."] {
            assert_eq!(path(nowhere), None, "{nowhere}");
        }
        let query = of("http://h/d?a={id}", &["id", "site"], &["", "x&y=z"]);
        assert_eq!(query, Some("http://h/d?a=&site=x%26y%3Dz".into()));
    }
}
