//! Reads the options that decide when a learner (a model that the job trains) publishes a version to the model
//! registry, and whether that version is used at once ('promote'), gradually ('rollout') or only stored ('register').
//!
//! Two kinds of learner support only the timer: 'patch-memory', which finds defects in images, and federated ones,
//! which are trained from statistics that edge sites send. `.or(…)` sets an option's default.

use crate::bind::settings::{parse_positive_count, parse_positive_duration_ms};
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, parse_duration_ms};
use ef_proto::plan::{BaselineAdaptation, LearnerConfig, LearningAlgorithm, PublishAction, PublishPolicy};
use ef_registry::rollout;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const INTERVAL: OptionSpec = OptionSpec::new(
    "publish.interval",
    OptionSpec::DURATION,
    "The time between two published model versions; `0 s` disables the timer.",
)
.or("15 min");
pub(super) const ON: OptionSpec = OptionSpec::new(
    "publish.on",
    "'loss', 'drift' or 'loss,drift'",
    "Also publish a model version when the training loss changes or an input drifts.",
)
.or("");
pub(super) const MIN_ROWS: OptionSpec = OptionSpec::new(
    "publish.min-rows",
    OptionSpec::COUNT,
    "The minimum number of training rows before the first model version and, unless it is periodic or federated, \
     between versions. The end of the input may publish a version with fewer.",
)
.or("1000");
/// For 'publish.every' and for federated models.
pub(super) const PERIODIC_MIN_ROWS: OptionSpec = MIN_ROWS.or("100");
/// Each row is an image with hundreds of patches to learn from, so a few rows are enough for a version.
pub(super) const PATCH_MEMORY_MIN_ROWS: OptionSpec = MIN_ROWS.or("20");
pub(super) const ACTION: OptionSpec = OptionSpec::new(
    "publish.action",
    "'promote', 'rollout' or 'register'",
    "Whether a new version becomes the champion, is rolled out, or is only stored. Without a champion, it is \
     promoted if it passes the gate; during a rollout, only stored.",
)
.or("promote");
pub(super) const EVERY: OptionSpec = OptionSpec::new(
    "publish.every",
    OptionSpec::DURATION,
    "The event time between two versions, instead of `publish.interval` and `publish.on`.",
);

pub fn read_publish_policy(
    options: &mut TableOptions,
    learner: &LearnerConfig,
    is_federated: bool,
) -> Result<PublishPolicy, OptionError> {
    let is_patch_memory = learner.algorithm == LearningAlgorithm::PatchMemory;
    let supports_only_timer = is_federated || is_patch_memory;
    let every_ms = if supports_only_timer { None } else { read_event_time_period_ms(options)? };

    let min_rows = if is_patch_memory {
        PATCH_MEMORY_MIN_ROWS
    } else if every_ms.is_some() || is_federated {
        PERIODIC_MIN_ROWS
    } else {
        MIN_ROWS
    };

    let mut publish = PublishPolicy { every_ms, ..read_triggers_and_action(options, &min_rows)? };
    if is_patch_memory && (publish.on_loss || publish.on_drift) {
        return Err(ON.error(options, "'patch-memory' has no loss and no drift; use 'publish.interval'"));
    }

    if is_federated && (publish.on_loss || publish.on_drift || publish.interval_ms == 0) {
        return Err(
            ON.error(options, "a federated model needs a 'publish.interval' above 0, and takes no 'publish.on'")
        );
    }

    // An anomaly detector that never adapts stops learning after its warm-up rows, so it would never reach a higher
    // minimum.
    if let Some(baseline) = learner.anomalies
        && baseline.adapt == BaselineAdaptation::Never
    {
        publish.min_rows = publish.min_rows.min(baseline.warm_up_rows);
    }
    Ok(publish)
}

/// Reads 'publish.every', which excludes the other triggers.
fn read_event_time_period_ms(options: &mut TableOptions) -> Result<Option<u64>, OptionError> {
    let Some(every_ms) = EVERY.given(options, parse_positive_duration_ms)? else { return Ok(None) };
    if let Some(other) = [INTERVAL, ON].iter().find(|other| other.peek(options).is_some()) {
        let message = format!("'publish.every' and '{}' are both given, expected one of them", other.name);
        return Err(other.error(options, message));
    }
    Ok(Some(every_ms))
}

fn read_triggers_and_action(options: &mut TableOptions, min_rows: &OptionSpec) -> Result<PublishPolicy, OptionError> {
    use PublishAction::*;

    let (on_loss, on_drift) = ON.get(options, parse_loss_and_drift_flags)?;
    let action = ACTION.choice(options, [("promote", Promote), ("rollout", Rollout), ("register", Register)])?;

    let rollout: BTreeMap<String, String> = rollout::OPTIONS
        .iter()
        .filter_map(|name| Some((name.to_string(), options.take(&format!("rollout.{name}"))?)))
        .collect();
    if !rollout.is_empty() && action != Rollout {
        return Err(
            ACTION.error(options, "options 'rollout.…' are given, but they require 'publish.action' = 'rollout'")
        );
    }

    // The plan is built only to validate the options.
    rollout::plan(&rollout).map_err(|message| ACTION.error(options, message))?;
    let interval_ms = INTERVAL.get(options, parse_duration_ms)?;
    let min_rows = min_rows.get(options, parse_positive_count)?;
    Ok(PublishPolicy { interval_ms, on_loss, on_drift, min_rows, action, rollout, every_ms: None })
}

fn parse_loss_and_drift_flags(text: &str) -> Option<(bool, bool)> {
    let words: BTreeSet<&str> = text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    let are_known = words.iter().all(|word| matches!(*word, "loss" | "drift"));
    are_known.then_some((words.contains("loss"), words.contains("drift")))
}
