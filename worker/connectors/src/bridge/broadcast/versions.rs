//! Decides which version of a table's copy a site's job uses. No I/O.

use super::copy::SiteTableCopy;
use ef_proto::ids::Epoch;
use std::sync::Arc;

/// How far a version has come. A newer one is emitted only when that is in use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Unsent,
    Emitted,
    InCheckpoint(Epoch),
    InUse,
}

/// The version of a copy that one run of a job stores in its checkpoints.
pub struct CopyVersions {
    stored: Option<Arc<SiteTableCopy>>,
    phase: Phase,
}

impl CopyVersions {
    /// `restored`: the version in the checkpoint. `received`: the newest that this process has. The newest wins, because the
    /// restored one may be what made the job fail.
    pub fn new(restored: Option<Arc<SiteTableCopy>>, received: Option<Arc<SiteTableCopy>>) -> CopyVersions {
        CopyVersions { stored: received.or(restored), phase: Phase::Unsent }
    }

    /// Returns the version to emit now, if there is one.
    pub fn take_next(&mut self, received: Option<Arc<SiteTableCopy>>) -> Option<Arc<SiteTableCopy>> {
        let is_new = |copy: &Arc<SiteTableCopy>| {
            self.stored.as_ref().is_none_or(|stored| self.phase == Phase::InUse && stored.checksum() != copy.checksum())
        };
        if let Some(copy) = received.filter(is_new) {
            *self = CopyVersions::new(None, Some(copy));
        }

        let next = self.stored.clone().filter(|_| self.phase == Phase::Unsent)?;
        self.phase = Phase::Emitted;
        Some(next)
    }

    pub fn record_snapshot(&mut self, epoch: Epoch) {
        if self.phase == Phase::Emitted {
            self.phase = Phase::InCheckpoint(epoch);
        }
    }

    /// Returns the version that is in use from this checkpoint on, if it is a new one.
    pub fn record_completion(&mut self, epoch: Epoch) -> Option<Arc<SiteTableCopy>> {
        if !matches!(self.phase, Phase::InCheckpoint(first) if first <= epoch) {
            return None;
        }
        self.phase = Phase::InUse;
        self.stored.clone()
    }
}
