//! The edits that docs/operate/state.md rejects without consent, because results would be wrong afterwards.

use super::{differs_in_filters, find_filter_limit, list_other_steps, resets_state};
use crate::query::{JoinType, Query, Step, Table};
use crate::scenario::{Edit, Insert, Job};

pub fn must_refuse(old: &Job, edit: &Edit) -> bool {
    let Edit::Put(new) = edit else {
        return *edit == Edit::ChangeFile && old.any(|step| step == Step::Scan(Table::File) || step.broadcasts_file());
    };
    match old.find_insert(new.sink) {
        Some(was) => differs_in_filters(old, new) && refilters_updates(&was.query, &new.query),
        None => needs_earlier_rows(old, new),
    }
}

/// Whether a job's only aggregation gains or loses an aggregate, which needs consent although it keeps its state.
pub fn changes_aggregates(old: &Job, edit: &Edit) -> bool {
    *edit == Edit::ToggleExtraAggregate && matches!(&old.inserts[..], [only] if only.query.aggregates_rows())
}

/// Whether the edit changes no result, so that asking for consent would be wrong.
pub fn keeps_results(edit: &Edit) -> bool {
    matches!(edit, Edit::Reverse | Edit::ToggleOptions)
}

/// Whether a query loses the groups or the ranking that it has of an append-only table, whatever other queries keep.
pub fn discards_groups(old_job: &Job, new_job: &Job, old: &Insert) -> bool {
    let isolate = |job: &Job, insert: &Insert| Job { inserts: vec![insert.clone()], ..job.clone() };
    let is_reset = |new: &Insert| resets_state(&isolate(old_job, old), &isolate(new_job, new));

    matches!(old.query.0, Step::Group(_) | Step::TopN { .. }) && new_job.find_insert(old.sink).is_some_and(is_reset)
}

/// Whether a changed `WHERE` would keep the retractions of a changelog from the rows that a step has stored.
fn refilters_updates(old: &Query, new: &Query) -> bool {
    let is_refiltered = |(old, new): (&Query, &Query)| {
        matches!(list_other_steps(old)[..], [step] if step.reads_changelog())
            && find_filter_limit(old) != find_filter_limit(new)
    };
    old.0 == new.0 && stores_input(old.0) && old.1.iter().zip(&new.1).any(is_refiltered)
}

fn stores_input(step: Step) -> bool {
    matches!(step, Step::Group(_) | Step::TopN { .. } | Step::Join(JoinType::Inner | JoinType::Left | JoinType::Full))
}

/// Whether a new query needs all rows of a table that other queries have read, and must not get twice.
fn needs_earlier_rows(old: &Job, Insert { query: Query(step, inputs), .. }: &Insert) -> bool {
    let is_running = |input: &Query| input.1.is_empty() && old.any(|other| other == input.0);
    let may_share =
        old.any(|other| std::mem::discriminant(&other) == std::mem::discriminant(step) || other == Step::LastRow);

    let needs_rows = match step {
        Step::TemporalJoin(_) => is_running(&inputs[1]) && matches!(inputs[1].0, Step::Scan(Table::A | Table::B)),
        _ => stores_input(*step) && inputs.iter().any(|input| is_running(input) && input.0.reads_changelog()),
    };
    needs_rows && !may_share
}
