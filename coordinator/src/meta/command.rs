//! The commands in the coordinator's replicated log. Each carries everything needed to apply it, including timestamps.

use super::access;
use super::change::JobRevision;
use super::fleet::FleetChange;
use super::group::GroupChange;
use super::job::{CheckpointRecord, DeployedRegion, RunTotals, StopParameters};
use super::{JobOwnership, JobState, ModelAssignmentChange, OwnedSubmission, SiteRecord, TierSplit, hex};
use crate::failure::{FailureDetail, JobFailure};
use ef_proto::ids::{Epoch, JobId, OperatorId, WorkerId};
use ef_proto::placement::Tier;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An entry of the coordinator's replicated log: a command that changes the cluster's durable state when it is applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MetaCommand {
    Submit(Box<SubmittedJob>),
    /// Deploys a job's failover regions with this placement, from checkpoint `restore` (None: with empty state).
    Deploy {
        job: JobId,
        at_ms: u64,
        regions: BTreeMap<u32, DeployedRegion>,
        restore: Option<Epoch>,
    },
    /// The job has entered this state, for the given reason.
    State {
        job: JobId,
        at_ms: u64,
        state: JobState,
        reason: String,
        /// The details of the failure. Set for `Failed` and `Restarting`, except in log entries written by release 0.1.0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        detail: Option<FailureDetail>,
    },
    /// Adds an informational event to a job.
    Note {
        job: JobId,
        at_ms: u64,
        kind: String,
        message: String,
    },
    /// The job's checkpoints have been moved to this directory.
    Relocate {
        job: JobId,
        at_ms: u64,
        state: String,
    },
    /// Failover regions of a job have failed and must be redeployed.
    Restart {
        job: JobId,
        at_ms: u64,
        regions: Vec<u32>,
        cause: String,
        /// The details of the failure. Absent in log entries written by release 0.1.0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        detail: Option<FailureDetail>,
        delay_ms: u64,
        /// Whether the restart rolls the job back to its previous revision, because the current one has not completed a
        /// checkpoint yet.
        #[serde(default)]
        back: bool,
    },
    /// Reserves a job's checkpoint ids (epochs) up to `upto`, so that a later leader does not reuse them.
    Reserve {
        job: JobId,
        upto: Epoch,
    },
    /// The checkpoint's manifest is in the store. From now on, a restart restores this checkpoint.
    Complete {
        job: JobId,
        at_ms: u64,
        checkpoint: CheckpointRecord,
    },
    /// Changes the model versions assigned to a job.
    Assign {
        job: JobId,
        at_ms: u64,
        assigned: ModelAssignmentChange,
    },
    /// These checkpoints are no longer retained.
    Retire {
        job: JobId,
        epochs: Vec<Epoch>,
    },
    /// Stops a job. Includes the savepoint's path, if any, so that the stop and its savepoint are recorded atomically.
    Stop {
        job: JobId,
        at_ms: u64,
        stopping: StopParameters,
        #[serde(default)]
        path: Option<String>,
    },
    Cancel {
        job: JobId,
        at_ms: u64,
    },
    /// Gives a job a new plan, for another parallelism or new SQL. It takes effect after the next checkpoint.
    Rescale {
        job: JobId,
        at_ms: u64,
        #[serde(with = "hex")]
        plan: Vec<u8>,
        parallelism: Option<u32>,
        overrides: BTreeMap<OperatorId, u32>,
        #[serde(default)]
        text: Option<Box<JobRevision>>,
        regions: Vec<u32>,
        message: String,
    },
    /// Moves these failover regions of a job to other workers after the next checkpoint.
    Move {
        job: JobId,
        at_ms: u64,
        regions: Vec<u32>,
        reason: String,
    },
    /// Pauses a job that this site runs for its parent: these failover regions stop at the next checkpoint and keep their state.
    Hold {
        job: JobId,
        at_ms: u64,
        regions: Vec<u32>,
    },
    /// Resumes a job that was paused by `Hold`.
    Resume {
        job: JobId,
        at_ms: u64,
    },
    /// The checkpoint that a rescale, replacement or move waited for is complete, so its regions are redeployed.
    Proceed {
        job: JobId,
        at_ms: u64,
        epoch: Epoch,
    },
    /// Aborts a job's pending rescale, SQL change or move, because the checkpoint that it waited for has failed or is
    /// incompatible.
    GiveUp {
        job: JobId,
        at_ms: u64,
        reason: String,
    },
    CreateSavepoint {
        id: String,
        job: JobId,
        path: String,
        at_ms: u64,
    },
    /// Sets the checkpoint that a savepoint is copied from.
    SavepointEpoch {
        id: String,
        epoch: Epoch,
    },
    SavepointDone {
        id: String,
        at_ms: u64,
        bytes: u64,
    },
    SavepointFailed {
        id: String,
        at_ms: u64,
        reason: String,
    },
    /// The savepoint's files are about to be deleted, so no job may start from it.
    SavepointDisposing {
        id: String,
    },
    SavepointDisposed {
        id: String,
        at_ms: u64,
    },
    Cordon {
        worker: WorkerId,
        cordoned: bool,
    },
    Access(Box<access::AccessChange>),
    /// Raises the leader term sent to workers above this value. Needed after a restore from a backup, when workers
    /// remember a higher term than the restored log.
    TermsAbove(u64),
    /// Obsolete, but still found in logs of older versions: the edge tiers in which this coordinator has its own workers.
    WorkerTiers(BTreeSet<Tier>),
    /// Stores the current record of a site.
    Site {
        name: String,
        site: SiteRecord,
    },
    /// Deletes a site that will not reconnect.
    DeleteSite {
        name: String,
        at_ms: u64,
    },
    Group(Box<GroupChange>),
    Totals {
        job: JobId,
        totals: Box<RunTotals>,
    },
    /// Makes this the job of its name that `efctl apply` manages. None: it manages no job of that name.
    Own {
        job: JobId,
        ownership: Option<Box<JobOwnership>>,
    },
    Fleet(Box<FleetChange>),
}

