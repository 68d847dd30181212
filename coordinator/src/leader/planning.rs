//! Where the leader's SQL is planned: in this process or, for a device, by its parent.

use crate::planner::PlannedJob;
use ef_proto::error::Error;
use ef_proto::wire::generated::control::PlanRequest;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

#[cfg(feature = "sql")]
mod here;

#[cfg(feature = "sql")]
pub use here::plan_here;

/// Asks the parent to plan SQL, waiting while the parent is unreachable. An error must come from the planner, because
/// the leader treats it as a fault of the SQL.
pub type Ask = Arc<dyn Fn(PlanRequest) -> Pin<Box<dyn Future<Output = Result<PlannedJob, Error>> + Send>> + Send + Sync>;

#[derive(Clone, Default)]
pub enum Planner {
    #[default]
    Here,
    Above(Ask),
}

impl Planner {
    pub(super) async fn plan(&self, request: PlanRequest) -> Result<PlannedJob, Error> {
        match self {
            Planner::Here => plan_here(request).await,
            Planner::Above(ask) => ask(request).await,
        }
    }
}

impl fmt::Debug for Planner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if matches!(self, Planner::Here) { "Here" } else { "Above" })
    }
}

#[cfg(not(feature = "sql"))]
pub async fn plan_here(_: PlanRequest) -> Result<PlannedJob, Error> {
    Err(Error::not_built("the planner"))
}
