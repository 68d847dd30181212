//! Translates the origins of a job's old bridges into those of its new revision, so that `bridges` can pair them.
//!
//! An origin names the operator that has produced a bridge's rows. In the new revision, that operator may have passed its
//! state to an heir, or it may be reset. Either way, the rows that it has finished still belong to their tables.

use super::bridges::{PlannedBridge, PlannedBridges};
use super::meaning::StateMeanings;
use ef_proto::connector::{crossing, sent_as};
use ef_proto::plan::StateInheritance;
use ef_proto::schema::{Field, Schema};

/// Returns the `old` bridges with the origins that they have in the revision with the bridges `new`.
pub fn translate_bridge_origins(
    mut old: PlannedBridges,
    new: &PlannedBridges,
    inheritances: &[StateInheritance],
    new_meanings: &StateMeanings,
) -> PlannedBridges {
    for bridge in old.values_mut() {
        // An operator that several queries have shared may have another heir in each, or stay as it is in some.
        let feeds_tables = |heir: &&StateInheritance| {
            new_meanings.get(&heir.new).is_some_and(|meaning| !meaning.ends.is_disjoint(&bridge.tables))
        };
        let heirs: Vec<&StateInheritance> = inheritances.iter().filter(feeds_tables).collect();
        bridge.from = bridge.from.iter().map(|origin| replace_ids(origin.clone(), &heirs)).collect();
    }

    let inherited = old.clone();
    for bridge in old.values_mut().filter(|bridge| !has_counterpart(bridge, new)) {
        if let Some(successor) = find_successor_after_reset(bridge, &inherited, new) {
            bridge.from = successor.from.clone();
        }
    }
    old
}

fn replace_ids(mut origin: String, heirs: &[&StateInheritance]) -> String {
    for heir in heirs {
        origin = origin.replace(&heir.old.to_string(), &heir.new.to_string());
    }
    origin
}

fn has_counterpart(bridge: &PlannedBridge, others: &PlannedBridges) -> bool {
    others.values().any(|other| other.from == bridge.from && !other.tables.is_disjoint(&bridge.tables))
}

/// The only new bridge that carries the same kind of rows to a table of `bridge`, and continues no other bridge.
fn find_successor_after_reset<'a>(
    bridge: &PlannedBridge,
    old: &PlannedBridges,
    new: &'a PlannedBridges,
) -> Option<&'a PlannedBridge> {
    let mut candidates = new.values().filter(|candidate| {
        !bridge.producers.is_empty()
            && candidate.producers == bridge.producers
            && !candidate.tables.is_disjoint(&bridge.tables)
            && !has_counterpart(candidate, old)
            && can_read_rows(&candidate.columns, &bridge.columns)
    });

    let successor = candidates.next()?;
    candidates.all(|other| other.from == successor.from).then_some(successor)
}

/// A reset operator names its columns by position. So unless all columns are the same, only the sink columns that they
/// are written to show which belong together.
fn can_read_rows(expected: &Schema, sent: &Schema) -> bool {
    let is_identified = |column: &Field| {
        let (_, targets) = crossing(&column.name);
        let shares_target = |index: usize| crossing(&sent.fields[index].name).1.iter().any(|it| targets.contains(it));
        !targets.is_empty() && sent_as(column, sent).is_none_or(shares_target)
    };

    expected == sent || expected.fields.iter().all(is_identified)
}
