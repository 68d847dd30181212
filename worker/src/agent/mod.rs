//! Connects the coordinator to this worker's tasks. An agent (`run`) controls one job's tasks on this worker: it
//! deploys and cancels them, forwards checkpoint
//! messages in both directions and uploads snapshots. It holds no rules: tasks align barriers and the coordinator
//! decides. In a cluster, one host (`host`) manages a worker's agents as its session with the coordinator (`session`)
//! directs.

mod connector_options;
mod data_directory;
mod deploy;
mod full_disk_notice;
mod host;
mod link;
mod logs;
mod models;
mod run;
mod scratch;
mod session;
mod start;
#[cfg(test)]
mod testing;
mod wiring;

/// The session state machine, exported for the simulator.
pub mod rules {
    pub use super::session::{Action, CoordinatorSession, Event, LEAVE_MS};
}

pub use data_directory::{WorkerDataDir, check_id, nonce};
pub use ef_tls::member as identity;
pub use host::{SharedTaskMetrics, WorkerHost};
pub use link::{CoordinatorEndpoint, InProcessSession};
pub use logs::LogBufferLayer;
pub use start::{ResolvedWorkerSetup, WorkerStartFlags};
