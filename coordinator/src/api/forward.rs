//! Forwards gRPC calls and HTTP requests from a follower to the leader's gRPC port, so that any coordinator answers.
//!
//! The follower does not authenticate the caller. It passes the request on unchanged, with a header that describes the
//! caller's connection, and the leader believes that header only from a coordinator. A request is forwarded once at most.
//! Each has its own connection: a stalled stream then blocks no other, and a failure to connect proves that the leader has
//! not seen the request.

mod body;

use super::calls::ID_HEADER;
use super::http_listener::HttpPeer;
use super::http_route::ApiError;
use super::{LocalLogin, browser};
use crate::access::{RequiredPermission, needs};
use crate::group_summary::{GroupSummary, LeaderRoute};
use crate::leader::not_leader;
use crate::security::CoordinatorCertificates;
use axum::extract::{ConnectInfo, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response as Page};
use body::{Protocol, UntilLeaderChange};
use ef_proto::error::{Error, ErrorCode};
use ef_tls::{COORDINATORS_KEY, ClientTransport, Fingerprint, MemberIdentity, MemberRole, PeerInfo, PeerTransport};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderValue, Request, Response, Version, header};
use tonic::transport::Channel;
use tower::{Layer, Service, ServiceExt};

/// The header with a [`CallerConnection`] as JSON.
const FORWARDED: &str = "ef-forwarded";
/// The path prefix under which the gRPC port serves forwarded HTTP requests.
const HTTP_PREFIX: &str = "/edgeflow.http";

/// The calls that each coordinator answers itself.
const OWN_CALLS: [&str; 6] = [
    "/edgeflow.control.v1.Coordinators/ListCoordinators",
    "/edgeflow.peers.v1.Peers/Deliver",
    "/edgeflow.peers.v1.Peers/Greet",
    "/edgeflow.peers.v1.Peers/FetchAuthority",
    "/edgeflow.peers.v1.Peers/FetchAudit",
    "/edgeflow.peers.v1.Peers/FetchObservations",
];
const OWN_PAGES: [&str; 6] = ["/", "/health", "/ready", "/leader", "/metrics", "/api/v1/coordinators"];

/// The streams that belong to one leader. They also end when the coordinators' addresses change, so that workers and sites
/// learn the new ones by reconnecting.
const LEADER_STREAMS: [&str; 4] = [
    "/edgeflow.agent.v1.Agents/Session",
    "/edgeflow.control.v1.Sites/Link",
    "/edgeflow.control.v1.SiteModels/Follow",
    "/api/v1/stream",
];

/// How long a request waits for a leader. gRPC clients retry by themselves, possibly at a coordinator that has one.
const GRPC_LEADER_WAIT: Duration = Duration::from_millis(500);
const HTTP_LEADER_WAIT: Duration = Duration::from_secs(4);
const CONNECT: Duration = Duration::from_secs(2);
/// Pause before connecting again to a leader that could not be reached.
const REDIAL: Duration = Duration::from_millis(50);
/// How long a deposed leader still has to answer a forwarded request.
const LAST_ANSWER: Duration = Duration::from_millis(200);
/// Maximum number of concurrently forwarded requests, each with a connection: a few streams for each of thousands of sites.
const FORWARDED_MAX: usize = 16_384;
/// Maximum size of a call that needs no login. These carry a name, a key and a token.
const ANONYMOUS_BYTES_MAX: usize = 64 << 10;

/// The caller's connection to the coordinator that forwards its request.
#[derive(Serialize, Deserialize)]
struct CallerConnection {
    address: Option<SocketAddr>,
    transport: CallerTransport,
    /// The Host header of an HTTP request.
    host: Option<String>,
}

#[derive(Serialize, Deserialize)]
enum CallerTransport {
    Socket,
    /// A caller that needs no login at the follower.
    Plain,
    /// Any other caller. With a client certificate: the URI that it names, and the hash of its key.
    Tls {
        member: Option<String>,
        key: Option<String>,
    },
}

/// Marks a request that a follower has forwarded, after checking its Host header.
#[derive(Clone, Copy)]
pub struct ForwardedRequest;

