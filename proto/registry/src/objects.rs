//! Reads and creates the model registry's objects in a directory or object store.

#[cfg(test)]
mod tests;

use crate::changes::{GateVerdict, ModelChangeBuilder, champion};
use crate::{Result, signature};
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::model::{CHAMPION, check_name};
use ef_proto::plan::PublishPolicy;
use ef_proto::wire::generated::control::{ChangeModelRequest, ModelChange, ModelDescription, ModelVersion};
use ef_store::{CreateOutcome, RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum size of a model file, which is held in memory while it is stored or loaded.
pub const FILE_BYTES_MAX: u64 = 256 << 20;

/// When a checkpoint commit is retried after a crash, this many of the newest model versions are searched for the one
/// that it may already have stored.
const REPEATS_WITHIN: u32 = 100;

/// Maximum number of change log entries returned as a model's history, and of versions in a model's description.
const HISTORY_MAX: u32 = 1000;
const DESCRIBED: u32 = 10;

/// Directory names of a model's two numbered series: versions and log entries.
const VERSIONS: &str = "v";
const LOG: &str = "log";

/// A handle to the model versions, change logs and model files in a directory or object store.
#[derive(Clone, Debug)]
pub struct ModelRegistry {
    root: StoreRoot,
    /// A cache of the highest model version or change log entry number seen so far, keyed by the directory that holds
    /// the numbered files.
    seen: Arc<Mutex<BTreeMap<String, u32>>>,
}

/// Returns the SHA-256 digest in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

fn directory(model: &str, series: &str) -> Result<String> {
    check_name("model", model).map_err(Error::invalid)?;
    Ok(format!("models/{model}/{series}"))
}

fn numbered(model: &str, series: &str, number: u32) -> Result<String> {
    Ok(format!("{}/{number:08}.json", directory(model, series)?))
}

fn blob_path(sha256: &str) -> Result<String> {
    if sha256.len() == 64 && sha256.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        Ok(format!("blobs/sha256/{sha256}"))
    } else {
        Err(Error::invalid("the model's sha256 is not valid: 64 hexadecimal digits in lower case are expected"))
    }
}

async fn hashed(bytes: Bytes) -> Result<String> {
    let hashing = tokio::task::spawn_blocking(move || sha256(&bytes));
    hashing.await.map_err(|e| Error::new(ErrorCode::Internal, format!("hashing a model: {e}")))
}

impl ModelRegistry {
    /// Opens the registry at `location`, a directory or URL.
    pub fn open(location: &str, options: &StoreOptions) -> Result<ModelRegistry> {
        let root = StoreRoot::open(&StoreLocation::parse(location)?, options, RetryBudget::Full)?;
        Ok(ModelRegistry { root, seen: Arc::default() })
    }

    pub fn is_local(&self) -> bool {
        self.root.local.is_some()
    }

    pub async fn models(&self) -> Result<Vec<String>> {
        let mut names = self.root.directories("models").await?;
        names.retain(|name| check_name("model", name).is_ok());
        Ok(names)
    }

    async fn numbers(&self, model: &str, series: &str) -> Result<BTreeSet<u32>> {
        let names = self.root.names(&directory(model, series)?).await?;
        Ok(names.iter().filter_map(|name| name.rsplit('/').next()?.strip_suffix(".json")?.parse().ok()).collect())
    }

    /// The highest number among a model's versions or log entries, as selected by `series`; 0 if there are none. Only
    /// the first call lists the directory.
    async fn last(&self, model: &str, series: &str) -> Result<u32> {
        let directory = directory(model, series)?;
        let seen = || self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        let known = seen().get(&directory).copied();
        let mut last = match known {
            Some(last) => last,
            None => self.numbers(model, series).await?.last().copied().unwrap_or(0),
        };
        while self.root.exists(&numbered(model, series, last + 1)?).await? {
            last += 1;
        }

        if last > 0 {
            seen().insert(directory, last);
        }
        Ok(last)
    }

