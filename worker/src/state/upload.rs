//! Uploads snapshots to the object store, with create-only puts and a CRC32 and length for every object.
//!
//! Objects are never overwritten or deleted here; the leader's garbage collection finds the leftovers of failed
//! checkpoints by name. Once `upload` returns, the objects survive a power loss. `ef_store` limits concurrent transfers
//! and their memory for the whole worker.

use super::reuse::{self, ReuseCheck};
use super::{JobStateCopies, StagedContent, StagedFile, StagedSnapshot, durable};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use ef_proto::checkpoint::{KeyedStateLayout, StateFile, SubtaskState, path};
use ef_proto::ids::{Epoch, Incarnation, OperatorId};
use ef_store::{CreateOutcome, StoreRoot};
use futures::{StreamExt, TryStreamExt};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

#[cfg(test)]
mod tests;

/// The number of a subtask's files in flight at once: enough to keep a link busy with small files.
pub(super) const PARALLEL_TRANSFERS: usize = 4;

/// The subtask and checkpoint that uploaded state files belong to, which become part of their paths in the object
/// store.
#[derive(Clone, Copy, Debug)]
pub struct UploadOrigin {
    pub operator: OperatorId,
    pub subtask: u32,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
}

/// A state file that is in the object store.
struct UploadedFile {
    file: StateFile,
    /// Whether the object is a new hard link, which is not durable yet.
    needs_sync: bool,
}

/// Uploads the new files of a snapshot. The caller must add the operator's non-keyed state to the result, and notify
/// the state store of the upload. RocksDB's SSTs are also kept in `copies`.
pub async fn upload(
    root: &StoreRoot,
    mut staged: StagedSnapshot,
    origin: UploadOrigin,
    copies: Option<JobStateCopies>,
) -> Result<SubtaskState> {
    let copies = if staged.layout == KeyedStateLayout::RocksDb { copies } else { None };
    let directory = staged.directory.take();
    let state = upload_and_sync(root, staged, origin, durable::sync_files_and_directories).await?;

    let (Some(copies), Some(directory)) = (copies, directory) else { return Ok(state) };
    run_blocking(move || {
        for file in state.keyed.iter().filter(|file| file.is_sst()) {
            copies.keep_copy(&directory.path().join(&file.name), file, origin.epoch);
        }
        Ok(state)
    })
    .await
}

async fn upload_and_sync(
    root: &StoreRoot,
    staged: StagedSnapshot,
    origin: UploadOrigin,
    sync: impl FnOnce(&Path, &[PathBuf]) -> Result<()> + Send + 'static,
) -> Result<SubtaskState> {
    let StagedSnapshot { db_uid, layout, key_groups, files, directory, synced: sync_status, .. } = staged;
    let checks = reuse::choose_checks(&files, root.local.is_some(), origin.epoch);
    let uploads =
        files.into_iter().zip(checks).map(|(file, check)| reuse_or_upload(root, file, check, &db_uid, origin));
    let uploaded: Vec<UploadedFile> = futures::stream::iter(uploads).buffered(PARALLEL_TRANSFERS).try_collect().await?;

    // If the store is a local directory, files were hard-linked into it, and the links must be synced to disk.
    if let Some(store_directory) = root.local.clone() {
        let linked_paths: Vec<PathBuf> = uploaded
            .iter()
            .filter(|upload| upload.needs_sync)
            .map(|upload| store_directory.join(&upload.file.path))
            .collect();
        if !linked_paths.is_empty() {
            // Remember a failed disk sync, because the next checkpoint would reuse the same hard-linked files, which
            // may not be durable.
            run_blocking(move || sync(&store_directory, &linked_paths)).await.inspect_err(|_| sync_status.fail())?;
        }
    }

    drop(directory); // Remove the snapshot's directory only now, because the upload reads its files from there.
    let keyed = uploaded.into_iter().map(|upload| upload.file).collect();
    Ok(SubtaskState { index: origin.subtask, key_groups, layout, keyed, ..SubtaskState::default() })
}

