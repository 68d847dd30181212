//! Runs the real tasks of a job on one thread, at one or several sites. The caller supplies the connectors, sets the
//! clock, chooses the order of tasks, and triggers checkpoints.

mod cluster;
mod link_source;
mod linked;
mod links;
mod models;
mod revisions;
mod store;
mod table_copy;

pub use cluster::{ClusterEvent, SteppedCluster};
pub use links::{Link, Links, TOP_SITE, find_read_stream, find_sent_stream, is_below, wrap_batch};
pub use models::ClusterModels;
pub use revisions::StreamLineage;
pub use store::{CheckpointStore, MemoryCheckpointStore, UploadedSnapshot};
