//! The HTTP client for web services: only addresses that the address guard allows, no redirects, no proxy (it would
//! resolve names without that check), and limits on time and response size.

use super::guard::AddressGuard;
use super::trust::{self, ServerCheck};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, Response, StatusCode, Url, redirect};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// `idle`: connections kept for reuse; 0 if no Tokio runtime polls them between requests. `request`: the timeout of one
/// attempt, including its response. `ca`: the PEM text of `'tls.ca.pem'`, which replaces the system's root certificates.
pub fn client(
    guard: AddressGuard,
    idle: usize,
    connect: Duration,
    request: Duration,
    ca: Option<&str>,
    table: &str,
) -> Result<Client> {
    let tls = trust::build_client_config(ca, ServerCheck::ListedNames)
        .map_err(|error| error.with_message(format!("table `{table}`: {}", error.message)))?;
    let client = Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(redirect::Policy::none())
        .no_proxy()
        .referer(false)
        .user_agent(concat!("edgeflow/", env!("CARGO_PKG_VERSION")))
        .pool_max_idle_per_host(idle)
        .tcp_nodelay(true)
        .connect_timeout(connect)
        .timeout(request)
        .dns_resolver(Arc::new(GuardedResolver(guard)));
    client.build().unavailable(|| format!("table `{table}`: cannot create an HTTP client"))
}

/// Parses a URL whose secrets are resolved. Host names are checked when they are resolved; IP literals are not
/// resolved, so they are checked here. Err: a message for the user, without the URL.
pub fn address(text: &str, guard: AddressGuard) -> std::result::Result<Url, String> {
    let url = Url::parse(text.trim()).map_err(|error| error.to_string())?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err("found an unsupported scheme in the URL, expected http or https".into());
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err("found a user before the host in the URL, expected the option 'headers.Authorization'".into());
    }
    let host = url.host_str().unwrap_or_default();
    if let Ok(number) = host.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        guard.admit(host, number)?;
    }
    Ok(url)
}

/// Checks that the service is reachable by connecting without sending anything, because it might treat any request as data.
pub async fn reach(url: &Url, guard: AddressGuard) -> std::io::Result<()> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let found: Vec<_> = tokio::net::lookup_host((host, url.port_or_known_default().unwrap_or(80))).await?.collect();
    found.iter().try_for_each(|address| guard.admit(host, address.ip())).map_err(std::io::Error::other)?;
    tokio::net::TcpStream::connect(&found[..]).await.map(drop)
}

/// Appends a string as part of a URL: RFC 3986's unreserved characters stay, and the others are percent-encoded.
pub fn escape(text: &str, into: &mut String) {
    for b in text.bytes() {
        match b {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.' | b'_' | b'~' => into.push(char::from(b)),
            _ => into.push_str(&format!("%{b:02X}")),
        }
    }
}

/// Whether a request with this response status may succeed when retried.
pub fn passes(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 425 | 429 | 500..=599)
}

/// The kind of body that a `GET` response has, according to its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseBodyKind {
    /// The body is the requested resource.
    Whole,
    /// The body is empty, because there is no content.
    Empty,
    /// The resource is not ready yet: 202.
    Later,
    /// The request has failed, or the body is only part of the resource.
    Other,
}

/// Classifies a response body by its status, as in RFC 9110: 203 is a complete response that a proxy may have changed,
/// and an unknown 2xx counts as 200.
pub fn body_of(status: StatusCode) -> ResponseBodyKind {
    match status.as_u16() {
        204 | 205 => ResponseBodyKind::Empty,
        202 => ResponseBodyKind::Later,
        // These statuses mean a byte range, several resources (WebDAV), or a delta. None of these is ever requested.
        206..=208 | 226 => ResponseBodyKind::Other,
        200..=299 => ResponseBodyKind::Whole,
        _ => ResponseBodyKind::Other,
    }
}

/// The error of a request without a response. It omits the URL, which may hold a secret. [`ErrorCode::Invalid`]: the
/// service's address is not allowed; otherwise a retry may succeed.
pub fn failed(error: reqwest::Error) -> Error {
    let error = error.without_url();
    let code =
        if chain(&error).any(|cause| cause.is::<Denied>()) { ErrorCode::Invalid } else { ErrorCode::Unavailable };
    let list_causes = || chain(&error).map(|cause| cause.to_string()).collect::<Vec<_>>().join(": ");
    Error::new(code, trust::describe_refusal(&error).unwrap_or_else(list_causes))
}

fn chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

/// Reads the whole response body. None: it has more than `limit` bytes.
pub async fn body(mut response: Response, limit: usize) -> Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(failed)? {
        if body.len() + part.len() > limit {
            return Ok(None);
        }
        body.extend_from_slice(&part);
    }
    Ok(Some(body))
}

/// Resolves names with the system resolver, and fails if the guard denies an address.
struct GuardedResolver(AddressGuard);

/// The error for a host name that resolves to an address which this worker must not connect to.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Denied(String);

impl Resolve for GuardedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.0;
        Box::pin(async move {
            let mut admitted = Vec::new();
            for address in tokio::net::lookup_host((name.as_str(), 0)).await? {
                guard.admit(name.as_str(), address.ip()).map_err(Denied)?;
                admitted.push(address);
            }
            let addresses: Addrs = Box::new(admitted.into_iter());
            Ok(addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: AddressGuard = AddressGuard { denies_private: false };

    #[test]
    fn addresses_are_of_http_without_user_and_admitted() {
        for (text, expected) in [
            (" https://host/a?b=c \n", None),
            ("http://127.0.0.1:8080/", None),
            ("http://[::1]/", None),
            ("", Some("relative URL without a base")),
            ("ftp://host/", Some("expected http or https")),
            ("http://u:hunter2@host/", Some("found a user before the host")),
            ("http://u@host/", Some("found a user before the host")),
            ("http://169.254.169.254/latest", Some("which this worker is not allowed to connect to")),
            ("http://0xa9fea9fe/", Some("which this worker is not allowed to connect to")),
            ("http://[::ffff:169.254.169.254]/", Some("which this worker is not allowed to connect to")),
        ] {
            match (address(text, OPEN), expected) {
                (Ok(_), None) => {}
                (Err(what), Some(expected)) => {
                    assert!(what.contains(expected) && !what.contains("hunter2"), "{text}: {what}");
                }
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
        assert!(address("http://[::1]/", AddressGuard { denies_private: true }).is_err());
    }

    #[test]
    fn whole_answers_are_known_by_their_status() {
        let of = |status| body_of(StatusCode::from_u16(status).expect("a status"));
        assert!([200, 201, 203, 218, 299].iter().all(|status| of(*status) == ResponseBodyKind::Whole));
        assert!([204, 205].iter().all(|status| of(*status) == ResponseBodyKind::Empty));
        assert_eq!(of(202), ResponseBodyKind::Later);
        assert!(
            [100, 206, 207, 208, 226, 300, 304, 404, 500, 999]
                .iter()
                .all(|status| of(*status) == ResponseBodyKind::Other)
        );
    }

    #[test]
    fn escaped_text_stays_one_part_of_a_url() {
        let mut text = "http://h/".to_owned();
        escape("a/b?c=d&e#f%-._~ ä", &mut text);
        assert_eq!(text, "http://h/a%2Fb%3Fc%3Dd%26e%23f%25-._~%20%C3%A4");
    }
}
