//! Partition discovery: finds the partitions and the offsets between which they are read. It runs on its own thread,
//! because every request may block on a broker, and a task must not.
//!
//! Discovery uses its own client, only while it runs; the consumer is created later, when the number of partitions is
//! known. The first discovery must succeed within the timeout in the table's properties. Later failures are logged, and
//! retried at the next interval. When the consumer reports an error, this thread probes the brokers until they respond,
//! because a topic without new records would not show that they have recovered.
//!
//! Each discovery also checks whether the topics are still the ones that were read. Offsets are meaningless in a
//! recreated topic of the same name: it is read from the position that 'auto.offset.reset' sets, and without that
//! option it is an error.

use super::assign;
use super::client;
use super::metadata_client::{KafkaMetadataClient, list};
use super::position::{KafkaTopicPartition, PartitionOffsets, RestoredKafkaState};
use super::topic::TopicId;
use crate::error::{Error, ErrorCode, Result};
use crate::metrics::StallReporter;
use crate::secrets::SecretResolver;
use ef_proto::connector::{KafkaBoundedMode, KafkaOffsetReset, KafkaSourceOptions, KafkaStartupMode, KafkaTopics};
use ef_proto::rpc::SubtaskStallKind;
use rdkafka::consumer::Consumer;
use rdkafka::error::RDKafkaErrorCode;
use rdkafka::topic_partition_list::Offset;
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// Attempts to find a topic: a new topic may still be unknown to some brokers.
const TRIES: usize = 4;
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// Pause before brokers that did not respond are asked again.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// The result of one Kafka partition discovery, sent from the discovery thread to the source.
pub enum DiscoveryResult {
    /// New partitions of this subtask. The first such result, which may be empty, completes the source's startup.
    Found(BTreeMap<KafkaTopicPartition, PartitionOffsets>),
    /// Partitions that are being read, but whose topics were deleted and recreated, with their new start offsets.
    Recreated(BTreeMap<KafkaTopicPartition, PartitionOffsets>),
    /// The first partition discovery failed, or a topic was deleted and recreated. No further result follows.
    Failed(Error),
}

/// The thread of a Kafka source that finds the subtask's partitions and their start and end offsets.
pub struct PartitionDiscovery {
    pub options: KafkaSourceOptions,
    pub secrets: SecretResolver,
    /// The prefix of error and log messages, like `table "t"`.
    pub name: String,
    pub index: u32,
    pub parallelism: u32,
    pub restored: RestoredKafkaState,
    pub now_ms: i64,
    /// Reports whether the brokers respond.
    pub server: StallReporter,
}

/// The topics that a table reads: a list of names, or a pattern.
pub enum TopicSubscription {
    Names(Vec<String>),
    Pattern(Regex),
}

impl TopicSubscription {
    pub fn new(topics: &KafkaTopics) -> Result<TopicSubscription> {
        Ok(match topics {
            KafkaTopics::Names(names) => TopicSubscription::Names(names.clone()),
            // Matches the whole name, as Java's `matches`.
            KafkaTopics::Pattern(pattern) => TopicSubscription::Pattern(
                Regex::new(&format!("^(?:{pattern})$"))
                    .map_err(|error| Error::invalid(format!("'topic-pattern' '{pattern}': {error}")))?,
            ),
        })
    }

    pub fn contains(&self, topic: &str) -> bool {
        match self {
            TopicSubscription::Names(names) => names.iter().any(|name| name == topic),
            // Kafka's internal topics match no pattern.
            TopicSubscription::Pattern(pattern) => !topic.starts_with("__") && pattern.is_match(topic),
        }
    }
}

