//! A forced restore beside the running cluster. The restore chooses its checkpoints while the old coordinator and its workers
//! keep running. Later, users switch the old coordinator off, and the workers find the restored one.

use super::faults::SimFault;
use super::store::root;
use super::world::{SimCluster, SimEvent};
use crate::note;
use ef_coordinator::manifests::resume::{self, StoredCheckpoints};
use ef_coordinator::meta::{ClusterMetadata, JobRecord};
use ef_proto::checkpoint::path;
use ef_proto::ids::{Epoch, JobId};

impl SimCluster {
    /// Whether the store has the fence of a later generation than the running coordinator's.
    pub fn is_fenced(&self) -> bool {
        self.restored.is_some() && !self.options.bugs.restore_without_fence
    }

    pub fn start_restore(&mut self) {
        note!(self, "people restore the cluster a second time");
        let mut meta: ClusterMetadata = self.coordinator.truth().clone();
        let active = meta.jobs.values().filter(|job| !job.state.has_ended());
        let stored = active.map(|job| (job.id.clone(), self.list_checkpoints(job))).collect();
        resume::resume_all(&mut meta, stored, self.now);

        self.restored = Some(meta);
        self.stats.restores += 1;
        let overlap_ms = self.between(100, 7_000);
        self.later(overlap_ms, SimEvent::Heal(SimFault::SecondCluster));
    }

    pub fn finish_restore(&mut self) {
        let Some(meta) = self.restored.take() else { return };
        self.kill_coordinator();
        self.coordinator.replace_log(meta);
        self.start_coordinator();
    }

    pub fn abandon_manifests(&mut self, job: &JobId, recorded: Epoch, upto: Epoch) {
        let unrecorded = self.list_restorable(job).into_iter().filter(|epoch| recorded < *epoch && *epoch <= upto);
        self.store.abandoned.extend(unrecorded.map(|epoch| (job.clone(), epoch)));
    }

    fn list_restorable(&self, job: &JobId) -> Vec<Epoch> {
        let prefix = root("state", job);
        let epochs = self.store.objects.keys().filter_map(|name| path::manifest_epoch(name.strip_prefix(&prefix)?));
        epochs.filter(|epoch| !self.store.abandoned.contains(&(job.clone(), *epoch))).collect()
    }

    fn list_checkpoints(&self, job: &JobRecord) -> StoredCheckpoints {
        let epochs = self.list_restorable(&job.id);
        let highest = epochs.last().copied().unwrap_or_default();
        let is_known = job.latest_checkpoint().is_some_and(|known| known.epoch >= highest);
        let newer = if is_known { None } else { self.read_manifest(&job.id, highest) };
        StoredCheckpoints { epochs, highest, newer }
    }
}
