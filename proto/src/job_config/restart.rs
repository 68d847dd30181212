//! Flink's restart strategies, and the state machine that tracks a job's restarts under one of them. The time and
//! random numbers are passed in as arguments.

use super::{ConfigError, DURATION, RawSettings};
use crate::connector::parse_duration_ms;
use serde::{Deserialize, Serialize};

pub(super) const TYPE: &str = "restart-strategy.type";
pub(super) const FIXED_ATTEMPTS: &str = "restart-strategy.fixed-delay.attempts";
pub(super) const FIXED_DELAY: &str = "restart-strategy.fixed-delay.delay";
pub(super) const INITIAL: &str = "restart-strategy.exponential-delay.initial-backoff";
pub(super) const MAX: &str = "restart-strategy.exponential-delay.max-backoff";
pub(super) const MULTIPLIER: &str = "restart-strategy.exponential-delay.backoff-multiplier";
pub(super) const RESET: &str = "restart-strategy.exponential-delay.reset-backoff-threshold";
pub(super) const JITTER: &str = "restart-strategy.exponential-delay.jitter-factor";
pub(super) const ATTEMPTS: &str = "restart-strategy.exponential-delay.attempts-before-reset-backoff";

// Flink's defaults for the restart strategies.
const INITIAL_MS: u64 = 1_000;
const MAX_MS: u64 = 60_000;
const MULTIPLIER_DEFAULT: f64 = 1.5;
const RESET_MS: u64 = 3_600_000;
const JITTER_DEFAULT: f64 = 0.1;
const FIXED_ATTEMPTS_DEFAULT: u32 = 1;
const FIXED_DELAY_MS: u64 = 1_000;

const FIXED: &[&str] = &[FIXED_ATTEMPTS, FIXED_DELAY];
const EXPONENTIAL: &[&str] = &[INITIAL, MAX, MULTIPLIER, RESET, JITTER, ATTEMPTS];

/// Whether, how often and after what delay a failed job restarts, as in Flink's `restart-strategy` options.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RestartStrategy {
    /// The delay grows by `multiplier` with every restart, up to `max_ms`. It is reset once the job has run for
    /// `reset_ms` since its last restart.
    ExponentialDelay {
        initial_ms: u64,
        max_ms: u64,
        multiplier: f64,
        reset_ms: u64,
        /// Each restart delay varies randomly by up to this fraction in both directions, so that jobs do not all restart at once.
        jitter: f64,
        /// Number of restarts before the job fails permanently. `None`: unlimited.
        attempts: Option<u32>,
    },
    FixedDelay {
        /// Number of restarts over the job's lifetime.
        attempts: u32,
        delay_ms: u64,
    },
    None,
}

impl Default for RestartStrategy {
    fn default() -> RestartStrategy {
        RestartStrategy::ExponentialDelay {
            initial_ms: INITIAL_MS,
            max_ms: MAX_MS,
            multiplier: MULTIPLIER_DEFAULT,
            reset_ms: RESET_MS,
            jitter: JITTER_DEFAULT,
            attempts: None,
        }
    }
}

/// The kind of a job's restart strategy, without its parameters.
#[derive(Clone, Copy, PartialEq)]
enum StrategyKind {
    Exponential,
    Fixed,
    Never,
}

impl StrategyKind {
    fn parse(text: &str) -> Option<StrategyKind> {
        Some(match text.to_ascii_lowercase().as_str() {
            "exponential-delay" | "exponentialdelay" => StrategyKind::Exponential,
            "fixed-delay" | "fixeddelay" => StrategyKind::Fixed,
            "none" | "no" | "off" | "disable" => StrategyKind::Never,
            _ => return None,
        })
    }

    const fn name(self) -> &'static str {
        match self {
            StrategyKind::Exponential => "exponential-delay",
            StrategyKind::Fixed => "fixed-delay",
            StrategyKind::Never => "none",
        }
    }
}

impl RestartStrategy {
    pub(super) fn read(options: RawSettings) -> Result<RestartStrategy, ConfigError> {
        let kind = options.read(TYPE, "'exponential-delay', 'fixed-delay' or 'none'", StrategyKind::parse)?;
        let kind = kind.unwrap_or(StrategyKind::Exponential);
        for (keys, of) in [(FIXED, StrategyKind::Fixed), (EXPONENTIAL, StrategyKind::Exponential)] {
            if let Some(key) = keys.iter().find(|key| of != kind && options.is_set(key)) {
                return Err(ConfigError {
                    key: key.to_string(),
                    found: format!(
                        "this option together with the restart strategy {}, which does not use it",
                        kind.name()
                    ),
                    accepted: format!("SET '{TYPE}' = '{}', or remove this option", of.name()),
                });
            }
        }

        match kind {
            StrategyKind::Exponential => RestartStrategy::read_exponential(options),
            StrategyKind::Fixed => Ok(RestartStrategy::FixedDelay {
                attempts: options
                    .read(FIXED_ATTEMPTS, "an integer", |text| text.parse().ok())?
                    .unwrap_or(FIXED_ATTEMPTS_DEFAULT),
                delay_ms: options.read(FIXED_DELAY, DURATION, parse_duration_ms)?.unwrap_or(FIXED_DELAY_MS),
            }),
            StrategyKind::Never => Ok(RestartStrategy::None),
        }
    }

