//! The uplink, which makes a coordinator a site of a parent coordinator. The site connects, receives the desired jobs,
//! runs them through its own leader, and reports their state. The rows of its bridges are sent over the same
//! connection.

mod driver;
mod embedded_job;
mod link;
mod parent;
mod planner;
mod reconciler;
mod relay;
#[cfg(test)]
mod tests;

pub use driver::start;
pub use embedded_job::DeviceEmbeddedJob;
pub use parent::{ParentFlags, UplinkConfig};
pub use planner::planner;
pub use relay::{BridgeRelay, ParentConnection};
