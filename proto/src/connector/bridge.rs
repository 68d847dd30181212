//! `'connector' = 'bridge'`: carries rows from a site to its parent.

use super::options::{OptionError, TableOptions};
use super::{OptionSpec, units};
use crate::ids::OperatorId;
use serde::{Deserialize, Serialize};

/// The keys of the METADATA columns that a table of this connector may declare.
pub const METADATA: &[&str] = &[super::SITE];

const NAME: &str = "a name of at most 200 characters like 'readings' or 'plant-a/line-3'";
const ADDRESS: &str = "an address of this machine like '127.0.0.1:7080', because the connection is not encrypted";
const LOG: &str = "a size of at least 4 mb like '64 mb', '10 gb'";
const LOG_BYTES_MIN: u64 = 4 << 20;
const RATE_MIN: u64 = 1 << 10;

const STREAM: OptionSpec = OptionSpec::new(
    "stream",
    NAME,
    "Name of the bridge's stream; the sending and the receiving table must use the same name.",
)
.required();
const SITE: OptionSpec = OptionSpec::new("site", NAME, "At the site: the name under which this site sends its rows.");
const SITE_ADDRESS: OptionSpec =
    OptionSpec::new("address", ADDRESS, "At the site: the address on which the bridge table in the cloud listens.");
const LOG_SIZE: OptionSpec =
    OptionSpec::new("log.max-size", LOG, "At the site: disk space for buffered rows.").or("1 gb");
const LISTEN: OptionSpec = OptionSpec::new(
    "listen",
    ADDRESS,
    "In the cloud: address and port on which the table accepts connections from sites.",
);
const ON_GAP: OptionSpec = OptionSpec::new(
    "on-gap",
    "'fail' or 'continue'",
    "In the cloud: what happens when a site has deleted rows that were not read yet: the job fails, or \
     counts them as lost and continues.",
)
.or("fail");

/// All options of the connector.
pub const OPTIONS: &[&OptionSpec] = &[&STREAM, &SITE, &SITE_ADDRESS, &LOG_SIZE, &LISTEN, &ON_GAP];

pub(super) const OFFLINE_SIZE: OptionSpec = OptionSpec::new(
    "offline.max-size",
    LOG,
    "Disk space at a site for rows that are buffered for sending to the parent coordinator.",
)
.or("1 gb");
pub(super) const OFFLINE_ON_FULL: OptionSpec = OptionSpec::new(
    "offline.on-full",
    "'wait' or 'drop-oldest'",
    "What a site does when its buffer (offline.max-size) is full: the job waits, or the oldest rows are dropped.",
)
.or("wait");
pub(super) const RATE_LIMIT: OptionSpec = OptionSpec::new(
    "link.rate-limit",
    "bytes per second, at least 1 kb, like '64 kb', '1 mb'",
    "Maximum bytes per second that a site sends.",
);
pub(super) const PRIORITY: OptionSpec = OptionSpec::new(
    "link.priority",
    "'normal' or 'high'",
    "With high, a site sends this table's rows to the parent coordinator before those of other tables.",
)
.or("normal");

/// Maximum size of a message that carries rows from a site to its parent. It applies to both ends, and to the
/// coordinators that relay the message.
pub const BRIDGE_MESSAGE_BYTES_MAX: usize = 128 << 20;

/// Options of the `bridge` sink, which sends rows from a site to its parent. Rows stay on the site's disk until a
/// checkpoint of the parent covers them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeSinkOptions {
    /// The name of the row stream, which must be the same at the sending site and at its parent.
    pub stream: String,
    /// The name under which the site sends rows to its parent. Two jobs that send to the same table there need different names.
    pub site: String,
    /// The address of the parent's table that receives the rows. Empty: the worker's own coordinator relays them to the parent.
    pub address: String,
    /// `'log.max-size'`: disk space for buffered rows.
    pub log_bytes: u64,
    /// If set, the oldest rows are dropped when the on-disk buffer of unsent rows is full. Otherwise the job blocks.
    #[serde(default)]
    pub drops_oldest: bool,
    /// Maximum bytes per second that this process sends over all its row streams to the parent.
    #[serde(default)]
    pub rate_limit: Option<u64>,
    /// This stream's rows are sent to the parent before those of the site's other streams.
    #[serde(default)]
    pub urgent: bool,
    #[serde(default, skip_serializing_if = "BridgeReaders::is_empty")]
    pub readers: BridgeReaders,
}

/// What a site's operators must know about the operators that read their results in higher tiers. Each field is set only
/// where it changes what the site does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeReaders {
    /// Some keep state, so an idle site must send each result once, and before it reports being idle.
    pub keep_state: bool,
    /// Some fill gaps up to the newest row, when the input ends.
    pub fill_gaps: bool,
}

impl BridgeReaders {
    fn is_empty(&self) -> bool {
        *self == BridgeReaders::default()
    }
}

