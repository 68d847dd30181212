//! Options that every table has, regardless of its connector: tables for bad and late rows, event time, tiers and sites.

use super::bridge::{OFFLINE_ON_FULL, OFFLINE_SIZE, PRIORITY, RATE_LIMIT};
use super::options::{OptionError, TableOptions};
use super::{OptionSpec, UplinkOptions, units};
use crate::placement::{PlacementConstraint, SiteSelector, Tier};
use serde::{Deserialize, Serialize};

const LATE_TABLE: OptionSpec = OptionSpec::new("late.table", "the name of a table", "Table that receives late rows.");
pub const ERROR_TABLE: OptionSpec = OptionSpec::new(
    "error.table",
    "the name of a table",
    "Table that receives the rows that a source cannot decode, or that a sink rejects.",
);
const ERROR_EXPRESSIONS: OptionSpec = OptionSpec::new(
"error.expressions",
OptionSpec::FLAG,
"The error.table also receives the rows for which a filter, a selected column or the condition of a broadcast join fails.",
).or("false");
const IDLE_TIMEOUT: OptionSpec = OptionSpec::new(
    "scan.watermark.idle-timeout",
    OptionSpec::DURATION,
    "A source without rows for this long becomes idle and no longer holds back event time; defaults to SET \
     'table.exec.source.idle-timeout'.",
);
/// The table option that limits how far in the future a row's timestamp may be and still advance the watermark. The
/// default is one day,
/// the most that time zones and daylight saving time can differ by.
const MAX_AHEAD: OptionSpec = OptionSpec::new(
    "watermark.max-ahead",
    "a duration like '1 h', or 'off'",
    "A row whose timestamp is more than this far ahead of the system clock does not advance event time, unless nearly \
     all rows are.",
)
.or("1 d");
const MAX_BEHIND: OptionSpec = OptionSpec::new(
    "watermark.max-behind",
    "a duration like '1 d', or 'off'",
    "Windows in the cloud do not wait for a site whose clock is more than this far behind; if unset, a year.",
);
const EMIT_STRATEGY: OptionSpec = OptionSpec::new(
    "scan.watermark.emit.strategy",
    "'on-event' or 'on-periodic'",
    "Accepted as in Flink, but has no effect: the watermark advances with each batch of rows.",
);
const EMIT_GAP: OptionSpec = OptionSpec::new(
    "scan.watermark.emit.on-event.gap",
    OptionSpec::COUNT,
    "Accepted as in Flink, but has no effect: the watermark advances with each batch of rows.",
);
const PARALLELISM: OptionSpec = OptionSpec::new(
    "scan.parallelism",
    OptionSpec::COUNT,
    "Number of subtasks of the source and the operators before the next GROUP BY, join or window; defaults to the \
     job's parallelism, or to 1 for files that are read in order.",
);
const SINK_PARALLELISM: OptionSpec = OptionSpec::new(
    "sink.parallelism",
    OptionSpec::COUNT,
    "Number of subtasks that write the table; defaults to the parallelism of the sink's input.",
);
const TIER: OptionSpec = OptionSpec::new(
    "tier",
    "'device', 'gateway', 'regional' or 'cloud'",
    "Tier of the machines on which the table is read or written.",
);
const SELECTOR: OptionSpec = OptionSpec::new(
    "site.selector",
    "labels with their values like 'plant=a,line=*'",
    "Labels that select the workers and sites on which the table is read or written.",
);
const SITE_KEY: OptionSpec = OptionSpec::new(
    "site.key",
    "the name of a column",
    "A column whose values each occur at only one site, such as a machine id.",
);
const RESIDENCY_COLUMNS: OptionSpec = OptionSpec::new(
    "residency.columns",
    "names of columns like 'name,plate'",
    "Columns whose values must not be sent to machines outside the table's tier.",
);
const RESIDENCY_ROWS: OptionSpec = OptionSpec::new(
    "residency.min-rows",
    "a number of rows, at least 2",
    "Aggregates of residency.columns may leave the table's tier if they cover at least this many rows; if \
     unset, only counts may leave the tier.",
);
const RESIDENCY_IMAGES: OptionSpec = OptionSpec::new(
    "residency.images",
    "'stay', 'blurred' or 'any'",
    "Whether the table's images may leave its tier: never, only through IMAGE_BLUR, or always.",
)
.or("stay");
const MAX_HOLD: OptionSpec = OptionSpec::new(
    "offline.max-hold",
    "a duration like '30 min', '1 h'",
    "How long windows in the cloud wait for an offline site; if unset, they wait until the site reconnects.",
);