    fn read_exponential(options: RawSettings) -> Result<RestartStrategy, ConfigError> {
        let duration = |key, default: u64| {
            let positive = |text: &str| parse_duration_ms(text).filter(|ms| *ms > 0);
            Ok::<_, ConfigError>(
                options.read(key, "a duration greater than 0, like '1 s'", positive)?.unwrap_or(default),
            )
        };

        let initial_ms = duration(INITIAL, INITIAL_MS)?;
        let max_ms = duration(MAX, MAX_MS)?;
        if initial_ms > max_ms {
            let (key, other) = if options.is_set(INITIAL) { (INITIAL, MAX) } else { (MAX, INITIAL) };
            return Err(ConfigError {
                key: key.into(),
                found: format!(
                    "an initial delay of {initial_ms} ms and a maximum delay of {max_ms} ms between restarts"
                ),
                accepted: format!(
                    "an initial delay that does not exceed the maximum delay; SET '{other}' sets the other delay"
                ),
            });
        }

        let number = |text: &str| text.parse::<f64>().ok().filter(|n| n.is_finite());
        Ok(RestartStrategy::ExponentialDelay {
            initial_ms,
            max_ms,
            multiplier: options
                .read(MULTIPLIER, "a number greater than 1", |text| number(text).filter(|n| *n > 1.0))?
                .unwrap_or(MULTIPLIER_DEFAULT),
            reset_ms: duration(RESET, RESET_MS)?,
            jitter: options
                .read(JITTER, "a number from 0 to 1", |text| number(text).filter(|n| (0.0..=1.0).contains(n)))?
                .unwrap_or(JITTER_DEFAULT),
            attempts: options
                .read(ATTEMPTS, "an integer greater than 0, or 'infinite'", |text| {
                    if text.eq_ignore_ascii_case("infinite") {
                        Some(None)
                    } else {
                        text.parse().ok().filter(|n| *n > 0).map(Some)
                    }
                })?
                .flatten(),
        })
    }
}

/// A tracker that counts a job's restarts and computes the delay before each, according to the job's restart strategy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RestartTracker {
    strategy: RestartStrategy,
    /// Restarts since the job started, or since its delay was reset.
    attempts: u32,
    /// When the last restart was scheduled to happen.
    restart_at_ms: Option<u64>,
}

impl RestartTracker {
    pub fn new(strategy: RestartStrategy) -> RestartTracker {
        RestartTracker { strategy, attempts: 0, restart_at_ms: None }
    }

    /// Records a failure. Returns the delay before the restart, or `None` if the job must not restart. `random`, a
    /// random number in `[0, 1)`, spreads the delays of jobs that fail together.
    ///
    /// With exponential delay, a failure while the job waits for its restart counts as part of the previous failure.
    pub fn next(&mut self, now_ms: u64, random: f64) -> Option<u64> {
        match self.strategy {
            RestartStrategy::None => None,
            RestartStrategy::FixedDelay { attempts, delay_ms } => {
                self.attempts = self.attempts.saturating_add(1);
                self.restart_at_ms = Some(now_ms.saturating_add(delay_ms));
                (self.attempts <= attempts).then_some(delay_ms)
            }
            RestartStrategy::ExponentialDelay { initial_ms, max_ms, multiplier, reset_ms, jitter, attempts } => {
                let allowed = |made: u32| attempts.is_none_or(|most| made <= most);
                if let Some(restart_at) = self.restart_at_ms {
                    if now_ms <= restart_at {
                        return allowed(self.attempts).then_some(restart_at - now_ms);
                    }
                    if now_ms - restart_at >= reset_ms {
                        self.attempts = 0;
                    }
                }

                // Cap the backoff's exponent. A larger one would only overflow to infinity, which gives the maximum
                // delay as well.
                let backoff = initial_ms as f64 * multiplier.powi(self.attempts.min(1 << 20) as i32);
                let spread = backoff + backoff * jitter * (2.0 * random - 1.0);
                let delay_ms = if spread < max_ms as f64 { (spread as u64).max(initial_ms) } else { max_ms };
                self.attempts = self.attempts.saturating_add(1);
                self.restart_at_ms = Some(now_ms.saturating_add(delay_ms));
                allowed(self.attempts).then_some(delay_ms)
            }
        }
    }

    /// The tracker's state: its attempts, and the time of the last restart.
    pub fn progress(&self) -> (u32, Option<u64>) {
        (self.attempts, self.restart_at_ms)
    }

    /// Continues from the [`RestartTracker::progress`] of an earlier tracker.
    pub fn resumed(self, (attempts, restart_at_ms): (u32, Option<u64>)) -> RestartTracker {
        RestartTracker { attempts, restart_at_ms, ..self }
    }

    /// The number of failures since the job started, or since its restart backoff was last reset.
    pub fn attempts(&self) -> u32 {
        self.attempts
    }
}
