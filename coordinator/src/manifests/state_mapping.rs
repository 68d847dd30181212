//! Maps a savepoint's state to the operators of a plan. `state_losses` lists what needs consent. No I/O.

use super::{Result, describe};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::error::Error;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan, StateInheritance};
use ef_proto::state_transfer::plan_state_transfer;
use ef_proto::wire::generated::control::StateMapping;

/// Lists how a savepoint's state maps to a plan: one entry for each of the plan's stateful operators, in order, then
/// one for each operator whose state is not restored.
pub fn list_state_mappings(manifest: &Manifest, plan: &Plan) -> Vec<StateMapping> {
    let transfer = plan_state_transfer(manifest, plan);
    let mut mapping = Vec::new();
    for operator in &plan.operators {
        let origin = transfer.find_origin(operator.id).filter(|_| !transfer.rebuild.sources.contains(&operator.id));
        let old = origin.and_then(|origin| manifest.operators.iter().find(|old| old.id == origin.inheritance.old));
        if !operator.kind.keeps_state() && !old.is_some_and(has_state) {
            continue;
        }

        let StateInheritance { gone, fresh, refiltered, .. } = origin.cloned().unwrap_or_default().inheritance;
        mapping.push(StateMapping {
            operator: operator.id.to_string(),
            name: operator.name.clone(),
            old_parallelism: old.map_or(0, |old| old.parallelism),
            new_parallelism: operator.parallelism,
            bytes: old.map_or(0, describe::bytes),
            starts_empty: old.is_none(),
            holds: old.and_then(describe::summarize_operator_state).as_ref().map(Into::into),
            gone,
            fresh,
            refiltered,
            ..StateMapping::default()
        });
    }

    mapping.extend(list_unrestored_states(manifest, plan).map(|old| StateMapping {
        operator: old.id.to_string(),
        name: old.name.clone(),
        old_parallelism: old.parallelism,
        new_parallelism: 0,
        bytes: describe::bytes(old),
        holds: describe::summarize_operator_state(old).as_ref().map(Into::into),
        ..StateMapping::default()
    }));
    mapping
}

/// Rejects a savepoint with a different number of key groups.
pub fn check_key_groups(manifest: &Manifest, plan: &Plan) -> Result<()> {
    if manifest.max_parallelism != plan.max_parallelism {
        let was = manifest.max_parallelism;
        let is = plan.max_parallelism;
        return Err(Error::invalid(format!(
            "the savepoint was taken with a maximum parallelism of {was}, and the job has {is}; it cannot change: SET \
             'pipeline.max-parallelism' = '{was}'"
        )));
    }
    Ok(())
}

/// Whether the manifest has all model guards of the plan. A guard has no state to lose, but its id shows which edition
/// of the planner's rules wrote the manifest: a later one gives the guard a join of its own, which would start empty.
pub fn has_guards(manifest: &Manifest, plan: &Plan) -> bool {
    let mut guards = plan.operators.iter().filter(|op| matches!(op.kind, OperatorKind::Guard(_)));
    guards.all(|guard| manifest.operators.iter().any(|old| old.id == guard.id))
}

/// Notices about tables that are read again, or that resume although a new operator lacks their earlier rows.
pub fn list_notices(manifest: &Manifest, plan: &Plan) -> Vec<String> {
    let transfer = plan_state_transfer(manifest, plan);
    let name = |id: &OperatorId| plan.operator(*id).map_or("", |operator| &operator.name);
    let mut notices = Vec::new();

    for (from, new) in &transfer.unprepared {
        if let Some(OperatorKind::Source(source)) = plan.operator(*from).map(|from| &from.kind) {
            notices.push(format!(
                "table `{}` resumes from its position: `{}` lacks the rows before that position, and updates \
                 still retract them; rename the table to read it from its beginning",
                source.table,
                name(new)
            ));
        }
    }
    for source in &transfer.rebuild.sources {
        notices.push(format!("`{}` reads its table again, for a new or changed join or final answer", name(source)));
    }
    notices
}

/// The operator states for which the plan has no operator.
pub(super) fn list_unrestored_states<'a>(
    manifest: &'a Manifest,
    plan: &Plan,
) -> impl Iterator<Item = &'a OperatorState> {
    let transfer = plan_state_transfer(manifest, plan);
    let is_dropped = move |id| transfer.list_heirs(id).next().is_none() && !transfer.disposable.contains(&id);
    manifest.operators.iter().filter(move |old| has_state(old) && is_dropped(old.id))
}

