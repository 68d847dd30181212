//! Reads what the state store has of a cluster's active jobs, for a restore.

use crate::leader::texts::CheckpointLocation;
use crate::manifests::ManifestStore;
use crate::manifests::resume::{self, StoredCheckpoints};
use crate::meta::{ClusterMetadata, JobRecord};
use ef_proto::error::Error;

pub fn list_active(meta: &ClusterMetadata) -> impl Iterator<Item = &JobRecord> {
    meta.jobs.values().filter(|job| !job.state.has_ended())
}

/// Opens a job's directory without creating it. None if a file system has no such directory.
pub fn open_existing(job: &JobRecord) -> Result<Option<ManifestStore>, Error> {
    let location = CheckpointLocation::from_state_root(&job.state_root, &job.plan)?;
    if !location.may_hold_job(&job.id) {
        return Ok(None);
    }
    ManifestStore::open_shared(&location.open_store_root()?, job.id.clone()).map(Some)
}

pub fn add_job_context(job: &JobRecord, error: Error) -> Error {
    error.with_message(format!("cannot use the checkpoints of job `{}`: {error}", job.id))
}

/// Brings the metadata up to each job's newest checkpoint in the store.
pub async fn resume_all(meta: &mut ClusterMetadata, now_ms: u64) -> Result<(), Error> {
    let mut stored = Vec::new();
    for job in list_active(meta) {
        stored.push((job.id.clone(), read_checkpoints(job).await.map_err(|error| add_job_context(job, error))?));
    }

    resume::resume_all(meta, stored, now_ms);
    Ok(())
}

async fn read_checkpoints(job: &JobRecord) -> Result<StoredCheckpoints, Error> {
    let Some(store) = open_existing(job)? else { return Ok(StoredCheckpoints::default()) };
    let highest = store.highest_epoch().await?.unwrap_or_default();
    let epochs = store.list_restorable().await?;

    let newer = match epochs.last().filter(|epoch| job.latest_checkpoint().is_none_or(|known| known.epoch < **epoch)) {
        Some(epoch) => Some(store.read_manifest(*epoch).await?),
        None => None,
    };
    Ok(StoredCheckpoints { epochs, highest, newer })
}
