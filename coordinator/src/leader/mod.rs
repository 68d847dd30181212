//! The leader, an actor with a single mailbox: messages from workers, users and the log go in, and effects come out.
//! `core` is the state machine; [`Leader`] delivers messages to it and executes its effects.

pub mod alone;
mod core;
mod decisions;
mod driver;
mod mailbox;
mod planning;
mod slow;
mod stores;

pub use self::core::{Config, Progress};
pub use driver::{Clock, Leader, Options};
pub use mailbox::{
    Desired, Handle, Link, Look, Message, ModelJob, Refusal, Request, Response, Seen, SessionId, SourceAt, Told,
};
pub use planning::{Planner, plan_here};

/// The leader's state machine, exported for the simulator.
pub mod rules {
    pub use super::core::*;
}

/// The planning of submissions and replacements, exported for the simulator.
pub mod texts {
    pub use super::slow::{Division, replace, submit};
    pub use super::stores::{Place, Stores};
}
