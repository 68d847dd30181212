//! Finds the operators in a new revision of a job's SQL that take over state from the previous revision.

use super::PlanInput;
use crate::planner::{self, PlanOptions, PlannedJob};
use ef_proto::plan::{Plan, StateInheritance};

/// Returns the operators of a new revision that take over state from the old one. `before` is the running plan of the
/// old revision. It may itself have taken over state from an older revision, which is the only state that exists until
/// its first checkpoint.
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
