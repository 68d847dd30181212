//! Protection against cross-site requests and DNS rebinding. Any website can make a visitor's browser send requests to
//! this machine, even to addresses that only this machine can reach: directly, or through its own host name pointed
//! here. No I/O.

use axum::http::{HeaderMap, HeaderValue, Method, Uri};
use ef_proto::error::{Error, ErrorCode};
use std::net::Ipv6Addr;

/// Header required on every mutating request. A browser sends a custom header cross-origin only if the target allows it
/// (CORS), which the coordinator never does.
pub const OWN_HEADER: &str = "x-edgeflow";

/// Rejects cross-site requests. `hosts` are this coordinator's host names other than `localhost`; None accepts any name.
pub fn check(method: &Method, uri: &Uri, headers: &HeaderMap, hosts: Option<&[String]>) -> Result<(), Error> {
    let denied = |message: String| Err(Error::new(ErrorCode::Denied, message));
    let text = |name: &str| headers.get(name).map(|value: &HeaderValue| value.to_str().unwrap_or("?"));
    // In HTTP/2 the host is part of the URI. Browsers always send a host; some health probes do not.
    let host = uri.authority().map(|host| host.as_str()).or(text("host")).unwrap_or_default();

    if let Some(hosts) = hosts
        && !host.is_empty()
    {
        let name = bare(host);
        let is = |known: &str| bare(known).eq_ignore_ascii_case(name);
        if !is_address(name) && !is("localhost") && !hosts.iter().any(|known| is(known)) {
            return denied(format!(
                "`{name}` is not a name of this coordinator: use `localhost` or an address, or start `efctl serve` or \
                 `ef-coordinator` with `--name {name}`"
            ));
        }
    }

    if let Some(origin) = text("origin") {
        // A web page without a host, such as a local file, has the origin `null`.
        let own = origin.split_once("://").is_some_and(|(_, at)| !at.is_empty() && at.eq_ignore_ascii_case(host));
        if !own {
            return denied(format!("cross-origin request refused: a page of `{origin}` may not use this coordinator"));
        }
    }

    // Allow links from other websites, but not subresource loads (such as images): these reveal to the other website
    // whether a job exists, even if the browser hides the response.
    if matches!(text("sec-fetch-site"), Some("cross-site" | "same-site")) && text("sec-fetch-dest") != Some("document")
    {
        return denied(
            "a page of another website may link to this coordinator, but may not load anything from it".into(),
        );
    }

    if *method != Method::GET && *method != Method::HEAD && !headers.contains_key(OWN_HEADER) {
        return denied("a request that changes something needs the header `X-EdgeFlow: 1`".into());
    }
    Ok(())
}

/// Strips the port, IPv6 brackets and the trailing dot of a fully qualified name.
fn bare(host: &str) -> &str {
    let is_port = |end: &str| end.bytes().all(|byte| byte.is_ascii_digit());
    let name = host.rsplit_once(':').filter(|(_, end)| is_port(end)).map_or(host, |(name, _)| name);
    let name = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
    name.strip_suffix('.').unwrap_or(name)
}

