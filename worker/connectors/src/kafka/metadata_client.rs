//! Metadata and offset requests of a source to its brokers, each retried until a broker responds or the table's timeout expires.

use super::client::{self, KafkaClientContext};
use super::position::KafkaTopicPartition;
use super::queue::KafkaConsumerClient;
use super::topic::{self, TopicId};
use crate::error::{Error, ErrorCode, Result};
use crate::kafka::options::{KafkaClientKind, find_api_timeout_ms};
use crate::metrics::StallReporter;
use crate::secrets::SecretResolver;
use ef_proto::connector::KafkaSourceOptions;
use ef_proto::rpc::SubtaskStallKind;
use rdkafka::TopicPartitionList;
use rdkafka::consumer::Consumer;
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::topic_partition_list::Offset;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Timeout of one attempt of a broker request. The request is then retried unless the error is permanent.
const SLICE: Duration = Duration::from_secs(1);
const QUICK: Duration = Duration::from_millis(100);

pub fn list(of: &[KafkaTopicPartition], at: Offset) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::with_capacity(of.len());
    for of in of {
        list.add_partition_offset(&of.topic, of.number, at)?;
    }
    Ok(list)
}

/// A Kafka client for metadata and offset requests.
pub struct KafkaMetadataClient<'a> {
    pub client: KafkaConsumerClient,
    pub bootstrap: &'a str,
    limit: Duration,
    server: &'a StallReporter,
}

impl<'a> KafkaMetadataClient<'a> {
    /// `name`: the prefix of error messages, like `table "t"`. `server` reports whether the brokers respond.
    pub fn new(
        options: &'a KafkaSourceOptions,
        secrets: &SecretResolver,
        name: &str,
        now_ms: i64,
        server: &'a StallReporter,
    ) -> Result<KafkaMetadataClient<'a>> {
        let mut config = client::config(&options.client, KafkaClientKind::Consumer, secrets)?;
        if let Some(group) = &options.group {
            config.set("group.id", group);
        }

        let isolation = config.get("isolation.level").unwrap_or("read_committed").to_owned();
        config.set("isolation.level", isolation);
        config.set("enable.auto.commit", "false");
        let context = KafkaClientContext::new(name.to_owned(), now_ms);
        let client: KafkaConsumerClient =
            config.create_with_context(context).map_err(|error| client::not_created(&error))?;
        let limit_ms = find_api_timeout_ms(&options.client).unwrap_or(client::API_TIMEOUT_MS);
        let bootstrap = &options.client.bootstrap;
        let limit = Duration::from_millis(limit_ms);
        Ok(KafkaMetadataClient { client, bootstrap, limit, server })
    }

    /// Repeats a call until it succeeds, within the timeout. Permanent errors, such as a wrong password, are returned
    /// at once.
    #[expect(
        clippy::disallowed_methods,
        reason = "broker timeouts are measured in real time, not with the job's clock"
    )]
    pub fn patiently<T>(&self, what: &str, call: impl Fn(Duration) -> KafkaResult<T>) -> Result<T> {
        let deadline = Instant::now() + self.limit;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let error = match call(left.clamp(QUICK, SLICE)) {
                Ok(answer) => {
                    self.server.clear();
                    return Ok(answer);
                }
                Err(error) => error,
            };

            // Drain the event queue, which holds the causes of errors.
            while self.client.poll(Duration::ZERO).is_some() {}
            let last = self.client.context().last();
            let hopeless = last.as_ref().is_some_and(|report| client::is_refusal(report.code));
            let explained = client::explain(&error, what, self.bootstrap, last.as_ref());
            if may_pass(&error) {
                self.server.report_stall(SubtaskStallKind::Server, format!("Kafka: {}", explained.message));
            }
            if Instant::now() >= deadline || hopeless || !may_pass(&error) {
                return Err(explained);
            }

            // Wait briefly, so that a call that fails at once is not retried in a busy loop.
            self.client.poll(QUICK);
        }
    }

    /// The ids of these topics, if the brokers support topic ids.
    pub fn ids(&self, topics: &BTreeSet<&str>) -> Result<BTreeMap<String, TopicId>> {
        let Some(first) = topics.first() else { return Ok(BTreeMap::new()) };
        let turn = Cell::new(0);
        let asked = |slice| {
            let metadata = self.client.fetch_metadata(Some(first), slice)?;
            // Ask another broker at each attempt, because one that has just stopped may still be in the metadata.
            let mut brokers = metadata.brokers().iter().cycle().skip(turn.replace(turn.get() + 1));
            let Some(broker) = brokers.next() else { return Ok(BTreeMap::new()) };
            match topic::ids(&self.client, broker.id(), topics, slice) {
                // Kafka-compatible servers may not support the request for topic ids.
                Err(error) if !error.rdkafka_error_code().is_some_and(client::is_silence) => Ok(BTreeMap::new()),
                answer => answer,
            }
        };
        self.patiently(&format!("topic \"{first}\""), asked)
    }

    /// Looks up an offset in each partition: the first, the end (of the committed records, if only these are read), or
    /// that of the first record at or after a timestamp (the end, if there is no such record).
    pub fn offsets(&self, of: &[KafkaTopicPartition], at: Offset) -> Result<Vec<i64>> {
        if of.is_empty() {
            return Ok(Vec::new());
        }

        let what = format!("topic \"{}\"", of[0].topic);
        // Kafka's protocol requests the beginning and the end as special timestamps, which equal the numeric values of
        // these `Offset`s.
        let list = self.patiently(&what, |slice| self.client.offsets_for_times(list(of, at)?, slice))?;
        let mut offsets = Vec::with_capacity(of.len());

        for of in of {
            let element = list.find_partition(&of.topic, of.number);
            let offset = element.map(|element| element.error().map(|()| element.offset()));
            offsets.push(match offset {
                Some(Ok(Offset::Offset(offset))) => Some(offset),
                Some(Ok(_)) | None => None,
                Some(Err(error)) => {
                    let what = format!("topic {} partition {}", of.topic, of.number);
                    return Err(client::explain(&error, &what, self.bootstrap, None));
                }
            });
        }

        let late: Vec<KafkaTopicPartition> =
            of.iter().zip(&offsets).filter(|(_, offset)| offset.is_none()).map(|(of, _)| of.clone()).collect();
        let mut ends = match (late.is_empty(), at) {
            (true, _) => Vec::new(),
            (false, Offset::Offset(_)) => self.offsets(&late, Offset::End)?,
            (false, _) => {
                let of = &late[0];
                let what = format!("topic {} partition {}: the broker returned no offset", of.topic, of.number);
                return Err(Error::new(ErrorCode::Unavailable, what));
            }
        }
        .into_iter();
        Ok(offsets.into_iter().map(|offset| offset.unwrap_or_else(|| ends.next().expect("one for each"))).collect())
    }
}

/// Whether the same call may succeed later.
fn may_pass(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as E;
    !matches!(
        error.rdkafka_error_code(),
        None | Some(
            E::TopicAuthorizationFailed
                | E::GroupAuthorizationFailed
                | E::ClusterAuthorizationFailed
                | E::InvalidTopic
                | E::InvalidArgument
                | E::InvalidGroupId
                | E::UnknownTopicOrPartition
                | E::UnknownTopic
                | E::UnknownPartition
        )
    )
}