/// Routes each request to the leader.
#[derive(Clone)]
pub struct LeaderForwarder {
    group: watch::Receiver<GroupSummary>,
    security: Option<Arc<CoordinatorCertificates>>,
    local_login: LocalLogin,
    /// This coordinator's host names, as for [`browser::check`].
    hosts: Option<Vec<String>>,
    /// The HTTP routes, for forwarded requests.
    pages: axum::Router,
    permits: Arc<Semaphore>,
}

impl LeaderForwarder {
    pub fn new(api_config: &super::ApiConfig, pages: axum::Router) -> LeaderForwarder {
        let security = api_config.security.clone();
        let hosts = api_config.hosts.clone();
        LeaderForwarder {
            group: api_config.group(),
            security,
            local_login: api_config.local_login.clone(),
            hosts,
            pages,
            permits: Arc::new(Semaphore::new(FORWARDED_MAX)),
        }
    }

    /// Waits until a leader is known. None after the deadline.
    async fn route(&self, deadline: Instant) -> Option<LeaderRoute> {
        let mut group = self.group.clone();
        let known = timeout_at(deadline, group.wait_for(|group| group.route != LeaderRoute::Unknown)).await;
        Some(known.ok()?.ok()?.route.clone())
    }

    /// Resolves when `route` is no longer valid or, `with_addresses`, when the coordinators' addresses change.
    fn changed(&self, route: LeaderRoute, with_addresses: bool) -> impl Future<Output = ()> + Send + use<> {
        let mut group = self.group.clone();
        let addresses = with_addresses.then(|| group.borrow().addresses.clone());
        async move {
            let has_changed =
                |now: &GroupSummary| now.route != route || addresses.as_ref().is_some_and(|it| *it != now.addresses);
            if group.wait_for(has_changed).await.is_err() {
                std::future::pending().await
            }
        }
    }

    /// Connects to the leader. Ok(None) if that is this coordinator.
    async fn connect(&self, patience: Duration) -> Result<Option<(LeaderRoute, Channel)>, Error> {
        let deadline = Instant::now() + patience;
        loop {
            let route = self.route(deadline).await.ok_or_else(no_leader)?;
            let LeaderRoute::To { address, .. } = &route else { return Ok(None) };
            let security = self.security.as_ref().filter(|_| self.group.borrow().uses_tls);
            let way = security.map_or(ClientTransport::Plain, |security| security.current.way(MemberRole::Coordinator));
            let endpoint = ef_tls::create_endpoint(&format!("http://{address}"), CONNECT).map_err(|_| no_leader())?;

            tokio::select! {
                connected = way.connect(&endpoint) => match connected {
                    Ok(channel) => return Ok(Some((route, channel))),
                    Err(_) if Instant::now() >= deadline => return Err(no_leader()),
                    Err(_) => sleep(REDIAL).await,
                },
                () = self.changed(route.clone(), false) => {}
            }
        }
    }

    async fn send(
        &self,
        (route, channel): (LeaderRoute, Channel),
        mut request: Request<Body>,
        peer: Option<&PeerInfo>,
        protocol: Protocol,
    ) -> Result<Response<Body>, Error> {
        let busy = |_| Error::new(ErrorCode::NotLeader, "this coordinator forwards too many requests; use another one");
        let permit = self.permits.clone().try_acquire_owned().map_err(busy)?;
        let host = request.headers_mut().remove(header::HOST).and_then(|host| host.to_str().ok().map(String::from));
        let is_trusted = peer.is_some_and(|peer| self.local_login.trusts_request(peer, request.headers()));
        let transport = match peer.map(|peer| &peer.how) {
            Some(PeerTransport::Socket) => CallerTransport::Socket,
            Some(PeerTransport::Plain) if is_trusted => CallerTransport::Plain,
            Some(PeerTransport::Tls(Some(member))) => CallerTransport::Tls {
                member: Some(member.uri()),
                key: peer.and_then(|peer| peer.key).map(|key| key.to_string()),
            },
            _ => CallerTransport::Tls { member: None, key: None },
        };

        let caller = CallerConnection { address: peer.and_then(|peer| peer.address), transport, host };
        let caller = serde_json::to_string(&caller).expect("plain data always serializes");
        let caller = HeaderValue::from_str(&caller)
            .map_err(|_| Error::invalid("the caller's certificate has an unusable name"))?;
        request.headers_mut().insert(FORWARDED, caller);
        *request.version_mut() = Version::HTTP_2;

        let deposed = async {
            self.changed(route.clone(), false).await;
            sleep(LAST_ANSWER).await;
        };
        let response = tokio::select! {
            response = channel.oneshot(request) => response.map_err(|_| Error::outcome_unknown())?,
            () = deposed => return Err(Error::outcome_unknown()),
        };
        let changed = self.changed(route, false);
        let ends = async move {
            changed.await;
            sleep(LAST_ANSWER).await;
            drop(permit);
        };
        Ok(response.map(|body| UntilLeaderChange::wrap(body, ends, protocol)))
    }

