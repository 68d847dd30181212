//! Parses and checks a job's `SET` options, which the plan holds as strings. The planner validates a file with the same
//! code that coordinator and workers use, so both agree.
//!
//! Names, values and defaults are Flink's where Flink has the option. Options that only affect planning
//! (`parallelism.default`, `table.exec.…`) are read by the planner.

mod checkpoints;
mod restart;
mod scheduling;
#[cfg(test)]
mod tests;
pub use restart::{RestartStrategy, RestartTracker};
pub use scheduling::{AutoscaleOptions, JobPriority, SchedulingOptions};

use crate::connector::parse_duration_ms;
use crate::features::{CLUSTER, Feature};
use crate::placement::Tier;
pub use checkpoints::CheckpointConfig;
use std::collections::BTreeMap;

pub const INTERVAL: &str = "execution.checkpointing.interval";
const IDLE_INTERVAL: &str = "execution.checkpointing.idle-interval";
const TIMEOUT: &str = "execution.checkpointing.timeout";
const MIN_PAUSE: &str = "execution.checkpointing.min-pause";
pub const TOLERABLE: &str = "execution.checkpointing.tolerable-failed-checkpoints";
pub const RETAINED: &str = "execution.checkpointing.num-retained";
/// Flink 1.x's name of the option for the number of retained checkpoints.
pub const RETAINED_BEFORE: &str = "state.checkpoints.num-retained";
const CONCURRENT: &str = "execution.checkpointing.max-concurrent-checkpoints";
const MODE: &str = "execution.checkpointing.mode";
pub const DIR: &str = "execution.checkpointing.dir";
const SAVEPOINT_DIR: &str = "execution.checkpointing.savepoint-dir";
/// The option that names the savepoint of a job's first start, and its name in Flink 1.x.
const RECOVERY_PATH: &str = "execution.state-recovery.path";
const RECOVERY_PATH_BEFORE: &str = "execution.savepoint.path";
const COMPRESSION: &str = "exchange.compression";
const TIER: &str = "tier";
const MERGE_TIER: &str = "table.optimizer.merge-tier";
const DEBLOAT: &str = "taskmanager.network.memory.buffer-debloat.enabled";
const DEBLOAT_TARGET: &str = "taskmanager.network.memory.buffer-debloat.target";
const DEBLOAT_TARGET_MS_DEFAULT: u64 = 1_000;

/// The keys of all `SET` options that this module parses.
pub const KEYS: &[&str] = &[
    INTERVAL,
    IDLE_INTERVAL,
    TIMEOUT,
    MIN_PAUSE,
    TOLERABLE,
    RETAINED,
    RETAINED_BEFORE,
    CONCURRENT,
    MODE,
    DIR,
    SAVEPOINT_DIR,
    RECOVERY_PATH,
    RECOVERY_PATH_BEFORE,
    restart::TYPE,
    restart::FIXED_ATTEMPTS,
    restart::FIXED_DELAY,
    restart::INITIAL,
    restart::MAX,
    restart::MULTIPLIER,
    restart::RESET,
    restart::JITTER,
    restart::ATTEMPTS,
    COMPRESSION,
    TIER,
    MERGE_TIER,
    DEBLOAT,
    DEBLOAT_TARGET,
    scheduling::PRIORITY,
    scheduling::ISOLATION,
    scheduling::AUTOSCALE,
    scheduling::MIN,
    scheduling::MAX,
    scheduling::TARGET_LAG,
    scheduling::TARGET_UTILIZATION,
    scheduling::WINDOW,
    scheduling::DOWN_DELAY,
];

const DURATION: &str = "a duration like '200 ms', '5 s', '10 min', '1 h'";

/// Whether a `SET` option of a job that is divided among tiers (device to cloud) applies only to the top tier. At an
/// edge site, such an option could let the job fail permanently, move its checkpoints off the site, or claim the site's
/// only worker.
pub fn is_for_the_top(key: &str) -> bool {
    let ends =
        matches!(key, TOLERABLE | restart::TYPE | restart::FIXED_ATTEMPTS | restart::FIXED_DELAY | restart::ATTEMPTS);
    ends || matches!(
        key,
        DIR | SAVEPOINT_DIR | RECOVERY_PATH | RECOVERY_PATH_BEFORE | scheduling::ISOLATION | scheduling::AUTOSCALE
    )
}

