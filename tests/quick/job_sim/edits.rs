//! What the manual promises when a job's SQL changes.

use crate::query::{JoinType, Query, Step, Table};
use crate::scenario::{Edit, Insert, Job};

/// What a sink must hold at the end.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Expectation {
    /// The result of its query over all rows.
    AllRows,
    /// At least the results of the rows after this many writes.
    RowsSince(usize),
    /// A mixture of revisions, which the user was warned about or has asked for.
    Unknown,
}

/// Whether docs/state.md allows this edit without consent to a loss.
pub fn must_accept(old: &Job, edit: &Edit) -> bool {
    let stores_no_rows = |query: &Query| {
        let is_aggregation = matches!(query.0, Step::Group(_) | Step::Window(..));
        is_aggregation && !query.1[0].any(|step| !step.is_row_wise())
    };
    let is_unshared = old.inserts.iter().all(|insert| !has_updating_input(&insert.query));

    match edit {
        Edit::Reverse => true,
        Edit::Put(insert) => {
            old.find_insert(insert.sink).is_none()
                && !has_updating_input(&insert.query)
                && !has_derived_table(&insert.query)
        }
        Edit::ToggleExtraAggregate => {
            // "If a change makes two operators equal, they become one".
            let first = &old.inserts[0].query;
            stores_no_rows(first)
                && !old.inserts[1..].iter().any(|other| other.query.list_subqueries().contains(&first))
        }
        Edit::ReorderAggregates => {
            old.inserts.iter().all(|insert| !insert.has_extra_aggregate || stores_no_rows(&insert.query))
        }
        Edit::WidenValues => {
            is_unshared
                && old.inserts.iter().all(|insert| stores_no_rows(&insert.query) && insert.query.1[0].1.is_empty())
        }
        Edit::RemoveFirst | Edit::ChangeComputedKey | Edit::ChangeFile => false,
    }
}

fn has_updating_input(query: &Query) -> bool {
    query.any(Step::reads_changelog) || query.1.iter().any(updates)
}

/// Whether a join needs all rows of something other than a plain table, which a running job cannot provide again.
fn has_derived_table(query: &Query) -> bool {
    let is_derived = |input: &Query| !input.1.is_empty() && is_bounded(input);
    matches!(query.0, Step::TemporalJoin(_))
        || query.1.iter().any(|input| is_derived(input) || has_derived_table(input))
}

fn updates(query: &Query) -> bool {
    query.derive_properties().is_some_and(|properties| properties.updates)
}

fn is_bounded(query: &Query) -> bool {
    query.list_tables().iter().all(|table| *table == Table::File)
}

/// Whether each result comes from one live row and from bounded tables.
fn is_enrichment(Query(step, inputs): &Query) -> bool {
    match step {
        Step::Scan(Table::File) | Step::Values(_) => false,
        Step::Join(JoinType::Inner) | Step::Enrich(JoinType::Inner) => {
            is_enrichment(&inputs[0]) && inputs[1].1.is_empty() && is_bounded(&inputs[1])
        }
        _ => step.is_row_wise() && inputs.iter().all(is_enrichment),
    }
}

/// An edit that the job has accepted.
pub struct AcceptedEdit<'a> {
    pub old: &'a Job,
    pub new: &'a Job,
    /// Whether the user was warned that results will differ from those over all rows.
    pub has_warning: bool,
    pub writes: usize,
}

impl AcceptedEdit<'_> {
    pub fn update_expectation(&self, insert: &Insert, previous: Option<Expectation>) -> Expectation {
        let query = &insert.query;
        let old_query = self.old.find_insert(insert.sink).map(|old| &old.query);
        let reads_key = query.list_tables().iter().any(|table| matches!(table, Table::A | Table::B));
        let reads_file = query.any(|step| matches!(step, Step::Scan(Table::File) | Step::BroadcastJoin(_)));
        let is_untouched = old_query == Some(query)
            && !(reads_key && self.old.key_offset != self.new.key_offset)
            && !(reads_file && self.old.file != self.new.file);

        // An updating result claims to be that of all rows, unless the user was warned. DISTINCT updates nothing,
        // and the arguments of a time-series function apply from the change on.
        let claims_all_rows = old_query.is_some_and(updates)
            && updates(query)
            && !query.any(|step| matches!(step, Step::Distinct | Step::CounterIncrease { .. }))
            && !self.has_warning;
        match previous {
            Some(previous) if is_untouched => previous,
            Some(Expectation::AllRows) if claims_all_rows => Expectation::AllRows,
            _ if is_enrichment(query) && previous != Some(Expectation::Unknown) => Expectation::RowsSince(self.writes),
            _ => Expectation::Unknown,
        }
    }
}
