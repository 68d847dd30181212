//! Maps a savepoint's state to the operators of a plan, and checks that all of it is restored. No I/O.

use super::{Result, describe};
use ef_proto::checkpoint::{Manifest, OperatorState};
use ef_proto::error::{Error, ErrorKind};
use ef_proto::ids::OperatorId;
use ef_proto::plan::IGNORE_UNCLAIMED_STATE;
use ef_proto::plan::{OperatorKind, Plan, StateInheritance};
use ef_proto::state_transfer::{StateTransfer, plan_state_transfer};
use ef_proto::wire::generated::control::StateMapping;

/// The advice, appended to error messages, on how to start operators without state in a resumed job.
pub(super) const FRESH_START_HINT: &str = "let the job start from scratch with --allow-non-restored-state";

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

/// Rejects a savepoint with a different number of key groups. Unless `allow_non_restored` is set, also rejects one with
/// state for which the plan has no operator.
pub fn check_state_fits_plan(manifest: &Manifest, plan: &Plan, allow_non_restored: bool) -> Result<()> {
    if manifest.max_parallelism != plan.max_parallelism {
        let was = manifest.max_parallelism;
        let is = plan.max_parallelism;
        return Err(Error::invalid(format!(
            "the savepoint was taken with a maximum parallelism of {was}, and the job has {is}; it cannot change: SET \
             'pipeline.max-parallelism' = '{was}'"
        )));
    }

    if allow_non_restored || has_consent(plan) {
        return Ok(());
    }

    check_consistency(manifest, plan, FRESH_START_HINT)?;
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

/// Whether the SQL itself consents to a loss of state.
pub(super) fn has_consent(plan: &Plan) -> bool {
    plan.config.get(IGNORE_UNCLAIMED_STATE).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn name_operator(plan: &Plan, id: OperatorId) -> &str {
    plan.operator(id).map_or("", |operator| &operator.name)
}

/// Rejects a plan whose results would be wrong although its operators find their state. `fresh_start_hint` is the hint on how
/// to start without state.
pub(super) fn check_consistency(manifest: &Manifest, plan: &Plan, fresh_start_hint: &str) -> Result<()> {
    let transfer = plan_state_transfer(manifest, plan);
    let name = |id: &OperatorId| name_operator(plan, *id);
    let mut inheritances = transfer.origins.iter().map(|origin| &origin.inheritance);

    let message = if let Some((from, new)) = transfer.unprepared.first() {
        format!(
            "`{}` is new, and `{}` would retract rows from it that the new aggregation has never received; \
             submit the new statements as a separate job, or {fresh_start_hint}",
            name(new),
            name(from)
        )
    } else if let Some((source, was, is)) = transfer.moved_sources.first() {
        format!(
            "`{}` has a read position in {was}, but the table now names {is}; give the changed table another name, \
             or keep the old position and rows with --allow-non-restored-state",
            name(source)
        )
    } else if let Some(table) = transfer.rebuild.incomplete.first() {
        format!(
            "a new or changed join or final answer needs all rows of `{}`, which the job cannot read again; \
             let it read the table under another name, or start without its earlier rows with --allow-non-restored-state",
            name(table)
        )
    } else if let Some(loss) = describe_abandoned(manifest, &transfer).next() {
        format!("{loss}; keep that part of the SQL as it was, or accept the loss with --allow-non-restored-state")
    } else if let Some((heir, aggregate)) = inheritances.find_map(|heir| Some((heir, heir.list_redefined().next()?))) {
        format!(
            "`{aggregate}` in `{}` cannot continue, because its argument has another type or definition; keep that \
             as it was, or reset the aggregate with --allow-non-restored-state",
            name(&heir.new)
        )
    } else {
        return Ok(());
    };
    Err(Error::invalid(message).or_kind(ErrorKind::StateLoss))
}

/// Describes the state that a changed query loses, although another query keeps it.
fn describe_abandoned(manifest: &Manifest, transfer: &StateTransfer) -> impl Iterator<Item = String> {
    transfer.abandoned.iter().filter_map(|(id, sink)| {
        let old = manifest.operators.iter().find(|old| old.id == *id && has_state(old))?;
        Some(format!("the query for table `{sink}` loses the state of `{}`, which only other queries keep", old.name))
    })
}

/// Notices about tables that are read again, and about results that lack earlier rows or keep outdated ones.
pub fn list_notices(manifest: &Manifest, plan: &Plan) -> Vec<String> {
    let transfer = plan_state_transfer(manifest, plan);
    let name = |id: &OperatorId| name_operator(plan, *id);
    let mut notices: Vec<String> = describe_abandoned(manifest, &transfer).collect();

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
    for table in &transfer.rebuild.incomplete {
        notices.push(format!("a new or changed join or final answer lacks the earlier rows of `{}`", name(table)));
    }
    for materializer in plan.operators.iter().filter(|operator| operator.kind.is_materializer()) {
        let continues = |id| transfer.find_origin(id).is_some() && !transfer.stale_sinks.contains(&id);
        if !continues(materializer.id) && plan.outputs_of(materializer.id).any(|edge| continues(edge.to)) {
            notices.push(format!(
                "`{}` is new and lacks the rows that its sink already has: missing rows stay missing until they change, \
                 and a row's first update may still be applied out of order; to repair the table, run the job from the \
                 beginning of its input",
                materializer.name
            ));
        }
    }
    for sink in &transfer.stale_sinks {
        notices.push(format!(
            "`{}` gets only the rows that change from now on: earlier results are neither rewritten nor removed, and \
             a retraction may not match them",
            name(sink)
        ));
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

/// The names of the operators whose state is not restored, for a message. None if there are none.
pub(super) fn lost_names(manifest: &Manifest, plan: &Plan) -> Option<String> {
    let names: Vec<String> =
        list_unrestored_states(manifest, plan).map(|old| format!("`{}` ({})", old.name, old.id)).collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn has_state(operator: &OperatorState) -> bool {
    let is_kept = |blob: &[u8]| !blob.is_empty() && !blob.starts_with(ef_proto::model::TALLIES);
    operator.subtasks.iter().any(|subtask| !subtask.keyed.is_empty() || is_kept(&subtask.blob))
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert_eq!(check_state_fits_plan(&held, &plan, false), Ok(()));
    }

    #[test]
    fn state_without_an_operator_is_refused_by_name_or_left_behind() {
        let held = manifest(5, 1, [file(1, 5, "a")]);
        let plan = plan(&[(8, aggregate(), 2)]);
        assert_eq!(list_state_mappings(&held, &plan).last().map(|m| (m.new_parallelism, m.bytes)), Some((0, 3)));
        let error = check_state_fits_plan(&held, &plan, false).expect_err("it would be lost");
        assert!(error.message.contains("WindowAggregate(by key)"), "{error}");
        assert!(error.message.contains("--allow-non-restored-state"), "{error}");
        assert_eq!(check_state_fits_plan(&held, &plan, true), Ok(()));
        assert_eq!(check_state_fits_plan(&manifest(5, 1, []), &plan, false), Ok(()), "nothing would be lost");
        let other = Plan { max_parallelism: 64, ..plan };
        assert!(check_state_fits_plan(&held, &other, true).expect_err("other key groups").message.contains("128"));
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
