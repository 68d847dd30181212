//! The replicated record of one job.

use super::change::{PlanChange, ReplacementStatus};
use super::losses::{CheckpointLosses, ReportedLosses};
use super::{JobModelVersions, JobOwnership, SitePartsMode, TierSplit, hex};
use crate::failure::{FailureDetail, JobFailure};
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::counters::CounterValues;
use ef_proto::error::ErrorKind;
use ef_proto::ids::{Epoch, Incarnation, JobId, OperatorId, SubtaskId, WorkerId};
use ef_proto::job_state::JobState;
use ef_proto::wire::generated::control::Losses;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// Number of events retained per job.
pub const EVENTS_MAX: usize = 200;

/// The durable, replicated record of one job: its SQL, plan, state, placement, checkpoints and events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct JobRecord {
    pub id: JobId,
    pub name: String,
    pub sql: String,
    pub vars: BTreeMap<String, String>,
    pub models: BTreeMap<String, String>,
    pub parallelism: Option<u32>,
    #[serde(default)]
    pub overrides: BTreeMap<OperatorId, u32>,
    /// The plan, encoded by `Plan::encode`.
    #[serde(with = "hex")]
    pub plan: Vec<u8>,
    /// The directory or URL for the job's checkpoints.
    pub state_root: String,
    pub state: JobState,
    /// A human-readable reason for the current state.
    pub reason: String,
    pub submitted_at_ms: u64,
    pub since_ms: u64,
    /// The placement of each deployed failover region, by region number.
    pub regions: BTreeMap<u32, DeployedRegion>,
    /// The last incarnation (deployment attempt number) that was assigned.
    pub incarnation: Incarnation,
    /// Checkpoint ids (epochs) up to this one have been reserved by a leader and may have been used.
    pub reserved: Epoch,
    /// The retained completed checkpoints, in ascending order.
    pub checkpoints: Vec<CheckpointRecord>,
    pub completed: u64,
    pub restarts: u32,
    /// The cause of the first failure since the job last ran normally.
    #[serde(default)]
    pub cause: String,
    /// The kind of error that made the job restart or fail. Absent in state stored by release 0.1.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause_kind: Option<ErrorKind>,
    #[serde(default)]
    pub stopping: Option<StopParameters>,
    #[serde(default)]
    pub pending: Option<PendingJobChange>,
    /// The current revision number of the job's SQL.
    #[serde(default = "first")]
    pub revision: u32,
    /// The status of the latest replacement of the job's SQL.
    #[serde(default)]
    pub replacement: Option<ReplacementStatus>,
    /// The plan and revision to roll back to if the job fails before its new revision completes a checkpoint.
    #[serde(default)]
    pub before: Option<Box<PlanChange>>,
    #[serde(default)]
    pub restored_from: String,
    /// How the job is split across tiers. None if it is not split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<TierSplit>,
    #[serde(default, skip_serializing_if = "SitePartsMode::follow")]
    pub parts: SitePartsMode,
    /// The counts of rows that the job lost at edge sites that have since been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_losses: Option<Losses>,
    /// The job was cancelled without a savepoint, so the data that workers store for it will never be used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub abandoned: bool,
    #[serde(default, skip_serializing_if = "JobModelVersions::is_unused")]
    pub scoring: JobModelVersions,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totals: Option<Box<RunTotals>>,
    /// Set if `efctl apply` or the operator manages the job.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<Box<JobOwnership>>,
    pub events: VecDeque<JobEventRecord>,
    /// The sequence number of the last event.
    pub sequence: u64,
}

/// What a job has accumulated over its restarts, for the next leader to continue from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunTotals {
    /// The attempts of the restart strategy, and the time of the last restart. A single coordinator does not record
    /// them, because its own restarts must not use up the attempts.
    pub restarts: (u32, Option<u64>),
    /// The rows that the job lost under a release whose checkpoints had no counts.
    pub lost: CounterValues,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported: Option<Box<ReportedLosses>>,
}

/// The placement of a deployed failover region: which worker runs each of its subtasks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedRegion {
    pub incarnation: Incarnation,
    /// The worker of each subtask, keyed by the subtask of the task's head operator.
    #[serde(with = "placed")]
    pub tasks: BTreeMap<SubtaskId, WorkerId>,
    pub slots: BTreeMap<WorkerId, u32>,
    /// The checkpoint that the failover region was restored from.
    pub restore: Option<Epoch>,
}

/// A completed checkpoint, as recorded in the decision log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckpointRecord {
    pub epoch: Epoch,
    pub cause: String,
    pub triggered_at_ms: u64,
    pub completed_at_ms: u64,
    /// The total size of the files that the checkpoint refers to. `new_bytes` is the newly uploaded part.
    pub bytes: u64,
    pub new_bytes: u64,
    /// The sequence number of the set of ML model versions that the job uses after this checkpoint.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u32,
    /// What the job had lost up to this checkpoint. None: nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Box<CheckpointLosses>>,
}

impl CheckpointRecord {
    /// The record of a checkpoint that this cluster has not seen complete.
    pub fn from_restored_manifest(manifest: &Manifest, now: u64) -> CheckpointRecord {
        CheckpointRecord {
            epoch: manifest.epoch,
            generation: manifest.models.generation,
            cause: "restored".into(),
            triggered_at_ms: manifest.triggered_at_ms.max(0) as u64,
            completed_at_ms: now,
            bytes: manifest.files().map(|file| file.bytes).sum(),
            new_bytes: 0,
            losses: manifest
                .losses
                .clone()
                .map(|total| Box::new(CheckpointLosses { total: *total, deployments: Vec::new() })),
        }
    }
}

