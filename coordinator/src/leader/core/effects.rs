//! The outputs of the leader's state machine: the I/O that it asks its event loop to do.

use crate::leader::mailbox::{LeaderResponse, SessionId, SiteChannel, SiteJobListUpdate};
use crate::meta::{MetaCommand, OwnedSubmission};
use crate::planner::JobPartSpec;
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::rpc::CoordinatorMessage;
use ef_proto::wire::generated::control::{
    CheckpointRequest, ExplainRequest, RescaleJobRequest, SavepointRequest, SubmitRequest,
};
use std::sync::Arc;

/// Identifies an API request until it is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

impl RequestId {
    /// The request id for work that the leader starts itself, where no caller waits for a reply.
    pub const INTERNAL: RequestId = RequestId(u64::MAX);
}

/// Identifies a command from the time it is proposed to the replicated log until it is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ProposalId(pub u64);

/// An I/O action that the coordinator's state machine asks its event loop to execute.
#[derive(Clone, Debug)]
pub enum LeaderEffect {
    /// Proposes a command to the replicated log. Once committed, it arrives as an `Applied` event.
    Propose {
        id: ProposalId,
        command: MetaCommand,
    },
    /// Sends a command on a worker's stream. If the stream is closed or full, the command is dropped and a
    /// `Disconnected` event follows.
    SendToWorker {
        worker: WorkerId,
        session: SessionId,
        message: CoordinatorMessage,
    },
    /// Ends a worker's stream.
    CloseSession {
        session: SessionId,
    },
    /// Sends an edge site the list of jobs that it should run, or an error that ends its control stream.
    SendToSite {
        channel: SiteChannel,
        update: SiteJobListUpdate,
    },
    Reply {
        id: RequestId,
        result: Result<LeaderResponse, Error>,
    },
    /// Writes a checkpoint's manifest to the store, never overwriting one. The result arrives as a `ManifestWritten`
    /// event.
    WriteManifest {
        job: JobId,
        manifest: Arc<Manifest>,
    },
    /// Reads a checkpoint's manifest from the store. The result arrives as a `ManifestLoaded` event.
    LoadManifest {
        job: JobId,
        epoch: Epoch,
    },
    /// Marks the manifests after `recorded` and up to `upto` as abandoned, so that a restore of the cluster does not
    /// choose one whose uncommitted output a restart has deleted. The result arrives as a `ManifestsAbandoned` event.
    AbandonManifests {
        job: JobId,
        recorded: Epoch,
        upto: Epoch,
    },
    /// Deletes the files that no retained checkpoint needs. The result arrives as a `Swept` event.
    Sweep {
        job: JobId,
        retained: Vec<Epoch>,
        /// The latest completed checkpoint. None if the job has ended.
        last_completed: Option<Epoch>,
    },
    /// Copies a checkpoint to the path of a savepoint. The result arrives as a `SavepointCopied` event.
    CopySavepoint {
        savepoint: String,
        job: JobId,
        epoch: Epoch,
        path: String,
    },
    /// Deletes a savepoint's files. The result arrives as a `SavepointDeleted` event.
    DeleteSavepoint {
        id: RequestId,
        savepoint: String,
        path: String,
    },
    /// Deletes what the copy of a failed savepoint has left. No event follows.
    DeleteFailedSavepoint {
        job: JobId,
        path: String,
    },
    /// Plans and validates a submitted job, and copies the savepoint at `savepoint_path`, if any. Success arrives as a
    /// `Planned` event; an error goes to the API caller. If the job is split across tiers, `part_spec` selects the
    /// operators that run in this cluster, here and in the following variants.
    Plan {
        id: RequestId,
        request: SubmitRequest,
        job: JobId,
        savepoint_path: Option<String>,
        state_root: String,
        part_spec: Option<JobPartSpec>,
        ownership: Option<Box<OwnedSubmission>>,
    },
    /// Plans a job with another parallelism. Success arrives as a `Replanned` event; an error goes to the API caller.
    Replan {
        id: RequestId,
        job: JobId,
        request: RescaleJobRequest,
        part_spec: Option<JobPartSpec>,
    },
    /// Plans new SQL for a job and compares it with the job's latest checkpoint (`manifest`, if already loaded).
    /// Success arrives as a `Replanned` event; an error goes to the API caller.
    Replace {
        id: RequestId,
        job: JobId,
        request: SubmitRequest,
        manifest: Option<Arc<Manifest>>,
        part_spec: Option<JobPartSpec>,
    },
    /// Plans SQL without running it and replies to the caller.
    Explain {
        id: RequestId,
        request: ExplainRequest,
        part_spec: Option<JobPartSpec>,
    },
    /// Reads a savepoint or checkpoint, and replies to the caller with its content.
    Describe {
        id: RequestId,
        target: DescribeTarget,
    },
}

/// The savepoint or checkpoint whose contents a caller wants described.
#[derive(Clone, Debug)]
pub enum DescribeTarget {
    Savepoint(SavepointRequest, /* its path */ String),
    Checkpoint(CheckpointRequest, JobId),
}