/// The savepoint or checkpoint that a job's `SET` options name for its first start.
pub fn find_recovery_path(config: &BTreeMap<String, String>) -> Option<&str> {
    let path = config.get(RECOVERY_PATH).or_else(|| config.get(RECOVERY_PATH_BEFORE))?.trim();
    (!path.is_empty()).then_some(path)
}

/// The error for a job's `SET` option whose value is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("SET '{key}': found {found}; accepted: {accepted}")]
pub struct ConfigError {
    /// The key of an option that is set in the SQL file, so that the planner can point at it in the error.
    pub key: String,
    pub found: String,
    pub accepted: String,
}

/// A job's parsed `SET` options that apply while it runs, such as checkpointing and restarts, as opposed to planner options.
#[derive(Clone, Debug, PartialEq)]
pub struct JobConfig {
    pub checkpoints: CheckpointOptions,
    pub restart: RestartStrategy,
    pub compression: ExchangeCompression,
    /// `SET 'tier'`: the tier (device to cloud) that runs operators whose placement does not follow from any table.
    pub tier: Option<Tier>,
    /// The tier whose sites merge the partial aggregates of their descendants before they send them on.
    pub merge_tier: Option<Tier>,
    /// The time to which buffer debloating limits the rows in flight between two tasks. 0: debloating is off.
    pub debloat_target_ms: u64,
    pub scheduling: SchedulingOptions,
}

impl JobConfig {
    /// Parses the `SET` options that apply while the job runs, and ignores all others.
    pub fn parse(config: &BTreeMap<String, String>) -> Result<JobConfig, ConfigError> {
        let options = RawSettings(config);
        let debloats = options.read(DEBLOAT, "true or false", |text| text.to_ascii_lowercase().parse::<bool>().ok())?;
        let target_ms = options.read(DEBLOAT_TARGET, DURATION, parse_duration_ms)?;
        let is_between = |tier: &Tier| matches!(tier, Tier::Gateway | Tier::Regional);
        let shares_workers = CLUSTER || Feature::Site.is_built();

        Ok(JobConfig {
            scheduling: if shares_workers { SchedulingOptions::read(options)? } else { SchedulingOptions::default() },
            merge_tier: options
                .read(MERGE_TIER, "'gateway' or 'regional'", |text| Tier::parse(text).filter(is_between))?,
            debloat_target_ms: if debloats == Some(false) { 0 } else { target_ms.unwrap_or(DEBLOAT_TARGET_MS_DEFAULT) },
            checkpoints: CheckpointOptions::read(options)?,
            restart: RestartStrategy::read(options)?,
            compression: options
                .read(COMPRESSION, "'auto', 'none', 'lz4' or 'zstd'", ExchangeCompression::parse)?
                .unwrap_or_default(),
            tier: options.read(TIER, "'device', 'gateway', 'regional' or 'cloud'", Tier::parse)?,
        })
    }
}

/// A job's checkpointing options (`execution.checkpointing.…`). A field is `None` if its option is not set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CheckpointOptions {
    /// The checkpoint interval. 0: no periodic checkpoints.
    pub interval_ms: Option<u64>,
    /// The interval while no rows flow. 0: the same as `interval_ms`.
    pub idle_interval_ms: Option<u64>,
    pub timeout_ms: Option<u64>,
    pub min_pause_ms: Option<u64>,
    pub tolerable_failures: Option<u32>,
    pub retained: Option<usize>,
    /// The job's checkpoint directory. `None`: the cluster's default.
    pub dir: Option<String>,
    pub savepoint_dir: Option<String>,
}

