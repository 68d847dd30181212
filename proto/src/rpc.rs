//! The messages between the coordinator and a worker. In `efctl run` they are sent over an in-process channel; in a
//! cluster, over the worker's control stream.
//!
//! The stream may break at any moment, so any message may be sent twice: commands and events are idempotent, and a
//! worker lists its deployments in its [`WorkerHello`]. A worker rejects commands of an older term, and those for an older
//! incarnation of a region that it runs.

mod result_part;

pub use result_part::{ResultGap, ResultPart};

use crate::checkpoint::{Manifest, StateFile, SubtaskState};
use crate::counters::{Counter, CounterValues};
use crate::error::{Error, ErrorKind};
use crate::ids::{DeploymentId, Epoch, JobId, OperatorId, SubtaskId, WorkerId};
use crate::model::ModelAssignment;
use crate::placement::Tier;
use crate::plan::Plan;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A message from a worker to the coordinator.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WorkerMessage {
    /// The worker's first message on each connection. After it, the worker resends the events that may have been lost
    /// with the previous one.
    Hello(WorkerHello),
    Heartbeat(WorkerLoad),
    Event {
        deployment: DeploymentId,
        event: DeploymentReport,
    },
    Log {
        lines: Vec<LogLine>,
        /// Number of log lines that were dropped because the worker's buffer was full.
        lost: u64,
    },
    /// The worker will exit, and asks the coordinator to move its tasks first. After `within_ms` it cancels those that it
    /// still has.
    ShuttingDown {
        within_ms: u64,
    },
    /// The worker has finished a [`PrefetchRequest`], successfully or not.
    Prefetched {
        job: JobId,
        epoch: Epoch,
    },
}

/// A worker's first message to the coordinator: its identity, its capacity, and the jobs' tasks that it is running.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WorkerHello {
    pub worker: WorkerId,
    /// Identifies this run of the process. A restarted worker has a new id, and has lost all its tasks.
    pub boot: u64,
    /// The worker's EdgeFlow version.
    pub version: String,
    pub tier: Tier,
    pub site: String,
    pub labels: BTreeMap<String, String>,
    pub slots: u32,
    pub memory_bytes: u64,
    /// `host:port` at which other workers reach its tasks.
    pub data_address: String,
    /// The highest election term of a leading coordinator that the worker has seen.
    pub term: u64,
    pub deployments: Vec<HeldDeployment>,
    /// Whether the worker takes a [`PrefetchRequest`]. One in the coordinator's process does not.
    #[serde(default)]
    pub prefetches: bool,
}

/// A group of one job's tasks that were started together on a worker, with their lifecycle phase, as the worker reports it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HeldDeployment {
    pub deployment: DeploymentId,
    pub phase: DeploymentPhase,
}

/// The lifecycle phase of a group of tasks that were started together on one worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeploymentPhase {
    /// State is being restored, tasks are being started.
    Starting,
    Running,
    /// Cancelled or failed; the tasks are shutting down.
    Leaving,
}

/// A worker's resource usage and subtask metrics, sent with every heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerLoad {
    /// CPU usage, in thousandths of one core.
    pub cpu_millis: u32,
    pub resident_bytes: u64,
    pub subtasks: Vec<SubtaskLoad>,
}

/// A subtask's current status, and its counters since it was deployed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct SubtaskLoad {
    pub deployment: DeploymentId,
    pub subtask: SubtaskId,
    pub counts: CounterValues,
    /// `None` until the first watermark.
    pub watermark_ms: Option<i64>,
    /// Location and error of the first row that a source could not decode or, if there is none, of the first such field.
    pub first_bad: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<InputWarning>,
    pub first_late: Option<LateRow>,
    pub backlog: Option<SinkBacklog>,
    /// For a source that reads from sites: the sites that have been offline for long.
    pub absent: Vec<SiteAbsence>,
    /// Why the subtask is stalled. `None` if it is not.
    #[serde(default)]
    pub obstacle: Option<SubtaskStall>,
    /// The subtask is idle: it does not hold back event time until its next row.
    #[serde(default)]
    pub idle: bool,
    #[serde(default)]
    pub waits_for: Option<LaggingSite>,
    /// Microseconds spent in this operator and those chained after it. Measured if the operator is not the head of its task.
    #[serde(default)]
    pub work_us: u64,
    /// Sampled rows of the subtask's source or sink table. `None` if the subtask is neither a source nor a sink, or its
    /// worker does not support sampling.
    #[serde(default)]
    pub sample: Option<RowSample>,
    /// For the source that keeps a site's copy of a broadcast table: the copy that is in use.
    #[serde(default)]
    pub copy: Option<CopyStatus>,
    /// For an operator with a model: the library and device that run it.
    #[serde(default)]
    pub runtime: String,
    /// How far the subtask's processing time is ahead of a clock that was set back. A restart of its tasks corrects it.
    #[serde(default)]
    pub clock_lead_ms: Option<u64>,
}

