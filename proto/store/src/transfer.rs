//! Transfers one state file: a create-only upload to a store or directory, or a download from one.
//!
//! Up to two chunks are sent in one request, larger files as a multipart upload. Not every store supports conditional
//! multipart uploads, so those objects must have unique names. After a failed request the object is read back, because
//! only the response may have been lost.

use crate::publish::{self, PartialFile, SyncedDisk};
use crate::retry::{RetryDeadline, is_passing};
use crate::source::{ContentOrigin, StateFileReader};
use crate::{CreateOutcome, PART_BYTES, Result, StoreRoot, blocking, flight, unavailable};
use ef_proto::checkpoint::StateFile;
use ef_proto::error::{Error, ErrorCode};
use object_store::ObjectStoreExt;
use std::fs::File;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use tokio::task::{JoinError, JoinSet};

/// Uploads a local file as the object of a state file.
pub async fn send(from: &Path, to: &StoreRoot, file: &StateFile) -> Result<CreateOutcome> {
    put(ContentOrigin::File(from.into()), to, file).await
}

/// Writes the content of a state file to `into`, which is created.
pub async fn fetch(from: &StoreRoot, file: &StateFile, into: &Path) -> Result<()> {
    let failed = |e| crate::write_failed(into.display(), &e);
    let path = into.to_owned();
    let out = blocking(move || File::create(path)).await.map_err(failed)?;
    write(StateFileReader::new(ContentOrigin::Object(from.clone()), file), out, failed).await.map(drop)
}

/// Reads a range of a state file's object. The caller must verify the content.
pub async fn fetch_range(from: &StoreRoot, file: &StateFile, range: std::ops::Range<u64>) -> Result<bytes::Bytes> {
    let _permit = flight::permit((range.end - range.start).min(PART_BYTES as u64) as usize).await;
    StateFileReader::new(ContentOrigin::Object(from.clone()), file).read(range).await
}

/// Checks whether a state file's object exists, and whether it has the expected content.
pub async fn find(root: &StoreRoot, file: &StateFile) -> Result<Option<CreateOutcome>> {
    if !root.exists(&file.path).await? {
        return Ok(None);
    }

    let mut there = StateFileReader::new(ContentOrigin::Object(root.clone()), file);
    loop {
        let _permit = flight::permit(there.next_bytes()).await;
        match there.next().await {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(Some(CreateOutcome::Ours)),
            Err(e) if e.code == ErrorCode::Corrupt => return Ok(Some(CreateOutcome::Theirs)),
            Err(e) if e.code == ErrorCode::NotFound => return Ok(None),
            Err(e) => return Err(e),
        }
    }
}

pub async fn put(origin: ContentOrigin, to: &StoreRoot, file: &StateFile) -> Result<CreateOutcome> {
    if let Some(top) = to.top() {
        return put_in_directory(StateFileReader::new(origin, file), to, file, top.to_owned()).await;
    }
    if file.bytes > 2 * PART_BYTES as u64 {
        return put_in_parts(origin, to, file).await;
    }
    let _permit = flight::permit(file.bytes as usize).await;
    let content = StateFileReader::new(origin, file).rest().await?;
    to.put_whole(&file.path, content).await
}

async fn put_in_directory(
    source: StateFileReader,
    to: &StoreRoot,
    file: &StateFile,
    top: PathBuf,
) -> Result<CreateOutcome> {
    let target = top.join(to.object(&file.path).as_ref());
    let failed = |e| crate::write_failed(to.show(&file.path), &e);
    let path = target.clone();
    let part = blocking(move || PartialFile::create(&path)).await.map_err(failed)?;
    let part = write(source, part, failed).await?;

    match blocking(move || part.publish(&SyncedDisk, &target, &top)).await {
        Ok(()) => Ok(CreateOutcome::Ours),
        // A concurrent copy of the same file finished first.
        Err(e) if e.kind() == ErrorKind::AlreadyExists => {
            let found = find(to, file).await?;
            found.ok_or_else(|| {
                failed(std::io::Error::other("another writer created and deleted the file concurrently"))
            })
        }
        Err(e) => Err(failed(e)),
    }
}

