//! The store of a job's checkpoints, which coordinator and worker open in the same way: a directory, or a prefix in S3,
//! Google Cloud Storage or Azure (feature `remote-stores`), or a directory in HDFS (feature `hdfs`).
//!
//! Objects are only created, never overwritten. If a put's response is lost, the object is read back, and its content
//! shows which writer created it. Callers decide what is written or deleted.

mod checksum;
mod copy;
mod describe;
mod descriptors;
mod directories;
mod file_identity;
mod flight;
mod last_error;
pub mod location;
mod lock;
pub mod options;
mod publish;
#[cfg(feature = "remote-stores")]
mod remote;
mod retry;
mod source;
mod space;
mod sync;
#[cfg(test)]
mod tests;
pub mod tls;
mod transfer;
mod unfinished;

pub use checksum::{append_checksum, verify_checksum};
pub use copy::copy;
pub use describe::describe;
pub use descriptors::raise_descriptors;
pub use directories::{
    PRIVATE_MODE, claim_data_directory, claim_state_directory, create_directory, create_output_directory,
    restrict_to_owner, write_privately,
};
pub use file_identity::FileIdentity;
pub use location::StoreLocation;
pub use lock::FileLock;
pub use options::StoreOptions;
pub use space::{DiskSpace, space, taken, writable};
pub use sync::{replace_file, sync, sync_directory, write_and_rename};
pub use transfer::{fetch, fetch_range, send};

use bytes::Bytes;
use ef_proto::checkpoint::StateFile;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use futures::TryStreamExt;
use last_error::LastStoreError;
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::{
    ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload, path::Path as ObjectPath,
};
use publish::SyncedDisk;
use retry::{RetryDeadline, is_passing};
use source::ContentOrigin;
use std::collections::HashSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use unfinished::is_half_written;

/// A result whose error is EdgeFlow's [`Error`], which has a code and a message for users.
type Result<T> = std::result::Result<T, Error>;

/// The size of one upload part, small enough that little is sent again after a failure on a slow link. Objects larger
/// than two parts use a multipart upload. S3 allows 10,000 parts of at least 5 MiB.
const PART_BYTES: usize = 5 << 20;

/// The timeout for store requests at startup, which is short because a user is waiting.
#[cfg(feature = "remote-stores")]
const BRIEF: Duration = Duration::from_secs(5);

/// A handle to a directory, or to a prefix in an object store.
#[derive(Clone)]
pub struct StoreRoot {
    pub store: Arc<dyn ObjectStore>,
    /// The prefix of all paths.
    pub prefix: ObjectPath,
    /// The directory's path in the file system, if the store is a local directory.
    pub local: Option<PathBuf>,
    /// The store has real directories, which remain after their last object is deleted.
    pub keeps_directories: bool,
    /// The directory is deleted when this process ends, so its files are not synced.
    pub is_temporary: bool,
    is_hdfs: bool,
    /// How long a request is repeated after a passing fault. Zero for a directory, which has no such faults.
    retry_timeout: Duration,
    last_error: LastStoreError,
}

/// How long to retry requests to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryBudget {
    /// Retry for only a few seconds, because a user is waiting.
    Brief,
    /// Retry for as long as the `state.store.*` options allow.
    Full,
}

#[cfg(feature = "remote-stores")]
impl RetryBudget {
    fn retry_timeout(self, options: &StoreOptions) -> Duration {
        match self {
            RetryBudget::Brief => options.retry_timeout.min(BRIEF),
            RetryBudget::Full => options.retry_timeout,
        }
    }
}

/// The outcome of writing to a store an object that must not exist yet (a create-only put).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CreateOutcome {
    /// The object now exists with the content that this call tried to write.
    Ours,
    /// An object with different content already existed at the path, and is unchanged.
    Theirs,
}

// Omit the object store client from the Debug output: it holds credentials, and we do not control what it prints.
impl fmt::Debug for StoreRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Root").field("prefix", &self.prefix).field("local", &self.local).finish_non_exhaustive()
    }
}

