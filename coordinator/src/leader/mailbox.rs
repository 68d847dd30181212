//! The messages that the leader accepts, and the handle for sending them. The gRPC and HTTP services decode a request,
//! call one of the handle's typed methods (listed in `calls`), and encode the response.

mod calls;
mod insight;
mod job_feed;
mod management;
mod model_jobs;
mod site_channel;
mod typed_calls;

pub(crate) use calls::with_control_calls;
pub use calls::{LeaderRequest, LeaderResponse, StreamSourceLocation};
pub use insight::{InsightQuery, InsightResponse};
pub use job_feed::JobFeedPage;
pub use management::{ApplyDecision, ManagementRequest};
pub use model_jobs::{DesiredModelVersions, ModelJob, RejectedModelVersions};
pub use site_channel::{AssignedJob, SiteChannel, SiteJobListUpdate, SqlForSite};

use crate::access::ApiCaller;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::WorkerId;
use ef_proto::rpc::{CoordinatorMessage, WorkerHello, WorkerMessage};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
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

    /// Sends a request without validating it, and returns the untyped response. Prefer the typed methods.
    pub async fn call(&self, request: LeaderRequest) -> Result<LeaderResponse, Error> {
        let (reply, response) = oneshot::channel();
        self.send(LeaderMessage::Request { request, caller: self.caller.clone(), reply }).await?;
        response.await.map_err(|_| shutting_down_error())?
    }

    /// Sends a message, waiting while the mailbox is full.
    pub async fn send(&self, message: LeaderMessage) -> Result<(), Error> {
        self.mailbox.send(message).await.map_err(|_| shutting_down_error())
    }

    /// The future is boxed, so that the device runtime has one copy of its code for all typed methods.
    #[inline(never)]
    fn call_if_valid(&self, request: LeaderRequest, validation: Result<(), Error>) -> ResponseFuture {
        let handle = self.clone();
        Box::pin(async move {
            validation?;
            handle.call(request).await
        })
    }
}

type ResponseFuture = Pin<Box<dyn Future<Output = Result<LeaderResponse, Error>> + Send>>;

/// The future that a typed method of [`LeaderHandle`] returns. It does not borrow the handle.
#[must_use = "the request is sent only when this future is awaited"]
pub struct PendingResponse<T> {
    response: ResponseFuture,
    /// Takes the typed value out of the response.
    extract: fn(LeaderResponse) -> Result<T, Error>,
}

impl<T> Future for PendingResponse<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let response = ready!(self.response.as_mut().poll(context));
        Poll::Ready(response.and_then(self.extract))
    }
}

impl LeaderResponse {
    /// Returns the error for a response that does not match its request, which indicates a bug in the coordinator.
    #[cold]
    fn into_mismatch_error(self) -> Error {
        // A device build (`CLUSTER` is false) omits the details: the `Debug` code of all responses is too large for it.
        if !CLUSTER {
            return Error::new(ErrorCode::Internal, "the leader has sent an unexpected response");
        }

        // The first word of the `Debug` output is the variant's name.
        let kind: String = format!("{self:?}").chars().take_while(|c| c.is_alphanumeric()).collect();
        let message = format!("the coordinator's response is of the kind `{kind}`, which does not match the request");
        Error::new(ErrorCode::Internal, message)
    }
}

pub(super) fn shutting_down_error() -> Error {
    Error::new(ErrorCode::Unavailable, "the coordinator is shutting down")
}
