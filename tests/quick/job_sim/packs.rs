//! A checkpoint store in memory that is written and read by the worker's own code, with packs at any parallelism.

use ef_proto::checkpoint::SubtaskState;
use ef_proto::ids::{Epoch, Incarnation, SubtaskId};
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use ef_worker::error::Result;
use ef_worker::state::packs::PackUploader;
use ef_worker::state::{DownloadedState, UploadOrigin, download};
use ef_worker::task::{SubtaskSnapshot, TaskControlMessage};
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Handle;

/// Never elapses, because all subtasks of a pack are uploaded together.
const LINGER: Duration = Duration::from_secs(3_600);

pub struct PackStore {
    root: StoreRoot,
    runtime: Handle,
}

pub struct UploadedSnapshot {
    pub subtask: SubtaskId,
    pub state: SubtaskState,
    /// The message for the task, if the snapshot has files.
    pub notification: Option<TaskControlMessage>,
}

impl PackStore {
    pub fn new(runtime: Handle) -> PackStore {
        let root = StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), RetryBudget::Full);
        PackStore { root: root.expect("a store in memory"), runtime }
    }

    /// Uploads the snapshots of one operator.
    pub fn upload_snapshots(
        &self,
        snapshots: Vec<SubtaskSnapshot>,
        incarnation: Incarnation,
        epoch: Epoch,
    ) -> Result<Vec<UploadedSnapshot>> {
        let (uploader, writer) = PackUploader::new(self.root.clone(), LINGER);
        let mut uploads = Vec::new();
        for snapshot in snapshots {
            uploads.push(self.runtime.spawn(upload_snapshot(uploader.clone(), snapshot, incarnation, epoch)));
        }
        drop(uploader);

        self.runtime.block_on(writer);
        uploads.into_iter().map(|upload| self.runtime.block_on(upload).expect("no panic")).collect()
    }

    pub fn download_state(&self, state: SubtaskState, directory: PathBuf) -> Result<DownloadedState> {
        self.runtime.block_on(download(&self.root, state, directory, None))
    }
}

async fn upload_snapshot(
    uploader: PackUploader,
    snapshot: SubtaskSnapshot,
    incarnation: Incarnation,
    epoch: Epoch,
) -> Result<UploadedSnapshot> {
    let SubtaskSnapshot { subtask, blob, staged_files, state_summary: contents, watermark } = snapshot;
    let mut state = SubtaskState { index: subtask.index, ..SubtaskState::default() };
    let mut notification = None;

    if let Some(staged) = staged_files {
        let sequence = staged.sequence;
        let origin = UploadOrigin { operator: subtask.operator, subtask: subtask.index, incarnation, epoch };
        state = uploader.upload_snapshot(staged, origin, None).await?;
        notification = Some(TaskControlMessage::Uploaded { subtask, sequence, files: state.keyed.clone() });
    }
    Ok(UploadedSnapshot { subtask, state: SubtaskState { blob, contents, watermark, ..state }, notification })
}