/// Options of every table. Sinks use only `error.table`, `sink.parallelism`, `tier`, `site.selector` and `link.priority`.
pub const OPTIONS: &[&OptionSpec] = &[
    &LATE_TABLE,
    &ERROR_TABLE,
    &ERROR_EXPRESSIONS,
    &IDLE_TIMEOUT,
    &MAX_AHEAD,
    &MAX_BEHIND,
    &EMIT_STRATEGY,
    &EMIT_GAP,
    &PARALLELISM,
    &SINK_PARALLELISM,
    &TIER,
    &SELECTOR,
    &SITE_KEY,
    &RESIDENCY_COLUMNS,
    &RESIDENCY_ROWS,
    &RESIDENCY_IMAGES,
    &MAX_HOLD,
    &OFFLINE_SIZE,
    &OFFLINE_ON_FULL,
    &RATE_LIMIT,
    &PRIORITY,
];

/// Table options that do not depend on the connector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommonTableOptions {
    /// `'late.table'`: the table that receives the late rows of window operators over this source.
    pub late_table: Option<String>,
    /// `'error.table'`: the table that receives undecodable rows in full. The format then skips such rows, even if it
    /// would otherwise set bad fields to NULL. For a sink, it receives the rejected rows.
    pub error_table: Option<String>,
    /// `'error.expressions'`: the error table also receives the rows for which an expression fails.
    pub diverts_failed_rows: bool,
    /// `'scan.watermark.idle-timeout'`: how long a split may be without rows before it becomes idle. `None`: never.
    pub idle_timeout_ms: Option<u64>,
    /// `'watermark.max-ahead'`: a timestamp further in the future than this does not advance the watermark. The default
    /// is one day. `None`: no limit.
    pub max_ahead_ms: Option<u64>,
    /// `'watermark.max-behind'`: a site whose clock is further in the past does not hold back its parent's event time.
    /// `None`: the default. 0: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_behind_ms: Option<u64>,
    /// `'scan.parallelism'`: subtasks of the source. None: as many as the job has.
    pub parallelism: Option<u32>,
    /// `'sink.parallelism'`: subtasks of the sink. None: as many as its input has.
    #[serde(default)]
    pub sink_parallelism: Option<u32>,
    /// `'tier'` and `'site.selector'`: the tier and the sites at which the table is read or written.
    pub constraint: PlacementConstraint,
    /// `'site.key'`: a column whose values each occur at only one site.
    pub site_key: Option<String>,
    /// `'offline.max-hold'`: a site that is offline for longer no longer holds back its parent's event time. `None`: no limit.
    pub max_hold_ms: Option<u64>,
    /// How the table's rows are sent from a site to its parent.
    pub uplink: UplinkOptions,
    pub residency: DataResidency,
}

/// Data residency rules: the columns of a source table whose values must stay in the tier (such as device or gateway)
/// that reads them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataResidency {
    /// `'residency.columns'`: the columns whose values must stay in the tier (such as device or gateway) that reads the table.
    pub columns: Vec<String>,
    /// `'residency.min-rows'`: aggregates of columns under a data residency rule may be sent towards the cloud if they
    /// cover at least this many rows. `None`: only counts may be sent.
    pub min_rows: Option<u64>,
    #[serde(default)]
    pub images: ImageResidency,
}

/// `'residency.images'`: in which form a table's images may leave its tier.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ImageResidency {
    #[default]
    Stay,
    Blurred,
    Any,
}

