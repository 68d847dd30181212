//! The leader, an actor with a single mailbox: messages from workers, users and the decision log go in, and effects
//! come out. `core` is the state machine; [`LeaderLoop`] delivers messages to it and executes its effects.

mod background;
mod core;
mod decisions;
mod driver;
pub(crate) mod limits;
mod mailbox;
mod planning;
mod redaction;
pub mod single_job;
mod site_list;
mod stores;

pub use self::core::{JobProgress, LeaderConfig, SITE_HEARTBEAT_MS, not_leader};
pub(crate) use background::{SiteGrants, list_site_grants, reduce_sql_for_site};
#[cfg(feature = "cluster")]
pub(crate) use decisions::replay;
pub use driver::{LeaderClock, LeaderLoop, LeaderOptions, ReplicaView};
pub(crate) use mailbox::with_control_calls;
pub use mailbox::{
    ApplyDecision, AssignedJob, DesiredModelVersions, InsightQuery, InsightResponse, JobFeedPage, LeaderHandle,
    LeaderMessage, LeaderRequest, LeaderResponse, ManagementRequest, ModelJob, PendingResponse, RejectedModelVersions,
    SessionId, SiteChannel, SiteJobListUpdate, SqlForSite, StreamSourceLocation,
};
pub use planning::{PlannerBackend, plan_in_process};
pub use site_list::warn_of_oversized_list;

/// The leader's state machine, exported for the simulator.
pub mod rules {
    pub use super::core::*;
}

/// The planning of submissions and replacements, exported for the simulator.
pub mod texts {
    pub use super::background::{TierSplitContext, plan_replacement, plan_submission};
    pub use super::stores::{CheckpointLocation, CheckpointStores};
}

/// The checks of new SQL for a job with sites, exported for job tests.
pub mod site_checks {
    pub use super::background::{check_no_new_required_column, list_losses_at_site, list_stream_losses};
}
