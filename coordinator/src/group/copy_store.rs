//! The copies of a cluster's metadata in its state store. Below `cluster/ID`:
//!
//! | object | contents |
//! |---|---|
//! | `metadata/GENERATION-NUMBER` | a [`MetadataCopy`] as gzipped JSON, sealed with the cluster key. The newest three are kept |
//! | `audit/HASH` | a part of the audit log, sealed |
//! | `replicated` | empty; exists while the cluster has several coordinators |
//! | `generations/GENERATION` | empty; fences the generation before it |
//! | `probe` | empty; created before a restore, and deleted by a leader to show that it is running |
//!
//! Objects are only created. A writer lists the copies before it reads the state that it writes, so a deposed leader's
//! outdated copy never becomes the newest.

use super::parent::ParentFiles;
use crate::manifests::fence_path;
use crate::meta::ClusterMetadata;
use ef_proto::error::{Error, ErrorCode};
use ef_store::{CreateOutcome, RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use ef_tls::{CertificateAuthority, ClusterKey, fingerprint};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde::{Deserialize, Serialize};
use std::io::Read;

const CLUSTERS: &str = "cluster";
const COPIES: &str = "metadata";
const REPLICATED: &str = "replicated";
const PROBE: &str = "probe";
const KEPT: usize = 3;
const COPY: &str = "copy of the cluster's metadata";
const AUDIT: &str = "copy of the audit log";

pub const FORMAT: u32 = 1;

/// Everything that a coordinator needs to continue a cluster, except the jobs' checkpoints.
#[derive(Serialize, Deserialize)]
pub struct MetadataCopy {
    pub format: u32,
    pub written_at_ms: u64,
    /// The cluster's `--state-dir`.
    pub state: String,
    pub metadata: ClusterMetadata,
    pub authority: Option<CertificateAuthority>,
    /// The coordinator required a login on loopback addresses too.
    pub always_tls: bool,
    pub parent: ParentFiles,
    /// The audit log: the names of its parts in order, and the bytes after them.
    pub audit_parts: Vec<String>,
    #[serde(with = "crate::meta::hex")]
    pub audit_tail: Vec<u8>,
}

/// The name of a copy. Later copies have higher names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyName {
    pub generation: u64,
    pub number: u64,
}

impl CopyName {
    fn path(self) -> String {
        format!("{COPIES}/{:010}-{:020}", self.generation, self.number)
    }

    fn parse(path: &str) -> Option<CopyName> {
        let (generation, number) = path.strip_prefix(COPIES)?.strip_prefix('/')?.split_once('-')?;
        Some(CopyName { generation: generation.parse().ok()?, number: number.parse().ok()? })
    }
}

/// One cluster's directory in the state store.
pub struct MetadataStore(StoreRoot);

fn open(state: &str, options: &StoreOptions) -> Result<StoreRoot, Error> {
    match StoreLocation::parse(state)? {
        // Opening would create the directory, and hide that a shared one is not mounted.
        StoreLocation::Directory(path) if !path.is_dir() => {
            Err(Error::new(ErrorCode::Unavailable, format!("`{state}` does not exist")))
        }
        location => StoreRoot::open(&location, options, RetryBudget::Brief),
    }
}

/// The ids of the clusters that have copies in a state store.
pub async fn clusters(state: &str) -> Result<Vec<String>, Error> {
    open(state, &StoreOptions::default())?.directories(CLUSTERS).await
}

/// The ids of the clusters in a state store that have several coordinators.
pub async fn replicated_clusters(state: &StoreRoot) -> Result<Vec<String>, Error> {
    let mut replicated = Vec::new();
    for cluster in state.directories(CLUSTERS).await? {
        if state.exists(&format!("{CLUSTERS}/{cluster}/{REPLICATED}")).await? {
            replicated.push(cluster);
        }
    }
    Ok(replicated)
}

impl MetadataStore {
    pub fn open(state: &str, options: &StoreOptions, cluster: &str) -> Result<MetadataStore, Error> {
        Ok(MetadataStore(open(state, options)?.below(CLUSTERS).below(cluster)))
    }

    /// All copies, oldest first.
    pub async fn list(&self) -> Result<Vec<CopyName>, Error> {
        let mut names: Vec<CopyName> =
            self.0.names(COPIES).await?.iter().filter_map(|path| CopyName::parse(path)).collect();
        names.sort();
        Ok(names)
    }

