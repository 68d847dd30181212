//! `'connector' = 'bridge'`: carries rows from a site to its parent.

use super::options::{OptionError, TableOptions};
use super::{OptionSpec, units};
use crate::ids::OperatorId;
use crate::secret::SecretTemplate;
use serde::{Deserialize, Serialize};

pub const LOG_SIZE_ACCEPTED: &str = "a size of at least 4 mb like '64 mb', '10 gb'";

const LOG_BYTES_MIN: u64 = 4 << 20;

const RATE_MIN: u64 = 1 << 10;

pub const OFFLINE_SIZE: OptionSpec = OptionSpec::new(
    "offline.max-size",
    LOG_SIZE_ACCEPTED,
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
    /// `'token'`: presented to the table at `address`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<SecretTemplate>,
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
    /// `'sink.allow-output-rewind'`: a job that is restored to an older state may send rows to `address` again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_rewind: bool,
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
    /// `'token'`: required of the senders at `listen`. Without one, only this process's account and root may send.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<SecretTemplate>,
    pub on_gap: BridgeGapPolicy,
    /// `'offline.max-hold'` of the table at the sites: a site that is offline for longer no longer holds back the parent's event
    /// time. `None`: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_hold_ms: Option<u64>,
    /// `'watermark.max-behind'` of the table at the sites. `None`: the default. 0: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_behind_ms: Option<u64>,
    /// `None`: the rows have no known event time, so only offsets can show which a restored site sends again.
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

impl BridgeRowTime {
    /// Whether the column is the start or the end of the window or slice that the row is the result of.
    pub fn is_window_bound(&self) -> bool {
        self.offset_ms != 0 || self.slice_ms.is_some()
    }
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
            log_bytes: OFFLINE_SIZE.given(options, parse_log_bytes)?,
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

pub fn parse_log_bytes(text: &str) -> Option<u64> {
    units::parse_memory_bytes(text).filter(|bytes| *bytes >= LOG_BYTES_MIN)
}

impl BridgeSinkOptions {
    /// Default size of the log that buffers rows for the parent.
    pub const LOG_BYTES: u64 = 1 << 30;
}
