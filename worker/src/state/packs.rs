//! Writes the small state files of an operator's subtasks into one object per checkpoint, and reads them back.
//! [`ef_proto::checkpoint::pack`] has the format.
//!
//! No later checkpoint reuses a packed file, so one small file never keeps a whole pack alive. It is packed again
//! instead. The limits per subtask bound that work: older files beyond them get their own objects, which are reused.

#[cfg(test)]
mod tests;

use super::upload::{UploadOrigin, run_blocking, upload};
use super::{JobStateCopies, StagedContent, StagedFile, StagedSnapshot};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use bytes::Bytes;
use ef_proto::checkpoint::pack::{EXTENSION, MAGIC, PackEntry};
use ef_proto::checkpoint::{StateFile, SubtaskState, path};
use ef_store::{CreateOutcome, StoreRoot};
use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

const FILE_BYTES_MAX: u64 = 128 << 10;
const SUBTASK_BYTES_MAX: u64 = 256 << 10;
const SUBTASK_FILES_MAX: usize = 16;

/// A pack is written once it has this size, which needs no multipart upload.
const PACK_BYTES: usize = 4 << 20;

/// A subtask reads its files only when this queue has capacity for them, which bounds their memory.
const QUEUE_CAPACITY: usize = 4;

/// Uploads the snapshots of one operator for one checkpoint. The pack is written when no clone can add to it.
#[derive(Clone)]
pub struct PackUploader {
    root: StoreRoot,
    requests: mpsc::Sender<PackRequest>,
}

/// The small files of one subtask.
struct PackRequest {
    origin: UploadOrigin,
    files: Vec<SmallFile>,
    response: oneshot::Sender<Result<Vec<StateFile>>>,
}

struct SmallFile {
    /// The position among the files of its snapshot.
    index: usize,
    name: String,
    content: Bytes,
}

