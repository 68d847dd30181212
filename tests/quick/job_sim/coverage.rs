//! Counts how often each kind of operator has met each feature.

use crate::generate::FEATURES;
use crate::scenario::{Feature, Scenario};
use ef_proto::plan::{OperatorKind, Plan};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Coverage(BTreeMap<&'static str, BTreeMap<Feature, u64>>);

/// Why no query has this kind of operator. There is no default arm: a new kind needs a step in `query.rs`, or a reason.
fn explain_absence(kind: &OperatorKind) -> Option<&'static str> {
    use OperatorKind::*;

    match kind {
        Source(_) | Sink(_) | Calc(_) | Unnest(_) | ArrayAggregate(_) | LookupJoin(_) | SetEventTime(_)
        | WindowAssign(_) | WindowAggregate(_) => None,
        GroupAggregate(_) | TopN(_) | Over(_) | Match(_) | Join(_) | WindowJoin(_) | TemporalJoin(_) => None,
        Figures(_) | Resample(_) | Learn(_) | Change(_) => None,

        Predict(_) | Score(_) | Bins(_) | Guard(_) => Some("it needs a model file or the registry"),
        Track(_) | Crossings(_) => Some("it needs detections, and the full build"),
        Recommend(_) => Some("every result depends on the order of arrival"),
    }
}

impl Coverage {
    pub fn record(&mut self, scenario: &Scenario, plan: &Plan) {
        assert_eq!(plan.operators.iter().find_map(|operator| explain_absence(&operator.kind)), None);

        let kinds: BTreeSet<&str> = plan.operators.iter().map(|operator| operator.kind.name()).collect();
        for kind in kinds {
            for feature in &scenario.features {
                *self.0.entry(kind).or_default().entry(*feature).or_default() += 1;
            }
        }
    }

    /// Prints the counts as CSV.
    pub fn print(&self) {
        println!("operator,{}", FEATURES.map(|(feature, _)| format!("{feature:?}")).join(","));
        for (kind, counts) in &self.0 {
            println!(
                "{kind},{}",
                FEATURES.map(|(feature, _)| counts.get(&feature).unwrap_or(&0).to_string()).join(",")
            );
        }
    }
}