    async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let bytes = self.root.read(path).await?;
        let damaged = |reason: &dyn std::fmt::Display| {
            Error::corrupt(format!("`{}` is damaged: {reason}; copy it from a backup", self.root.show(path)))
        };
        let content = ef_store::verify_checksum(&bytes).ok_or_else(|| damaged(&"its checksum does not match"))?;
        serde_json::from_slice(content).map_err(|e| damaged(&e))
    }

    async fn create(&self, path: &str, value: &impl Serialize) -> Result<CreateOutcome> {
        self.root.create(path, ef_store::append_checksum(serde_json::to_vec(value).expect("plain data")).into()).await
    }

    pub async fn version(&self, model: &str, number: u32) -> Result<ModelVersion> {
        match self.read(&numbered(model, VERSIONS, number)?).await {
            Err(error) if error.code == ErrorCode::NotFound => {
                let last = self.check_known(model).await?;
                Err(Error::new(
                    ErrorCode::NotFound,
                    format!("model `{model}` has no version {number}; the newest is {last}"),
                ))
            }
            read => read,
        }
    }

    /// Finds the model's version with this number or alias.
    pub async fn find(&self, model: &str, version: &str) -> Result<ModelVersion> {
        if let Ok(number) = version.parse() {
            return self.version(model, number).await;
        }
        self.check_known(model).await?;
        let aliases = self.latest(model).await?.state.unwrap_or_default().aliases;
        let known = aliases.keys().cloned().collect::<Vec<_>>().join(", ");
        let accepted = if known.is_empty() { "a number".to_owned() } else { format!("a number, or one of: {known}") };
        let missing = || format!("model `{model}` has no alias `{version}`; accepted: {accepted}");
        self.version(model, *aliases.get(version).ok_or_else(|| Error::new(ErrorCode::NotFound, missing()))?).await
    }

    /// Returns the number of the model's newest version, or an error if the model does not exist.
    async fn check_known(&self, model: &str) -> Result<u32> {
        let last = self.last(model, VERSIONS).await?;
        if last > 0 {
            return Ok(last);
        }
        let known = self.models().await?;
        let others = if known.is_empty() { String::new() } else { format!(" (it has {})", known.join(", ")) };
        let message =
            format!("the registry has no model `{model}`{others}; `efctl model register {model} FILE` adds it");
        Err(Error::new(ErrorCode::NotFound, message))
    }

    /// Reads the file with this sha256 and verifies its digest.
    pub async fn file(&self, sha256: &str) -> Result<Bytes> {
        let path = blob_path(sha256)?;
        let bytes = self.root.read(&path).await?;
        if hashed(bytes.clone()).await? == sha256 {
            Ok(bytes)
        } else {
            Err(Error::corrupt(format!("`{}` is damaged: its sha256 does not match", self.root.show(&path))))
        }
    }

    pub async fn has_file(&self, sha256: &str) -> Result<bool> {
        self.root.exists(&blob_path(sha256)?).await
    }

    /// Stores a file, which must have the version's sha256 and length.
    pub async fn put_file(&self, version: &ModelVersion, bytes: Bytes) -> Result<()> {
        if bytes.len() as u64 != version.bytes || hashed(bytes.clone()).await? != version.sha256 {
            return Err(Error::corrupt(format!("the file of model `{}` was damaged in transfer", version.model)));
        }
        let path = blob_path(&version.sha256)?;
        if self.root.create(&path, bytes.clone()).await? == CreateOutcome::Theirs {
            // The stored model file does not match its digest, so it is corrupt: replace it with the verified file.
            self.root.delete(&path).await?;
            self.root.create(&path, bytes).await?;
        }
        Ok(())
    }

    /// Stores a model version under the next free version number.
    async fn add(&self, mut version: ModelVersion, bytes: Bytes) -> Result<ModelVersion> {
        directory(&version.model, VERSIONS)?;
        self.put_file(&version, bytes).await?;
        loop {
            version.number = self.last(&version.model, VERSIONS).await? + 1;
            if self.create(&numbered(&version.model, VERSIONS, version.number)?, &version).await? == CreateOutcome::Ours
            {
                return Ok(version);
            }
        }
    }

    /// Stores a model file uploaded by a user as a new version. The first version of a model becomes its champion, the
    /// version that jobs use by default.
    pub async fn register(&self, version: ModelVersion, bytes: Bytes, dry_run: bool) -> Result<ModelVersion> {
        if dry_run {
            return Ok(ModelVersion { number: self.last(&version.model, VERSIONS).await? + 1, ..version });
        }
        let version = self.add(version, bytes).await?;
        let entry = |next: ModelChangeBuilder| match champion(&next.state) {
            None => next.promote(CHAMPION, version.number).map(Some),
            Some(_) => Ok(Some(next.entry("REGISTER", format!("version {} is registered", version.number)))),
        };
        self.append(&version.model, &version.by, version.at_ms, entry).await?;
        Ok(version)
    }

    /// Stores a version that a job has learned, and applies its publish action (promote, roll out or only register)
    /// exactly once, even if the checkpoint's commit is retried.
    pub async fn publish(
        &self,
        version: ModelVersion,
        bytes: Bytes,
        publish: &PublishPolicy,
        verdict: &GateVerdict,
        now_ms: u64,
    ) -> Result<u32> {
        let model = version.model.clone();
        let version = match self.already_published(&version).await? {
            Some(known) => known,
            None => self.add(version, bytes).await?,
        };
        self.append(&model, &version.by, now_ms, |next| next.apply_verdict(version.number, publish, verdict)).await?;
        Ok(version.number)
    }

    /// Finds a learned version that was stored before a crash. A version of an event time window is the same in every run,
    /// and may be published before its checkpoint, so its window identifies it. Its `number` is where a replay expects it,
    /// or 0.
    async fn already_published(&self, version: &ModelVersion) -> Result<Option<ModelVersion>> {
        let last = self.last(&version.model, VERSIONS).await?;
        let end_ms = version.window_end_ms;
        let expected = Some(version.number).filter(|number| (1..last).contains(number));
        let mut unrelated = 0;

        for number in expected.into_iter().chain((1..=last).rev()) {
            let known = self.version(&version.model, number).await?;
            let is_same_origin =
                if end_ms == 0 { known.checkpoint == version.checkpoint } else { known.window_end_ms == end_ms };
            if is_same_origin && known.sha256 == version.sha256 {
                return Ok(Some(known));
            }
            let are_windows = end_ms != 0 && known.window_end_ms != 0;
            unrelated += u32::from(!are_windows);
            if are_windows && known.window_end_ms < end_ms && Some(number) != expected || unrelated == REPEATS_WITHIN {
                break;
            }
        }
        Ok(None)
    }

    /// The last entry of a model's change log; a default entry if the log is empty.
    pub async fn latest(&self, model: &str) -> Result<ModelChange> {
        let mut latest = ModelChange::default();
        self.refresh(model, &mut latest).await?;
        Ok(latest)
    }

    /// Updates `known` to the last entry of the model's change log. Needs only one request if there is no newer entry.
    pub async fn refresh(&self, model: &str, known: &mut ModelChange) -> Result<()> {
        let last = self.last(model, LOG).await?;
        if last > known.number {
            *known = ModelChange { number: last, ..self.read(&numbered(model, LOG, last)?).await? };
        }
        Ok(())
    }

    /// Appends the entry that `make` returns, if any, to the model's change log. Calls `make` again if another writer
    /// appended first.
    pub async fn append(
        &self,
        model: &str,
        by: &str,
        at_ms: u64,
        make: impl Fn(ModelChangeBuilder) -> Result<Option<ModelChange>>,
    ) -> Result<Option<ModelChange>> {
        loop {
            let Some(entry) = make(self.next(model, at_ms).await?)? else { return Ok(None) };
            let entry = ModelChange { by: by.into(), ..entry };
            if self.create(&numbered(model, LOG, entry.number)?, &entry).await? == CreateOutcome::Ours {
                return Ok(Some(entry));
            }
        }
    }

    async fn next(&self, model: &str, at_ms: u64) -> Result<ModelChangeBuilder> {
        let ModelChange { number, state, .. } = self.latest(model).await?;
        Ok(ModelChangeBuilder { model: model.into(), number: number + 1, at_ms, state: state.unwrap_or_default() })
    }

    /// Applies a user's request to promote a model version, start a rollout, or roll back.
    pub async fn change(&self, request: &ChangeModelRequest, by: &str, now_ms: u64) -> Result<ModelChange> {
        let model = &request.model;
        self.check_known(model).await?;
        let warning = if request.action == "rollback" { None } else { self.check_version(request).await? };
        let entry = |next: ModelChangeBuilder| -> Result<ModelChange> {
            let mut entry = next.requested(request)?;
            entry.message.extend(warning.iter().map(|warning| format!("; warning: {warning}")));
            Ok(entry)
        };
        if request.dry_run {
            return entry(self.next(model, now_ms).await?);
        }
        Ok(self.append(model, by, now_ms, |next| entry(next).map(Some)).await?.unwrap_or_default())
    }

    /// Checks that the requested version exists. Returns a warning if its inputs differ from those of the version that
    /// it replaces.
    async fn check_version(&self, request: &ChangeModelRequest) -> Result<Option<String>> {
        let new = self.version(&request.model, request.version).await?;
        let alias = if request.alias.is_empty() { CHAMPION } else { &request.alias };
        // Ignore errors: the alias may be new, and a damaged version must stay replaceable.
        let old = self.find(&request.model, alias).await.ok();
        Ok(old.and_then(|old| signature::mismatch(&new, &old)))
    }

    /// The newest entries of a model's log, the oldest first.
    pub async fn history(&self, model: &str, most: u32) -> Result<Vec<ModelChange>> {
        self.check_known(model).await?;
        let last = self.last(model, LOG).await?;
        let mut changes = Vec::new();
        for number in last.saturating_sub(most.min(HISTORY_MAX)) + 1..=last {
            match self.read(&numbered(model, LOG, number)?).await {
                // A site's mirror of the registry keeps only the newest log entries, so older ones may be missing.
                Err(error) if error.code == ErrorCode::NotFound => {}
                read => changes.push(read?),
            }
        }
        Ok(changes)
    }

    /// Returns a model's versions and state, without the list of jobs that use it.
    pub async fn describe(&self, model: &str) -> Result<ModelDescription> {
        self.described(model, DESCRIBED).await
    }

    /// All models, each with its newest version and those that have an alias.
    pub async fn list(&self) -> Result<Vec<ModelDescription>> {
        let mut all = Vec::new();
        for model in self.models().await? {
            match self.described(&model, 1).await {
                // The model's first version is still being stored.
                Err(error) if error.code == ErrorCode::NotFound => {}
                described => all.push(described?),
            }
        }
        Ok(all)
    }

    async fn described(&self, model: &str, newest: u32) -> Result<ModelDescription> {
        let last = self.check_known(model).await?;
        let change = self.latest(model).await?;
        let mut numbers: BTreeSet<u32> = (last.saturating_sub(newest) + 1..=last).collect();
        if let Some(state) = &change.state {
            numbers.extend(state.aliases.values().chain(state.rollout.iter().map(|rollout| &rollout.candidate)));
        }

        let mut versions = Vec::new();
        for number in numbers {
            match self.version(model, number).await {
                // A site's mirror of the registry has only the versions that the site needs, so others may be missing.
                Err(error) if error.code == ErrorCode::NotFound => {}
                read => versions.push(read?),
            }
        }
        Ok(ModelDescription { name: model.into(), versions, change: Some(change), ..ModelDescription::default() })
    }

    /// For a site's mirror of the registry: stores a version under the number that it has at the parent, replacing any
    /// version with that number.
    pub async fn mirror_version(&self, version: &ModelVersion) -> Result<()> {
        let path = numbered(&version.model, VERSIONS, version.number)?;
        if self.create(&path, version).await? == CreateOutcome::Theirs {
            self.root.delete(&path).await?;
            self.create(&path, version).await?;
        }
        let directory = directory(&version.model, VERSIONS)?;
        self.seen.lock().unwrap_or_else(PoisonError::into_inner).remove(&directory);
        Ok(())
    }

    /// Deletes all but the `newest` versions and change log entries of each model, but keeps the versions for which
    /// `is_needed` returns true. Used for a site's mirror of the registry, which has a single writer.
    pub async fn prune(&self, newest: usize, is_needed: impl Fn(&str, u32) -> bool) -> Result<()> {
        let mut files = BTreeSet::new();
        for model in self.models().await? {
            for number in self.numbers(&model, LOG).await?.into_iter().rev().skip(newest) {
                self.root.delete(&numbered(&model, LOG, number)?).await?;
            }
            for (age, number) in self.numbers(&model, VERSIONS).await?.into_iter().rev().enumerate() {
                if age < newest || is_needed(&model, number) {
                    files.insert(blob_path(&self.version(&model, number).await?.sha256)?);
                } else {
                    self.root.delete(&numbered(&model, VERSIONS, number)?).await?
                }
            }
        }

        for unused in self.root.names("blobs").await?.into_iter().filter(|path| !files.contains(path)) {
            self.root.delete(&unused).await?;
        }
        Ok(())
    }
}