impl PackUploader {
    /// Also returns the future that writes the packs, for the caller to spawn. A pack waits at most `linger` for the
    /// next subtask.
    pub fn new(root: StoreRoot, linger: Duration) -> (PackUploader, impl Future<Output = ()> + Send) {
        let (requests, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (PackUploader { root: root.clone(), requests }, write_packs(root, receiver, linger))
    }

    /// Packs the small files of a snapshot, and uploads the others as usual.
    pub async fn upload_snapshot(
        self,
        mut staged: StagedSnapshot,
        origin: UploadOrigin,
        copies: Option<JobStateCopies>,
    ) -> Result<SubtaskState> {
        let PackUploader { root, requests } = self;
        let permit = requests.reserve_owned().await.map_err(|_| describe_cancellation())?;
        let (files, staged) = run_blocking(move || Ok((take_small_files(&mut staged.files)?, staged))).await?;

        let indexes: Vec<usize> = files.iter().map(|file| file.index).collect();
        let (response, packed) = oneshot::channel();
        drop(permit.send(PackRequest { origin, files, response }));

        let mut state = upload(&root, staged, origin, copies).await?;
        // The order matters: of two entries with the same key, the one in the later file counts.
        for (index, file) in indexes.into_iter().zip(packed.await.map_err(|_| describe_cancellation())??) {
            state.keyed.insert(index, file);
        }
        Ok(state)
    }
}

fn describe_cancellation() -> Error {
    Error::new(ErrorCode::Unavailable, "the upload of the checkpoint's small files was cancelled")
}

/// Prefers the last files, which for RocksDB are those that change with every snapshot, and the newest SSTs.
fn take_small_files(files: &mut Vec<StagedFile>) -> Result<Vec<SmallFile>> {
    let mut small_files = Vec::new();
    let mut remaining_bytes = SUBTASK_BYTES_MAX;
    for index in (0..files.len()).rev() {
        if small_files.len() < SUBTASK_FILES_MAX
            && let Some(content) = read_if_small(&files[index].content, remaining_bytes.min(FILE_BYTES_MAX))?
        {
            remaining_bytes = remaining_bytes.saturating_sub(content.len() as u64);
            small_files.push(SmallFile { index, name: files.remove(index).name, content });
        }
    }

    small_files.reverse();
    Ok(small_files)
}

fn read_if_small(content: &StagedContent, bytes_max: u64) -> Result<Option<Bytes>> {
    match content {
        StagedContent::Reused(..) => Ok(None),
        StagedContent::Bytes(bytes) => Ok((bytes.len() as u64 <= bytes_max).then(|| bytes.clone())),
        StagedContent::File(path) => {
            let error_context = || format!("cannot read `{}`", path.display());
            if path.metadata().unavailable(error_context)?.len() > bytes_max {
                return Ok(None);
            }
            Ok(Some(std::fs::read(path).unavailable(error_context)?.into()))
        }
    }
}

async fn write_packs(root: StoreRoot, mut receiver: mpsc::Receiver<PackRequest>, linger: Duration) {
    while let Some(first) = receiver.recv().await {
        let origin = first.origin;
        let mut pack = PackBuilder { content: MAGIC.to_vec(), offsets: HashMap::new(), subtasks: Vec::new() };
        pack.add_files(first);
        while pack.content.len() < PACK_BYTES
            && let Ok(Some(request)) = tokio::time::timeout(linger, receiver.recv()).await
        {
            pack.add_files(request);
        }
        if pack.subtasks.is_empty() {
            continue;
        }

        let written = create_pack(&root, origin, pack.content.into()).await;
        for PackedSubtask { names, response } in pack.subtasks {
            let files =
                written.clone().map(|pack| names.into_iter().map(|name| StateFile { name, ..pack.clone() }).collect());
            // The subtask's upload may have failed meanwhile.
            let _ = response.send(files);
        }
    }
}

struct PackBuilder {
    content: Vec<u8>,
    /// Equal files, such as the options of RocksDB, are stored once.
    offsets: HashMap<Bytes, u32>,
    subtasks: Vec<PackedSubtask>,
}

/// A subtask that waits until its pack is durable.
struct PackedSubtask {
    names: Vec<String>,
    response: oneshot::Sender<Result<Vec<StateFile>>>,
}

impl PackBuilder {
    fn add_files(&mut self, PackRequest { files, response, .. }: PackRequest) {
        if files.is_empty() {
            return drop(response.send(Ok(Vec::new())));
        }

        let mut names = Vec::new();
        for SmallFile { name, content, .. } in files {
            let length = content.len() as u32;
            let crc32 = crc32fast::hash(&content);
            let offset = *self.offsets.entry(content).or_insert_with_key(|content| {
                self.content.extend_from_slice(content);
                self.content.len() as u32 - length
            });
            names.push(PackEntry { name: &name, offset, length, crc32 }.encode_name());
        }
        self.subtasks.push(PackedSubtask { names, response });
    }
}

/// The pack is named after its first subtask, which is in no other pack of the checkpoint, on any worker.
async fn create_pack(root: &StoreRoot, first: UploadOrigin, content: Bytes) -> Result<StateFile> {
    let name = format!("{}{EXTENSION}", first.subtask);
    let path = path::state_file(first.operator, 0, "packs", first.incarnation, first.epoch, &name);
    let pack = StateFile { path, name, bytes: content.len() as u64, crc32: crc32fast::hash(&content) };

    match root.create(&pack.path, content).await? {
        CreateOutcome::Ours => Ok(pack),
        CreateOutcome::Theirs => {
            let object = root.object(&pack.path);
            Err(Error::new(ErrorCode::Conflict, format!("object `{object}` exists already with another content")))
        }
    }
}

/// Downloads and verifies one file of a pack.
pub(super) async fn extract_packed_file(root: &StoreRoot, file: &StateFile, target: PathBuf) -> Result<()> {
    let describe_damage = |reason| {
        Error::corrupt(format!("state file `{}` in `{}` is damaged: {reason}", file.name, root.show(&file.path)))
    };
    let entry = file
        .parse_pack_entry()
        .filter(|entry| u64::from(entry.offset) + u64::from(entry.length) <= file.bytes)
        .ok_or_else(|| describe_damage("its position is not within the pack"))?;

    let start = u64::from(entry.offset);
    let content = ef_store::fetch_range(root, file, start..start + u64::from(entry.length)).await?;
    if crc32fast::hash(&content) != entry.crc32 {
        return Err(describe_damage("its crc32 does not match"));
    }

    run_blocking(move || {
        std::fs::write(&target, content).unavailable(|| format!("cannot write `{}`", target.display()))
    })
    .await
}
