//! The table options that sinks for web services share. The planner checks them with the same code that reads them on a worker.

use ef_proto::connector::{
    OnClientError, OptionError, OptionSpec, TableOptions, parse_duration_ms, parse_memory_bytes,
};
use ef_proto::secret::SecretTemplate;

const BYTES_MAX: u64 = 64 << 20;

/// Rows in a request if the table turns that limit off. The response, which may have an error for each, must stay bounded.
const ROWS_WITHOUT_LIMIT: u64 = 10_000;

pub const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'https://host:8086'",
    "Address of the service, or a secret that holds one.",
)
.required();
pub const USERNAME: OptionSpec = OptionSpec::new("username", OptionSpec::TEXT, "User name for Basic authentication.");
pub const CA: OptionSpec = OptionSpec::new(
    "tls.ca.pem",
    "PEM text",
    "CA certificates for verifying the server; defaults to the system's root certificates.",
);
/// The planner sets this option to the session's time zone, because workers have no session.
pub const TIME_ZONE: OptionSpec = OptionSpec::new(
    "sink.local-time-zone",
    "a name like 'Europe/Berlin', or 'GMT+01:00'",
    "Time zone of a TIMESTAMP_LTZ or now() in an index or measurement name; defaults to SET \
     'table.local-time-zone'.",
);
pub const PASSWORD: OptionSpec = OptionSpec::new("password", OptionSpec::SECRET, "Password for Basic authentication.");

/// The names under which one connector accepts the table options that all HTTP-based sinks share, such as batch size
/// and timeouts.
pub struct WebOptionNames {
    pub rows: OptionSpec,
    pub bytes: OptionSpec,
    pub interval: OptionSpec,
    pub retries: OptionSpec,
    pub refusal: OptionSpec,
    pub connect: OptionSpec,
    pub request: OptionSpec,
    /// Whether `0` and `-1` turn the limits on rows and bytes off, as in Flink's Elasticsearch connector.
    pub limits_turn_off: bool,
}

/// The names that the `http` sink uses for the shared options of web sinks.
pub const NAMES: WebOptionNames = WebOptionNames {
    rows: OptionSpec::new(
        "sink.batch.max-rows",
        OptionSpec::COUNT,
        "A request is sent when this many rows are buffered.",
    )
    .or("5000"),
    bytes: OptionSpec::new(
        "sink.batch.max-bytes",
        "a size from 1 byte to 64 mb like '256 kb', '1 mb'",
        "Maximum size of a request; a larger row is sent alone.",
    )
    .or("1 mb"),
    interval: OptionSpec::new(
        "sink.batch.interval",
        OptionSpec::DURATION,
        "Longest time that rows are buffered before a request is sent; `0 s` disables this limit.",
    )
    .or("1 s"),
    retries: OptionSpec::new(
        "sink.max-retries",
        "an integer, or unset to retry forever",
        "Maximum number of retries of a failed request; if unset, there is no limit.",
    ),
    refusal: OptionSpec::new(
        "sink.on-client-error",
        "'fail' or 'drop'",
        "How a rejected row is handled without an 'error.table': it fails the job, or is dropped, counted and logged.",
    )
    .or("fail"),
    connect: OptionSpec::new("connect.timeout", OptionSpec::DURATION, "Longest wait for a connection.").or("10 s"),
    request: OptionSpec::new("request.timeout", OptionSpec::DURATION, "Longest wait for the response to one attempt.")
        .or("30 s"),
    limits_turn_off: false,
};

/// The address, login, batching and retry options that all sinks for web services have.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "http"),
    allow(dead_code, reason = "without this feature, options are only validated by the planner")
)]
pub struct WebSinkOptions {
    pub url: SecretTemplate,
    pub login: Option<(String, SecretTemplate)>,
    pub ca: Option<SecretTemplate>,
    pub rows_max: u64,
    pub bytes_max: usize,
    pub interval_ms: u64,
    pub retries_max: Option<u32>,
    /// The shortest wait before a retry.
    pub retry_delay_ms: Option<u64>,
    pub on_refusal: OnClientError,
    pub connect_ms: u64,
    pub request_ms: u64,
}

