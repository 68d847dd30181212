//! Connections to other workers: one per address, shared by all channels to it and opened on first use.

use super::service::ExchangeTimeouts;
use super::shared_call::SharedCall;
use crate::connector::sync::lock;
use crate::error::{Error, ErrorCode, ErrorContext, Result, causes};
use ef_proto::ids::DeploymentId;
use ef_tls::{ClientTransport, MemberRole, ReloadableCredentials};
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::OnceCell;
use tonic::transport::Channel;

/// Shortest and longest pause between two attempts to connect.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A deployment's call to another worker, which the first of its channels opens.
pub(super) type LazyCall = OnceCell<std::result::Result<SharedCall, tonic::Status>>;

/// This worker's connections to other workers, one per address.
pub(super) struct WorkerConnectionPool {
    timing: ExchangeTimeouts,
    /// This worker's TLS credentials. None: connections are not encrypted.
    own: Option<ReloadableCredentials>,
    /// The connections by address. The references are weak, so a connection is kept only as long as a channel uses it.
    known: Mutex<HashMap<String, Weak<WorkerConnection>>>,
}

/// A connection to another worker, opened on first use and shared by all channels to that worker.
pub(super) struct WorkerConnection {
    address: String,
    timing: ExchangeTimeouts,
    own: Option<ReloadableCredentials>,
    connection: OnceCell<Channel>,
    calls: Mutex<HashMap<DeploymentId, Weak<LazyCall>>>,
    broken: AtomicBool,
}

impl WorkerConnectionPool {
    pub fn new(timing: ExchangeTimeouts, own: Option<ReloadableCredentials>) -> WorkerConnectionPool {
        WorkerConnectionPool { timing, own, known: Mutex::new(HashMap::new()) }
    }

    pub fn get(&self, address: &str) -> Arc<WorkerConnection> {
        let mut known = lock(&self.known);
        // Removes addresses without a connection, so that those of former workers do not accumulate.
        known.retain(|_, peer| peer.strong_count() > 0);
        if let Some(peer) = known.get(address).and_then(Weak::upgrade)
            && !peer.broken.load(Ordering::Relaxed)
        {
            return peer;
        }

        let peer = Arc::new(WorkerConnection {
            address: address.to_string(),
            timing: self.timing,
            own: self.own.clone(),
            connection: OnceCell::new(),
            calls: Mutex::default(),
            broken: AtomicBool::new(false),
        });

        known.insert(address.to_string(), Arc::downgrade(&peer));
        peer
    }
}

impl WorkerConnection {
    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn get_shared_call(&self, deployment: DeploymentId) -> Arc<LazyCall> {
        let mut calls = lock(&self.calls);
        if let Some(call) = calls.get(&deployment).and_then(Weak::upgrade) {
            return call;
        }

        let call = Arc::new(LazyCall::new());
        calls.retain(|_, call| call.strong_count() > 0);
        calls.insert(deployment, Arc::downgrade(&call));
        call
    }

    /// Marks the connection as broken, so that new channels open a new one.
    pub fn mark_broken(&self) {
        self.broken.store(true, Ordering::Relaxed);
    }

    /// Returns the connection, opening it if needed. Concurrent callers wait for the same attempt.
    pub async fn get_or_connect(&self) -> Result<Channel> {
        self.connection.get_or_try_init(|| self.connect()).await.cloned()
    }

    /// Connects, retrying if the connection is refused, because the peer may still be starting.
    async fn connect(&self) -> Result<Channel> {
        let ExchangeTimeouts { keepalive_interval, keepalive_timeout, connect, .. } = self.timing;
        let endpoint = ef_tls::create_endpoint(&format!("http://{}", self.address), connect)
            .invalid(|| format!("`{}` is not a valid worker address", self.address))?;
        let endpoint = ef_tls::enable_keepalive(endpoint, keepalive_interval, keepalive_timeout);

        let mut deadline = std::pin::pin!(tokio::time::sleep(connect));
        let mut pause = PAUSE_MIN;
        let mut reason = "no answer".to_string();
        loop {
            let way = self.own.as_ref().map_or(ClientTransport::Plain, |own| own.way(MemberRole::Worker));
            tokio::select! {
                connected = way.connect(&endpoint) => match connected {
                    Ok(connection) => return Ok(connection),
                    Err(e) => reason = causes(&e),
                },
                () = &mut deadline => break,
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => pause = (pause * 2).min(PAUSE_MAX),
                () = &mut deadline => break,
            }
        }

        let message = format!("cannot connect to {} within {} s: {reason}", self.address, connect.as_secs_f32());
        Err(Error::new(ErrorCode::Unavailable, message))
    }
}
