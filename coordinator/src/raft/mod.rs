//! The replicated log (Raft): byte entries are proposed at the leader, and delivered in the same order on every node
//! once a majority has them on disk. The entries are opaque.
//!
//! `core` wraps raft-rs as a state machine without a clock or a network. `driver` runs it in its own thread, over the
//! on-disk state in `log`. The caller carries the messages between nodes.

mod core;
mod counts;
mod driver;
mod inbox;
mod log;
mod logger;
mod membership;
mod node;
mod offline;
#[cfg(test)]
mod tests;

pub use self::core::{RaftCore, RaftEvent, RaftPacket, RaftStatus};
pub use counts::RaftWriteStats;
pub use inbox::PROPOSAL_BYTES_MAX;
pub use log::{RaftLogStorage, RaftWrite};
pub use node::{RaftNode, RaftNodeConfig, RaftPeerPort};
pub use offline::{StoppedLog, create_empty, create_from_snapshot};

pub use crate::log::{LogMembers, LogOutput};