impl PartitionDiscovery {
    /// Runs until the source is dropped, which disconnects `gone`. A message on `gone` signals an error of the consumer.
    pub fn run(self, answers: &SyncSender<DiscoveryResult>, gone: &Receiver<()>) {
        let mut known = match self.first(gone) {
            Ok(found) => {
                let known = with_topics(&found);
                if answers.send(DiscoveryResult::Found(found)).is_err() {
                    return;
                }
                known
            }
            Err(error) => {
                let _ = answers.send(DiscoveryResult::Failed(error));
                return;
            }
        };

        let interval = self.options.discovery_ms.map(Duration::from_millis);
        loop {
            let are_unreachable = self.server.is_met();
            let woken = match if are_unreachable { Some(PROBE_INTERVAL) } else { interval } {
                Some(pause) => gone.recv_timeout(pause),
                None => gone.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            if woken == Err(RecvTimeoutError::Disconnected) {
                return;
            }

            let has_error = are_unreachable || woken.is_ok();
            if has_error && !self.finds_brokers() {
                continue;
            }
            if interval.is_none() {
                continue;
            }

            match self.again(&mut known) {
                Ok([found, recreated]) => {
                    for (of, progress) in &found {
                        tracing::info!(
                            "{}: new partition {} of topic {}, reading from offset {}",
                            self.name,
                            of.number,
                            of.topic,
                            progress.next
                        );
                    }

                    known.extend(with_topics(&found));
                    if !found.is_empty() && answers.send(DiscoveryResult::Found(found)).is_err() {
                        return;
                    }
                    if !recreated.is_empty() && answers.send(DiscoveryResult::Recreated(recreated)).is_err() {
                        return;
                    }
                }
                // A topic was deleted and recreated, and the table allows no offset reset, so the source must stop reading.
                Err(error) if error.code == ErrorCode::Conflict => {
                    let _ = answers.send(DiscoveryResult::Failed(error));
                    return;
                }
                // Logged at most once per discovery interval.
                Err(error) => tracing::warn!("{}: looking for new partitions failed: {}", self.name, error.message),
            }
        }
    }

    fn ask(&self) -> Result<KafkaMetadataClient<'_>> {
        KafkaMetadataClient::new(&self.options, &self.secrets, &self.name, self.now_ms, &self.server)
    }

    /// Whether each partition that this subtask reads has a leader. Reports a stall reason if not.
    fn finds_brokers(&self) -> bool {
        // For several topics the metadata of all topics is requested.
        let only = match &self.options.topics {
            KafkaTopics::Names(names) if names.len() == 1 => names.first().map(String::as_str),
            KafkaTopics::Names(_) | KafkaTopics::Pattern(_) => None,
        };
        let what = only.map_or("the list of topics".into(), |topic| format!("topic \"{topic}\""));
        let found = self.ask().and_then(|ask| ask.patiently(&what, |slice| ask.client.fetch_metadata(only, slice)));
        let (Ok(found), Ok(topics)) = (found, TopicSubscription::new(&self.options.topics)) else { return false };
        let read = found.topics().iter().filter(|topic| topics.contains(topic.name()));
        let mut leaderless = read.flat_map(|topic| {
            let without = topic.partitions().iter().filter(|of| of.leader() < 0);
            without.map(|of| KafkaTopicPartition::new(topic.name(), of.id()))
        });
        let Some(KafkaTopicPartition { topic, number }) = leaderless.find(|of| self.owns(of)) else { return true };
        let what = format!("Kafka: topic \"{topic}\": the broker of partition {number} is unreachable");
        self.server.report_stall(SubtaskStallKind::Server, what);
        false
    }

