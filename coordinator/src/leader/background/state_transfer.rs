//! Finds the operators in a new revision of a job's SQL that take over state from the previous revision.

use super::plan_input::PlanInput;
use crate::planner::{self, PlanOptions, PlannedJob};
use ef_proto::plan::{Plan, StateInheritance};

/// Returns the operators of a job's new SQL that take over state from the old SQL. `before` is the old SQL's running
/// plan. If that plan has not completed a checkpoint yet, its state is still the one that it took over from even older
/// SQL.
pub async fn heirs(
    old: &PlanInput,
    before: Option<&Plan>,
    options: &PlanOptions,
    new: &PlannedJob,
) -> Vec<StateInheritance> {
    // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
    let Ok(old) = old.plan(options.clone()).await else { return Vec::new() };
    let mut heirs = planner::heirs(&old, new);
    let older =
        before.into_iter().flat_map(|plan| &plan.heirs).filter_map(|first| match new.plan.operator(first.new) {
            Some(_) => Some(first.clone()),
            None => heirs.iter().find_map(|next| first.then(next)),
        });
    let older: Vec<StateInheritance> = older.filter(|heir| new.plan.operator(heir.old).is_none()).collect();
    heirs.extend(older);
    heirs
}
