//! The control streams of workers: each is validated, numbered, and connected to the leader's mailbox.

mod hello;
mod session;
#[cfg(test)]
pub(crate) mod tests;

pub use hello::check_name;

use crate::access::{ApiCaller, CallerRole};
use crate::leader::{LeaderHandle, LeaderMessage, SessionId};
use ef_proto::rpc::{CoordinatorMessage, WorkerMessage};
use ef_proto::wire::generated::agent::{self as wire, agents_server};
use ef_tls::{Fingerprint, PeerInfo, ROOT_KEY};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum size of one message from a worker. Checkpoint acks carry non-keyed state inline, such as the offsets of a
/// source with very many files, and can reach tens of MiB; so can a worker's initial list of running tasks. Workers
/// accept commands of the same size, since a Deploy contains a whole manifest.
pub const REPORT_BYTES_MAX: usize = 64 << 20;

/// The gRPC service that accepts the control streams of workers.
#[derive(Debug)]
pub struct AgentsService {
    handle: LeaderHandle,
    closing: watch::Receiver<bool>,
    /// The root certificate that currently signs new certificates. When it changes, workers are disconnected so that
    /// they fetch the new one on reconnecting.
    signs: watch::Receiver<Option<Fingerprint>>,
    /// A worker that sends nothing for this long, not even pings, is disconnected.
    silence: Duration,
    /// How many streams have been accepted.
    sessions: AtomicU64,
}

impl AgentsService {
    /// Creates the gRPC service for workers. Their control streams end when `closing` becomes true.
    pub fn new(
        handle: LeaderHandle,
        closing: watch::Receiver<bool>,
        signs: watch::Receiver<Option<Fingerprint>>,
        silence: Duration,
    ) -> AgentsService {
        AgentsService { handle, closing, signs, silence, sessions: AtomicU64::new(0) }
    }
}

#[tonic::async_trait]
impl agents_server::Agents for AgentsService {
    type SessionStream = ReceiverStream<Result<wire::Order, Status>>;

    /// Accepts a worker's control stream. The response stream opens immediately; any rejection of the worker's first
    /// message (Hello) is sent on it.
    async fn session(
        &self,
        request: Request<Streaming<wire::Report>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let id = SessionId(self.sessions.fetch_add(1, Ordering::Relaxed) + 1);
        let peer = request.extensions().get::<PeerInfo>();
        let heard = peer.map(|peer| peer.heard.clone());
        let silence = self.silence;
        let address = peer.and_then(|peer| peer.address);
        let from = address.map_or_else(|| "an unknown address".into(), |address| address.to_string());

        // A worker with a certificate may only use the name in that certificate.
        let member =
            |caller: &Arc<ApiCaller>| matches!(caller.right, CallerRole::Member(_)).then(|| caller.name.clone());
        let name = request.extensions().get().and_then(member);

        // Capacity 1 is enough: commands are buffered in the worker session's queue, and HTTP/2 has its own buffers.
        let (out, orders) = mpsc::channel(1);
        let handle = self.handle.clone();
        let closing = self.closing.clone();
        let mut signs = self.signs.clone();
        let root = *signs.borrow_and_update();
        let session = session::WorkerStreamSession { id, from, name, handle, closing, signs, heard, silence, out };

        // Serve the worker's stream in a separate task, so that the leader is notified of its end even if the gRPC
        // call's future is dropped.
        tokio::spawn(session.run(request.into_inner()));
        let mut response = Response::new(ReceiverStream::new(orders));
        if let Some(root) = root.and_then(|root| root.to_string().parse().ok()) {
            response.metadata_mut().insert(ROOT_KEY, root);
        }
        Ok(response)
    }
}

/// Connects the worker in this process to the leader, over channels instead of a gRPC stream. `number` counts the
/// worker's connections.
pub async fn attach(
    handle: LeaderHandle,
    number: u64,
    mut reports: mpsc::Receiver<WorkerMessage>,
    orders: mpsc::Sender<CoordinatorMessage>,
) {
    // Number in-process sessions down from the maximum, so that they never collide with network sessions, which count up.
    let session = SessionId(u64::MAX - number);
    let Some(WorkerMessage::Hello(hello)) = reports.recv().await else { return };
    let worker = hello.worker.clone();
    let mut taken = handle.send(LeaderMessage::Connected { session, hello, orders }).await;
    while let (Ok(()), Some(report)) = (&taken, reports.recv().await) {
        taken = handle.send(LeaderMessage::Report { worker: worker.clone(), session, report }).await;
    }
    // Ignore the error: it means that the leader has stopped.
    let _ = handle.send(LeaderMessage::Disconnected { worker, session }).await;
}

/// Waits until the coordinator shuts down.
pub(crate) async fn closed(mut closing: watch::Receiver<bool>) {
    // An error means that the sender was dropped, which also signals shutdown.
    let _ = closing.wait_for(|closing| *closing).await;
}