impl WebSinkOptions {
    /// `url`: the option that holds the address. `refusal`: the accepted values of the option for rejected rows.
    pub fn read(
        options: &mut TableOptions,
        url: &OptionSpec,
        names: &WebOptionNames,
        refusal: &[(&str, OnClientError)],
    ) -> Result<WebSinkOptions, OptionError> {
        let off = |text: &str, most: u64| (names.limits_turn_off && matches!(text.trim(), "0" | "-1")).then_some(most);
        let size = |text: &str| parse_memory_bytes(text).filter(|bytes| (1..=BYTES_MAX).contains(bytes));
        let bytes = names.bytes.get(options, |text| off(text, BYTES_MAX).or(size(text)))?;

        // Reject a timeout of 0, which would leave no time for a response.
        let timeout = |options: &mut TableOptions, opt: &OptionSpec| {
            opt.get(options, |text| parse_duration_ms(text).filter(|ms| *ms > 0))
        };
        let address = address(options, url)?;
        let ca = CA.template(options)?;
        if ca.is_some() && address.as_str().starts_with("http://") {
            let what = format!("option 'tls.ca.pem' is set, but '{}' has no TLS, expected 'https://…'", url.name);
            return Err(CA.error(options, what));
        }

        Ok(WebSinkOptions {
            url: address,
            ca,
            login: login(options)?,
            rows_max: names.rows.get(options, |text| {
                off(text, ROWS_WITHOUT_LIMIT).or(text.trim().parse().ok().filter(|rows| *rows > 0))
            })?,
            bytes_max: usize::try_from(bytes).unwrap_or(usize::MAX),
            interval_ms: names.interval.duration_ms(options)?,
            retries_max: names.retries.read(options, |text| text.trim().parse().ok())?,
            retry_delay_ms: None,
            on_refusal: names
                .refusal
                .get(options, |text| refusal.iter().find(|(word, _)| *word == text).map(|(_, rule)| *rule))?,
            connect_ms: timeout(options, &names.connect)?,
            request_ms: timeout(options, &names.request)?,
        })
    }
}

fn login(options: &mut TableOptions) -> Result<Option<(String, SecretTemplate)>, OptionError> {
    let user = USERNAME.take(options);
    match (user, PASSWORD.secret(options)?) {
        (Some(user), Some(password)) => Ok(Some((user, password))),
        (None, None) => Ok(None),
        (Some(_), None) => Err(PASSWORD.missing(options)),
        (None, Some(_)) => Err(USERNAME.missing(options)),
    }
}

/// Reads the address, and checks that it has no user name, as far as is known here: it may refer to secrets, or be a
/// secret as a whole. Trailing slashes are removed.
fn address(options: &mut TableOptions, opt: &OptionSpec) -> Result<SecretTemplate, OptionError> {
    let url = opt.template(options)?.ok_or_else(|| opt.missing(options))?;
    let text = url.as_str();
    let rest = text.strip_prefix("https://").or(text.strip_prefix("http://"));

    // The part before an `@` may be a password, so the error does not quote it.
    if rest.unwrap_or(text).split('/').next().is_some_and(|authority| authority.contains('@')) {
        let what = format!(
            "option '{}': found a user before the host in the URL, expected the options 'username' and 'password'",
            opt.name
        );
        return Err(opt.error(options, what));
    }

    let gap = |c: char| c.is_whitespace() || c.is_control() || matches!(c, '?' | '#' | ';' | ',');
    let whole = rest.is_some_and(|rest| !rest.is_empty() && !rest.contains(gap));
    if !whole && !url.is_only_reference() {
        return Err(opt.unaccepted(options, text));
    }

    let text = text.trim_end_matches('/');
    SecretTemplate::parse(text).map_err(|error| opt.error(options, format!("option '{}': {error}", opt.name)))
}
