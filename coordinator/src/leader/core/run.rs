//! The leader's in-memory state of one job: its regions, the in-flight checkpoint, and the progress of a change or of
//! the job's end. A new leader rebuilds it from the decision log and from the workers' reports.

use super::models::ModelSwitch;
use super::observe::JobDiagnostics;
use super::prefetch::PrefetchRound;
use crate::autoscale::Autoscaler;
use crate::checkpoint_machine::{CheckpointCause, CheckpointMachine};
use crate::meta::{DeployedRegion, RunTotals};
use crate::stall::{JobStallTracker, SourceWatermarks};
use ef_proto::checkpoint::Manifest;
use ef_proto::compact::CompactCollect;
use ef_proto::counters::{Counter, CounterValues};
use ef_proto::error::ErrorKind;
use ef_proto::ids::{DeploymentId, Epoch, JobId, OperatorId, SubtaskId, WorkerId};
use ef_proto::job_config::CheckpointConfig;
use ef_proto::job_config::{RestartTracker, SchedulingOptions};
use ef_proto::plan::{OperatorKind, Plan, TaskGraph};
use ef_proto::rpc::SubtaskLoad;
use ef_proto::wire::generated::control::{SlowestTask, TaskTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Number of recent checkpoints that `efctl get checkpoints` shows in addition to the retained ones.
pub const HISTORY_MAX: usize = 50;

/// The leader's in-memory state of one job. It is not in the replicated log, and is rebuilt after a leader change.
pub struct JobExecution {
    /// The revision number of the job's SQL from which the plan was created.
    pub revision: u32,
    pub plan: Arc<Plan>,
    pub tasks: TaskGraph,
    pub config: CheckpointConfig,
    pub machine: CheckpointMachine,
    pub restarts: RestartTracker,
    /// The job's failover regions, indexed by region number.
    pub regions: Vec<RegionExecution>,
    /// The progress of the job's pending rescale, SQL change or move to other workers.
    pub change: ChangePhase,
    /// The downloads that the pending change waits for, before it takes its checkpoint.
    pub prefetch: Option<PrefetchRound>,
    /// The workers that have prefetched the state of these tasks. The next placement prefers them.
    pub planned: BTreeMap<SubtaskId, WorkerId>,
    /// The checkpoint that they have prefetched last.
    pub prefetched: Option<Arc<Manifest>>,
    /// How often the pending change has passed up its checkpoint, in order to prefetch that too.
    pub postponements: u32,
    pub end: JobEndPhase,
    pub suspension: SuspendPhase,
    pub switch: ModelSwitch,
    /// The manifest of the newest completed checkpoint.
    pub manifest: Option<Arc<Manifest>>,
    /// The latest checkpoint's manifest is being read from the store.
    pub loading: bool,
    /// The last epoch that may have a manifest in the store which is neither recorded nor marked as abandoned.
    pub unrecorded: Epoch,
    /// The earliest time to retry after reading the checkpoint manifest has failed.
    pub load_at_ms: u64,
    /// The task slots per worker that a proposed but uncommitted deployment will take, so that the scheduler does not
    /// assign them again.
    pub deploying: Option<BTreeMap<WorkerId, u32>>,
    /// Whether a rescale has been proposed to the replicated log. An earlier change of the job may still be waiting for
    /// its checkpoint.
    pub rescaling: bool,
    /// Why the job waits to be deployed, as last written to its events.
    pub reported_reason: String,
    pub in_flight: Option<PendingCheckpoint>,
    /// The highest checkpoint id (epoch) that the leader has proposed to reserve in the replicated log.
    pub reserving: Epoch,
    /// Savepoints that wait for a checkpoint to be triggered.
    pub savepoints: Vec<String>,
    /// When the leader last requested the checkpoint that makes a job's new SQL final, or that lets the job take over
    /// an earlier job's operators at edge sites.
    pub trial_requested_ms: u64,
    pub history: VecDeque<CheckpointView>,
    pub failed: u64,
    /// The kind of error that made the latest checkpoint fail, either in a task or while writing to the store.
    pub checkpoint_error: ErrorKind,
    /// The newest counters of each subtask.
    pub loads: BTreeMap<SubtaskId, SubtaskLoad>,
    /// The counts of lost rows from before subtasks restarted.
    pub past: CounterValues,
    /// The totals that were last proposed to the replicated log.
    pub recorded_totals: RunTotals,
    /// How each task's thread spent its time between its last two heartbeats.
    pub times: BTreeMap<SubtaskId, TaskTime>,
    /// The slowest task in the latest checkpoint that tasks have reported on.
    pub slowest: Option<SlowestTask>,
    /// Keys of the notices about lost rows that have already been recorded as job events.
    pub noted: BTreeSet<String>,
    /// The latest messages about offline edge sites that were recorded as job events, so that they are not repeated.
    pub absences_noted: BTreeSet<String>,
    /// The event time of the job's sources, and what holds it back.
    pub clocks: SourceWatermarks,
    pub watch: JobStallTracker,
    /// When a task last reported being blocked by an external server, a full disk or a full on-disk buffer.
    pub last_blocked_ms: u64,
    pub sweep: GcSchedule,
    /// The job's rows per second, with the data needed to compute the next values.
    pub rates: JobRowRates,
    pub observed: JobDiagnostics,
    pub scheduling: SchedulingOptions,
    pub sharing: SharingState,
    pub autoscaler: Autoscaler,
    pub idle: super::idle_checkpoints::IdleCheckpoints,
    /// The newest checkpoint whose retirement was proposed.
    pub retiring: Epoch,
}

/// A job that loses two workers within this time may be the cause, for example by exhausting their memory.
const SUSPECT_MS: u64 = 10 * 60_000;
/// How long the slots that a refused rescale lacked count as wanted.
const WANTED_MS: u64 = 60_000;

/// What the leader remembers about a job's competition with others for workers.
#[derive(Clone, Debug, Default)]
pub struct SharingState {
    /// The job for which this one was suspended, and when.
    pub preempted: Option<(JobId, u64)>,
    /// When this job may next look for jobs to preempt.
    pub preempt_at_ms: u64,
    /// When the job has last lost a worker, and when it lost the one before.
    crashes_ms: [Option<u64>; 2],
    /// The slots that a rescale needs, and until when it is expected.
    wanted: (u32, u64),
    pub blocklist: super::blocklist::WorkerBlocklist,
    /// The worker that has last declined a checkpoint.
    pub declined_by: Option<WorkerId>,
    /// When the autoscaler has last tried to fit the waiting job to the free slots.
    pub shrunk_ms: u64,
}

impl SharingState {
    /// Records that the job has lost a worker. The regions that one crash takes down count once.
    pub fn note_crash(&mut self, now: u64) {
        if self.crashes_ms[0] != Some(now) {
            self.crashes_ms = [Some(now), self.crashes_ms[0]];
        }
    }

    pub fn is_suspect(&self, now: u64) -> bool {
        self.crashes_ms[1].is_some_and(|at_ms| now < at_ms + SUSPECT_MS)
    }

    pub fn want_slots(&mut self, slots: u32, now: u64) {
        self.wanted = (slots, now + WANTED_MS);
    }

    pub fn wanted_slots(&self, now: u64) -> u32 {
        if now < self.wanted.1 { self.wanted.0 } else { 0 }
    }
}

/// The progress of a job change: a new parallelism, a new revision, a move to other workers, or a pause (hold).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChangePhase {
    /// No job change (such as a rescale) is pending, or the checkpoint that it starts from has not been triggered yet.
    #[default]
    None,
    /// The job change (such as a rescale) starts from this checkpoint, which is in flight.
    AwaitsCheckpoint(Epoch),
    /// The checkpoint that the job change starts from is complete. Sinks that the change removes must commit their rows
    /// by `until_ms`.
    Publishes { epoch: Epoch, until_ms: u64 },
    /// A failover region failed before the sinks that the job change removes had committed. They commit after the
    /// restart, and the change waits for the next checkpoint.
    PublishesAfterRestart,
    /// Redeploying the job with its change, or rolling back to its previous SQL, has been proposed to the replicated log.
    Proceeds,
}

