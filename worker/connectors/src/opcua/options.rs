//! Options of `'connector' = 'opcua'`.

use super::selection::{BrowsePattern, ListedNode, parse_nodes, parse_patterns};
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, units};
use ef_proto::secret::SecretTemplate;
use std::net::Ipv6Addr;
use std::ops::RangeInclusive;

const DEFAULT_PORT: u16 = 4840;
const HOUR_MS: u64 = 3_600_000;

const URL: OptionSpec = OptionSpec::new(
    "url",
    "an address like 'opc.tcp://host:4840'",
    "Address of the server. The addresses that it advertises are ignored.",
)
.required();
pub const NODES: OptionSpec = OptionSpec::new(
    "nodes",
    "node ids like 'ns=2;i=7' or 'nsu=urn:plant;s=Speed', separated by commas",
    "The variables to read, by id.",
);
pub const BROWSE: OptionSpec = OptionSpec::new(
    "browse",
    "paths like 'Line1/*/Temperature' or 'Line1/**', separated by commas",
    "The variables to read, by their path below Objects. `*` matches within a name, and `**` any number of levels.",
);
const SAMPLING: OptionSpec = OptionSpec::new(
    "sampling.interval",
    "a duration from '0 ms' to '1 h'",
    "How often the server checks a variable for a change; 0 is as often as it can.",
)
.or("1 s");
const DEADBAND: OptionSpec = OptionSpec::new(
    "deadband",
    "a number that is not negative, like '0.5'",
    "The server reports a number only if it has changed by more than this.",
)
.or("0");
const QUEUE_SIZE: OptionSpec = OptionSpec::new(
    "queue.size",
    "an integer from '2' to '1000000'",
    "How many changes of each variable the server keeps while the job is not connected.",
)
.or("1000");
pub const LIFETIME: OptionSpec = OptionSpec::new(
    "subscription.lifetime",
    "a duration from '10 s' to '24 h'",
    "How long the server keeps the subscription while the job is not connected.",
)
.or("10 min");
const SECURITY: OptionSpec =
    OptionSpec::new("security", "'sign-and-encrypt', 'sign' or 'none'", "How messages are protected.")
        .or("sign-and-encrypt");
pub const SERVER_CERTIFICATE: OptionSpec = OptionSpec::new(
    "server.cert.pem",
    "PEM text",
    "The server's own certificate, or two while you rotate it; required unless 'security' is 'none'.",
);
const CLIENT_CERTIFICATE: OptionSpec =
    OptionSpec::new("client.cert.pem", "PEM text", "The client's certificate; if unset, the worker generates one.");
const CLIENT_KEY: OptionSpec =
    OptionSpec::new("client.key.pem", OptionSpec::SECRET, "RSA key of the client's certificate.");
const USERNAME: OptionSpec =
    OptionSpec::new("username", OptionSpec::TEXT, "The user; if unset, the login is anonymous.");
const PASSWORD: OptionSpec = OptionSpec::new("password", OptionSpec::SECRET, "The password of that user.");
const LOG_SIZE: OptionSpec = OptionSpec::new(
    "ingest.log.max-size",
    "a size of at least '64 mb'",
    "Maximum size of the on-disk log of values; while it is full, changes wait in the server's queues.",
)
.or("1 gb");

pub const OPTIONS: &[&OptionSpec] = &[
    &URL,
    &NODES,
    &BROWSE,
    &SAMPLING,
    &DEADBAND,
    &QUEUE_SIZE,
    &LIFETIME,
    &SECURITY,
    &SERVER_CERTIFICATE,
    &CLIENT_CERTIFICATE,
    &CLIENT_KEY,
    &USERNAME,
    &PASSWORD,
    &LOG_SIZE,
];

/// The names of the [`SubscriptionOptions`].
pub const SUBSCRIPTION_OPTIONS: [&str; 6] =
    [NODES.name, BROWSE.name, SAMPLING.name, DEADBAND.name, QUEUE_SIZE.name, LIFETIME.name];

/// The options of an `opcua` table.
#[derive(Clone, Debug)]
pub struct OpcUaOptions {
    pub server: OpcUaServerOptions,
    pub subscription: SubscriptionOptions,
    pub log_bytes: u64,
}

/// How to reach the server and log in.
#[derive(Clone, Debug)]
pub struct OpcUaServerOptions {
    pub address: EndpointAddress,
    pub security: MessageSecurity,
    pub server_certificates: Option<SecretTemplate>,
    /// The certificate and its key.
    pub client_identity: Option<(SecretTemplate, SecretTemplate)>,
    /// The user and the password.
    pub login: Option<(SecretTemplate, SecretTemplate)>,
}

/// The option `'url'`.
#[derive(Clone, Debug)]
pub struct EndpointAddress {
    pub url: String,
    pub host: String,
    pub port: u16,
}

/// The option `'security'`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageSecurity {
    SignAndEncrypt,
    Sign,
    None,
}

/// The options whose change needs a new subscription.
#[derive(Clone, Debug)]
pub struct SubscriptionOptions {
    pub nodes: Vec<ListedNode>,
    pub patterns: Vec<BrowsePattern>,
    pub sampling_ms: u64,
    pub deadband: f64,
    pub queue_size: u32,
    pub lifetime_ms: u64,
}

