//! The one decision about state when a plan starts from a checkpoint: which operator restores what. No I/O.
//!
//! It needs only the manifest and the plan. So it is the same for a state directory, a savepoint, a replacement and a site,
//! and a worker arrives at what its coordinator has checked.

mod matching;
mod meaning;
mod tables;

pub use matching::{RowProjection, StateOrigin, match_states};
pub use meaning::{
    AggregateMeaning, InputLineage, MEANING_VERSION, PublishedMeaning, StateDescription, StateMeaning, StateMeanings,
    StoredColumn, ValueLineage,
};
pub use tables::{TableRebuild, is_replayable};

use crate::checkpoint::{Manifest, OperatorState};
use crate::compact::CompactCollect;
use crate::ids::OperatorId;
use crate::plan::{Plan, StateInheritance};
use std::collections::BTreeSet;

/// What becomes of a checkpoint's state in a plan. An operator without an origin starts empty.
#[derive(Debug, Default)]
pub struct StateTransfer {
    pub origins: Vec<StateOrigin>,
    pub rebuild: TableRebuild,
    /// Pairs of a restored operator and a new one, which would get retractions of rows that it has never received.
    pub unprepared: Vec<(OperatorId, OperatorId)>,
    /// Sinks whose earlier rows the updates of the new SQL do not match.
    pub stale_sinks: Vec<OperatorId>,
    /// Sources whose read position belongs to other data, with their old and new location.
    pub moved_sources: Vec<(OperatorId, String, String)>,
    /// Operators of the checkpoint whose state other queries keep, each with a sink table whose query loses it.
    pub abandoned: Vec<(OperatorId, String)>,
    /// Operators of the checkpoint whose state can be dropped without a loss.
    pub disposable: BTreeSet<OperatorId>,
}

pub fn plan_state_transfer(manifest: &Manifest, plan: &Plan) -> StateTransfer {
    let find_state = |id: OperatorId| manifest.operators.iter().find(|state| state.id == id);
    let is_same_revision = !plan.state_description.is_empty() && plan.state_description == manifest.state_description;
    let parse = |text: &str| if is_same_revision { None } else { serde_json::from_str::<StateDescription>(text).ok() };
    let descriptions = parse(&manifest.state_description).zip(parse(&plan.state_description));
    let matched =
        descriptions.as_ref().map(|(old, new)| match_states(&old.meanings, &new.meanings)).unwrap_or_default();

    let find_origin = |id: OperatorId| match &descriptions {
        Some((_, new)) if new.meanings.get(&id).is_some_and(|meaning| !meaning.is_sink) => {
            matched.iter().find(|origin| origin.inheritance.new == id).cloned()
        }
        Some((old, new)) if find_state(id).is_none() => tables::find_wider_table(old, new, id),
        // Without descriptions, the plan's list of heirs decides, and then the id.
        None if !is_same_revision && (!plan.state_description.is_empty() || find_state(id).is_none()) => {
            let applies =
                |heir: &&StateInheritance| heir.new == id && (heir.is_reset() || find_state(heir.old).is_some());
            Some(plan.heirs.iter().find(applies).map_or_else(|| StateOrigin::unchanged(id), |heir| heir.clone().into()))
        }
        _ => Some(StateOrigin::unchanged(id)),
    };
    let mut origins: Vec<StateOrigin> = plan.operators.iter().filter_map(|operator| find_origin(operator.id)).collect();
    origins.retain(|origin| find_state(origin.inheritance.old).is_some());

    let restored: BTreeSet<OperatorId> = origins.iter().map(|origin| origin.inheritance.new).compact_collect();
    let severed = plan.severed(&restored);
    origins.retain(|origin| !severed.contains(&origin.inheritance.new));

    let mut transfer = StateTransfer { origins, ..StateTransfer::default() };
    transfer.rebuild = tables::plan_rebuild(plan, &|id| find_state(transfer.find_origin(id)?.inheritance.old));
    transfer.unprepared = plan.updates();
    transfer.unprepared.retain(|(from, to)| {
        restored.contains(from) && !restored.contains(to) && !transfer.rebuild.sources.contains(from)
    });

    if let Some((old, new)) = descriptions {
        transfer.rebuild.check_new_streams(plan, &new.meanings, &matched);
        transfer.compare_tables(plan, &old.meanings, &new.meanings);
        transfer.disposable = list_disposable(&old, &new.meanings, manifest);
        transfer.abandoned = transfer.list_abandoned(&old.meanings, &new.meanings);
    }
    transfer
}

fn list_disposable(old: &StateDescription, new: &StateMeanings, manifest: &Manifest) -> BTreeSet<OperatorId> {
    let has_finished =
        |source: &OperatorId| manifest.operators.iter().any(|state| state.id == *source && tables::has_finished(state));
    let mut disposable = old.disposable.clone();

    for (join, sources) in &old.disposable_after {
        if sources.iter().all(has_finished) {
            disposable.insert(*join);
        }
    }
    for (id, was) in &old.meanings {
        if was.is_auxiliary && new.values().all(|is| is.what != was.what) {
            disposable.insert(*id);
        }
    }
    disposable
}