impl ChangePhase {
    /// Whether the job's failover regions are about to be redeployed. If so, none is scheduled with the old plan and no
    /// checkpoint is triggered.
    pub fn is_decided(self) -> bool {
        matches!(self, ChangePhase::Publishes { .. } | ChangePhase::Proceeds)
    }
}

/// How far a job has progressed towards ending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum JobEndPhase {
    #[default]
    None,
    /// The job is stopping, but its edge sites are still sending rows and wait for checkpoints here to acknowledge
    /// them. `requested_ms` is when the last such checkpoint was requested.
    AwaitsSites { requested_ms: u64 },
    /// The job's sites have sent all rows, so the sources here may stop.
    SitesAreDone,
    /// The job's end has been proposed or committed. Events from its tasks are ignored.
    Decided,
}

/// The progress of suspending `efctl run`: the process exits after one more checkpoint, from which the job can be resumed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SuspendPhase {
    #[default]
    None,
    /// The process exits after the next checkpoint that is triggered.
    AwaitsCheckpoint,
    /// All sinks have committed the last checkpoint.
    Published,
}

/// A job's input and output rows per second, with the totals and the time of the last measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct JobRowRates {
    pub at_ms: u64,
    pub rows_in: u64,
    pub rows_out: u64,
    pub in_per_second: u64,
    pub out_per_second: u64,
}

