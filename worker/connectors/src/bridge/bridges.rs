//! Connects this process's bridges (links that forward rows from a child site to its parent) with their other ends. One
//! gRPC service receives the rows for all bridge sources; bridge sinks send through the worker's own coordinator to the
//! parent site.
//!
//! A stream is the name under which the two ends of a bridge find each other. A hub is the state that one source shares
//! with the gRPC calls of its child sites. The same service sends broadcast tables down to the sites that join them.

use super::broadcast::{self, ReceivedCopies, TableInputs, TablePublication};
use super::bucket::FairRateLimiter;
use super::listener::{ReceiverHub, SharedReceiverHub, spawn_site_session};
use super::{KEEPALIVE, KEEPALIVE_SENDER, KEEPALIVE_TIMEOUT};
use crate::error::causes;
use crate::metrics::OperatorMetrics;
use crate::sync::lock;
use ef_proto::connector::{BRIDGE_MESSAGE_BYTES_MAX, HeldRowsChoice};
use ef_proto::wire::generated::bridge::bridge_server::{self, BridgeServer};
use ef_proto::wire::generated::bridge::up::Body;
use ef_proto::wire::generated::bridge::{Down, Up};
use ef_tls::member::CoordinatorList;
use ef_tls::{ClientTransport, MemberRole, ReloadableCredentials};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tonic::codegen::BoxStream;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a site may take, after opening a gRPC call, to send its first message (Hello).
const HELLO_TIMEOUT: Duration = Duration::from_secs(20);

/// The registry of this process's sources that receive rows from child sites, and sinks that send rows to the parent
/// site. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct BridgeRegistry {
    /// The route to the parent site. None: there is no route, so a sink must set its own address.
    parent: Option<ParentEndpoint>,
    sources: BridgeSourceService,
    rate_limit: Arc<SharedRateLimit>,
    /// This site's copies of the broadcast tables that its parent publishes.
    pub(super) copies: ReceivedCopies,
}

/// The limit on the bytes per second that all sinks of this process together send to the parent site.
#[derive(Debug)]
struct SharedRateLimit {
    started: Instant,
    limiter: Mutex<FairRateLimiter>,
}

impl Default for SharedRateLimit {
    fn default() -> SharedRateLimit {
        SharedRateLimit { started: Instant::now(), limiter: Mutex::default() }
    }
}

/// One sink's handle on the process-wide bandwidth limit for sending to the parent site. Dropping it removes the limit
/// that this sink has set.
#[derive(Debug)]
pub struct RateLimitShare {
    rate_limit: Arc<SharedRateLimit>,
    id: u64,
}

impl RateLimitShare {
    /// Waits until the rate limit allows sending this many bytes. If the future is dropped, the sink keeps its place in
    /// the queue.
    pub async fn wait_until_allowed(&self, bytes: u64) {
        loop {
            let now_us = self.rate_limit.started.elapsed().as_micros() as u64;
            let Some(wait_us) = lock(&self.rate_limit.limiter).acquire_or_get_delay_us(self.id, bytes, now_us) else {
                return;
            };
            tokio::time::sleep(Duration::from_micros(wait_us)).await;
        }
    }

    /// Marks the sink as having nothing to send.
    pub fn mark_idle(&self) {
        lock(&self.rate_limit.limiter).mark_idle(self.id);
    }
}

impl Drop for RateLimitShare {
    fn drop(&mut self) {
        lock(&self.rate_limit.limiter).remove_sink(self.id);
    }
}

/// The URLs and connection settings with which a sink sends its rows to the parent site.
#[derive(Clone, Debug)]
pub struct ParentEndpoint {
    security: EndpointSecurity,
    /// The URLs that lead to the parent site, tried in turn.
    pub urls: CoordinatorList,
    /// After this time without traffic a ping is sent.
    pub keepalive: Duration,
}

/// The transport settings or credentials for connections to the parent site.
#[derive(Clone, Debug)]
enum EndpointSecurity {
    Transport(ClientTransport),
    /// Connects with the certificate that is current at connection time.
    Member(ReloadableCredentials),
}

impl ParentEndpoint {
    /// The endpoint for sending rows directly to a receiving job that listens on this address.
    pub fn from_address(address: &str) -> ParentEndpoint {
        ParentEndpoint {
            security: EndpointSecurity::Transport(ClientTransport::Plain),
            urls: vec![format!("http://{address}")].into(),
            keepalive: KEEPALIVE_SENDER,
        }
    }

