//! Applies the proposed edits to a job's SQL, as far as they leave the plans of a site's parts the same.

use super::script::{Edit, ReducedSql, Script};
use super::values::{self, STAND_IN_COUNT};
use super::{options, statements};
use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::contract::planned::PlannedJob;
use crate::run::{list_tables_in_edition, plan_part};
use crate::text::error::PlannerError;
use ef_proto::plan::{self, OperatorKind, Plan};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds the time for a query with thousands of literals that a site needs, and that its plan shows in another form.
const ATTEMPTS_FOR_LITERALS_MAX: usize = 300;

/// All text in these plans, in which to search for a value.
pub fn describe_plans(plans: &[Plan]) -> String {
    plans.iter().flat_map(|it| [plan::text(it), String::from_utf8_lossy(&it.encode()).into_owned()]).collect()
}

/// The tables that these plans read, look up or write.
fn list_used_tables(plans: &[Plan]) -> BTreeSet<String> {
    let kinds = plans.iter().flat_map(|plan| &plan.operators).map(|operator| &operator.kind);
    let names = kinds.filter_map(|kind| match kind {
        OperatorKind::Source(source) if kind.copied_table().is_none() => Some(&source.table),
        OperatorKind::Sink(sink) if kind.published_stream().is_none() => Some(&sink.table),
        OperatorKind::LookupJoin(join) => Some(&join.table),
        _ => None,
    });
    names.cloned().collect()
}

/// Applies edits to a script as long as the plans of the parts stay the same.
pub struct EditSearch<'a> {
    pub script: &'a Script,
    pub parts: &'a [PlanOptions],
    inspector: &'a dyn ModelInspector,
    /// The plan of each part, from the whole SQL.
    pub plans: Vec<Plan>,
    pub applied: Vec<Edit>,
    pub reduced: ReducedSql,
    /// How many more edits may be tried.
    attempts_left: usize,
}

impl<'a> EditSearch<'a> {
    /// Reduces the statements, options and variables of `script`, which was parsed from `sql` and `vars`.
    pub fn run(
        script: &'a Script,
        sql: &str,
        vars: &BTreeMap<String, String>,
        parts: &'a [PlanOptions],
        inspector: &'a dyn ModelInspector,
    ) -> Result<EditSearch<'a>, PlannerError> {
        let reduced = script.render(&[]);
        let mut search = EditSearch {
            script,
            parts,
            inspector,
            plans: Vec::new(),
            applied: Vec::new(),
            reduced,
            attempts_left: usize::MAX,
        };
        search.plans = parts.iter().map(|part| search.plan(&search.reduced, part)).collect::<Result<_, _>>()?;

        let edition = parts.first().map(|part| part.edition).unwrap_or_default();
        let tables = list_tables_in_edition(sql, vars, edition, inspector)?;
        let used_tables = list_used_tables(&search.plans);
        let mut edits = statements::propose_removals(script, &used_tables, &search.plans);
        edits.extend(options::propose_stand_ins(script, &tables, &used_tables));
        search.apply_harmless_edits(&edits);

        // Most remaining variables are needed, so trying them together would fail anyway.
        for variable in values::list_variables(script).into_values() {
            for attempt in (0..STAND_IN_COUNT).filter(|attempt| variable.is_changed_by(*attempt)) {
                if search.try_edits(&[variable.propose_stand_in(attempt)]) {
                    break;
                }
            }
        }
        Ok(search)
    }

    /// Replaces the literals that only other parts use.
    pub fn replace_literals(&mut self) {
        self.attempts_left = ATTEMPTS_FOR_LITERALS_MAX;
        let mut literals = values::list_literals(self.script, &describe_plans(&self.plans));

        for attempt in 0..STAND_IN_COUNT {
            let changed = literals.iter().filter(|literal| literal.is_changed_by(attempt));
            self.apply_harmless_edits(&changed.map(|literal| literal.propose_stand_in(attempt)).collect::<Vec<_>>());
            literals.retain(|literal| !self.applied.contains(&literal.propose_stand_in(attempt)));
        }
    }

    /// Usually all edits are harmless, and one attempt suffices. Otherwise this bisects them, in their order.
    fn apply_harmless_edits(&mut self, edits: &[Edit]) {
        if self.attempts_left > 0 && !self.try_edits(edits) && edits.len() > 1 {
            let (first, second) = edits.split_at(edits.len() / 2);
            self.apply_harmless_edits(first);
            self.apply_harmless_edits(second);
        }
    }

    /// Applies all of the edits or none, and returns which.
    fn try_edits(&mut self, edits: &[Edit]) -> bool {
        self.attempts_left -= 1;
        let attempt = [&self.applied[..], edits].concat();
        let reduced = self.script.render(&attempt);

        let is_harmless = reduced == self.reduced || self.has_same_plans(&reduced);
        if is_harmless {
            self.applied = attempt;
            self.reduced = reduced;
        }
        is_harmless
    }

    fn has_same_plans(&self, reduced: &ReducedSql) -> bool {
        let mut expected = self.parts.iter().zip(&self.plans);
        if !expected.all(|(part, plan)| self.plan(reduced, part).is_ok_and(|planned| planned == *plan)) {
            return false;
        }

        // A site that may have children also plans the job undivided, to find their locations.
        let is_above_lowest_tier =
            |part: &&PlanOptions| part.cut.as_ref().is_some_and(|cut| cut.tiers.first() < Some(&cut.here));
        let higher_part = self.parts.iter().find(is_above_lowest_tier);
        higher_part.is_none_or(|part| self.plan(reduced, &PlanOptions { cut: None, ..part.clone() }).is_ok())
    }

    /// Plans a part, without what differs although the part behaves the same.
    pub fn plan(&self, reduced: &ReducedSql, part: &PlanOptions) -> Result<Plan, PlannerError> {
        let PlannedJob { mut plan, mut meanings, .. } =
            plan_part(&reduced.sql, &reduced.vars, part.clone(), self.inspector)?;
        // A plan describes the state of all parts of the job, but a site restores only its own.
        meanings.retain(|operator, _| plan.operator(*operator).is_some());
        plan.state_description = serde_json::to_string(&meanings).expect("plain data");

        // A plan has the code of all declared functions, but its operators name the ones that they call.
        plan.modules.clear();
        plan.mark_restricted_columns_covered();
        if self.script.has_own_checkpoint_store() {
            plan.config.retain(|key, _| !key.starts_with(statements::STORE_SETTINGS));
        }
        Ok(plan)
    }
}
