//! The checkpointed state of a Kafka source: for each partition the next offset, the id of its topic (a recreated topic
//! of the same name has other records at this offset), and the end offset if the source is bounded.
//!
//! Each subtask saves its own partitions. A restored job merges them and assigns them at any parallelism. A partition
//! that no subtask has saved is new, and is read from its beginning. If its owner had not finished its first partition
//! discovery at the checkpoint, the partition starts as in a new job.

use super::assign;
use super::topic::TopicId;
use crate::check_version;
use crate::error::{ErrorContext, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const VERSION: u32 = 1;

/// One partition of a Kafka topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KafkaTopicPartition {
    pub topic: String,
    #[serde(rename = "partition")]
    pub number: i32,
}

impl KafkaTopicPartition {
    pub fn new(topic: &str, number: i32) -> KafkaTopicPartition {
        KafkaTopicPartition { topic: topic.to_owned(), number }
    }
}

/// The read position in a Kafka partition, and its end offset if the source is bounded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionOffsets {
    /// The offset of the next record.
    pub next: i64,
    /// A bounded source ends before this offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<i64>,
    /// None: the brokers have no topic ids, or the checkpoint is from an older build.
    #[serde(rename = "topic_id", default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<TopicId>,
    /// Leader epoch of the record before the next one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_epoch: Option<i32>,
}

impl PartitionOffsets {
    pub fn at(next: i64) -> PartitionOffsets {
        PartitionOffsets { next, end: None, topic: None, leader_epoch: None }
    }
}

/// The checkpointed state of one subtask of a Kafka source, as it is serialized.
#[derive(Debug, Serialize, Deserialize)]
struct Blob {
    version: u32,
    /// Index of the subtask, and the parallelism.
    index: u32,
    parallelism: u32,
    /// Whether this subtask, or any subtask of an earlier run of the job, has finished its first partition discovery.
    started: bool,
    partitions: Vec<Entry>,
    /// The subtasks of earlier runs of the job that had not finished their first partition discovery
    /// ([`RestoredKafkaState::waiting`]).
    #[serde(default, skip_serializing_if = "UndiscoveredOwners::is_empty")]
    waiting: UndiscoveredOwners,
}

/// A set of subtasks, each given as its index and the job's parallelism at the time.
type Owners = BTreeSet<(u32, u32)>;
/// The subtasks that had not finished their first Kafka partition discovery, over one or more runs of the job.
type UndiscoveredOwners = BTreeSet<Owners>;

/// The checkpointed offsets of one Kafka partition.
#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    #[serde(flatten)]
    of: KafkaTopicPartition,
    #[serde(flatten)]
    progress: PartitionOffsets,
}

/// Encodes a subtask's position. `looked`: this subtask has finished its first discovery. `restored`: the state from
/// which it started.
pub fn write<'a>(
    (index, parallelism): (u32, u32),
    looked: bool,
    restored: &DiscoveryProgress,
    partitions: impl Iterator<Item = (&'a KafkaTopicPartition, PartitionOffsets)>,
) -> Result<Vec<u8>> {
    let partitions = partitions.map(|(of, progress)| Entry { of: of.clone(), progress }).collect();
    // Until its first partition discovery, this subtask keeps the restored record of which partitions were never discovered.
    let shared = |owners: &Owners| owners.iter().copied().chain([(index, parallelism)]).collect();
    let waiting = if looked { UndiscoveredOwners::new() } else { restored.waiting.iter().map(shared).collect() };
    let blob = Blob { version: VERSION, index, parallelism, started: looked || restored.started, partitions, waiting };
    serde_json::to_vec(&blob).internal(|| "source position".into())
}

/// The checkpointed state of a Kafka source, merged from all its subtasks on restore.
#[derive(Debug, Default)]
pub struct RestoredKafkaState {
    pub partitions: BTreeMap<KafkaTopicPartition, PartitionOffsets>,
    pub origin: DiscoveryProgress,
}

/// Which subtasks of a Kafka source had finished their first partition discovery at the checkpoint.
#[derive(Clone, Debug, Default)]
pub struct DiscoveryProgress {
    /// The subtasks that had not finished their first partition discovery, for each run of the job. A partition is
    /// undiscovered if its subtask is listed for every run.
    waiting: UndiscoveredOwners,
    /// At least one subtask had finished its first discovery.
    started: bool,
}

impl RestoredKafkaState {
    pub fn read(blobs: &[Vec<u8>]) -> Result<RestoredKafkaState> {
        let mut restored = RestoredKafkaState::default();
        for blob in blobs {
            let blob: Blob =
                serde_json::from_slice(blob).corrupt(|| "cannot decode the position of a Kafka source".into())?;
            check_version("a Kafka source", blob.version, VERSION)?;
            if blob.started {
                restored.origin.started = true;
            } else {
                restored.origin.waiting.insert(Owners::from([(blob.index, blob.parallelism)]));
            }

            restored.origin.waiting.extend(blob.waiting);
            for Entry { of, progress } in blob.partitions {
                // Only one subtask should have saved each partition. If two did, the lower offset wins, so that no row is lost.
                let known = restored.partitions.entry(of).or_insert(progress);
                if progress.next < known.next {
                    *known = progress;
                }
            }
        }
        Ok(restored)
    }