    /// The first discovery: all partitions of this subtask, with the offsets between which they are read.
    fn first(&self, gone: &Receiver<()>) -> Result<BTreeMap<KafkaTopicPartition, PartitionOffsets>> {
        let ask = self.ask()?;
        let topics = TopicSubscription::new(&self.options.topics)?;
        let mut found: BTreeMap<KafkaTopicPartition, PartitionOffsets> = BTreeMap::new();
        for (of, progress) in self.restored.partitions.iter().filter(|(of, _)| self.owns(of)) {
            if topics.contains(&of.topic) {
                found.insert(of.clone(), *progress);
            } else {
                tracing::warn!(
                    "{}: topic {} is not read any more; the saved offset {} of its partition {} is discarded",
                    self.name,
                    of.topic,
                    progress.next,
                    of.number
                )
            }
        }

        let listed: BTreeSet<KafkaTopicPartition> = self.listed(&ask, &topics, Some(gone))?.into_iter().collect();
        let unbounded = self.options.bounded == KafkaBoundedMode::Unbounded;
        let mut initial = Vec::new();
        let mut new = Vec::new();
        for of in listed.iter().filter(|of| self.owns(of) && !found.contains_key(of)) {
            if !self.restored.is_new(of) {
                initial.push(of.clone());
            } else if unbounded {
                new.push(of.clone());
            }
        }

        let starts = self.starts(&ask, &initial)?;
        found.extend(initial.into_iter().zip(starts).map(|(of, next)| (of, PartitionOffsets::at(next))));
        let starts = ask.offsets(&new, Offset::Beginning)?;
        found.extend(new.into_iter().zip(starts).map(|(of, next)| (of, PartitionOffsets::at(next))));
        self.recognise(&ask, &listed, &mut found)?;

        if unbounded {
            found.values_mut().for_each(|progress| progress.end = None);
        } else {
            // End offsets are determined at the first start and never change.
            let open: Vec<KafkaTopicPartition> =
                found.iter().filter(|(_, progress)| progress.end.is_none()).map(|(of, _)| of.clone()).collect();
            for (of, end) in open.iter().zip(self.ends(&ask, &open)?) {
                found.get_mut(of).expect("taken from it").end = Some(end);
            }
        }
        Ok(found)
    }

    /// A periodic partition discovery. Returns the new partitions, to be read from their beginning, and the known ones
    /// whose topic was recreated.
    fn again(
        &self,
        known: &mut BTreeMap<KafkaTopicPartition, Option<TopicId>>,
    ) -> Result<[BTreeMap<KafkaTopicPartition, PartitionOffsets>; 2]> {
        let ask = self.ask()?;
        let topics = TopicSubscription::new(&self.options.topics)?;
        let listed: BTreeSet<KafkaTopicPartition> = self.listed(&ask, &topics, None)?.into_iter().collect();
        let is_new = |of: &&KafkaTopicPartition| self.owns(of) && !known.contains_key(*of);
        let new: Vec<KafkaTopicPartition> = listed.iter().filter(is_new).cloned().collect();
        let starts = ask.offsets(&new, Offset::Beginning)?;
        let mut found: BTreeMap<KafkaTopicPartition, PartitionOffsets> =
            new.into_iter().zip(starts).map(|(of, next)| (of, PartitionOffsets::at(next))).collect();
        found.extend(
            known.iter().map(|(of, topic)| (of.clone(), PartitionOffsets { topic: *topic, ..PartitionOffsets::at(0) })),
        );

        let recreated = self.recognise(&ask, &listed, &mut found)?;
        known.iter_mut().for_each(|(of, topic)| *topic = found.get(of).and_then(|progress| progress.topic));
        let recreated = recreated.into_iter().filter_map(|of| found.remove_entry(&of)).collect();
        found.retain(|of, _| !known.contains_key(of));
        Ok([found, recreated])
    }

    /// Records the topic id of each partition. Returns the partitions of topics that were deleted and recreated, whose
    /// offsets are reset.
    fn recognise(
        &self,
        ask: &KafkaMetadataClient,
        listed: &BTreeSet<KafkaTopicPartition>,
        found: &mut BTreeMap<KafkaTopicPartition, PartitionOffsets>,
    ) -> Result<Vec<KafkaTopicPartition>> {
        let ids = ask.ids(&found.keys().map(|of| of.topic.as_str()).collect())?;
        let mut recreated = Vec::new();
        for (of, progress) in found.iter_mut() {
            // A missing topic may reappear.
            let Some(id) = ids.get(&of.topic).copied() else { continue };
            if progress.topic.replace(id).is_some_and(|before| before != id) {
                recreated.push(of.clone());
            }
        }

        let Some(first) = recreated.first() else { return Ok(recreated) };
        let Some(reset) = self.options.reset else {
            let what = format!(
                "topic {} has been deleted and recreated: the offset of its partition {} refers to the old \
                 topic; to read the new topic set 'properties.auto.offset.reset' to 'earliest' or 'latest'",
                first.topic, first.number
            );
            return Err(Error::new(ErrorCode::Conflict, what));
        };

        tracing::warn!("{}: topic {} has been deleted and recreated; its offsets are reset", self.name, first.topic);
        // A recreated topic may have fewer partitions than before.
        let (there, gone): (Vec<_>, Vec<_>) = recreated.into_iter().partition(|of| listed.contains(of));
        found.retain(|of, _| !gone.contains(of));
        for (of, next) in there.iter().zip(ask.offsets(&there, at(reset))?) {
            let progress = found.get_mut(of).expect("taken from it");
            *progress = PartitionOffsets { topic: progress.topic, ..PartitionOffsets::at(next) };
        }
        Ok(there)
    }

