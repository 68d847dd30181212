//! Connects the coordinator to this worker's tasks. An agent (`run`) controls one job's tasks on this worker: it
//! deploys and cancels them, relays checkpoint messages and uploads snapshots. The worker's main loop (`host`) starts
//! and stops the agents, as directed by the state machine of the coordinator protocol (`session`).

mod buffering;
mod connector_options;
mod data_directory;
mod deploy;
mod full_disk_notice;
mod host;
mod link;
mod local_recovery;
mod logs;
mod models;
mod run;
mod scratch;
mod session;
mod stand_ins;
mod start;
#[cfg(test)]
mod testing;
mod wiring;

/// The state machine of the worker's coordinator protocol, exported for the simulation tests.
pub mod rules {
    pub use super::session::{Action, CoordinatorSession, Event, TASK_EXIT_TIMEOUT_MS};
}

pub use data_directory::{WorkerDataDir, random_nonce, validate_worker_id};
pub use deploy::stepped::{SteppedDeployment, SteppedEnvironment};
pub use ef_tls::member as identity;
pub use host::{SharedTaskMetrics, WorkerHost};
pub use link::{CoordinatorEndpoint, InProcessSession};
pub use logs::LogBufferLayer;
pub use stand_ins::StandIns;
pub use start::{ResolvedWorkerSetup, WorkerStartFlags};

/// Takes the place of the operator in a failure for which no operator is to blame.
const NO_OPERATOR: ef_proto::ids::OperatorId = ef_proto::ids::OperatorId(0);
