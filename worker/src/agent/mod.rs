//! Connects the coordinator to this worker's tasks. An agent (`run`) deploys and cancels tasks, forwards checkpoint
//! messages in both directions and uploads snapshots. It holds no rules: tasks align barriers and the coordinator
//! decides. In a cluster, one host (`host`) manages a worker's agents as its session with the coordinator (`session`)
//! directs.

mod deploy;
mod full;
mod home;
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
mod values;
mod wiring;

/// The session state machine, exported for the simulator.
pub mod rules {
    pub use super::session::{Action, Event, LEAVE_MS, Session};
}

pub use ef_tls::member as identity;
pub use home::{Home, check_id, nonce};
pub use host::{Host, Seen};
pub use link::{Connection, Coordinator};
pub use logs::Logs;
pub use start::{Given, Ready};
