//! Decides which checkpointed state each subtask on this worker restores, and downloads it.

use crate::agent::wiring::TaskWiring;
use crate::error::Result;
use crate::state::{DownloadedState, JobStateCopies, StoreRoot, download};
use ef_proto::checkpoint::{Manifest, SubtaskState};
use ef_proto::ids::{Epoch, SubtaskId};
use ef_proto::keys::range_of;
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::rpc::DeployRequest;
use ef_proto::state_transfer::{StateTransfer, plan_state_transfer};
use std::ops::Range;
use std::path::PathBuf;
use std::pin::Pin;

/// Wraps `download` in a boxed future, because the compiler cannot otherwise prove that a future with its streams is `Send`.
pub(super) fn download_boxed(
    root: StoreRoot,
    old: SubtaskState,
    directory: PathBuf,
    copies: Option<(JobStateCopies, Epoch)>,
) -> Pin<Box<dyn Future<Output = Result<DownloadedState>> + Send>> {
    Box::pin(async move { download(&root, old, directory, copies).await })
}

/// Lists the checkpointed state to download: pairs each subtask on this worker with each checkpointed subtask whose key
/// groups it takes over.
pub(super) fn to_download(command: &DeployRequest, plan: &Plan, wiring: &TaskWiring) -> Vec<(SubtaskId, SubtaskState)> {
    let mut wanted = Vec::new();
    for state in command.restore.iter().flat_map(|manifest| &manifest.operators) {
        let Some(op) = plan.operator(state.id) else { continue };
        let subtasks = (0..op.parallelism).map(|index| SubtaskId { operator: op.id, index });
        let is_connector = matches!(op.kind, OperatorKind::Sink(_) | OperatorKind::Source(_));
        for subtask in subtasks.filter(|subtask| wiring.is_here(*subtask)) {
            let range = range_of(subtask.index, op.parallelism, plan.max_parallelism);
            let old = state.subtasks.iter().filter(|old| {
                if is_connector {
                    // A sink's state files hold rows that it has not published. They go to the subtask that wrote them or,
                    // after rescaling, to the subtask that replaces it.
                    !old.keyed.is_empty() && old.index % op.parallelism == subtask.index
                } else {
                    overlaps(&old.key_groups, &range)
                }
            });
            wanted.extend(old.map(|old| (subtask, old.clone())));
        }
    }
    wanted
}

fn overlaps(a: &Range<u16>, b: &Range<u16>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Files the restored state under the ids of the plan's operators.
pub(super) fn assign_states(restore: Option<&mut Manifest>, plan: &Plan) -> StateTransfer {
    let Some(manifest) = restore else { return StateTransfer::default() };
    let transfer = plan_state_transfer(manifest, plan);
    transfer.assign_states(manifest);
    transfer
}
