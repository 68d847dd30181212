//! The common part of sources whose input cannot be read again: HTTP, Modbus and OPC UA.
//!
//! An [`IntakeThread`] talks to the other system, and appends what it receives to a durable [`IntakeLog`]. The task's
//! [`IntakeSource`] has the connector's [`IntakeDecoder`] turn the records at its [`IntakeCursor`] into rows. So a
//! record that was synced survives a crash, and is processed exactly once. Only the first subtask reads; the others are
//! an [`IdleSubtask`].

mod cursor;
mod log;
mod source;
mod status;
mod thread;

pub use cursor::{IntakeCursor, decode_position};
pub use log::{AppendError, IntakeLog, WrittenRecord};
pub use source::{IdleSubtask, IntakeDecoder, IntakeSource};
pub use thread::IntakeThread;
