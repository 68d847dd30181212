//! The checkpointed state of an MQTT source: for each session at the broker, the id of its on-disk log and the read
//! position. A job that starts from a savepoint takes over the sessions and logs.
//!
//! A slot, in this module, is a client id with its session at the broker and its log. There are as many slots as the highest
//! parallelism that the job ever had: with a lower parallelism a subtask has several, so that the messages of every
//! session and log are read.
//!
//! The state is JSON. Version 2 adds `"shared":true` to a slot, and is written only for a shared session.

use super::log::record::UnreleasedPacketIds;
use crate::check_version;
use crate::error::{Error, ErrorContext, Result};
use ef_proto::connector::MqttAckMode;
use ef_proto::features::CLUSTER;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const VERSION: u32 = 1;
const SHARED_VERSION: u32 = 2;

/// The checkpointed state of one broker session of an MQTT source: its log, read position and QoS 2 packet ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotPosition {
    pub slot: u32,
    /// Id of the on-disk message log. None: there is no log, because messages are acknowledged only after a checkpoint.
    pub log: Option<u64>,
    /// The next record to read.
    pub next: u64,
    /// The oldest log record whose deduplication key is still needed.
    pub keep: u64,
    /// QoS 2 packet ids that await their PUBREL. Stored here only if the source has no on-disk log.
    pub outstanding: Vec<u16>,
    /// The content hashes of the messages with unreleased QoS 2 packet ids, in the order of those ids. Absent: they are
    /// not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fingerprints: Vec<u32>,
    /// The [QoS 1 messages](super::redelivery) that only this checkpoint lets the source acknowledge.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deliveries: Vec<u32>,
    /// The topic filters that the session is known to have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscribed: Vec<String>,
    /// The client id of the session. Absent: the table sets it, or it is derived from the job's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Set if the source was stopped: number of messages in the log that were not read. Absent: the source was
    /// running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unread: Option<u64>,
    /// The next messages are in the log of a session that several jobs share.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// The [generation](crate::journal::generations) of the record before `next`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
}

impl SlotPosition {
    pub fn outstanding(&self) -> UnreleasedPacketIds {
        let fingerprints = self.fingerprints.iter().copied().chain(std::iter::repeat(0));
        self.outstanding.iter().copied().zip(fingerprints).collect()
    }
}

/// The checkpointed state of one subtask of an MQTT source, as it is serialized.
#[derive(Debug, Serialize, Deserialize)]
struct Position {
    version: u32,
    ack: MqttAckMode,
    filters: Vec<String>,
    slots: Vec<SlotPosition>,
    /// The job that wrote the position.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job: Option<String>,
    /// The state of the format's decoder, such as the aliases of Sparkplug.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    decoder: Option<String>,
    /// The state of [`super::topic_keys`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    topic_keys: Option<String>,
}

/// The checkpointed state of an MQTT source, merged from all its subtasks on restore.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RestoredMqttState {
    pub slots: BTreeMap<u32, SlotPosition>,
    pub filters: Vec<String>,
    pub job: Option<String>,
    pub decoder: Option<String>,
    pub topic_keys: Option<String>,
}

pub fn write(
    job: &str,
    ack: MqttAckMode,
    filters: &[String],
    slots: Vec<SlotPosition>,
    decoder: Option<String>,
    topic_keys: Option<String>,
) -> Result<Vec<u8>> {
    let job = Some(job.to_owned());
    let version = if slots.iter().any(|slot| slot.shared) { SHARED_VERSION } else { VERSION };
    let position = Position { version, ack, filters: filters.to_vec(), slots, job, decoder, topic_keys };
    serde_json::to_vec(&position).internal(|| "cannot encode or decode the position of an mqtt source".into())
}