/// Whether the host is an IP address, which DNS rebinding cannot affect. A name that ends in a number, such as `127.1`,
/// counts as one, because no domain ends that way.
fn is_address(name: &str) -> bool {
    let last = name.rsplit('.').next().unwrap_or_default();
    name.parse::<Ipv6Addr>().is_ok() || (!last.is_empty() && last.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderName;

    const HOST: (&str, &str) = ("host", "127.0.0.1:7071");
    const OWN: (&str, &str) = (OWN_HEADER, "1");

    /// Whether the cross-site check of a coordinator with the host name `edge-7` allows a request. `any_host` simulates
    /// `--insecure`.
    fn allowed(method: Method, headers: &[(&'static str, &'static str)], any_host: bool) -> bool {
        let headers =
            headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
        let hosts = ["edge-7".to_string()];
        check(&method, &Uri::from_static("/"), &headers.collect(), (!any_host).then_some(&hosts)).is_ok()
    }

    #[test]
    fn dns_rebinding_is_refused() {
        for (host, known) in [
            ("127.0.0.1:7071", true),
            ("127.0.0.1.", true),
            ("127.1:7071", true),
            ("2130706433", true),
            ("[::1]:7071", true),
            ("[::1]", true),
            ("[::ffff:127.0.0.1]:7071", true),
            ("localhost", true),
            ("LocalHost.:7071", true),
            ("localhost:", true),
            ("Edge-7:7071", true),
            ("edge-7.", true),
            // A request without a Host header comes from a script: browsers always send it.
            ("", true),
            ("evil.example:7071", false),
            ("evil.example.", false),
            ("127.0.0.1.evil.example", false),
            ("localhost.evil.example", false),
            ("evil-localhost", false),
            ("edge-7.evil.example", false),
            ("[::1]evil.example", false),
            ("[::1].evil.example:7071", false),
            ("evil.example:7071:7071", false),
            (".", false),
            (":7071", false),
            ("null", false),
        ] {
            assert_eq!(allowed(Method::GET, &[("host", host)], false), known, "{host}");
            assert_eq!(allowed(Method::POST, &[("host", host), OWN], false), known, "{host}");
            assert!(allowed(Method::GET, &[("host", host)], true), "{host}");
        }
        assert!(allowed(Method::GET, &[], false), "HTTP/1.0 has no host");
        for (uri, known) in [("http://evil.example:7071/metrics", false), ("http://127.0.0.1:7071/metrics", true)] {
            let origin = HeaderValue::from_static(uri.trim_end_matches("/metrics"));
            let headers = HeaderMap::from_iter([(HeaderName::from_static("origin"), origin)]);
            let allowed = check(&Method::GET, &Uri::from_static(uri), &headers, Some(&[]));
            assert_eq!(allowed.is_ok(), known, "{uri}");
        }
    }

    #[test]
    fn cross_site_request_by_ip_address_is_refused() {
        for (host, origin, same) in [
            ("127.0.0.1:7071", "http://127.0.0.1:7071", true),
            ("127.0.0.1:7071", "https://127.0.0.1:7071", true),
            ("EDGE-7", "http://edge-7", true),
            ("localhost.:7071", "http://localhost.:7071", true),
            ("[::1]:7071", "http://[::1]:7071", true),
            // A request from a web page on another port of the same machine is cross-origin and refused.
            ("127.0.0.1:7071", "http://127.0.0.1:8000", false),
            ("127.0.0.1:7071", "http://127.0.0.1", false),
            ("127.0.0.1:7071", "http://localhost:7071", false),
            ("127.0.0.1:7071", "http://evil.example", false),
            ("127.0.0.1:7071", "http://127.0.0.1:7071.evil.example", false),
            ("127.0.0.1:7071", "127.0.0.1:7071", false),
            ("127.0.0.1:7071", "null", false),
            ("127.0.0.1:7071", "NULL", false),
            ("127.0.0.1:7071", "", false),
            ("127.0.0.1:7071", "file://", false),
            ("", "file://", false),
            ("", "http://evil.example", false),
        ] {
            for method in [Method::GET, Method::HEAD, Method::POST, Method::OPTIONS] {
                for any_host in [false, true] {
                    let headers = [("host", host), ("origin", origin), OWN];
                    assert_eq!(allowed(method.clone(), &headers, any_host), same, "{method} {host} of {origin}");
                }
            }
        }
        // A browser sends no Origin header if the requesting web page cannot read the response.
        for (site, destination, may) in [
            ("none", "document", true),
            ("same-origin", "empty", true),
            ("cross-site", "document", true),
            ("same-site", "document", true),
            ("cross-site", "empty", false),
            ("cross-site", "object", false),
            ("cross-site", "iframe", false),
            ("same-site", "script", false),
        ] {
            let headers = [HOST, ("sec-fetch-site", site), ("sec-fetch-dest", destination)];
            assert_eq!(allowed(Method::GET, &headers, true), may, "{destination} of {site}");
        }
    }

    #[test]
    fn mutating_request_needs_custom_header() {
        for method in [Method::POST, Method::PUT, Method::DELETE, Method::OPTIONS] {
            assert!(!allowed(method.clone(), &[HOST], true), "{method}");
            assert!(allowed(method.clone(), &[HOST, OWN], true), "{method}");
        }
        assert!(allowed(Method::GET, &[HOST], true) && allowed(Method::HEAD, &[HOST], true));
    }
}
