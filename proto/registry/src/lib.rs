//! The registry of models, which coordinator, worker and `efctl` open in the same way.
//!
//! ```text
//! models/NAME/v/00000004.json      a version
//! models/NAME/log/00000017.json    a change, with the whole state after it
//! blobs/sha256/9f…                 a file, once
//! ```
//!
//! Objects are never overwritten. If two writers pick the same number, one fails, reads the other's object and picks
//! the next number, so the log needs no other consensus. `objects` does the I/O; all other modules are pure.

pub mod changes;
pub mod guard;
mod objects;
pub mod periods;
pub mod profile;
pub mod rollout;
pub mod serving;
mod signature;

pub use objects::{FILE_BYTES_MAX, ModelRegistry, sha256};

/// Model files are transferred in chunks of this size.
pub const PART_BYTES: usize = 256 << 10;

/// A result whose error is EdgeFlow's common error type, which has a code and a message for users.
type Result<T> = std::result::Result<T, ef_proto::error::Error>;