impl StoreRoot {
    pub fn new(store: Arc<dyn ObjectStore>, prefix: ObjectPath) -> StoreRoot {
        StoreRoot {
            store,
            prefix,
            local: None,
            keeps_directories: false,
            is_temporary: false,
            is_hdfs: false,
            retry_timeout: Duration::ZERO,
            last_error: LastStoreError::default(),
        }
    }

    /// Sets the root's path in the file system.
    pub fn beside(self, local: PathBuf) -> StoreRoot {
        StoreRoot { local: Some(local), ..self }
    }

    /// Opens a checkpoint store without testing that it works. Creates a missing directory.
    pub fn open(location: &StoreLocation, options: &StoreOptions, patience: RetryBudget) -> Result<StoreRoot> {
        match location {
            StoreLocation::Memory => Ok(StoreRoot::new(Arc::new(InMemory::new()), ObjectPath::default())),
            StoreLocation::Directory(directory) => {
                let failed = |e: &dyn fmt::Display| {
                    let message = format!("cannot use the state directory `{}`: {e}", directory.display());
                    Error::new(ErrorCode::Unavailable, message)
                };
                directories::create_root_directory(directory).map_err(|e| failed(&e))?;
                let store = LocalFileSystem::new_with_prefix(directory).map_err(|e| failed(&e))?;
                let root = StoreRoot::new(Arc::new(store), ObjectPath::default());
                Ok(root.beside(directory.clone()))
            }
            #[cfg(feature = "remote-stores")]
            StoreLocation::Remote(remote) => {
                let last_error = LastStoreError::default();
                let root =
                    StoreRoot::new(remote::client(remote, options, patience, &last_error)?, remote.prefix.clone());

                // An Azure account with a hierarchical namespace has real directories. Assume this for every Azure
                // account, which is harmless for the others: their listings just show no empty directories.
                let is_hdfs = remote.cloud == location::CloudProvider::Hdfs;
                let keeps_directories = is_hdfs || remote.cloud == location::CloudProvider::Azure;
                Ok(StoreRoot {
                    keeps_directories,
                    is_hdfs,
                    retry_timeout: patience.retry_timeout(options),
                    last_error,
                    ..root
                })
            }
            #[cfg(not(feature = "remote-stores"))]
            StoreLocation::Remote(_) => {
                let _ = (options, patience);
                Err(Error::not_built(&format!("`{location}`: the object store client")))
            }
        }
    }

    /// Opens a location and checks that it is safe for checkpoints: objects can be written, read and deleted, missing
    /// objects are reported as missing, and create-only puts are enforced, without which two processes could write the
    /// same checkpoint. `nonce` is unique to this process.
    pub async fn open_checked(location: &StoreLocation, options: &StoreOptions, nonce: u64) -> Result<StoreRoot> {
        StoreRoot::open(location, options, RetryBudget::Brief)?
            .probe(nonce)
            .await
            .map_err(|e| e.with_message(format!("the state store `{location}` is not usable: {}", e.message)))?;
        StoreRoot::open(location, options, RetryBudget::Full)
    }

    async fn probe(&self, nonce: u64) -> Result<()> {
        let name = format!("probe-{nonce:016x}");
        let object = self.object(&name);
        self.create(&name, "first".into()).await?;
        let second = self.retry(|| self.store.put_opts(&object, PutPayload::from("second"), create_only())).await;
        let found = self.read(&name).await;
        self.delete(&name).await?;

        match second {
            Err(object_store::Error::AlreadyExists { .. }) if found? == "first" => self.probe_missing(&name).await,
            Err(e @ object_store::Error::NotImplemented { .. }) => Err(unavailable("cannot create objects", &e)),
            Ok(_) | Err(object_store::Error::AlreadyExists { .. }) => Err(Error::invalid(
                "the store overwrites objects despite a create-only put (it ignores `If-None-Match: *`), so \
                 that two processes could write one checkpoint; a store with conditional puts is expected",
            )),
            Err(e) => Err(unavailable("cannot check whether the store enforces conditional puts", &e)),
        }
    }