    fn owns(&self, of: &KafkaTopicPartition) -> bool {
        assign::owner(&of.topic, of.number, self.parallelism) == self.index
    }

    /// The partitions of the table's topics. `first`: this is the first discovery, in which a missing topic is an error
    /// unless the restored checkpoint has it.
    fn listed(
        &self,
        ask: &KafkaMetadataClient,
        topics: &TopicSubscription,
        first: Option<&Receiver<()>>,
    ) -> Result<Vec<KafkaTopicPartition>> {
        let mut all = Vec::new();
        match topics {
            TopicSubscription::Pattern(_) => {
                let metadata = ask.patiently("the list of topics", |slice| ask.client.fetch_metadata(None, slice))?;
                for topic in metadata.topics().iter().filter(|topic| topics.contains(topic.name())) {
                    all.extend(
                        topic
                            .partitions()
                            .iter()
                            .map(|partition| KafkaTopicPartition::new(topic.name(), partition.id())),
                    );
                }

                if all.is_empty() && first.is_some() && self.options.discovery_ms.is_none() {
                    let KafkaTopics::Pattern(pattern) = &self.options.topics else {
                        unreachable!("only a topic pattern can match no topic")
                    };
                    let what = format!("no topic at {} matches 'topic-pattern' '{pattern}'", ask.bootstrap);
                    return Err(Error::new(ErrorCode::NotFound, what));
                }
            }
            TopicSubscription::Names(names) => {
                for name in names {
                    let kept = self.restored.partitions.keys().any(|of| of.topic == *name);
                    match self.partitions(ask, name, first) {
                        Ok(partitions) => all.extend(partitions),
                        Err(error) if error.code == ErrorCode::NotFound && (kept || first.is_none()) => {
                            tracing::warn!(
                                "{}: {}; waiting for the topic's partitions to appear",
                                self.name,
                                error.message
                            );
                        }
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(all)
    }

    fn partitions(
        &self,
        ask: &KafkaMetadataClient,
        topic: &str,
        first: Option<&Receiver<()>>,
    ) -> Result<Vec<KafkaTopicPartition>> {
        let what = format!("topic \"{topic}\"");
        let mut tries = 0;
        loop {
            let metadata = ask.patiently(&what, |slice| ask.client.fetch_metadata(Some(topic), slice))?;
            let found = metadata.topics().iter().find(|found| found.name() == topic);
            let partitions: Vec<KafkaTopicPartition> = found
                .map(|found| {
                    found.partitions().iter().map(|partition| KafkaTopicPartition::new(topic, partition.id())).collect()
                })
                .unwrap_or_default();
            if !partitions.is_empty() {
                return Ok(partitions);
            }

            let code = found.and_then(|found| found.error()).map_or(RDKafkaErrorCode::UnknownTopic, Into::into);
            tries += 1;
            let waits = !matches!(code, RDKafkaErrorCode::TopicAuthorizationFailed | RDKafkaErrorCode::InvalidTopic);
            match first {
                Some(gone) if waits && tries < TRIES => {
                    if gone.recv_timeout(TRY_AGAIN) != Err(RecvTimeoutError::Timeout) {
                        return Err(Error::new(
                            ErrorCode::Unavailable,
                            "the Kafka source was closed during partition discovery",
                        ));
                    }
                }
                _ => return Err(client::explain_code(code, &what, ask.bootstrap, None)),
            }
        }
    }

    /// The offsets at which these partitions start in a new job.
    fn starts(&self, ask: &KafkaMetadataClient, of: &[KafkaTopicPartition]) -> Result<Vec<i64>> {
        match &self.options.startup {
            KafkaStartupMode::Earliest => ask.offsets(of, Offset::Beginning),
            KafkaStartupMode::Latest => ask.offsets(of, Offset::End),
            KafkaStartupMode::Timestamp(ms) => ask.offsets(of, Offset::Offset(*ms)),
            KafkaStartupMode::Group => self.committed(ask, of, self.options.reset),
            KafkaStartupMode::Offsets(named) => {
                let reset = self.options.reset.unwrap_or(KafkaOffsetReset::Earliest);
                self.named(of, named, |others| match &self.options.group {
                    Some(_) => self.committed(ask, others, Some(reset)),
                    None => ask.offsets(others, at(reset)),
                })
            }
        }
    }

    /// The offsets at which these partitions end in a bounded source.
    fn ends(&self, ask: &KafkaMetadataClient, of: &[KafkaTopicPartition]) -> Result<Vec<i64>> {
        match &self.options.bounded {
            KafkaBoundedMode::Unbounded | KafkaBoundedMode::Latest => ask.offsets(of, Offset::End),
            KafkaBoundedMode::Timestamp(ms) => ask.offsets(of, Offset::Offset(*ms)),
            KafkaBoundedMode::Group => self.committed(ask, of, None),
            KafkaBoundedMode::Offsets(named) => self.named(of, named, |others| ask.offsets(others, Offset::End)),
        }
    }

    fn named(
        &self,
        of: &[KafkaTopicPartition],
        named: &[(i32, i64)],
        others: impl FnOnce(&[KafkaTopicPartition]) -> Result<Vec<i64>>,
    ) -> Result<Vec<i64>> {
        let given =
            |of: &KafkaTopicPartition| named.iter().find(|(number, _)| *number == of.number).map(|(_, offset)| *offset);
        let rest: Vec<KafkaTopicPartition> = of.iter().filter(|of| given(of).is_none()).cloned().collect();
        let mut rest = others(&rest)?.into_iter();
        Ok(of.iter().map(|of| given(of).unwrap_or_else(|| rest.next().expect("one for each"))).collect())
    }

    /// The group's committed offsets. A partition without one starts at its beginning or end, if the table allows a reset.
    fn committed(
        &self,
        ask: &KafkaMetadataClient,
        of: &[KafkaTopicPartition],
        reset: Option<KafkaOffsetReset>,
    ) -> Result<Vec<i64>> {
        if of.is_empty() {
            return Ok(Vec::new());
        }

        let group = self.options.group.as_deref().unwrap_or_default();
        let what = format!("group \"{group}\"");
        let list = ask.patiently(&what, |slice| ask.client.committed_offsets(list(of, Offset::Invalid)?, slice))?;
        let mut offsets = Vec::with_capacity(of.len());
        let mut none = Vec::new();

        for (at, of) in of.iter().enumerate() {
            let element = list.find_partition(&of.topic, of.number);
            if let Some(Err(error)) = element.as_ref().map(|element| element.error()) {
                return Err(client::explain(&error, &what, ask.bootstrap, None));
            }
            match element.map(|element| element.offset()) {
                Some(Offset::Offset(offset)) => offsets.push(offset),
                _ => {
                    none.push(at);
                    offsets.push(0);
                }
            }
        }

        let missing: Vec<KafkaTopicPartition> = none.iter().map(|at| of[*at].clone()).collect();
        let Some(first) = missing.first() else { return Ok(offsets) };
        let Some(reset) = reset else {
            return Err(Error::invalid(format!(
                "{what} has committed no offset of topic {} partition {}; set 'properties.auto.offset.reset' \
                 to 'earliest' or 'latest', or choose a startup mode other than 'group-offsets'",
                first.topic, first.number
            )));
        };

        for (at, offset) in none.into_iter().zip(ask.offsets(&missing, at(reset))?) {
            offsets[at] = offset;
        }
        Ok(offsets)
    }
}

fn with_topics(
    found: &BTreeMap<KafkaTopicPartition, PartitionOffsets>,
) -> BTreeMap<KafkaTopicPartition, Option<TopicId>> {
    found.iter().map(|(of, progress)| (of.clone(), progress.topic)).collect()
}

fn at(reset: KafkaOffsetReset) -> Offset {
    match reset {
        KafkaOffsetReset::Earliest => Offset::Beginning,
        KafkaOffsetReset::Latest => Offset::End,
    }
}
