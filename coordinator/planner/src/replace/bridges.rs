//! Matches the bridges of two revisions of a job's SQL, so that buffered rows survive a replacement.
//!
//! A job may be divided among tiers, from edge sites up to the cloud. A bridge is a stream of rows from one tier to a
//! higher one; all coordinators plan the same bridges. Sites buffer unsent rows under the bridge's id, which may change
//! with the SQL. So bridges are matched by their two ends: the origins of the rows (`from`), and the sink `tables` that
//! they reach. Two bridges overlap if they have the same origins and a sink table in common.
//!
//! For example, the old bridge `readings → {alerts}` is continued by the new bridge `readings → {alerts, archive}`.
//!
//! Three rules pair an old bridge with a new one, in this order:
//! 1. They are the only vanished and the only added bridge with the same ends.
//! 2. Their sink tables differ, but they overlap each other and no other bridge.
//! 3. Among several overlapping bridges, they have the same columns, or are the last pair left.
//!
//! Before that, `origins` translates the old bridges' origins into those of the new revision.

use ef_proto::connector::crossing;
use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::placement::{PlacementConstraint, Tier};
use ef_proto::schema::Schema;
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
    /// Descriptions of where the rows originate, each with the target tier. They may contain operator ids.
    pub from: BTreeSet<String>,
    /// Like `from`, but an operator that emits finished rows is described only by its kind and its tables. This stays the
    /// same if the operator is reset. Empty if an earlier release has planned the bridge.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub producers: BTreeSet<String>,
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
/// what is sent. Never 0, which stands for an unknown fingerprint.
pub fn fingerprint(bridges: &PlannedBridges) -> u64 {
    let mut lines = Vec::new();
    for (id, bridge) in bridges {
        let columns: Vec<String> =
            bridge.columns.fields.iter().map(|field| format!("{}: {}", field.name, field.ty)).collect();
        lines.push(format!("{id} {columns:?}"));
    }

    hash_bytes(lines.join("\n").as_bytes()).max(1)
}

/// Whether a bridge (stream between tiers) of the job's new revision takes over the buffered rows of an old one. It
/// does if it feeds all of the old bridge's sink tables that still exist, and no other old bridge feeds them.
fn is_continued_by(
    all_old: &PlannedBridges,
    old: &PlannedBridge,
    all_new: &PlannedBridges,
    new: &PlannedBridge,
) -> bool {
    if !are_overlapping(old, new) {
        return false;
    }

    if old.tables == new.tables {
        return true;
    }

    // With changed sink tables, the two must overlap only each other.
    count_overlapping_bridges(all_old, new) == 1 && count_overlapping_bridges(all_new, old) == 1
}

fn are_overlapping(bridge: &PlannedBridge, other: &PlannedBridge) -> bool {
    bridge.from == other.from && !bridge.tables.is_disjoint(&other.tables)
}

fn count_overlapping_bridges(bridges: &PlannedBridges, bridge: &PlannedBridge) -> usize {
    bridges.values().filter(|other| are_overlapping(other, bridge)).count()
}

/// Finds the bridges (streams between tiers) of a job's new revision that take over an old bridge's buffered rows but
/// have another id. Maps each new id to the old one.
pub fn map_new_bridge_ids_to_old(old: &PlannedBridges, new: &PlannedBridges) -> BTreeMap<OperatorId, OperatorId> {
    let mut new_to_old = new
        .iter()
        .filter_map(|(new_id, bridge)| Some((*new_id, find_predecessor_id(old, new, *new_id, bridge)?)))
        .collect();
    pair_overlapping_bridges(old, new, &mut new_to_old);
    new_to_old
}

/// The id of the old bridge whose buffered rows `new_bridge` takes over, if that differs from `new_id`.
fn find_predecessor_id(
    old: &PlannedBridges,
    new: &PlannedBridges,
    new_id: OperatorId,
    new_bridge: &PlannedBridge,
) -> Option<OperatorId> {
    // The ends are the same, and only the id differs: exactly one bridge with these ends has vanished, and this is the
    // only one that has appeared.
    let vanished_id = find_sole_bridge_with_same_ends(old, new, new_bridge);
    let appeared_id = find_sole_bridge_with_same_ends(new, old, new_bridge);
    if vanished_id.is_some() && appeared_id == Some(new_id) {
        return vanished_id;
    }

    // Otherwise, look for an old bridge whose sink tables have changed.
    let (old_id, _) = old.iter().find(|(_, old_bridge)| {
        old_bridge.tables != new_bridge.tables && is_continued_by(old, old_bridge, new, new_bridge)
    })?;
    (*old_id != new_id).then_some(*old_id)
}

