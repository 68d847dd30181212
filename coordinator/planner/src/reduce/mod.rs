//! Reduces a job's SQL and variables to what one site needs to plan its *part* of the job, and the parts of its
//! descendants. The result is ordinary SQL, which a site of any release can plan.
//!
//! [`statements`] and [`options`] propose edits: they remove what the parts do not use, and put stand-ins where the syntax
//! needs a value. An edit is applied only if each part still gets exactly the same plan. So the site agrees with its
//! parent on operator ids and streams, whatever the proposals overlook.

mod options;
mod script;
mod statements;

use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::contract::planned::PlannedJob;
use crate::contract::whole_sql::identify_whole_sql;
use crate::run::{list_tables_in_edition, normalize_sql, plan_part};
use crate::text::error::PlannerError;
use ef_proto::plan::{OperatorKind, Plan};
use script::{Edit, Script};
use std::collections::{BTreeMap, BTreeSet};

pub use script::ReducedSql;

/// Returns the least SQL from which each of `parts` is planned as from the whole. They must have the same edition.
pub fn reduce_sql_to_parts(
    sql: &str,
    vars: &BTreeMap<String, String>,
    parts: &[PlanOptions],
    inspector: &dyn ModelInspector,
) -> Result<ReducedSql, PlannerError> {
    let normalized = normalize_sql(sql);
    let script = Script::parse(&normalized, vars)?;
    let mut search = EditSearch::new(&script, parts, inspector)?;

    let edition = parts.first().map(|part| part.edition).unwrap_or_default();
    let tables = list_tables_in_edition(&normalized, vars, edition, inspector)?;
    let used_tables = list_used_tables(&search.plans);
    let mut edits = statements::propose_removals(&script, &used_tables, &search.plans);
    edits.extend(options::propose_stand_ins(&script, &tables, &used_tables));
    search.apply_harmless_edits(&edits);

    // Most remaining variables are needed, so trying them together would fail anyway.
    for edit in statements::propose_variable_stand_ins(&script, &search.reduced.vars, &search.plans) {
        search.apply_harmless_edits(&[edit]);
    }

    let ReducedSql { sql: reduced, vars } = search.reduced;
    Ok(ReducedSql { sql: format!("{}\n{}", reduced.trim_end(), identify_whole_sql(sql)), vars })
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
struct EditSearch<'a> {
    script: &'a Script,
    parts: &'a [PlanOptions],
    inspector: &'a dyn ModelInspector,
    /// The plan of each part, from the whole SQL.
    plans: Vec<Plan>,
    applied: Vec<Edit>,
    reduced: ReducedSql,
}

impl<'a> EditSearch<'a> {
    fn new(
        script: &'a Script,
        parts: &'a [PlanOptions],
        inspector: &'a dyn ModelInspector,
    ) -> Result<EditSearch<'a>, PlannerError> {
        let reduced = script.render(&[]);
        let mut search = EditSearch { script, parts, inspector, plans: Vec::new(), applied: Vec::new(), reduced };
        search.plans = parts.iter().map(|part| search.plan(&search.reduced, part)).collect::<Result<_, _>>()?;
        Ok(search)
    }

    /// Usually all edits are harmless, and one attempt suffices. Otherwise this bisects them, in their order.
    fn apply_harmless_edits(&mut self, edits: &[Edit]) {
        let attempt = [&self.applied[..], edits].concat();
        let reduced = self.script.render(&attempt);

        if reduced == self.reduced || self.has_same_plans(&reduced) {
            self.applied = attempt;
            self.reduced = reduced;
        } else if edits.len() > 1 {
            let (first, second) = edits.split_at(edits.len() / 2);
            self.apply_harmless_edits(first);
            self.apply_harmless_edits(second);
        }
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
    fn plan(&self, reduced: &ReducedSql, part: &PlanOptions) -> Result<Plan, PlannerError> {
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

#[cfg(test)]
mod tests;
