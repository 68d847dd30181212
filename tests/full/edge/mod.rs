//! Jobs that span a cloud and its sites.

pub mod broadcast_tables;
pub mod clocks;
pub mod devices;
pub mod fleet;
pub mod job_ends;
pub mod regions;
pub mod site_values;
pub mod stop;
pub mod traps;
