//! The messages that the leader accepts, and the handle for sending them. The gRPC and HTTP services decode a request,
//! make one call here, and encode the response.

mod calls;
mod insight;
mod management;
mod model_jobs;
mod site_channel;

pub use calls::{LeaderRequest, LeaderResponse, StreamSourceLocation};
pub use insight::{InsightQuery, InsightResponse};
pub use management::{ApplyDecision, ManagementRequest};
pub use model_jobs::{DesiredModelVersions, ModelJob, RejectedModelVersions};
pub use site_channel::{SiteChannel, SiteJobListUpdate};

use crate::access::ApiCaller;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::ids::WorkerId;
use ef_proto::rpc::{CoordinatorMessage, WorkerHello, WorkerMessage};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Identifies a worker's control stream, numbered in the order in which this process accepted them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SessionId(pub u64);

/// A message in the leader's mailbox: an API request, or an event on a worker's stream.
#[derive(Debug)]
pub enum LeaderMessage {
    Request {
        request: LeaderRequest,
        caller: Arc<ApiCaller>,
        reply: oneshot::Sender<Result<LeaderResponse, Error>>,
    },
    /// A worker has connected and identified itself. The leader sends it commands through `orders`; dropping that
    /// sender ends the worker's stream.
    Connected {
        session: SessionId,
        hello: WorkerHello,
        orders: mpsc::Sender<CoordinatorMessage>,
    },
    /// Any report from a worker other than its Hello.
    Report {
        worker: WorkerId,
        session: SessionId,
        report: WorkerMessage,
    },
    Disconnected {
        worker: WorkerId,
        session: SessionId,
    },
}

/// A handle for sending requests to the leader on behalf of a caller.
#[derive(Clone, Debug)]
pub struct LeaderHandle {
    mailbox: mpsc::Sender<LeaderMessage>,
    caller: Arc<ApiCaller>,
}

impl LeaderHandle {
    pub fn new(mailbox: mpsc::Sender<LeaderMessage>) -> LeaderHandle {
        LeaderHandle { mailbox, caller: Arc::new(ApiCaller::local("the coordinator")) }
    }

    /// Returns a handle to the same leader that acts on behalf of another caller.
    pub fn by(&self, caller: Arc<ApiCaller>) -> LeaderHandle {
        LeaderHandle { mailbox: self.mailbox.clone(), caller }
    }

    pub fn caller(&self) -> &ApiCaller {
        &self.caller
    }

    pub async fn call(&self, request: LeaderRequest) -> Result<LeaderResponse, Error> {
        let gone = || Error::new(ErrorCode::Unavailable, "the coordinator is shutting down");
        let (reply, answer) = oneshot::channel();
        self.send(LeaderMessage::Request { request, caller: self.caller.clone(), reply }).await?;
        answer.await.map_err(|_| gone())?
    }

    /// Sends a message, waiting while the mailbox is full.
    pub async fn send(&self, message: LeaderMessage) -> Result<(), Error> {
        let gone = |_| Error::new(ErrorCode::Unavailable, "the coordinator is shutting down");
        self.mailbox.send(message).await.map_err(gone)
    }
}
