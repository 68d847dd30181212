//! The consumer groups whose offsets hold the commit marker of a transactional id, and the further pages of its list of
//! omitted rows, or its fork marker. The groups have no members.

use super::super::client::{self, KafkaClientContext};
use super::deliveries::{KafkaSinkFailure, KafkaSinkIdentity, marker_group};
use super::mark::CommitMarker;
use super::omitted::{OmittedRows, parse_marker};
use crate::error::{Error, ErrorCode};
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer, ConsumerGroupMetadata};
use rdkafka::error::KafkaError;
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};
use std::time::Duration;

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A client for one page of a commit marker. It never subscribes.
pub struct MarkerGroup<'a> {
    whose: &'a KafkaSinkIdentity,
    name: String,
    consumer: BaseConsumer<KafkaClientContext>,
}

impl<'a> MarkerGroup<'a> {
    /// Page 0 is the marker itself.
    pub fn open(whose: &'a KafkaSinkIdentity, config: &ClientConfig, page: usize) -> Result<Self, KafkaSinkFailure> {
        let name = if page == 0 { marker_group(&whose.id) } else { format!("{}{page}", marker_group(&whose.id)) };
        MarkerGroup::open_named(whose, config, name)
    }

    /// The group that holds the fork marker of transactional id `id`.
    pub fn open_fork(whose: &'a KafkaSinkIdentity, config: &ClientConfig, id: &str) -> Result<Self, KafkaSinkFailure> {
        MarkerGroup::open_named(whose, config, format!("{}f", marker_group(id)))
    }

    fn open_named(whose: &'a KafkaSinkIdentity, config: &ClientConfig, name: String) -> Result<Self, KafkaSinkFailure> {
        let context = KafkaClientContext::new(whose.name.clone(), whose.now_ms);
        let created = config.clone().set("group.id", &name).create_with_context(context);
        let consumer = created.map_err(|e| KafkaSinkFailure::Forever(client::not_created(&e)))?;
        Ok(MarkerGroup { whose, name, consumer })
    }

    /// What a transaction needs to commit the group's offset.
    pub fn describe(&self) -> Option<ConsumerGroupMetadata> {
        self.consumer.group_metadata()
    }

    /// None: the group has no offset.
    pub fn read(&self) -> Result<Option<(CommitMarker, OmittedRows)>, KafkaSinkFailure> {
        let KafkaSinkIdentity { id, topic, .. } = self.whose;
        let mut wanted = TopicPartitionList::new();
        wanted.add_partition(topic, 0);

        let found = self.consumer.committed_offsets(wanted, READ_TIMEOUT).map_err(|error| self.explain(&error))?;
        let marker = found.find_partition(topic, 0).ok_or_else(|| {
            KafkaSinkFailure::ForNow(format!("no answer from Kafka about the commit marker of transactional id `{id}`"))
        })?;
        marker.error().map_err(|error| self.explain(&error))?;

        match marker.offset() {
            Offset::Offset(offset) => parse_marker(offset, marker.metadata()).map(Some).ok_or_else(|| {
                let what = format!(
                    "{}: group \"{}\": offset {offset} has the metadata `{}`, which this version of EdgeFlow does not know: \
                     the rows were written by a newer one",
                    self.whose.name,
                    self.name,
                    marker.metadata()
                );
                KafkaSinkFailure::Forever(Error::new(ErrorCode::Conflict, what))
            }),
            Offset::Invalid => Ok(None),
            other => Err(KafkaSinkFailure::ForNow(format!(
                "the commit marker of transactional id `{id}` has the unexpected offset {other:?}"
            ))),
        }
    }

    /// Sets the group's offset, outside any transaction.
    pub fn write(&self, epoch: u64) -> Result<(), KafkaSinkFailure> {
        let mut offsets = TopicPartitionList::new();
        let listed = offsets.add_partition_offset(&self.whose.topic, 0, Offset::Offset(epoch as i64));
        listed.and_then(|()| self.consumer.commit(&offsets, CommitMode::Sync)).map_err(|error| self.explain(&error))
    }

    fn explain(&self, error: &KafkaError) -> KafkaSinkFailure {
        // The library delivers its error reports through `poll`.
        while let Some(polled) = self.consumer.poll(Duration::ZERO) {
            if let Err(error_report) = polled
                && let Some(code) = error_report.rdkafka_error_code()
            {
                self.consumer.context().record_error(code, &error_report.to_string());
            }
        }
        self.whose.failed(error, self.consumer.context(), 0)
    }
}
