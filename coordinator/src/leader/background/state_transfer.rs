//! Finds the operators in a new revision of a job's SQL that take over state from the previous revision.
//!
//! State is stored by operator id, and an operator's id changes with its definition, for example when an aggregate is
//! added. A transfer ([`StateInheritance`]) names the `old` operator whose state a `new` one takes over.

use super::plan_input::PlanInput;
use crate::planner::{self, PlanOptions, PlannedJob};
use ef_proto::plan::{Plan, StateInheritance};

/// Returns the operators of a job's new SQL that take over state from the old SQL.
pub async fn find_state_successors(
    old_input: &PlanInput,
    running_plan: Option<&Plan>,
    options: &PlanOptions,
    new: &PlannedJob,
) -> Vec<StateInheritance> {
    // This EdgeFlow version may no longer accept the old SQL, which must not prevent replacing it.
    let Ok(old) = old_input.plan(options.clone()).await else { return Vec::new() };
    let mut transfers = planner::list_state_inheritances(&old, new);
    let Some(running_plan) = running_plan else { return transfers };

    // Until the running plan completes a checkpoint, its state is still the one that it took over from even older SQL.
    let earlier_transfers = &running_plan.heirs;
    let mut from_older_sql = Vec::new();
    for earlier in earlier_transfers {
        if let Some(transfer) = extend_transfer_to_new_plan(earlier, &transfers, &new.plan) {
            from_older_sql.push(transfer);
        }
    }

    transfers.extend(from_older_sql);
    transfers
}

/// The transfer A → B stays if B still exists, and otherwise combines with B → C to A → C.
fn extend_transfer_to_new_plan(
    earlier: &StateInheritance,
    next_transfers: &[StateInheritance],
    new_plan: &Plan,
) -> Option<StateInheritance> {
    let extended = if new_plan.operator(earlier.new).is_some() {
        earlier.clone()
    } else {
        next_transfers.iter().find_map(|next| earlier.then(next))?
    };

    // If the new plan has operator A again, A keeps its own state.
    if new_plan.operator(extended.old).is_some() {
        return None;
    }
    Some(extended)
}
