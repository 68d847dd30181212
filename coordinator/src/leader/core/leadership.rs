//! Whether and since when this process is the leader, and which commands the other coordinators can apply.
//!
//! Coordinators of different releases share one log during an upgrade. So each command has a feature level, and is only
//! proposed once all coordinators support that level.

use super::effects::LeaderEffect;
use crate::meta::ClusterMetadata;
use ef_proto::error::{Error, ErrorCode};

/// If two timer ticks are further apart than this, the coordinator assumes that its process was suspended.
const TICK_GAP_MAX_MS: u64 = 500;

/// This process's role among the coordinators, and the times that its timeouts count from.
pub struct Leadership {
    /// None if this process is not the leader.
    raft_term: Option<u64>,
    process_started_ms: u64,
    elected_ms: u64,
    /// 0 before the first tick.
    last_tick_ms: u64,
    /// When the replicated log's disk became full. None if it is not full.
    log_full_since_ms: Option<u64>,
}

impl Leadership {
    pub fn new(now: u64) -> Leadership {
        Leadership { raft_term: None, process_started_ms: now, elected_ms: 0, last_tick_ms: 0, log_full_since_ms: None }
    }

    pub fn begin_term(&mut self, raft_term: u64, now: u64) {
        self.raft_term = Some(raft_term);
        self.elected_ms = now;
    }

    pub fn into_follower(self, now: u64) -> Leadership {
        Leadership { raft_term: None, elected_ms: 0, last_tick_ms: now, ..self }
    }

    pub fn is_leader(&self) -> bool {
        self.raft_term.is_some()
    }

    /// The term by which workers recognize commands of a deposed leader. None if this process is not the leader.
    pub fn fencing_term(&self, meta: &ClusterMetadata) -> Option<u64> {
        // `terms_above` is an offset that is raised after a restore from a backup, when workers remember a higher term.
        self.raft_term.map(|term| term + meta.terms_above)
    }

    /// For how long the process was suspended since the last tick, if it was.
    pub fn detect_process_pause_ms(&self, now: u64) -> Option<u64> {
        let gap_ms = now.saturating_sub(self.last_tick_ms);
        (self.last_tick_ms > 0 && gap_ms > TICK_GAP_MAX_MS).then_some(gap_ms)
    }

    pub fn record_tick(&mut self, now: u64) {
        self.last_tick_ms = now;
    }

    pub fn set_log_full(&mut self, is_full: bool, now: u64) {
        self.log_full_since_ms = is_full.then_some(now);
    }

    pub fn process_started_ms(&self) -> u64 {
        self.process_started_ms
    }

    pub fn elected_at_ms(&self) -> u64 {
        self.elected_ms
    }

    pub fn last_tick_ms(&self) -> u64 {
        self.last_tick_ms
    }

    pub fn time_as_leader_ms(&self) -> u64 {
        self.last_tick_ms.saturating_sub(self.elected_ms)
    }

    pub fn log_full_since_ms(&self) -> Option<u64> {
        self.log_full_since_ms
    }
}

/// The error for a request to a coordinator that is not the leader. The request has had no effect.
pub fn not_leader() -> Error {
    Error::new(ErrorCode::NotLeader, "this coordinator is not the leader; try again")
}

pub fn assert_proposals_are_supported(effects: &[LeaderEffect], meta: &ClusterMetadata) {
    for effect in effects {
        let LeaderEffect::Propose { command, .. } = effect else { continue };
        let is_supported = meta.group.check_feature_level(command.feature_level()).is_ok();
        assert!(is_supported, "another coordinator could not apply {command:?}");
    }
}
