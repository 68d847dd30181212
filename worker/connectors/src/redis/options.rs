//! Options of `'connector' = 'redis'` that sinks and lookups share: the server, the login, and how a key is made of values.

use super::sink_options as sink;
use ef_formats::options as format_options;
use ef_proto::connector::units::host_and_port;
use ef_proto::connector::{
    MAX_RETRIES, ON_CLIENT_ERROR, OptionError, OptionSpec, RedisServerOptions, TableOptions, parse_duration_ms,
};

const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'redis://host:6379/0' or 'rediss://host:6380'",
    "Address of the server, and the number of a database.",
)
.required();
const USERNAME: OptionSpec =
    OptionSpec::new("username", OptionSpec::TEXT, "User name for logging in to the Redis server.");
const PASSWORD: OptionSpec = OptionSpec::new("password", OptionSpec::SECRET, "The user's password, as a secret.");
const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the server, or its own certificate. Defaults to the system's root certificates.",
);
const CONNECT: OptionSpec =
    OptionSpec::new("connect.timeout", OptionSpec::DURATION, "Timeout for connecting.").or("10 s");
const COMMAND: OptionSpec =
    OptionSpec::new("command.timeout", OptionSpec::DURATION, "Timeout for a response.").or("10 s");

/// An alias of the Redis timeout option, under the name that the HTTP connector uses for its timeout.
const REQUEST: OptionSpec = OptionSpec { name: "request.timeout", help: "The same as command.timeout.", ..COMMAND };
const KEY_PREFIX: OptionSpec =
    OptionSpec::new("key.prefix", OptionSpec::TEXT, "Prefix of each Redis key, before the PRIMARY KEY values.").or("");
const KEY_SEPARATOR: OptionSpec = OptionSpec::new(
    "key.separator",
    "text that is not empty and has no backslash",
    "Separator between the PRIMARY KEY values in a Redis key.",
)
.or(":");
const FORMAT: OptionSpec = OptionSpec {
    required: false,
    help: "Format that encodes the whole row as the Redis value; if unset, a string is the only non-key column.",
    ..format_options::FORMAT
};

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &sink::MODE,
    &FORMAT,
    &USERNAME,
    &PASSWORD,
    &CA,
    &KEY_PREFIX,
    &KEY_SEPARATOR,
    &sink::KEY,
    &sink::KEY_FROM_PRIMARY_KEY,
    &sink::TTL,
    &sink::STREAM_MAXLEN,
    &CONNECT,
    &COMMAND,
    &REQUEST,
    &sink::FLUSH_ROWS,
    &sink::FLUSH_INTERVAL,
    &sink::GUARANTEE,
    &MAX_RETRIES,
    &ON_CLIENT_ERROR,
];

pub(super) fn parse_server_options(options: &mut TableOptions) -> Result<RedisServerOptions, OptionError> {
    let url = URL.text(options)?;
    // The URL's text before an `@` may be a password, so the error message does not repeat it.
    if url.contains('@') {
        let what = "option 'url': found a user before the host (user@host); put credentials in 'username' and \
                    'password' = '${secret:name}', not in the URL";
        return Err(URL.error(options, what));
    }

    let Some((tls, host, port, database)) = address(&url) else {
        return Err(URL.unaccepted(options, &url));
    };

    let ca = CA.template(options)?;
    if ca.is_some() && !tls {
        return Err(CA.error(options, "option 'tls.ca.pem' is set, but 'url' has no TLS, expected 'rediss://…'"));
    }

    let username = USERNAME.template(options)?;
    let password = PASSWORD.secret(options)?;
    if username.is_some() && password.is_none() {
        let what = "option 'username' is set and 'password' is missing; add 'password' = '${secret:name}'";
        return Err(PASSWORD.error(options, what));
    }

    let connect_timeout_ms = CONNECT.timeout_ms(options)?;
    let request_timeout_ms = REQUEST.timeout_ms(options)?;
    let command_timeout_ms = COMMAND.given(options, parse_duration_ms)?.filter(|ms| *ms > 0);
    let command_timeout_ms = command_timeout_ms.unwrap_or(request_timeout_ms);
    Ok(RedisServerOptions { host, port, database, tls, ca, username, password, connect_timeout_ms, command_timeout_ms })
}

/// Parses `'key.prefix'` and `'key.separator'`.
pub(super) fn parse_key_layout(options: &mut TableOptions) -> Result<(String, String), OptionError> {
    let separator =
        KEY_SEPARATOR.get(options, |text| (!text.is_empty() && !text.contains('\\')).then(|| text.to_owned()))?;
    Ok((KEY_PREFIX.text(options)?, separator))
}

/// Parses `redis://host[:port][/database]`.
fn address(url: &str) -> Option<(bool, String, u16, u32)> {
    let (tls, rest) = match url.strip_prefix("redis://") {
        Some(rest) => (false, rest),
        None => (true, url.strip_prefix("rediss://")?),
    };
    let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
    let database = if database.is_empty() { 0 } else { database.parse().ok()? };
    let (host, port) = host_and_port(authority, 6379)?;
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_' | ':');
    (!host.is_empty() && host.chars().all(legal)).then(|| (tls, host.to_owned(), port, database))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(pairs: &[(&str, &str)]) -> Result<RedisServerOptions, OptionError> {
        let map = pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        parse_server_options(&mut TableOptions::new("t", map))
    }

    #[test]
    fn addresses_have_a_host_and_may_have_port_and_database() {
        for (url, expected) in [
            ("redis://localhost", Some((false, "localhost", 6379, 0))),
            ("rediss://a-b.example:1/15", Some((true, "a-b.example", 1, 15))),
            ("redis://[::1]:7000", Some((false, "::1", 7000, 0))),
            ("redis://10.0.0.1/", Some((false, "10.0.0.1", 6379, 0))),
            ("redis://", None),
            ("redis://host:0", None),
            ("redis://host:70000", None),
            ("redis://host/x", None),
            ("redis://ho st", None),
            ("http://host", None),
            ("host:6379", None),
        ] {
            let found = address(url);
            let found = found.as_ref().map(|(tls, host, port, database)| (*tls, host.as_str(), *port, *database));
            assert_eq!(found, expected, "{url}");
        }
    }

    #[test]
    fn a_password_in_the_address_is_refused_and_not_repeated() {
        let error = parse(&[("url", "redis://u:hunter2@host")]).expect_err("refused");
        assert!(
            error.message.contains("found a user before the host") && !error.message.contains("hunter2"),
            "{error}"
        );
    }

    #[test]
    fn certificates_need_an_address_with_tls() {
        assert!(parse(&[("url", "rediss://h"), ("tls.ca.pem", "x")]).expect("it has TLS").ca.is_some());
        let error = parse(&[("url", "redis://h"), ("tls.ca.pem", "x")]).expect_err("refused");
        assert!(error.message.contains("expected 'rediss://…'"), "{error}");
    }

    #[test]
    fn command_timeout_has_two_names() {
        let none: &[(&str, &str)] = &[];
        for (more, expected) in [
            (none, 10_000),
            (&[("request.timeout", "2 s")], 2_000),
            (&[("command.timeout", "3 s")], 3_000),
            (&[("command.timeout", "3 s"), ("request.timeout", "2 s")], 3_000),
            (&[("request.timeout", "0 s")], 10_000),
        ] {
            let server = parse(&[&[("url", "redis://h")][..], more].concat()).expect("known");
            assert_eq!(server.command_timeout_ms, expected, "{more:?}");
        }
    }
}