/// The size and the age of a site's copy of a broadcast table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyStatus {
    pub rows: u64,
    pub checksum: u64,
    /// When a row last changed, by the clock of the tier that publishes the table.
    pub changed_ms: i64,
    /// When the copy was last known to be current. `None`: the site is receiving changes.
    pub current_until_ms: Option<i64>,
}

/// A sample of the rows that a source read or a sink wrote since the last heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSample {
    /// One JSON object per row.
    pub rows: Vec<String>,
    /// Number of rows that the source or sink processed but did not include in the sample.
    pub skipped: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<ResultPart>>,
}

impl RowSample {
    /// Maximum sampled rows per table and heartbeat.
    pub const ROWS: u32 = 100;
    /// A request to sample rows ([`AgentCommand::Sample`]) stays in effect for this many heartbeats.
    pub const HEARTBEATS: u32 = 10;
}

impl SubtaskLoad {
    /// The status and counters of a subtask that has done nothing yet.
    pub fn new(deployment: DeploymentId, subtask: SubtaskId) -> SubtaskLoad {
        SubtaskLoad {
            deployment,
            subtask,
            counts: CounterValues::default(),
            watermark_ms: None,
            first_bad: None,
            warnings: Vec::new(),
            first_late: None,
            backlog: None,
            absent: Vec::new(),
            obstacle: None,
            idle: false,
            waits_for: None,
            work_us: 0,
            sample: None,
            copy: None,
            runtime: String::new(),
            clock_lead_ms: None,
        }
    }

    /// Returns this subtask status with one counter set to `value`.
    pub fn with(mut self, counter: Counter, value: u64) -> SubtaskLoad {
        self.counts[counter] = value;
        self
    }
}

/// The reason why a subtask of a running job is stalled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtaskStall {
    pub kind: SubtaskStallKind,
    /// A description of the stall for users: the affected server or directory, and its error.
    pub what: String,
    pub since_ms: u64,
    /// True if the server that causes the stall is the state store; false if it is the server of a source or sink table.
    #[serde(default)]
    pub is_state_store: bool,
}

/// The kind of problem that stalls a subtask. The variants are ordered from most to least severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SubtaskStallKind {
    /// A disk of this machine is full, or cannot be written.
    Disk,
    /// A server is unreachable, or rejects requests.
    Server,
    /// An on-disk log that buffers rows has reached its size limit.
    Room,
    /// A camera is offline, or its frames are dropped. The subtask continues.
    Camera,
}

/// A problem of a source's input, or of a learner, that neither stalls the job nor shows in its counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputWarning {
    /// States the problem, and identifies it among those of the table.
    pub subject: String,
    pub detail: String,
    pub remedy: String,
    /// False: it may be intended, so it is reported only after many rows.
    pub is_urgent: bool,
}

/// The site that is holding back a source's event time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingSite {
    pub site: String,
    /// When the site went offline. `None` if it is connected.
    pub away_since_ms: Option<u64>,
    /// How far this site's event time lags behind that of another site sending to the same source. 0: unknown, or none is ahead.
    #[serde(default)]
    pub behind_ms: u64,
    /// How old the site's watermark was when it arrived. 0: unknown.
    #[serde(default)]
    pub age_ms: u64,
}

/// A notice about a child site that has been offline for long, has joined a running job, or has sent late rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteAbsence {
    pub site: String,
    /// When the site went offline. For a site that joined a running job, it is instead the event time of joining,
    /// before which its rows are late. For a notice of late rows, it is when the last of them arrived.
    pub since_ms: i64,
    /// True if the source no longer waits for this offline site before it advances event time.
    pub let_go: bool,
    #[serde(default)]
    pub joined: bool,
    /// Number of rows or partial results that arrived late, because event time had advanced without the site.
    #[serde(default)]
    pub late_rows: u64,
    /// The site's clock is far in the past. `since_ms` is then its event time when that was detected.
    #[serde(default)]
    pub slow_clock: bool,
    /// Set if the site has lost state. `since_ms` is then when that was detected.
    #[serde(default)]
    pub rewind: Option<SiteRewind>,
}

