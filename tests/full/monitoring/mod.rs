//! Alerts, findings and traces.

pub mod findings;
pub mod losses;
pub mod stall_reasons;
pub mod traces;
