//! Tables in Apache Kafka, using librdkafka.
//!
//! `client` builds a client from a table's properties and translates its errors into clear messages. In the source,
//! `assign` assigns partitions to subtasks, `position` is the checkpointed state, `topic` distinguishes a topic from a
//! recreated one of the same name, `partition_discovery` finds partitions and offsets on its own thread
//! (`metadata_client` sends and retries
//! the requests), `consumer` starts reading, `queue` takes records out of librdkafka, `record` turns them into rows,
//! `pace` chooses the next partition to read, and `source` combines them. The sink has its own folder.

#[cfg(feature = "kafka")]
mod assign;
#[cfg(feature = "kafka")]
pub(super) mod client;
mod connector;
#[cfg(feature = "kafka")]
mod consumer;
#[cfg(feature = "kafka")]
mod metadata;
#[cfg(feature = "kafka")]
mod metadata_client;
#[cfg_attr(not(feature = "kafka"), allow(dead_code, reason = "without the feature, options are only checked"))]
mod options;
#[cfg(feature = "kafka")]
mod pace;
#[cfg(feature = "kafka")]
mod partition_discovery;
#[cfg(feature = "kafka")]
mod position;
#[cfg(feature = "kafka")]
mod queue;
#[cfg(feature = "kafka")]
mod record;
#[cfg(feature = "kafka")]
mod sink;
mod sink_options;
#[cfg(feature = "kafka")]
mod source;
mod source_options;
#[cfg(all(test, feature = "kafka"))]
mod source_tests;
#[cfg(feature = "kafka")]
mod topic;

pub(crate) use connector::{KAFKA, UPSERT_KAFKA};
