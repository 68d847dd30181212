//! Compares the plans of two revisions of a job, for those who cannot compare a checkpoint with a plan: a parent that checks
//! its sites, and jobs whose checkpoints have no state description. The rules are in [`ef_proto::state_transfer`].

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
pub fn heirs(
    old: (&Plan, &StateMeanings),
    new: (&Plan, &StateMeanings),
    is_usable: fn(&StateOrigin) -> bool,
) -> Vec<StateInheritance> {
    let mut origins = match_states(old.1, new.1);
    origins.retain(|origin| is_usable(origin) && old.0.operator(origin.inheritance.old).is_some());

    let mut heirs = Vec::new();
    for operator in &new.0.operators {
        match origins.iter().find(|origin| origin.inheritance.new == operator.id) {
            Some(origin) if origin.is_unchanged() => {}
            Some(origin) => heirs.push(origin.inheritance.clone()),
            None if old.0.operator(operator.id).is_some()
                && old.1.get(&operator.id).is_some_and(|was| !was.is_sink) =>
            {
                heirs.push(StateInheritance::reset(operator.id, operator.kind.aggregates().unwrap_or_default().len()));
            }
            None => {}
        }
    }
    heirs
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
    let heirs: Vec<StateInheritance> = origins.iter().map(|origin| origin.inheritance.clone()).collect();

    let mut all: ColumnNames = names.clone();
    all.retain(|id, _| new.contains_key(id) && heirs.iter().all(|heir| heir.new != *id));
    for StateOrigin { inheritance: heir, key_order, .. } in &origins {
        let was = &old[&heir.old];
        let is = &new[&heir.new];
        let before = names.get(&heir.old).cloned().unwrap_or_else(|| number_columns(was));
        let mut now = if was.outputs.is_empty() || was.outputs == is.outputs {
            name_by_position(heir, was, is, &before)
        } else {
            name_by_lineage(heir, was, is, &before)
        };
        for (name, old_key) in now.iter_mut().zip(key_order) {
            name.clone_from(&before[*old_key]);
        }

        if now != number_columns(is) {
            all.insert(heir.new, now);
        }
    }
    (heirs, all)
}

fn number_columns(meaning: &StateMeaning) -> Vec<String> {
    (0..meaning.columns).map(|column| format!("c{column}")).collect()
}

fn name_by_position(heir: &StateInheritance, was: &StateMeaning, is: &StateMeaning, before: &[String]) -> Vec<String> {
    let mut names = before[..was.keys].to_vec();
    for (number, (part, from)) in is.parts.iter().zip(&heir.from).enumerate() {
        match from.checked_sub(1) {
            Some(old) => names.extend_from_slice(&before[locate_aggregate(was, old)]),
            None => names.extend((0..count_columns(is, part)).map(|column| format!("{}.{number}.{column}", heir.new))),
        }
    }
    names.extend_from_slice(&before[locate_aggregate(was, was.parts.len()).start..]);
    names
}

fn name_by_lineage(heir: &StateInheritance, was: &StateMeaning, is: &StateMeaning, before: &[String]) -> Vec<String> {
    let mut unused: Vec<(&u64, &String)> = was.outputs.iter().zip(before).collect();
    let name = |(column, lineage): (usize, &u64)| match unused.iter().position(|(old, _)| *old == lineage) {
        Some(index) => unused.remove(index).1.clone(),
        None => format!("{}.{column}", heir.new),
    };
    is.outputs.iter().enumerate().map(name).collect()
}

fn count_columns(meaning: &StateMeaning, part: &AggregateMeaning) -> usize {
    if meaning.is_partial { part.call.state_types().len() } else { 1 }
}

/// The output columns of the aggregate call at index `part`.
fn locate_aggregate(meaning: &StateMeaning, part: usize) -> Range<usize> {
    let start = meaning.keys + meaning.parts[..part].iter().map(|part| count_columns(meaning, part)).sum::<usize>();
    start..start + meaning.parts.get(part).map_or(0, |part| count_columns(meaning, part))
}
