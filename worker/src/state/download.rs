//! Brings a checkpoint's files to local disk: from the worker's own copies, by a hard link from a local store, or by a
//! download. Each file's length and CRC32 are verified.

use super::packs::extract_packed_file;
use super::reuse::add_way_back;
use super::upload::{PARALLEL_TRANSFERS, compute_length_and_crc32, run_blocking};
use super::{DownloadedState, JobStateCopies, tempdir};
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use ef_proto::checkpoint::{StateFile, SubtaskState};
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;
use ef_store::StoreRoot;
use futures::{StreamExt, TryStreamExt};
use std::path::{Path, PathBuf};

/// Downloads a subtask's keyed files into `directory`, which is created. `copies` are the job's files on this worker,
/// with the checkpoint that is being restored.
pub async fn download(
    root: &StoreRoot,
    mut state: SubtaskState,
    directory: PathBuf,
    copies: Option<(JobStateCopies, Epoch)>,
) -> Result<DownloadedState> {
    let directory = create_temp_directory(directory)?;
    check_file_names(&state.keyed)?;

    // Each download owns its data: the compiler cannot prove that a stream of borrowing futures is `Send`.
    let downloads = state.keyed.clone().into_iter().map(|file| {
        let target = directory.path().join(find_local_name(&file));
        link_or_download_file(root.clone(), file, target, copies.clone())
    });
    let downloaded = futures::stream::iter(downloads).buffer_unordered(PARALLEL_TRANSFERS).try_collect::<()>().await;

    // The checkpoint manifest lists the files, so a missing one means a corrupt checkpoint.
    downloaded.map_err(|error| match error.code {
        ErrorCode::NotFound | ErrorCode::Corrupt => add_way_back(Error::corrupt(error.message)),
        _ => error,
    })?;

    for file in state.keyed.iter_mut().filter(|file| file.is_packed()) {
        file.bytes = file.content_bytes();
        file.name = find_local_name(file).to_owned();
    }
    Ok(DownloadedState { state, directory })
}

/// Adds the missing SSTs of checkpoint `epoch` to `copies`, by way of the temporary `directory`. The job is still
/// running elsewhere, so a file that has meanwhile been garbage collected is skipped.
pub async fn prefetch_missing_files(
    root: &StoreRoot,
    mut files: Vec<StateFile>,
    directory: PathBuf,
    copies: &JobStateCopies,
    epoch: Epoch,
) -> Result<()> {
    copies.protect_from_deletion(&files);
    files.retain(|file| !copies.path_of_copy(file).exists());
    let directory = create_temp_directory(directory)?;

    let downloads = files.into_iter().enumerate().map(|(number, file)| {
        let target = directory.path().join(number.to_string());
        let transfer = link_or_download_file(root.clone(), file, target, Some((copies.clone(), epoch)));
        async move {
            match transfer.await {
                Err(error) if error.code == ErrorCode::NotFound => Ok(()),
                result => result,
            }
        }
    });
    futures::stream::iter(downloads).buffer_unordered(PARALLEL_TRANSFERS).try_collect().await
}

fn find_local_name(file: &StateFile) -> &str {
    file.parse_pack_entry().map_or(&file.name, |entry| entry.name)
}

fn check_file_names(files: &[StateFile]) -> Result<()> {
    for file in files {
        let name = find_local_name(file);
        let is_plain_name = !name.is_empty() && !name.contains(['/', '\\']) && !name.starts_with('.');
        if !is_plain_name {
            return Err(Error::corrupt(format!(
                "the checkpoint names a state file `{}`; a plain name is expected, not a path",
                file.name
            )));
        }
    }
    Ok(())
}

fn create_temp_directory(directory: PathBuf) -> Result<tempdir::OwnedTempDir> {
    std::fs::create_dir_all(&directory).unavailable(|| format!("cannot create `{}`", directory.display()))?;
    Ok(tempdir::OwnedTempDir::new(directory))
}

async fn link_or_download_file(
    root: StoreRoot,
    file: StateFile,
    target: PathBuf,
    copies: Option<(JobStateCopies, Epoch)>,
) -> Result<()> {
    if CLUSTER && file.is_packed() {
        return extract_packed_file(&root, &file, target).await;
    }

    // Only SSTs are hard-linked: they are immutable, and RocksDB deletes only its own link.
    let copies = if file.is_sst() { copies } else { None };
    let path_in_store = match &root.local {
        Some(store_directory) if file.is_sst() => Some(store_directory.join(&file.path)),
        _ => None,
    };

    let is_linked = {
        let copies = copies.as_ref().map(|(copies, _)| copies.clone());
        let target = target.clone();
        let file = file.clone();
        run_blocking(move || link_from_local_disk(&file, &target, copies, path_in_store)).await?
    };
    if !is_linked {
        ef_store::fetch(&root, &file, &target).await.map_err(|error| Error::new(error.code, error.message))?;
    }

    if let Some((copies, epoch)) = copies {
        copies.keep_copy(&target, &file, epoch);
    }
    Ok(())
}

/// Hard-links the worker's copy of `file`, or else the file in a local store. Returns false if neither can be linked.
fn link_from_local_disk(
    file: &StateFile,
    target: &Path,
    copies: Option<JobStateCopies>,
    path_in_store: Option<PathBuf>,
) -> Result<bool> {
    if let Some(copies) = copies {
        if try_link_and_verify(&copies.path_of_copy(file), target, file).unwrap_or(false) {
            return Ok(true);
        }
        // The copy is missing or damaged. That is no error, because the checkpoint store has the file.
        copies.delete_copy(file);
    }

    match path_in_store {
        Some(path) => try_link_and_verify(&path, target, file),
        None => Ok(false),
    }
}

/// Hard-links `from` to `to` and verifies its checksum. Returns false if linking is not possible.
fn try_link_and_verify(from: &Path, to: &Path, file: &StateFile) -> Result<bool> {
    if std::fs::hard_link(from, to).is_err() {
        return Ok(false); // fall back to a copy, which reports any real error
    }

    let verified = compute_length_and_crc32(to).and_then(|(bytes, crc32)| {
        if (bytes, crc32) == (file.bytes, file.crc32) {
            Ok(true)
        } else {
            Err(Error::corrupt(format!(
                "state file `{}` is damaged: it has {bytes} bytes with the crc32 {crc32:08x} instead of {} with {:08x}",
                from.display(),
                file.bytes,
                file.crc32
            )))
        }
    });

    // Remove the link, or a download to the same path would write into the linked file.
    verified.inspect_err(|_| drop(std::fs::remove_file(to)))
}
