//! The checkpoint from which a job's regions restart.
//!
//! Before a region is deployed, two things must have happened in the state store. The manifest of the latest completed
//! checkpoint must be loaded. And newer manifests, which the decision log has never recorded, must be marked as
//! abandoned, because the restart deletes their uncommitted output.

use super::context::JobContext;
use crate::leader::core::effects::LeaderEffect;
use ef_proto::checkpoint::Manifest;
use ef_proto::features::CLUSTER;
use ef_proto::ids::Epoch;
use std::sync::Arc;

/// Delay before a failed request to the store is retried.
const RETRY_DELAY_MS: u64 = 1000;

/// Precedes the id (epoch) of every checkpoint.
const NO_EPOCH: Epoch = Epoch(0);

/// The manifest of a job's latest completed checkpoint, and the progress of preparing a restore from it.
pub struct RestorePoint {
    manifest: Option<Arc<Manifest>>,
    /// The last epoch that may have a manifest in the store which is neither recorded nor marked as abandoned.
    last_unrecorded_epoch: Epoch,
    is_request_in_flight: bool,
    retry_at_ms: u64,
}

impl RestorePoint {
    pub fn new(last_unrecorded_epoch: Epoch) -> RestorePoint {
        RestorePoint { manifest: None, last_unrecorded_epoch, is_request_in_flight: false, retry_at_ms: 0 }
    }

    pub fn without_retry_delay(self) -> RestorePoint {
        RestorePoint { retry_at_ms: 0, ..self }
    }

    pub fn manifest(&self) -> Option<&Arc<Manifest>> {
        self.manifest.as_ref()
    }

    pub(super) fn set_manifest(&mut self, manifest: Option<Arc<Manifest>>) {
        self.manifest = manifest;
    }

    pub(super) fn set_last_unrecorded_epoch(&mut self, epoch: Epoch) {
        self.last_unrecorded_epoch = epoch;
    }

    /// Returns whether regions can be restored now. If not, sends the store the next request that is needed.
    pub fn prepare_restore(&mut self, context: &mut JobContext<'_>) -> bool {
        let last_completed = context.last_completed_epoch();
        let loaded = self.manifest.as_ref().map(|manifest| manifest.epoch);
        let recorded = last_completed.unwrap_or(NO_EPOCH);

        let request = if let Some(epoch) = last_completed
            && loaded != Some(epoch)
        {
            LeaderEffect::LoadManifest { job: context.job_id(), epoch }
        } else if CLUSTER && self.last_unrecorded_epoch > recorded {
            LeaderEffect::AbandonManifests { job: context.job_id(), recorded, upto: self.last_unrecorded_epoch }
        } else {
            return true;
        };

        if !self.is_request_in_flight && self.retry_at_ms <= context.now {
            self.is_request_in_flight = true;
            context.outbox.push(request);
        }
        false
    }

    pub fn record_loaded_manifest(&mut self, manifest: Arc<Manifest>) {
        self.is_request_in_flight = false;
        if self.manifest.as_ref().is_none_or(|current| current.epoch < manifest.epoch) {
            self.manifest = Some(manifest);
        }
    }

    pub fn record_manifests_abandoned(&mut self, upto: Epoch) {
        self.is_request_in_flight = false;
        if self.last_unrecorded_epoch <= upto {
            self.last_unrecorded_epoch = NO_EPOCH;
        }
    }

    pub fn schedule_retry(&mut self, now: u64) {
        self.is_request_in_flight = false;
        self.retry_at_ms = now + RETRY_DELAY_MS;
    }
}
