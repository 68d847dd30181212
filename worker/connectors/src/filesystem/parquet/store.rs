//! Blocking access to the files of a table, in a local directory or in an object store. Names are relative to its path.

use super::options::ObjectStoreAccess;
use super::table_log::recognize_log;
use crate::SubtaskContext;
use crate::error::{Error, ErrorCode, ErrorContext, Result};
use crate::metrics::StallReasons;
use crate::net::guard::AddressGuard;
use bytes::Bytes;
use ef_proto::checkpoint::StateFile;
use ef_proto::rpc::SubtaskStallKind;
use ef_proto::secret::SecretTemplate;
use ef_store::location::CloudProvider;
use ef_store::options::{CredentialSource, ResolvedSecret};
use ef_store::{CreateOutcome, RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use futures::TryStreamExt;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectMeta, ObjectStoreExt};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::ToSocketAddrs;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Notify;

/// A file of a table. A file that is replaced has another size or modification time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredFile {
    pub name: String,
    pub size: u64,
    pub modified_ms: i64,
}

/// The visible files below a folder.
#[derive(Default)]
pub struct FileListing {
    pub files: Vec<StoredFile>,
    /// The formats of the tables that have a log, by their root folders.
    pub table_logs: BTreeMap<String, &'static str>,
}

/// The files of a table.
pub enum FileStore {
    Local(PathBuf),
    Remote(RemoteFiles),
}

/// A prefix in an object store, with a runtime for its requests.
pub struct RemoteFiles {
    root: StoreRoot,
    shown: String,
    /// False for HDFS, where a folder that is not found is only a folder without files yet.
    has_buckets: bool,
    runtime: tokio::runtime::Runtime,
    cancelled: Arc<Notify>,
    stall_reasons: StallReasons,
}

impl RemoteFiles {
    fn wait<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                result = request => result,
                never = self.report_outage() => match never {},
                () = self.cancelled.notified() => Err(Error::new(ErrorCode::Unavailable, "the task was cancelled")),
            }
        })
    }

    /// Reports the errors that the client retries, until the request ends.
    async fn report_outage(&self) -> std::convert::Infallible {
        let stall = self.stall_reasons.reporter();
        loop {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
            let Some(error) = self.root.last_error() else { continue };

            let what = format!("cannot access `{}`: {error}", self.shown);
            if !stall.is_met() {
                tracing::warn!("{what}; the request is repeated");
            }
            stall.report_stall(SubtaskStallKind::Server, &what);
        }
    }

    /// Sends a request about an object, which must be safe to repeat. Returns `None` if the object does not exist.
    fn request<T>(
        &self,
        name: &str,
        request: impl AsyncFn(&ObjectPath) -> object_store::Result<T>,
    ) -> Result<Option<T>> {
        self.request_in_bucket(name, async |object| match request(object).await {
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            result => result.map(Some),
        })
    }

    /// Sends a request that needs no existing object, so that "not found" means that the bucket is missing.
    fn request_in_bucket<T>(
        &self,
        name: &str,
        request: impl AsyncFn(&ObjectPath) -> object_store::Result<T>,
    ) -> Result<T> {
        let object = self.object(name)?;
        let failed = |error| {
            let what = format!("cannot access `{}/{name}`: {}", self.shown, ef_store::describe(&error));
            Error::new(ErrorCode::Unavailable, what)
        };
        self.wait(async { self.root.retry(|| request(&object)).await.map_err(failed) })
    }

    fn list_objects(&self, folder: &str) -> Result<Vec<ObjectMeta>> {
        let list = async |below: &ObjectPath| self.root.store.list(Some(below)).try_collect::<Vec<_>>().await;
        if self.has_buckets {
            self.request_in_bucket(folder, list)
        } else {
            Ok(self.request(folder, list)?.unwrap_or_default())
        }
    }

    /// Unlike [`StoreRoot::object`], this keeps the `%` of escaped partition values.
    fn object(&self, name: &str) -> Result<ObjectPath> {
        ObjectPath::parse(format!("{}/{name}", self.root.prefix))
            .invalid(|| format!("`{name}` is not the name of an object"))
    }
}

