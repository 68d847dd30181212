//! Continues a cluster that has lost its majority with one coordinator: from the copy in the state store (`restore`), or
//! from one surviving data directory (`recover`).
//!
//! Both start a new generation of the cluster (see `fencing`), and record it in the state store before they change the data
//! directory.

use super::copy_store::{self, CopyName, FORMAT, MetadataCopy, MetadataStore};
use super::identity::{GroupIdentity, MemberFile, MemberStage, has_log, load_key, read_key, save_key};
use super::{fencing, parent, stored_jobs};
use crate::audit::{self, AuditLog};
use crate::meta::{ClusterMetadata, MetaCommand};
use crate::raft::{self, StoppedLog};
use crate::security::{guards_loopback, load_authority, remembers_tls, store_authority};
use crate::{leader, manifests};
use ef_proto::error::{Error, ErrorCode};
use ef_store::{RetryBudget, StoreLocation, StoreOptions, StoreRoot};
use ef_tls::{ClusterKey, write_private};
use std::path::Path;

const RESTORE_REMEDY: &str = "To join that cluster, start with --peer instead of --restore. To test a restore, run \
    `ef-coordinator check-restore`. To replace the cluster, stop its coordinators and workers, or give --restore with --force-restore";
const RECOVER_REMEDY: &str =
    "It has not lost its majority: start this coordinator as usual, or give --force to expel the others";

pub(super) fn read_given_key(key_file: &Path) -> Result<ClusterKey, Error> {
    let shown = key_file.display();
    read_key(key_file)?
        .ok_or_else(|| Error::invalid(format!("`{shown}` does not exist; give the path of a copy of `cluster.key`")))
}

/// Returns the cluster's store, the names of its copies, and the newest copy with its jobs moved to `state`.
pub(super) async fn read_newest_copy(
    state: &str,
    key: &ClusterKey,
    now_ms: u64,
) -> Result<(MetadataStore, Vec<CopyName>, MetadataCopy), Error> {
    let store = MetadataStore::open(state, &StoreOptions::default(), &key.cluster_id())?;
    let listed = store.list().await?;
    let Some(newest) = listed.last().copied() else { return Err(no_copy(state, key).await) };

    let mut copy = store.read(key, newest).await?;
    relocate(&mut copy.metadata, &copy.state, state, now_ms);
    Ok((store, listed, copy))
}

/// Prepares an empty data directory for the cluster whose key was created beforehand, and restores that cluster if `state`
/// has it.
pub async fn found_with_key(
    data_dir: &Path,
    state: &str,
    key_file: &Path,
    name: Option<&str>,
    now_ms: u64,
) -> Result<(), Error> {
    let Some(key) = read_key(key_file)?.filter(|_| !has_log(data_dir)) else { return Ok(()) };
    if MetadataStore::open(state, &StoreOptions::default(), &key.cluster_id())?.newest().await?.is_none() {
        return save_key(data_dir, &key);
    }
    // The other coordinators of a replicated cluster may still run. `first_start` then names the choices.
    let root = StoreRoot::open(&StoreLocation::parse(state)?, &StoreOptions::default(), RetryBudget::Brief)?;
    if copy_store::replicated_clusters(&root).await?.contains(&key.cluster_id()) {
        Ok(())
    } else {
        restore(data_dir, state, key_file, name, false, now_ms).await
    }
}

/// Fills an empty data directory from the newest copy in `state`. Does nothing if the directory has this cluster already.
pub async fn restore(
    data_dir: &Path,
    state: &str,
    key_file: &Path,
    name: Option<&str>,
    force: bool,
    now_ms: u64,
) -> Result<(), Error> {
    let key = read_given_key(key_file)?;
    if has_log(data_dir) {
        if load_key(data_dir)? != Some(key) {
            let shown = data_dir.display();
            return Err(Error::invalid(format!(
                "--restore: `{shown}` belongs to another cluster; restore into an empty directory"
            )));
        }
        tracing::info!("--restore is ignored, because the data directory already has this cluster's replicated log");
        return Ok(());
    }

    if !force {
        let (store, _, copy) = read_newest_copy(state, &key, now_ms).await?;
        fencing::check_no_leader(&store, &copy.metadata, RESTORE_REMEDY).await?;
    }
    let (store, listed, mut copy) = read_newest_copy(state, &key, now_ms).await?;
    let age_s = now_ms.saturating_sub(copy.written_at_ms) / 1000;
    // The audit log may have grown between the snapshot of the metadata and the upload.
    let audit = store.read_audit(&key, &copy).await?;
    let is_known = |line: &&str| {
        line.ends_with('\n') && audit::index_of(line).is_none_or(|index| index <= copy.metadata.audit.index)
    };
    let audit: String = String::from_utf8_lossy(&audit).split_inclusive('\n').filter(is_known).collect();

    let generation = listed.last().map_or(0, |newest| newest.generation) + 1;
    let file = MemberFile { generation, ..MemberFile::new(name, MemberStage::Alone)? };
    fencing::write_fences(&store, &copy.metadata, generation).await?;
    copy.metadata.group.restart_with(file.node);
    stored_jobs::resume_all(&mut copy.metadata, now_ms).await?;
    warn_of_unknown_jobs(state, &copy.metadata).await?;

    let authority = copy.authority.clone();
    let always_tls = copy.always_tls;
    let parent = copy.parent.clone();
    let index = copy.metadata.audit.index + 1;
    let metadata = copy.metadata.encode();
    store.write(&key, &listed, file.generation, MetadataCopy { state: state.into(), ..copy }).await?;
    file.save(data_dir)?;
    save_key(data_dir, &key)?;
    authority.iter().try_for_each(|authority| store_authority(data_dir, authority))?;
    guards_loopback(data_dir, always_tls, false)?;
    parent::write_files(data_dir, &parent)?;
    write_private(&data_dir.join(audit::FILE), &audit)?;
    raft::create_from_snapshot(&data_dir.join("log"), file.node, index, metadata)?;
    tracing::info!("the cluster is restored from the copy of its metadata that was written {age_s} s ago");
    Ok(())
}

