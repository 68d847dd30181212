//! Injects seeded faults into a running cluster and checks that its job still counted every row exactly once.
//!
//! `schedule` draws the faults as a pure function of the seed; the driver injects them, heals each after its duration,
//! and feeds the job throughout. The start and end of every fault are logged with seed and time, so that a failure can
//! be analysed and reproduced. Finally all faults are healed, the input ends, the job must finish, and `checker`
//! verifies the output.

mod broker;
mod call;
mod driver;
mod plan;
mod schedule;
mod store;

pub use driver::apply;
pub use plan::{FaultPlan, FaultRunFailure, FaultRunReport, run, run_over};
pub use schedule::{ClusterFault, FaultKind, FaultScheduleOptions, LinkCut, ScheduledFault, schedule};
pub use store::UnreliableStateStore;
