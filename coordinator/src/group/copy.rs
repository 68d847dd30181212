//! Keeps the copy of the cluster's metadata in the state store current, while this coordinator is the leader.
//!
//! Changes do not wait for the copy, so the cluster keeps working while the store is down; only the response to a
//! revocation does. Checkpoints cause no copy: a restore finds them in the store.

use super::copy_store::{FORMAT, MetadataCopy, MetadataStore};
use super::{GroupMember, lock, parent};
use crate::audit;
use crate::manifests::describe_expulsion;
use crate::meta::ClusterMetadata;
use crate::security::remembers_tls;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::plan::Plan;
use ef_store::StoreOptions;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The minimum time between two copies. Each megabyte of metadata adds `PAUSE_PER_MB`, which bounds the CPU time spent.
const PAUSE: Duration = Duration::from_millis(500);
const PAUSE_PER_MB: Duration = Duration::from_millis(500);
/// The maximum pause after failures.
const RETRY_MAX: Duration = Duration::from_secs(60);
/// How often an idle leader checks whether the cluster has been restored elsewhere.
const CHECK: Duration = Duration::from_secs(60);

/// The audit log is stored in parts of this size, so that a copy does not repeat all of it.
const AUDIT_PART_BYTES: u64 = 256 << 10;

/// The writer of the copies.
struct CopyWriter {
    member: Arc<GroupMember>,
    /// The names of the audit log's complete parts, which are in the store.
    audit_parts: Vec<String>,
}

pub async fn run(member: Arc<GroupMember>) {
    let mut replica = member.parts.replica.clone();
    let mut writer = CopyWriter { member: member.clone(), audit_parts: Vec::new() };
    let mut copied = None;
    let mut retry = PAUSE;

    loop {
        let is_due = replica.wait_for(|replica| replica.leading.is_some() && Some(replica.changes) != copied);
        let outcome = match timeout(CHECK, async { is_due.await.map(|replica| replica.changes) }).await {
            Ok(Ok(changes)) => writer.write().await.inspect(|_| copied = Some(changes)),
            Ok(Err(_)) => return,
            Err(_) if member.replica().leading.is_some() => writer.list().await.map(|_| 0),
            Err(_) => Ok(0),
        };

        let failure = outcome.as_ref().err().filter(|error| error.code != ErrorCode::NotLeader);
        let before = std::mem::replace(&mut *lock(&member.copy_failure), failure.map(|error| error.message.clone()));
        member.publish();
        match failure {
            Some(error) if error.kind == Some(ErrorKind::Expelled) => return member.fail(error.clone()),
            Some(error) if before.is_none() => {
                tracing::warn!(%error, "cannot copy the cluster's metadata to the state store")
            }
            _ => {}
        }

        retry = if outcome.is_ok() { PAUSE } else { (retry * 2).min(RETRY_MAX) };
        sleep(retry + PAUSE_PER_MB * (outcome.unwrap_or(0) >> 20) as u32).await;
    }
}

impl CopyWriter {
    /// Opens the store and lists its copies. Fails if one is of a later generation than this coordinator.
    async fn list(&self) -> Result<(MetadataStore, Vec<super::copy_store::CopyName>), Error> {
        let identity = &self.member.parts.identity;
        let state = &self.member.parts.settings.state;
        let store = self.member.open_store()?;
        let listed = store.list().await?;
        if listed.last().is_some_and(|newest| newest.generation > identity.file.generation) {
            return Err(describe_expulsion(state));
        }
        Ok((store, listed))
    }

    async fn metadata(&self) -> Result<ClusterMetadata, Error> {
        self.member.parts.leader.get_metadata().await
    }

    /// Writes a copy and returns its size.
    async fn write(&mut self) -> Result<usize, Error> {
        let member = self.member.clone();
        let parts = &member.parts;
        let key = &member.parts.identity.key;

        // The store's endpoint and credentials may be only in the jobs' SQL.
        if parts.settings.state.contains("://") {
            let jobs = self.metadata().await?.jobs.into_values().filter(|job| job.state_root == parts.settings.state);
            let plan = jobs
                .max_by_key(|job| (!job.state.has_ended(), job.submitted_at_ms))
                .and_then(|job| Plan::decode(&job.plan).ok());
            *lock(&member.store_options) =
                plan.and_then(|plan| StoreOptions::parse(&plan.config).ok()).unwrap_or_default();
        }

        let (store, listed) = self.list().await?;
        let metadata = self.metadata().await?;
        store.set_replicated(metadata.group.members.len() > 1).await?;
        let audit_tail = loop {
            let part = audit_part(&parts.data_dir, self.audit_parts.len() as u64)?;
            if (part.len() as u64) < AUDIT_PART_BYTES {
                break part;
            }
            self.audit_parts.push(store.write_audit(key, part).await?);
        };

        let copy = MetadataCopy {
            format: FORMAT,
            written_at_ms: (parts.clocks.wall)(),
            state: parts.settings.state.clone(),
            metadata,
            authority: crate::security::load_authority(&parts.data_dir)?,
            always_tls: remembers_tls(&parts.data_dir),
            parent: parent::read_files(&parts.data_dir),
            audit_parts: self.audit_parts.clone(),
            audit_tail,
        };
        let audit_index = copy.metadata.audit.index;
        let bytes = store.write(key, &listed, parts.identity.file.generation, copy).await?;
        *lock(&member.copied_audit_index) = Some(audit_index);
        Ok(bytes)
    }
}

fn audit_part(data_dir: &Path, number: u64) -> Result<Vec<u8>, Error> {
    let path = data_dir.join(audit::FILE);
    let mut part = Vec::new();
    let mut read = || {
        let mut file = std::fs::File::open(&path)?;
        file.seek(SeekFrom::Start(number * AUDIT_PART_BYTES))?;
        file.take(AUDIT_PART_BYTES).read_to_end(&mut part)
    };
    read().map_err(|e| Error::new(ErrorCode::Unavailable, format!("cannot read {}: {e}", path.display())))?;
    Ok(part)
}