impl DataResidency {
    fn parse(options: &mut TableOptions) -> Result<DataResidency, OptionError> {
        let columns = RESIDENCY_COLUMNS.read(options, |text| {
            let names: Vec<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
            Some(names).filter(|names| names.iter().all(|name| !name.is_empty()))
        })?;
        let min_rows = RESIDENCY_ROWS.read(options, |text| units::parse_number(text).filter(|rows| *rows >= 2))?;
        if min_rows.is_some() && columns.is_none() {
            let rows = RESIDENCY_ROWS.name;
            let columns = RESIDENCY_COLUMNS.name;
            let what =
                format!("option '{rows}' applies to the columns of '{columns}', which is missing; set both options");
            return Err(RESIDENCY_ROWS.error(options, what));
        }

        let forms =
            [("stay", ImageResidency::Stay), ("blurred", ImageResidency::Blurred), ("any", ImageResidency::Any)];
        Ok(DataResidency {
            columns: columns.unwrap_or_default(),
            min_rows,
            images: RESIDENCY_IMAGES.choice(options, forms)?,
        })
    }
}

impl CommonTableOptions {
    /// Parses the connector-independent options. Also used for sinks, where only some of them apply.
    pub fn parse(options: &mut TableOptions) -> Result<CommonTableOptions, OptionError> {
        let before = options.clone();
        let parsed = CommonTableOptions::parse_known(options);
        options.check_known(&before)?;
        parsed
    }

    fn parse_known(options: &mut TableOptions) -> Result<CommonTableOptions, OptionError> {
        let tier = TIER.read(options, Tier::parse)?;
        let selector =
            SELECTOR.read(options, |text| SiteSelector::parse(text).ok().filter(|selector| !selector.is_empty()))?;
        let late_table = LATE_TABLE.take(options);
        let error_table = ERROR_TABLE.take(options);
        let diverts_failed_rows = ERROR_EXPRESSIONS.flag(options)?;
        if diverts_failed_rows && error_table.is_none() {
            return Err(
                ERROR_EXPRESSIONS.error(options, "option 'error.expressions' needs an 'error.table' for the rows")
            );
        }

        let idle_timeout_ms = IDLE_TIMEOUT.read(options, units::parse_duration_ms)?.filter(|ms| *ms > 0);
        let limit = |text: &str| {
            if text.trim().eq_ignore_ascii_case("off") { Some(0) } else { units::parse_duration_ms(text) }
        };
        let max_ahead = MAX_AHEAD.get(options, limit)?;
        let max_behind_ms = MAX_BEHIND.read(options, limit)?;
        let max_ahead_ms = Some(max_ahead).filter(|ms| *ms > 0);
        let subtasks = |text: &str| units::parse_number(text).filter(|subtasks| *subtasks > 0);
        let parallelism = PARALLELISM.read(options, subtasks)?;
        let sink_parallelism = SINK_PARALLELISM.read(options, subtasks)?;
        watermark_emission(options)?;
        let constraint = PlacementConstraint { tier, selector: selector.unwrap_or_default() };
        let site_key = SITE_KEY.take(options);
        let residency = DataResidency::parse(options)?;
        let max_hold_ms = MAX_HOLD.read(options, |text| units::parse_duration_ms(text).filter(|ms| *ms > 0))?;
        let uplink = UplinkOptions::parse(options)?;
        Ok(CommonTableOptions {
            late_table,
            error_table,
            diverts_failed_rows,
            idle_timeout_ms,
            max_ahead_ms,
            max_behind_ms,
            parallelism,
            sink_parallelism,
            constraint,
            site_key,
            max_hold_ms,
            uplink,
            residency,
        })
    }
}

/// Accepts and ignores Flink's options for when a source emits watermarks (`on-event`, `on-periodic`). EdgeFlow's
/// sources always emit one after each batch.
fn watermark_emission(options: &mut TableOptions) -> Result<(), OptionError> {
    EMIT_STRATEGY.read(options, |text| {
        let known = ["on-event", "on-periodic"];
        known.contains(&text.trim().to_ascii_lowercase().replace('_', "-").as_str()).then_some(())
    })?;
    EMIT_GAP.read(options, units::parse_count).map(|_| ())
}
