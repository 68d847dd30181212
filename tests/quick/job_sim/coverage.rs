//! Counts how often each kind of operator has met each feature.

use crate::query::{Step, Table};
use crate::scenario::{Edit, Event, Scenario};
use ef_proto::plan::{OperatorKind, Plan, WindowKind};
use std::collections::{BTreeMap, BTreeSet};

/// The number of scenarios for each kind of operator and each feature.
#[derive(Default)]
pub struct Coverage(BTreeMap<&'static str, BTreeMap<String, u64>>);

/// Names the implementation of an operator. There is no default arm: a new kind needs a step in `query.rs`.
fn name_operator(kind: &OperatorKind) -> &'static str {
    use OperatorKind::*;

    match kind {
        WindowAggregate(window) if matches!(window.window, WindowKind::Session { .. }) => "SessionAggregate",
        TopN(top) if top.normalizes => "ChangelogNormalize",
        TopN(top) if top.materializes => "UpsertMaterialize",
        TopN(top) if top.window_end.is_some() => "WindowTopN",
        TopN(top) if top.time.is_some() => "Deduplicate",
        TopN(top) if !top.calls.is_empty() => "OverByValue",
        Join(join) if join.interval.is_some() => "IntervalJoin",
        TemporalJoin(join) if join.shared.is_some() => "BroadcastJoin",
        Source(_) | Sink(_) | Calc(_) | Unnest(_) | ArrayAggregate(_) | LookupJoin(_) | SetEventTime(_) => kind.name(),
        WindowAssign(_) | WindowAggregate(_) | GroupAggregate(_) | TopN(_) | Over(_) | Match(_) => kind.name(),
        Join(_) | WindowJoin(_) | TemporalJoin(_) | Figures(_) | Resample(_) | Sort(_) => kind.name(),
        Learn(_) | Change(_) | Predict(_) | Recommend(_) | Process(_) => kind.name(),
        Score(_) | Bins(_) | Guard(_) | Track(_) | Crossings(_) => kind.name(),
    }
}

/// The features of a scenario, and the kinds of its tables, events and edits.
fn list_features(scenario: &Scenario) -> BTreeSet<String> {
    let mut features: BTreeSet<String> = scenario.features.iter().map(|feature| format!("{feature:?}")).collect();
    for table in [Table::Upserts, Table::Debezium, Table::File] {
        features.extend(scenario.job.any(|step| step == Step::Scan(table)).then(|| format!("Table{table:?}")));
    }
    features.extend(scenario.job.any(|step| step == Step::Function).then(|| "Function".into()));
    features.extend((scenario.job.inserts.len() > 1).then(|| "SeveralInserts".into()));
    features.extend((scenario.partitions < scenario.parallelism as usize).then(|| "FewerPartitions".into()));
    features.insert(format!("Time{:?}", scenario.job.time_type));

    for event in &scenario.events {
        features.insert(match event {
            Event::Edit(Edit::Put(insert)) if scenario.job.find_insert(insert.sink).is_some() => "ChangeQuery".into(),
            Event::Edit(Edit::Put(_)) => "AddInsert".into(),
            Event::Edit(Edit::Both(_)) => "TwoEdits".into(),
            Event::Edit(edit) => format!("{edit:?}"),
            Event::Restart { stops: true, .. } => "Stop".into(),
            Event::Restart { parallelism, .. } if *parallelism != scenario.parallelism => "Rescale".into(),
            Event::AbortCheckpoint => "AbortCheckpoint".into(),
            Event::ToggleLink(_) => "CutLink".into(),
            _ => continue,
        });
    }
    features
}

impl Coverage {
    /// `plans` are those with which the scenario began.
    pub fn record(&mut self, scenario: &Scenario, plans: &[Plan]) {
        let operators = plans.iter().flat_map(|plan| &plan.operators);
        let kinds: BTreeSet<&str> = operators.map(|operator| name_operator(&operator.kind)).collect();

        for feature in list_features(scenario) {
            for kind in &kinds {
                *self.0.entry(kind).or_default().entry(feature.clone()).or_default() += 1;
            }
        }
    }

    /// Prints the counts as CSV.
    pub fn print(&self) {
        let features: BTreeSet<&str> = self.0.values().flat_map(BTreeMap::keys).map(String::as_str).collect();
        println!("operator,{}", Vec::from_iter(features.iter().copied()).join(","));

        for (kind, counts) in &self.0 {
            let counts: Vec<String> =
                features.iter().map(|feature| counts.get(*feature).unwrap_or(&0).to_string()).collect();
            println!("{kind},{}", counts.join(","));
        }
    }
}
