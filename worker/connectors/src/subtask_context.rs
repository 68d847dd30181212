//! The context that a connector's subtask is given.

use crate::BridgeRegistry;
use crate::disk_budget::DiskBudget;
use crate::metrics::StallReasons;
use crate::secrets::SecretResolver;
use ef_proto::ids::OperatorId;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The identity, directories and secrets of a source's or sink's subtask.
#[derive(Clone, Debug)]
pub struct SubtaskContext {
    pub table: String,
    pub index: u32,
    pub parallelism: u32,
    /// Distinguishes the files of one job from those of another in the same directory.
    pub job: String,
    /// Distinguishes the files of one operator from those of another that writes to the same table.
    pub operator: OperatorId,
    /// The number of the job's current run. It grows with every start, so that no name from an earlier run is reused.
    pub incarnation: u64,
    /// When the task started, in Unix milliseconds.
    pub now_ms: i64,
    /// The secrets available on this worker.
    pub secrets: SecretResolver,
    /// A private directory for this subtask on this worker. The code that needs it creates it, and it does not outlive
    /// the job's current run.
    pub scratch: PathBuf,
    /// The space budget of the disk that holds this subtask's temporary and durable directories.
    pub disk_budget: DiskBudget,
    /// A directory for this operator of this job on this worker that outlives restarts of the job and of the worker. It holds
    /// data that was acknowledged to a device and is not in a checkpoint yet. None: this process has no durable
    /// storage.
    pub durable: Option<PathBuf>,
    /// True when the job cannot be resumed after its current run, so state that servers keep for it, such as MQTT
    /// sessions, can be deleted. Set from the start if checkpoints do not outlive the process, otherwise when the job
    /// ends.
    pub is_last_run: Arc<AtomicBool>,
    /// The job has an error table for the rows that this source cannot decode, or that this sink cannot write.
    pub keeps_errors: bool,
    /// Number of retained completed checkpoints: the job may start from any of them.
    pub retained: usize,
    /// The job's target for buffer debloating. 0: debloating is off.
    pub debloat_target_ms: u64,
    pub bridges: BridgeRegistry,
    /// Where the connector and its threads report why the subtask is stalled.
    pub stall_reasons: StallReasons,
}

impl SubtaskContext {
    /// The only subtask of a table, without directories or secrets. Tests and benchmarks open connectors with it.
    pub fn for_table(job: &str, table: &str) -> SubtaskContext {
        SubtaskContext {
            table: table.into(),
            job: job.into(),
            index: 0,
            parallelism: 1,
            operator: OperatorId(1),
            incarnation: 1,
            now_ms: 0,
            secrets: Default::default(),
            scratch: Default::default(),
            disk_budget: Default::default(),
            durable: None,
            is_last_run: Default::default(),
            keeps_errors: false,
            retained: 1,
            debloat_target_ms: 0,
            bridges: Default::default(),
            stall_reasons: Default::default(),
        }
    }

    pub fn is_last(&self) -> bool {
        self.is_last_run.load(Ordering::Acquire)
    }
}