impl StateTransfer {
    pub fn find_origin(&self, operator: OperatorId) -> Option<&StateOrigin> {
        self.origins.iter().find(|origin| origin.inheritance.new == operator)
    }

    /// The operators that restore the state of this operator of the checkpoint.
    pub fn list_heirs(&self, old: OperatorId) -> impl Iterator<Item = OperatorId> {
        self.origins.iter().filter(move |origin| origin.inheritance.old == old).map(|origin| origin.inheritance.new)
    }

    /// Removes the state that no operator restores.
    pub fn drop_unused(&self, manifest: &mut Manifest) {
        manifest.operators.retain(|state| self.list_heirs(state.id).next().is_some());
    }

    /// Files each state under the id of the operator that restores it.
    pub fn assign_states(&self, manifest: &mut Manifest) {
        let assign = |origin: &StateOrigin| {
            let id = Some(origin.inheritance.new).filter(|id| !self.rebuild.sources.contains(id))?;
            let state = manifest.operators.iter().find(|state| state.id == origin.inheritance.old)?;
            Some(OperatorState { id, ..state.clone() })
        };
        manifest.operators = self.origins.iter().filter_map(assign).collect();

        // Reordered keys have other key groups, so each subtask must look for its keys in the state of all.
        let is_rekeyed = |id| self.find_origin(id).is_some_and(|origin| !origin.key_order.is_empty());
        for state in manifest.operators.iter_mut().filter(|state| is_rekeyed(state.id)) {
            state.subtasks.iter_mut().for_each(|subtask| subtask.key_groups = 0..manifest.max_parallelism);
        }
    }

    /// Finds the sources and sinks that no longer fit what they have read or written.
    fn compare_tables(&mut self, plan: &Plan, old: &StateMeanings, new: &StateMeanings) {
        let inserting = plan.inserting();
        for operator in &plan.operators {
            let Some(is) = new.get(&operator.id) else { continue };
            let was = self.find_origin(operator.id).and_then(|origin| old.get(&origin.inheritance.old));
            if was.is_some_and(|was| was.version != is.version) {
                continue;
            }

            if let Some(was) =
                was.filter(|was| !was.location.is_empty() && !is.location.is_empty() && was.location != is.location)
            {
                self.moved_sources.push((operator.id, was.location.clone(), is.location.clone()));
            }

            let gets_updates = is.is_sink && plan.inputs_of(operator.id).any(|edge| !inserting.contains(&edge.from));
            if gets_updates && self.is_stale(was, is, new) {
                self.stale_sinks.push(operator.id);

                // The rows that a materializer holds for the sink would never be retracted.
                let is_materializer = |id| plan.operator(id).is_some_and(|operator| operator.kind.is_materializer());
                let feeds_sink = |id| plan.inputs_of(operator.id).any(|edge| edge.from == id);
                self.origins
                    .retain(|origin| !(feeds_sink(origin.inheritance.new) && is_materializer(origin.inheritance.new)));
            }
        }
    }

    fn list_abandoned(&self, old: &StateMeanings, new: &StateMeanings) -> Vec<(OperatorId, String)> {
        let mut abandoned = Vec::new();
        for (id, was) in old.iter().filter(|(id, was)| !was.inputs.is_empty() && !self.disposable.contains(id)) {
            let heirs: Vec<&StateMeaning> = self.list_heirs(*id).filter_map(|heir| new.get(&heir)).collect();
            let has_lost_it = |sink: &&String| {
                !heirs.is_empty()
                    && heirs.iter().all(|heir| !heir.ends.contains(*sink))
                    && new.values().any(|is| is.ends.contains(*sink))
            };
            abandoned.extend(was.ends.iter().filter(has_lost_it).map(|sink| (*id, sink.clone())));
        }
        abandoned
    }

    /// Whether an operator gets the updates of a restored one, directly or through new ones.
    fn reads_restored_state(&self, is: &StateMeaning, new: &StateMeanings) -> bool {
        is.behind.iter().any(|id| {
            self.find_origin(*id).is_some()
                || new.get(id).is_some_and(|upstream| upstream.is_updated && self.reads_restored_state(upstream, new))
        })
    }

    fn is_stale(&self, was: Option<&StateMeaning>, is: &StateMeaning, new: &StateMeanings) -> bool {
        let Some(was) = was else { return self.reads_restored_state(is, new) };
        let is_unchanged = |(from, then): (&String, &InputLineage)| {
            is.inputs.get(from).is_some_and(|now| now.columns == then.columns && now.since == then.since)
        };

        !was.inputs.iter().all(is_unchanged) || !matching::has_same_upstream(was, is, &self.origins)
    }
}
