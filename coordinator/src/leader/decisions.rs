//! The leader's typed interface to its log: decisions and snapshots as values. For a persistent log they are encoded as JSON.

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

/// A notification from the leader's replicated log, such as a committed entry or a restored snapshot, decoded from bytes.
pub(super) type DecisionLogOutput = LogOutput<Box<DecisionEntry>, Box<ClusterMetadata>>;

/// A log that commits the leader's decisions in order, and takes and returns them as typed values instead of bytes.
pub(super) trait TypedDecisionLog: Send + Sync {
    /// Proposes an entry to the log. If the log's queue is full, the entry is handed back as the error.
    fn propose(&self, term: u64, entry: Box<DecisionEntry>) -> Result<(), Box<DecisionEntry>>;

    fn compact(&mut self, index: u64, state: &ClusterMetadata);

    /// Whether the entries since the last snapshot are at least as large as that snapshot. Compacting earlier would spend
    /// most of the time on encoding snapshots.
    fn has_outgrown_snapshot(&self) -> bool {
        true
    }

    fn replicated(&self) -> Option<&dyn ReplicatedLog> {
        None
    }

    /// Polls the decision log's next output. None if the log has shut down.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>>;
}

/// Adapts a decision log of bytes to typed entries and snapshots by encoding them as JSON.
pub(super) struct JsonDecisionLog<L> {
    pub log: L,
    pub outputs: mpsc::Receiver<LogOutput>,
    /// The size of the last snapshot, less that of the entries after it.
    pub lead_bytes: usize,
}

impl<L: DecisionLog> TypedDecisionLog for JsonDecisionLog<L> {
    fn propose(&self, term: u64, entry: Box<DecisionEntry>) -> Result<(), Box<DecisionEntry>> {
        match self.log.propose(term, serde_json::to_vec(&entry).expect("plain data always serializes").into()) {
            Err(error) if error.code == ErrorCode::Unavailable => return Err(entry),
            // The log's next outputs will announce that this term is over.
            Err(error) if error.code == ErrorCode::NotLeader => {}
            Err(error) => tracing::error!(%error, "the coordinator's decision log has rejected an entry"),
            Ok(()) => {}
        }
        Ok(())
    }

    fn compact(&mut self, index: u64, state: &ClusterMetadata) {
        let snapshot = state.encode();
        self.lead_bytes = snapshot.len();
        self.log.compact(index, snapshot.into());
    }

    fn has_outgrown_snapshot(&self) -> bool {
        self.lead_bytes == 0
    }

    fn replicated(&self) -> Option<&dyn ReplicatedLog> {
        self.log.replicated()
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<DecisionLogOutput, Error>>> {
        let output = std::task::ready!(self.outputs.poll_recv(context));
        if let Some(LogOutput::Applied { data, .. }) = &output {
            self.lead_bytes = self.lead_bytes.saturating_sub(data.len());
        }
        Poll::Ready(output.map(decode))
    }
}

/// The error for a committed entry that this version cannot apply. Skipping it would make the coordinators disagree.
pub(super) fn unknown_entry(index: u64, what: &dyn std::fmt::Display) -> Error {
    Error::corrupt(format!(
        "log entry {index} cannot be decoded: {what}; if a newer version of EdgeFlow has written it, start that version. \
         The entry was not applied"
    ))
}

pub(super) fn decode(output: LogOutput) -> Result<DecisionLogOutput, Error> {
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
            let data = serde_json::from_slice(&data).map_err(|e| unknown_entry(index, &e))?;
            LogOutput::Applied { index, term, data }
        }
    })
}

/// Rebuilds the replicated state from a stopped log's snapshot and entries, and completes the audit log.
#[cfg(feature = "cluster")]
pub fn replay(contents: Vec<LogOutput>, audit: &mut crate::audit::AuditLog) -> Result<ClusterMetadata, Error> {
    let mut meta = ClusterMetadata::default();
    for output in contents {
        match decode(output)? {
            LogOutput::Restored { data, .. } => meta = *data,
            LogOutput::Applied { index, data: entry, .. } => {
                if let Some(author) = &entry.author {
                    audit.write(index, &meta.audit.extend(index, author, &entry.command))?;
                }
                meta.apply(entry.command);
            }
            _ => {}
        }
    }
    audit.sync().map(|()| meta)
}