/// Checks that a table in S3 has both keys or neither. The store's own error would name the settings of the state store.
fn check_key_pair(location: &StoreLocation, access: &ObjectStoreAccess) -> Result<()> {
    let is_s3 = matches!(location, StoreLocation::Remote(remote) if remote.cloud == CloudProvider::S3);
    if !is_s3 || access.access_key.is_some() == access.secret_key.is_some() {
        return Ok(());
    }

    let missing = if access.access_key.is_some() { "store.secret-key" } else { "store.access-key" };
    Err(Error::invalid(format!(
        "option '{missing}' is missing; S3 needs both the access key and the secret key, or neither to use the \
         credentials in the worker's environment"
    )))
}

fn admit(endpoint: &str) -> Result<()> {
    let uri: tonic::transport::Uri = endpoint.parse().invalid(|| "option 'store.endpoint' is not a URL".into())?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut addresses =
        (host, 0).to_socket_addrs().unavailable(|| format!("option 'store.endpoint': cannot resolve '{host}'"))?;
    addresses.try_for_each(|address| AddressGuard::of_process().admit(host, address.ip())).map_err(Error::invalid)
}

/// Hadoop's convention for files that are not data, such as `_SUCCESS` and `.staging`.
fn is_hidden(name: &str) -> bool {
    name.split('/').any(|part| part.starts_with('.') || part.starts_with('_') && !part.contains('='))
}

fn walk(root: &Path, name: &str, depth: usize, found: &mut FileListing) -> io::Result<()> {
    let path = joined(root, name);
    let metadata = match fs::metadata(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };

    if metadata.is_file() {
        let modified_ms = metadata.mtime() * 1_000 + metadata.mtime_nsec() / 1_000_000;
        found.files.push(StoredFile { name: name.into(), size: metadata.len(), modified_ms });
    } else if metadata.is_dir() && depth < 32 {
        for entry in fs::read_dir(&path)? {
            let child =
                entry?.file_name().into_string().map_err(|name| io::Error::other(format!("{name:?} is not UTF-8")))?;
            let below = Path::new(name).join(&child).to_string_lossy().into_owned();
            found.table_logs.extend(recognize_log(&below));
            if !is_hidden(&child) {
                walk(root, &below, depth + 1, found)?;
            }
        }
    }
    Ok(())
}

/// The empty name is the root itself, which may be a file.
fn joined(root: &Path, name: &str) -> PathBuf {
    if name.is_empty() { root.into() } else { root.join(name) }
}

/// Splits a path into the directory before its first wildcard, and the pattern below it.
pub fn split_glob(path: &str) -> Result<(&str, Option<glob::Pattern>)> {
    let Some(wildcard) = path.find(['*', '?', '[']).filter(|_| !Path::new(path).exists()) else {
        return Ok((path, None));
    };
    let (root, pattern) =
        path[..wildcard].rfind('/').map_or((".", path), |slash| (&path[..slash.max(1)], &path[slash + 1..]));
    Ok((root, Some(glob::Pattern::new(pattern).invalid(|| format!("`{path}` is not a glob"))?)))
}

impl FileStore {
    pub fn open(path: &str, access: &ObjectStoreAccess, place: &SubtaskContext) -> Result<FileStore> {
        let location = StoreLocation::parse(path)?;
        if let StoreLocation::Directory(directory) = location {
            return Ok(FileStore::Local(directory));
        }

        check_key_pair(&location, access)?;
        access.endpoint.as_deref().map(admit).transpose()?;
        let reveal = |template: &SecretTemplate| -> Result<CredentialSource> {
            Ok(CredentialSource::Resolved(ResolvedSecret(place.secrets.reveal(template)?.expose().into())))
        };

        let options = StoreOptions {
            endpoint: access.endpoint.clone(),
            region: access.region.clone(),
            allow_http: access.allow_http,
            account: access.account.clone(),
            access_key: access.access_key.as_ref().map(reveal).transpose()?,
            secret_key: access.secret_key.as_ref().map(reveal).transpose()?,
            belongs_to_table: true,
            ..StoreOptions::default()
        };

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.unavailable(|| "cannot start the object store's client".into())?;
        let root = runtime.block_on(async { StoreRoot::open(&location, &options, RetryBudget::Full) })?;
        Ok(FileStore::Remote(RemoteFiles {
            root,
            shown: location.to_string(),
            has_buckets: !matches!(&location, StoreLocation::Remote(remote) if remote.cloud == CloudProvider::Hdfs),
            runtime,
            cancelled: Arc::default(),
            stall_reasons: place.stall_reasons.clone(),
        }))
    }

