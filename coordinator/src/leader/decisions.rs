//! The leader's typed interface to its decision log.
//!
//! A decision is a command that changes the cluster's metadata, such as "deploy this job". It takes effect only once
//! the log has committed it. A persistent log (a file, or Raft) holds bytes, so entries and snapshots become JSON here.

use crate::audit::AuditAuthor;
use crate::log::{DecisionLog, LogOutput, ReplicatedLog};
use crate::meta::{ClusterMetadata, MetaCommand, StoredAnswer};
use ef_proto::error::{Error, ErrorCode};
use serde::{Deserialize, Serialize};
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// An entry of the leader's decision log: a command, and the ids that match it to the request that waits for it.
#[derive(Serialize, Deserialize)]
pub(super) struct DecisionEntry {
    /// The proposal's id, by which the leader recognizes the entry when it is committed.
    pub id: u64,
    /// A random id of the process that proposed this log entry. The entry's `id` is only meaningful in that process.
    pub by: u64,
    /// The caller whose request caused the command. None if the leader decided on its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<AuditAuthor>,
    pub command: MetaCommand,
    /// The response to the request that caused the command, if that request may be repeated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<StoredAnswer>,
}

/// A decoded notification from the leader's log, such as a committed entry or a restored snapshot.
pub(super) type DecisionLogOutput = LogOutput<Box<DecisionEntry>, Box<ClusterMetadata>>;

/// An entry that the log has not accepted.
pub(super) enum RefusedEntry {
    /// The log's queue is full, so the entry must be proposed again later.
    Deferred(Box<DecisionEntry>),
    /// The log will never accept the entry, for example because it is too large.
    Rejected(Box<DecisionEntry>, Error),
}

/// A log that commits the leader's decisions in order, and takes and returns them as typed values instead of bytes.
pub(super) trait TypedDecisionLog: Send + Sync {
    fn propose(&self, term: u64, entry: Box<DecisionEntry>) -> Result<(), RefusedEntry>;

    /// Replaces the entries up to `index` with a snapshot of `state`.
    fn compact(&mut self, index: u64, state: &ClusterMetadata);

    /// Whether the entries since the last snapshot are at least as large as that snapshot. Compacting earlier would
    /// spend most of the time on encoding snapshots.
    fn has_outgrown_snapshot(&self) -> bool {
        true
    }

    fn as_replicated_log(&self) -> Option<&dyn ReplicatedLog> {
        None
    }

    /// Polls the decision log's next output. None if the log has shut down.
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>>;
}

/// Adapts a decision log of bytes to typed entries and snapshots by encoding them as JSON.
pub(super) struct JsonDecisionLog<L> {
    pub log: L,
    pub outputs: mpsc::Receiver<LogOutput>,
    /// The size of the last snapshot, less that of the entries after it.
    pub bytes_until_compaction: usize,
}

impl<L: DecisionLog> TypedDecisionLog for JsonDecisionLog<L> {
    fn propose(&self, term: u64, entry: Box<DecisionEntry>) -> Result<(), RefusedEntry> {
        let encoded = serde_json::to_vec(&entry).expect("plain data always serializes");
        match self.log.propose(term, encoded.into()) {
            Err(error) if error.code == ErrorCode::Unavailable => Err(RefusedEntry::Deferred(entry)),
            // The log's next outputs will announce that this term is over.
            Err(error) if error.code == ErrorCode::NotLeader => Ok(()),
            Err(error) => Err(RefusedEntry::Rejected(entry, error)),
            Ok(()) => Ok(()),
        }
    }

    fn compact(&mut self, index: u64, state: &ClusterMetadata) {
        let snapshot = state.encode();
        self.bytes_until_compaction = snapshot.len();
        self.log.compact(index, snapshot.into());
    }

    fn has_outgrown_snapshot(&self) -> bool {
        self.bytes_until_compaction == 0
    }

    fn as_replicated_log(&self) -> Option<&dyn ReplicatedLog> {
        self.log.as_replicated_log()
    }

    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>> {
        let output = std::task::ready!(self.outputs.poll_recv(context));
        if let Some(LogOutput::Applied { data, .. }) = &output {
            self.bytes_until_compaction = self.bytes_until_compaction.saturating_sub(data.len());
        }
        Poll::Ready(output.map(decode_log_output))
    }
}

/// The error for a committed entry that this version cannot apply. Skipping it would make the coordinators disagree.
pub(super) fn undecodable_entry_error(index: u64, reason: &dyn std::fmt::Display) -> Error {
    Error::corrupt(format!(
        "log entry {index} cannot be decoded: {reason}; if a newer version of EdgeFlow has written it, start that \
         version. The entry was not applied"
    ))
}

pub(super) fn decode_log_output(output: LogOutput) -> Result<DecisionLogOutput, Error> {
    Ok(match output {
        LogOutput::Leader { term } => LogOutput::Leader { term },
        LogOutput::Follower { term } => LogOutput::Follower { term },
        LogOutput::Full(is_full) => LogOutput::Full(is_full),
        LogOutput::Confirmed { round } => LogOutput::Confirmed { round },
        LogOutput::SnapshotWanted { index } => LogOutput::SnapshotWanted { index },
        LogOutput::Restored { index, data } => {
            LogOutput::Restored { index, data: Box::new(ClusterMetadata::decode(&data)?) }
        }
        LogOutput::Applied { index, term, data } => {
            let data = serde_json::from_slice(&data).map_err(|e| undecodable_entry_error(index, &e))?;
            LogOutput::Applied { index, term, data }
        }
    })
}

/// Rebuilds the cluster's metadata from a stopped log's snapshot and entries. Also writes the audit log lines of those
/// entries, which a crash may have lost.
#[cfg(feature = "cluster")]
pub fn replay(outputs: Vec<LogOutput>, audit: &mut crate::audit::AuditLog) -> Result<ClusterMetadata, Error> {
    let mut meta = ClusterMetadata::default();
    for output in outputs {
        match decode_log_output(output)? {
            LogOutput::Restored { data, .. } => meta = *data,
            LogOutput::Applied { index, data: entry, .. } => {
                if let Some(author) = &entry.author {
                    let audit_line = meta.audit.extend(index, author, &entry.command);
                    audit.append_audit_line(index, &audit_line)?;
                }
                meta.apply(entry.command);
            }
            _ => {}
        }
    }
    audit.sync().map(|()| meta)
}