impl CheckpointOptions {
    fn read(options: RawSettings) -> Result<CheckpointOptions, ConfigError> {
        const COUNT: &str = "an integer greater than 0";
        let count = |text: &str| text.parse().ok().filter(|n: &usize| (1..=u32::MAX as usize).contains(n));
        let now = options.read(RETAINED, COUNT, count)?;
        let before = options.read(RETAINED_BEFORE, COUNT, count)?;

        if let (Some(now), Some(before)) = (now, before)
            && now != before
        {
            return Err(ConfigError {
                key: RETAINED_BEFORE.into(),
                found: format!(
                    "'{before}', and SET '{RETAINED}' = '{now}', which is the same option under its newer name"
                ),
                accepted: "one of them".into(),
            });
        }

        options.read(CONCURRENT, "'1': a checkpoint starts only after the previous checkpoint has ended", |text| {
            (text.parse() == Ok(1)).then_some(())
        })?;

        options.read(MODE, "EXACTLY_ONCE", |text| text.eq_ignore_ascii_case("EXACTLY_ONCE").then_some(()))?;
        let location = |key| options.read(key, "a directory or a URL", |text| Some(text.to_string()));
        Ok(CheckpointOptions {
            interval_ms: options.read(INTERVAL, DURATION, parse_duration_ms)?,
            idle_interval_ms: options.read(IDLE_INTERVAL, DURATION, parse_duration_ms)?,
            timeout_ms: options.read(TIMEOUT, "a duration greater than 0, like '10 min'", |text| {
                parse_duration_ms(text).filter(|ms| *ms > 0)
            })?,
            min_pause_ms: options.read(MIN_PAUSE, DURATION, parse_duration_ms)?,
            tolerable_failures: options.read(TOLERABLE, "an integer", |text| text.parse().ok())?,
            retained: now.or(before),
            dir: location(DIR)?,
            savepoint_dir: location(SAVEPOINT_DIR)?,
        })
    }

    /// Builds the checkpoint state machine's configuration. `default_interval_ms` applies if the job sets no interval.
    pub fn config(&self, default_interval_ms: Option<u64>) -> CheckpointConfig {
        let default = CheckpointConfig::default();
        CheckpointConfig {
            interval_ms: self.interval_ms.or(default_interval_ms).filter(|ms| *ms > 0),
            timeout_ms: self.timeout_ms.unwrap_or(default.timeout_ms),
            min_pause_ms: self.min_pause_ms.unwrap_or(default.min_pause_ms),
            tolerable_failures: self.tolerable_failures.unwrap_or(default.tolerable_failures),
            retained: self.retained.unwrap_or(default.retained),
        }
    }
}

/// The compression of rows that are sent between workers (the option `'exchange.compression'`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExchangeCompression {
    /// Each worker decides whether to compress, based on where the receiving worker runs.
    #[default]
    Auto,
    None,
    Lz4,
    Zstd,
}

impl ExchangeCompression {
    pub fn parse(text: &str) -> Option<ExchangeCompression> {
        Some(match text.to_ascii_lowercase().as_str() {
            "auto" => ExchangeCompression::Auto,
            "none" => ExchangeCompression::None,
            "lz4" => ExchangeCompression::Lz4,
            "zstd" => ExchangeCompression::Zstd,
            _ => return None,
        })
    }
}

/// A job's unparsed `SET` options. Values are trimmed when they are read.
#[derive(Clone, Copy)]
struct RawSettings<'a>(&'a BTreeMap<String, String>);

impl RawSettings<'_> {
    /// Parses an option with `parse`. `accepted` describes the valid values, for the error. An empty value is always invalid.
    fn read<T>(
        self,
        key: &str,
        accepted: &str,
        parse: impl FnOnce(&str) -> Option<T>,
    ) -> Result<Option<T>, ConfigError> {
        let Some(text) = self.0.get(key) else { return Ok(None) };
        match Some(text.trim()).filter(|text| !text.is_empty()).and_then(parse) {
            Some(value) => Ok(Some(value)),
            None => Err(ConfigError { key: key.into(), found: format!("'{text}'"), accepted: accepted.into() }),
        }
    }

    fn is_set(self, key: &str) -> bool {
        self.0.contains_key(key)
    }
}
