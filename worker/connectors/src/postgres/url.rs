//! Parses the URL of a PostgreSQL server, as libpq and the JDBC driver write it.

use std::net::IpAddr;

/// Whether a connection to PostgreSQL is encrypted, and how the server's certificate is verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostgresSslMode {
    Disable,
    /// Encrypted if the server allows it. The certificate is not verified.
    Prefer,
    /// Always encrypted. Unlike libpq, EdgeFlow verifies the certificate in this mode too.
    Require,
    VerifyCa,
    VerifyFull,
}

/// The parts of a PostgreSQL URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PostgresUrl {
    pub host: String,
    pub port: u16,
    pub database: String,
    pub ssl_mode: Option<PostgresSslMode>,
    /// The login must be bound to the TLS connection (`channel_binding=require`).
    pub requires_channel_binding: bool,
    /// The schemas in which unqualified names are looked up (`currentSchema`).
    pub search_path: Option<String>,
    pub user: Option<String>,
    pub connect_timeout_ms: Option<u64>,
    pub socket_timeout_ms: Option<u64>,
}

/// Parameters that only tune the JDBC driver or libpq, and have no effect on the rows.
const IGNORED: &[&str] = &[
    "ApplicationName",
    "application_name",
    "assumeMinServerVersion",
    "autoReconnect",
    "autosave",
    "binaryTransfer",
    "characterEncoding",
    "defaultRowFetchSize",
    "preferQueryMode",
    "prepareThreshold",
    "preparedStatementCacheQueries",
    "preparedStatementCacheSizeMiB",
    "reWriteBatchedInserts",
    "stringtype",
    "tcpKeepAlive",
    "useUnicode",
];

impl PostgresUrl {
    /// Parses a URL. Err: a description of what was expected.
    pub fn parse(url: &str) -> Result<PostgresUrl, String> {
        let (address, parameters) = url.split_once('?').unwrap_or((url, ""));
        let parsed = PostgresUrl::address(address);
        let mut parsed = parsed.ok_or("an address like 'postgresql://host:5432/database', with one host")?;
        for parameter in parameters.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let value = decode(value).ok_or_else(|| format!("URL-encoded text in `{name}`"))?;
            parsed.set(name, value)?;
        }
        Ok(parsed)
    }

    /// Whether the server is on this machine, so that connections cross no network.
    pub fn is_loopback(&self) -> bool {
        self.host.eq_ignore_ascii_case("localhost") || self.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
    }

    fn address(url: &str) -> Option<PostgresUrl> {
        let url = url.strip_prefix("jdbc:").unwrap_or(url);
        let rest = url.strip_prefix("postgresql://").or(url.strip_prefix("postgres://"))?;
        let (authority, database) = rest.split_once('/')?;
        let (host, port) = match authority.strip_prefix('[') {
            Some(six) => six.split_once(']').map(|(host, port)| (host, port.strip_prefix(':')))?,
            None => authority.split_once(':').map_or((authority, None), |(host, port)| (host, Some(port))),
        };
        let port = port.map_or(Some(5432), |port| port.parse().ok().filter(|port| *port > 0))?;
        let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
        if host.is_empty() || !host.chars().all(legal) || database.is_empty() || database.contains('/') {
            return None;
        }
        Some(PostgresUrl { host: host.to_owned(), port, database: decode(database)?, ..PostgresUrl::default() })
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        let expected = |values: &str| format!("{values} for `{name}`");
        // To both drivers, 0 seconds means no limit. Here it selects the option's default.
        let timeout_ms = || match value.parse::<u32>() {
            Ok(seconds) => Ok((seconds > 0).then_some(u64::from(seconds) * 1000)),
            Err(_) => Err(expected("a number of seconds")),
        };

        match name {
            "sslmode" => {
                self.ssl_mode = Some(match value.as_str() {
                    "disable" => PostgresSslMode::Disable,
                    "allow" | "prefer" => PostgresSslMode::Prefer,
                    "require" => PostgresSslMode::Require,
                    "verify-ca" => PostgresSslMode::VerifyCa,
                    "verify-full" => PostgresSslMode::VerifyFull,
                    _ => return Err(expected("disable, allow, prefer, require, verify-ca or verify-full")),
                });
            }
            "ssl" => match value.as_str() {
                "" | "true" => self.ssl_mode = self.ssl_mode.or(Some(PostgresSslMode::VerifyFull)),
                "false" => {}
                _ => return Err(expected("true or false")),
            },
            "channel_binding" | "channelBinding" => match value.as_str() {
                "require" => self.requires_channel_binding = true,
                "prefer" | "disable" => {}
                _ => return Err(expected("disable, prefer or require")),
            },
            "currentSchema" => self.search_path = Some(value),
            "user" => self.user = Some(value),
            "connectTimeout" | "connect_timeout" | "loginTimeout" => self.connect_timeout_ms = timeout_ms()?,
            "socketTimeout" => self.socket_timeout_ms = timeout_ms()?,
            "sslrootcert" => return Err("the option 'tls.ca.pem' in place of `sslrootcert`".into()),
            _ if IGNORED.contains(&name) => {}
            _ => {
                return Err(format!(
                    "no `{name}`; the parameters are sslmode, ssl, channel_binding, currentSchema, user, connectTimeout \
                     and socketTimeout"
                ));
            }
        }
        Ok(())
    }
}

