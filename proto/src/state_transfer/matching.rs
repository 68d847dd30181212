//! Matches the operators of a job's new revision with those of the old one, by the meaning of their state.
//!
//! Ids are not enough: any change upstream gives another one, and similar operators are numbered in file
//! order. State fits if the operator does the same (kind, window, clock) with the same keys of the same tables. For windows
//! and GROUP BY this is decided per aggregate: aggregates in both revisions continue, and new ones start with the rows
//! after the change. For these and for the streams of a regular join, a changed upstream WHERE applies from the change on, if
//! the results reach the same table. Other operators that store rows need the same conditions. None gets new columns.
//!
//! Each sink that an old operator fed passes its state to one new operator. State that fits several equally well is not used.

use super::meaning::{AggregateMeaning, InputLineage, StateMeaning, StateMeanings, StoredColumn, ValueLineage};
use crate::ids::OperatorId;
use crate::plan::{AggregateCall, AggregateFunction, StateInheritance};
use crate::schema::DataType;

/// The state that an operator restores, and how it must be migrated.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateOrigin {
    pub inheritance: StateInheritance,
    /// For each input, the columns that remain of its stored rows. Empty if all rows are unchanged.
    pub projections: Vec<RowProjection>,
    /// For each grouping key, its position in the stored keys. Empty if their order is unchanged.
    pub key_order: Vec<usize>,
}

/// Selects columns from stored rows.
#[derive(Clone, Debug, PartialEq)]
pub struct RowProjection {
    pub written: Vec<DataType>,
    pub kept: Vec<usize>,
}

impl StateOrigin {
    /// The operator restores its own state.
    pub fn unchanged(id: OperatorId) -> StateOrigin {
        StateInheritance { old: id, new: id, ..StateInheritance::default() }.into()
    }

    pub fn is_unchanged(&self) -> bool {
        let inheritance = &self.inheritance;
        inheritance.old == inheritance.new
            && !inheritance.rewrites()
            && !inheritance.refiltered
            && self.is_inheritance()
    }

    /// Whether [`StateOrigin::inheritance`] alone describes the migration.
    pub fn is_inheritance(&self) -> bool {
        self.projections.is_empty() && self.key_order.is_empty()
    }
}

impl From<StateInheritance> for StateOrigin {
    fn from(inheritance: StateInheritance) -> StateOrigin {
        StateOrigin { inheritance, ..StateOrigin::default() }
    }
}

/// How well state fits an operator. Fields are in the order of their weight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MatchRank {
    shares_sink: bool,
    has_same_filters: bool,
    has_same_contents: bool,
    has_same_settings: bool,
    kept_aggregates: usize,
    kept_columns: usize,
    drops_nothing: bool,
    has_same_id: bool,
}

struct Candidate<'a> {
    rank: MatchRank,
    origin: StateOrigin,
    /// The sinks that both operators feed, and for which the state is still available.
    sinks: Vec<&'a String>,
}

/// Returns the origin of each new source and stateful operator that has one.
pub fn match_states(old: &StateMeanings, new: &StateMeanings) -> Vec<StateOrigin> {
    let mut origins = Vec::new();
    let mut candidates = Vec::new();
    for (id, is) in new.iter().filter(|(_, is)| !is.is_sink) {
        if old.get(id).is_some_and(|was| was.version != is.version) {
            origins.push(StateOrigin::unchanged(*id));
        } else {
            let available = old.iter().filter(|(id, was)| was.version == is.version || !new.contains_key(id));
            candidates.extend(available.filter_map(|(old_id, was)| compare((*old_id, was), (*id, is))));
        }
    }

    while let Some(best) = (0..candidates.len()).max_by_key(|index| candidates[*index].rank) {
        let best = candidates.swap_remove(best);
        let mut decided: Vec<Candidate> =
            candidates.extract_if(.., |other| other.rank == best.rank && best.competes_with(other)).collect();
        if decided.is_empty() {
            origins.push(best.origin.clone());
        }

        decided.push(best);
        candidates.retain_mut(|other| decided.iter().all(|taken| other.outlasts(taken)));
    }

    // A different upstream operator cannot retract the rows that an operator has already counted.
    while let Some(index) = origins.iter().position(|origin| {
        let was = &old[&origin.inheritance.old];
        let is = &new[&origin.inheritance.new];
        is.is_updated && was.version == is.version && !has_same_upstream(was, is, &origins)
    }) {
        origins.remove(index);
    }
    origins
}