/// A notice that a child site has gone back to an older state, or has started from scratch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteRewind {
    pub is_new_disk: bool,
    /// The event time that its watermark had passed. `None`: unknown.
    pub arrived_ms: Option<i64>,
}

/// The size and age of the backlog of rows that a sink has buffered on disk and not yet delivered to the parent site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkBacklog {
    pub rows: u64,
    pub bytes: u64,
    /// When the oldest row was buffered. 0 if the backlog is empty.
    pub since_ms: u64,
    /// Maximum size of the on-disk log that buffers the rows.
    pub limit_bytes: u64,
    /// Free space on the disk.
    pub free_bytes: u64,
    /// Number of buffered rows that were deleted from the on-disk buffer to free space, since the buffer was created.
    pub dropped_rows: u64,
    /// The sink's input rate, measured over the last hour in which it ran. 0: unknown.
    #[serde(default)]
    pub rows_per_hour: u64,
    #[serde(default)]
    pub bytes_per_hour: u64,
}

/// Details of a row that arrived after its window had closed. Both times are in ms since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateRow {
    /// The end of the last window that the row would have been in.
    pub window_end_ms: i64,
    /// The watermark when the row arrived.
    pub event_time_ms: i64,
}

/// A line of a worker's log, as it is forwarded to the coordinator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLine {
    pub at_ms: i64,
    pub level: String,
    /// The job that the log line is about. `None` if it is about the worker itself.
    pub job: Option<String>,
    pub message: String,
}

/// A message from the coordinator to a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CoordinatorMessage {
    /// The election term of the leading coordinator.
    pub term: u64,
    pub body: CoordinatorMessageBody,
}

/// The content of a message from the coordinator to a worker.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CoordinatorMessageBody {
    /// The coordinator accepts the worker's connection. Sent again whenever one of these fields changes.
    Welcome {
        heartbeat_interval_ms: u64,
        /// After this long without a heartbeat the worker counts as lost.
        heartbeat_timeout_ms: u64,
        /// Sites that were deleted and will not reconnect. The coordinator sends this message again when the list changes.
        deleted_sites: Vec<String>,
        /// Jobs that were cancelled without a savepoint. The worker may delete their local data.
        ended_jobs: Vec<String>,
        /// True if at least one child site is connected, or the coordinator has only one. The worker then assumes that
        /// an offline site is really down, rather than cut off by a network outage on the coordinator's side. Always
        /// false from older versions.
        site_connected: bool,
        /// Whether the coordinator understands [`WorkerMessage::ShuttingDown`]. Older versions do not.
        drains: bool,
        /// For how many heartbeats in a row the worker may omit the subtasks of an idle deployment. Always 0 from older
        /// versions, which expect all subtasks in each heartbeat.
        #[serde(default)]
        omittable_heartbeats: u32,
        /// What users have chosen for held rows, each as the text of a [`crate::connector::HeldRowsChoice`].
        #[serde(default)]
        held_rows_choices: Vec<String>,
    },
    /// The coordinator rejects the worker's connection, and the stream ends.
    Refused(Error),
    Command {
        deployment: DeploymentId,
        command: AgentCommand,
    },
    Prefetch(Box<PrefetchRequest>),
}

/// The coordinator's request to a worker to download state files for tasks that it is about to get, while the job still runs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PrefetchRequest {
    pub job: JobId,
    /// The checkpoint that the files belong to.
    pub epoch: Epoch,
    /// The job's encoded plan, for its options of the checkpoint store.
    pub plan: Vec<u8>,
    /// Where the cluster keeps checkpoints, as in a [`DeployRequest`].
    pub state: String,
    pub files: Vec<StateFile>,
}