    /// Connects to one of [`urls`](Self::urls). The error is the reason for users.
    pub async fn connect(&self, url: &str) -> Result<Channel, String> {
        let endpoint =
            ef_tls::create_endpoint(url, CONNECT_TIMEOUT).map_err(|error| format!("address `{url}`: {error}"))?;
        let endpoint = ef_tls::enable_keepalive(endpoint, self.keepalive, KEEPALIVE_TIMEOUT);
        let transport = match &self.security {
            EndpointSecurity::Transport(transport) => transport.clone(),
            EndpointSecurity::Member(credentials) => credentials.way(MemberRole::Coordinator),
        };
        transport.connect(&endpoint).await.map_err(|error| causes(&error))
    }
}

impl BridgeRegistry {
    /// `coordinator`: the transport settings and URLs for connecting to this worker's coordinator.
    pub fn new(coordinator: Option<(ClientTransport, Vec<String>)>) -> BridgeRegistry {
        let parent = coordinator.map(|(transport, urls)| ParentEndpoint {
            security: EndpointSecurity::Transport(transport),
            urls: urls.into(),
            keepalive: KEEPALIVE,
        });
        BridgeRegistry { parent, ..BridgeRegistry::default() }
    }

    /// Routes rows for the parent site through the worker's coordinator. `credentials`: the worker's TLS credentials;
    /// None: connections are not encrypted.
    pub fn through(
        self,
        credentials: Option<ReloadableCredentials>,
        coordinator_urls: CoordinatorList,
    ) -> BridgeRegistry {
        let security =
            credentials.map_or(EndpointSecurity::Transport(ClientTransport::Plain), EndpointSecurity::Member);
        BridgeRegistry {
            parent: Some(ParentEndpoint { security, urls: coordinator_urls, keepalive: KEEPALIVE }),
            ..self
        }
    }

    pub(super) fn parent_endpoint(&self) -> Option<&ParentEndpoint> {
        self.parent.as_ref()
    }

    /// Adds a sink to the process-wide rate limit. `limit`: bytes per second for all sinks together. Urgent sinks send
    /// first.
    pub(super) fn join_rate_limit(&self, limit: Option<u64>, is_urgent: bool) -> RateLimitShare {
        let rate_limit = self.rate_limit.clone();
        let id = lock(&rate_limit.limiter).add_sink(limit, is_urgent);
        RateLimitShare { rate_limit, id }
    }

    /// The gRPC service that receives rows from child sites for the sources of this process.
    pub fn service(&self) -> BridgeServer<BridgeSourceService> {
        BridgeServer::new(self.sources.clone()).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX)
    }

    /// Updates what the sources know about child sites. `deleted_sites` will not return, so no source waits for them.
    /// Offline sites may time out only while some site is connected.
    pub fn hear_of_sites(&self, deleted_sites: Vec<String>, is_any_connected: bool) {
        let mut sources = self.sources.lock_sources();
        sources.deleted_sites = Arc::new(deleted_sites.into_iter().collect());
        sources.is_any_site_connected = is_any_connected;

        for hub in sources.hubs.values() {
            sources.share_site_status(hub);
        }
    }

    /// Passes the users' choices about held rows to the sources. One that this release does not know decides nothing.
    pub fn set_held_rows_choices(&self, choices: &[String]) {
        let mut sources = self.sources.lock_sources();
        sources.choices = Arc::new(choices.iter().filter_map(|text| text.parse().ok()).collect());

        for hub in sources.hubs.values() {
            sources.share_site_status(hub);
        }
    }

    /// Whether a child site, or one of its ancestors, has been deleted.
    pub fn is_deleted(&self, site: &str) -> bool {
        let sources = self.sources.lock_sources();

        // Site names are paths: `plant-a` is the parent of `plant-a/line-3`.
        let ancestors = site.match_indices('/').map(|(end, _)| &site[..end]);
        ancestors.chain([site]).any(|name| sources.deleted_sites.contains(name))
    }

    /// Lets sites subscribe to a broadcast table, in place of any that was published under this name before.
    pub(super) fn publish_table(&self, stream: &str, table: TablePublication) {
        self.sources.lock_sources().tables.insert(stream.to_owned(), table);
    }

    /// Passes the sources that feed a broadcast table to the sink that publishes it, if that is in this process.
    pub fn set_table_inputs(
        &self,
        stream: &str,
        sources: Vec<Arc<OperatorMetrics>>,
        checkpoint_interval_ms: Option<u64>,
    ) {
        if let Some(table) = self.sources.lock_sources().tables.get(stream) {
            table.inputs.get_or_init(|| TableInputs { sources, checkpoint_interval_ms });
        }
    }

    /// Withdraws a broadcast table, unless another run of the job has replaced it. The address of `inputs` identifies
    /// the run.
    pub(super) fn withdraw_table(&self, stream: &str, inputs: &Arc<OnceLock<TableInputs>>) {
        self.sources.lock_sources().tables.retain(|name, table| {
            let is_from_this_run = name == stream && Arc::ptr_eq(&table.inputs, inputs);
            !is_from_this_run
        });
    }

    /// Routes the child sites' gRPC calls for this stream of rows to the source whose state is `hub`, replacing any
    /// source registered before.
    pub(super) fn register_source(&self, stream: &str, hub: SharedReceiverHub) -> SourceRegistration {
        let mut sources = self.sources.lock_sources();
        sources.share_site_status(&hub);
        let replaced = sources.hubs.insert(stream.to_owned(), hub.clone());
        drop(sources);
        if let Some(replaced) = replaced {
            lock(&replaced).shut_down("another run of the job has taken over reading this stream");
        }
        SourceRegistration { stream: stream.to_owned(), hub, sources: self.sources.clone() }
    }
}

