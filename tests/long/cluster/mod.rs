//! Clusters of coordinators and workers.

mod coordinator_failover;
mod coordinator_histories;
mod coordinator_recovery;
mod coordinator_sites;
mod garbage_collection;
mod noisy_neighbours;
mod partitions;
mod replace;
