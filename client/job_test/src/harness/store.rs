//! Where a stepped cluster keeps the files of its checkpoints.

use ef_proto::checkpoint::{Manifest, StateFile, SubtaskState};
use ef_proto::ids::{Epoch, Incarnation, SubtaskId};
use ef_worker::error::{Error, ErrorContext, Result};
use ef_worker::state::{DownloadedState, StagedContent, tempdir::OwnedTempDir};
use ef_worker::task::{SubtaskSnapshot, TaskControlMessage};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

pub trait CheckpointStore {
    fn begin_checkpoint(&mut self, _incarnation: Incarnation, _epoch: Epoch) {}

    /// Returns the uploads that are complete now. A snapshot may wait for the other subtasks of its operator.
    fn upload_snapshot(&mut self, snapshot: SubtaskSnapshot, parallelism: u32) -> Result<Vec<UploadedSnapshot>>;

    fn delete_other_checkpoints(&mut self, _completed: &Manifest) {}

    /// Writes the files of a subtask into a new directory.
    fn download_state(&self, state: SubtaskState, directory: PathBuf) -> Result<DownloadedState>;
}

pub struct UploadedSnapshot {
    pub subtask: SubtaskId,
    pub state: SubtaskState,
    /// The message for the task, if it may reuse the files.
    pub notification: Option<TaskControlMessage>,
}

#[derive(Default)]
pub struct MemoryCheckpointStore {
    objects: BTreeMap<String, Vec<u8>>,
    uploads: u64,
}

impl MemoryCheckpointStore {
    fn upload_file(&mut self, name: &str, content: &StagedContent) -> Result<StateFile> {
        let bytes = match content {
            StagedContent::Bytes(bytes) => bytes.to_vec(),
            StagedContent::File(path) => std::fs::read(path).internal(|| format!("cannot read {}", path.display()))?,
            StagedContent::Reused(file, _) => return Ok(file.clone()),
        };

        self.uploads += 1;
        let path = format!("shared/{}", self.uploads);
        let file = StateFile { path, name: name.into(), bytes: bytes.len() as u64, crc32: crc32fast::hash(&bytes) };
        self.objects.insert(file.path.clone(), bytes);
        Ok(file)
    }
}

impl CheckpointStore for MemoryCheckpointStore {
    fn upload_snapshot(&mut self, snapshot: SubtaskSnapshot, _parallelism: u32) -> Result<Vec<UploadedSnapshot>> {
        let SubtaskSnapshot { subtask, blob, staged_files, state_summary: contents, watermark, .. } = snapshot;
        let mut state = SubtaskState { index: subtask.index, blob, contents, watermark, ..SubtaskState::default() };
        let mut notification = None;

        if let Some(staged) = staged_files {
            for file in &staged.files {
                state.keyed.push(self.upload_file(&file.name, &file.content)?);
            }
            if staged.directory.is_some() {
                let files = state.keyed.clone();
                notification = Some(TaskControlMessage::Uploaded { subtask, sequence: staged.sequence, files });
            }
            state.key_groups = staged.key_groups;
            state.layout = staged.layout;
        }
        Ok(vec![UploadedSnapshot { subtask, state, notification }])
    }

    fn delete_other_checkpoints(&mut self, completed: &Manifest) {
        let subtasks = completed.operators.iter().flat_map(|operator| &operator.subtasks);
        let used: BTreeSet<&String> = subtasks.flat_map(|subtask| &subtask.keyed).map(|file| &file.path).collect();
        self.objects.retain(|path, _| used.contains(path));
    }

    fn download_state(&self, state: SubtaskState, directory: PathBuf) -> Result<DownloadedState> {
        for file in &state.keyed {
            let bytes = self.objects.get(&file.path).ok_or_else(|| Error::corrupt(format!("{} is lost", file.name)))?;
            std::fs::create_dir_all(&directory)
                .and_then(|()| std::fs::write(directory.join(&file.name), bytes))
                .internal(|| format!("cannot write to {}", directory.display()))?;
        }
        Ok(DownloadedState { state, directory: OwnedTempDir::new(directory) })
    }
}
