//! Copies state files between locations, in chunks, and verifies them against the manifest.
//!
//! A file that exists at the destination is complete and correct and, in a directory, survives a power loss. An
//! interrupted copy can be repeated: existing files are verified instead of copied. Memory is bounded by the in-flight
//! limit (`flight`), regardless of file sizes. Manifests are not copied here.

use crate::source::ContentOrigin;
use crate::{CreateOutcome, Result, StoreRoot, transfer};
use ef_proto::checkpoint::{StateFile, path};
use ef_proto::error::{Error, ErrorCode};
use tokio::task::JoinSet;

/// Files copied concurrently: enough to keep a link busy with small files.
const PARALLEL_FILES: usize = 4;

/// Copies state files to the same paths under `to`. After an error, starts no more copies and waits for those in
/// flight, so that none outlives the call.
pub async fn copy<'a>(from: &StoreRoot, to: &StoreRoot, files: impl IntoIterator<Item = &'a StateFile>) -> Result<()> {
    let mut copies: JoinSet<Result<()>> = JoinSet::new();
    let mut failed: Option<Error> = None;
    for file in files {
        failed = check_path(&file.path).err();
        if failed.is_none() && copies.len() >= PARALLEL_FILES {
            failed = finished(copies.join_next().await).err();
        }
        if failed.is_some() {
            break;
        }
        let from = from.clone();
        let to = to.clone();
        let file = file.clone();
        copies.spawn(async move { copy_one(&from, &to, &file).await });
    }

    while !copies.is_empty() {
        let copied = finished(copies.join_next().await);
        failed = failed.or(copied.err());
    }
    failed.map_or(Ok(()), Err)
}

fn finished(copied: Option<std::result::Result<Result<()>, tokio::task::JoinError>>) -> Result<()> {
    match copied {
        None => Ok(()),
        Some(Ok(result)) => result,
        Some(Err(e)) => Err(Error::new(ErrorCode::Internal, format!("the task that copies a state file failed: {e}"))),
    }
}

/// Checks that a path from a manifest stays under its root, and means the same file in every kind of store.
fn check_path(file: &str) -> Result<()> {
    let plain = |part: &str| {
        !part.is_empty()
            && !part.starts_with('.')
            && part.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-'))
    };
    if path::state_file_origin(file).is_some() && file.split('/').all(plain) {
        return Ok(());
    }
    Err(Error::corrupt(format!("the manifest names a state file `{file}`, which is not a path below its root")))
}