    /// Checks that reading a missing object reports "not found". S3 and others answer "forbidden" instead if the access
    /// key may not list objects.
    async fn probe_missing(&self, name: &str) -> Result<()> {
        let object = self.object(&format!("{name}-missing"));
        match self.retry(|| self.store.head(&object)).await {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(object_store::Error::PermissionDenied { .. }) => Err(Error::invalid(
                "the store reports an object that does not exist as forbidden (403); the permission to list \
                 the bucket is missing (S3: `s3:ListBucket`, not bound to a prefix; Google: \
                 `storage.objects.list`)",
            )),
            Err(e) => Err(unavailable("cannot look for an object in the state store", &e)),
        }
    }

    /// The store's last transient error, while the request is being retried.
    pub fn last_error(&self) -> Option<String> {
        self.last_error.now()
    }

    /// Returns a handle to a subdirectory of this store location.
    pub fn below(&self, path: &str) -> StoreRoot {
        let local = self.local.as_ref().map(|local| local.join(path));
        StoreRoot { prefix: self.object(path), local, ..self.clone() }
    }

    /// The object path of a path relative to this root; the root itself for an empty path.
    pub fn object(&self, path: &str) -> ObjectPath {
        path.split('/').filter(|part| !part.is_empty()).fold(self.prefix.clone(), |object, part| object.join(part))
    }

    /// The local directory that the store was opened on; `None` for other stores. This handle may point to a subdirectory of it.
    fn top(&self) -> Option<&Path> {
        self.local.as_deref()?.ancestors().nth(self.prefix.parts().count())
    }

    /// Formats a path relative to this root for display.
    pub fn show(&self, path: &str) -> String {
        self.local.as_ref().map_or(self.object(path).to_string(), |local| local.join(path).display().to_string())
    }

    /// Create-only put. Once the object exists it is complete, even after a power loss. Multipart objects must have
    /// unique names, because not every store supports conditional multipart uploads.
    pub async fn create(&self, path: &str, bytes: Bytes) -> Result<CreateOutcome> {
        if let Some(top) = self.top().map(Path::to_owned) {
            let target = top.join(self.object(path).as_ref());
            let created = if self.is_temporary {
                std::fs::create_dir_all(target.parent().unwrap_or(&top))
                    .and_then(|()| publish::create(&publish::UnsyncedDisk, &target, &top, &bytes))
            } else {
                blocking(move || publish::create(&SyncedDisk, &target, &top, &bytes)).await
            };
            let failed = |e| write_failed(self.show(path), &e);
            return created.map_err(failed);
        }

        if bytes.len() <= 2 * PART_BYTES {
            let _permit = flight::permit(bytes.len()).await;
            return self.put_whole(path, bytes).await;
        }

        let crc32 = crc32fast::hash(&bytes);
        let file = StateFile { path: path.into(), name: String::new(), bytes: bytes.len() as u64, crc32 };
        transfer::put_in_parts(ContentOrigin::Held(bytes), self, &file).await
    }

