//! The uplink, which makes a coordinator an edge site of a parent coordinator. The site connects, receives the jobs
//! that it should run, runs them through its own leader, and reports their state. The jobs' rows are sent to the parent
//! over the same connection.

mod descendants;
mod driver;
mod embedded_job;
mod link;
mod parent;
mod planner;
mod reconciler;
mod relay;
pub mod settings;
#[cfg(test)]
mod tests;

pub use driver::start;
pub use embedded_job::DeviceEmbeddedJob;
pub use parent::{ParentFlags, UplinkConfig};
pub use planner::planner;
pub use relay::{BridgeRelay, ParentConnection};
