//! The data that the leader and the model reconciler exchange about jobs that use ML models. The reconciler is a
//! background task that reads the model registry and decides which model versions each job should use.

use crate::meta::JobModelVersions;
use ef_proto::ids::JobId;
use ef_proto::model::{ModelReference, ServedModel};
use ef_proto::wire::generated::control::*;
use std::collections::BTreeMap;

/// The ML model versions that a job should use: for each model named in its SQL, the versions or the reason why there
/// are none. A model without an entry has not been resolved yet.
pub type DesiredModelVersions = BTreeMap<String, Result<ServedModel, String>>;

/// A job that uses ML models from the model registry.
#[derive(Clone, Debug, PartialEq)]
pub struct ModelJob {
    pub id: JobId,
    pub name: String,
    /// Whether this coordinator is an edge site that runs the job for its parent.
    pub is_from_above: bool,
    /// The ML models that the job's SQL refers to. The flag is true if the job runs inference with the model.
    pub references: Vec<(ModelReference, bool)>,
    pub desired: DesiredModelVersions,
    /// The versions that the job currently uses, and those that it is switching to.
    pub scoring: JobModelVersions,
    /// The desired versions that workers could not load.
    pub refusals: Vec<RejectedModelVersions>,
    /// The row counts, as of the job's latest checkpoint, of the quality checks (guards) that decide on ML model
    /// rollouts.
    pub tallies: Vec<Tally>,
}

/// ML model versions that a job should use, but that a worker could not load.
#[derive(Clone, Debug, PartialEq)]
pub struct RejectedModelVersions {
    pub served: ServedModel,
    /// The ML model version that a worker could not load. 0 if the worker did not report which.
    pub version: u32,
    pub reason: String,
    /// Whether the ML model file itself is invalid, in which case loading it is not retried.
    pub is_final: bool,
}
