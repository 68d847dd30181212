//! An operator's counts per ML model version, by which the coordinator decides whether to continue rolling out a new
//! version. The counts are the operator's checkpoint state, so they are exactly-once, and the coordinator reads them
//! from each checkpoint manifest.
//!
//! A guard is a named quality check, such as `errors`. A [`Tally`] holds the scored and the bad rows of one version and
//! one guard. During a rollout it also splits them into periods of time, so that two versions can be compared over the
//! same span.

use crate::error::{Error, ErrorContext, Result};
use ef_proto::model::TALLIES;
use ef_proto::wire::generated::control::{self, Tally};
use ef_registry::guard::{count as add_to_tally, split_off_shadow, sum as merge_tallies};
use ef_registry::periods::{clear as clear_periods, count as add_to_period};
use prost::Message;
use std::collections::BTreeSet;

/// Counts are retained for this many of the most recently counted model versions.
const VERSIONS_MAX: usize = 16;

/// The rollout number while no rollout is in progress.
const NO_ROLLOUT: u32 = 0;

/// An operator's counts per model version, such as scoring errors, by which the coordinator decides whether a new
/// version may be rolled out.
pub struct ModelGuardCounts {
    model: String,
    /// Whether this is subtask 0, which takes over the counts of all old subtasks on restore.
    is_first_subtask: bool,
    /// The counts of each model version, with the most recently updated last.
    tallies: Vec<Tally>,
    /// The event time up to which rows have been counted. Set only by a guard whose labels come late.
    pub watermark_ms: Option<i64>,
}

impl ModelGuardCounts {
    pub fn new(model: &str, subtask: u32) -> ModelGuardCounts {
        ModelGuardCounts {
            model: model.into(),
            is_first_subtask: subtask == 0,
            tallies: Vec::new(),
            watermark_ms: None,
        }
    }

    /// Adds `rows` scored rows to the counts of a version and a guard. `bad_rows` of them violate the guard.
    pub fn add_counts(&mut self, version: u32, guard: &str, rollout: u32, (rows, bad_rows): (i64, i64)) {
        let index = self.tallies.iter().rposition(|tally| tally.version == version && tally.guard == guard);
        let mut tally = match index {
            Some(index) => self.tallies.remove(index),
            None => Tally { model: self.model.clone(), version, guard: guard.into(), ..Tally::default() },
        };
        add_to_tally(&mut tally, rollout, rows, bad_rows);
        self.tallies.push(tally);

        let is_new_tally = index.is_none();
        if is_new_tally {
            self.evict_oldest_version_if_full();
        }
    }

    fn evict_oldest_version_if_full(&mut self) {
        let versions: BTreeSet<u32> = self.tallies.iter().map(|tally| tally.version).collect();
        if versions.len() > VERSIONS_MAX {
            let oldest = self.tallies[0].version;
            self.tallies.retain(|tally| tally.version != oldest);
        }
    }

    /// Like [`ModelGuardCounts::add_counts`], and during a rollout also records that the rows were scored at `time_ms`.
    pub fn add_counts_at_time(
        &mut self,
        time_ms: i64,
        version: u32,
        guard: &str,
        rollout: u32,
        (rows, bad_rows): (i64, i64),
    ) {
        self.add_counts(version, guard, rollout, (rows, bad_rows));

        // The periods of a rollout that has ended would only make checkpoints and a site's reports larger.
        self.tallies.iter_mut().filter(|tally| tally.rollout != rollout).for_each(clear_periods);

        // `add_counts` has moved the updated tally to the end.
        if rollout != NO_ROLLOUT
            && let Some(counted) = self.tallies.last_mut()
        {
            add_to_period(counted, time_ms, rows, bad_rows);
        }
    }

    pub fn encode_snapshot(&self) -> Vec<u8> {
        // The counts that compare a shadow version (whose outputs are not used) with the one in production have a field
        // of their own, which older releases ignore.
        let (tallies, shadow_tallies) = split_off_shadow(&self.tallies);
        let stored = control::Tallies { tallies, shadow_tallies, watermark_ms: self.watermark_ms };
        [TALLIES, &stored.encode_to_vec()].concat()
    }

    pub fn restore(&mut self, blobs: &[Vec<u8>]) -> Result<()> {
        let mut restored = Vec::new();
        for blob in blobs.iter().filter(|blob| !blob.is_empty()) {
            let message = blob
                .strip_prefix(TALLIES)
                .ok_or_else(|| Error::corrupt("the stored row counts of the model guards have an unknown format"))?;
            let stored = control::Tallies::decode(message).corrupt(|| "model guard counts".into())?;
            self.watermark_ms = self.watermark_ms.max(stored.watermark_ms);
            if self.is_first_subtask {
                restored.extend(stored.tallies.into_iter().chain(stored.shadow_tallies));
            }
        }
        // Keep only this model's counts: the job may have used another model before its SQL was changed.
        self.tallies = merge_tallies(restored.iter().filter(|tally| tally.model == self.model));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ef_proto::plan::Score;

    /// The checkpointed counts as release 0.2 decodes them.
    #[derive(Message)]
    struct OlderTallies {
        #[prost(message, repeated, tag = "1")]
        tallies: Vec<Tally>,
    }

    #[test]
    fn shadow_counts_are_restored_but_hidden_from_older_releases() {
        let mut counts = ModelGuardCounts::new("m", 0);
        counts.add_counts(2, Score::ERRORS, 7, (100, 1));
        counts.add_counts(2, Score::DISAGREES, 7, (100, 60));
        let older = OlderTallies::decode(&counts.encode_snapshot()[TALLIES.len()..]).unwrap();
        assert_eq!(older.tallies, counts.tallies[..1]);

        let mut restored = ModelGuardCounts::new("m", 0);
        restored.restore(&[counts.encode_snapshot()]).unwrap();
        assert_eq!(restored.tallies, counts.tallies);
        restored.restore(&[[TALLIES, &older.encode_to_vec()].concat()]).unwrap();
        assert_eq!(restored.tallies, older.tallies);
    }
}
