//! Decides which checkpointed state each subtask on this worker restores, and downloads it.

use crate::agent::wiring::TaskWiring;
use crate::error::Result;
use crate::state::{DownloadedState, JobStateCopies, StoreRoot, download};
use ef_proto::checkpoint::{Manifest, SubtaskState};
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::keys::range_of;
use ef_proto::plan::{OperatorKind, Plan, PlanOperator};
use ef_proto::rpc::DeployRequest;
use ef_proto::state_transfer::{StateTransfer, plan_state_transfer};
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;

/// Wraps `download` in a boxed future, because the compiler cannot otherwise prove that a future with its streams is
/// `Send`.
pub(super) fn download_boxed(
    root: StoreRoot,
    state: SubtaskState,
    directory: PathBuf,
    copies: Option<(JobStateCopies, Epoch)>,
) -> Pin<Box<dyn Future<Output = Result<DownloadedState>> + Send>> {
    Box::pin(async move { download(&root, state, directory, copies).await })
}

/// Lists the checkpointed state to download: pairs each subtask on this worker with each checkpointed subtask whose key
/// groups it takes over.
pub(super) fn list_states_to_download(
    request: &DeployRequest,
    plan: &Plan,
    wiring: &TaskWiring,
) -> Vec<(SubtaskId, SubtaskState)> {
    let mut downloads = Vec::new();
    let Some(manifest) = &request.restore else { return downloads };

    for operator_state in &manifest.operators {
        let Some(op) = plan.operator(operator_state.id) else { continue };
        for index in 0..op.parallelism {
            let subtask = SubtaskId { operator: op.id, index };
            if !wiring.is_on_this_worker(subtask) {
                continue;
            }

            for state in &operator_state.subtasks {
                if should_restore_state(plan, op, index, state) {
                    downloads.push((subtask, state.clone()));
                }
            }
        }
    }
    downloads
}

/// Whether a subtask takes over the files of this checkpointed subtask, or a part of them.
fn should_restore_state(plan: &Plan, op: &PlanOperator, subtask_index: u32, state: &SubtaskState) -> bool {
    if matches!(op.kind, OperatorKind::Sink(_) | OperatorKind::Source(_)) {
        // These files have no key groups, although they are listed in `keyed`: they hold a sink's uncommitted rows or a
        // source's position. They go to the subtask that wrote them or, after rescaling, to the one that replaces it.
        return !state.keyed.is_empty() && state.index % op.parallelism == subtask_index;
    }

    ranges_overlap(&state.key_groups, &range_of(subtask_index, op.parallelism, plan.max_parallelism))
}

fn ranges_overlap(a: &Range<u16>, b: &Range<u16>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Relabels the manifest's states with the ids of the operators that inherit them, because ids may change with the
/// job's SQL. Returns how each state must be converted.
pub(super) fn assign_states_to_operators(restore: Option<&mut Manifest>, plan: &Plan) -> StateTransfer {
    let Some(manifest) = restore else { return StateTransfer::default() };
    let transfer = plan_state_transfer(manifest, plan);
    transfer.assign_states(manifest);
    transfer
}
