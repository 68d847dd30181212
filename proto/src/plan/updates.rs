//! Dependencies caused by retractions. An operator that receives an update must have seen the row that it replaces, so
//! the updating operator and its consumer are either both restored from a checkpoint or both start from scratch.

use super::{OperatorKind, Plan, PlanEdge, TimeDomain};
use crate::compact::CompactCollect;
use crate::ids::OperatorId;
use std::collections::{BTreeMap, BTreeSet};

impl Plan {
    /// Returns the (producer, consumer) pairs in which the consumer's state depends on the producer's updates. The
    /// producer is a stateful operator or a source.
    pub fn updates(&self) -> Vec<(OperatorId, OperatorId)> {
        let inserting = self.inserting();
        let is_updated = |edge: &&PlanEdge| edge.changelog && !inserting.contains(&edge.from);
        let mut pairs = Vec::new();
        let mut behind = BTreeMap::<OperatorId, BTreeSet<OperatorId>>::new();

        for op in &self.operators {
            let has_retractions = self.inputs_of(op.id).any(|edge| is_updated(&edge));
            let edges = self.inputs_of(op.id).filter(|edge| !has_retractions || is_updated(edge));
            let from: BTreeSet<OperatorId> =
                edges.filter_map(|edge| behind.get(&edge.from)).flatten().copied().compact_collect();

            let counts = match &op.kind {
                // A temporal join uses only the latest row of a key, so it need not have seen the row that an update replaces.
                OperatorKind::TemporalJoin(_) => false,
                // A normalizer that starts empty would hide the earlier rows of its table from the operators after it.
                OperatorKind::TopN(top) if top.normalizes => self.feeds_state(op.id),
                OperatorKind::TopN(top) => top.time != Some(TimeDomain::Processing),
                kind => kind.has_state(),
            };

            if has_retractions && counts {
                pairs.extend(from.iter().map(|from| (*from, op.id)));
            }

            let keeps = op.kind.has_state() || matches!(op.kind, OperatorKind::Source(_));
            behind.insert(op.id, if keeps { BTreeSet::from([op.id]) } else { from });
        }
        pairs
    }

    /// Returns the operators in `held` that must drop their restored state, because they exchange
    /// retractions with an operator that starts without state. Sources keep their read positions.
    pub fn severed(&self, held: &BTreeSet<OperatorId>) -> BTreeSet<OperatorId> {
        let has_state = |id: OperatorId| self.operator(id).is_some_and(|op| op.kind.has_state());
        let pairs: Vec<_> = self.updates().into_iter().filter(|(from, _)| has_state(*from)).collect();
        let mut restorable = held.clone();
        while let Some((from, to)) =
            pairs.iter().find(|(from, to)| restorable.contains(from) != restorable.contains(to))
        {
            restorable.remove(from);
            restorable.remove(to);
        }
        held - &restorable
    }
}
