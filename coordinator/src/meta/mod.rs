//! The cluster's durable state: jobs, their placement and completed checkpoints, savepoints, cordoned workers, and sites.
//!
//! It is changed only by [`MetaCommand`]s, which are replicated first. `apply` merely records earlier decisions, so a
//! replay gives the same state. No clock, no randomness, no I/O. It is stored as JSON, so that any tool can read it
//! during an incident; every new field needs a default.

pub mod access;
mod answers;
mod apply;
mod change;
mod command;
pub mod fleet;
pub mod group;
pub mod hex;
mod job;
mod losses;
mod ownership;
mod saved_state;
mod scoring;
mod sites;
#[cfg(test)]
mod tests;

pub use answers::StoredAnswer;
pub use change::{JobRevision, PlanBasis, PlanChange, ReplacementStage, ReplacementStatus};
pub use command::{MetaCommand, SubmittedJob};
pub use ef_proto::job_state::JobState;
pub use job::{
    CheckpointRecord, DeployedRegion, EventDetail, JobEventRecord, JobRecord, PendingJobChange, RunTotals,
    StopParameters,
};
pub use losses::{CheckpointLosses, DeploymentLosses, ReportedLosses};
pub use ownership::{JobOwnership, OwnedSubmission};
pub use saved_state::JobEndpoints;
pub use scoring::{JobModelVersions, ModelAssignmentChange};
pub use sites::{DescendantSite, SitePartsMode, SiteRecord, TierSplit, list_sites_and_descendants};

use ef_proto::compact::CompactCollect;
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::placement::Tier;
use ef_proto::status::SavepointStatus;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Number of ended jobs that are retained. Older ones are forgotten, but their checkpoints stay.
pub const ENDED_MAX: usize = 200;
const ENDED_PREVIEWS_MAX: usize = 8;

/// The cluster's durable, replicated state: jobs, savepoints, sites and access control.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterMetadata {
    pub jobs: BTreeMap<JobId, JobRecord>,
    pub savepoints: BTreeMap<String, SavepointRecord>,
    /// The cordoned workers: those that accept no new tasks.
    #[serde(default)]
    pub cordoned: BTreeSet<WorkerId>,
    /// The child coordinators, by site name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, SiteRecord>,
    /// Sites that users have deleted and that have not reconnected since. No job waits for them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub deleted_sites: BTreeSet<String>,
    /// Unused, but kept to read old snapshots: the tiers in which this cluster has its own workers, where older
    /// versions ran no jobs at edge sites.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub worker_tiers: BTreeSet<Tier>,
    /// The ids of jobs that ran at edge sites, ended long ago and were removed from `jobs`. A site that reconnects late
    /// can then still be made to end them.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub forgotten: VecDeque<JobId>,
    /// The offset added to the Raft term in commands to workers. It is raised after a restore from a backup, when
    /// workers remember a higher term.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub terms_above: u64,
    #[serde(default, skip_serializing_if = "access::AccessState::is_empty")]
    pub access: access::AccessState,
    /// The head of the audit log's hash chain.
    #[serde(default)]
    pub audit: crate::audit::AuditChainHead,
    #[serde(default, skip_serializing_if = "group::CoordinatorGroup::is_empty")]
    pub group: group::CoordinatorGroup,
    #[serde(default, skip_serializing_if = "answers::RecentAnswers::is_empty")]
    pub answers: answers::RecentAnswers,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fleet: Option<Box<fleet::FleetState>>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A savepoint as stored in the replicated state: its job, location and progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavepointRecord {
    pub id: String,
    pub job: JobId,
    pub job_name: String,
    /// The savepoint's directory or URL.
    pub path: String,
    pub state: SavepointState,
    pub created_at_ms: u64,
    #[serde(default)]
    pub completed_at_ms: u64,
    /// The checkpoint that the savepoint is copied from, once that has completed.
    #[serde(default)]
    pub epoch: Option<Epoch>,
    #[serde(default)]
    pub bytes: u64,
    /// Why the savepoint failed.
    #[serde(default)]
    pub reason: String,
    /// The deletion of the savepoint's files may have begun.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_being_disposed: bool,
}

/// Whether a savepoint is being written, is complete, has failed or has been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum SavepointState {
    InProgress,
    Completed,
    Failed,
    Disposed,
}

impl SavepointState {
    pub fn name(self) -> &'static str {
        match self {
            SavepointState::InProgress => SavepointStatus::InProgress.name(),
            SavepointState::Completed => SavepointStatus::Completed.name(),
            SavepointState::Failed => SavepointStatus::Failed.name(),
            SavepointState::Disposed => SavepointStatus::Disposed.name(),
        }
    }
}

impl ClusterMetadata {
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("maps with string keys, numbers and strings")
    }

    pub fn decode(bytes: &[u8]) -> Result<ClusterMetadata, Error> {
        serde_json::from_slice(bytes)
            .map_err(|e| Error::corrupt(format!("the coordinator's state cannot be decoded: {e}")))
    }

    /// A job's checkpoints that must not be deleted: the retained ones, and those that a savepoint is being copied from.
    pub fn kept(&self, job: &JobId) -> BTreeSet<Epoch> {
        // An ended preview job (a trial run of SQL) retains no checkpoints, because no job resumes from it.
        let of = self.jobs.get(job).filter(|job| !(job.id.is_preview() && job.state.has_ended()));
        let retained = of.into_iter().flat_map(|job| &job.checkpoints).map(|record| record.epoch);
        retained.chain(self.copied_from(job)).compact_collect()
    }

    /// Whether another job can resume where this one ended: from its savepoint, from the checkpoint at which it was suspended,
    /// or from the savepoint that it started from.
    pub fn is_saved(&self, job: &JobId) -> bool {
        self.has_savepoint(job)
            || self.jobs.get(job).is_some_and(|job| {
                let is_suspended = job.state == JobState::Finished && job.is_suspending();
                is_suspended || job.completed == 0 && !job.restored_from.is_empty()
            })
    }

    /// Whether a job can start from a savepoint of this one, or will be able to.
    fn has_savepoint(&self, job: &JobId) -> bool {
        let is_usable = |state| matches!(state, SavepointState::InProgress | SavepointState::Completed);
        self.savepoints.values().any(|savepoint| savepoint.job == *job && is_usable(savepoint.state))
    }

    /// Checkpoints of a job that a savepoint is being copied from.
    pub fn copied_from(&self, job: &JobId) -> impl Iterator<Item = Epoch> {
        let copying =
            |savepoint: &&SavepointRecord| savepoint.job == *job && savepoint.state == SavepointState::InProgress;
        self.savepoints.values().filter(copying).filter_map(|savepoint| savepoint.epoch)
    }
}
