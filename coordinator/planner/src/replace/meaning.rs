//! Finds which operators of a job's new SQL inherit the state of which operators of its old SQL.
//!
//! Operator ids change with the SQL, so operators are matched by their meaning ([`StateMeaning`]): a description of
//! what their state holds, such as its keys and aggregates (`parts`). A match is a [`StateOrigin`]. The rules are in
//! [`ef_proto::state_transfer`].
//!
//! Usually a checkpoint describes its own state. This file compares two plans instead, for a coordinator that checks
//! its edge sites, whose checkpoints it cannot read, and for checkpoints without such a description.

use ef_proto::ids::OperatorId;
use ef_proto::plan::{Plan, StateInheritance};
use ef_proto::state_transfer::{AggregateMeaning, StateOrigin, match_states};
use std::collections::BTreeMap;
use std::ops::Range;

pub use ef_proto::state_transfer::{StateMeaning, StateMeanings};

/// The output column names of operators, by operator id.
pub type ColumnNames = BTreeMap<OperatorId, Vec<String>>;

/// Lists the operators of `new_plan` that do not simply restore the state under their own id: they inherit changed or
/// other state, or must start empty.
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

        // No old state matches this operator. If some is stored under its id anyway, it must be ignored.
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
    // Only changed operators matter, and sources (which have no inputs) do not.
    let mut origins = match_states(old, new);
    origins.retain(|origin| !origin.is_unchanged() && !new[&origin.inheritance.new].inputs.is_empty());
    let inheritances: Vec<StateInheritance> = origins.iter().map(|origin| origin.inheritance.clone()).collect();

    // Operators that continue unchanged keep the names that they already have.
    let mut names_by_operator: ColumnNames = names.clone();
    names_by_operator
        .retain(|id, _| new.contains_key(id) && inheritances.iter().all(|inheritance| inheritance.new != *id));
    // Each inheriting operator derives its names from those of the old one.
    for origin in &origins {
        let inheritance = &origin.inheritance;
        let old_meaning = &old[&inheritance.old];
        let new_meaning = &new[&inheritance.new];
        let old_names = names.get(&inheritance.old).cloned().unwrap_or_else(|| default_column_names(old_meaning));
        let new_names = inherit_column_names(origin, old_meaning, new_meaning, &old_names);

        if new_names != default_column_names(new_meaning) {
            names_by_operator.insert(inheritance.new, new_names);
        }
    }
    (inheritances, names_by_operator)
}

fn inherit_column_names(
    origin: &StateOrigin,
    old: &StateMeaning,
    new: &StateMeaning,
    old_names: &[String],
) -> Vec<String> {
    let StateOrigin { inheritance, key_order, .. } = origin;
    // `outputs` holds each column's lineage, a hash of how its value is derived. Not every operator records them.
    let has_lineages = !old.outputs.is_empty();
    let mut new_names = if has_lineages && old.outputs != new.outputs {
        inherit_names_by_lineage(inheritance, old, new, old_names)
    } else {
        inherit_names_by_position(inheritance, old, new, old_names)
    };
    // If the grouping keys were reordered, each name moves with its key.
    for (name, old_key) in new_names.iter_mut().zip(key_order) {
        name.clone_from(&old_names[*old_key]);
    }
    new_names
}

fn default_column_names(meaning: &StateMeaning) -> Vec<String> {
    (0..meaning.columns).map(|column| format!("c{column}")).collect()
}

/// Names the columns of an operator whose output is its keys, then its aggregates, then any further columns.
fn inherit_names_by_position(
    inheritance: &StateInheritance,
    old: &StateMeaning,
    new: &StateMeaning,
    old_names: &[String],
) -> Vec<String> {
    let mut names = old_names[..old.keys].to_vec();
    // For each new aggregate, its position among the old ones, counted from 1. It is 0 for an added aggregate.
    let old_positions = &inheritance.from;
    for (index, (aggregate, old_position)) in new.parts.iter().zip(old_positions).enumerate() {
        match old_position.checked_sub(1) {
            Some(old_index) => names.extend_from_slice(&old_names[aggregate_column_range(old, old_index)]),
            None => names.extend(
                (0..count_aggregate_columns(new, aggregate))
                    .map(|column| format!("{}.{index}.{column}", inheritance.new)),
            ),
        }
    }
    let end_of_aggregates = count_columns_before_aggregate(old, old.parts.len());
    names.extend_from_slice(&old_names[end_of_aggregates..]);
    names
}

/// Gives each column the name of an old column with the same lineage: a hash of how its value is derived.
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

/// A partial aggregate emits its accumulator, such as the sum and count of an AVG. A final one emits one value.
fn count_aggregate_columns(meaning: &StateMeaning, aggregate: &AggregateMeaning) -> usize {
    if meaning.is_partial { aggregate.call.state_types().len() } else { 1 }
}

/// The output columns of the aggregate call at `index`.
fn aggregate_column_range(meaning: &StateMeaning, index: usize) -> Range<usize> {
    let start = count_columns_before_aggregate(meaning, index);
    let width = meaning.parts.get(index).map_or(0, |aggregate| count_aggregate_columns(meaning, aggregate));
    start..start + width
}

fn count_columns_before_aggregate(meaning: &StateMeaning, index: usize) -> usize {
    let key_columns = meaning.keys;
    let aggregate_columns: usize =
        meaning.parts[..index].iter().map(|aggregate| count_aggregate_columns(meaning, aggregate)).sum();
    key_columns + aggregate_columns
}