    /// Makes a forwarded request look as it did at the follower.
    fn unwrap(&self, request: &mut Request<Body>, header: &HeaderValue) -> Result<(), Error> {
        let denied = || Error::new(ErrorCode::Denied, format!("only a coordinator may send the header `{FORWARDED}`"));
        let follower = request.extensions().get::<PeerInfo>().ok_or_else(denied)?;
        let own = self.security.as_ref().and_then(|security| security.current.get().identity.clone());
        let is_coordinator = match &follower.how {
            // Such a peer has full access anyway.
            PeerTransport::Plain => self.local_login.trusts_peer(follower),
            PeerTransport::Tls(Some(member)) => {
                member.role == MemberRole::Coordinator && own.is_some_and(|own| own.cluster == member.cluster)
            }
            _ => false,
        };

        let caller = serde_json::from_slice(header.as_bytes()).ok().filter(|_| is_coordinator);
        let CallerConnection { address, transport, host } = caller.ok_or_else(denied)?;
        let (how, key) = match transport {
            CallerTransport::Socket => (PeerTransport::Socket, None),
            CallerTransport::Plain => (PeerTransport::ForwardedPlain, None),
            CallerTransport::Tls { member, key } => (
                PeerTransport::Tls(member.as_deref().and_then(MemberIdentity::parse)),
                key.as_deref().and_then(Fingerprint::parse),
            ),
        };

        follower.connection.keep();
        let peer = PeerInfo { address, how, key, is_own_account: false, ..follower.clone() };
        request.extensions_mut().insert(ConnectInfo(HttpPeer(peer.clone())));
        request.extensions_mut().insert(peer);
        request.extensions_mut().insert(ForwardedRequest);
        request.headers_mut().extend(host.and_then(|host| Some((header::HOST, host.parse().ok()?))));
        Ok(())
    }

    /// Serves a request on the leader. `answer` produces the response.
    async fn serve<E>(
        &self,
        path: &str,
        protocol: Protocol,
        answer: impl Future<Output = Result<Response<Body>, E>>,
    ) -> Result<Response<Body>, E> {
        let ends = self.changed(LeaderRoute::Here, true);
        let addresses = self.group.borrow().addresses.clone();
        let mut response = answer.await?;
        if protocol == Protocol::Grpc && !addresses.is_empty() {
            let name = header::HeaderName::from_static(COORDINATORS_KEY);
            response.headers_mut().extend(addresses.parse().ok().map(|addresses| (name, addresses)));
        }
        Ok(if LEADER_STREAMS.contains(&path) {
            response.map(|body| UntilLeaderChange::wrap(body, ends, protocol))
        } else {
            response
        })
    }

    async fn forwarded_page(&self, mut request: Request<Body>, target: &str) -> Response<Body> {
        let is_here = self.route(Instant::now() + HTTP_LEADER_WAIT).await == Some(LeaderRoute::Here);
        let Some(uri) = target.parse().ok().filter(|_| is_here) else {
            return ApiError(not_leader()).into_response().map(Body::new);
        };
        *request.uri_mut() = uri;
        let path = request.uri().path().to_string();
        let page = async { self.pages.clone().oneshot(request).await.map(|page| page.map(Body::new)) };
        let Ok(page) = self.serve(&path, Protocol::Http, page).await;
        page
    }