/// How a job was asked to stop: with draining, with a savepoint, and whether to wait for its sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopParameters {
    pub drain: bool,
    /// The savepoint that is copied from the job's last checkpoint. Empty: the job is suspended without such a copy.
    pub savepoint: Option<String>,
    /// Whether stopping the job waits for edge sites that go offline before they have sent all the rows that they have read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waits: bool,
    /// Whether the job stops without waiting for any edge site, even a connected one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub alone: bool,
    /// Whether a suspended job's sites first send the rows that they have read. A leader that ignores this loses nothing,
    /// because the sites then keep those rows.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub flushes: bool,
}

/// A change to a running job, such as a rescale or new SQL, that takes effect after the next checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingJobChange {
    /// The failover regions to redeploy.
    pub regions: Vec<u32>,
    /// The job's new plan, possibly with new SQL. None if its tasks only move to other workers.
    pub rescale: Option<PlanChange>,
    pub message: String,
}

/// One entry in a job's event history, as `efctl events` shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobEventRecord {
    pub sequence: u64,
    pub at_ms: u64,
    pub kind: String,
    pub message: String,
    /// The event's machine-readable facts. Absent in snapshots of release 0.1.0, and in events that only users read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<EventDetail>,
}

/// The machine-readable facts of a job event, from which the list of the job's failures is built.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventDetail {
    /// The job has had a failure. `is_final` means that the job has ended because of it.
    Failed { failure: Box<JobFailure>, is_final: bool },
    /// The job's failover regions were deployed from checkpoint `epoch`, or without state if it is 0.
    Deployed { epoch: u64 },
}

impl JobEventRecord {
    /// The event's machine-readable facts. For an event of release 0.1.0 they are parsed from its message.
    pub fn detail(&self) -> Option<EventDetail> {
        let failed = |message: &str, is_final| {
            Some(EventDetail::Failed { failure: Box::new(JobFailure::from_log(message.into(), None)), is_final })
        };
        let message = self.message.as_str();

        self.detail.clone().or_else(|| match self.kind.as_str() {
            "FAILURE" => failed(message.rsplit_once("; restarts in ").map_or(message, |(cause, _)| cause), false),
            "STATE" => failed(message.strip_prefix("FAILED: ")?, true),
            "DEPLOY" => {
                let epoch = message.rsplit_once("from checkpoint ").and_then(|(_, epoch)| epoch.parse().ok());
                Some(EventDetail::Deployed { epoch: epoch.unwrap_or(0) })
            }
            _ => None,
        })
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn first() -> u32 {
    1
}

impl JobRecord {
    /// The checkpoint that a restart restores.
    pub fn latest_checkpoint(&self) -> Option<&CheckpointRecord> {
        self.checkpoints.last()
    }

    /// What the job had lost up to its latest checkpoint. None: nothing.
    pub fn checkpointed_losses(&self) -> Option<&CheckpointLosses> {
        self.latest_checkpoint()?.losses.as_deref()
    }

    /// The path of a checkpoint's manifest, from which another job can start.
    pub fn checkpoint_path(&self, epoch: Epoch) -> String {
        format!("{}/jobs/{}/{}", self.state_root.trim_end_matches('/'), self.id, path::manifest(epoch))
    }

    /// Whether workers may have state of this job.
    pub fn has_run(&self) -> bool {
        self.completed > 0 || !self.checkpoints.is_empty() || !self.regions.is_empty()
    }

    pub fn append_event(&mut self, at_ms: u64, kind: &str, message: impl Into<String>) {
        self.sequence += 1;
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        let sequence = self.sequence;
        let kind = kind.to_string();
        let message = message.into();
        self.events.push_back(JobEventRecord { sequence, at_ms, kind, message, detail: None });
    }

    /// Attaches `detail` to the newest event.
    pub(super) fn detail_event(&mut self, detail: EventDetail) {
        if let Some(event) = self.events.back_mut() {
            event.detail = Some(detail);
        }
    }

    /// The kind of the failure that has ended the job, or because of which it restarts.
    pub fn failure_kind(&self) -> ErrorKind {
        let message = if self.state == JobState::Failed { &self.reason } else { &self.cause };
        self.cause_kind.unwrap_or_else(|| FailureDetail::from_legacy_message(message).kind)
    }
}

/// Serializes subtask ids as JSON object keys, such as `00000000000000ab/3`.
mod placed {
    use super::*;
    use serde::{Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(tasks: &BTreeMap<SubtaskId, WorkerId>, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(tasks.iter().map(|(task, worker)| (task.to_string(), worker)))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<SubtaskId, WorkerId>, D::Error> {
        let tasks: BTreeMap<String, WorkerId> = BTreeMap::deserialize(deserializer)?;
        let subtask = |text: &str| {
            let (operator, index) = text.split_once('/')?;
            let operator = OperatorId(u64::from_str_radix(operator, 16).ok()?);
            Some(SubtaskId { operator, index: index.parse().ok()? })
        };
        let parsed = tasks.into_iter().map(|(task, worker)| {
            let id = subtask(&task)
                .ok_or_else(|| D::Error::custom(format!("`{task}` is not a subtask id of the form OPERATOR/INDEX")))?;
            Ok((id, worker))
        });
        parsed.collect()
    }
}
