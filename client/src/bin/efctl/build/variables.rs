//! Decides which variables of a job stay free (unbound) until the binary starts, and plans the job with placeholders for them.
//!
//! A variable is free if it occurs only in table options and the plan does not depend on it. Every other variable is
//! fixed to its value from `efctl build -D`.

use ef_client::embedded::{Files, plan_editions};
use ef_client::program::file::Variable;
use ef_client::program::variables::{Values, as_written, bind, placeholder};
use ef_coordinator::planner::{self, PlannedJob, VariableUse};
use ef_proto::plan::{Plan, PlanOperator};
use std::collections::BTreeSet;

/// The job plans that `efctl build` embeds in a standalone binary, and the files that they refer to. There is one plan
/// per planner edition (version of the planner's translation rules).
pub struct BuildPlans {
    pub editions: Vec<PlannedJob>,
    pub files: Files,
    /// The job's plan with every SQL variable at its default, as when the binary starts without `-D`. It is made by the
    /// newest version of the planner's rules.
    pub with_defaults: Plan,
    pub free: Vec<Variable>,
    pub fixed: Values,
}

pub fn plan(sql: &str, name: &str, given: &Values, parallelism: Option<u32>) -> Result<BuildPlans, String> {
    let uses = planner::find_variable_uses(sql).map_err(|error| error.to_string())?;
    let given: Values = given.clone().into_iter().filter(|(name, _)| uses.contains_key(name)).collect();
    let with = |free: &BTreeSet<&String>| -> Result<BuildPlans, String> {
        let (defaults, fixed): (Values, Values) = given.clone().into_iter().partition(|(name, _)| free.contains(name));
        let mut vars = fixed.clone();
        vars.extend(free.iter().map(|name| (name.to_string(), placeholder(name))));
        let (editions, files) = plan_editions(sql, &vars, name, parallelism)?;
        let with_defaults = bind(editions[0].plan.clone(), &defaults)?;
        let free = free.iter().map(|name| Variable { name: name.to_string(), default: defaults.get(*name).cloned() });
        Ok(BuildPlans { editions, files, with_defaults, free: free.collect(), fixed })
    };

    let candidates = uses.iter().filter(|(_, used)| **used == VariableUse::TableOption).map(|(name, _)| name);
    let (mut free, optional): (BTreeSet<_>, BTreeSet<_>) = candidates.partition(|name| !given.contains_key(*name));
    let mut plans = with(&free).map_err(|error| match as_written(&error) {
        written if written == error => error,
        written => format!("{written}\nThe plan depends on this variable; give its value now, with -D"),
    })?;
    let wanted = plans.with_defaults.clone();
    let same = |free: &BTreeSet<&String>| with(free).ok().filter(|plans| is_same(&plans.with_defaults, &wanted));
    if optional.is_empty() {
        return Ok(plans);
    }
    if let Some(all) = same(&(&free | &optional)) {
        return Ok(all);
    }

    for name in optional {
        free.insert(name);
        match same(&free) {
            Some(more) => plans = more,
            None => drop(free.remove(name)),
        }
    }
    Ok(plans)
}

/// Whether two job plans are equal. Table options that still contain `${…}` variables were parsed with dummy values, so
/// they are compared as unparsed strings.
fn is_same(one: &Plan, other: &Plan) -> bool {
    let is_open = |operator: &PlanOperator| one.given.iter().any(|given| given.operator == operator.id);
    let alike =
        |(a, b): (&PlanOperator, &PlanOperator)| a == b || is_open(a) && (a.id, &a.constraint) == (b.id, &b.constraint);
    (&one.edges, &one.config, &one.given, one.operators.len())
        == (&other.edges, &other.config, &other.given, other.operators.len())
        && one.operators.iter().zip(&other.operators).all(alike)
}
