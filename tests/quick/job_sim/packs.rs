//! A checkpoint store in memory that is written and read by the worker's own code, with packs at any parallelism.

use ef_job_test::harness::{CheckpointStore, UploadedSnapshot};
use ef_proto::checkpoint::SubtaskState;
use ef_proto::ids::{Epoch, Incarnation};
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
    incarnation: Incarnation,
    epoch: Epoch,
    /// Snapshots that wait for the other subtasks of their pack.
    unpacked: Vec<SubtaskSnapshot>,
}

impl PackStore {
    pub fn new(runtime: Handle) -> PackStore {
        let root = StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), RetryBudget::Full);
        let root = root.expect("a store in memory");
        PackStore { root, runtime, incarnation: Incarnation(0), epoch: Epoch(0), unpacked: Vec::new() }
    }
}

impl CheckpointStore for PackStore {
    fn begin_checkpoint(&mut self, incarnation: Incarnation, epoch: Epoch) {
        self.incarnation = incarnation;
        self.epoch = epoch;
        self.unpacked.clear();
    }

    fn upload_snapshot(&mut self, snapshot: SubtaskSnapshot, parallelism: u32) -> Result<Vec<UploadedSnapshot>> {
        let operator = snapshot.subtask.operator;
        self.unpacked.push(snapshot);
        if self.unpacked.iter().filter(|other| other.subtask.operator == operator).count() < parallelism as usize {
            return Ok(Vec::new());
        }

        let (uploader, writer) = PackUploader::new(self.root.clone(), LINGER);
        let mut uploads = Vec::new();
        for snapshot in self.unpacked.extract_if(.., |other| other.subtask.operator == operator) {
            uploads.push(self.runtime.spawn(upload_snapshot(uploader.clone(), snapshot, self.incarnation, self.epoch)));
        }
        drop(uploader);

        self.runtime.block_on(writer);
        uploads.into_iter().map(|upload| self.runtime.block_on(upload).expect("no panic")).collect()
    }

    fn download_state(&self, state: SubtaskState, directory: PathBuf) -> Result<DownloadedState> {
        self.runtime.block_on(download(&self.root, state, directory, None))
    }
}

async fn upload_snapshot(
    uploader: PackUploader,
    snapshot: SubtaskSnapshot,
    incarnation: Incarnation,
    epoch: Epoch,
) -> Result<UploadedSnapshot> {
    let SubtaskSnapshot { subtask, blob, staged_files, state_summary: contents, watermark, .. } = snapshot;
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
