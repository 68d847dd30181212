//! Where the leader's SQL is planned: in this process or, for a device, by its parent.
//!
//! A device's binary may be built without the planner (the feature `sql`) to keep it small. Its parent is the
//! coordinator that it connects to and gets its jobs from.

use crate::planner::PlannedJob;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::PlanRequest;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

#[cfg(feature = "sql")]
mod in_process;

#[cfg(feature = "sql")]
pub use in_process::{SubmittedFiles, plan_in_process};

/// A callback that asks the parent coordinator to plan SQL, and waits while the parent is unreachable. It must only
/// return the planner's errors, because the leader treats any error as a fault of the SQL.
pub type RemotePlanFn =
    Arc<dyn Fn(PlanRequest) -> Pin<Box<dyn Future<Output = Result<PlannedJob, Error>> + Send>> + Send + Sync>;

/// Where SQL is planned: in this process or, for a device, by its parent coordinator.
#[derive(Clone, Default)]
pub enum PlannerBackend {
    /// In this process.
    #[default]
    Here,
    /// At the parent coordinator.
    Above(RemotePlanFn),
}

impl PlannerBackend {
    pub(super) async fn plan(&self, request: PlanRequest) -> Result<PlannedJob, Error> {
        match self {
            PlannerBackend::Here => plan_in_process(request).await,
            PlannerBackend::Above(plan_at_parent) => plan_at_parent(request).await,
        }
    }
}

impl fmt::Debug for PlannerBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, PlannerBackend::Here) { "Here" } else { "Above" })
    }
}

#[cfg(not(feature = "sql"))]
pub async fn plan_in_process(_: PlanRequest) -> Result<PlannedJob, Error> {
    Err(Error::not_built("the planner"))
}
