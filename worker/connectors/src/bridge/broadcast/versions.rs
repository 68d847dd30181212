//! Decides which version of a table's copy a site's job uses. No I/O.
//!
//! The parent site may send new versions at any time, but joins use only one that a checkpoint has stored. So one
//! version at a time is emitted, stored by a checkpoint, and in use once that has completed. Of the versions that
//! arrive meanwhile, only the newest follows.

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
    /// `restored`: the version in the checkpoint. `received`: the newest that this process has. The newest wins,
    /// because the restored one may be what made the job fail.
    pub fn new(restored: Option<Arc<SiteTableCopy>>, received: Option<Arc<SiteTableCopy>>) -> CopyVersions {
        CopyVersions { stored: received.or(restored), phase: Phase::Unsent }
    }

    /// Returns the version to emit now, if there is one.
    pub fn take_version_to_emit(&mut self, received: Option<Arc<SiteTableCopy>>) -> Option<Arc<SiteTableCopy>> {
        if let Some(copy) = received
            && self.should_switch_to(&copy)
        {
            self.stored = Some(copy);
            self.phase = Phase::Unsent;
        }
        if self.phase != Phase::Unsent {
            return None;
        }

        let next = self.stored.clone()?;
        self.phase = Phase::Emitted;
        Some(next)
    }

    fn should_switch_to(&self, copy: &SiteTableCopy) -> bool {
        match &self.stored {
            Some(stored) => self.phase == Phase::InUse && stored.checksum() != copy.checksum(),
            None => true,
        }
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
