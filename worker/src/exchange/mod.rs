//! Data exchange between tasks: partitioning by key group, bounded in-process channels, and gRPC calls to other workers
//! with the same bound.
//!
//! A task sends on a [`OutputChannel`] and receives from a [`InputGate`], whether or not there is a network in between. The
//! network path is `outlet` → `dial` … `service` → `inlet`.

mod channel;
mod dial;
mod inlet;
mod compression_choice;
mod local;
mod outlet;
mod partition;
mod peers;
mod registry;
mod remote;
mod service;

pub use crate::codec::{BatchCompression, IpcBatchEncoder, EncodedBatch, decode};
pub use channel::{OutputChannel, SendError};
pub use inlet::GateInlet;
pub use compression_choice::compression;
pub use local::{GateClosed, InputGate, GateInput, GateSender, gate};
pub use outlet::{RemoteSendQueue, RemoteSender};
pub use partition::KeyGroupPartitioner;
pub use registry::{InboundGate, RemoteInputChannel, GateRegistration};
pub use remote::{RemoteChannelTarget, NetworkExchange};
pub use service::ExchangeTimeouts;