/// Makes a stopped coordinator's data directory the only voter of its cluster, and returns a report for the user.
pub async fn recover(data_dir: &Path, state: &str, force: bool, now_ms: u64) -> Result<String, Error> {
    if !has_log(data_dir) {
        return Err(Error::invalid(format!("`{}` has no replicated log; use --restore instead", data_dir.display())));
    }
    let identity = GroupIdentity::open(data_dir, None)?;
    let key = &identity.key;
    let log = StoppedLog::open(&data_dir.join("log"), identity.node)?;
    let mut metadata = leader::replay(log.contents()?, &mut AuditLog::open(&data_dir.join(audit::FILE))?)?;
    let store = MetadataStore::open(state, &StoreOptions::default(), &key.cluster_id())?;
    let listed = store.list().await?;
    let Some(newest) = listed.last().copied() else { return Err(no_copy(state, key).await) };
    let shared = metadata.group.state.clone();
    relocate(&mut metadata, &shared, state, now_ms);
    if !force {
        fencing::check_no_leader(&store, &metadata, RECOVER_REMEDY).await?;
        check_not_behind(&store, &identity, newest, &metadata).await?;
    }
    let others =
        metadata.group.staying().filter(|(node, _)| *node != identity.node).map(|(_, it)| format!("`{}`", it.name));
    let others = others.collect::<Vec<_>>().join(", ");

    let generation = newest.generation.max(identity.file.generation) + 1;
    fencing::write_fences(&store, &metadata, generation).await?;
    metadata.group.restart_with(identity.node);
    stored_jobs::resume_all(&mut metadata, now_ms).await?;
    warn_of_unknown_jobs(state, &metadata).await?;

    let audit_path = data_dir.join(audit::FILE);
    let unreadable = |e| Error::new(ErrorCode::Unavailable, format!("cannot read {}: {e}", audit_path.display()));
    let encoded = metadata.encode();
    let audit_tail = std::fs::read(&audit_path).map_err(unreadable)?;
    let copy = MetadataCopy {
        format: FORMAT,
        written_at_ms: now_ms,
        state: state.into(),
        metadata,
        authority: load_authority(data_dir)?,
        always_tls: remembers_tls(data_dir),
        parent: parent::read_files(data_dir),
        audit_parts: Vec::new(),
        audit_tail,
    };
    store.write(key, &listed, generation, copy).await?;
    // The stage stays, so that a command line with --peer keeps working.
    MemberFile { generation, ..identity.file.clone() }.save(data_dir)?;
    log.continue_alone(encoded)?;
    let removed = if others.is_empty() {
        String::new()
    } else {
        format!("The data directories of {others} are refused from now on.\n")
    };
    Ok(format!(
        "Coordinator `{}` is now the only voter of its cluster. Start it, then let new coordinators join.\n{removed}Jobs \
         continue from their newest checkpoints. Changes that had not reached this coordinator are lost: check `efctl audit`.\n",
        identity.name
    ))
}

async fn check_not_behind(
    store: &MetadataStore,
    identity: &GroupIdentity,
    newest: CopyName,
    own: &ClusterMetadata,
) -> Result<(), Error> {
    let copy = store.read(&identity.key, newest).await?;
    if (newest.generation, copy.metadata.audit.index) <= (identity.file.generation, own.audit.index) {
        return Ok(());
    }
    let message = "the copy in the state store has changes that this data directory lacks; recover from another coordinator's \
         directory, start with --restore, or give --force to lose those changes";
    Err(Error::new(ErrorCode::Conflict, message))
}

async fn no_copy(state: &str, key: &ClusterKey) -> Error {
    let found = match copy_store::clusters(state).await.unwrap_or_default().join(", ") {
        none if none.is_empty() => "no copy of any cluster".into(),
        ids => format!("only copies of the clusters {ids}"),
    };
    Error::new(ErrorCode::NotFound, format!("the key is for cluster {}, but `{state}` has {found}", key.cluster_id()))
}

/// Moves the jobs of the store `from` to the store `to`, which is a replica of it.
fn relocate(meta: &mut ClusterMetadata, from: &str, to: &str, at_ms: u64) {
    let is_from = |root: &str| root.trim_end_matches('/') == from.trim_end_matches('/');
    let moved: Vec<_> =
        meta.jobs.values().filter(|job| is_from(&job.state_root) && !is_from(to)).map(|job| job.id.clone()).collect();
    moved.into_iter().for_each(|job| meta.apply(MetaCommand::Relocate { job, at_ms, state: to.into() }));
}

async fn warn_of_unknown_jobs(state: &str, meta: &ClusterMetadata) -> Result<(), Error> {
    let root = StoreRoot::open(&StoreLocation::parse(state)?, &StoreOptions::default(), RetryBudget::Brief)?;
    let unknown = manifests::jobs(&root).await?.into_iter().filter(|job| !meta.jobs.contains_key(job));
    let unknown: Vec<String> = unknown.map(|job| job.0).collect();
    if let Some(first) = unknown.first() {
        tracing::warn!(
            "`{state}/jobs` has {} jobs that this cluster does not list, such as `{first}`; they ended long ago, belong to \
             another cluster, or were submitted after the last copy",
            unknown.len()
        );
    }
    Ok(())
}
