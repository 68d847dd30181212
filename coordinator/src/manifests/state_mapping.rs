//! Maps a savepoint's state to the operators of a plan, and checks that all of it is restored. No I/O.

use super::{Result, describe};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::compact::CompactCollect;
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::OperatorId;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator, StateInheritance};
use ef_proto::wire::generated::control::StateMapping;
use std::collections::{BTreeMap, BTreeSet};

/// The advice, appended to error messages, on how to start operators without state in a resumed job.
pub(super) const FRESH_START_HINT: &str = "let the job start from scratch with --allow-non-restored-state";

/// Lists how a savepoint's state maps to a plan: one entry for each of the plan's stateful operators, in order, then
/// one for each operator whose state is not restored.
pub fn mapping(manifest: &Manifest, plan: &Plan) -> Vec<StateMapping> {
    let (mut mapping, places) = (Vec::new(), places(manifest, plan));
    for operator in &plan.operators {
        let old = manifest.operators.iter().find(|old| places.get(&old.id) == Some(&operator.id));
        if !old.map_or(keeps_state(&operator.kind), |old| keeps_state(&operator.kind) || has_state(old)) {
            continue;
        }
        let went = |heir: &&StateInheritance| heir.new == operator.id && old.is_some_and(|old| old.id == heir.old);
        let StateInheritance { gone, fresh, refiltered, .. } =
            plan.heirs.iter().find(went).cloned().unwrap_or_default();
        mapping.push(StateMapping {
            operator: operator.id.to_string(),
            name: operator.name.clone(),
            old_parallelism: old.map_or(0, |old| old.parallelism),
            new_parallelism: operator.parallelism,
            bytes: old.map_or(0, describe::bytes),
            starts_empty: old.is_none(),
            holds: old.and_then(describe::contents).as_ref().map(Into::into),
            gone,
            fresh,
            refiltered,
            ..StateMapping::default()
        });
    }
    mapping.extend(lost(manifest, plan).map(|old| StateMapping {
        operator: old.id.to_string(),
        name: old.name.clone(),
        old_parallelism: old.parallelism,
        new_parallelism: 0,
        bytes: describe::bytes(old),
        holds: describe::contents(old).as_ref().map(Into::into),
        ..StateMapping::default()
    }));
    mapping
}

