//! The mailbox between the coordinator and this worker's tasks. An agent (`run`) deploys, carries checkpoint messages
//! both ways, uploads snapshots, cancels; it holds no rules: tasks align, the coordinator decides. In a cluster one
//! host (`host`) keeps the agents of a worker, by the rules of its session with the coordinator (`session`).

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

/// The session's rules, for the simulator.
pub mod rules {
    pub use super::session::{Action, Event, LEAVE_MS, Session};
}

pub use ef_tls::member as identity;
pub use home::{Home, check_id, nonce};
pub use host::{Host, Seen};
pub use link::{Connection, Coordinator};
pub use logs::Logs;
pub use start::{Given, Ready};
