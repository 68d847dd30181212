//! Parses a coordinator's address: `https://HOST:PORT`, `http://HOST:PORT`, `HOST:PORT`, `HOST`, or the path of its
//! data directory or of the socket in it. No I/O.

use ef_proto::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use tonic::transport::Uri;

const PORT_DEFAULT: u16 = 7070;

/// A coordinator's network address, or the path of its local data directory or Unix socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CoordinatorAddress {
    Network { tls: bool, host: String, port: u16 },
    Path(PathBuf),
}

impl CoordinatorAddress {
    /// Parses comma-separated addresses. Without a scheme, connections to other machines use TLS unless `insecure`.
    /// `exists` checks whether a path exists.
    pub(super) fn parse_all(
        text: &str,
        insecure: bool,
        exists: &dyn Fn(&Path) -> bool,
    ) -> Result<Vec<CoordinatorAddress>, Error> {
        let text = text.trim();
        // Check whether the address is a file path before splitting it at commas, because a path may contain commas.
        let is_path = text.contains('/') && !text.contains("://") && exists(Path::new(text));
        if text.starts_with(['/', '.']) || is_path {
            return Ok(vec![CoordinatorAddress::Path(text.into())]);
        }

        let each = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        let found: Vec<CoordinatorAddress> =
            each.map(|text| CoordinatorAddress::parse(text, insecure)).collect::<Result<_, _>>()?;
        if found.is_empty() {
            let accepted = super::URL_DEFAULT;
            return Err(Error::invalid(format!("no coordinator URL is given; expected a URL such as {accepted}")));
        }
        Ok(found)
    }

    fn parse(text: &str, insecure: bool) -> Result<CoordinatorAddress, Error> {
        let wrong = |what: &dyn fmt::Display| {
            let accepted = "expected a URL such as http://127.0.0.1:7070";
            Error::invalid(format!("`{text}` is not a coordinator URL: {what}; {accepted}"))
        };
        let full = if text.contains("://") { text.to_string() } else { format!("any://{text}") };
        let uri: Uri = full.parse().map_err(|e| wrong(&e))?;
        if uri.path_and_query().is_some_and(|path| path != "/") {
            return Err(wrong(&"nothing may follow the port"));
        }

        let authority = uri.authority().ok_or_else(|| wrong(&"the URL has no host"))?;
        if authority.as_str().contains('@') {
            return Err(wrong(&"the URL must not contain a user name"));
        }

        let host = authority.host().to_string();
        // `port_u16` also returns None for an out-of-range port such as 70000.
        let rest = authority.as_str().strip_prefix(&host).unwrap_or_default();
        let port = match (rest.strip_prefix(':'), authority.port_u16()) {
            (None, _) => PORT_DEFAULT,
            (Some(_), Some(port)) if port > 0 => port,
            (Some(port), _) => return Err(wrong(&format_args!("`{port}` is not a port"))),
        };
        if host.is_empty() {
            return Err(wrong(&"the URL has no host"));
        }

        let plain = insecure || is_loopback(&host);
        let tls = match uri.scheme_str() {
            Some("any") => !plain,
            Some("https") => true,
            Some("http") if plain => false,
            Some("http") => {
                return Err(Error::invalid(format!(
                    "`{text}` is on another machine, and without encryption the traffic could be read and \
                     changed in transit; use https://{host}:{port}, or pass --insecure to connect without \
                     encryption"
                )));
            }
            scheme => return Err(wrong(&format_args!("the scheme `{}` is not known", scheme.unwrap_or_default()))),
        };
        Ok(CoordinatorAddress::Network { tls, host, port })
    }

    /// Whether connections to this address use TLS.
    pub(super) fn is_encrypted(&self) -> bool {
        matches!(self, CoordinatorAddress::Network { tls: true, .. })
    }

    pub(super) fn is_loopback(&self) -> bool {
        matches!(self, CoordinatorAddress::Network { host, .. } if is_loopback(host))
    }

    /// `HOST:PORT` for use on other machines. None for a loopback address or a path.
    pub(super) fn for_others(&self) -> Option<String> {
        match self {
            CoordinatorAddress::Network { host, port, .. } if !is_loopback(host) => Some(format!("{host}:{port}")),
            _ => None,
        }
    }

    /// The URL of the same host and port, with or without TLS.
    pub(super) fn with_tls(&self, tls: bool) -> String {
        match self {
            CoordinatorAddress::Network { host, port, .. } => {
                format!("{}://{host}:{port}", if tls { "https" } else { "http" })
            }
            CoordinatorAddress::Path(path) => path.display().to_string(),
        }
    }
}

impl fmt::Display for CoordinatorAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.with_tls(self.is_encrypted()))
    }
}

/// Whether the host is a loopback address or `localhost`. Other host names are not resolved, because they could point
/// to another machine.
fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    bare.eq_ignore_ascii_case("localhost") || bare.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_data(path: &Path) -> bool {
        path == Path::new("cloud/data")
    }

    #[test]
    fn addresses_are_read_with_and_without_scheme_and_port() {
        let cases = [
            ("http://127.0.0.1:7070", false, "http://127.0.0.1:7070"),
            ("http://127.0.0.1:7070/", false, "http://127.0.0.1:7070"),
            ("127.1.2.3:80", false, "http://127.1.2.3:80"),
            ("localhost", false, "http://localhost:7070"),
            ("http://[::1]:9", false, "http://[::1]:9"),
            ("https://localhost", false, "https://localhost:7070"),
            ("http://10.0.0.1:7070", true, "http://10.0.0.1:7070"),
            ("10.0.0.1", true, "http://10.0.0.1:7070"),
            ("10.0.0.1", false, "https://10.0.0.1:7070"),
            ("https://10.0.0.1:7070", true, "https://10.0.0.1:7070"),
            ("coordinator.example", false, "https://coordinator.example:7070"),
            ("localhost.example:1", false, "https://localhost.example:1"),
            ("/data/a,b", false, "/data/a,b"),
            ("./data", false, "./data"),
            ("cloud/data", false, "cloud/data"),
            (" a:1 , localhost:2,", false, "https://a:1,http://localhost:2"),
        ];
        for (text, insecure, expected) in cases {
            let found =
                CoordinatorAddress::parse_all(text, insecure, &is_data).unwrap_or_else(|e| panic!("{text}: {e}"));
            assert_eq!(
                found.iter().map(CoordinatorAddress::to_string).collect::<Vec<_>>().join(","),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_address_error_shows_accepted_form() {
        let cases = [
            ("http://h:1", "use https://h:1"),
            ("ftp://h:1", "`ftp`"),
            ("http://h:70000", "`70000` is not a port"),
            ("http://h:0", "`0` is not a port"),
            ("http://h:1/path", "nothing may follow"),
            ("http://user@h:1", "user"),
            ("http://", "a URL such as http://127.0.0.1:7070"),
            ("cloud/other", "nothing may follow"),
            ("a b", "a URL such as http://127.0.0.1:7070"),
            (" , ", "a URL such as http://127.0.0.1:7070"),
        ];
        for (text, part) in cases {
            let error = CoordinatorAddress::parse_all(text, false, &is_data).expect_err(text);
            assert!(error.message.contains(part), "{text}: {error}");
        }
    }
}