/// A table's options for sending its rows from a site to the parent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UplinkOptions {
    /// `'offline.max-size'`: disk space for the rows that are buffered for the parent.
    pub log_bytes: Option<u64>,
    /// `'offline.on-full' = 'drop-oldest'`: a full buffer drops its oldest rows instead of blocking the job.
    pub drops_oldest: bool,
    /// `'link.rate-limit'`: maximum bytes per second that the site sends.
    pub rate_limit: Option<u64>,
    /// `'link.priority' = 'high'`: these rows are sent before those of other tables.
    pub urgent: bool,
}

/// Options of the `bridge` source, which receives the rows that child sites send to their parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeSourceOptions {
    pub stream: String,
    /// The address and port on which the source accepts rows from child sites. Empty: they connect through the worker's
    /// own gRPC service.
    pub listen: String,
    pub on_gap: BridgeGapPolicy,
    /// `'offline.max-hold'` of the table at the sites: a site that is offline for longer no longer holds back the parent's event
    /// time. `None`: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_hold_ms: Option<u64>,
    /// `'watermark.max-behind'` of the table at the sites. `None`: the default. 0: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_behind_ms: Option<u64>,
    /// `None`: the rows have no known event time, so those that a restored site sends again are not recognised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub row_time: Option<BridgeRowTime>,
    /// The sites' watermarks are readings of their clocks, so one that is ahead of the parent's clock is wrong.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_clock: bool,
    /// The sources at the sites whose watermarks the stream carries. Only set if one of them can become idle and also feeds
    /// another stream: such streams resume together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub time_sources: Vec<OperatorId>,
    /// The child sites whose watermarks the source waits for from the job's start. The coordinator sets them when it
    /// deploys the job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<String>,
    /// Sites that do not, or no longer, take part in the job. The coordinator sets them when it deploys the job.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub excluded: Vec<String>,
}

/// The column of a bridge's rows that relates them to their site's watermark: a site has sent a row when its watermark
/// has passed the column's time plus `offset_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BridgeRowTime {
    pub column: usize,
    pub offset_ms: i64,
    /// The time zone whose local time the column holds. `None`: it compares directly with watermarks.
    pub zone: Option<String>,
    /// If the rows are partial aggregates: the greatest length of their window slices.
    pub slice_ms: Option<i64>,
}

/// A job's policy for when a child site no longer has rows that the job has not yet read (the option `'on-gap'`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BridgeGapPolicy {
    Fail,
    /// Count the missing rows as lost and continue.
    Continue,
}

impl UplinkOptions {
    pub fn parse(options: &mut TableOptions) -> Result<UplinkOptions, OptionError> {
        Ok(UplinkOptions {
            log_bytes: OFFLINE_SIZE.given(options, log_bytes)?,
            drops_oldest: OFFLINE_ON_FULL.choice(options, [("wait", false), ("drop-oldest", true)])?,
            rate_limit: RATE_LIMIT
                .read(options, |text| units::parse_memory_bytes(text).filter(|bytes| *bytes >= RATE_MIN))?,
            urgent: PRIORITY.choice(options, [("normal", false), ("high", true)])?,
        })
    }

    /// Merges the options of two tables whose rows are sent to the parent in the same stream: the larger buffer size
    /// applies, and rows are dropped only if both allow it.
    pub fn with(self, other: UplinkOptions) -> UplinkOptions {
        UplinkOptions {
            log_bytes: self.log_bytes.max(other.log_bytes),
            drops_oldest: self.drops_oldest && other.drops_oldest,
            rate_limit: self.rate_limit.into_iter().chain(other.rate_limit).min(),
            urgent: self.urgent || other.urgent,
        }
    }
}

fn log_bytes(text: &str) -> Option<u64> {
    units::parse_memory_bytes(text).filter(|bytes| *bytes >= LOG_BYTES_MIN)
}

impl BridgeSinkOptions {
    /// Default size of the log that buffers rows for the parent.
    pub const LOG_BYTES: u64 = 1 << 30;

    pub(super) fn parse(options: &mut TableOptions) -> Result<BridgeSinkOptions, OptionError> {
        let log_bytes = LOG_SIZE.given(options, log_bytes)?;
        let uplink = UplinkOptions::parse(options)?;
        Ok(BridgeSinkOptions {
            stream: STREAM.get(options, name)?,
            site: SITE.get(options, name)?,
            address: SITE_ADDRESS.get(options, loopback)?,
            log_bytes: log_bytes.or(uplink.log_bytes).unwrap_or(BridgeSinkOptions::LOG_BYTES),
            drops_oldest: uplink.drops_oldest,
            rate_limit: uplink.rate_limit,
            urgent: uplink.urgent,
            readers: BridgeReaders::default(),
        })
    }
}

