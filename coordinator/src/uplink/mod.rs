//! What makes a coordinator a site: the coordinator above it, its parent. The site dials, hears which jobs are wanted, runs them
//! through its own leader, and reports. Rows of its bridges go up the same way.

mod driver;
mod link;
mod parent;
mod planner;
mod program;
mod relay;
mod steward;
#[cfg(test)]
mod tests;

pub use driver::start;
pub use parent::{Given, Parent};
pub use planner::planner;
pub use program::Program;
pub use relay::{Above, Relay};
