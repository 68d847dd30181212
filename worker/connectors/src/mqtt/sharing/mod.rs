//! Lets jobs with equal subscriptions share one broker session and one ingest log.
//!
//! The first job keeps a session of its own. Later ones become *members* of a shared session, each with its own position. A
//! member's *pin* retains its records, also while its job does not run.
//!
//! A member *leaves* when it lags too far, or its options change. The order prevents loss, whatever is killed:
//!
//! 1. A *standby* session of its own subscribes at the broker, and queues all later messages.
//! 2. A [fence](super::fence) brings all earlier messages into the shared log. Those between the steps are in both.
//! 3. The member's records are copied, with their numbers, into an ordinary log. Then its pin is removed.
//!
//! A job that is stopped takes the first two steps, so its savepoint can be restored anywhere. Restored here, it stays a member.

mod broker;
mod choice;
mod handle;
mod lag;
mod member_directory;
mod registry;
mod session;
mod session_directory;

pub use choice::{SessionChoice, choose_session};
pub use handle::MemberHandle;
pub use registry::{delete_unused_shared_logs, enable_session_sharing};