    async fn call<S>(self, mut inner: S, mut request: Request<Body>) -> Result<Response<Body>, S::Error>
    where
        S: Service<Request<Body>, Response = Response<Body>>,
    {
        let refuse = |error: Error| Ok(Status::from(error).into_http());
        let path = request.uri().path().to_string();
        let connection = request.extensions().get::<PeerInfo>().map(|peer| peer.connection).unwrap_or_default();
        let _open = connection.begin_request();

        if let Some(header) = request.headers_mut().remove(FORWARDED) {
            if let Err(error) = self.unwrap(&mut request, &header) {
                return refuse(error);
            }
            let target = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix(HTTP_PREFIX));
            if let Some(target) = target.map(String::from) {
                return Ok(self.forwarded_page(request, &target).await);
            }
            if self.route(Instant::now() + GRPC_LEADER_WAIT).await != Some(LeaderRoute::Here) {
                return refuse(not_leader());
            }
        } else if needs(&path).is_some() && !OWN_CALLS.contains(&path.as_str()) {
            // Anybody may make these calls, so one that stalls must not hold a connection to the leader.
            if needs(&path) == Some(RequiredPermission::Nothing) {
                let (head, body) = request.into_parts();
                match axum::body::to_bytes(axum::body::Body::new(body), ANONYMOUS_BYTES_MAX).await {
                    Ok(bytes) => request = Request::from_parts(head, Body::new(axum::body::Body::from(bytes))),
                    Err(error) => return refuse(Error::invalid(format!("cannot read the request: {error}"))),
                }
            }

            match self.connect(GRPC_LEADER_WAIT).await {
                Err(error) => return refuse(error),
                Ok(None) => {}
                Ok(Some(leader)) => {
                    let peer = request.extensions_mut().remove::<PeerInfo>();
                    let response = self.send(leader, request, peer.as_ref(), Protocol::Grpc).await;
                    // The leader gives an id only to a call that it has admitted.
                    let is_admitted =
                        response.as_ref().is_ok_and(|response| response.headers().contains_key(ID_HEADER));
                    if is_admitted && needs(&path) != Some(RequiredPermission::Nothing) {
                        connection.keep();
                    }
                    return response.or_else(refuse);
                }
            }
        }
        self.serve(&path, Protocol::Grpc, inner.call(request)).await
    }
}

fn no_leader() -> Error {
    let message = "this coordinator reaches no leader; `efctl get coordinators` shows which coordinators are running";
    Error::new(ErrorCode::NotLeader, message)
}

/// The HTTP middleware that sends a request to the leader.
pub async fn page(
    State(forwarder): State<LeaderForwarder>,
    request: axum::extract::Request,
    next: Next,
) -> Result<Page, ApiError> {
    let path = request.uri().path().to_string();
    if OWN_PAGES.contains(&path.as_str()) || path.starts_with("/ui/") {
        return Ok(next.run(request).await);
    }

    let Some(leader) = forwarder.connect(HTTP_LEADER_WAIT).await? else {
        let page = async { Ok::<_, ApiError>(next.run(request).await.map(Body::new)) };
        return Ok(forwarder.serve(&path, Protocol::Http, page).await?.into_response());
    };

    let hosts = forwarder.hosts.as_ref().map(|own| [&own[..], &forwarder.group.borrow().hosts].concat());
    browser::check(request.method(), request.uri(), request.headers(), hosts.as_deref())?;
    let mut request = request.map(Body::new);
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    *request.uri_mut() =
        format!("{HTTP_PREFIX}{target}").parse().map_err(|_| Error::invalid("the request's path is not valid"))?;
    for name in [header::CONNECTION, header::TE, header::TRANSFER_ENCODING, header::UPGRADE, header::EXPECT] {
        request.headers_mut().remove(name); // these headers are about one connection
    }

    let peer = request.extensions_mut().remove::<ConnectInfo<HttpPeer>>().map(|peer| peer.0.0);
    let mut response = forwarder.send(leader, request, peer.as_ref(), Protocol::Http).await?;
    *response.version_mut() = Version::HTTP_11;
    Ok(response.into_response())
}

impl<S> Layer<S> for LeaderForwarder {
    type Service = ForwardingService<S>;

    fn layer(&self, inner: S) -> ForwardingService<S> {
        ForwardingService { forwarder: self.clone(), inner }
    }
}

/// A gRPC service whose calls are handled by the leader.
#[derive(Clone)]
pub struct ForwardingService<S> {
    forwarder: LeaderForwarder,
    inner: S,
}

impl<S> Service<Request<Body>> for ForwardingService<S>
where
    S: Service<Request<Body>, Response = Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // Use the instance that `poll_ready` was called on, because a clone may not be ready.
        let next = self.inner.clone();
        Box::pin(self.forwarder.clone().call(std::mem::replace(&mut self.inner, next), request))
    }
}