/// The gRPC service that receives rows from child sites, and routes them to the sources that have no port of their own.
#[derive(Clone, Debug, Default)]
pub struct BridgeSourceService(Arc<Mutex<RegisteredSources>>);

/// The sources of this process that receive rows from child sites, and what is known about those sites.
#[derive(Debug, Default)]
struct RegisteredSources {
    /// The state that each source shares with the gRPC calls of child sites, by the name of the stream that it reads.
    hubs: BTreeMap<String, Arc<Mutex<ReceiverHub>>>,
    /// The broadcast tables that this process publishes, by the name of their stream.
    tables: BTreeMap<String, TablePublication>,
    deleted_sites: Arc<BTreeSet<String>>,
    choices: Arc<Vec<HeldRowsChoice>>,
    /// At least one child site is connected.
    is_any_site_connected: bool,
}

impl BridgeSourceService {
    fn lock_sources(&self) -> MutexGuard<'_, RegisteredSources> {
        lock(&self.0)
    }
}

impl RegisteredSources {
    fn share_site_status(&self, hub: &SharedReceiverHub) {
        let mut hub = lock(hub);
        hub.deleted_sites = self.deleted_sites.clone();
        hub.choices = self.choices.clone();
        hub.is_any_site_connected = self.is_any_site_connected;
    }
}

#[tonic::async_trait]
impl bridge_server::Bridge for BridgeSourceService {
    type LinkStream = BoxStream<Down>;

    async fn link(&self, request: Request<Streaming<Up>>) -> Result<Response<BoxStream<Down>>, Status> {
        let mut messages = request.into_inner();
        let first = tokio::time::timeout(HELLO_TIMEOUT, messages.message())
            .await
            .map_err(|_| Status::deadline_exceeded("the site has not sent its Hello message in time"))??;

        // The first message decides whether the call receives a table (Subscribe) or sends rows (Hello).
        if let Some(Up { body: Some(Body::Subscribe(subscribe)) }) = first {
            let Some(table) = self.lock_sources().tables.get(&subscribe.stream).cloned() else {
                return Err(Status::unavailable(format!("no job publishes table '{}' here now", subscribe.stream)));
            };
            return Ok(Response::new(broadcast::stream_table_updates(table.offer, subscribe, messages)));
        }

        let Some(Up { body: Some(Body::Hello(hello)) }) = &first else {
            return Err(Status::invalid_argument("the first message of a bridge call must be Hello"));
        };
        let Some(hub) = self.lock_sources().hubs.get(&hello.stream).cloned() else {
            return Err(Status::unavailable(format!("no job reads stream '{}' here now", hello.stream)));
        };
        Ok(Response::new(Box::pin(spawn_site_session(hub, first, messages))))
    }
}

/// A guard that keeps a source registered with the gRPC service for rows from child sites. Dropping it ends the sites'
/// calls to that source.
#[derive(Debug)]
pub struct SourceRegistration {
    stream: String,
    hub: SharedReceiverHub,
    sources: BridgeSourceService,
}

impl Drop for SourceRegistration {
    fn drop(&mut self) {
        let mut sources = self.sources.lock_sources();

        // A newer run of the job may have registered its own source under this name.
        if sources.hubs.get(&self.stream).is_some_and(|hub| Arc::ptr_eq(hub, &self.hub)) {
            sources.hubs.remove(&self.stream);
        }
        drop(sources);
        lock(&self.hub).shut_down("the job at the parent site has stopped");
    }
}
