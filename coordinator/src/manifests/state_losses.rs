//! Lists what a plan loses or spoils by starting from a checkpoint: state that no operator restores, and results that would
//! mix the rows before and after the change. No I/O.

use super::state_mapping::{has_state, list_unrestored_states};
use crate::consent::{ExpectedLoss, LossKind};
use ef_proto::checkpoint::Manifest;
use ef_proto::ids::OperatorId;
use ef_proto::plan::{IGNORE_UNCLAIMED_STATE, OperatorKind, Plan, StateInheritance};
use ef_proto::state_transfer::{StateTransfer, plan_state_transfer};

/// Everything that needs consent before `plan` starts from `manifest`.
pub fn list_state_losses(manifest: &Manifest, plan: &Plan) -> Vec<ExpectedLoss> {
    let change = StateChange { manifest, plan, transfer: plan_state_transfer(manifest, plan) };
    let mut losses = change.describe_misfits();
    losses.extend(change.describe_mixed_results());

    losses.into_iter().map(|text| ExpectedLoss::new(LossKind::OperatorState, text)).collect()
}

/// Whether `plan` has a place for all state. This identifies the plan that has written a checkpoint.
pub fn restores_all_state(manifest: &Manifest, plan: &Plan) -> bool {
    let change = StateChange { manifest, plan, transfer: plan_state_transfer(manifest, plan) };
    has_consent(plan) || change.describe_misfits().is_empty()
}

/// Whether the SQL itself consents to any loss of operator state.
pub fn has_consent(plan: &Plan) -> bool {
    plan.config.get(IGNORE_UNCLAIMED_STATE).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Describes the aggregates that an operator resets while it keeps its other state.
pub fn describe_reset_aggregates(inheritance: &StateInheritance, operator: &str) -> Vec<String> {
    let describe =
        |name| format!("`{name}` in {operator} is reset, because its argument has another type or definition");
    inheritance.list_redefined().map(describe).collect()
}

/// Describes the aggregates that an operator loses or gains while it keeps its other state.
pub fn describe_changed_aggregates(inheritance: &StateInheritance, operator: &str) -> Vec<String> {
    let StateInheritance { gone, fresh, .. } = inheritance;
    let mut lines = Vec::new();

    for aggregate in gone.iter().filter(|aggregate| !fresh.contains(aggregate)) {
        lines.push(format!("the values of `{aggregate}` in {operator} are dropped"));
    }
    for aggregate in fresh.iter().filter(|aggregate| !gone.contains(aggregate)) {
        lines.push(format!(
            "`{aggregate}` is new in {operator}, and lacks the earlier rows of its windows or groups, which the other \
             aggregates include"
        ));
    }
    lines
}

struct StateChange<'a> {
    manifest: &'a Manifest,
    plan: &'a Plan,
    transfer: StateTransfer,
}

impl StateChange<'_> {
    fn name(&self, id: OperatorId) -> &str {
        self.plan.operator(id).map_or("", |operator| &operator.name)
    }

    /// Several operators may have the same name.
    fn identify(&self, id: OperatorId) -> String {
        format!("`{}` ({id})", self.name(id))
    }

    /// State that has no operator, and operators that cannot continue with the state that they find.
    fn describe_misfits(&self) -> Vec<String> {
        let mut lines = Vec::new();

        for (from, new) in &self.transfer.unprepared {
            lines.push(format!(
                "`{}` is new, and `{}` would retract rows from it that it has never received; submit the new \
                 statements as a separate job instead",
                self.name(*new),
                self.name(*from)
            ));
        }
        for (source, was, is) in &self.transfer.moved_sources {
            lines.push(format!(
                "`{}` has a read position in {was}, but the table now names {is}; give the changed table another name \
                 to read it from its beginning",
                self.name(*source)
            ));
        }
        for table in &self.transfer.rebuild.incomplete {
            lines.push(format!(
                "a new or changed join or final answer needs all rows of `{}`, which the job cannot read again; let it \
                 read the table under another name instead",
                self.name(*table)
            ));
        }
        for (id, sink) in &self.transfer.abandoned {
            if let Some(old) = self.manifest.operators.iter().find(|old| old.id == *id && has_state(old)) {
                lines.push(format!(
                    "the query for table `{sink}` loses the state of `{}`, which only other queries keep",
                    old.name
                ));
            }
        }
        for heir in self.transfer.origins.iter().map(|origin| &origin.inheritance) {
            lines.extend(describe_reset_aggregates(heir, &self.identify(heir.new)));
        }
        for old in list_unrestored_states(self.manifest, self.plan) {
            lines
                .push(format!("the state of `{}` ({}) is dropped: the new SQL has no such operator", old.name, old.id));
        }
        lines
    }

    /// Results that would combine something that knows the earlier rows with something that does not.
    fn describe_mixed_results(&self) -> Vec<String> {
        let mut lines = Vec::new();

        for heir in self.transfer.origins.iter().map(|origin| &origin.inheritance) {
            lines.extend(describe_changed_aggregates(heir, &self.identify(heir.new)));
        }
        for sink in &self.transfer.stale_sinks {
            lines.push(format!(
                "`{}` gets only the rows that change from now on: earlier results are neither rewritten nor removed, \
                 and a retraction may not match them",
                self.name(*sink)
            ));
        }

        // Without a description, an operator may only seem new because an earlier release has planned the same SQL.
        if self.manifest.state_description.is_empty() || self.manifest.state_description == self.plan.state_description
        {
            return lines;
        }
        for operator in self.plan.operators.iter().filter(|operator| !self.continues(operator.id)) {
            let name = &operator.name;
            if operator.kind.is_materializer() && self.plan.outputs_of(operator.id).any(|edge| self.continues(edge.to))
            {
                lines.push(format!(
                    "`{name}` is new and lacks the rows that its sink already has: missing rows stay missing until they \
                     change, and a row's first update may still be applied out of order"
                ));
            }
            if matches!(operator.kind, OperatorKind::Join(_)) && self.lacks_earlier_rows(operator.id) {
                lines.push(format!(
                    "`{name}` ({}) is new, and finds no matches among the rows that the job has read before",
                    operator.id
                ));
            }
        }
        lines
    }

    fn continues(&self, id: OperatorId) -> bool {
        self.transfer.find_origin(id).is_some() && !self.transfer.stale_sinks.contains(&id)
    }

    /// Whether a new join would store rows of a source that resumes. It stores none if its other input is bounded.
    fn lacks_earlier_rows(&self, join: OperatorId) -> bool {
        let resumes = |source| self.continues(source) && !self.transfer.rebuild.sources.contains(&source);

        self.plan.inputs_of(join).all(|edge| !self.plan.is_bounded(edge.from))
            && self.plan.list_sources_of(join).any(|(source, _)| resumes(source))
    }
}
