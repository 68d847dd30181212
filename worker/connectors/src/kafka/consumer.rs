//! Creates the Kafka consumer: the queues of all partitions share the memory budget of a subtask, and each partition is
//! read from its stored position.

use super::client::{self, KafkaClientContext};
use super::position::{KafkaTopicPartition, PartitionOffsets};
use super::queue::KafkaConsumerClient;
use super::topic;
use crate::SubtaskContext;
use crate::error::{ErrorContext as _, Result};
use crate::kafka::options::KafkaClientKind;
use ef_proto::connector::{KafkaOffsetReset, KafkaSourceOptions};
use rdkafka::TopicPartitionList;
use rdkafka::consumer::Consumer;
use rdkafka::topic_partition_list::Offset;
use std::sync::Arc;
use std::time::Duration;

/// Memory for fetched records that a subtask has not read yet. At most half of it is being fetched. With many
/// partitions each still gets [`QUEUE_BYTES_MIN`].
const BUFFER_BYTES: usize = 32 << 20;
const QUEUE_BYTES_MIN: usize = 64 << 10;
/// Maximum number of fetched records that a subtask buffers: librdkafka needs some 400 bytes for each besides its content.
const BUFFER_RECORDS: usize = 64 << 10;
const QUEUE_RECORDS_MIN: usize = 128;

/// `partitions`: how many partitions the client reads at first.
pub fn connect(
    options: &KafkaSourceOptions,
    place: &SubtaskContext,
    name: &str,
    partitions: usize,
    now_ms: i64,
) -> Result<Arc<KafkaConsumerClient>> {
    let mut config = client::config(&options.client, KafkaClientKind::Consumer, &place.secrets)?;
    // librdkafka requires a group name, even if no offsets are committed.
    let group = options.group.clone();
    config.set("group.id", group.unwrap_or_else(|| format!("edgeflow-{}", place.job)));
    config.set("enable.auto.commit", "false");
    config.set("enable.auto.offset.store", "false");
    config.set("enable.partition.eof", "true");

    let reset = match options.reset {
        None => "error",
        Some(KafkaOffsetReset::Earliest) => "earliest",
        Some(KafkaOffsetReset::Latest) => "latest",
    };
    config.set("auto.offset.reset", reset);

    let partitions = partitions.max(1);
    let queue_bytes = (BUFFER_BYTES / 2 / partitions).max(QUEUE_BYTES_MIN);
    let records = (BUFFER_RECORDS / partitions).max(QUEUE_RECORDS_MIN);
    for (name, default) in [
        ("isolation.level", "read_committed".to_owned()),
        // These limits apply to each queue, and every partition has one.
        ("queued.max.messages.kbytes", (queue_bytes >> 10).to_string()),
        ("queued.min.messages", records.to_string()),
        ("max.partition.fetch.bytes", queue_bytes.min(1 << 20).to_string()),
        ("fetch.max.bytes", (BUFFER_BYTES / 2).to_string()),
        // Resume fetching into a full queue after 5 ms, instead of the default of one second.
        ("fetch.queue.backoff.ms", "5".to_owned()),
        ("fetch.wait.max.ms", "100".to_owned()),
    ] {
        if config.get(name).is_none() {
            config.set(name, default);
        }
    }

    let context = KafkaClientContext::new(name.to_owned(), now_ms);
    config.create_with_context(context).map(Arc::new).map_err(|error| client::not_created(&error))
}

/// Starts to read partitions.
pub fn assign(
    client: &KafkaConsumerClient,
    partitions: &[(&KafkaTopicPartition, PartitionOffsets)],
    reset: Option<KafkaOffsetReset>,
) -> Result<()> {
    // With the leader epoch, librdkafka detects log truncation. Omit the epoch if the topic may have been recreated and
    // an offset reset is allowed: librdkafka would then skip to the end of the new topic.
    let is_sure = |of: &PartitionOffsets| of.topic.is_some() || reset.is_none();
    let epoch = |of: &PartitionOffsets| of.leader_epoch.filter(|_| is_sure(of));
    let all: Vec<_> =
        partitions.iter().map(|(of, at)| (*of, PartitionOffsets { leader_epoch: epoch(at), ..*at })).collect();
    client
        .incremental_assign(&list(&all)?)
        .internal(|| "partitions cannot be assigned to the Kafka consumer".into())?;
    // librdkafka sends the leader epoch to the broker only after a seek.
    let known: Vec<_> = all.into_iter().filter(|(_, at)| at.leader_epoch.is_some()).collect();
    if known.is_empty() { Ok(()) } else { seek(client, &known) }
}

/// Continues at other offsets in partitions that are being read. Records that were already fetched are dropped.
pub fn seek(client: &KafkaConsumerClient, partitions: &[(&KafkaTopicPartition, PartitionOffsets)]) -> Result<()> {
    let sought = client.seek_partitions(list(partitions)?, Duration::ZERO);
    sought.map(drop).internal(|| "the Kafka consumer cannot seek in partitions".into())
}

fn list(partitions: &[(&KafkaTopicPartition, PartitionOffsets)]) -> Result<TopicPartitionList> {
    let mut list = TopicPartitionList::with_capacity(partitions.len());
    for (of, progress) in partitions {
        let added = list.add_partition_offset(&of.topic, of.number, Offset::Offset(progress.next));
        added.internal(|| format!("topic {} partition {}", of.topic, of.number))?;
        if let Some(epoch) = progress.leader_epoch {
            topic::set_leader_epoch(&mut list, &of.topic, of.number, epoch);
        }
    }
    Ok(list)
}