    /// Puts an object in a single conditional request. If the response is lost, reads the object back to determine the outcome.
    async fn put_whole(&self, path: &str, bytes: Bytes) -> Result<CreateOutcome> {
        let object = self.object(path);
        let failed = |e| unavailable(&format!("cannot write `{object}`"), &e);
        // The time counts from the first failure, because one attempt can take long on a slow link.
        let mut deadline = None;

        loop {
            let error = match self.store.put_opts(&object, PutPayload::from(bytes.clone()), create_only()).await {
                Ok(_) => return Ok(CreateOutcome::Ours),
                Err(e @ (object_store::Error::AlreadyExists { .. } | object_store::Error::Generic { .. })) => e,
                Err(e) => return Err(failed(e)),
            };
            let deadline = deadline.get_or_insert_with(|| RetryDeadline::start(self.retry_timeout));

            // A conflict without an object: the store is still processing another write to it, possibly one that we aborted.
            let is_conflict = matches!(error, object_store::Error::AlreadyExists { .. });
            let (error, may_pass) = match self.get_whole(&object).await {
                Ok(found) if found == bytes => return Ok(CreateOutcome::Ours),
                Ok(_) => return Ok(CreateOutcome::Theirs),
                Err(object_store::Error::NotFound { .. }) => {
                    let may_pass = is_conflict || is_passing(&error);
                    (error, may_pass)
                }
                Err(unread) => {
                    let may_pass = is_passing(&unread);
                    (if is_conflict { unread } else { error }, may_pass)
                }
            };

            if !may_pass || !deadline.pause().await {
                return Err(failed(error));
            }
        }
    }

    async fn get_whole(&self, object: &ObjectPath) -> object_store::Result<Bytes> {
        self.store.get(object).await?.bytes().await
    }

    pub async fn exists(&self, path: &str) -> Result<bool> {
        let object = self.object(path);
        match self.retry(|| self.store.head(&object)).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(e) => Err(unavailable(&format!("cannot look for `{object}`"), &e)),
        }
    }

    /// Reads a whole object. Fails with [`ErrorCode::NotFound`] if it does not exist.
    pub async fn read(&self, path: &str) -> Result<Bytes> {
        let object = self.object(path);
        let failed = |e| match e {
            object_store::Error::NotFound { .. } => {
                Error::new(ErrorCode::NotFound, format!("`{object}` does not exist"))
            }
            e => unavailable(&format!("cannot read `{object}`"), &e),
        };
        self.retry(|| self.get_whole(&object)).await.map_err(failed)
    }

    /// Deletes an object, or a file returned by [`StoreRoot::half_written`]. Succeeds if it does not exist.
    pub async fn delete(&self, path: &str) -> Result<()> {
        let in_hdfs = if self.is_hdfs() { unfinished::to_hdfs(path) } else { None };
        let object = self.object(in_hdfs.as_deref().unwrap_or(path));
        if let Some(local) = self.local.as_ref().filter(|_| is_half_written(path)) {
            return match std::fs::remove_file(local.join(path)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => {
                    Err(Error::new(ErrorCode::Unavailable, format!("cannot delete `{path}`: {e}")))
                }
                _ => Ok(()),
            };
        }

        match self.retry(|| self.store.delete(&object)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(unavailable(&format!("cannot delete `{object}`"), &e)),
        }
    }

    /// Lists all objects in `directory` recursively. The paths include `directory`.
    pub async fn names(&self, directory: &str) -> Result<Vec<String>> {
        let mut names = self.list(directory).await?;
        names.retain(|name| !self.is_hdfs() || unfinished::from_hdfs(name).is_none());
        Ok(names)
    }

    fn is_hdfs(&self) -> bool {
        cfg!(feature = "hdfs") && self.is_hdfs
    }

    async fn list(&self, directory: &str) -> Result<Vec<String>> {
        let below = self.object(directory);
        let cut = self.prefix.as_ref().len() + usize::from(!self.prefix.as_ref().is_empty());
        let name = |object: ObjectMeta| object.location.as_ref()[cut..].to_owned();
        let names = self.retry(|| self.store.list(Some(&below)).map_ok(name).try_collect::<Vec<String>>()).await;
        names.map_err(|e| unavailable(&format!("cannot list `{below}`"), &e))
    }

    /// Lists the temporary files of interrupted or running writes in `directory`; the paths include `directory`. Only
    /// local stores and HDFS have such files, and [`StoreRoot::names`] does not list them.
    pub async fn half_written(&self, directory: &str) -> Result<Vec<String>> {
        if self.is_hdfs() {
            return Ok(self.list(directory).await?.iter().filter_map(|name| unfinished::from_hdfs(name)).collect());
        }

        let Some(local) = self.local.clone() else { return Ok(Vec::new()) };
        let folder = local.join(directory);
        let walked = tokio::task::spawn_blocking(move || {
            let mut found = Vec::new();
            walk(&folder, &mut |file| {
                if let Some(path) = file.strip_prefix(&local).ok().and_then(Path::to_str)
                    && is_half_written(path)
                {
                    found.push(path.to_owned());
                }
            })
            .map(|()| found)
        });

        let walked = walked
            .await
            .map_err(|e| Error::new(ErrorCode::Internal, format!("the task that lists the directory failed: {e}")))?;
        walked.map_err(|e| Error::new(ErrorCode::Unavailable, format!("cannot list `{directory}`: {e}")))
    }

    /// The sorted names of the empty subdirectories of `directory`, for object stores that keep them, so that the
    /// caller can delete them like objects. In a local file system, they are removed with their last file.
    pub async fn empty_directories(&self, directory: &str) -> Result<Vec<String>> {
        if !self.keeps_directories {
            return Ok(Vec::new());
        }
        // List the directories before the objects, so that a directory that gets an object in between is not mistaken for empty.
        let mut empty = self.directories(directory).await?;
        let used = self.names(directory).await?;
        let used: HashSet<&str> =
            used.iter().filter_map(|name| name.strip_prefix(directory)?.split('/').nth(1)).collect();
        empty.retain(|name| !used.contains(name.as_str()));
        Ok(empty)
    }

    /// The sorted names of the subdirectories (common prefixes) of `directory`.
    pub async fn directories(&self, directory: &str) -> Result<Vec<String>> {
        let below = self.object(directory);
        let listed = self.retry(|| self.store.list_with_delimiter(Some(&below))).await;
        let listed = listed.map_err(|e| unavailable(&format!("cannot list `{below}`"), &e))?;
        let last = |path: &ObjectPath| path.filename().map(str::to_owned);
        let mut names: Vec<String> = listed.common_prefixes.iter().filter_map(last).collect();
        names.sort();
        Ok(names)
    }
}