/// A command from the coordinator to a worker about one job's running tasks, such as to start a checkpoint or to stop.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AgentCommand {
    Deploy(Box<DeployRequest>),
    /// Start the checkpoint `epoch` at the sources.
    Trigger {
        epoch: Epoch,
        /// The sequence number of the set of ML model versions to use after the checkpoint barrier: either the current
        /// set, or the one that the last `Prepare` command loaded.
        generation: u32,
    },
    /// Load these ML model versions in advance of a switch, alongside those in use and in place of any loaded for an
    /// earlier switch. The response is `Prepared`.
    Prepare(ModelAssignment),
    /// The checkpoint `epoch` is durable and recorded: sinks may commit the output that they prepared up to it.
    Complete {
        epoch: Epoch,
    },
    /// The checkpoint `epoch` failed. Files uploaded for it must not be reused.
    Abort {
        epoch: Epoch,
    },
    /// Asks each subtask of this source or sink to send up to `rows` of its newest rows with the next heartbeats, as a
    /// sample for users.
    Sample {
        operator: OperatorId,
        rows: u32,
    },
    /// Sources stop reading and end their streams as if the input had ended here. Open windows fire only if `drain`.
    Stop {
        drain: bool,
    },
    /// Tasks end at once, without a checkpoint.
    Cancel,
    /// The tasks end at once, and the job will never be resumed, so its data on external servers may be deleted.
    End,
}

/// The coordinator's request to a worker to start its share of the subtasks of a failover region (tasks that restart together).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct DeployRequest {
    /// The plan as written by `Plan::encode`. The worker validates it, in a single process as well as in a cluster.
    pub plan: Vec<u8>,
    pub placement: RegionPlacement,
    /// The checkpoint to restore. `None`: start without state.
    pub restore: Option<Manifest>,
    /// Where the cluster keeps checkpoints, a directory or URL; this job's are in `jobs/<job>` of it.
    pub state: String,
    /// Number of the worker's task slots that these subtasks occupy, which determines their share of `worker.memory`.
    pub slots: u32,
    /// Set if a stop was requested before this restart. Sources then end at their restored positions without reading,
    /// because windows may already have fired. `Some(true)`: open windows fire, as in a stop with drain.
    pub stop: Option<bool>,
    /// The directory or URL of the model registry. Empty: the job uses none.
    pub registry: String,
    /// The versions of models to start with.
    pub models: ModelAssignment,
}

/// The placement of a failover region (tasks that restart together): which worker runs each of its subtasks.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RegionPlacement {
    /// The worker that receives this placement.
    pub here: WorkerId,
    /// For every worker involved, the `host:port` at which it receives rows from other workers.
    pub peers: BTreeMap<WorkerId, String>,
    /// The worker of each parallel task, identified by the subtask id of the task's head operator.
    pub tasks: BTreeMap<SubtaskId, WorkerId>,
}

impl RegionPlacement {
    /// Places all tasks in a single process.
    pub fn solo(plan: &Plan) -> RegionPlacement {
        let here = WorkerId("local".into());
        let tasks = plan.tasks().tasks;
        let tasks = tasks.iter().flat_map(|task| task.subtasks()).map(|task| (task, here.clone())).collect();
        RegionPlacement { here, peers: BTreeMap::new(), tasks }
    }

    pub fn is_here(&self, task: SubtaskId) -> bool {
        self.tasks.get(&task) == Some(&self.here)
    }
}

/// An event that a worker reports to the coordinator about one job's running tasks, such as a checkpoint
/// acknowledgement or a failure.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum DeploymentReport {
    /// All of the failover region's tasks on this worker have restored their state and are running.
    Running,
    /// A subtask has taken its snapshot for `epoch`, and its files are in the store. Sent for every operator's
    /// subtasks, including stateless ones (with an empty state).
    Acked { epoch: Epoch, subtask: SubtaskId, state: SubtaskState },
    /// A subtask could not snapshot for `epoch`.
    Declined { epoch: Epoch, subtask: SubtaskId, reason: String, kind: Option<ErrorKind> },
    /// A sink subtask has committed its output up to the checkpoint `epoch`.
    Committed { epoch: Epoch, subtask: SubtaskId },
    /// A subtask has reached the end of its inputs. Its last state goes into every later checkpoint.
    Ended { subtask: SubtaskId },
    /// A source is waiting for a checkpoint, and asks for one ahead of schedule.
    CheckpointWanted,
    /// The worker has loaded the model versions that the command `Prepare` asked for, or `refusal` is why it could not.
    Prepared { generation: u32, refusal: Option<Error> },
    /// A task has failed. The first such report becomes the cause of the job's failure. `operator` is 0 if no operator
    /// is at fault, as when a worker shuts down or is lost.
    Failed { operator: OperatorId, error: Error },
    /// All tasks have exited (after Stop, Cancel, a failure or the end of all inputs).
    Stopped,
}
