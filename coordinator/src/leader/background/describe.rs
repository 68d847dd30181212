//! Reads a checkpoint or a savepoint from the store, and describes its state.

use super::Result;
use super::explain::show;
use crate::leader::core::DescribeTarget;
use crate::leader::mailbox::LeaderResponse;
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::manifests::savepoint;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::{Epoch, JobId};
use ef_proto::wire::generated::control::*;
use ef_store::StoreOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

pub async fn describe(
    stores: Arc<CheckpointStores>,
    what: DescribeTarget,
    place: Option<Result<CheckpointLocation>>,
    names: BTreeMap<JobId, String>,
) -> Result<LeaderResponse> {
    let (manifest, path) = match what {
        DescribeTarget::Savepoint(_, path) => (savepoint::load(&path, &StoreOptions::default()).await?.1, path),
        DescribeTarget::Checkpoint(request, job) => {
            let place = place.unwrap_or_else(|| Err(Error::new(ErrorCode::NotFound, "the job no longer exists")))?;
            let manifests = stores.job(&job, place).await?;
            let epoch = Epoch(request.epoch);
            let path = manifests.root().show(&ef_proto::checkpoint::path::manifest(epoch)).to_string();
            (manifests.get(epoch).await?, path)
        }
    };

    let mut described = crate::manifests::describe(&manifest);
    described.path = path;
    described.job_name = names.get(&manifest.job).cloned().unwrap_or_default();
    Ok(LeaderResponse::State(described))
}
