//! Data exchange between tasks: partitioning by key group, bounded in-process channels, and gRPC calls to other workers
//! with the same bound.
//!
//! A task sends on a [`Channel`] and receives from a [`Gate`], whether or not there is a network in between. The
//! network path is `outlet` → `dial` … `service` → `inlet`.

mod channel;
mod dial;
mod inlet;
mod link;
mod local;
mod outlet;
mod partition;
mod peers;
mod registry;
mod remote;
mod service;

pub use crate::codec::{BatchCompression, IpcBatchEncoder, EncodedBatch, decode};
pub use channel::{Channel, SendError};
pub use inlet::Inlet;
pub use link::compression;
pub use local::{Closed, Gate, Received, Sender, gate};
pub use outlet::{Outlet, Remote};
pub use partition::Partitioner;
pub use registry::{Inbound, Incoming, Registration};
pub use remote::{Dial, Exchange};
pub use service::Timing;