pub(super) fn has_state(operator: &OperatorState) -> bool {
    let is_kept = |blob: &[u8]| !blob.is_empty() && !blob.starts_with(ef_proto::model::TALLIES);
    operator.subtasks.iter().any(|subtask| !subtask.keyed.is_empty() || is_kept(&subtask.blob))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::state_losses::list_state_losses;
    use crate::manifests::tests::{file, manifest};
    use ef_proto::checkpoint::{StateSummary, SubtaskState};
    use ef_proto::plan::{Calc, GroupAggregate, PlanOperator};
    use ef_proto::state_loss::left;
    use std::collections::BTreeMap;

    fn plan(operators: &[(u64, OperatorKind, u32)]) -> Plan {
        let operator = |(id, kind, parallelism): &(u64, OperatorKind, u32)| PlanOperator {
            id: OperatorId(*id),
            name: format!("op {id}"),
            kind: kind.clone(),
            parallelism: *parallelism,
            schema: ef_proto::schema::Schema::new(Vec::new()),
            constraint: Default::default(),
        };
        Plan {
            name: "job".into(),
            operators: operators.iter().map(operator).collect(),
            edges: Vec::new(),
            max_parallelism: 128,
            config: BTreeMap::new(),
            modules: BTreeMap::new(),
            given: Vec::new(),
            heirs: Vec::new(),
            earlier: Vec::new(),
            state_description: String::new(),
        }
    }

    fn calc() -> OperatorKind {
        OperatorKind::Calc(Calc { filter: None, project: Vec::new() })
    }

    fn aggregate() -> OperatorKind {
        let keys = Vec::new();
        OperatorKind::GroupAggregate(GroupAggregate { keys, aggregates: Vec::new(), retracting: false, ttl_ms: None })
    }

    #[test]
    fn state_maps_by_operator_id_at_any_parallelism() {
        let held = manifest(5, 1, [file(1, 5, "a")]);
        let plan = plan(&[(1, calc(), 1), (7, aggregate(), 4), (8, aggregate(), 2)]);
        let mapping = list_state_mappings(&held, &plan);
        let of = |id: u64| mapping.iter().find(|m| m.operator == OperatorId(id).to_string());
        let line = of(7).expect("it has state");
        assert_eq!((line.old_parallelism, line.new_parallelism, line.bytes, line.starts_empty), (1, 4, 3, false));
        let line = of(8).expect("it may have state");
        assert_eq!((line.old_parallelism, line.new_parallelism, line.bytes, line.starts_empty), (0, 2, 0, true));
        assert!(of(1).is_none(), "a filter has no state");
        assert_eq!(list_state_losses(&held, &plan), []);
    }

    #[test]
    fn state_without_an_operator_is_listed_by_name() {
        let held = manifest(5, 1, [file(1, 5, "a")]);
        let plan = plan(&[(8, aggregate(), 2)]);
        assert_eq!(list_state_mappings(&held, &plan).last().map(|m| (m.new_parallelism, m.bytes)), Some((0, 3)));
        let [loss] = &list_state_losses(&held, &plan)[..] else { panic!("one operator loses its state") };
        assert!(loss.text.contains("WindowAggregate(by key)"), "{loss:?}");
        assert_eq!(list_state_losses(&manifest(5, 1, []), &plan), [], "nothing would be lost");
        let other = Plan { max_parallelism: 64, ..plan };
        assert!(check_key_groups(&held, &other).expect_err("other key groups").message.contains("128"));
    }

    #[test]
    fn mapping_reports_counts_of_dropped_and_partly_transferred_state() {
        let mut held = manifest(5, 1, [file(1, 5, "a")]);
        let with_heir = || {
            let heir = StateInheritance {
                old: OperatorId(7),
                new: OperatorId(8),
                gone: vec!["MIN(t)".into()],
                ..StateInheritance::default()
            };
            Plan { heirs: vec![heir], ..plan(&[(8, aggregate(), 2)]) }
        };
        let lost = |held: &Manifest, plan: &Plan| left(&list_state_mappings(held, plan)).lost;
        let older =
            ["some state of `WindowAggregate(by key)` is lost; its size is unknown, because an older version of \
             EdgeFlow did not count this state"];
        assert_eq!(lost(&held, &plan(&[])), older);
        let one = held.operators[0].subtasks[0].clone();
        let counted = |windows| Some(StateSummary { windows, keys: 2, ..StateSummary::default() });
        held.operators[0].subtasks =
            [10, 6].map(|windows| SubtaskState { contents: counted(windows), ..one.clone() }).into();
        assert_eq!(lost(&held, &plan(&[])), ["16 open windows of 4 keys of `WindowAggregate(by key)` are lost"]);
        assert_eq!(lost(&held, &with_heir()), ["`MIN(t)` is lost in 16 open windows of 4 keys of `op 8`"]);
        assert!(lost(&held, &plan(&[(7, aggregate(), 2)])).is_empty(), "it goes on");
    }
}
