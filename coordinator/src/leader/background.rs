//! Requests that need the planner or the checkpoint store. They run in background tasks, outside the leader's loop,
//! on copies of the data they need.
//!
//! `submit`, `replace`, `rescale`, `explain` and `describe` each serve one request. The other modules are their steps.

mod describe;
mod explain;
mod plan_input;
mod preview;
mod replace;
mod rescale;
mod site_grants;
mod site_labels;
mod site_lookups;
#[cfg(feature = "sql")]
mod site_sql;
mod site_state;
mod site_streams;
mod state_loss;
mod state_transfer;
mod submit;
#[cfg(test)]
mod tests;
mod tier_split;

pub use describe::describe_stored_state;
pub use explain::explain;
pub use replace::plan_replacement;
pub use rescale::plan_rescale;
pub use site_grants::{SiteGrants, list_site_grants};
#[cfg(feature = "sql")]
pub use site_sql::reduce_sql_for_site;
pub use site_state::list_losses_at_site;
pub use site_streams::{check_no_new_required_column, list_stream_losses};
pub use submit::plan_submission;
pub use tier_split::TierSplitContext;

use ef_proto::error::Error;

type Result<T> = std::result::Result<T, Error>;

/// Maximum size of submitted SQL. Far more than users write, and small enough for a log entry.
const SQL_BYTES_MAX: usize = 256 << 10;

/// Maximum size of a submission's encoded plan.
const PLAN_BYTES_MAX: usize = 384 << 10;

/// Maximum size of a submission's SQL, variables and models as JSON. Its entry in the Raft log also holds the plan in hex
/// and the checkpoint that it starts from, and must not exceed the size of a proposal.
const STORED_INPUT_BYTES_MAX: usize = 2 << 20;

/// A coordinator without a planner has no sites.
#[cfg(not(feature = "sql"))]
pub async fn reduce_sql_for_site(_: super::SqlForSite) -> Result<ef_proto::wire::generated::control::SiteText> {
    Err(ef_proto::error::Error::not_built("the planner"))
}