async fn write<W: Write + Send + 'static>(
    mut source: StateFileReader,
    mut out: W,
    failed: impl Fn(std::io::Error) -> Error,
) -> Result<W> {
    loop {
        let _permit = flight::permit(source.next_bytes()).await;
        let Some(piece) = source.next().await? else { return Ok(out) };
        out = blocking(move || out.write_all(&piece).map(|()| out)).await.map_err(&failed)?;
    }
}

impl Write for PartialFile {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}

pub async fn put_in_parts(origin: ContentOrigin, to: &StoreRoot, file: &StateFile) -> Result<CreateOutcome> {
    if let Some(found) = find(to, file).await? {
        return Ok(found);
    }

    let mut deadline = None;
    loop {
        let error = match upload(StateFileReader::new(origin.clone(), file), to, file).await {
            Ok(()) => return Ok(CreateOutcome::Ours),
            Err(Failed::Source(error)) => return Err(error),
            Err(Failed::Put(error)) => error,
        };

        let deadline = deadline.get_or_insert_with(|| RetryDeadline::start(to.retry_timeout));

        // The store forgets a multipart upload once it is complete, so a retried completion request fails with "not
        // found" although the object exists.
        let is_forgotten = matches!(error, object_store::Error::NotFound { .. });
        let may_be_there = is_forgotten || matches!(error, object_store::Error::Generic { .. });
        let may_pass = match if may_be_there { find(to, file).await } else { Ok(None) } {
            Ok(Some(found)) => return Ok(found),
            Ok(None) => is_forgotten || is_passing(&error),
            Err(_) => false,
        };

        if !may_pass || !deadline.pause().await {
            return Err(unavailable(&format!("cannot write `{}`", to.object(&file.path)), &error));
        }
    }
}

/// Why the upload of a state file failed: in reading the file, or in writing to the store.
enum Failed {
    Source(Error),
    Put(object_store::Error),
}

async fn upload(mut source: StateFileReader, to: &StoreRoot, file: &StateFile) -> std::result::Result<(), Failed> {
    let mut upload = to.store.put_multipart(&to.object(&file.path)).await.map_err(Failed::Put)?;
    let mut parts = JoinSet::new();
    let uploaded = async {
        loop {
            let permit = flight::permit(source.next_bytes()).await;
            let Some(piece) = source.next().await.map_err(Failed::Source)? else { break };
            let part = upload.put_part(piece.into());
            parts.spawn(async move {
                let _permit = permit;
                part.await
            });
            while let Some(part) = parts.try_join_next() {
                arrived(part)?;
            }
        }

        while let Some(part) = parts.join_next().await {
            arrived(part)?;
        }
        upload.complete().await.map(drop).map_err(Failed::Put)
    };

    let uploaded = uploaded.await;
    if uploaded.is_err() {
        parts.shutdown().await;
        // Ignore a failed abort: leftover upload parts are invisible, and a lifecycle rule of the bucket removes them.
        let _ = upload.abort().await;
    }
    uploaded
}

fn arrived(part: std::result::Result<object_store::Result<()>, JoinError>) -> std::result::Result<(), Failed> {
    let ended = |e| {
        Failed::Source(Error::new(
            ErrorCode::Internal,
            format!("the task that uploads a part of a state file failed: {e}"),
        ))
    };
    part.map_err(ended)?.map_err(Failed::Put)
}

/// Syncs an existing file in a local store again, because its writer may have been killed before it synced.
pub async fn make_durable(root: &StoreRoot, path: &str) -> Result<()> {
    let Some(top) = root.top().map(Path::to_owned) else { return Ok(()) };
    let target = top.join(root.object(path).as_ref());
    let synced = blocking(move || {
        publish::DurabilityOps::sync(&SyncedDisk, &File::open(&target)?, &target)?;
        publish::sync_directories(&SyncedDisk, &target, &top)
    });
    synced.await.map_err(|e| crate::write_failed(root.show(path), &e))
}
