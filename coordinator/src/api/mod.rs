//! The coordinator's API layer: gRPC for tools and workers on one port, HTTP for users and Prometheus on another. It
//! gets all its data from the leader.

mod access;
mod apply;
mod browser;
mod calls;
mod control;
mod coordinators;
mod flink;
mod flink_id;
mod follow;
mod forward;
mod guard;
mod http;
mod http_activity;
mod http_listener;
mod http_route;
mod insight;
mod local_login;
mod metrics;
mod models;
#[cfg(feature = "otlp")]
mod otlp;
mod process;
mod recorder;
mod revocations;
#[cfg(feature = "cluster")]
mod site_admin;
#[cfg(feature = "cluster")]
mod site_management;
mod site_models;
mod sites;
#[cfg(test)]
mod tests;

pub use control::ControlService;
pub use local_login::{LocalLogin, is_private_output};

use crate::group_summary::GroupSummary;
use crate::insight::history::MetricHistory;
use crate::leader::{LeaderHandle, limits};
use crate::models::ModelCoordinator;
use crate::restore_hold::RestoreHold;
use crate::security::CoordinatorCertificates;
use crate::workers::{AgentsService, REPORT_BYTES_MAX, closed};
use access::AccessService;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::wire::generated::access::access_server::AccessServer;
use ef_proto::wire::generated::agent::agents_server::AgentsServer;
use ef_proto::wire::generated::control::control_server::ControlServer;
use ef_proto::wire::generated::control::coordinators_server::CoordinatorsServer;
use ef_proto::wire::generated::control::insight_server::InsightServer;
use ef_proto::wire::generated::control::job_specs_server::JobSpecsServer;
use ef_proto::wire::generated::control::models_server::ModelsServer;
use ef_proto::wire::generated::results::results_server::ResultsServer;
use ef_tls::{AcceptedStream, AlpnProtocol, ClusterKey, accept};
use forward::LeaderForwarder;
use guard::AuthGuard;
use http::router;
use std::future::{Future, IntoFuture};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpSocket, UnixListener};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::transport::server::{Router, TcpIncoming};
use tower::layer::util::{Identity, Stack};

/// Maximum concurrent requests per connection; further ones wait. Streams do not count.
const REQUESTS_AT_ONCE: usize = 64;

/// Maximum number of streams and requests per connection, including waiting ones.
const STREAMS_MAX: u32 = 512;

/// Time limit until a response starts. Streams may then run indefinitely.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Grace period for in-flight requests at shutdown.
const CLOSE_GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The keepalive timeouts that detect broken connections. Sites may have metered links, so pings are rare enough that
/// an idle site costs little, but frequent enough that routers do not drop the connection.
#[derive(Clone, Copy, Debug)]
struct Keepalive {
    /// Idle time after which the peer is pinged.
    interval: Duration,
    /// How long the peer may take to answer a ping. A mobile link can stall for several seconds.
    timeout: Duration,
    /// How long a worker may be silent before it is disconnected. Workers report every second.
    worker: Duration,
}

/// A frozen worker, or one with a half-open connection, is disconnected just before its heartbeats would time out. A
/// shorter limit would mistake a link saturated with rows for a dead one. Most routers and proxies close connections
/// that are idle for 50 or 60 seconds.
const KEEPALIVE: Keepalive =
    Keepalive { interval: Duration::from_secs(45), timeout: Duration::from_secs(20), worker: Duration::from_secs(9) };

/// Number of row streams that share an edge site's HTTP/2 connection. Each may buffer [`STREAM_BYTES`] unread bytes.
/// The connection's flow control window is larger than their sum, so a stalled stream does not block the others.
const SITE_STREAMS: u32 = 12;
const STREAM_BYTES: u32 = 1 << 20;
const CONNECTION_BYTES: u32 = (SITE_STREAMS + 4) * STREAM_BYTES;

/// The bound sockets on which the coordinator serves gRPC and HTTP.
pub struct ApiListeners {
    pub grpc: TcpListener,
    pub http: TcpListener,
    /// The Unix socket in the data directory, through which the directory's owner has admin access.
    pub socket: Option<UnixListener>,
    /// The word `ready` and the bound addresses.
    pub ready: String,
}

