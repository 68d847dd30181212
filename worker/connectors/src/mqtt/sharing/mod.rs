//! Lets jobs with `'session.pooled'` and equal subscriptions share one broker session and one ingest log.
//!
//! Each job is a *member*: like a Kafka consumer, it is only a position in the log. Its *pin* retains its records, also while
//! the job does not run, within the limits of [`retention`]. Messages never move between sessions. A member that cannot continue
//! at its position has a gap, to which `'ingest.log.on-gap'` applies.

mod broker;
mod choice;
mod handle;
mod member_directory;
mod registry;
mod retention;
mod session;
mod session_directory;

pub use choice::{accept_gap, choose_session};
pub use handle::MemberHandle;
pub use registry::delete_unused_shared_logs;