/// Replaces each `%XX` by its byte. None: the result is not text that PostgreSQL can store.
fn decode(text: &str) -> Option<String> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (hex, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(hex, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

#[cfg(test)]
mod tests {
    use super::PostgresSslMode::{Disable, Prefer, Require, VerifyFull};
    use super::*;

    #[test]
    fn addresses_are_those_of_libpq_and_of_jdbc() {
        for (url, expected) in [
            ("postgresql://db/plant", Some(("db", 5432, "plant", None))),
            ("jdbc:postgresql://10.0.0.1:6432/my%20plant", Some(("10.0.0.1", 6432, "my plant", None))),
            ("postgres://[::1]:1/p?sslmode=require", Some(("::1", 1, "p", Some(Require)))),
            ("postgresql://db/plant?sslmode=disable&ssl=true", Some(("db", 5432, "plant", Some(Disable)))),
            ("postgresql://db/plant?ssl=true&sslmode=prefer", Some(("db", 5432, "plant", Some(Prefer)))),
            ("postgresql://db/plant?ssl", Some(("db", 5432, "plant", Some(VerifyFull)))),
            ("postgresql://db/plant?sslmode=yes", None),
            ("postgresql://db/plant%", None),
            ("postgresql://db/plant%00", None),
            ("postgresql://db", None),
            ("postgresql://db/", None),
            ("postgresql://a,b/plant", None),
            ("postgresql://db:0/plant", None),
            ("mysql://db/plant", None),
        ] {
            let found = PostgresUrl::parse(url).ok();
            let found = found.as_ref().map(|url| (&*url.host, url.port, &*url.database, url.ssl_mode));
            assert_eq!(found, expected, "{url}");
        }
    }

    #[test]
    fn parameters_are_applied_ignored_or_named_in_the_error() {
        let url = "jdbc:postgresql://db/p?currentSchema=a%2Cb&stringtype=unspecified&reWriteBatchedInserts=true\
                   &channel_binding=require&connectTimeout=3&socketTimeout=0";
        let url = PostgresUrl::parse(url).expect("known parameters");
        assert_eq!((url.search_path.as_deref(), url.requires_channel_binding), (Some("a,b"), true));
        assert_eq!((url.connect_timeout_ms, url.socket_timeout_ms), (Some(3000), None));
        let error = PostgresUrl::parse("postgresql://db/p?sslcert=me.crt").expect_err("it would have no effect");
        assert!(error.starts_with("no `sslcert`"), "{error}");
    }
}
