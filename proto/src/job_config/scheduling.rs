//! The `SET` options that decide how a job shares a cluster with others: priority, isolation and autoscaling.

use super::{ConfigError, DURATION, RawSettings};
use crate::connector::parse_duration_ms;

pub(super) const PRIORITY: &str = "priority";
pub(super) const ISOLATION: &str = "isolation";
pub(super) const AUTOSCALE: &str = "autoscale";
pub(super) const MIN: &str = "autoscale.min-parallelism";
pub(super) const MAX: &str = "autoscale.max-parallelism";
pub(super) const TARGET_LAG: &str = "autoscale.target-lag";
pub(super) const TARGET_UTILIZATION: &str = "autoscale.target-utilization";
pub(super) const WINDOW: &str = "autoscale.metrics-window";
pub(super) const DOWN_DELAY: &str = "autoscale.scale-down-delay";

/// A job's claim on slots, CPU time and disk space when they are short. A higher priority compares as less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobPriority {
    High,
    #[default]
    Normal,
    Low,
}

/// How a job shares a cluster with other jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct SchedulingOptions {
    pub priority: JobPriority,
    /// The job's workers run no other job.
    pub is_isolated: bool,
    pub autoscale: Option<AutoscaleOptions>,
}

/// The goals and limits of a job's autoscaler.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AutoscaleOptions {
    /// False: the autoscaler only reports what it would do.
    pub acts: bool,
    pub min_parallelism: u32,
    pub max_parallelism: u32,
    pub target_lag_ms: u64,
    /// The share of its time that the busiest subtask should be busy after a rescale.
    pub target_utilization: f64,
    /// How long metrics are collected before a decision.
    pub window_ms: u64,
    pub scale_down_delay_ms: u64,
}

impl SchedulingOptions {
    pub(super) fn read(options: RawSettings) -> Result<SchedulingOptions, ConfigError> {
        let priorities = [("high", JobPriority::High), ("normal", JobPriority::Normal), ("low", JobPriority::Low)];
        let priority = options.read(PRIORITY, "'high', 'normal' or 'low'", |text| choose(text, &priorities))?;
        let isolations = [("none", false), ("worker", true)];
        let is_isolated = options.read(ISOLATION, "'none' or 'worker'", |text| choose(text, &isolations))?;
        Ok(SchedulingOptions {
            priority: priority.unwrap_or_default(),
            is_isolated: is_isolated.unwrap_or(false),
            autoscale: AutoscaleOptions::read(options)?,
        })
    }
}

impl AutoscaleOptions {
    fn read(options: RawSettings) -> Result<Option<AutoscaleOptions>, ConfigError> {
        let modes = [("off", None), ("advise", Some(false)), ("on", Some(true))];
        let acts = options.read(AUTOSCALE, "'off', 'advise' or 'on'", |text| choose(text, &modes))?.flatten();
        let parallelism = |key| {
            options
                .read(key, "an integer from 1 to 32768", |text| text.parse().ok().filter(|n| (1..=32768).contains(n)))
        };
        let min_parallelism = parallelism(MIN)?.unwrap_or(1);
        let max_parallelism = parallelism(MAX)?.unwrap_or(min_parallelism.max(32));
        if max_parallelism < min_parallelism {
            let accepted = format!("at least '{MIN}', which is {min_parallelism}");
            return Err(ConfigError { key: MAX.into(), found: format!("'{max_parallelism}'"), accepted });
        }

        let utilization = |text: &str| text.parse().ok().filter(|share| (0.1..=0.85).contains(share));
        let window = |text: &str| parse_duration_ms(text).filter(|ms| (3_000..=600_000).contains(ms));
        let autoscale = AutoscaleOptions {
            acts: acts == Some(true),
            min_parallelism,
            max_parallelism,
            target_lag_ms: options.read(TARGET_LAG, DURATION, parse_duration_ms)?.unwrap_or(30_000),
            target_utilization: options
                .read(TARGET_UTILIZATION, "a number from 0.1 to 0.85", utilization)?
                .unwrap_or(0.7),
            window_ms: options.read(WINDOW, "a duration from '3 s' to '10 min'", window)?.unwrap_or(15_000),
            scale_down_delay_ms: options.read(DOWN_DELAY, DURATION, parse_duration_ms)?.unwrap_or(600_000),
        };
        Ok(acts.map(|_| autoscale))
    }
}

fn choose<T: Copy>(text: &str, values: &[(&str, T)]) -> Option<T> {
    values.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|(_, value)| *value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(settings: &[(&str, &str)]) -> Result<SchedulingOptions, ConfigError> {
        SchedulingOptions::read(RawSettings(&settings.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()))
    }

    #[test]
    fn autoscaling_is_off_unless_it_is_switched_on() {
        assert_eq!(read(&[(MAX, "4")]), Ok(SchedulingOptions::default()));
        let options = read(&[(AUTOSCALE, " Advise"), (MIN, "40"), (PRIORITY, "LOW")]).expect("valid");
        let autoscale = options.autoscale.expect("switched on");
        assert_eq!((options.priority, autoscale.acts, autoscale.max_parallelism), (JobPriority::Low, false, 40));
    }

    #[test]
    fn invalid_values_name_their_option() {
        for (key, value) in [
            (AUTOSCALE, "true"),
            (PRIORITY, "1"),
            (ISOLATION, "pod"),
            (MAX, "2"),
            (TARGET_UTILIZATION, "NaN"),
            (WINDOW, "1 s"),
        ] {
            assert_eq!(read(&[(MIN, "3"), (key, value)]).map_err(|error| error.key), Err(key.into()));
        }
    }
}
