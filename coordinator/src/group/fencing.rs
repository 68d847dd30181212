//! One cluster owns a state store. A new generation of the cluster starts in this order:
//!
//! 1. It leaves a probe in the store. A running leader answers by deleting it, so no clocks need to agree.
//! 2. It writes fences: one for the cluster, and one beside each active job's checkpoints, which may be in another store.
//! 3. It chooses each job's newest manifest. The old leader checks the job's fence after writing a manifest and before deleting
//!    anything, so it has completed no later checkpoint, and will not delete this one. Before it restarts a job without a
//!    manifest that it has not recorded, it marks that manifest as abandoned, and checks the fence too.
//!
//! Every coordinator polls the cluster's fence, which also checks whether it reaches the store.

use super::copy_store::MetadataStore;
use super::stored_jobs::{add_job_context, list_active, open_existing};
use super::{GroupMember, lock};
use crate::leader::texts::CheckpointLocation;
use crate::manifests::{ManifestStore, describe_expulsion};
use crate::meta::{ClusterMetadata, JobRecord};
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use ef_proto::ids::Epoch;
use ef_store::StoreOptions;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a leader has to answer a probe. It covers an election, and one default checkpoint interval: a leader of release 0.2
/// shows itself only by its checkpoints.
const PROBE_TIME: Duration = Duration::from_secs(11);

/// Fails with [`ErrorCode::Conflict`] if the cluster has a running leader. `remedy` ends that error.
pub async fn check_no_leader(store: &MetadataStore, meta: &ClusterMetadata, remedy: &str) -> Result<(), Error> {
    tracing::info!("checking for {} s that the cluster has no running leader", PROBE_TIME.as_secs());
    let epochs = list_newest_epochs(meta).await?;
    let started = Instant::now();
    store.set_probe(true).await?;

    // A slow store is slow for the leader too.
    let deadline = Instant::now() + PROBE_TIME + 3 * started.elapsed();
    let mut is_answered = false;
    while !is_answered && Instant::now() < deadline {
        sleep(POLL_INTERVAL / 4).await;
        is_answered = !store.has_probe().await?;
    }

    store.set_probe(false).await?;
    if is_answered || list_newest_epochs(meta).await? != epochs {
        let message = format!("the cluster of this state store is running, so nothing was changed. {remedy}");
        return Err(Error::new(ErrorCode::Conflict, message));
    }
    Ok(())
}

async fn list_newest_epochs(meta: &ClusterMetadata) -> Result<Vec<Epoch>, Error> {
    let mut epochs = Vec::new();
    for job in list_active(meta) {
        if let Some(store) = open_existing(job).map_err(|error| add_job_context(job, error))? {
            epochs.extend(store.list_manifest_epochs().await.map_err(|error| add_job_context(job, error))?.pop());
        }
    }
    Ok(epochs)
}

/// Stops the generation before this one.
pub async fn write_fences(store: &MetadataStore, meta: &ClusterMetadata, generation: u64) -> Result<(), Error> {
    store.write_fence(generation).await?;
    for job in list_active(meta) {
        write_job_fence(job, generation).await.map_err(|error| add_job_context(job, error))?;
    }
    Ok(())
}

async fn write_job_fence(job: &JobRecord, generation: u64) -> Result<(), Error> {
    let root = CheckpointLocation::from_state_root(&job.state_root, &job.plan)?.open_store_root()?;
    ManifestStore::open_shared(&root, job.id.clone())?.write_fence(generation).await
}

/// Polls the store until this coordinator is fenced.
pub async fn watch_store(member: Arc<GroupMember>) {
    let mut opened = None;
    loop {
        sleep(POLL_INTERVAL).await;

        let polled = timeout(POLL_TIMEOUT, poll_store(&member, &mut opened)).await;
        match polled.unwrap_or_else(|_| Err(Error::new(ErrorCode::Unavailable, "the store does not answer"))) {
            Ok(()) => member.store_failures.store(0, Ordering::Relaxed),
            Err(error) if error.kind == Some(ErrorKind::Expelled) => return member.fail(error),
            Err(error) => {
                opened = None;
                if member.store_failures.fetch_add(1, Ordering::Relaxed) == 0 {
                    tracing::warn!(%error, "this coordinator cannot reach the state store");
                }
            }
        }
    }
}

/// `opened` keeps the store's connection and credentials between polls.
async fn poll_store(member: &GroupMember, opened: &mut Option<(StoreOptions, MetadataStore)>) -> Result<(), Error> {
    let state = &member.parts.settings.state;
    let options = lock(&member.store_options).clone();
    // A directory is opened each time, which notices that it is no longer mounted.
    let (_, store) = match opened.take().filter(|(known, _)| *known == options && state.contains("://")) {
        Some(known) => opened.insert(known),
        None => opened.insert((options, member.open_store()?)),
    };

    if store.is_fenced(member.parts.identity.generation()).await? {
        return Err(describe_expulsion(state));
    }
    if member.replica().leading.is_some() {
        store.set_probe(false).await?;
    }
    Ok(())
}