impl ApiListeners {
    /// The line to print on `output` once the coordinator is ready. Without TLS, it ends with the link to the web UI.
    pub fn format_ready_line(&self, api_config: &ApiConfig, output: BorrowedFd<'_>) -> String {
        match self.http.local_addr().ok().filter(|http| api_config.get_tls_for(*http).is_none()) {
            Some(http) => format!("{} ui={}", self.ready, api_config.local_login.format_link(http, output)),
            None => self.ready.clone(),
        }
    }
}

/// Security settings and shared resources of the API listeners.
#[derive(Clone, Default)]
pub struct ApiConfig {
    /// TLS and login for addresses that other machines can reach. None disables TLS on all listeners.
    pub security: Option<Arc<CoordinatorCertificates>>,
    /// Require TLS and a login on loopback addresses too.
    pub always: bool,
    /// Who needs no login on listeners without TLS.
    pub local_login: LocalLogin,
    pub hold: Arc<RestoreHold>,
    /// Host names by which browsers may reach the HTTP API. None accepts any name (`--insecure`).
    pub hosts: Option<Vec<String>>,
    /// The process is `efctl run`, so the web UI offers no SQL editor.
    pub single_job: bool,
    /// Path of the audit log.
    pub audit: Option<PathBuf>,
    /// More gRPC services: those for the rows of sites, and for the other coordinators.
    pub services: Option<Routes>,
    /// The cluster's coordinators. None if this process cannot have peers.
    pub group: Option<watch::Receiver<GroupSummary>>,
    pub cluster_key: Option<ClusterKey>,
    pub models: Option<ModelCoordinator>,
    #[cfg(feature = "cluster")]
    pub fleet: Option<Arc<crate::fleet::FleetHub>>,
    /// The coordinator's data directory. Without one, the chart history is lost when the process exits.
    pub data_dir: Option<PathBuf>,
    pub log_writes: Option<LogWriteStatsFn>,
    /// Why this site is not connected to its parent, while it is not.
    pub parent_outage: Option<tokio::sync::watch::Receiver<Option<crate::insight::cluster::ParentOutage>>>,
    /// The metrics of the last hour, for charts.
    pub history: Arc<Mutex<MetricHistory>>,
    /// The data directory is probably on flash memory, as at a gateway.
    pub is_on_flash: bool,
}

impl ApiConfig {
    /// The certificates of a listener at this address. None if it uses no TLS.
    fn get_tls_for(&self, address: SocketAddr) -> Option<&Arc<CoordinatorCertificates>> {
        self.security.as_ref().filter(|_| self.always || !address.ip().is_loopback())
    }

    fn group(&self) -> watch::Receiver<GroupSummary> {
        self.group.clone().unwrap_or_else(|| watch::channel(GroupSummary::default()).1)
    }
}

/// A callback that returns the number and total duration of the Raft log's synced writes.
pub type LogWriteStatsFn = Arc<dyn Fn() -> (u64, Duration) + Send + Sync>;

/// Wall-clock time in ms since the Unix epoch.
fn now_ms() -> u64 {
    #[expect(clippy::disallowed_methods, reason = "ages in responses are relative to the real time")]
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// Locks a mutex and ignores poisoning, for data that stays consistent if a holder panics.
fn lock<T>(data: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    data.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

/// Rejects a non-loopback address unless `insecure` is set. For processes without a certificate authority.
pub fn check_address(address: SocketAddr, insecure: bool) -> Result<(), Error> {
    if address.ip().is_loopback() || insecure {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{address} is open to other machines, and `efctl run` has no TLS; listen on 127.0.0.1, or pass \
         --insecure in a network that you trust; `efctl serve` and `ef-coordinator` have TLS"
    )))
}

/// Length of the accept queue. After a coordinator restart, thousands of sites connect at once; a connection that finds
/// the queue full is retried only after one second, then two, four and so on.
const BACKLOG: u32 = 4096;

fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Connections of the previous process may still linger on the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// The default HTTP address.
const HTTP_USUAL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 7071);