    /// Whether the partition was created after the last partition discovery of the subtask that owns it.
    pub fn is_new(&self, of: &KafkaTopicPartition) -> bool {
        let owner = |parallelism| assign::owner(&of.topic, of.number, parallelism);
        let waits = |owners: &Owners| owners.iter().all(|(index, parallelism)| owner(*parallelism) == *index);
        self.origin.started && !self.partitions.contains_key(of) && !self.origin.waiting.iter().any(waits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn stored_entry_keeps_its_names() {
        let all =
            format!(r#"{{"topic":"t","partition":1,"next":7,"end":9,"topic_id":"{:032x}","leader_epoch":3}}"#, 42);
        for text in [all.as_str(), r#"{"topic":"t","partition":1,"next":7}"#] {
            let entry: Entry = serde_json::from_str(text).expect("reads");
            assert_eq!((entry.of.number, entry.progress.next), (1, 7));
            assert_eq!(serde_json::to_string(&entry).expect("writes"), text);
        }
    }

    #[test]
    fn other_versions_and_damaged_blobs_are_reported() {
        let blob = br#"{"version":7,"index":0,"parallelism":1,"started":true,"partitions":[]}"#;
        let error = RestoredKafkaState::read(&[blob.to_vec()]).expect_err("another version");
        assert_eq!(
            error.message,
            "the checkpointed position of a Kafka source has version 7, this build reads only version 1"
        );
        assert!(RestoredKafkaState::read(&[b"{".to_vec()]).is_err());
    }

    #[test]
    fn a_position_without_ids_and_epochs_is_read() {
        let blob = br#"{"version":1,"index":0,"parallelism":1,"started":true,
                        "partitions":[{"topic":"t","partition":3,"next":42,"end":50}]}"#;
        let restored = RestoredKafkaState::read(&[blob.to_vec()]).expect("it is one of before");
        let expected =
            (KafkaTopicPartition::new("t", 3), PartitionOffsets { end: Some(50), ..PartitionOffsets::at(42) });
        assert_eq!(restored.partitions.into_iter().collect::<Vec<_>>(), [expected]);
    }

    #[test]
    fn undiscovered_partitions_start_as_at_the_first_start() {
        let all: Vec<KafkaTopicPartition> = (0..6).map(|number| KafkaTopicPartition::new("t", number)).collect();
        let looked = |of: &&KafkaTopicPartition| assign::owner(&of.topic, of.number, 2) == 0;
        let progress = PartitionOffsets::at(5);
        let blobs = [
            write((0, 2), true, &DiscoveryProgress::default(), all.iter().filter(looked).map(|of| (of, progress)))
                .expect("writes"),
            write((1, 2), false, &DiscoveryProgress::default(), std::iter::empty()).expect("writes"),
        ];
        let restored = RestoredKafkaState::read(&blobs).expect("reads");
        for of in &all {
            assert_eq!(restored.partitions.contains_key(of), looked(&of));
            assert!(!restored.is_new(of), "{of:?} was there");
        }
        let later = (6..12).map(|number| KafkaTopicPartition::new("t", number)).collect::<Vec<_>>();
        assert_eq!(later.iter().filter(|of| restored.is_new(of)).count(), 3, "those of the subtask that had looked");
        // Restore with three subtasks, the last of which again does not finish its partition discovery.
        let known: BTreeSet<&KafkaTopicPartition> = all.iter().filter(looked).collect();
        let of_three = |index: u32| {
            let mine = |of: &&KafkaTopicPartition| assign::owner(&of.topic, of.number, 3) == index;
            let found = index < 2;
            let partitions = all.iter().filter(mine).filter(|of| found || known.contains(of)).map(|of| (of, progress));
            write((index, 3), found, &restored.origin, partitions).expect("writes")
        };
        let again = RestoredKafkaState::read(&[of_three(0), of_three(1), of_three(2)]).expect("reads");
        for of in &all {
            assert!(!again.is_new(of), "{of:?} was there all the time");
        }
        let new = |of: &&KafkaTopicPartition| again.is_new(of);
        let owned =
            |of: &&KafkaTopicPartition, (index, parallelism)| assign::owner(&of.topic, of.number, parallelism) == index;
        let waits = |of: &&KafkaTopicPartition| owned(of, (1, 2)) && owned(of, (2, 3));
        assert_eq!(later.iter().filter(new).count(), later.iter().filter(|of| !waits(of)).count());
    }

    proptest! {
        /// However often the parallelism changes, every partition has one owner, which has its offset.
        #[test]
        fn each_partition_resumes_exactly_once_at_its_offset(
            partitions in proptest::collection::btree_map(
                ("[a-c]{1,2}", 0..20i32),
                (0..1_000_000i64, proptest::option::of(0..9i64), proptest::option::of(proptest::num::u128::ANY)),
                0..40,
            ),
            parallelisms in proptest::collection::vec(1..9u32, 1..5),
        ) {
            let expected: BTreeMap<KafkaTopicPartition, PartitionOffsets> = partitions
                .into_iter()
                .map(|((topic, number), (next, end, id))| {
                    let progress = PartitionOffsets { next, end, topic: id.map(TopicId::of), leader_epoch: end.map(|end| end as i32) };
                    (KafkaTopicPartition { topic, number }, progress)
                })
                .collect();
            let mut known = expected.clone();
            for parallelism in parallelisms {
                let blobs: Vec<Vec<u8>> = (0..parallelism)
                    .map(|index| {
                        let owner = |of: &KafkaTopicPartition| assign::owner(&of.topic, of.number, parallelism);
                        let mine = known.iter().filter(|(of, _)| owner(of) == index);
                        write((index, parallelism), true, &DiscoveryProgress::default(), mine.map(|(of, progress)| (of, *progress))).expect("writes")
                    })
                    .collect();
                known = RestoredKafkaState::read(&blobs).expect("reads").partitions;
                prop_assert_eq!(&known, &expected);
            }
        }
    }
}