/// Rejects a savepoint with a different number of key groups. Unless `allow_non_restored` is set, also rejects one with
/// state for which the plan has no operator.
pub fn check(manifest: &Manifest, plan: &Plan, allow_non_restored: bool) -> Result<()> {
    if manifest.max_parallelism != plan.max_parallelism {
        let (was, is) = (manifest.max_parallelism, plan.max_parallelism);
        return Err(Error::invalid(format!(
            "the savepoint was taken with a maximum parallelism of {was}, and the job has {is}; it cannot change: SET \
             'pipeline.max-parallelism' = '{was}'"
        )));
    }
    if allow_non_restored {
        return Ok(());
    }
    check_updates(manifest, plan, FRESH_START_HINT)?;
    let Some(lost) = lost_names(manifest, plan) else { return Ok(()) };
    Err(Error::invalid(format!(
        "the savepoint of epoch {} holds state of operators that the job does not have: {}; submit the SQL it was \
         taken with, or leave that state behind with --allow-non-restored-state",
        manifest.epoch, lost
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Whether the manifest has all model guards of the plan. A guard has no state to lose, but its id shows which edition
/// of the planner's rules wrote the manifest: a later one gives the guard a join of its own, which would start empty.
pub fn has_guards(manifest: &Manifest, plan: &Plan) -> bool {
    let mut guards = plan.operators.iter().filter(|op| matches!(op.kind, OperatorKind::Guard(_)));
    guards.all(|guard| manifest.operators.iter().any(|old| old.id == guard.id))
}

/// Maps each operator of the manifest to the operator of the plan that restores its state.
pub fn places(manifest: &Manifest, plan: &Plan) -> BTreeMap<OperatorId, OperatorId> {
    let mut places = found(manifest, plan);
    let severed = plan.severed(&places.values().copied().compact_collect());
    places.retain(|_, new| !severed.contains(new));
    places
}

/// Maps each operator of the manifest to the operator of the plan that restores its state, matching by operator id only.
fn found(manifest: &Manifest, plan: &Plan) -> BTreeMap<OperatorId, OperatorId> {
    let held: BTreeSet<OperatorId> = manifest.operators.iter().map(|old| old.id).compact_collect();
    let of = |id: OperatorId| {
        let heirs = plan.heirs.iter().filter(|heir| heir.new == id).map(|heir| heir.old);
        std::iter::once(id).chain(heirs).find(|old| held.contains(old))
    };
    plan.operators.iter().filter_map(|op| Some((of(op.id)?, op.id))).compact_collect()
}

/// Finds aggregations that start without state although their updating input is restored, each paired with that input.
/// The input's first updates would retract rows that the aggregation never received.
fn unprepared<'a>(manifest: &Manifest, plan: &'a Plan) -> impl Iterator<Item = (&'a PlanOperator, &'a PlanOperator)> {
    let found: BTreeSet<OperatorId> = found(manifest, plan).into_values().compact_collect();
    let pairs = plan.updates().into_iter().filter(move |(from, to)| found.contains(from) && !found.contains(to));
    pairs.filter_map(move |(from, to)| Some((plan.operator(to)?, plan.operator(from)?)))
}

/// Rejects a new operator that would receive retractions for rows it never saw. `fresh_start_hint` is the hint on how to
/// start without state.
pub(super) fn check_updates(manifest: &Manifest, plan: &Plan, fresh_start_hint: &str) -> Result<()> {
    let Some((new, from)) = unprepared(manifest, plan).next() else { return Ok(()) };
    Err(Error::invalid(format!(
        "`{}` is new, and `{}` would retract rows from it that the new aggregation has never received; \
         submit the new statements as a separate job, or {fresh_start_hint}",
        new.name, from.name
    ))
    .or_kind(ErrorKind::StateLoss))
}

/// Warnings about sources that resume from their position while the operator that aggregates their rows starts empty.
pub fn half_read(manifest: &Manifest, plan: &Plan) -> Vec<String> {
    let of_table = |(new, from): (&PlanOperator, &PlanOperator)| match &from.kind {
        OperatorKind::Source(source) => Some(format!(
            "table `{}` resumes from its position: `{}` lacks the rows before that position, and updates \
             still retract them; rename the table to read it from its beginning",
            source.table, new.name
        )),
        _ => None,
    };
    unprepared(manifest, plan).filter_map(of_table).collect()
}

/// The operator states for which the plan has no operator.
pub(super) fn lost<'a>(manifest: &'a Manifest, plan: &Plan) -> impl Iterator<Item = &'a OperatorState> {
    let places = places(manifest, plan);
    manifest.operators.iter().filter(move |old| has_state(old) && !places.contains_key(&old.id))
}

/// The names of the operators whose state is not restored, for a message. None if there are none.
pub(super) fn lost_names(manifest: &Manifest, plan: &Plan) -> Option<String> {
    let names: Vec<String> = lost(manifest, plan).map(|old| format!("`{}` ({})", old.name, old.id)).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn has_state(operator: &OperatorState) -> bool {
    let is_kept = |blob: &[u8]| !blob.is_empty() && !blob.starts_with(ef_proto::model::TALLIES);
    operator.subtasks.iter().any(|subtask| !subtask.keyed.is_empty() || is_kept(&subtask.blob))
}

fn keeps_state(kind: &OperatorKind) -> bool {
    matches!(kind, OperatorKind::Source(_) | OperatorKind::Sink(_)) || kind.has_state()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::tests::{file, manifest};
    use ef_proto::checkpoint::{StateSummary, SubtaskState};
    use ef_proto::plan::{Calc, GroupAggregate};
    use ef_proto::state_loss::left;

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
        let mapping = mapping(&held, &plan);
        let of = |id: u64| mapping.iter().find(|m| m.operator == OperatorId(id).to_string());
        let line = of(7).expect("it has state");
        assert_eq!((line.old_parallelism, line.new_parallelism, line.bytes, line.starts_empty), (1, 4, 3, false));
        let line = of(8).expect("it may have state");
        assert_eq!((line.old_parallelism, line.new_parallelism, line.bytes, line.starts_empty), (0, 2, 0, true));
        assert!(of(1).is_none(), "a filter has no state");
        assert_eq!(check(&held, &plan, false), Ok(()));
    }

    #[test]
    fn state_without_an_operator_is_refused_by_name_or_left_behind() {
        let held = manifest(5, 1, [file(1, 5, "a")]);
        let plan = plan(&[(8, aggregate(), 2)]);
        assert_eq!(mapping(&held, &plan).last().map(|m| (m.new_parallelism, m.bytes)), Some((0, 3)));
        let error = check(&held, &plan, false).expect_err("it would be lost");
        assert!(error.message.contains("WindowAggregate(by key)"), "{error}");
        assert!(error.message.contains("--allow-non-restored-state"), "{error}");
        assert_eq!(check(&held, &plan, true), Ok(()));
        assert_eq!(check(&manifest(5, 1, []), &plan, false), Ok(()), "nothing would be lost");
        let other = Plan { max_parallelism: 64, ..plan };
        assert!(check(&held, &other, true).expect_err("other key groups").message.contains("128"));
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
        let lost = |held: &Manifest, plan: &Plan| left(&mapping(held, plan)).lost;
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
