//! Uploads the snapshots of a deployment's subtasks in the background, and then acknowledges or declines the
//! checkpoint.

use super::{AgentStage, DeploymentAgent};
use crate::error::Result;
use crate::metrics::StallReporter;
use crate::state::packs::PackUploader;
use crate::state::{JobStateCopies, StagedSnapshot, StoreRoot, UploadOrigin, upload};
use crate::task::{SubtaskSnapshot, TaskControlMessage};
use ef_proto::checkpoint::SubtaskState;
use ef_proto::counters::Counter;
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;
use ef_proto::rpc::{DeploymentReport, SubtaskStallKind};
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the checkpoint store's last error is checked and reported during an upload.
const STORE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl DeploymentAgent {
    /// Aborts the snapshot uploads of checkpoints up to `epoch`. They are no longer needed, and would pile up if the
    /// checkpoint store is unreachable.
    pub(super) fn abort_uploads_up_to(&mut self, epoch: Epoch) {
        let AgentStage::Deployed { uploads, .. } = &mut self.stage else { return };
        for (_, upload) in uploads.extract_if(.., |(upload_epoch, _)| *upload_epoch <= epoch) {
            upload.abort();
        }
    }

    /// Returns the acknowledgement at once if the snapshot has no state files, only a small `blob` that is sent with
    /// it. Otherwise returns None and starts an upload, which sends the acknowledgement or the decline itself.
    pub(super) fn upload_and_acknowledge(
        &mut self,
        epoch: Epoch,
        snapshot: SubtaskSnapshot,
    ) -> Option<DeploymentReport> {
        let copies = self.local_state_copies();
        let AgentStage::Deployed { job, uploads } = &mut self.stage else { return None };
        let SubtaskSnapshot { subtask, blob, staged_files: staged, state_summary: contents, watermark, losses } =
            snapshot;
        let losses = Some(losses);
        let pack = match self.packed_operators.iter_mut().find(|operator| operator.id == subtask.operator) {
            Some(operator) if CLUSTER => operator.join_pack(epoch, &job.checkpoint_store, uploads),
            _ => None,
        };

        let Some(staged) = staged else {
            let state =
                SubtaskState { index: subtask.index, blob, contents, watermark, losses, ..SubtaskState::default() };
            return Some(DeploymentReport::Acked { epoch, subtask, state });
        };

        let task = job
            .tasks
            .iter()
            .find(|started| started.subtasks.contains(&subtask))
            .map(|task| (task.control.clone(), task.metrics.clone()));
        let has_any_exited = job.tasks.first().map(|task| task.has_any_exited.clone()).unwrap_or_default();
        let stall_reporter = match job.subtask_metrics.iter().find(|labelled| labelled.subtask == subtask) {
            Some(labelled) => labelled.metrics.stall_reasons.state_store_reporter(),
            None => StallReporter::default(),
        };
        let checkpoint_store = job.checkpoint_store.clone();
        let reports = self.reports.clone();
        let origin = UploadOrigin {
            operator: subtask.operator,
            subtask: subtask.index,
            incarnation: self.id.incarnation,
            epoch,
        };

        let upload_task = tokio::spawn(async move {
            let sequence = staged.sequence;
            let upload = upload_boxed(checkpoint_store.clone(), staged, origin, copies, pack);
            let report = match await_reporting_stalls(upload, || checkpoint_store.last_error(), &stall_reporter).await {
                Ok(state) => {
                    // Send the uploaded files' names to the task before acknowledging the checkpoint: its state store
                    // must know them when the checkpoint completes.
                    if let Some((control, metrics)) = task {
                        metrics.time.end_checkpoint_phase(epoch.0, Counter::Upload);
                        control.send_control(TaskControlMessage::Uploaded {
                            subtask,
                            sequence,
                            files: state.keyed.clone(),
                        });
                    }
                    DeploymentReport::Acked {
                        epoch,
                        subtask,
                        state: SubtaskState { blob, contents, watermark, losses, ..state },
                    }
                }
                // An exiting task deletes its snapshots. A decline could overtake the report of the real failure.
                Err(_) if has_any_exited.load(Ordering::SeqCst) => return,
                Err(error) => DeploymentReport::Declined { epoch, subtask, reason: error.message, kind: error.kind },
            };

            // Send errors are ignored: the receiver of the ack has already stopped.
            let _ = reports.send(report).await;
        });

        uploads.retain(|(_, upload)| !upload.is_finished());
        uploads.push((epoch, upload_task.abort_handle()));
        None
    }
}

/// Awaits an operation on the checkpoint store. While it is pending, the store's last error is reported as the reason
/// why the subtask is stalled.
pub(super) async fn await_reporting_stalls<T>(
    operation: impl Future<Output = T>,
    last_error: impl Fn() -> Option<String>,
    stall_reporter: &StallReporter,
) -> T {
    let mut operation = pin!(operation);
    loop {
        if let Ok(output) = tokio::time::timeout(STORE_CHECK_INTERVAL, &mut operation).await {
            return output;
        }

        match last_error() {
            Some(error) => {
                let reason = format!("the state store does not accept the checkpoint: {error}");
                stall_reporter.report_stall(SubtaskStallKind::Server, reason);
            }
            None => stall_reporter.clear(),
        }
    }
}

/// Wraps `upload` in a boxed future, because the compiler cannot otherwise prove that a future with its streams is
/// `Send`.
fn upload_boxed(
    root: StoreRoot,
    staged: StagedSnapshot,
    origin: UploadOrigin,
    copies: Option<JobStateCopies>,
    pack: Option<PackUploader>,
) -> Pin<Box<dyn Future<Output = Result<SubtaskState>> + Send>> {
    match pack {
        Some(pack) if CLUSTER => Box::pin(pack.upload_snapshot(staged, origin, copies)),
        _ => Box::pin(async move { upload(&root, staged, origin, copies).await }),
    }
}
