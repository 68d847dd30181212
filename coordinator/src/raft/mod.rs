//! The replicated log (Raft): byte entries are proposed at the leader, and delivered in the same order on every node
//! once a majority has them on disk. The entries are opaque.
//!
//! There is only one voter for now. What more voters need is kept separate: `peers` for messages to other nodes, and
//! the membership in the stored snapshot. raft-rs runs in its own thread (`driver`); `log` is its on-disk state.

mod counts;
mod driver;
mod inbox;
mod log;
mod logger;
mod node;
mod peers;
#[cfg(test)]
mod tests;

pub use counts::RaftWriteStats;
pub use inbox::PROPOSAL_BYTES_MAX;
pub use node::{RaftNode, RaftNodeConfig};

pub use crate::log::LogOutput;
