//! Refuses SQL whose reduction would leave a site with a credential that none of its operators uses.
//!
//! That happens if no stand-in gives the same plan. For example, the id of a broadcast table is a hash of the expressions
//! that compute the table in the cloud, and the site must derive the same id.

use super::script::Script;
use super::search::{EditSearch, describe_plans};
use super::values::{self, HIDDEN_CHARS_MIN, ReplaceableValue, STAND_IN_COUNT};
use crate::contract::inspector::ModelInspector;
use crate::contract::options::PlanOptions;
use crate::run::normalize_sql;
use crate::text::credentials::list_credentials;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::secret::looks_like_credential;
use std::collections::BTreeMap;

/// `parts` are those of one site, as for [`reduce_sql_to_parts`](super::reduce_sql_to_parts).
pub fn check_site_gets_no_foreign_credential(
    sql: &str,
    vars: &BTreeMap<String, String>,
    parts: &[PlanOptions],
    inspector: &dyn ModelInspector,
) -> Result<(), PlannerError> {
    let normalized = normalize_sql(sql);
    let script = Script::parse(&normalized, vars)?;

    // Unlike views, which merely hide it, this ignores what a value looks like: `Turkey` must not get a job refused.
    let in_options = list_credentials(&script.read_whole_text());
    let is_credential = |name: &str| {
        let is_in_option = in_options.iter().any(|credential| credential.split(' ').any(|word| word == vars[name]));
        looks_like_credential(name, "") || is_in_option
    };
    let mut credentials = values::list_variables(&script);
    credentials
        .retain(|name, value| is_credential(name) && value.iter_values().any(|text| text.len() >= HIDDEN_CHARS_MIN));
    if credentials.is_empty() {
        return Ok(());
    }

    let search = EditSearch::run(&script, &normalized, vars, parts, inspector)?;
    let Some((name, _)) = credentials.iter().find(|(name, value)| is_sent_without_use(&search, name, value)) else {
        return Ok(());
    };

    let message = format!(
        "variable `{name}` looks like a credential, and sites would receive it although only operators elsewhere use it: \
         they need its value to plan their own part, as for a table that is computed with it and broadcast to them"
    );
    let hint = format!(
        "accepted: '${{secret:{name}}}' in a table's options, which only the workers of that table read; a separate job \
         for the expression that uses the credential; or another name for the variable, if it is no credential"
    );
    Err(PlannerError::new(message, SqlSpan::UNKNOWN).hint(hint))
}

fn is_sent_without_use(search: &EditSearch, name: &str, value: &ReplaceableValue) -> bool {
    let render = |attempt| search.script.render(&[&search.applied[..], &[value.propose_stand_in(attempt)]].concat());
    let is_sent = search.reduced.vars.contains_key(name);
    let is_in_needed_option = render(0).vars.contains_key(name);
    if !is_sent || is_in_needed_option {
        return false;
    }

    let plan_with_stand_in = |attempt| {
        let reduced = render(attempt);
        search.parts.iter().map(|part| search.plan(&reduced, part).ok()).collect::<Option<Vec<Plan>>>()
    };
    match (0..STAND_IN_COUNT).filter(|attempt| value.is_changed_by(*attempt)).find_map(plan_with_stand_in) {
        Some(changed) => list_computations(&changed) == list_computations(&search.plans),
        None => {
            let shown = describe_plans(&search.plans);
            !value.iter_values().all(|text| shown.contains(text))
        }
    }
}

/// What the operators do, without their ids. The ends of streams are left out, because streams are named by ids.
fn list_computations(plans: &[Plan]) -> Vec<&OperatorKind> {
    plans
        .iter()
        .flat_map(|plan| &plan.operators)
        .map(|operator| &operator.kind)
        .filter(|kind| !kind.is_bridge())
        .collect()
}
