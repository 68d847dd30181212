//! Compares the plans of two revisions of a job, for those who cannot compare a checkpoint with a plan: a parent that
//! checks its sites, and jobs whose checkpoints have no state description. The rules are in
//! [`ef_proto::state_transfer`].

use ef_proto::ids::OperatorId;
use ef_proto::plan::{Plan, StateInheritance};
use ef_proto::state_transfer::{AggregateMeaning, StateOrigin, match_states};
use std::collections::BTreeMap;
use std::ops::Range;

pub use ef_proto::state_transfer::{StateMeaning, StateMeanings};

/// The output column names of operators, by operator id.
pub type ColumnNames = BTreeMap<OperatorId, Vec<String>>;

/// The operators in this tier and site that inherit other state than that under their own id, or that must ignore it.
/// Only the origins that `is_usable` accepts count.
pub fn list_inheritances(
    old_plan: &Plan,
    old_meanings: &StateMeanings,
    new_plan: &Plan,
    new_meanings: &StateMeanings,
    is_usable: fn(&StateOrigin) -> bool,
) -> Vec<StateInheritance> {
    let mut origins = match_states(old_meanings, new_meanings);
    origins.retain(|origin| is_usable(origin) && old_plan.operator(origin.inheritance.old).is_some());

    let mut inheritances = Vec::new();
    for operator in &new_plan.operators {
        if let Some(origin) = origins.iter().find(|origin| origin.inheritance.new == operator.id) {
            if !origin.is_unchanged() {
                inheritances.push(origin.inheritance.clone());
            }
            continue;
        }

        let has_stale_state = old_plan.operator(operator.id).is_some()
            && old_meanings.get(&operator.id).is_some_and(|meaning| !meaning.is_sink);
        if has_stale_state {
            let aggregate_count = operator.kind.aggregates().unwrap_or_default().len();
            inheritances.push(StateInheritance::reset(operator.id, aggregate_count));
        }
    }
    inheritances
}

/// Finds the operators, in all tiers, that inherit state from the job's old revision, and names the columns that they
/// send between tiers. Sites may still buffer old rows, so an inherited column keeps its name from `names`, and a new
/// column gets a name that was never used.
pub fn inherit_state(
    old: &StateMeanings,
    new: &StateMeanings,
    names: &ColumnNames,
) -> (Vec<StateInheritance>, ColumnNames) {
    let mut origins = match_states(old, new);
    origins.retain(|origin| !origin.is_unchanged() && !new[&origin.inheritance.new].inputs.is_empty());
    let inheritances: Vec<StateInheritance> = origins.iter().map(|origin| origin.inheritance.clone()).collect();

    let mut names_by_operator: ColumnNames = names.clone();
    names_by_operator
        .retain(|id, _| new.contains_key(id) && inheritances.iter().all(|inheritance| inheritance.new != *id));
    for StateOrigin { inheritance, key_order, .. } in &origins {
        let old_meaning = &old[&inheritance.old];
        let new_meaning = &new[&inheritance.new];
        let old_names = names.get(&inheritance.old).cloned().unwrap_or_else(|| default_column_names(old_meaning));
        let mut new_names = if old_meaning.outputs.is_empty() || old_meaning.outputs == new_meaning.outputs {
            inherit_names_by_position(inheritance, old_meaning, new_meaning, &old_names)
        } else {
            inherit_names_by_lineage(inheritance, old_meaning, new_meaning, &old_names)
        };
        for (name, old_key) in new_names.iter_mut().zip(key_order) {
            name.clone_from(&old_names[*old_key]);
        }

        if new_names != default_column_names(new_meaning) {
            names_by_operator.insert(inheritance.new, new_names);
        }
    }
    (inheritances, names_by_operator)
}

fn default_column_names(meaning: &StateMeaning) -> Vec<String> {
    (0..meaning.columns).map(|column| format!("c{column}")).collect()
}

fn inherit_names_by_position(
    inheritance: &StateInheritance,
    old: &StateMeaning,
    new: &StateMeaning,
    old_names: &[String],
) -> Vec<String> {
    let mut names = old_names[..old.keys].to_vec();
    for (index, (aggregate, old_number)) in new.parts.iter().zip(&inheritance.from).enumerate() {
        match old_number.checked_sub(1) {
            Some(old_index) => names.extend_from_slice(&old_names[aggregate_column_range(old, old_index)]),
            None => names.extend(
                (0..count_aggregate_columns(new, aggregate))
                    .map(|column| format!("{}.{index}.{column}", inheritance.new)),
            ),
        }
    }
    names.extend_from_slice(&old_names[aggregate_column_range(old, old.parts.len()).start..]);
    names
}

fn inherit_names_by_lineage(
    inheritance: &StateInheritance,
    old: &StateMeaning,
    new: &StateMeaning,
    old_names: &[String],
) -> Vec<String> {
    let mut unused: Vec<(&u64, &String)> = old.outputs.iter().zip(old_names).collect();

    let mut names = Vec::new();
    for (column, lineage) in new.outputs.iter().enumerate() {
        if let Some(index) = unused.iter().position(|(old_lineage, _)| *old_lineage == lineage) {
            let (_, old_name) = unused.remove(index);
            names.push(old_name.clone());
        } else {
            names.push(format!("{}.{column}", inheritance.new));
        }
    }
    names
}

fn count_aggregate_columns(meaning: &StateMeaning, aggregate: &AggregateMeaning) -> usize {
    if meaning.is_partial { aggregate.call.state_types().len() } else { 1 }
}

/// The output columns of the aggregate call at `index`.
fn aggregate_column_range(meaning: &StateMeaning, index: usize) -> Range<usize> {
    let preceding_columns: usize =
        meaning.parts[..index].iter().map(|aggregate| count_aggregate_columns(meaning, aggregate)).sum();
    let start = meaning.keys + preceding_columns;
    let width = meaning.parts.get(index).map_or(0, |aggregate| count_aggregate_columns(meaning, aggregate));
    start..start + width
}