/// Visits all files under `folder`, skipping those that are deleted meanwhile.
fn walk(folder: &Path, found: &mut impl FnMut(&Path)) -> io::Result<()> {
    let entries = match std::fs::read_dir(folder) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    for entry in entries {
        let entry = entry?;
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => walk(&entry.path(), found)?,
            Ok(_) => found(&entry.path()),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn create_only() -> PutOptions {
    PutOptions { mode: PutMode::Create, ..PutOptions::default() }
}

/// Whether `error` is a connection that failed or timed out.
#[cfg(feature = "remote-stores")]
fn is_unreachable(error: &(dyn std::error::Error + 'static)) -> bool {
    use object_store::client::{HttpError, HttpErrorKind};
    let kind = error.downcast_ref::<HttpError>().map(HttpError::kind);
    matches!(kind, Some(HttpErrorKind::Connect | HttpErrorKind::Timeout))
}

#[cfg(not(feature = "remote-stores"))]
fn is_unreachable(_: &(dyn std::error::Error + 'static)) -> bool {
    false
}

/// The error of a write to a local directory.
fn write_failed(file: impl std::fmt::Display, error: &std::io::Error) -> Error {
    let kind = ErrorKind::of(error).unwrap_or(ErrorKind::StateStore);
    Error::new(ErrorCode::Unavailable, format!("cannot write `{file}`: {error}")).or_kind(kind)
}

fn unavailable(what: &str, error: &object_store::Error) -> Error {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let kind = if causes.any(is_unreachable) {
        ErrorKind::StateStoreUnreachable
    } else {
        ErrorKind::of(error).unwrap_or(ErrorKind::StateStore)
    };
    Error::new(ErrorCode::Unavailable, format!("{what}: {}", describe(error))).or_kind(kind)
}
