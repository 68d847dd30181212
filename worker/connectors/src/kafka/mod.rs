//! Tables in Apache Kafka, using librdkafka.
//!
//! `client` builds a client from a table's properties and translates its errors into clear messages. In the source,
//! `assign` assigns partitions to subtasks, `position` is the checkpointed state, `topic` distinguishes a topic from a
//! recreated one of the same name, `partition_discovery` finds partitions and offsets on its own thread
//! (`metadata_client` sends and retries
//! the requests), `consumer` starts reading, `queue` takes records out of librdkafka, `record` turns them into rows,
//! `pace` chooses the next partition to read, and `source` combines them. The sink has its own folder.

mod assign;
pub(super) mod client;
mod consumer;
mod metadata;
mod metadata_client;
mod pace;
mod partition_discovery;
mod position;
mod queue;
mod record;
mod sink;
mod source;
#[cfg(test)]
mod source_tests;
mod topic;

pub use sink::sink;
pub use source::source;
