//! Prometheus metrics of ML models: the versions in use, and how many rows of each version the quality checks (guards)
//! that control a rollout have evaluated.

use super::MetricsWriter;
use crate::models::ModelUsageSnapshot;
use ef_proto::plan::Guard;
use ef_proto::status::ModelUseStatus;
use ef_proto::wire::generated::control::{ModelUse, Tally};
use std::collections::BTreeMap;

/// Reserved Prometheus metric names. A user-defined quality check on an ML model normally gets a metric named after it;
/// a check with one of these names only gets a sample in `bad_rows_total`.
const TAKEN: [&str; 2] = ["judged_rows", "bad_rows"];

pub(super) fn write(page: &mut MetricsWriter, ModelUsageSnapshot { uses, tallies, .. }: &ModelUsageSnapshot) {
    if uses.is_empty() {
        return;
    }

    let mut of_uses = |name: &str, help: &str, value: fn(&ModelUse) -> u32| {
        page.family(name, "gauge", help);
        for used in uses.iter().filter(|used| used.scores) {
            let labels =
                [("model", &*used.model), ("reference", &used.reference), ("name", &used.job), ("site", &used.site)];
            page.sample(name, &labels, value(used));
        }
    };

    of_uses("edgeflow_model_version", "The model version that a job scores with; 0 if it has none.", |used| {
        used.version
    });

    of_uses(
        "edgeflow_model_candidate_version",
        "The candidate model version that is tried alongside the current one; 0 if there is none.",
        |used| used.candidate,
    );

    of_uses("edgeflow_model_behind", "1 while the job does not yet run its assigned model versions.", |used| {
        (used.status() != ModelUseStatus::Current).into()
    });

    let mut of_tallies = |name: &str, kind: &str, help: &str, tallies: &[&Tally], value: fn(&Tally) -> f64| {
        page.family(name, kind, help);
        for tally in tallies {
            let labels = [("model", &*tally.model), ("version", &tally.version.to_string()), ("guard", &tally.guard)];
            page.sample(name, &labels, value(tally));
        }
    };

    let all: Vec<&Tally> = tallies.iter().collect();
    of_tallies(
        "edgeflow_model_judged_rows_total",
        "counter",
        "Scored rows that a model guard has evaluated.",
        &all,
        |it| it.rows as f64,
    );

    of_tallies(
        "edgeflow_model_bad_rows_total",
        "counter",
        "Scored rows that a model guard has counted as bad.",
        &all,
        |it| it.bad as f64,
    );

    let mut by_guard: BTreeMap<String, Vec<&Tally>> = BTreeMap::new();
    for tally in tallies {
        // Replace characters that are invalid in a Prometheus metric name: the name of this ML model quality check may
        // come from an edge site and be any string.
        let name = tally.guard.replace(|c: char| !c.is_ascii_alphanumeric(), "_").to_lowercase();
        by_guard.entry(name).or_default().push(tally);
    }

    for (name, tallies) in by_guard.iter().filter(|(name, _)| !TAKEN.contains(&name.as_str())) {
        let help = "Scored rows that the model guard of this name has counted as bad.";
        of_tallies(&format!("edgeflow_model_{name}_total"), "counter", help, tallies, |it| it.bad as f64);
    }

    let (wrong, help) = (
        by_guard.remove(Guard::WRONG).unwrap_or_default(),
        "The share of evaluated rows that the guard `wrong` has not counted as wrong predictions.",
    );
    of_tallies("edgeflow_model_accuracy", "gauge", help, &wrong, |it| 1.0 - it.bad as f64 / it.rows as f64);
}