async fn copy_one(from: &StoreRoot, to: &StoreRoot, file: &StateFile) -> Result<()> {
    let copied = match transfer::find(to, file).await? {
        None => transfer::put(ContentOrigin::Object(from.clone()), to, file).await?,
        Some(CreateOutcome::Ours) => transfer::make_durable(to, &file.path).await.map(|()| CreateOutcome::Ours)?,
        Some(CreateOutcome::Theirs) => CreateOutcome::Theirs,
    };
    match copied {
        CreateOutcome::Ours => Ok(()),
        CreateOutcome::Theirs => {
            let shown = to.show(&file.path);
            Err(Error::new(ErrorCode::Conflict, format!("`{shown}` exists already with another content")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{PART_BYTES, RetryBudget, StoreLocation, StoreOptions};
    use bytes::Bytes;

    fn directory(scratch: &tempfile::TempDir, name: &str) -> StoreRoot {
        let location = StoreLocation::Directory(scratch.path().join(name));
        StoreRoot::open(&location, &StoreOptions::default(), RetryBudget::Full).expect("a directory")
    }

    fn memory() -> StoreRoot {
        StoreRoot::open(&StoreLocation::Memory, &StoreOptions::default(), RetryBudget::Full)
            .expect("memory only")
            .below("jobs/x")
    }

    fn content(bytes: usize) -> Bytes {
        (0..bytes).map(|i| (i % 251) as u8).collect::<Vec<u8>>().into()
    }

    async fn file(root: &StoreRoot, name: &str, content: Bytes) -> StateFile {
        let path = format!("shared/0000000000000007/0/i1/1-2-{name}");
        root.create(&path, content.clone()).await.expect("creates");
        StateFile { path, name: name.into(), bytes: content.len() as u64, crc32: crc32fast::hash(&content) }
    }

    #[tokio::test]
    async fn files_of_every_size_are_copied_idempotently_between_all_stores() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let from = directory(&scratch, "from");
        let sizes = [0, 1, PART_BYTES, PART_BYTES + 1, 2 * PART_BYTES, 2 * PART_BYTES + 1, 3, 4, 5];
        let mut files = Vec::new();
        for (i, bytes) in sizes.into_iter().enumerate() {
            files.push(file(&from, &format!("{i:06}.sst"), content(bytes)).await);
        }
        for to in [memory(), directory(&scratch, "to")] {
            for _ in 0..2 {
                copy(&from, &to, &files).await.expect("copies");
            }
            assert_eq!(to.names("shared").await.expect("lists").len(), files.len(), "no parts are left");
            for (file, bytes) in files.iter().zip(sizes) {
                assert!(to.read(&file.path).await.expect("is there") == content(bytes), "{}", file.path);
            }
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn download_to_a_full_disk_has_the_kind_disk_full() {
        let from = memory();
        let file = file(&from, "000001.sst", content(10)).await;
        let error = transfer::fetch(&from, &file, "/dev/full".as_ref()).await.expect_err("every write fails");
        assert_eq!(error.kind, Some(ef_proto::error::ErrorKind::DiskFull), "{error}");
    }

    #[tokio::test]
    async fn damaged_or_missing_file_is_named_and_nothing_of_it_arrives() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let from = memory();
        let good = file(&from, "good", content(3)).await;
        let large = file(&from, "large", content(2 * PART_BYTES + 1)).await;
        let other_crc = |file: &StateFile| StateFile { crc32: file.crc32 ^ 1, ..file.clone() };
        let shorter = StateFile { bytes: 2, ..good.clone() };
        for to in [memory(), directory(&scratch, "to")] {
            for bad in [other_crc(&good), other_crc(&large), shorter.clone()] {
                let error = copy(&from, &to, [&bad]).await.expect_err("damaged");
                assert!(error.code == ErrorCode::Corrupt && error.message.contains(&bad.path), "{error}");
            }
            let absent = StateFile { path: good.path.replace("good", "absent"), ..good.clone() };
            assert_eq!(copy(&from, &to, [&absent]).await.expect_err("absent").code, ErrorCode::NotFound);
            assert_eq!(to.names("").await, Ok(vec![]));
        }
    }

    #[tokio::test]
    async fn different_content_at_the_destination_is_kept_and_reported() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let from = memory();
        let given = file(&from, "a", content(3)).await;
        for to in [memory(), directory(&scratch, "to")] {
            to.create(&given.path, "xyz".into()).await.expect("creates");
            let error = copy(&from, &to, [&given]).await.expect_err("something else is there");
            assert!(error.code == ErrorCode::Conflict && error.message.contains(&given.path), "{error}");
            assert_eq!(to.read(&given.path).await, Ok("xyz".into()));
        }
    }

    #[tokio::test]
    async fn leftovers_of_a_crash_do_not_block_a_copy() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (from, to) = (memory(), directory(&scratch, "to"));
        let given = file(&from, "a", content(3)).await;
        let left = format!("{}#1", given.path);
        let place = to.local.as_ref().expect("a directory").join(&left);
        std::fs::create_dir_all(place.parent().expect("it has one")).expect("writable");
        std::fs::write(&place, "ha").expect("writable");
        copy(&from, &to, [&given]).await.expect("copies");
        assert_eq!(to.read(&given.path).await, Ok(content(3)));
        assert_eq!(to.half_written("shared").await, Ok(vec![left.clone()]), "a collection finds it");
        assert!(path::state_file_origin(&left).is_some(), "and knows its epoch");
    }

    #[tokio::test]
    async fn path_that_leaves_the_root_is_refused() {
        let root = memory();
        for path in ["shared/../../1-2-x/../1-2-x", "shared/../0/i1/1-2-x", "chk/1", "shared/7/0/i1/1-2-%2e", "/etc/x"]
        {
            let file = StateFile { path: path.into(), name: "x".into(), bytes: 0, crc32: 0 };
            assert_eq!(copy(&root, &memory(), [&file]).await.expect_err(path).code, ErrorCode::Corrupt, "{path}");
        }
    }
}
