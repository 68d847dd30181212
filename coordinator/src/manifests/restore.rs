//! Loads a checkpoint that the user specifies by path or URL, from this job's root or from another job's.

use super::{ManifestStore, Result, decode};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::Epoch;
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use std::path::Path;

impl ManifestStore {
    /// Loads the checkpoint at `.../chk/<epoch>` or `.../chk/<epoch>/manifest`, from a directory or an object store. If
    /// it belongs to another job, its files are copied into this job's directory under `state`, so that later
    /// checkpoints can reuse them.
    pub async fn load(&self, location: &str, state: &StoreLocation, options: &StoreOptions) -> Result<Manifest> {
        let (given, epoch) = split_checkpoint_path(location).ok_or_else(|| {
            Error::invalid(format!(
                "`{location}` is not a checkpoint; a path like `.../chk/00000000000000000042` is expected"
            ))
        })?;
        let given = StoreLocation::parse(given)?;
        let missing = |shown: &str| Error::new(ErrorCode::NotFound, format!("`{shown}` does not exist"));
        if let StoreLocation::Directory(directory) = &given
            && !directory.is_dir()
        {
            return Err(missing(location));
        }

        let root = StoreRoot::open(&given, options, RetryBudget::Full)?;
        let shown = format!("{given}/{}", path::manifest(epoch));
        let bytes = root.read(&path::manifest(epoch)).await.map_err(|e| match e.code {
            ErrorCode::NotFound => missing(&shown),
            _ => e,
        })?;
        let manifest = decode(&bytes, epoch, &shown)?;
        if !self.is_at(&given, state) {
            ef_store::copy(&root, &self.root, manifest.files()).await?;
        }
        Ok(manifest)
    }

    /// Whether `place` is this job's own checkpoint directory.
    fn is_at(&self, place: &StoreLocation, state: &StoreLocation) -> bool {
        let canonical = |path: &Path| std::fs::canonicalize(path).ok();
        match (place, state) {
            (StoreLocation::Directory(place), _) => self.root.local.as_deref().and_then(canonical) == canonical(place),
            (StoreLocation::Remote(place), StoreLocation::Remote(state)) => {
                place.bucket == state.bucket && place.prefix == self.root.prefix
            }
            _ => false,
        }
    }
}

/// Splits a checkpoint's path into the job's checkpoint directory and the checkpoint id (epoch).
pub fn split_checkpoint_path(location: &str) -> Option<(&str, Epoch)> {
    let directory = location.trim_end_matches('/');
    let directory = directory.strip_suffix("/manifest").unwrap_or(directory);
    let (chk, digits) = directory.rsplit_once('/')?;
    let epoch = path::manifest_epoch(&format!("chk/{digits}/manifest"))?;
    match chk.strip_suffix("chk")? {
        "" => Some((".", epoch)),
        root => Some((root.strip_suffix('/')?, epoch)),
    }
}
