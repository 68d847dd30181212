//! Options of `'connector' = 'http'` that sinks and lookups share: the address and the headers.

use super::lookup_options::RESPONSE_BYTES;
use super::sink_options as sink;
use super::source::options as source;
use ef_formats::options as format_options;
use ef_proto::connector::{MAX_RETRIES, ON_CLIENT_ERROR, OptionError, OptionSpec, TableOptions};
use ef_proto::secret::SecretTemplate;

pub(super) const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'https://host/path'",
    "Address of the service, or a secret that holds one.",
)
.required();
pub(super) const HEADERS: OptionSpec = OptionSpec::new(
    "headers.NAME",
    OptionSpec::TEXT,
    "HTTP header NAME, sent with each request; Flink's http.header.NAME also works. Authorization, \
     Proxy-Authorization and Cookie must use secrets.",
);
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the server; defaults to the system's root certificates.",
);
pub(super) const FORMAT: OptionSpec = OptionSpec::new(
    format_options::FORMAT.name,
    "'json'",
    "Sinks and lookups use JSON. A source accepts any message format except sparkplug.",
)
.required();
pub(super) const CONNECT: OptionSpec =
    OptionSpec::new("connect.timeout", OptionSpec::DURATION, "Timeout for connecting.").or("10 s");
pub(super) const REQUEST: OptionSpec = OptionSpec::new(
    "request.timeout",
    OptionSpec::DURATION,
    "Timeout for the response to one attempt; for lookups the default is 10 s.",
)
.or("30 s");
pub(super) const LOOKUP_REQUEST: OptionSpec = REQUEST.or("10 s");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &FORMAT,
    &HEADERS,
    &CA,
    &CONNECT,
    &REQUEST,
    &sink::METHOD,
    &sink::BATCH_FORMAT,
    &sink::BATCH_ROWS,
    &sink::BATCH_BYTES,
    &sink::BATCH_INTERVAL,
    &MAX_RETRIES,
    &ON_CLIENT_ERROR,
    &sink::IDEMPOTENCY_HEADER,
    &RESPONSE_BYTES,
    &source::INTERVAL,
    &source::MAX_PAGES,
    &source::LISTEN,
    &source::TOKEN,
    &source::CERTIFICATE,
    &source::KEY,
    &source::MAX_SIZE,
    &source::MAX_RATE,
    &source::LOG_SIZE,
    &source::LOG_ON_GAP,
];

/// Headers with credentials: their values must be secrets.
const SECRET: [&str; 3] = ["authorization", "proxy-authorization", "cookie"];

/// Headers that the HTTP client sets itself.
const OWN: [&str; 4] = ["content-length", "transfer-encoding", "host", "connection"];

/// Parses the HTTP table's option `'url'`, which must not contain a user name or password. It may contain `${secret:…}`
/// references and `{column}` placeholders. If the whole URL is one secret, only the worker can check it.
pub(super) fn url(options: &mut TableOptions, option: &OptionSpec) -> Result<SecretTemplate, OptionError> {
    let url = option.template(options)?.ok_or_else(|| option.missing(options))?;
    let text = url.as_str();
    let rest = text.strip_prefix("https://").or(text.strip_prefix("http://"));

    // The URL's text before an `@` may be a password, so the error message does not repeat it.
    let authority = rest.map_or(text, |rest| rest.split(['/', '?', '#']).next().unwrap_or(rest));
    if authority.contains('@') {
        let what = "option 'url': found a user before the host (user@host); put credentials in \
                    'headers.Authorization' as a '${secret:name}', not in the URL";
        return Err(option.error(options, what));
    }

    let gap = |c: char| c.is_whitespace() || c.is_control();
    let outside = |(at, part): (usize, &str)| match part.split_once('}') {
        Some((_, behind)) if at > 0 => behind.contains(gap),
        _ => part.contains(gap),
    };
    let whole = rest.is_some_and(|rest| !rest.is_empty()) && !text.split('{').enumerate().any(outside);
    if whole || url.is_only_reference() { Ok(url) } else { Err(option.unaccepted(options, text)) }
}

