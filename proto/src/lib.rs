//! Definitions that two EdgeFlow processes must agree on: ids, types, typed expressions, connector options, the
//! operator graph, key groups, the checkpoint manifest and a job's options.
//!
//! Nothing here reads a clock, a file or the network. Every type that crosses a process boundary has its protobuf
//! conversion in `wire`, and a round-trip test.

pub mod backlog;
pub mod checkpoint;
pub mod clock;
pub mod compact;
pub mod connector;
pub mod counters;
pub mod error;
pub mod expr;
pub mod features;
pub mod function;
pub mod guarantees;
pub mod ids;
pub mod job_config;
pub mod job_state;
pub mod keys;
pub mod model;
pub mod model_steps;
pub mod placement;
pub mod plan;
pub mod redaction;
pub mod rpc;
pub mod schema;
pub mod secret;
pub mod state_loss;
pub mod state_transfer;
pub mod status;
pub mod wire;
pub mod zone;
