//! Clusters of coordinators and workers.

pub mod apply;
pub mod autoscaling;
pub mod chaos;
pub mod coordinators;
mod failed_savepoints;
pub mod failover;
pub mod first_use;
pub mod includes;
pub mod jobs;
pub mod lost_disks;
pub mod paused_workers;
pub mod planned_moves;
pub mod preview;
pub mod priorities;
pub mod raft_simulator;
pub mod repeated_output;
pub mod serve;
pub mod state_location;
pub mod tail;
