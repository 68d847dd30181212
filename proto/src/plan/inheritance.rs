//! State inheritance: an operator of a new revision resumes with the state that an operator of the previous revision wrote.

use super::{AggregateCall, AggregationPhase, OperatorKind, Plan};
use crate::ids::OperatorId;
use serde::{Deserialize, Serialize};

/// A mapping of an operator's state from the previous revision of a job's SQL to the operator of the new revision that
/// inherits it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateInheritance {
    /// The operator of the job's previous SQL whose state the checkpoint holds.
    pub old: OperatorId,
    /// The operator of this plan that inherits the state.
    pub new: OperatorId,
    /// The aggregate calls whose values the inherited state holds, in stored order.
    pub written: Vec<AggregateCall>,
    /// For each aggregate of the new operator, its 1-based position among the aggregates in the old state. 0: the
    /// aggregate is new, and covers only rows that arrive after the change.
    pub from: Vec<usize>,
    /// Descriptions of the aggregates that keep their values when the job's SQL is replaced. The next fields list the
    /// added and the dropped ones.
    pub kept: Vec<String>,
    pub fresh: Vec<String>,
    pub gone: Vec<String>,
    /// True if the new SQL changes a WHERE clause, while the operator keeps the state that it built under the old one.
    pub refiltered: bool,
}

impl StateInheritance {
    /// Makes an operator start empty, although the checkpoint has state under its id.
    pub fn reset(new: OperatorId, aggregates: usize) -> StateInheritance {
        StateInheritance { new, from: vec![0; aggregates], ..StateInheritance::default() }
    }

    pub fn is_reset(&self) -> bool {
        self.old == OperatorId::default()
    }

    /// The aggregates that both revisions have, but that cannot continue because their type or definition has changed.
    pub fn list_redefined(&self) -> impl Iterator<Item = &String> {
        self.gone.iter().filter(|name| self.fresh.contains(name))
    }

    /// Whether the inherited state must be rewritten, because its aggregates are laid out differently from the new operator's.
    pub fn rewrites(&self) -> bool {
        self.from.len() != self.written.len() || self.from.iter().enumerate().any(|(at, from)| *from != at + 1)
    }

    /// Composes two successive mappings of operator state, for a job whose SQL was replaced twice. `None` if `next`
    /// inherits from a different operator.
    pub fn then(&self, next: &StateInheritance) -> Option<StateInheritance> {
        let through = |from: &usize| from.checked_sub(1).and_then(|at| self.from.get(at)).copied().unwrap_or(0);
        (self.new == next.old).then(|| StateInheritance {
            old: self.old,
            written: self.written.clone(),
            from: next.from.iter().map(through).collect(),
            refiltered: self.refiltered || next.refiltered,
            ..next.clone()
        })
    }
}

impl OperatorKind {
    /// Returns the keys and aggregates of an operator whose state holds aggregate values per key.
    pub fn grouped(&self) -> Option<(&[usize], &[AggregateCall])> {
        match self {
            OperatorKind::WindowAggregate(window) if window.phase != AggregationPhase::Local => {
                Some((&window.keys, &window.aggregates))
            }
            OperatorKind::GroupAggregate(group) => Some((&group.keys, &group.aggregates)),
            _ => None,
        }
    }

    pub fn aggregates(&self) -> Option<&[AggregateCall]> {
        self.grouped().map(|(_, calls)| calls)
    }
}

impl Plan {
    pub(super) fn check_heirs(&self) -> Result<(), String> {
        for heir in &self.heirs {
            let aggregates = self.operator(heir.new).map(|op| op.kind.aggregates().unwrap_or_default().len());
            if aggregates != Some(heir.from.len()) || heir.from.iter().any(|from| *from > heir.written.len()) {
                return Err(format!("the inherited state of {} does not fit operator {}", heir.old, heir.new));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn composed_mappings_keep_what_both_keep() {
        let ids = [1, 2, 3].map(OperatorId);
        let first = StateInheritance { old: ids[0], new: ids[1], from: vec![2, 0, 1], ..StateInheritance::default() };
        let second = StateInheritance {
            old: ids[1],
            new: ids[2],
            from: vec![3, 2, 0, 1],
            refiltered: true,
            ..StateInheritance::default()
        };
        let both = first.then(&second).expect("one after the other");
        assert_eq!((both.old, both.new, both.refiltered), (ids[0], ids[2], true));
        assert_eq!(both.from, [1, 0, 0, 2]);
        assert_eq!(second.then(&first), None);
    }
}
