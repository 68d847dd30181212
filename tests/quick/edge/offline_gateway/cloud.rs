//! A cloud for the quick tier: the leader, API, relay and worker of `efctl serve`, over the file log of a device. The Raft
//! log that `efctl serve` uses needs RocksDB, which the small build lacks.
//!
//! Usage: `small-cloud HOST:PORT`. The data directory is `data`.

use ef_client::service::{Budget, Service};
use ef_coordinator::api::{self, ApiConfig};
use ef_coordinator::file_log::FileLog;
use ef_coordinator::flags::state_place;
use ef_coordinator::leader::{LeaderConfig, LeaderLoop, LeaderOptions};
use ef_coordinator::uplink::BridgeRelay;
use ef_proto::wire::generated::bridge::bridge_server::BridgeServer;
use ef_tls::ClientTransport;
use ef_worker::agent::LogBufferLayer;
use ef_worker::clock::ForwardOnlyClock;
use ef_worker::connector::BridgeRegistry;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use tonic::service::Routes;
use tonic::transport::Server;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let address = std::env::args().nth(1).unwrap_or_default().parse()?;
    let data_dir = Path::new("data");
    let clock = Arc::new(ForwardOnlyClock::new());
    let budget = Budget { memory: Some("128mb"), disk: None, slots: Some(8) };
    let service = Service::open(data_dir, budget, clock.clone(), LogBufferLayer::new(clock))?;

    let config = LeaderConfig::new(state_place(&data_dir.join("state"))?);
    let (log, log_outputs) = FileLog::open(&data_dir.join("decisions"))?;
    let options =
        LeaderOptions { config: config.clone(), seed: 1, clock: service.clocks().steady, nonce: service.nonce };
    let (leader, handle) = LeaderLoop::new(log, log_outputs, options);

    let bridges = BridgeRegistry::new(None);
    let (to_worker, worker_listener) = ef_tls::inside();
    tokio::spawn(Server::builder().add_service(bridges.service()).serve_with_incoming(worker_listener));
    let (_parent_sender, no_parent) = tokio::sync::watch::channel(None);
    let relay = BridgeRelay::new(handle.clone(), Some(ClientTransport::Inside(to_worker)), None, no_parent);

    let listeners = api::bind(address, Some("127.0.0.1:0".parse()?)).await?;
    let ready_line = listeners.ready.clone();
    let api_config = ApiConfig { services: Some(Routes::new(BridgeServer::new(relay))), ..ApiConfig::default() };
    tokio::spawn(api::serve(listeners, api_config, handle.clone(), pending()));

    let leading = tokio::spawn(leader.run(pending()));
    let failure = async { leading.await.expect("the leader does not panic").expect_err("it is never stopped") };
    Ok(service.work((&config, handle), bridges, None, &mut || println!("{ready_line}"), failure).await?)
}
