//! The on-disk state of a Raft node: the entries after the last snapshot, the hard state, and the snapshot.
//!
//! Each kind of record has one file, with its key, its encoding and a round-trip test: `entry`, `hard_state`,
//! `snapshot`, `format`. Each value carries our own checksum (`seal`). We use our own encoding instead of raft-rs'
//! protobuf, whose encoding depends on how that crate is built. `disk` wraps RocksDB, and `store` implements the
//! storage interface of raft-rs.

mod disk;
mod entry;
mod format;
mod hard_state;
mod seal;
mod snapshot;
mod store;
mod terms;
#[cfg(test)]
mod tests;

pub use store::{RaftLogStorage, RaftStorage, RaftWrite};

#[cfg(test)]
pub use {disk::LOG, disk::META, seal::seal};
