//! The leader's typed interface to its log: decisions and snapshots as values. For a persistent log they are encoded as JSON.

use crate::audit::Author;
use crate::log::{Log, Output};
use crate::meta::{Command, Meta};
use ef_proto::error::{ErrorCode, Error};
use serde::{Deserialize, Serialize};
use std::task::{Context, Poll};
use tokio::sync::mpsc;

/// A log entry: a command, and the ids that match it to its waiting proposer.
#[derive(Serialize, Deserialize)]
pub(super) struct Entry {
    pub id: u64,
    /// The nonce of the process that proposed the entry. `id` is only meaningful in that process.
    pub by: u64,
    /// The caller whose request caused the command. None if the leader decided on its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<Author>,
    pub command: Command,
}

pub(super) type Recorded = Output<Box<Entry>, Box<Meta>>;

/// Like [`Log`], but with typed entries instead of bytes.
pub(super) trait Decisions: Send + Sync {
    /// Proposes an entry. Returns it as the error if the queue is full.
    fn propose(&self, entry: Box<Entry>) -> Result<(), Box<Entry>>;

    fn compact(&self, index: u64, state: &Meta);

    /// Polls the log's next output. None if the log has shut down.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Recorded, Error>>>;
}

pub(super) struct Stored<L> {
    pub log: L,
    pub outputs: mpsc::Receiver<Output>,
}

impl<L: Log> Decisions for Stored<L> {
    fn propose(&self, entry: Box<Entry>) -> Result<(), Box<Entry>> {
        match self.log.propose(serde_json::to_vec(&entry).expect("plain data always serializes").into()) {
            Err(error) if error.code == ErrorCode::Unavailable => return Err(entry),
            Err(error) => tracing::error!(%error, "the log refuses a decision"),
            Ok(()) => {}
        }
        Ok(())
    }

    fn compact(&self, index: u64, state: &Meta) {
        self.log.compact(index, state.encode().into());
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Recorded, Error>>> {
        self.outputs.poll_recv(context).map(|output| output.map(decode))
    }
}

fn decode(output: Output) -> Result<Recorded, Error> {
    Ok(match output {
        Output::Leader { term } => Output::Leader { term },
        Output::Follower { term } => Output::Follower { term },
        Output::Full(is_full) => Output::Full(is_full),
        Output::Restored { index, data } => Output::Restored { index, data: Box::new(Meta::decode(&data)?) },
        Output::Applied { index, term, data } => {
            let data = serde_json::from_slice(&data)
                .map_err(|e| Error::corrupt(format!("log entry {index} cannot be decoded: {e}")))?;
            Output::Applied { index, term, data }
        }
    })
}