impl Candidate<'_> {
    fn competes_with(&self, other: &Candidate) -> bool {
        let shares_claim = self.sinks.is_empty() || self.sinks.iter().any(|sink| other.sinks.contains(sink));
        self.origin.inheritance.new == other.origin.inheritance.new
            || self.origin.inheritance.old == other.origin.inheritance.old && shares_claim
    }

    /// Gives up what `taken` has claimed, and returns whether this is still a candidate.
    fn outlasts(&mut self, taken: &Candidate) -> bool {
        let is_same_state = self.origin.inheritance.old == taken.origin.inheritance.old;
        self.sinks.retain(|sink| !is_same_state || !taken.sinks.contains(sink));
        self.origin.inheritance.new != taken.origin.inheritance.new && !(is_same_state && self.sinks.is_empty())
    }
}

/// Whether the nearest stateful operators upstream all continue with their state.
pub(super) fn has_same_upstream(was: &StateMeaning, is: &StateMeaning, origins: &[StateOrigin]) -> bool {
    let continues = |id: &OperatorId| {
        origins.iter().any(|origin| origin.inheritance.new == *id && was.behind.contains(&origin.inheritance.old))
    };
    is.behind.len() == was.behind.len() && is.behind.iter().all(continues)
}

fn compare<'a>(
    (old, was): (OperatorId, &'a StateMeaning),
    (new, is): (OperatorId, &StateMeaning),
) -> Option<Candidate<'a>> {
    let common_inputs = || is.inputs.iter().filter_map(|(from, input)| Some((input, was.inputs.get(from)?)));
    // Each side of a join must still read one of its tables. Otherwise it would get another table's rows.
    let keeps_side = |input: &InputLineage| common_inputs().any(|(now, _)| now.number == input.number);
    let does_the_same = (&was.what, was.is_updated) == (&is.what, is.is_updated)
        && is.inputs.values().all(keeps_side)
        && (!is.stored.is_empty() || common_inputs().all(|(now, then)| now.columns == then.columns));
    let strands_rows =
        is.is_updated && was.inputs.keys().any(|from| !is.inputs.contains_key(from) && !is_removable(was, is, from));
    if !does_the_same || strands_rows || has_redefined_branch(was, is) || !has_same_bounded_rows(was, is) {
        return None;
    }

    // If the input has retractions, only the filters after the retracting operator must stay the same, so that every
    // retraction reaches the row that it cancels.
    let is_regular_join = is.stored.len() == 2;
    let may_refilter = if is.is_updated {
        common_inputs().all(|(now, then)| now.since == then.since)
    } else {
        is.counts || is_regular_join
    };
    let has_same_filters = common_inputs().all(|(now, then)| now.filters == then.filters);
    let sinks: Vec<&String> = was.ends.iter().filter(|sink| is.ends.contains(*sink)).collect();
    if !has_same_filters && (!may_refilter || sinks.is_empty()) {
        return None;
    }

    let inheritance = StateInheritance { old, new, refiltered: !has_same_filters, ..match_aggregates(was, is)? };
    let mut projections =
        was.stored.iter().zip(&is.stored).map(|(was, is)| match_columns(was, is)).collect::<Option<Vec<_>>>()?;
    if projections.iter().all(|projection| projection.kept.iter().copied().eq(0..projection.written.len())) {
        projections.clear();
    }

    let key_order = match_keys(was, is)?;

    let rank = MatchRank {
        shares_sink: !sinks.is_empty(),
        has_same_filters,
        has_same_contents: was.inputs == is.inputs && !inheritance.rewrites() && key_order.is_empty(),
        has_same_settings: was.settings == is.settings,
        kept_aggregates: inheritance.kept.len(),
        kept_columns: is.stored.iter().map(Vec::len).sum(),
        drops_nothing: inheritance.gone.is_empty() && projections.is_empty(),
        has_same_id: old == new,
    };
    Some(Candidate { rank, origin: StateOrigin { inheritance, projections, key_order }, sinks })
}

/// Whether a branch of a union still reads the same rows, but repeats them differently. By its origin alone, it would
/// look like one removed table and one added table, although the state holds its earlier rows in their old form.
fn has_redefined_branch(was: &StateMeaning, is: &StateMeaning) -> bool {
    let mut removed = list_unshared_sources(was, is);
    removed.any(|source| list_unshared_sources(is, was).any(|added| added == source))
}

/// For each origin that `other` lacks: where its rows come from before they are repeated.
fn list_unshared_sources<'a>(meaning: &'a StateMeaning, other: &'a StateMeaning) -> impl Iterator<Item = &'a String> {
    let unshared = meaning.inputs.iter().filter(|(origin, _)| !other.inputs.contains_key(*origin));
    unshared.map(|(origin, input)| input.repeated_from.as_ref().unwrap_or(origin))
}