/// Binds the gRPC and HTTP listeners. Port 0 picks a free port. Without an HTTP address it uses the default, or a free
/// port if another coordinator on this machine already has that.
pub async fn bind(grpc: SocketAddr, http: Option<SocketAddr>) -> Result<ApiListeners, Error> {
    let bind = |address: SocketAddr, whom: &str, flag: &str| {
        let listener = listen(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
        let hint = format!("use {flag} to choose another address; port 0 selects a free port");
        listener.map_err(|e| {
            Error::new(ErrorCode::Unavailable, format!("cannot listen for {whom} at {address}: {e}; {hint}"))
        })
    };

    let (grpc_at, grpc) = bind(grpc, "workers and efctl", "--listen")?;
    let (http_at, http) = match bind(http.unwrap_or(HTTP_USUAL), "HTTP", "--http") {
        Err(taken) if http.is_none() => {
            let free = bind(SocketAddr::new(HTTP_USUAL.ip(), 0), "HTTP", "--http")?;
            tracing::warn!("{taken}; HTTP is served at {} instead", free.0);
            free
        }
        bound => bound?,
    };
    Ok(ApiListeners { grpc, http, socket: None, ready: format!("ready grpc={grpc_at} http={http_at}") })
}

/// Runs the servers until `shutdown`, then stops them: new connections are refused, streams are notified, and in-flight
/// requests get a few seconds to finish. Returns an error if a server ends unexpectedly.
pub async fn serve(
    listeners: ApiListeners,
    api_config: ApiConfig,
    handle: LeaderHandle,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Error> {
    let (close, closing) = watch::channel(false);
    let ApiListeners { grpc: listen, http, socket, .. } = listeners;
    let calls = Arc::new(calls::CallTracker::default());

    let guarded = |listener: &TcpListener, protocol| {
        let address = listener.local_addr().map_err(|e| gone("TCP", &e))?;
        let security = api_config.get_tls_for(address);
        let gate = AuthGuard::new(handle.clone(), api_config.security.clone(), calls.clone())
            .with_local_login(security.is_none().then(|| api_config.local_login.clone()))
            .with_hold(api_config.hold.clone());
        Ok::<_, Error>((address, gate, security.map(|security| (security.current.clone(), protocol))))
    };

    let (address, http_gate, http_tls) = guarded(&http, AlpnProtocol::Http)?;
    let pages = router(http_gate, &api_config).layer(axum::Extension(http::ApiShutdownSignal(closing.clone())));
    let forwarder = LeaderForwarder::new(&api_config, pages.clone());
    let (_, gate, tls) = guarded(&listen, AlpnProtocol::Grpc)?;
    let incoming = TcpIncoming::from(listen);
    let services = grpc(forwarder.clone(), gate.clone(), &api_config, closing.clone(), KEEPALIVE);
    let grpc_server = services.serve_with_incoming_shutdown(accept(incoming, tls), closed(closing.clone()));
    let mut servers: JoinSet<Result<(), Error>> = JoinSet::new();
    servers.spawn(async move { grpc_server.await.map_err(|e| gone("gRPC", &e)) });
    if let Some(socket) = socket {
        let incoming = UnixListenerStream::new(socket).map(|stream| stream.map(AcceptedStream::from));
        let services = grpc(forwarder.clone(), gate, &api_config, closing.clone(), KEEPALIVE);
        let server = services.serve_with_incoming_shutdown(incoming, closed(closing.clone()));
        servers.spawn(async move { server.await.map_err(|e| gone("local", &e)) });
    }

    tracing::info!("the web UI is at http{}://{address}/", if http_tls.is_some() { "s" } else { "" });
    // These background tasks are aborted when the set is dropped.
    let mut beside = JoinSet::new();
    beside.spawn(recorder::record(
        handle.clone(),
        api_config.history.clone(),
        api_config.data_dir.clone(),
        api_config.is_on_flash,
    ));

    #[cfg(feature = "otlp")]
    if let Some(collector) = otlp::OtlpExporter::from_environment()? {
        beside.spawn(collector.export(handle.clone()));
    }

    let door = http_listener::HttpListener(accept(TcpIncoming::from(http), http_tls));
    let pages = pages.layer(axum::middleware::from_fn_with_state(forwarder, forward::page));
    let pages = pages.layer(axum::middleware::from_fn(http_activity::track_request));
    let pages = pages.into_make_service_with_connect_info::<http_listener::HttpPeer>();
    let http = axum::serve(door, pages).with_graceful_shutdown(closed(closing)).into_future();
    servers.spawn(async move { http.await.map_err(|e| gone("HTTP", &e)) });

    let result = tokio::select! {
        () = shutdown => Ok(()),
        Some(ended) = servers.join_next() => match ended {
            Ok(Err(e)) => Err(e),
            Ok(Ok(())) => Err(Error::new(ErrorCode::Internal, "one of the coordinator's API servers has ended unexpectedly")),
            Err(e) => Err(gone("gRPC or HTTP", &e)),
        },
    };

    close.send_replace(true);
    let rest = async { while servers.join_next().await.is_some() {} };
    if tokio::time::timeout(CLOSE_GRACE_PERIOD, rest).await.is_err() {
        tracing::warn!("some requests were still in flight when the servers ended");
    }
    result
}

fn grpc(
    forwarder: LeaderForwarder,
    gate: AuthGuard,
    api_config: &ApiConfig,
    closing: watch::Receiver<bool>,
    keepalive: Keepalive,
) -> Router<Stack<AuthGuard, Stack<LeaderForwarder, Identity>>> {
    let handle = gate.handle.clone();
    let control = ControlService::new(handle.clone(), closing.clone())
        .with_group(api_config.security.is_some().then(|| api_config.group()));
    let access = AccessService {
        handle: handle.clone(),
        security: api_config.security.clone(),
        local_login: gate.local_login.clone(),
        hold: api_config.hold.clone(),
        group: api_config.group(),
        audit: api_config.audit.clone(),
        cluster_key: api_config.cluster_key.clone(),
    };

    let coordinators = coordinators::CoordinatorsService { handle: handle.clone(), group: api_config.group() };
    let signs = api_config.security.as_ref().map_or_else(|| watch::channel(None).1, |security| security.signs());
    let sites = sites::SitesService { handle: handle.clone(), closing: closing.clone(), signs: signs.clone() };
    let models = models::ModelsService { handle: handle.clone(), models: api_config.models.clone() };
    let site_models =
        site_models::SiteModelsService::create(handle.clone(), api_config.models.clone(), closing.clone());
    let insight =
        insight::InsightService { handle: handle.clone(), context: insight::ApiContext::new(&gate, api_config) };
    let routes = api_config.services.clone().unwrap_or_default();
    #[cfg(feature = "cluster")]
    let routes = match api_config.fleet.clone() {
        Some(hub) => {
            let admin =
                site_admin::SiteAdminService { handle: handle.clone(), hub: hub.clone(), changing: Default::default() };
            let management =
                site_management::SiteManagementService { handle: handle.clone(), hub, closing: closing.clone() };
            routes.add_service(admin.service()).add_service(management.service())
        }
        None => routes,
    };

    let specs = JobSpecsServer::new(apply::JobSpecsService { handle: handle.clone(), calls: Arc::default() });
    let results = insight::ResultsService { handle: handle.clone() };
    let agents = AgentsService::new(handle, closing, signs, keepalive.worker);
    Server::builder()
        .concurrency_limit_per_connection(REQUESTS_AT_ONCE)
        .max_concurrent_streams(STREAMS_MAX)
        .timeout(REQUEST_TIMEOUT)
        .http2_keepalive_interval(Some(keepalive.interval))
        .http2_keepalive_timeout(Some(keepalive.timeout))
        .initial_stream_window_size(STREAM_BYTES)
        .initial_connection_window_size(CONNECTION_BYTES)
        .layer(forwarder)
        .layer(gate)
        .add_routes(routes)
        .add_service(ControlServer::new(control).max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .add_service(specs.max_decoding_message_size(limits::REQUEST_BYTES_MAX))
        .add_service(AccessServer::new(access))
        .add_service(CoordinatorsServer::new(coordinators))
        .add_service(AgentsServer::new(agents).max_decoding_message_size(REPORT_BYTES_MAX))
        .add_service(InsightServer::new(insight))
        .add_service(ResultsServer::new(results))
        .add_service(sites.service())
        .add_service(ModelsServer::new(models))
        .add_service(site_models)
}

fn gone(server: &str, error: &dyn std::fmt::Display) -> Error {
    Error::new(ErrorCode::Unavailable, format!("the coordinator's {server} server has ended: {error}"))
}
