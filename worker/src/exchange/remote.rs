//! A worker's network exchange: accepts channels from other workers and opens channels to them.
//!
//! There is one per process, shared by all jobs. A worker with credentials uses TLS and talks only to workers of
//! its cluster; otherwise it uses plain HTTP/2, with processes of its own account or in a trusted network. The coordinator
//! forwards rows from sites to the same port, where the worker's [`BridgeRegistry`] receives them.

use super::dial;
use super::outlet::{MESSAGE_BYTES_MAX, RemoteSendQueue, RemoteSender};
use super::peers::WorkerConnectionPool;
use super::registry::{GateRegistration, GateRegistry, InboundGate};
use super::service::{ExchangeService, ExchangeTimeouts, authenticate_caller, check_local_caller};
use crate::codec::IpcBatchEncoder;
use crate::connector::BridgeRegistry;
use crate::error::{ErrorContext, Result, causes};
use ef_proto::ids::{DeploymentId, SubtaskId};
use ef_proto::wire::generated::exchange::Open;
use ef_proto::wire::generated::exchange::exchange_server::ExchangeServer;
use ef_tls::{AlpnProtocol, MemberRole, ReloadableCredentials, accept};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tonic::Request;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;

/// The HTTP/2 flow-control window of one stream. It only needs to cover the bytes on the wire: the receiver never stops
/// reading, and the channel's credit limits what is queued.
const STREAM_WINDOW_BYTES: u32 = 32 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;

/// The HTTP/2 frame size. Large frames cost less per byte, but all channels of a connection wait while one frame is written.
const HTTP2_FRAME_BYTES: u32 = 256 << 10;

/// The credit of a channel until its receiver has granted one.
const INITIAL_CREDIT_BYTES: usize = 4 << 10;

/// Largest number of concurrent calls from one worker: one per deployment.
const STREAMS_MAX: u32 = 4096;

/// A worker's endpoint for rows: accepts channels from other workers and opens channels to them.
pub struct NetworkExchange {
    address: SocketAddr,
    registry: Arc<GateRegistry>,
    bridges: BridgeRegistry,
    peers: WorkerConnectionPool,
    runtime: Handle,
    stop: Arc<Notify>,
}

/// The destination of a channel to another worker.
pub struct RemoteChannelTarget {
    pub deployment: DeploymentId,
    /// The receiving task. The next field is the channel's number in that task's input gate.
    pub to: SubtaskId,
    pub channel: usize,
    /// The data address of the receiving worker.
    pub address: String,
    /// The receiving subtask and its worker, for error messages.
    pub name: String,
}

impl NetworkExchange {
    /// Binds to `listen` and serves on the current tokio runtime, until the returned exchange is dropped.
    pub fn start(listen: SocketAddr) -> Result<Arc<NetworkExchange>> {
        NetworkExchange::start_with(listen, ExchangeTimeouts::default(), None)
    }

    /// Like [`NetworkExchange::start`], but accepts rows from every account and machine.
    pub fn start_insecure(listen: SocketAddr) -> Result<Arc<NetworkExchange>> {
        NetworkExchange::serve(listen, ExchangeTimeouts::default(), None, true)
    }

    /// Binds to `listen` and serves channels from other workers, with custom timeouts and optional TLS credentials.
    pub fn start_with(
        listen: SocketAddr,
        timing: ExchangeTimeouts,
        own: Option<ReloadableCredentials>,
    ) -> Result<Arc<NetworkExchange>> {
        NetworkExchange::serve(listen, timing, own, false)
    }

    fn serve(
        listen: SocketAddr,
        timing: ExchangeTimeouts,
        own: Option<ReloadableCredentials>,
        is_insecure: bool,
    ) -> Result<Arc<NetworkExchange>> {
        let what = || format!("cannot listen on {listen} for other workers");
        let incoming = TcpIncoming::bind(listen).unavailable(what)?;
        let address = incoming.local_addr().unavailable(what)?;
        let registry = Arc::new(GateRegistry::default());
        let service = ExchangeServer::new(ExchangeService { registry: registry.clone(), timing, own: own.clone() })
            .max_decoding_message_size(MESSAGE_BYTES_MAX);
        let service = InterceptedService::new(service, move |request: Request<()>| {
            check_local_caller(request.extensions().get(), is_insecure).map(|()| request)
        });
        let bridges = BridgeRegistry::default();
        let member = own.clone();
        let sites = InterceptedService::new(bridges.service(), move |request: Request<()>| {
            check_local_caller(request.extensions().get(), is_insecure)?;
            authenticate_caller(member.as_ref(), MemberRole::Coordinator, request.extensions().get()).map(|_| request)
        });
        let stop = Arc::new(Notify::new());
        let stopped = stop.clone();
        let incoming = accept(incoming, own.clone().map(|own| (own, AlpnProtocol::Grpc)));

        let serving = Server::builder()
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(HTTP2_FRAME_BYTES)
            .max_concurrent_streams(STREAMS_MAX)
            // A cancelled job resets many streams at once, which the HTTP/2 library would treat as an attack.
            .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
            .http2_keepalive_interval(Some(timing.keepalive_interval))
            .http2_keepalive_timeout(Some(timing.keepalive_timeout))
            .add_service(service)
            .add_service(sites)
            .serve_with_incoming_shutdown(incoming, async move { stopped.notified().await });

        let runtime = Handle::current();
        runtime.spawn(async move {
            if let Err(e) = serving.await {
                tracing::error!("the server for data exchange between workers at {address} has ended: {}", causes(&e));
            }
        });

        Ok(Arc::new(NetworkExchange {
            address,
            registry,
            bridges,
            peers: WorkerConnectionPool::new(timing, own),
            runtime,
            stop,
        }))
    }

    /// The bound address, with the port that the system has chosen if none was given.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// The registry of this worker's sources that receive rows from edge sites, which the coordinator forwards to them.
    pub fn bridges(&self) -> BridgeRegistry {
        self.bridges.clone()
    }

    /// Lets other workers connect to these input gates. Frames may arrive before the tasks run.
    pub fn register_gates(
        &self,
        id: &DeploymentId,
        gates: HashMap<SubtaskId, InboundGate>,
    ) -> Result<GateRegistration> {
        self.registry.register(id, gates)
    }

    /// Opens a channel to a task on another worker, in the background. An error is returned by the first `send`.
    pub fn open_channel(&self, dial: RemoteChannelTarget, encoder: Arc<Mutex<IpcBatchEncoder>>) -> RemoteSender {
        let RemoteChannelTarget { deployment, to, channel, address, name } = dial;
        let open = Open {
            job: deployment.job.0.clone(),
            region: deployment.region,
            incarnation: deployment.incarnation.0,
            operator: to.operator.0,
            index: to.index,
            channel: channel as u32,
        };

        let outlet = RemoteSendQueue::new(INITIAL_CREDIT_BYTES);
        let peer = self.peers.get(&address);
        let call = peer.get_shared_call(deployment);
        self.runtime.spawn(dial::run_channel(outlet.clone(), peer, call, open, format!("the channel to {name}")));
        RemoteSender::new(outlet, encoder)
    }
}

/// Refuses new connections; open channels continue.
impl Drop for NetworkExchange {
    fn drop(&mut self) {
        self.stop.notify_one();
    }
}

#[cfg(test)]
mod tests;
