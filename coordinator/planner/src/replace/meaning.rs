//! Decides which operator of a new revision inherits which state of the old one, by comparing the meaning of the state. No I/O.
//!
//! An operator's id depends on everything upstream, so the smallest change gives it another id. Its state still fits if
//! it does the same (kind, window, clock) with the same keys of the same tables. For windows and GROUP BY this is
//! decided per aggregate: aggregates in both revisions continue, and new ones start with the rows after the change. A
//! changed upstream WHERE applies from the change on, if the results reach the same table; otherwise it is a different
//! query. Operators that store rows (joins, Top-N, OVER) need the same columns and conditions as before. State that
//! fits two operators equally well is not used.

use ef_proto::compact::CompactSort;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{AggregateCall, Plan, StateInheritance};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// A description of each stateful operator's state, by operator id.
pub type StateMeanings = BTreeMap<OperatorId, StateMeaning>;

/// The output column names of operators, by operator id.
pub type ColumnNames = BTreeMap<OperatorId, Vec<String>>;

/// Describes what an operator's state contains, independently of the operator's id. Standalone binaries store it in
/// their state directories, so a new field needs `#[serde(default)]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateMeaning {
    /// A description of the operator's kind, window and time domain (event or processing time), without its keys and aggregates.
    pub what: String,
    /// The lineage of the operator's inputs, keyed by the origin of their rows.
    pub inputs: BTreeMap<String, InputLineage>,
    /// The number of key columns. The operator's output has these first, then the aggregates, then any further columns.
    pub keys: usize,
    pub parts: Vec<AggregateMeaning>,
    pub columns: usize,
    /// Whether the aggregates are emitted as partial results.
    pub is_partial: bool,
    /// Whether the operator is an aggregation, even one without aggregate calls.
    pub counts: bool,
    /// The sink tables that the operator's results reach.
    pub ends: BTreeSet<String>,
    /// Whether the operator's input may contain retractions.
    pub is_updated: bool,
    /// The nearest upstream stateful operators.
    pub behind: BTreeSet<OperatorId>,
}

/// The lineage of the rows that reach a stateful operator from one table or upstream operator: the columns used, and
/// the filters passed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputLineage {
    /// Which input of the operator these rows reach: for a join, 0 is left and 1 is right.
    pub number: usize,
    /// The source columns from which the operator's keys and time are computed; all input columns if the operator
    /// stores whole rows.
    pub columns: BTreeSet<String>,
    /// The conditions that rows have passed, for each path from their origin.
    pub filters: BTreeSet<BTreeSet<String>>,
    /// The filters between this operator and the upstream operator that retracts rows. A new revision must keep these
    /// filters to inherit the state.
    pub since: BTreeSet<BTreeSet<String>>,
}

/// A description of one aggregate call that can be compared between revisions of a job.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AggregateMeaning {
    pub call: AggregateCall,
    /// A display name, such as `AVG(temperature)`.
    pub name: String,
    /// The columns that the aggregate call reads, for each table or operator that its rows come from.
    pub of: BTreeMap<String, BTreeSet<String>>,
}

/// A score for how well an old operator's state fits an operator of the job's new revision; higher is better. Its
/// fields are whether the filter conditions are the same, whether the target tables are the same, and how many
/// aggregates keep their state.
type MatchRank = (bool, bool, usize);

/// The operators in this tier and site that inherit state from an operator of the old revision with a different id.
/// Operators with the same id in both revisions are not listed: they keep all their state.
pub fn heirs(old: (&Plan, &StateMeanings), new: (&Plan, &StateMeanings)) -> Vec<StateInheritance> {
    let here = |heir: &mut StateInheritance| {
        let (Some(was), Some(is)) = (old.0.operator(heir.old), new.0.operator(heir.new)) else { return false };
        // Compare the old and new aggregate calls as they appear in the final plans, because removing unread ROW fields
        // changes their types.
        let (was, is) = (was.kind.aggregates().unwrap_or_default(), is.kind.aggregates().unwrap_or_default());
        heir.written = was.to_vec();
        let same =
            |(now, from): (&AggregateCall, &usize)| *from == 0 || was.get(from - 1).is_some_and(|was| alike(was, now));
        is.len() == heir.from.len() && is.iter().zip(&heir.from).all(same)
    };
    let mut heirs = pairs(old.1, new.1);
    heirs.retain_mut(here);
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
    let mut all: ColumnNames = names.clone();
    all.retain(|id, _| new.contains_key(id));
    let heirs = pairs(old, new);
    for heir in &heirs {
        let (was, is) = (&old[&heir.old], &new[&heir.new]);
        let plain = |columns: usize| (0..columns).map(|at| format!("c{at}")).collect::<Vec<_>>();
        let before = names.get(&heir.old).cloned().unwrap_or_else(|| plain(was.columns));
        let mut now = before[..was.keys].to_vec();
        for (number, (part, from)) in is.parts.iter().zip(&heir.from).enumerate() {
            match from.checked_sub(1) {
                Some(at) => now.extend_from_slice(&before[was.columns_of(at)]),
                None => now.extend((0..is.width(part)).map(|at| format!("{}.{number}.{at}", heir.new))),
            }
        }
        now.extend_from_slice(&before[was.columns_of(was.parts.len()).start..]);
        if now != plain(is.columns) {
            all.insert(heir.new, now);
        }
    }
    (heirs, all)
}

impl StateMeaning {
    fn width(&self, part: &AggregateMeaning) -> usize {
        if self.is_partial { part.call.state_types().len() } else { 1 }
    }

    /// The range of output columns of the aggregate call at index `part`.
    fn columns_of(&self, part: usize) -> Range<usize> {
        let start = self.keys + self.parts[..part].iter().map(|part| self.width(part)).sum::<usize>();
        start..start + self.parts.get(part).map_or(0, |part| self.width(part))
    }
}