    /// A function that makes the current or next request to an object store fail.
    pub fn interrupt(&self) -> Option<Box<dyn FnOnce() + Send>> {
        let FileStore::Remote(remote) = self else { return None };
        let cancelled = remote.cancelled.clone();
        Some(Box::new(move || cancelled.notify_one()))
    }

    pub fn show(&self, name: &str) -> String {
        match self {
            FileStore::Local(root) => joined(root, name).display().to_string(),
            FileStore::Remote(remote) => joined(remote.shown.as_ref(), name).display().to_string(),
        }
    }

    /// The files below `folder`, sorted by name, without hidden ones. The root may be a file, whose name is then empty.
    pub fn list(&self, folder: &str) -> Result<Vec<StoredFile>> {
        Ok(self.list_with_log(folder)?.files)
    }

    pub fn list_with_log(&self, folder: &str) -> Result<FileListing> {
        let mut found = FileListing::default();
        match self {
            FileStore::Local(root) => {
                walk(root, folder, 0, &mut found).unavailable(|| format!("cannot list `{}`", self.show(folder)))?
            }
            FileStore::Remote(remote) => {
                let store = &remote.root.store;
                let prefix = remote.root.prefix.as_ref();
                let mut objects = remote.list_objects(folder)?;
                if objects.is_empty() && folder.is_empty() && !prefix.is_empty() {
                    objects.extend(remote.request("", async |object| store.head(object).await)?);
                }

                for ObjectMeta { location, size, last_modified, .. } in objects {
                    let name = location.as_ref()[prefix.len()..].trim_start_matches('/');
                    found.table_logs.extend(recognize_log(name));
                    if !is_hidden(&name[folder.len()..]) {
                        found.files.push(StoredFile {
                            name: name.into(),
                            size,
                            modified_ms: last_modified.timestamp_millis(),
                        });
                    }
                }
            }
        }

        found.files.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    pub fn exists(&self, name: &str) -> Result<bool> {
        match self {
            FileStore::Local(root) => {
                joined(root, name).try_exists().unavailable(|| format!("cannot look for `{}`", self.show(name)))
            }
            FileStore::Remote(remote) => {
                Ok(remote.request(name, async |object| remote.root.store.head(object).await)?.is_some())
            }
        }
    }

    /// The files of a sorted listing that belong to the table.
    pub fn select_files(&self, listed: &[StoredFile], pattern: Option<&glob::Pattern>) -> Vec<StoredFile> {
        let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
        // A pattern that matches a directory selects all files below it.
        let matches = |pattern: &glob::Pattern, name: &str| {
            Path::new(name).ancestors().any(|path| pattern.matches_path_with(path, options))
        };

        let files = listed.iter().filter(|file| !self.is_directory_marker(file, listed));
        files.filter(|file| pattern.is_none_or(|pattern| matches(pattern, &file.name))).cloned().collect()
    }

    /// Whether an object stands for a directory, as pyarrow and Hadoop write them. The client strips its final slash.
    pub fn is_directory_marker(&self, file: &StoredFile, sorted: &[StoredFile]) -> bool {
        if file.size > 0 || matches!(self, FileStore::Local(_)) {
            return false;
        }

        let folder = format!("{}/", file.name);
        let has_files = sorted
            .get(sorted.partition_point(|other| other.name < folder))
            .is_some_and(|next| next.name.starts_with(&folder));
        has_files || file.name.is_empty() && sorted.len() > 1 || !self.show(&file.name).ends_with(".parquet")
    }

    pub fn read_ranges(&self, name: &str, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        match self {
            FileStore::Local(root) => {
                let read = |file: &fs::File, range: &Range<u64>| {
                    let mut bytes = vec![0; (range.end - range.start) as usize];
                    file.read_exact_at(&mut bytes, range.start).map(|()| Bytes::from(bytes))
                };
                let parts = fs::File::open(joined(root, name))
                    .and_then(|file| ranges.iter().map(|range| read(&file, range)).collect());
                parts.unavailable(|| format!("cannot read `{}`", self.show(name)))
            }
            FileStore::Remote(remote) => remote
                .request(name, async |object| remote.root.store.get_ranges(object, ranges).await)?
                .ok_or_else(|| Error::new(ErrorCode::Unavailable, format!("`{}` no longer exists", self.show(name)))),
        }
    }

    /// Stores a complete local file under `name`, durably. For a local store, the file is already there.
    pub fn store(&self, from: &Path, name: &str) -> Result<()> {
        let failed = || format!("cannot write `{}`", self.show(name));
        let FileStore::Remote(remote) = self else {
            return fs::File::open(from)
                .and_then(|file| file.sync_all())
                .and_then(|()| sync_parent(from))
                .unavailable(failed);
        };

        let mut checksum = flate2::CrcWriter::new(io::sink());
        let bytes = fs::File::open(from).and_then(|mut file| io::copy(&mut file, &mut checksum)).unavailable(failed)?;
        let file = StateFile { path: name.into(), name: String::new(), bytes, crc32: checksum.crc().sum() };
        if remote.wait(ef_store::send(from, &remote.root, &file))? == CreateOutcome::Theirs {
            return Err(Error::new(ErrorCode::Conflict, format!("{}: another object has this name", failed())));
        }
        fs::remove_file(from).unavailable(failed)
    }

    /// Durably gives a file another name. Returns false if it does not exist. Repeating an interrupted call completes it:
    /// a file that is already named `to` is taken to be its copy, so no other file may have that name.
    pub fn rename(&self, from: &str, to: &str) -> Result<bool> {
        match self {
            FileStore::Local(root) if self.exists(from)? => {
                let target = root.join(to);
                ef_store::create_output_directory(target.parent().unwrap_or(root))
                    .and_then(|()| fs::rename(root.join(from), &target))
                    .and_then(|()| sync_parent(&target))
                    .unavailable(|| format!("cannot publish `{}`", self.show(to)))?;
                Ok(true)
            }
            FileStore::Local(_) => Ok(false),
            FileStore::Remote(remote) => {
                // A second copy would change the modification time, and a monitoring source would read the file again.
                let target = remote.object(to)?;
                let store = &remote.root.store;
                let renamed = remote.request(from, async |object| match store.head(&target).await {
                    Ok(_) => store.delete(object).await,
                    Err(object_store::Error::NotFound { .. }) => store.rename(object, &target).await,
                    Err(error) => Err(error),
                })?;
                Ok(renamed.is_some())
            }
        }
    }

    /// Creates an empty file, durably.
    pub fn touch(&self, name: &str) -> Result<()> {
        match self {
            FileStore::Local(root) => fs::write(root.join(name), "")
                .and_then(|()| sync_parent(&root.join(name)))
                .unavailable(|| format!("cannot write `{}`", self.show(name))),
            FileStore::Remote(remote) => {
                remote.request_in_bucket(name, async |object| remote.root.store.put(object, "".into()).await).map(drop)
            }
        }
    }

    /// Succeeds if the file does not exist.
    pub fn delete(&self, name: &str) -> Result<()> {
        match self {
            FileStore::Local(root) => match fs::remove_file(root.join(name)) {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                deleted => deleted.unavailable(|| format!("cannot delete `{}`", self.show(name))),
            },
            FileStore::Remote(remote) => {
                remote.request(name, async |object| remote.root.store.delete(object).await).map(drop)
            }
        }
    }
}

fn sync_parent(file: &Path) -> io::Result<()> {
    file.parent().map_or(Ok(()), ef_store::sync_directory)
}