/// Parses `'tls.ca.pem'`, which would have no effect on a `url` without TLS.
pub(super) fn ca(options: &mut TableOptions, url: &SecretTemplate) -> Result<Option<SecretTemplate>, OptionError> {
    let ca = CA.template(options)?;
    if ca.is_some() && url.as_str().starts_with("http://") {
        return Err(CA.error(
            options,
            "option 'tls.ca.pem' is set, but 'url' does not use TLS; use 'https://…' or remove the certificate",
        ));
    }
    Ok(ca)
}

/// Parses `'headers.<name>'` and `'http.header.<name>'`.
pub(super) fn headers(options: &mut TableOptions) -> Result<Vec<(String, SecretTemplate)>, OptionError> {
    let mut headers = Vec::new();
    // Besides the prefix `headers.`, accept `http.header.`, which Flink's HTTP connector uses.
    for prefix in [HEADERS.name.trim_end_matches("NAME"), "http.header."] {
        for (name, _) in options.clone().with_prefix(prefix) {
            let key = format!("{prefix}{name}");
            if !is_header(&name) {
                return Err(options.error(&key, format!("option '{key}': '{name}' is not the name of a header")));
            }
            let lower = name.to_ascii_lowercase();
            if OWN.contains(&lower.as_str()) {
                let what = format!("option '{key}': the header '{name}' is set automatically; remove this option");
                return Err(options.error(&key, what));
            }
            let secret = SECRET.contains(&lower.as_str());
            let value = if secret { options.secret(&key)? } else { options.template(&key)? };
            headers.extend(value.map(|value| (name, value)));
        }
    }
    Ok(headers)
}

pub(super) fn is_header(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED: &str = URL.accepts;

    fn options(pairs: &[(&str, &str)]) -> TableOptions {
        TableOptions::new("t", pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    #[test]
    fn url_must_be_http_and_its_user_is_never_echoed() {
        for (text, expected) in [
            ("https://host", None),
            ("http://host/a@b?c=d@e", None),
            ("https://host/{my column}/x", None),
            ("https://host/${secret:token}", None),
            ("${secret:hook}", None),
            ("https://", Some(EXPECTED)),
            ("ftp://host", Some(EXPECTED)),
            ("https://host/a b", Some(EXPECTED)),
            ("https://host/{a}\n/{b}", Some(EXPECTED)),
            ("${secret:host}/path", Some(EXPECTED)),
            ("https://u:hunter2@host/x", Some("found a user before the host")),
            ("ftp://u:hunter2@host", Some("found a user before the host")),
            ("u:hunter2@host", Some("found a user before the host")),
            ("https:/u:hunter2@host", Some("found a user before the host")),
        ] {
            let found = url(&mut options(&[("url", text)]), &URL);
            match (found, expected) {
                (Ok(found), None) => assert_eq!(found.as_str(), text),
                (Err(error), Some(expected)) => {
                    assert!(error.message.contains(expected) && !error.message.contains("hunter2"), "{text}: {error}");
                }
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }

    #[test]
    fn headers_have_two_prefixes_and_credentials_must_be_secrets() {
        let mut given = options(&[
            ("headers.Authorization", "Bearer ${secret:token}"),
            ("http.header.X-Plant", "a"),
            ("headers.x!y", "b"),
        ]);
        let found = headers(&mut given).expect("well-formed");
        let found: Vec<_> = found.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(found, [("Authorization", "Bearer ${secret:token}"), ("x!y", "b"), ("X-Plant", "a")]);
        given.finish().expect("all were taken");
        for (key, expected) in [
            ("headers.Cookie", "found a secret in plain text"),
            ("http.header.Authorization", "found a secret in plain text"),
            ("headers.a b", "'a b' is not the name of a header"),
            ("http.header.", "'' is not the name of a header"),
            ("headers.Host", "is set automatically"),
        ] {
            let error = headers(&mut options(&[(key, "hunter2")])).expect_err(expected);
            assert!(error.key == key && error.message.contains(expected), "{key}: {error}");
            assert!(!error.message.contains("hunter2"), "{error}");
        }
    }
}
