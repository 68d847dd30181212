//! Detects a restore that would repeat rows which newer transactional ids have written.
//!
//! After a scale-up, or in a job that starts from another job's savepoint, rows are written with ids that the restored
//! checkpoint does not have, so its own commit markers may never advance. Therefore the first transaction of a new id
//! also commits a fork marker: the epoch of that checkpoint, as the offset of a group that is named after the id of its
//! subtask 0. A restore of that id from the same or an older epoch finds the fork marker.

use super::blob::{ForkPoint, SlotState};
use super::committer::OwnedSlot;
use super::deliveries::{KafkaSinkFailure, KafkaSinkIdentity};
use super::marker_group::MarkerGroup;
use crate::error::{Error, ErrorCode};
use rdkafka::config::ClientConfig;

/// Limits the checkpoint's size if a job is replaced again and again without writing a row.
const FORK_POINTS_MAX: usize = 16;

/// The fork markers that a new transactional id commits if it writes to `topic`, newest first. `restored`: the ids in
/// the checkpoint of `epoch`.
pub fn list_fork_points(restored: &[SlotState], epoch: u64, topic: &str) -> Vec<ForkPoint> {
    let Some(first) = restored.iter().find(|slot| slot.subtask == 0 && slot.topic == topic) else { return Vec::new() };

    let newest = ForkPoint { id: first.id.clone(), epoch };
    std::iter::once(newest).chain(first.forks.iter().cloned()).take(FORK_POINTS_MAX).collect()
}

/// The comparison of a restored transactional id with its fork marker.
#[derive(Clone, Copy)]
pub struct ForkCheck {
    restored_epoch: u64,
    allows_rewind: bool,
    is_inherited: bool,
}

impl ForkCheck {
    /// None: the id has no fork marker, or it was checked already.
    pub fn for_slot(slot: &OwnedSlot) -> Option<ForkCheck> {
        let restored_epoch = slot.rules.unchecked().filter(|_| slot.subtask == 0)?;
        Some(ForkCheck { restored_epoch, allows_rewind: slot.rules.allows_rewind(), is_inherited: slot.inherited })
    }

    pub fn run(self, whose: &KafkaSinkIdentity, config: &ClientConfig) -> Result<(), KafkaSinkFailure> {
        let ForkCheck { restored_epoch, allows_rewind, is_inherited } = self;
        if allows_rewind && is_inherited {
            return Ok(());
        }

        // Do not wait for an open transaction of the newer id, which this job may never fence. The broker returns the
        // last committed offset either way.
        let mut config = config.clone();
        config.set("isolation.level", "read_uncommitted");
        let group = MarkerGroup::open_fork(whose, &config, &whose.id)?;
        let forked_epoch = group.read()?.map_or(0, |(marker, _)| marker.position.epoch);

        if forked_epoch == 0 || forked_epoch < restored_epoch {
            return Ok(());
        }
        if allows_rewind {
            // The job uses the later epoch numbers again, and must be able to restart from them.
            return group.write(restored_epoch);
        }

        let message = format!(
            "transactional id `{}`: the job starts from the checkpoint of epoch {restored_epoch}, but rows after epoch \
             {forked_epoch} are in topic `{}` already and would be written again: start from a newer checkpoint, or set \
             'sink.allow-output-rewind' to 'true'",
            whose.id, whose.topic
        );
        Err(KafkaSinkFailure::Forever(Error::new(ErrorCode::Conflict, message)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_id_also_marks_the_checkpoints_before_an_id_that_never_wrote() {
        let point = |id: &str, epoch| ForkPoint { id: id.into(), epoch };
        let slot = |id: &str, subtask| SlotState {
            id: id.into(),
            subtask,
            topic: "out".into(),
            forks: vec![point("oldest", 3)],
            ..Default::default()
        };
        let restored = [slot("second", 1), slot("first", 0)];

        assert_eq!(list_fork_points(&restored, 7, "out"), [point("first", 7), point("oldest", 3)]);
        assert!(list_fork_points(&restored, 7, "another topic").is_empty());
    }
}