/// Whether the rows of a removed origin need no retractions, or still get them from an operator that has other origins too.
fn is_removable(was: &StateMeaning, is: &StateMeaning, removed: &str) -> bool {
    let Some(upstream) = was.retracted_by.get(removed) else { return false };
    let remains = |(from, other): (&String, &Option<OperatorId>)| {
        other == upstream && is.inputs.get(from).is_some_and(|input| input.number == was.inputs[removed].number)
    };

    upstream.is_none() || was.retracted_by.iter().any(remains)
}

/// Whether each bounded input of a join gets exactly the rows that it got before. It will not receive the others, and
/// after its end the join has not stored the rows that they would match.
fn has_same_bounded_rows(was: &StateMeaning, is: &StateMeaning) -> bool {
    let is_bounded = |input: &InputLineage| was.inputs.values().any(|old| old.is_bounded && old.number == input.number);
    let is_in = |all: &StateMeaning, (from, input): (&String, &InputLineage)| {
        !is_bounded(input) || all.inputs.get(from).is_some_and(|other| other.filters == input.filters)
    };

    was.inputs.iter().all(|input| is_in(is, input)) && is.inputs.iter().all(|input| is_in(was, input))
}

/// Returns [`StateOrigin::key_order`], or None if the keys differ in more than their order.
fn match_keys(was: &StateMeaning, is: &StateMeaning) -> Option<Vec<usize>> {
    let order = match_columns(&was.key_columns, &is.key_columns)?.kept;
    let mut stored = 0..was.key_columns.len();

    if order.iter().copied().eq(stored.clone()) {
        return Some(Vec::new());
    }
    (order.len() == stored.len() && stored.all(|key| order.contains(&key))).then_some(order)
}

fn match_aggregates(was: &StateMeaning, is: &StateMeaning) -> Option<StateInheritance> {
    let mut inheritance = StateInheritance {
        written: was.parts.iter().map(|part| part.call.clone()).collect(),
        ..StateInheritance::default()
    };
    let mut unused: Vec<usize> = (0..was.parts.len()).collect();
    for part in &is.parts {
        let found =
            unused.iter().position(|old| is_same_aggregate(&was.parts[*old], part)).map(|index| unused.remove(index));
        inheritance.from.push(found.map_or(0, |old| old + 1));
        let names = if found.is_some() { &mut inheritance.kept } else { &mut inheritance.fresh };
        names.push(part.name.clone());
    }
    inheritance.gone = unused.iter().map(|old| was.parts[*old].name.clone()).collect();

    // The state of a user-defined aggregate can only be decoded with its WebAssembly module.
    let is_unreadable = unused.iter().any(|old| was.parts[*old].call.own.is_some());
    let keeps_nothing = inheritance.kept.is_empty() && !(is.parts.is_empty() && was.parts.is_empty());
    let misses_retracted_rows = is.is_updated && !inheritance.fresh.is_empty();
    (!is_unreadable && !keeps_nothing && !misses_retracted_rows).then_some(inheritance)
}

fn match_columns(was: &[StoredColumn], is: &[StoredColumn]) -> Option<RowProjection> {
    let find = |(index, column): (usize, &StoredColumn)| {
        (index..was.len())
            .chain(0..was.len())
            .find(|old| was[*old].ty == column.ty && has_same_lineage(&was[*old].of, &column.of))
    };
    let kept = is.iter().enumerate().map(find).collect::<Option<_>>()?;
    Some(RowProjection { written: was.iter().map(|column| column.ty.clone()).collect(), kept })
}

fn has_same_lineage(was: &ValueLineage, is: &ValueLineage) -> bool {
    is.iter().all(|(from, now)| was.get(from).is_none_or(|then| now == then))
}

fn is_same_aggregate(was: &AggregateMeaning, is: &AggregateMeaning) -> bool {
    has_same_layout(&was.call, &is.call) && has_same_lineage(&was.of, &is.of)
}

/// Whether the new aggregate can read the old one's state. A user-defined one may have a new module.
fn has_same_layout(was: &AggregateCall, is: &AggregateCall) -> bool {
    use AggregateFunction::{Avg, Count, FirstValue, LastValue, Max, Min, Sum};

    // These functions store every integer in 64 bits.
    let may_widen = matches!(is.function, Sum | Avg | Min | Max | Count | FirstValue | LastValue);
    let width = |ty: &DataType| {
        [DataType::Int8, DataType::Int16, DataType::Int32, DataType::Int64].iter().position(|integer| integer == ty)
    };
    let fits =
        |was: &DataType, is: &DataType| was == is || may_widen && width(was).is_some() && width(was) <= width(is);

    (was.function, was.arg.is_some(), was.distinct) == (is.function, is.arg.is_some(), is.distinct)
        && was.sql() == is.sql()
        && fits(&was.arg_ty, &is.arg_ty)
        && fits(&was.ty, &is.ty)
}
