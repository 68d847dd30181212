//! Decides which snapshots of a deployment share a pack: those of one wide operator, for one checkpoint.

use crate::state::StoreRoot;
use crate::state::packs::PackUploader;
use ef_proto::checkpoint::pack::PARALLELISM_MIN;
use ef_proto::ids::{Epoch, OperatorId};
use ef_proto::plan::{OperatorKind, Plan};
use ef_proto::rpc::DeployRequest;
use std::time::Duration;
use tokio::task::AbortHandle;

/// How long a pack waits for another subtask. A stalled one must not keep the others from acknowledging.
const LINGER: Duration = Duration::from_secs(1);

/// An operator whose small state files are packed.
pub(super) struct PackedOperator {
    pub id: OperatorId,
    /// The number of its subtasks on this worker.
    subtask_count: usize,
    /// The newest checkpoint, and how many subtasks have not taken their snapshot for it.
    epoch: Epoch,
    missing_count: usize,
    /// Keeps the pack open for those subtasks.
    uploader: Option<PackUploader>,
}

pub(super) fn list_packed_operators(request: &DeployRequest) -> Vec<PackedOperator> {
    // The deployment itself reports an invalid plan.
    let Ok(plan) = Plan::decode(&request.plan) else {
        return Vec::new();
    };

    let tasks = plan.tasks();
    let mut operators = Vec::new();
    for operator in &plan.operators {
        // Connectors reuse their uploaded files by name.
        let is_connector = matches!(operator.kind, OperatorKind::Source(_) | OperatorKind::Sink(_));
        if !is_connector
            && operator.kind.has_state()
            && operator.parallelism >= PARALLELISM_MIN
            && let Some(task) = tasks.of(operator.id)
        {
            let subtask_count = task.subtasks().filter(|subtask| request.placement.is_here(*subtask)).count();
            operators.push(PackedOperator {
                id: operator.id,
                subtask_count,
                epoch: Epoch(0),
                missing_count: 0,
                uploader: None,
            });
        }
    }
    operators
}

impl PackedOperator {
    /// Must be called for each snapshot, even one without files. Returns None for that of an aborted checkpoint which
    /// a newer one has overtaken. The task that writes a checkpoint's packs is added to `uploads`.
    pub fn join_pack(
        &mut self,
        epoch: Epoch,
        root: &StoreRoot,
        uploads: &mut Vec<(Epoch, AbortHandle)>,
    ) -> Option<PackUploader> {
        if epoch < self.epoch {
            return None;
        }
        if epoch > self.epoch {
            let (uploader, writer) = PackUploader::new(root.clone(), LINGER);
            uploads.retain(|(_, upload)| !upload.is_finished());
            uploads.push((epoch, tokio::spawn(writer).abort_handle()));
            self.epoch = epoch;
            self.missing_count = self.subtask_count;
            self.uploader = Some(uploader);
        }

        self.missing_count = self.missing_count.saturating_sub(1);
        if self.missing_count == 0 { self.uploader.take() } else { self.uploader.clone() }
    }
}
