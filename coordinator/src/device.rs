//! The minimal coordinator of an edge device. Like any edge site, it has a leader and a connection to its parent
//! coordinator, but it listens on no port, logs its decisions to a single file, and leaves SQL planning to its parent.

use crate::file_log::FileLog;
use crate::leader::{LeaderConfig, LeaderHandle, LeaderLoop, LeaderOptions};
use crate::models::{ModelCoordinator, ModelServiceSettings};
use crate::uplink::{self, BridgeRelay, UplinkConfig};
use ef_proto::connector::BRIDGE_MESSAGE_BYTES_MAX;
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::Feature;
use ef_proto::wire::generated::bridge::bridge_server::BridgeServer;
use ef_tls::InProcessListener;
use ef_tls::member::RenewalClocks;
use std::path::Path;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tonic::transport::Server;

/// Name of the file, in an edge device's data directory, that holds its coordinator's write-ahead log.
pub const DECISIONS: &str = "decisions";

/// The minimal coordinator inside the standalone binary of an edge device: it manages the local jobs and connects to
/// the parent coordinator, but listens on no port.
pub struct DeviceCoordinator {
    pub handle: LeaderHandle,
    leading: JoinHandle<Result<(), Error>>,
    /// The tasks that maintain the connection to the parent coordinator. They are aborted on drop.
    _uplink: JoinSet<()>,
    _models: Option<JoinSet<()>>,
}

impl DeviceCoordinator {
    /// Starts the coordinator. `inside` delivers in-process connections from the local worker's sinks that send rows to
    /// the parent.
    pub fn start(
        data_dir: &Path,
        config: LeaderConfig,
        parent: UplinkConfig,
        clocks: RenewalClocks,
        nonce: u64,
        inside: InProcessListener,
    ) -> Result<DeviceCoordinator, Error> {
        let (log, outputs) = FileLog::open(&data_dir.join(DECISIONS))?;
        let registry = config.state.clone();
        let options = LeaderOptions { config, seed: nonce, clock: clocks.steady.clone(), nonce };
        let (mut leader, handle) = LeaderLoop::new(log, outputs, options);
        let (up, connected) = watch::channel(None);
        leader.set_planner(uplink::planner(connected.clone()));

        let settings = ModelServiceSettings::of(registry, clocks.wall.clone(), Some((&parent, &connected)));
        let _models = Feature::Learning.is_built().then(|| ModelCoordinator::start(settings, handle.clone()).1);
        let relay = BridgeRelay::new(handle.clone(), None, None, connected);
        let bridges = BridgeServer::new(relay).max_decoding_message_size(BRIDGE_MESSAGE_BYTES_MAX);
        tokio::spawn(Server::builder().serve_with_incoming(bridges, inside));

        let uplink = uplink::start(parent, &handle, clocks, up, watch::Sender::new(None));
        Ok(DeviceCoordinator {
            handle,
            leading: tokio::spawn(leader.run(std::future::pending())),
            _uplink: uplink,
            _models,
        })
    }

    /// Waits until the leader ends, which is always a failure, and returns the error.
    pub async fn ended(&mut self) -> Error {
        match (&mut self.leading).await {
            Ok(Err(error)) => error,
            Ok(Ok(())) => Error::new(ErrorCode::Internal, "the coordinator's leader task has ended unexpectedly"),
            Err(error) => Error::new(ErrorCode::Internal, format!("the coordinator's leader task failed: {error}")),
        }
    }
}