impl BridgeSourceOptions {
    pub(super) fn parse(options: &mut TableOptions) -> Result<BridgeSourceOptions, OptionError> {
        let on_gap =
            ON_GAP.choice(options, [("fail", BridgeGapPolicy::Fail), ("continue", BridgeGapPolicy::Continue)])?;
        Ok(BridgeSourceOptions {
            stream: STREAM.get(options, name)?,
            listen: LISTEN.get(options, loopback)?,
            on_gap,
            max_hold_ms: None,
            max_behind_ms: None,
            follows_clock: false,
            time_sources: Vec::new(),
            row_time: None,
            sites: Vec::new(),
            excluded: Vec::new(),
        })
    }
}

fn name(text: &str) -> Option<String> {
    let fits = !text.trim().is_empty() && text.chars().count() <= 200 && !text.chars().any(char::is_control);
    fits.then(|| text.to_owned())
}

/// Accepts a loopback IP address with a port.
fn loopback(text: &str) -> Option<String> {
    let (host, port) = text.rsplit_once(':')?;
    let octets: Option<Vec<u8>> = host.split('.').map(|octet| octet.parse().ok()).collect();
    let is_local = host == "[::1]" || octets.is_some_and(|octets| octets.len() == 4 && octets[0] == 127);
    (is_local && port.parse::<u16>().is_ok_and(|port| port > 0)).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(pairs: &[(&str, &str)]) -> TableOptions {
        TableOptions::new("t", pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    #[test]
    fn both_ends_take_their_options() {
        let mut given = options(&[("stream", "readings"), ("site", "plant-a/line-3"), ("address", "127.0.0.1:7080")]);
        let sink = BridgeSinkOptions::parse(&mut given).expect("accepted");
        assert_eq!((sink.site.as_str(), sink.log_bytes), ("plant-a/line-3", BridgeSinkOptions::LOG_BYTES));
        given.finish().expect("nothing is left");
        for option in [LOG_SIZE, OFFLINE_SIZE] {
            assert_eq!(option.default.and_then(log_bytes), Some(BridgeSinkOptions::LOG_BYTES), "{}", option.name);
        }
        let mut given = options(&[("stream", "readings"), ("listen", "[::1]:7080"), ("on-gap", "continue")]);
        let source = BridgeSourceOptions::parse(&mut given).expect("accepted");
        assert_eq!((source.listen.as_str(), source.on_gap), ("[::1]:7080", BridgeGapPolicy::Continue));
        given.finish().expect("nothing is left");
    }

    #[test]
    fn uplink_options_are_parsed_and_merged_for_a_shared_bridge() {
        let parse = |pairs: &[(&str, &str)]| UplinkOptions::parse(&mut options(pairs));
        let dropping = [("offline.max-size", "10 gb"), ("offline.on-full", "drop-oldest"), ("link.rate-limit", "1 mb")];
        let dropping = parse(&dropping).expect("accepted");
        let expected =
            UplinkOptions { log_bytes: Some(10 << 30), drops_oldest: true, rate_limit: Some(1 << 20), urgent: false };
        assert_eq!(dropping, expected);
        let alarms = parse(&[("link.priority", "high"), ("link.rate-limit", "64 kb")]).expect("accepted");
        let both = UplinkOptions { drops_oldest: false, rate_limit: Some(64 << 10), urgent: true, ..dropping };
        assert_eq!((dropping.with(alarms), alarms.with(dropping)), (both, both));
        for (key, value, accepted) in [
            ("offline.max-size", "1 mb", "at least 4 mb"),
            ("offline.on-full", "drop", "'wait' or 'drop-oldest'"),
            ("link.rate-limit", "0", "at least 1 kb"),
            ("link.priority", "urgent", "'normal' or 'high'"),
        ] {
            let error = parse(&[(key, value)]).expect_err("refused").message;
            assert!(error.contains(key) && error.contains(value) && error.contains(accepted), "{error}");
        }
    }

    #[test]
    fn only_addresses_of_this_machine_are_accepted() {
        for (address, accepted) in [
            ("127.0.0.1:7080", true),
            ("127.1.2.3:1", true),
            ("[::1]:7080", true),
            ("127.0.0.1:0", false),
            ("127.0.0.1", false),
            ("127.0.0:7080", false),
            ("10.0.0.1:7080", false),
            ("0.0.0.0:7080", false),
            ("cloud.example:7080", false),
        ] {
            let error = BridgeSourceOptions::parse(&mut options(&[("stream", "s"), ("listen", address)])).err();
            assert_eq!(error.is_none(), accepted, "{address}: {error:?}");
            assert!(error.is_none_or(|error| error.message.contains("not encrypted")), "{address}");
        }
    }

    #[test]
    fn a_site_has_a_name() {
        for site in ["", " ", "a\nb"] {
            let given = [("stream", "s"), ("site", site), ("address", "127.0.0.1:1")];
            let error = BridgeSinkOptions::parse(&mut options(&given)).expect_err("refused");
            assert!(error.message.contains("plant-a/line-3"), "{error}");
        }
    }
}
