//! Builds a rollout plan from its options: the flags of `efctl model rollout`, or the `'rollout.…'` options of a learned model.

use ef_proto::connector::parse_duration_ms;
use ef_proto::model::{BUCKETS, check_name};
use ef_proto::placement::SiteSelector;
use ef_proto::wire::generated::control::{RolloutPlan, Stage};
use std::collections::BTreeMap;

/// The names of all rollout options.
pub const OPTIONS: [&str; 7] = ["mode", "steps", "sites", "every", "min-rows", "guard", "harm"];

/// Maximum length of a rollout option's value, because every change log entry contains the rollout plan.
const TEXT_BYTES_MAX: usize = 1000;

/// Parses a percentage such as `10%` or `0.5 %` into a number of hash buckets out of 10,000, at least one.
pub(super) fn share(text: &str) -> Option<u32> {
    let percent: f64 = text.trim().strip_suffix('%')?.trim().parse().ok()?;
    let buckets = (percent / 100.0 * f64::from(BUCKETS)).round();
    (1.0..=f64::from(BUCKETS)).contains(&buckets).then_some(buckets as u32)
}

pub fn plan(options: &BTreeMap<String, String>) -> Result<RolloutPlan, String> {
    if let Some(unknown) = options.keys().find(|name| !OPTIONS.contains(&name.as_str())) {
        return Err(format!("a rollout has no option `{unknown}`; accepted: {}", OPTIONS.join(", ")));
    }
    if let Some((name, _)) = options.iter().find(|(_, text)| text.len() > TEXT_BYTES_MAX) {
        return Err(format!("`{name}` of the rollout is longer than {TEXT_BYTES_MAX} bytes"));
    }

    let text = |name: &str, default: &'static str| options.get(name).map_or(default, |text| text.trim());
    let wrong =
        |name: &str, accepted: &str| format!("`{name}` of the rollout is `{}`; accepted: {accepted}", text(name, ""));
    let (default_steps, holds) = match text("mode", "canary") {
        "canary" => ("shadow,10%,50%,100%", false),
        "ab" => ("50%", true),
        "shadow" if !options.contains_key("steps") => ("shadow", true),
        _ => return Err(wrong("mode", "canary, ab, or shadow without steps")),
    };

    let step = |step: &str| if step.trim() == "shadow" { Some(0) } else { share(step) };
    let steps: Option<Vec<u32>> = text("steps", default_steps).split(',').map(step).collect();
    let steps = steps.filter(|steps| steps.is_sorted_by(|a, b| a < b) && (holds || steps[..] != [0]));
    let steps =
        steps.ok_or_else(|| wrong("steps", "increasing percentages from 0.01% to 100%, as in shadow,10%,100%"))?;
    let mut waves: Vec<&str> = text("sites", "").split(';').map(str::trim).filter(|wave| !wave.is_empty()).collect();
    if !waves.iter().all(|wave| share(wave).is_some() || !wave.ends_with('%') && SiteSelector::parse(wave).is_ok()) {
        return Err(wrong(
            "sites",
            "groups of sites in rollout order, each a percentage or a label selector, as in plant=a;50%",
        ));
    }

    // A rollout that ends in a promotion must end with a wave (a group of sites) that covers all sites.
    if waves.is_empty() || !holds && waves.last().is_some_and(|wave| share(wave) != Some(BUCKETS)) {
        waves.push("");
    }

    // The first wave of sites goes through all steps (growing shares of the keys); later waves use only the last step.
    let first = steps.iter().map(|share| (*share, waves[0]));
    let later = waves[1..].iter().map(|sites| (steps[steps.len() - 1], *sites));
    let guards: Vec<String> =
        text("guard", "").split(',').map(str::trim).filter(|guard| !guard.is_empty()).map(Into::into).collect();
    guards.iter().try_for_each(|guard| check_name("guard", guard))?;

    // Require a unit: a plain number would be parsed as milliseconds.
    let every = Some(text("every", "30 min")).filter(|every| every.ends_with(|c: char| c.is_ascii_alphabetic()));
    let min_rows = text("min-rows", "1000").parse().ok().filter(|rows| *rows > 0);
    let harm = share(text("harm", "2%")).map(|harm| f64::from(harm) / f64::from(BUCKETS));

    Ok(RolloutPlan {
        stages: first.chain(later).map(|(share, sites)| Stage { share, sites: sites.into() }).collect(),
        every_ms: every.and_then(parse_duration_ms).ok_or_else(|| wrong("every", "a duration, as in 30min"))?,
        min_rows: min_rows.ok_or_else(|| wrong("min-rows", "an integer greater than 0"))?,
        guards,
        harm: harm.ok_or_else(|| wrong("harm", "a percentage from 0.01% to 100%"))?,
        holds,
    })
}
