//! The bridges of a job that is divided among tiers: the streams that carry its rows from one tier to another. All
//! coordinators plan the same bridges.

use ef_proto::connector::crossing;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::plan::StateInheritance;
use ef_proto::schema::{Field, Schema};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// All bridges (streams between tiers) of a job, by id.
pub type PlannedBridges = BTreeMap<OperatorId, PlannedBridge>;

/// A stream that carries a job's rows from the sites of one tier to a higher tier.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedBridge {
    /// The columns sent over this stream between tiers. A column is NOT NULL if the job would fail on rows that were
    /// buffered without it by an earlier revision.
    pub columns: Schema,
    /// The origins of the rows in this stream between tiers, each with the target tier.
    pub from: BTreeSet<String>,
    /// The sink tables that the rows of this stream between tiers reach.
    pub tables: BTreeSet<String>,
    /// The sites that send rows over the bridge (stream between tiers). A new revision of the job may change them
    /// without replacing the bridge.
    pub place: PlacementConstraint,
    /// The tier that reads the rows, if it is not the top tier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<Tier>,
}

/// A hash of the ids and columns of a job's bridges (streams between tiers), to check that parent and site agree on
/// what is sent. Never 0.
pub fn fingerprint(bridges: &PlannedBridges) -> u64 {
    let column = |field: &Field| format!("{}: {}", field.name, field.ty);
    let bridge = |(id, bridge): (&OperatorId, &PlannedBridge)| {
        format!("{id} {:?}", bridge.columns.fields.iter().map(column).collect::<Vec<_>>())
    };
    hash_bytes(bridges.iter().map(bridge).collect::<Vec<_>>().join("\n").as_bytes()).max(1)
}

/// Whether a bridge (stream between tiers) of the job's new revision takes over the buffered rows of an old one. It
/// does if it feeds all of the old bridge's sink tables that still exist, and no other old bridge feeds them.
fn is_continued_by(old: (&PlannedBridges, &PlannedBridge), new: (&PlannedBridges, &PlannedBridge)) -> bool {
    let (all_old, old) = old;
    let (all_new, new) = new;
    let meets = |a: &PlannedBridge, b: &PlannedBridge| a.from == b.from && !a.tables.is_disjoint(&b.tables);
    let alone = |all: &PlannedBridges, one: &PlannedBridge| all.values().filter(|other| meets(other, one)).count() == 1;
    meets(old, new) && (old.tables == new.tables || alone(all_old, new) && alone(all_new, old))
}

/// The bridges (streams between tiers) of the job's old revision, with operator ids replaced by those of the new
/// operators that inherit their state.
pub fn inherited(mut old: PlannedBridges, heirs: &[StateInheritance]) -> PlannedBridges {
    for bridge in old.values_mut() {
        let heir =
            |from: &String| heirs.iter().fold(from.clone(), |t, h| t.replace(&h.old.to_string(), &h.new.to_string()));
        bridge.from = bridge.from.iter().map(heir).collect();
    }
    old
}

/// Finds the bridges (streams between tiers) of a job's new revision that take over an old bridge's buffered rows but
/// have another id. Maps each new id to the old one.
pub fn continued(old: &PlannedBridges, new: &PlannedBridges) -> BTreeMap<OperatorId, OperatorId> {
    // A stream between tiers whose producing operator has a new id still matches the old stream, if no other stream has
    // the same source and sink tables.
    let only = |of: &PlannedBridges, other: &PlannedBridges, bridge: &PlannedBridge| {
        let same = |(id, one): &(&OperatorId, &PlannedBridge)| {
            !other.contains_key(id) && one.from == bridge.from && one.tables == bridge.tables
        };
        let mut found = of.iter().filter(same).map(|(id, _)| *id);
        found.next().filter(|_| found.next().is_none())
    };

    let before = |(id, bridge): (&OperatorId, &PlannedBridge)| {
        if let Some(old_id) = only(old, new, bridge)
            && only(new, old, bridge) == Some(*id)
        {
            return Some((*id, old_id));
        }
        let mut others = old.iter().filter(|(_, other)| other.tables != bridge.tables);
        let (old_id, _) = others.find(|(_, other)| is_continued_by((old, other), (new, bridge)))?;
        (old_id != id).then_some((*id, *old_id))
    };

    let mut pairs = new.iter().filter_map(before).collect();
    pair_twins(old, new, &mut pairs);
    pairs
}

/// Adds to `pairs` the old bridges that share their origins and a sink table with another, as the two sides of a self-join do,
/// if one of them now feeds further tables. They are matched by their columns, and the last one by elimination.
fn pair_twins(old: &PlannedBridges, new: &PlannedBridges, pairs: &mut BTreeMap<OperatorId, OperatorId>) {
    let is_extended_twin =
        |was: &PlannedBridge| has_twin(old, was) && new.values().any(|is| extends(was, is) && is.tables != was.tables);

    for compares_columns in [true, false] {
        let is_taken = |id: &OperatorId| new.contains_key(id) || pairs.values().any(|taken| taken == id);
        let mut candidates = Vec::new();
        for (old_id, was) in old.iter().filter(|(id, was)| !is_taken(id) && is_extended_twin(was)) {
            let unpaired = new.iter().filter(|(id, _)| !old.contains_key(id) && !pairs.contains_key(id));
            let fitting = unpaired
                .filter(|(_, is)| extends(was, is) && (!compares_columns || list_origins(was) == list_origins(is)));
            candidates.extend(fitting.map(|(new_id, _)| (*new_id, *old_id)));
        }

        let is_unique = |pair: &&(OperatorId, OperatorId)| {
            candidates.iter().filter(|other| other.0 == pair.0 || other.1 == pair.1).count() == 1
        };
        pairs.extend(candidates.iter().filter(is_unique).copied());
    }
}

fn has_twin(all: &PlannedBridges, bridge: &PlannedBridge) -> bool {
    all.values().filter(|other| other.from == bridge.from && !other.tables.is_disjoint(&bridge.tables)).count() > 1
}

/// The expressions that compute a bridge's columns.
fn list_origins(bridge: &PlannedBridge) -> Vec<&str> {
    bridge.columns.fields.iter().map(|column| crossing(&column.name).0).collect()
}

fn extends(old: &PlannedBridge, new: &PlannedBridge) -> bool {
    old.from == new.from && old.tables.is_subset(&new.tables)
}

/// Finds an old bridge whose buffered rows would reach only some of their tables through the new bridge with its id.
pub fn find_split<'a>(old: &'a PlannedBridges, new: &PlannedBridges) -> Option<&'a PlannedBridge> {
    let mut pairs = old.iter().filter_map(|(id, was)| Some((was, new.get(id)?)));
    let split =
        pairs.find(|(was, is)| !(is_continued_by((old, was), (new, is)) || has_twin(old, was) && extends(was, is)));
    split.map(|(was, _)| was)
}