    pub async fn newest(&self) -> Result<Option<CopyName>, Error> {
        Ok(self.list().await?.pop())
    }

    pub async fn read(&self, key: &ClusterKey, name: CopyName) -> Result<MetadataCopy, Error> {
        let damaged = |what: &dyn std::fmt::Display| {
            let path = self.0.show(&name.path());
            Error::corrupt(format!("`{path}`: {what}; delete it to use the copy before it"))
        };
        let packed = key.open(COPY, &self.0.read(&name.path()).await?).map_err(|e| damaged(&e))?;
        let mut json = Vec::new();
        GzDecoder::new(&packed[..]).read_to_end(&mut json).map_err(|e| damaged(&e))?;
        // The parser's message could quote a secret.
        let copy = serde_json::from_slice::<MetadataCopy>(&json).ok().filter(|copy| copy.format == FORMAT);
        copy.ok_or_else(|| damaged(&"this version of EdgeFlow cannot read the copy"))
    }

    /// Writes the copy that follows the `listed` ones, deletes old ones, and returns its size.
    pub async fn write(
        &self,
        key: &ClusterKey,
        listed: &[CopyName],
        generation: u64,
        copy: MetadataCopy,
    ) -> Result<usize, Error> {
        let name = CopyName { generation, number: listed.last().map_or(0, |newest| newest.number) + 1 };
        let key = key.clone();
        let encode = move || {
            let json = serde_json::to_vec(&copy).expect("plain data always serializes");
            let mut packed = Vec::new();
            GzEncoder::new(&json[..], Compression::fast())
                .read_to_end(&mut packed)
                .expect("reading from memory cannot fail");
            Ok::<_, Error>((key.seal(COPY, packed)?, json.len()))
        };

        let encoded = tokio::task::spawn_blocking(encode).await;
        let (sealed, bytes) = encoded.map_err(|e| Error::new(ErrorCode::Internal, e.to_string()))??;
        if self.0.create(&name.path(), sealed.into()).await? == CreateOutcome::Theirs {
            return Err(Error::new(ErrorCode::Conflict, "another coordinator has written a copy at the same time"));
        }

        for old in listed.iter().rev().skip(KEPT - 1) {
            self.0.delete(&old.path()).await?;
        }
        Ok(bytes)
    }

    pub async fn set_replicated(&self, is_replicated: bool) -> Result<(), Error> {
        self.set_marker(REPLICATED, is_replicated).await
    }

    pub async fn set_probe(&self, is_present: bool) -> Result<(), Error> {
        self.set_marker(PROBE, is_present).await
    }

    pub async fn has_probe(&self) -> Result<bool, Error> {
        self.0.exists(PROBE).await
    }

    pub async fn write_fence(&self, generation: u64) -> Result<(), Error> {
        self.set_marker(&fence_path(generation), true).await
    }

    /// Whether a generation after this one has begun.
    pub async fn is_fenced(&self, generation: u64) -> Result<bool, Error> {
        self.0.exists(&fence_path(generation + 1)).await
    }

    async fn set_marker(&self, name: &str, is_present: bool) -> Result<(), Error> {
        match (self.0.exists(name).await?, is_present) {
            (false, true) => self.0.create(name, Default::default()).await.map(drop),
            (true, false) => self.0.delete(name).await,
            _ => Ok(()),
        }
    }

    /// Stores a part of the audit log unless it is there already, and returns its name.
    pub async fn write_audit(&self, key: &ClusterKey, part: Vec<u8>) -> Result<String, Error> {
        let name = crate::meta::hex::encode(&fingerprint(&part).0);
        if !self.0.exists(&format!("audit/{name}")).await? {
            self.0.create(&format!("audit/{name}"), key.seal(AUDIT, part)?.into()).await?;
        }
        Ok(name)
    }

    pub async fn read_audit(&self, key: &ClusterKey, copy: &MetadataCopy) -> Result<Vec<u8>, Error> {
        let mut all = Vec::new();
        for name in &copy.audit_parts {
            all.extend(key.open(AUDIT, &self.0.read(&format!("audit/{name}")).await?)?);
        }
        Ok([&all[..], &copy.audit_tail].concat())
    }
}
