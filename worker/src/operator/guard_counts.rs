//! An operator's counts per ML model version, by which the coordinator decides whether to continue rolling out a new
//! version. The counts are the operator's checkpoint state, so they are exactly-once, and the coordinator reads them
//! from each checkpoint manifest.

use crate::error::{Error, ErrorContext, Result};
use ef_proto::model::TALLIES;
use ef_proto::wire::generated::control::{self, Tally};
use ef_registry::{guard, periods};
use prost::Message;
use std::collections::BTreeSet;

/// Counts are retained for this many of the most recently counted model versions.
const VERSIONS_MAX: usize = 16;

/// An operator's counts per model version, such as scoring errors, by which the coordinator decides whether a new version
/// may be rolled out.
pub struct ModelGuardCounts {
    model: String,
    /// Whether this is subtask 0, which takes over the counts of all old subtasks on restore.
    is_first: bool,
    /// The counts of each model version, with the most recently updated last.
    tallies: Vec<Tally>,
    /// The event time up to which rows have been counted. Set only by a guard whose labels come late.
    pub watermark_ms: Option<i64>,
}

impl ModelGuardCounts {
    pub fn new(model: &str, subtask: u32) -> ModelGuardCounts {
        ModelGuardCounts { model: model.into(), is_first: subtask == 0, tallies: Vec::new(), watermark_ms: None }
    }

    pub fn count(&mut self, version: u32, guard: &str, rollout: u32, (rows, bad): (i64, i64)) {
        let known = self.tallies.iter().rposition(|tally| tally.version == version && tally.guard == guard);
        let new = || Tally { model: self.model.clone(), version, guard: guard.into(), ..Tally::default() };
        let mut tally = known.map_or_else(new, |at| self.tallies.remove(at));
        guard::count(&mut tally, rollout, rows, bad);
        self.tallies.push(tally);
        if known.is_none()
            && self.tallies.iter().map(|tally| tally.version).collect::<BTreeSet<_>>().len() > VERSIONS_MAX
        {
            let oldest = self.tallies[0].version;
            self.tallies.retain(|tally| tally.version != oldest);
        }
    }

    /// Like [`ModelGuardCounts::count`], and during a rollout also records that the rows were scored at `time_ms`.
    pub fn count_at(&mut self, time_ms: i64, version: u32, guard: &str, rollout: u32, (rows, bad): (i64, i64)) {
        self.count(version, guard, rollout, (rows, bad));
        // The periods of a rollout that has ended would only make checkpoints and a site's reports larger.
        self.tallies.iter_mut().filter(|tally| tally.rollout != rollout).for_each(periods::clear);
        if let Some(counted) = self.tallies.last_mut().filter(|_| rollout != 0) {
            periods::count(counted, time_ms, rows, bad);
        }
    }

    pub fn blob(&self) -> Vec<u8> {
        let (tallies, shadow_tallies) = guard::split_off_shadow(&self.tallies);
        let stored = control::Tallies { tallies, shadow_tallies, watermark_ms: self.watermark_ms };
        [TALLIES, &stored.encode_to_vec()].concat()
    }

    pub fn restore(&mut self, blobs: &[Vec<u8>]) -> Result<()> {
        let mut all = Vec::new();
        for blob in blobs.iter().filter(|blob| !blob.is_empty()) {
            let message = blob
                .strip_prefix(TALLIES)
                .ok_or_else(|| Error::corrupt("the stored row counts of the model guards have an unknown format"))?;
            let stored = control::Tallies::decode(message).corrupt(|| "model guard counts".into())?;
            self.watermark_ms = self.watermark_ms.max(stored.watermark_ms);
            all.extend(stored.tallies.into_iter().chain(stored.shadow_tallies).filter(|_| self.is_first));
        }
        // Keep only this model's counts: the job may have used another model before its SQL was changed.
        self.tallies = guard::sum(all.iter().filter(|tally| tally.model == self.model));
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
        counts.count(2, Score::ERRORS, 7, (100, 1));
        counts.count(2, Score::DISAGREES, 7, (100, 60));
        let older = OlderTallies::decode(&counts.blob()[TALLIES.len()..]).unwrap();
        assert_eq!(older.tallies, counts.tallies[..1]);

        let mut restored = ModelGuardCounts::new("m", 0);
        restored.restore(&[counts.blob()]).unwrap();
        assert_eq!(restored.tallies, counts.tallies);
        restored.restore(&[[TALLIES, &older.encode_to_vec()].concat()]).unwrap();
        assert_eq!(restored.tallies, older.tallies);
    }
}