/// The id of the candidate with the origins and sink tables of `bridge`, if there is exactly one outside `excluded`.
fn find_sole_bridge_with_same_ends(
    candidates: &PlannedBridges,
    excluded: &PlannedBridges,
    bridge: &PlannedBridge,
) -> Option<OperatorId> {
    let mut matching = candidates.iter().filter(|(id, candidate)| {
        !excluded.contains_key(id) && candidate.from == bridge.from && candidate.tables == bridge.tables
    });

    let (id, _) = matching.next()?;
    matching.next().is_none().then_some(*id)
}

/// Adds to `new_to_old` the old bridges that share their origins and a sink table with another, as the two sides of a
/// self-join do, if one of them now feeds further tables. They are matched by their columns, and the last one by
/// elimination.
fn pair_overlapping_bridges(
    old: &PlannedBridges,
    new: &PlannedBridges,
    new_to_old: &mut BTreeMap<OperatorId, OperatorId>,
) {
    let mut same_columns = list_candidate_pairs(old, new, new_to_old);
    same_columns
        .retain(|(new_id, old_id)| list_column_expressions(&old[old_id]) == list_column_expressions(&new[new_id]));
    accept_unambiguous_pairs(&same_columns, new_to_old);

    let remaining = list_candidate_pairs(old, new, new_to_old);
    accept_unambiguous_pairs(&remaining, new_to_old);
}

/// Each (new id, old id) of two unpaired bridges, of which the new one could continue the old one.
fn list_candidate_pairs(
    old: &PlannedBridges,
    new: &PlannedBridges,
    new_to_old: &BTreeMap<OperatorId, OperatorId>,
) -> Vec<(OperatorId, OperatorId)> {
    let mut candidates = Vec::new();
    for (old_id, old_bridge) in old {
        let is_paired = new.contains_key(old_id) || new_to_old.values().any(|paired_id| paired_id == old_id);
        let gains_tables = new.values().any(|new_bridge| {
            keeps_origins_and_tables(old_bridge, new_bridge) && new_bridge.tables != old_bridge.tables
        });
        if is_paired || !gains_tables || !overlaps_another_bridge(old, old_bridge) {
            continue;
        }

        for (new_id, new_bridge) in new {
            let is_unpaired = !old.contains_key(new_id) && !new_to_old.contains_key(new_id);
            if is_unpaired && keeps_origins_and_tables(old_bridge, new_bridge) {
                candidates.push((*new_id, *old_id));
            }
        }
    }
    candidates
}

/// A pair is accepted only if neither of its bridges has another candidate.
fn accept_unambiguous_pairs(
    candidates: &[(OperatorId, OperatorId)],
    new_to_old: &mut BTreeMap<OperatorId, OperatorId>,
) {
    for (new_id, old_id) in candidates {
        let pairs_with_either =
            candidates.iter().filter(|(other_new, other_old)| other_new == new_id || other_old == old_id);
        if pairs_with_either.count() == 1 {
            new_to_old.insert(*new_id, *old_id);
        }
    }
}

fn overlaps_another_bridge(bridges: &PlannedBridges, bridge: &PlannedBridge) -> bool {
    // The count includes `bridge` itself.
    count_overlapping_bridges(bridges, bridge) > 1
}

/// The expressions that compute a bridge's columns. [`crossing`] splits a column's name into its expression and the
/// sink columns that it is written to.
fn list_column_expressions(bridge: &PlannedBridge) -> Vec<&str> {
    bridge
        .columns
        .fields
        .iter()
        .map(|column| {
            let (expression, _sink_columns) = crossing(&column.name);
            expression
        })
        .collect()
}

fn keeps_origins_and_tables(old: &PlannedBridge, new: &PlannedBridge) -> bool {
    old.from == new.from && old.tables.is_subset(&new.tables)
}

/// Lists the old bridges whose buffered rows would reach only some of their tables through the new bridge with their id.
pub fn list_split_bridges<'a>(old: &'a PlannedBridges, new: &PlannedBridges) -> Vec<&'a PlannedBridge> {
    let mut split = Vec::new();
    for (id, old_bridge) in old {
        let Some(new_bridge) = new.get(id) else { continue };

        let reaches_all_tables = is_continued_by(old, old_bridge, new, new_bridge)
            || (overlaps_another_bridge(old, old_bridge) && keeps_origins_and_tables(old_bridge, new_bridge));
        if !reaches_all_tables {
            split.push(old_bridge);
        }
    }
    split
}