pub fn read(blobs: &[Vec<u8>], ack: MqttAckMode) -> Result<RestoredMqttState> {
    let mut restored = RestoredMqttState::default();
    for blob in blobs {
        let position: Position =
            serde_json::from_slice(blob).corrupt(|| "cannot encode or decode the position of an mqtt source".into())?;
        if !(CLUSTER && position.version == SHARED_VERSION) {
            check_version("an mqtt source", position.version, VERSION)?;
        }
        if position.ack != ack {
            return Err(Error::invalid(
                "option 'ack' was changed since the checkpoint; start fresh, or restore the option's \
                 previous value",
            ));
        }

        for filter in position.filters {
            if !restored.filters.contains(&filter) {
                restored.filters.push(filter);
            }
        }

        restored.job = position.job.or(restored.job);
        restored.decoder = position.decoder.or(restored.decoder);
        restored.topic_keys = position.topic_keys.or(restored.topic_keys);
        restored.slots.extend(position.slots.into_iter().map(|slot| (slot.slot, slot)));
    }
    Ok(restored)
}

/// The broker sessions, with their logs, that are assigned to one subtask.
pub fn deal(restored: &RestoredMqttState, shared: bool, index: u32, parallelism: u32) -> Vec<u32> {
    let known = restored.slots.keys().next_back().map_or(0, |last| last + 1);
    // Without a shared subscription every session would get all messages, so only one is used.
    let wanted = if shared { parallelism } else { 1 };
    (0..known.max(wanted)).filter(|slot| slot % parallelism == index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(slot: u32) -> SlotPosition {
        let (outstanding, fingerprints) = (vec![3, 9], vec![30, 90]);
        let client = Some(format!("edgeflow-j-1-{slot}"));
        SlotPosition {
            slot,
            log: Some(7),
            next: 10,
            keep: 4,
            outstanding,
            fingerprints,
            deliveries: Vec::new(),
            subscribed: Vec::new(),
            client,
            unread: Some(0),
            shared: false,
            generation: None,
        }
    }

    fn restored(count: u32) -> RestoredMqttState {
        let blobs: Vec<_> = (0..count)
            .map(|at| write("j", MqttAckMode::Log, &["a/#".into()], vec![slot(at)], None, None).expect("it is plain"))
            .collect();
        read(&blobs, MqttAckMode::Log).expect("just written")
    }

    #[test]
    fn every_slot_has_one_owner_whatever_the_parallelism() {
        for before in 0..5 {
            for now in 1..6 {
                let restored = restored(before);
                let mut all: Vec<u32> = (0..now).flat_map(|index| deal(&restored, true, index, now)).collect();
                all.sort_unstable();
                assert_eq!(all, (0..before.max(now)).collect::<Vec<_>>(), "{before} to {now}");
            }
        }
        assert_eq!(deal(&restored(0), false, 0, 4), [0]);
        assert!((1..4).all(|index| deal(&restored(0), false, index, 4).is_empty()));
    }

    #[test]
    fn changed_ack_is_refused_and_filters_are_known() {
        assert_eq!(restored(3).filters, ["a/#"]);
        let blob = write("j", MqttAckMode::Log, &[], vec![slot(0)], None, None).expect("it is plain");
        let error = read(&[blob], MqttAckMode::Checkpoint).expect_err("another mode");
        assert!(error.message.contains("'ack' was changed"), "{error}");
        assert!(read(&[b"{}".to_vec()], MqttAckMode::Log).is_err());
    }

    #[test]
    fn position_without_sessions_is_read() {
        let blob = br#"{"version":1,"ack":"Checkpoint","filters":["a"],
                        "slots":[{"slot":0,"log":null,"next":5,"keep":5,"outstanding":[7,8]}]}"#;
        let restored = read(&[blob.to_vec()], MqttAckMode::Checkpoint).expect("format 1");
        let slot = &restored.slots[&0];
        assert_eq!((slot.next, slot.outstanding()), (5, UnreleasedPacketIds::from([(7, 0), (8, 0)])));
        assert_eq!((&slot.client, slot.unread, restored.job), (&None, None, None));
    }

    #[test]
    fn fingerprints_stay_with_their_ids() {
        assert_eq!(restored(1).slots[&0].outstanding(), UnreleasedPacketIds::from([(3, 30), (9, 90)]));
        assert_eq!(restored(1).job.as_deref(), Some("j"));
    }
}