async fn reuse_or_upload(
    root: &StoreRoot,
    mut file: StagedFile,
    check: ReuseCheck,
    db_uid: &str,
    origin: UploadOrigin,
) -> Result<UploadedFile> {
    let mut replaced = None;
    if let StagedContent::Reused(object, content) = file.content {
        // A restored file no longer has its position in the pack, so the checkpoint could not be read.
        if object.is_packed() && object.parse_pack_entry().is_none() {
            return Err(Error::new(
                ErrorCode::Internal,
                format!("the packed state file `{}` cannot be reused", file.name),
            ));
        }

        let Some(damage) = reuse::find_damage(root, &object, check).await else {
            return Ok(UploadedFile { file: object, needs_sync: false });
        };
        replaced = Some((object, damage));
        file.content = *content;
    }

    let uploaded = upload_file(root, file, db_uid, origin).await?;
    if let Some((object, damage)) = replaced {
        reuse::check_replacement(&object, &uploaded.file, &damage)?;
    }
    Ok(uploaded)
}

/// Uploads one file, or hard-links it if the store is a local directory.
async fn upload_file(root: &StoreRoot, file: StagedFile, db_uid: &str, origin: UploadOrigin) -> Result<UploadedFile> {
    let StagedFile { name, content } = file;
    let path = path::state_file(origin.operator, origin.subtask, db_uid, origin.incarnation, origin.epoch, &name);
    match content {
        StagedContent::Reused(..) => unreachable!("the content of a reused file is in memory or on disk"),
        StagedContent::Bytes(bytes) => {
            let file = StateFile { path, name, bytes: bytes.len() as u64, crc32: crc32fast::hash(&bytes) };
            let outcome = root.create(&file.path, bytes).await?;
            check_upload_outcome(root, file, outcome)
        }
        StagedContent::File(source) => {
            if let Some(store_directory) = &root.local {
                let target = store_directory.join(&path);
                let from = source.clone();
                if let Some((bytes, crc32)) = run_blocking(move || try_link_and_checksum(&from, &target)).await? {
                    return Ok(UploadedFile { file: StateFile { path, name, bytes, crc32 }, needs_sync: true });
                }
            }

            let from = source.clone();
            let (bytes, crc32) = run_blocking(move || compute_length_and_crc32(&from)).await?;
            let file = StateFile { path, name, bytes, crc32 };
            let outcome = ef_store::send(&source, root, &file).await?;
            check_upload_outcome(root, file, outcome)
        }
    }
}

fn check_upload_outcome(root: &StoreRoot, file: StateFile, outcome: CreateOutcome) -> Result<UploadedFile> {
    // `Ours`: the object now has our content. `Theirs`: it already existed with other content.
    match outcome {
        CreateOutcome::Ours => Ok(UploadedFile { file, needs_sync: false }),
        CreateOutcome::Theirs => {
            let object = root.object(&file.path);
            Err(Error::new(ErrorCode::Conflict, format!("object `{object}` exists already with another content")))
        }
    }
}

/// Hard-links `from` to `target`, which is create-only like a put but needs no copy. Returns its length and CRC32, or
/// None if linking is not possible.
fn try_link_and_checksum(from: &Path, target: &Path) -> Result<Option<(u64, u32)>> {
    let error_context = || format!("cannot write `{}`", target.display());
    if let Some(directory) = target.parent() {
        std::fs::create_dir_all(directory).unavailable(error_context)?;
    }

    // Hard-linking is safe because the file never changes: SSTs are immutable, and a snapshot holds its own copies of
    // RocksDB's other files.
    match std::fs::hard_link(from, target) {
        Ok(()) => {}
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {
            if compute_length_and_crc32(from)? != compute_length_and_crc32(target)? {
                let message = format!("`{}` exists already with another content", target.display());
                return Err(Error::new(ErrorCode::Conflict, message));
            }
        }
        Err(_) => return Ok(None), // no hard links here: fall back to a put, which reports any real error
    }
    compute_length_and_crc32(from).map(Some)
}

/// Length and crc32 of a file.
pub(super) fn compute_length_and_crc32(path: &Path) -> Result<(u64, u32)> {
    let error_context = || format!("cannot read `{}`", path.display());
    let mut file = File::open(path).unavailable(error_context)?;
    let mut crc = crc32fast::Hasher::new();
    let mut length = 0;
    let mut buffer = vec![0; 256 << 10];

    loop {
        match file.read(&mut buffer).unavailable(error_context)? {
            0 => return Ok((length, crc.finalize())),
            bytes_read => {
                crc.update(&buffer[..bytes_read]);
                length += bytes_read as u64;
            }
        }
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .internal(|| "the thread that reads state files ended unexpectedly".into())?
}
