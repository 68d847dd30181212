//! Jobs that span a cloud and its sites.

pub mod bad_rules;
pub mod broadcast_tables;
pub mod clocks;
pub mod devices;
pub mod fleet;
pub mod grouped_syncs;
pub mod job_ends;
pub mod regions;
pub mod reset_operators;
pub mod restored_disks;
pub mod site_values;
pub mod stop;
pub mod traps;
