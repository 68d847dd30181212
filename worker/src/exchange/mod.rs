//! Data exchange between tasks: partitioning by key group, bounded in-process channels, and gRPC calls to other workers
//! with the same bound.
//!
//! A task sends on an [`OutputChannel`] and receives from an [`InputGate`], whether or not there is a network in between. The
//! network path is `outlet` → `dial` → `shared_call` … `service` → `inlet`.

mod budget;
mod buffer;
mod channel;
mod compression_choice;
mod dial;
mod inlet;
mod local;
mod outlet;
mod partition;
mod peers;
mod ready_channels;
mod registry;
mod remote;
mod service;
mod shared_call;

pub use crate::codec::{BatchCompression, EncodedBatch, IpcBatchEncoder, decode};
pub use budget::ExchangeBudget;
pub use buffer::{BufferLimits, BufferedFrame, OutputBuffer, WatermarkOvertaking};
pub use channel::{OutputChannel, SendError};
pub use compression_choice::choose_compression;
pub use inlet::GateInlet;
pub use local::{GateClosed, GateInput, GateSender, InputGate, create_input_gate};
pub use outlet::{RemoteSendQueue, RemoteSender};
pub use partition::KeyGroupPartitioner;
pub use registry::{GateRegistration, InboundGate, RemoteInputChannel};
pub use remote::{NetworkExchange, RemoteChannelTarget};
pub use service::ExchangeTimeouts;
