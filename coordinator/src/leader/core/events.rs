//! The inputs of the leader's state machine.

use super::effects::{ProposalId, RequestId};
use crate::consent::Consent;
use crate::leader::mailbox::{LeaderRequest, LeaderResponse, SessionId};
use crate::meta::{ClusterMetadata, MetaCommand, PlanBasis, PlanChange, SubmittedJob};
use ef_proto::checkpoint::Manifest;
use ef_proto::error::Error;
use ef_proto::ids::{Epoch, JobId, WorkerId};
use ef_proto::rpc::{WorkerHello, WorkerMessage};
use ef_proto::wire::generated::control::SubmitResponse;
use std::sync::Arc;

/// An input to the coordinator's state machine, such as a timer tick, a worker's report, an API request or a committed
/// log entry.
#[derive(Clone, Debug)]
pub enum LeaderEvent {
    /// A timer tick. Triggers and timeouts are late by at most the tick interval.
    Tick,
    /// This process has become the leader. All entries committed by earlier leaders have been applied.
    BecameLeader {
        term: u64,
    },
    /// This process is no longer the leader. Its pending proposals may still be committed.
    BecameFollower,
    /// The job's checkpoints were moved to this directory or URL.
    StateRootMoved {
        job: JobId,
        state_root: String,
    },
    /// The snapshot restored at startup, which the following log entries build on.
    Restored(Box<ClusterMetadata>),
    /// The replicated log's disk has become full (true) or has space again (false). Nothing can be committed while it
    /// is full.
    LogFull(bool),
    /// A command was committed to the replicated log. Commands arrive in log order.
    Applied {
        id: ProposalId,
        command: MetaCommand,
    },
    /// The replicated log will never commit this proposal, for example because it is too large.
    Rejected {
        id: ProposalId,
        command: MetaCommand,
        error: Error,
    },
    /// A worker has opened a control stream, which `session` identifies.
    Connected {
        session: SessionId,
        hello: WorkerHello,
    },
    Report {
        worker: WorkerId,
        session: SessionId,
        report: WorkerMessage,
    },
    Disconnected {
        worker: WorkerId,
        session: SessionId,
    },
    Request {
        id: RequestId,
        request: LeaderRequest,
    },
    /// A submitted job has been planned and validated, and the savepoint that it starts from, if any, was copied to its
    /// checkpoint directory.
    Planned {
        id: RequestId,
        dry_run: bool,
        consent: Consent,
        submitted: Box<SubmittedJob>,
        response: LeaderResponse,
    },
    /// A job has been planned again: for a rescale (`LeaderEffect::Replan`), or with new SQL (`LeaderEffect::Replace`)
    /// if `response` is set.
    Replanned {
        id: RequestId,
        job: JobId,
        basis: PlanBasis,
        dry_run: bool,
        change: Box<PlanChange>,
        response: Option<Box<SubmitResponse>>,
    },
    /// The result of writing a checkpoint manifest to the store (`LeaderEffect::WriteManifest`).
    ManifestWritten {
        job: JobId,
        epoch: Epoch,
        result: Result<(), Error>,
    },
    ManifestLoaded {
        job: JobId,
        epoch: Epoch,
        result: Result<Arc<Manifest>, Error>,
    },
    /// A garbage collection of a job's checkpoint files has finished; the result is the number of deleted files.
    Swept {
        job: JobId,
        result: Result<usize, Error>,
    },
    ManifestsAbandoned {
        job: JobId,
        upto: Epoch,
        result: Result<(), Error>,
    },
    SavepointCopied {
        savepoint: String,
        result: Result<u64, Error>,
    },
    SavepointDeleted {
        id: RequestId,
        savepoint: String,
        result: Result<(), Error>,
    },
}

impl LeaderEvent {
    /// The API request that this event belongs to, if any.
    pub fn request_id(&self) -> Option<RequestId> {
        match self {
            LeaderEvent::Request { id, .. }
            | LeaderEvent::Planned { id, .. }
            | LeaderEvent::Replanned { id, .. }
            | LeaderEvent::SavepointDeleted { id, .. } => Some(*id),
            _ => None,
        }
    }
}
