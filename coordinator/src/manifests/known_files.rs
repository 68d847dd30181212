//! Finds a job's garbage as the difference of its manifests, so that most garbage collections list and read nothing.
//!
//! The result is a subset of what the rules in `gc.rs` allow. Files that no manifest names come from failed
//! checkpoints, and only a listing finds them. So the files are listed after a gap in the epochs, after a failed
//! collection, when the job has ended, and now and then for uploads that arrive very late.

use super::gc::CheckpointGarbage;
use ef_proto::checkpoint::{Manifest, path};
use ef_proto::ids::Epoch;
use std::collections::HashSet;

const COLLECTIONS_BETWEEN_LISTINGS: u32 = 60;

/// With more checkpoints between two collections, a listing is cheap in comparison, and they are forgotten.
const MANIFESTS_MAX: usize = 32;

/// The state files of the manifests that this process has written or read, and not deleted yet.
#[derive(Debug, Default)]
pub(super) struct KnownFiles {
    manifests: Vec<(Epoch, Vec<String>)>,
    /// The latest completed checkpoint at the last collection. None unless that collection has succeeded.
    collected_upto: Option<Epoch>,
    collections_until_listing: u32,
    /// A checkpoint has failed before the last listing, which its uploads may have outlasted.
    expects_late_uploads: bool,
}

impl KnownFiles {
    pub fn record_manifest(&mut self, manifest: &Manifest) {
        self.manifests.retain(|(epoch, _)| *epoch != manifest.epoch);
        if self.manifests.len() == MANIFESTS_MAX {
            *self = KnownFiles::default();
        }
        self.manifests.push((manifest.epoch, manifest.files().map(|file| file.path.clone()).collect()));
    }

    /// Records a successful collection that has listed the job's files.
    pub fn record_listing(&mut self, retained: &[Manifest], last_completed: Option<Epoch>) {
        let Some(last_completed) = last_completed else {
            *self = KnownFiles::default();
            return;
        };

        self.collected_upto = Some(last_completed);
        self.collections_until_listing = COLLECTIONS_BETWEEN_LISTINGS;
        self.manifests.retain(|(epoch, _)| *epoch > last_completed);
        for manifest in retained {
            self.record_manifest(manifest);
        }
    }

    /// Returns None if a listing is needed. So does the next call, unless [`Self::record_deletion`] precedes it.
    pub fn take_garbage(&mut self, retained: &[Epoch], last_completed: Option<Epoch>) -> Option<CheckpointGarbage> {
        let collected_upto = self.collected_upto.take()?;
        let last_completed = last_completed.filter(|epoch| retained.contains(epoch))?;

        let has_gap = (collected_upto.0..=last_completed.0).any(|epoch| !self.knows_manifest(Epoch(epoch)));
        let had_gap = std::mem::replace(&mut self.expects_late_uploads, has_gap);
        if has_gap || had_gap || !retained.iter().all(|epoch| self.knows_manifest(*epoch)) {
            return None;
        }
        self.collections_until_listing = self.collections_until_listing.checked_sub(1)?;

        let retired: Vec<_> =
            self.manifests.extract_if(.., |(epoch, _)| *epoch < last_completed && !retained.contains(epoch)).collect();
        let mut seen: HashSet<&str> = self.manifests.iter().flat_map(|(_, files)| files).map(String::as_str).collect();
        let mut garbage = CheckpointGarbage::default();
        for (epoch, files) in &retired {
            garbage.manifests.push(*epoch);
            for file in files {
                let is_past = path::state_file_origin(file).is_some_and(|(_, created)| created <= last_completed);
                if is_past && seen.insert(file) {
                    garbage.files.push(file.clone());
                }
            }
        }
        Some(garbage)
    }

    pub fn record_deletion(&mut self, last_completed: Option<Epoch>) {
        self.collected_upto = last_completed;
    }

    fn knows_manifest(&self, epoch: Epoch) -> bool {
        self.manifests.iter().any(|(known, _)| *known == epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifests::gc;
    use crate::manifests::tests::{file, manifest};
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    /// Compares each collection of a random history with a listing. Returns how many needed one.
    fn count_listings(seed: u64, failure_rate: f64) -> usize {
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut known = KnownFiles::default();
        let mut objects = Vec::new();
        let mut stored_epochs = Vec::new();
        let mut retained: Vec<Manifest> = Vec::new();
        let mut listings = 0;

        for epoch in 1..=200 {
            let new_file = file(1, epoch, "a.sst");
            objects.push(new_file.path.clone());
            if rng.random_bool(failure_rate) {
                continue;
            }

            let reused = retained.last().into_iter().flat_map(Manifest::files).filter(|_| rng.random_bool(0.7));
            let written = manifest(epoch, 1, reused.cloned().chain([new_file]));
            known.record_manifest(&written);
            stored_epochs.push(written.epoch);

            // The collection runs before the new manifest is recorded.
            if let Some(last) = retained.last().map(|last| last.epoch).filter(|_| rng.random_bool(0.5)) {
                let mut expected = gc::sweep(&retained, objects.clone(), stored_epochs.clone(), Some(last));
                expected.files.sort();
                let epochs: Vec<Epoch> = retained.iter().map(|manifest| manifest.epoch).collect();
                let garbage = known.take_garbage(&epochs, Some(last));
                if rng.random_bool(failure_rate) {
                    continue;
                }

                if let Some(mut garbage) = garbage {
                    garbage.manifests.sort();
                    garbage.files.sort();
                    assert_eq!(garbage, expected, "seed {seed}, epoch {epoch}");
                    known.record_deletion(Some(last));
                } else {
                    listings += 1;
                    known.record_listing(&retained, Some(last));
                }
                objects.retain(|object| !expected.files.contains(object));
                stored_epochs.retain(|epoch| !expected.manifests.contains(epoch));
            }

            if !rng.random_bool(failure_rate) {
                retained.retain(|_| rng.random_bool(0.4));
                retained.push(written);
            }
        }
        listings
    }

    #[test]
    fn difference_of_manifests_finds_the_same_garbage_as_a_listing() {
        assert_eq!(count_listings(0, 0.0), 2);
        for seed in 1..20 {
            assert!(count_listings(seed, 0.05) < 60, "seed {seed}");
        }
    }
}
