//! Everything that only reads the leader's state: looking up jobs, workers and savepoints for a caller, and describing
//! them for the API, the web UI and `efctl why`.

mod access;
mod autoscaling;
mod charts;
mod findings;
mod graph;
mod insight_queries;
mod job_lookup;
mod jobs;
mod losses;
mod management;
mod overview;
mod progress;
mod redaction;
mod results;
mod saved_state;
mod sites;
mod workers;

pub use access::{member_to_wire, token_to_wire};
pub use job_lookup::{check_job_not_owned_by_parent, find_operator_by_id};
pub use progress::JobProgress;
pub use results::select_tables;
pub use saved_state::savepoint_to_wire;

use super::access::AccessControl;
use super::config::LeaderConfig;
use super::job::JobExecutions;
use super::leadership::Leadership;
use super::savepoints::SavepointCopier;
use super::sites::SiteDirectory;
use super::slots::SlotPlanner;
use super::upgrades::UpgradeTracker;
use super::workers::WorkerRegistry;
use crate::access::ApiCaller;
use crate::meta::ClusterMetadata;

/// Shared borrows of the leader's state. Its methods treat the jobs that `caller` may not see as nonexistent.
#[derive(Clone, Copy)]
pub struct ClusterView<'a> {
    pub config: &'a LeaderConfig,
    pub leadership: &'a Leadership,
    pub meta: &'a ClusterMetadata,
    pub executions: &'a JobExecutions,
    pub workers: &'a WorkerRegistry,
    pub sites: SiteDirectory<'a>,
    pub upgrades: &'a UpgradeTracker,
    pub savepoint_copier: &'a SavepointCopier,
    pub caller: &'a ApiCaller,
}

impl<'a> ClusterView<'a> {
    pub fn access_control(&self) -> AccessControl<'a> {
        AccessControl::new(&self.meta.access, &self.config.shared_tokens)
    }

    pub fn slot_planner(&self) -> SlotPlanner<'a> {
        SlotPlanner::new(self.meta, self.executions, self.workers)
    }

    fn may_caller_see_all_jobs(&self) -> bool {
        // An empty list means that the caller's token is not restricted to certain jobs.
        self.caller.jobs.is_empty()
    }
}