impl OpcUaOptions {
    pub fn parse(options: &mut TableOptions) -> Result<OpcUaOptions, OptionError> {
        Ok(OpcUaOptions {
            server: OpcUaServerOptions::parse(options)?,
            subscription: SubscriptionOptions::parse(options)?,
            log_bytes: LOG_SIZE
                .get(options, |text| units::parse_memory_bytes(text).filter(|size| *size >= 64 << 20))?,
        })
    }

    /// Requires the options that `efctl sample` helps to find.
    pub fn check_complete(&self, options: &TableOptions) -> Result<(), OptionError> {
        if self.subscription.is_empty() {
            let problem = "option 'nodes' or 'browse' is missing; `efctl sample` lists the nodes of a server";
            return Err(NODES.error(options, problem));
        }
        if self.server.lacks_certificate() {
            let problem = "option 'server.cert.pem' is missing; `efctl sample` shows the server's certificate, and \
                           'security' = 'none' connects without any protection";
            return Err(SERVER_CERTIFICATE.error(options, problem));
        }
        Ok(())
    }
}

impl OpcUaServerOptions {
    fn parse(options: &mut TableOptions) -> Result<OpcUaServerOptions, OptionError> {
        if URL.peek(options).is_some_and(|url| url.contains('@')) {
            return Err(URL.error(options, "option 'url' must not contain a login; set 'username' and 'password'"));
        }

        let modes = [
            ("sign-and-encrypt", MessageSecurity::SignAndEncrypt),
            ("sign", MessageSecurity::Sign),
            ("none", MessageSecurity::None),
        ];
        let server = OpcUaServerOptions {
            address: URL.get(options, parse_address)?,
            security: SECURITY.choice(options, modes)?,
            server_certificates: SERVER_CERTIFICATE.template(options)?,
            client_identity: parse_credential(options, &CLIENT_CERTIFICATE, &CLIENT_KEY)?,
            login: parse_credential(options, &USERNAME, &PASSWORD)?,
        };

        let has_certificate = server.server_certificates.is_some() || server.client_identity.is_some();
        if server.security == MessageSecurity::None && has_certificate {
            return Err(SECURITY.error(options, "'security' = 'none' checks no certificates; remove it, or them"));
        }
        Ok(server)
    }

    pub fn lacks_certificate(&self) -> bool {
        self.security != MessageSecurity::None && self.server_certificates.is_none()
    }
}

impl SubscriptionOptions {
    fn parse(options: &mut TableOptions) -> Result<SubscriptionOptions, OptionError> {
        let nodes = match NODES.take(options) {
            Some(list) => parse_nodes(&list).map_err(|invalid| NODES.unaccepted(options, invalid))?,
            None => Vec::new(),
        };

        Ok(SubscriptionOptions {
            nodes,
            patterns: BROWSE.read(options, parse_patterns)?.unwrap_or_default(),
            sampling_ms: parse_within(options, &SAMPLING, units::parse_duration_ms, 0..=HOUR_MS)?,
            deadband: parse_within(options, &DEADBAND, units::parse_number, 0.0..=f64::MAX)?,
            queue_size: parse_within(options, &QUEUE_SIZE, units::parse_number, 2..=1_000_000)?,
            lifetime_ms: parse_within(options, &LIFETIME, units::parse_duration_ms, 10_000..=24 * HOUR_MS)?,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty() && self.patterns.is_empty()
    }

    /// A hash that is stored with the subscription, so it must be the same in later releases.
    pub fn compute_fingerprint(&self) -> u64 {
        let SubscriptionOptions { nodes, patterns, sampling_ms, deadband, queue_size, lifetime_ms } = self;
        let mut text = format!("{sampling_ms} {deadband} {queue_size} {lifetime_ms} {}", nodes.len());
        for name in nodes.iter().map(|node| &node.text).chain(patterns.iter().map(|pattern| &pattern.text)) {
            text.extend(["\n", name]);
        }
        ef_proto::keys::hash_bytes(text.as_bytes())
    }
}

fn parse_within<T: PartialOrd>(
    options: &mut TableOptions,
    option: &OptionSpec,
    parse: fn(&str) -> Option<T>,
    range: RangeInclusive<T>,
) -> Result<T, OptionError> {
    option.get(options, |text| parse(text).filter(|value| range.contains(value)))
}

/// Parses two options that need each other.
fn parse_credential(
    options: &mut TableOptions,
    public: &OptionSpec,
    secret: &OptionSpec,
) -> Result<Option<(SecretTemplate, SecretTemplate)>, OptionError> {
    match (public.template(options)?, secret.secret(options)?) {
        (Some(_), None) => Err(secret.missing(options)),
        (None, Some(_)) => Err(public.missing(options)),
        (public, secret) => Ok(public.zip(secret)),
    }
}

fn parse_address(url: &str) -> Option<EndpointAddress> {
    let authority = url.strip_prefix("opc.tcp://")?.split('/').next()?;
    let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)?),
        None => (authority, DEFAULT_PORT),
    };

    let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let is_valid = match ipv6 {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    is_valid.then(|| EndpointAddress { url: url.into(), host: ipv6.unwrap_or(host).into(), port })
}