/// The schedule of garbage collection for a job's checkpoint files.
#[derive(Clone, Copy, Debug, Default)]
pub struct GcSchedule {
    pub wanted: bool,
    pub in_progress: bool,
    pub last_ms: u64,
}

/// A checkpoint that has been triggered and has not completed yet.
pub struct PendingCheckpoint {
    pub epoch: Epoch,
    pub cause: CheckpointCause,
    pub triggered_at_ms: u64,
    /// The savepoints that will be copied from this checkpoint.
    pub savepoints: Vec<String>,
    pub phase: CheckpointPhase,
    /// The ML model versions that apply to the rows after this checkpoint's barrier. Set when the barrier is sent.
    pub models: ef_proto::model::ModelAssignment,
}

impl PendingCheckpoint {
    pub fn trigger(&self) -> ef_proto::rpc::AgentCommand {
        ef_proto::rpc::AgentCommand::Trigger { epoch: self.epoch, generation: self.models.generation }
    }

    /// The checkpoint's history entry, with sizes of 0 because nothing is stored yet.
    pub fn view(&self, now: u64, result: Option<Result<(), String>>) -> CheckpointView {
        let PendingCheckpoint { epoch, cause, triggered_at_ms, .. } = *self;
        let duration_ms = now.saturating_sub(triggered_at_ms);
        CheckpointView { epoch, cause, triggered_at_ms, duration_ms, bytes: 0, new_bytes: 0, result }
    }
}

/// How far an in-flight checkpoint has progressed.
pub enum CheckpointPhase {
    /// The checkpoint's id (epoch) is not yet reserved in the replicated log, so no worker has been notified.
    AwaitsEpoch,
    /// Workers are taking snapshots and uploading them.
    Collects,
    /// All tasks have acknowledged; the manifest is being written to the store.
    Stores(Arc<Manifest>),
    /// The checkpoint's manifest is stored, and its completion has been proposed to the replicated log.
    Records(Arc<Manifest>),
}

/// One entry of a job's checkpoint history, as shown to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointView {
    pub epoch: Epoch,
    pub cause: CheckpointCause,
    pub triggered_at_ms: u64,
    pub duration_ms: u64,
    pub bytes: u64,
    pub new_bytes: u64,
    /// The outcome. None while the checkpoint is in flight.
    pub result: Option<Result<(), String>>,
}

/// The coordinator's in-memory state of one failover region: whether it is scheduled or running, and on which workers.
pub struct RegionExecution {
    pub phase: RegionPhase,
    pub deployment: Option<DeploymentId>,
    /// For each worker of the failover region, how far it has got in starting its tasks.
    pub workers: BTreeMap<WorkerId, WorkerDeployState>,
    /// The workers on which the region's tasks last ran.
    pub previous: BTreeMap<SubtaskId, WorkerId>,
}

/// Whether a failover region is waiting to be scheduled, being deployed, or running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionPhase {
    /// The region waits to be scheduled, no earlier than `from_ms`.
    Waiting {
        from_ms: u64,
    },
    /// Some workers have not yet reported that their tasks are running. Disconnected ones must reconnect by `by_ms`.
    Deploying {
        by_ms: u64,
    },
    Running,
}

