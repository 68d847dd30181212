//! Checks that tasks tell their sources and sinks about checkpoints and the end of the job, as real connectors need it.

use crate::checks::{Checked, Violation, require};
use ef_proto::ids::Epoch;
use std::collections::{BTreeMap, BTreeSet};

/// A table, and the index of a subtask.
pub type ConnectorId = (String, u32);

/// The calls that the connectors of one attempt have received.
#[derive(Debug, Default)]
pub struct ConnectorCalls {
    pub sources: BTreeMap<ConnectorId, SourceCalls>,
    pub sinks: BTreeMap<ConnectorId, SinkCalls>,
    pub completed: BTreeSet<Epoch>,
    /// The requests for a checkpoint that tasks have taken from connectors, and not passed on.
    pub requests: usize,
}

#[derive(Debug, Default)]
pub struct SourceCalls {
    pub completed: BTreeSet<Epoch>,
    /// Whether the source has acknowledged messages that the job has not read.
    pub has_unread_messages: bool,
}

#[derive(Debug, Default)]
pub struct SinkCalls {
    pub committed: BTreeSet<Epoch>,
    /// The checkpoints whose files later ones may reuse.
    pub confirmed: BTreeSet<Epoch>,
    pub published: Epoch,
    /// The last checkpoint that the task has reported as published.
    pub reported: Epoch,
    /// Set when the input has ended. True: for good, and not by a stop.
    pub end: Option<bool>,
}

impl ConnectorCalls {
    fn require(&self, holds: bool, broken: &str) -> Checked {
        require(holds, Violation::Protocol, || format!("{broken}: {self:?}"))
    }

    /// For a job whose tasks have nothing to do.
    pub fn check_notifications(&self) -> Checked {
        let of_sources = self.sources.values().map(|source| &source.completed);
        let of_sinks = self.sinks.values().flat_map(|sink| [&sink.committed, &sink.confirmed]);

        self.require(
            of_sources.chain(of_sinks).all(|epochs| *epochs == self.completed),
            "other checkpoints have completed",
        )?;
        self.require(self.requests == 0, "a request for a checkpoint was lost")
    }

    pub fn record_report(&mut self, id: &ConnectorId, epoch: Epoch) -> Checked {
        let Some(sink) = self.sinks.get_mut(id) else { return Ok(()) };
        sink.reported = epoch;

        let is_true = epoch <= sink.published || !self.completed.contains(&epoch);
        self.require(is_true, "a checkpoint was reported before it was published")
    }

    /// Whether all sinks have reported that they have published the last checkpoint.
    pub fn is_published(&self) -> bool {
        self.sinks.values().all(|sink| Some(&sink.reported) >= self.completed.last())
    }

    /// For a job whose tasks have ended. `is_final`: it was not stopped, or with drain.
    pub fn check_end(&self, is_final: bool) -> Checked {
        // A subtask that has only bounded input may end for good before a stop.
        let is_stopped = self.sinks.values().any(|sink| sink.end == Some(false));

        self.require(self.sinks.values().all(|sink| sink.end.is_some()), "a sink has not ended")?;
        self.require(self.sinks.is_empty() || is_stopped != is_final, "a sink has ended in the wrong way")?;
        self.require(self.sources.values().all(|source| !source.has_unread_messages), "acknowledged messages are lost")
    }
}
