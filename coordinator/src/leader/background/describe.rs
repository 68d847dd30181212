//! Reads a checkpoint or a savepoint from the store, and describes its state.

use super::Result;
use crate::leader::core::DescribeTarget;
use crate::leader::mailbox::LeaderResponse;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::savepoint;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Epoch, JobId};
use ef_store::StoreOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

/// `location` is set for a checkpoint only. `job_names` holds the jobs that the caller may see.
pub async fn describe_stored_state(
    stores: Arc<CheckpointStores>,
    target: DescribeTarget,
    location: Option<Result<CheckpointLocation>>,
    job_names: BTreeMap<JobId, String>,
) -> Result<LeaderResponse> {
    let (manifest, path) = match target {
        DescribeTarget::Savepoint(_, path) => {
            let (_, manifest) = savepoint::load_root_and_manifest(&path, &StoreOptions::default()).await?;
            (manifest, path)
        }
        DescribeTarget::Checkpoint(request, job) => {
            let location =
                location.unwrap_or_else(|| Err(Error::new(ErrorCode::NotFound, "the job no longer exists")))?;
            let manifests = stores.open_job_store(&job, location).await?;
            let epoch = Epoch(request.epoch);
            let path = manifests.root().show(&ef_proto::checkpoint::path::manifest(epoch)).to_string();
            (manifests.read_manifest(epoch).await?, path)
        }
    };

    let mut description = crate::manifests::describe_manifest(&manifest);
    description.path = path;
    description.job_name = job_names.get(&manifest.job).cloned().unwrap_or_default();
    Ok(LeaderResponse::State(description))
}
