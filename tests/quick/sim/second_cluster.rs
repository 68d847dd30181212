//! A forced restore beside the running cluster. The restore chooses its checkpoints while the old coordinator and its workers
//! keep running. Later, users switch the old coordinator off, and the workers find the restored one.

use super::faults::SimFault;
use super::store::root;
use super::world::{SimCluster, SimEvent};
use crate::note;
use ef_coordinator::manifests::resume::{self, StoredCheckpoints};
use ef_coordinator::meta::{ClusterMetadata, JobRecord};
use ef_proto::checkpoint::path;
use ef_proto::ids::Epoch;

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

    fn list_checkpoints(&self, job: &JobRecord) -> StoredCheckpoints {
        let prefix = root("state", &job.id);
        let names = self.store.objects.keys().filter_map(|name| name.strip_prefix(&prefix));
        let epochs: Vec<Epoch> = names.filter_map(path::manifest_epoch).collect();

        let highest = epochs.last().copied().unwrap_or_default();
        let is_known = job.newest().is_some_and(|known| known.epoch >= highest);
        let newer = if is_known { None } else { self.read_manifest(&job.id, highest) };
        StoredCheckpoints { epochs, highest, newer }
    }
}