fn pairs(old: &StateMeanings, new: &StateMeanings) -> Vec<StateInheritance> {
    let before = old.iter().filter(|(id, _)| !new.contains_key(id));
    let after = || new.iter().filter(|(id, _)| !old.contains_key(id));
    let mut fits: Vec<(MatchRank, StateInheritance)> =
        before.flat_map(|was| after().filter_map(move |is| fit((*was.0, was.1), (*is.0, is.1)))).collect();
    fits.compact_sort_by_key(|(rank, _)| Reverse(*rank));
    let mut heirs: Vec<StateInheritance> = Vec::new();
    while let Some((rank, first)) = fits.first().cloned() {
        let meets = |other: &StateInheritance| other.old == first.old || other.new == first.new;
        let equal = fits.iter().filter(|(other, heir)| *other == rank && meets(heir)).map(|(_, heir)| heir);
        let (olds, news): (BTreeSet<_>, BTreeSet<_>) = equal.map(|heir| (heir.old, heir.new)).unzip();
        fits.retain(|(_, heir)| !olds.contains(&heir.old) && !news.contains(&heir.new));
        // Inherit state only for a unique best match: among equally good old or new operators the right one is unknown.
        if olds.len() == 1 && news.len() == 1 {
            heirs.push(first);
        }
    }
    settled(old, new, heirs)
}

/// Cancels the state inheritance of operators that would get updates from a different upstream operator than before,
/// because the new upstream cannot retract the rows they have already counted. [`ef_proto::plan::Plan::severed`] checks
/// that the remaining state is consistent.
fn settled(old: &StateMeanings, new: &StateMeanings, mut heirs: Vec<StateInheritance>) -> Vec<StateInheritance> {
    loop {
        let stands = |heir: &&StateInheritance| {
            let (was, is) = (&old[&heir.old], &new[&heir.new]);
            let same = |id: &OperatorId| {
                let before = heirs.iter().find(|heir| heir.new == *id).map_or(*id, |heir| heir.old);
                was.behind.contains(&before)
            };
            !is.is_updated || is.behind.len() == was.behind.len() && is.behind.iter().all(same)
        };
        let kept: Vec<StateInheritance> = heirs.iter().filter(stands).cloned().collect();
        if kept.len() == heirs.len() {
            return kept;
        }
        heirs = kept;
    }
}

fn fit(
    (old, was): (OperatorId, &StateMeaning),
    (new, is): (OperatorId, &StateMeaning),
) -> Option<(MatchRank, StateInheritance)> {
    let both = || is.inputs.iter().filter_map(|(from, input)| Some((input, was.inputs.get(from)?)));
    // A join inherits state only if each side still reads one of the tables or operators that it read in the old
    // revision; otherwise it would get another table's rows.
    let stays = |input: &InputLineage| both().any(|(now, _)| now.number == input.number);
    let same_place = (&was.what, was.is_updated) == (&is.what, is.is_updated)
        && both().next().is_some()
        && is.inputs.values().all(stays)
        && both().all(|(now, then)| now.columns == then.columns);
    let same_rows = both().all(|(now, then)| now.filters == then.filters);
    let same_ends = !was.ends.is_disjoint(&is.ends);
    let leaves_rows = is.is_updated && was.inputs.keys().any(|from| !is.inputs.contains_key(from));
    // Decide which filters may differ between the job's revisions. If the input has retractions, only the filters after
    // the retracting operator must stay the same, so that every retraction reaches the row that it cancels.
    let may_differ = match is.is_updated {
        true => both().all(|(now, then)| now.since == then.since),
        false => is.counts,
    };
    if !same_place || leaves_rows || !(same_rows || may_differ && same_ends) {
        return None;
    }
    let mut left: Vec<usize> = (0..was.parts.len()).collect();
    let (mut from, mut kept, mut fresh) = (Vec::new(), Vec::new(), Vec::new());
    for part in &is.parts {
        let found = left.iter().position(|at| is_same_aggregate(&was.parts[*at], part)).map(|at| left.remove(at));
        from.push(found.map_or(0, |at| at + 1));
        let names = if found.is_some() { &mut kept } else { &mut fresh };
        names.push(part.name.clone());
    }
    // The state of a user-defined aggregate can only be decoded with its WebAssembly module.
    let unreadable = left.iter().any(|at| was.parts[*at].call.own.is_some());
    let nothing = kept.is_empty() && !(is.parts.is_empty() && was.parts.is_empty());
    if unreadable || nothing || is.is_updated && !fresh.is_empty() {
        return None;
    }
    let written = was.parts.iter().map(|part| part.call.clone()).collect();
    let gone = left.iter().map(|at| was.parts[*at].name.clone()).collect();
    let rank = (same_rows, same_ends, kept.len());
    Some((rank, StateInheritance { old, new, written, from, kept, fresh, gone, refiltered: !same_rows }))
}

/// Whether a new aggregate computes the same as an old one.
fn is_same_aggregate(was: &AggregateMeaning, is: &AggregateMeaning) -> bool {
    let mut both = is.of.iter().filter_map(|(from, now)| Some((now, was.of.get(from)?)));
    alike(&was.call, &is.call) && both.all(|(now, then)| now == then)
}

/// Whether two aggregates have the same state layout.
fn alike(was: &AggregateCall, is: &AggregateCall) -> bool {
    let of = |call: &AggregateCall| (call.function, call.arg.is_some(), call.distinct);
    of(was) == of(is) && (&was.own, &was.arg_ty, &was.ty) == (&is.own, &is.arg_ty, &is.ty)
}