/// How far one worker has got in starting its tasks of a failover region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerDeployState {
    /// Identifies the worker process that received the Deploy command, so that a worker restart is detected. None if an
    /// earlier leader sent the command.
    pub boot: Option<u64>,
    pub running: bool,
}

impl RegionExecution {
    pub fn waiting() -> RegionExecution {
        RegionExecution {
            phase: RegionPhase::Waiting { from_ms: 0 },
            deployment: None,
            workers: BTreeMap::new(),
            previous: BTreeMap::new(),
        }
    }

    pub fn deployed(job: &JobId, region: u32, deployed: &DeployedRegion, by_ms: u64) -> RegionExecution {
        let assignment = WorkerDeployState { boot: None, running: false };
        let deployment = DeploymentId { job: job.clone(), region, incarnation: deployed.incarnation };
        RegionExecution {
            phase: RegionPhase::Deploying { by_ms },
            deployment: Some(deployment),
            workers: deployed.slots.keys().map(|worker| (worker.clone(), assignment)).compact_collect(),
            previous: deployed.tasks.clone(),
        }
    }
}

impl CheckpointPhase {
    pub fn manifest(self) -> Option<Arc<Manifest>> {
        match self {
            CheckpointPhase::AwaitsEpoch | CheckpointPhase::Collects => None,
            CheckpointPhase::Stores(manifest) | CheckpointPhase::Records(manifest) => Some(manifest),
        }
    }
}

impl JobExecution {
    /// Whether the job's end has been proposed or committed.
    pub fn is_over(&self) -> bool {
        self.end == JobEndPhase::Decided
    }

    pub fn all_running(&self) -> bool {
        self.regions.iter().all(|region| region.phase == RegionPhase::Running)
    }

    /// The subtasks of all operators, or only those of one region.
    pub fn subtasks(&self, region: Option<u32>) -> BTreeSet<SubtaskId> {
        subtasks(&self.plan, |op| {
            region.is_none_or(|region| self.tasks.of(op).is_some_and(|task| task.region == region))
        })
    }

    /// Whether a subtask's counters belong to its current execution attempt or, once the job has ended, to its last one.
    pub fn counts(&self, load: &SubtaskLoad) -> bool {
        let region = self.regions.get(load.deployment.region as usize);
        let known = self.loads.get(&load.subtask).map(|known| known.deployment.incarnation);
        region.is_some_and(|region| match &region.deployment {
            Some(deployment) => *deployment == load.deployment,
            None => self.is_over() && known.is_none_or(|known| known <= load.deployment.incarnation),
        })
    }

    /// Rows that the sources have read and that the sinks have received since they were deployed.
    pub fn rows(&self) -> (u64, u64) {
        let sum = |wanted: fn(&OperatorKind) -> bool| {
            let of = self.plan.operators.iter().filter(|op| wanted(&op.kind)).map(|op| op.id);
            let of: BTreeSet<OperatorId> = of.compact_collect();
            self.loads
                .values()
                .filter(|load| of.contains(&load.subtask.operator))
                .map(|load| load.counts[Counter::RowsIn])
                .sum()
        };
        (sum(|kind| matches!(kind, OperatorKind::Source(_))), sum(|kind| matches!(kind, OperatorKind::Sink(_))))
    }

    pub fn remember(&mut self, view: CheckpointView) {
        self.history.retain(|old| old.epoch != view.epoch);
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(view);
    }
}

pub fn subtasks(plan: &Plan, of: impl Fn(OperatorId) -> bool) -> BTreeSet<SubtaskId> {
    let operators = plan.operators.iter().filter(|op| of(op.id));
    operators.flat_map(|op| (0..op.parallelism).map(|index| SubtaskId { operator: op.id, index })).compact_collect()
}

/// The subtasks that commit output when a checkpoint completes.
pub fn sinks(plan: &Plan) -> BTreeSet<SubtaskId> {
    let publishes = |kind: &OperatorKind| matches!(kind, OperatorKind::Sink(_)) || kind.publishes_models();
    subtasks(plan, |id| plan.operator(id).is_some_and(|op| publishes(&op.kind)))
}