/// A submitted job, after planning and validation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SubmittedJob {
    pub job: JobId,
    pub at_ms: u64,
    pub name: String,
    pub sql: String,
    pub vars: BTreeMap<String, String>,
    /// The metadata of each ML model file, as sent by the client that submitted the job: a hex-encoded `plan.v1.Model`.
    pub models: BTreeMap<String, String>,
    pub parallelism: Option<u32>,
    #[serde(with = "hex")]
    pub plan: Vec<u8>,
    /// The directory or URL for the job's checkpoints.
    pub state: String,
    /// The path of the savepoint or checkpoint that the job starts from, and the record of its copy in the job's own
    /// checkpoint directory.
    pub restore: Option<(String, CheckpointRecord)>,
    /// How the job is split across tiers. None if it is not split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<TierSplit>,
    /// Set if `efctl apply` or the operator has submitted the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owned: Option<Box<OwnedSubmission>>,
}

impl MetaCommand {
    /// The [feature level](super::group::FEATURE_LEVEL) that a coordinator needs to apply the command, or 0 if the previous
    /// release knows it.
    pub fn feature_level(&self) -> u32 {
        match self {
            MetaCommand::Access(change) => change.feature_level(),
            MetaCommand::Fleet(change) if matches!(**change, FleetChange::ChooseHeldRows { .. }) => 4,
            _ => 0,
        }
    }

    /// Moves a job to `Failed` or `Restarting`.
    pub fn for_job_failure(job: &JobId, at_ms: u64, state: JobState, failure: JobFailure) -> MetaCommand {
        MetaCommand::State { job: job.clone(), at_ms, state, reason: failure.message, detail: Some(failure.detail) }
    }
}
