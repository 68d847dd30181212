//! The bridges between the parts of a divided job. All places plan the same bridges.

use ef_proto::ids::OperatorId;
use ef_proto::keys::hash_bytes;
use ef_proto::place::Constraint;
use ef_proto::plan::Heir;
use ef_proto::schema::{Field, Schema};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub type Bridges = BTreeMap<OperatorId, Bridge>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bridge {
    /// NOT NULL: the job would fail if rows of an older text came without a value for it.
    pub columns: Schema,
    /// The origins of its rows, each with the target tier.
    pub from: BTreeSet<String>,
    /// The tables that its rows reach.
    pub tables: BTreeSet<String>,
    /// The sites that send its rows. A new text may change them without replacing the bridge.
    pub place: Constraint,
}

/// Whether two places agree on what is sent between them. Never 0.
pub fn fingerprint(bridges: &Bridges) -> u64 {
    let column = |field: &Field| format!("{}: {}", field.name, field.ty);
    let bridge = |(id, bridge): (&OperatorId, &Bridge)| {
        format!("{id} {:?}", bridge.columns.fields.iter().map(column).collect::<Vec<_>>())
    };
    hash_bytes(bridges.iter().map(bridge).collect::<Vec<_>>().join("\n").as_bytes()).max(1)
}

/// Whether a new bridge replaces an old one: it feeds all remaining tables of the old one, and no other old bridge feeds
/// them. A table more or less makes no difference.
pub fn goes_on(old: (&Bridges, &Bridge), new: (&Bridges, &Bridge)) -> bool {
    let ((all_old, old), (all_new, new)) = (old, new);
    let meets = |a: &Bridge, b: &Bridge| a.from == b.from && !a.tables.is_disjoint(&b.tables);
    let alone = |all: &Bridges, one: &Bridge| all.values().filter(|other| meets(other, one)).count() == 1;
    meets(old, new) && (old.tables == new.tables || alone(all_old, new) && alone(all_new, old))
}

/// The bridges of an old text, with the ids of the new operators that continue the old ones.
pub fn inherited(mut old: Bridges, heirs: &[Heir]) -> Bridges {
    for bridge in old.values_mut() {
        let heir =
            |from: &String| heirs.iter().fold(from.clone(), |t, h| t.replace(&h.old.to_string(), &h.new.to_string()));
        bridge.from = bridge.from.iter().map(heir).collect();
    }
    old
}

/// Bridges of a new text that continue an old one under another id: new id → old id.
pub fn continued(old: &Bridges, new: &Bridges) -> BTreeMap<OperatorId, OperatorId> {
    // The operator that its rows come from has another id, and is the only one between the same ends.
    let only = |of: &Bridges, other: &Bridges, bridge: &Bridge| {
        let same = |(id, one): &(&OperatorId, &Bridge)| {
            !other.contains_key(id) && one.from == bridge.from && one.tables == bridge.tables
        };
        let mut found = of.iter().filter(same).map(|(id, _)| *id);
        found.next().filter(|_| found.next().is_none())
    };
    let before = |(id, bridge): (&OperatorId, &Bridge)| {
        if let Some(old_id) = only(old, new, bridge)
            && only(new, old, bridge) == Some(*id)
        {
            return Some((*id, old_id));
        }
        let mut others = old.iter().filter(|(_, other)| other.tables != bridge.tables);
        let (old_id, _) = others.find(|(_, other)| goes_on((old, other), (new, bridge)))?;
        (old_id != id).then_some((*id, *old_id))
    };
    new.iter().filter_map(before).collect()
}
