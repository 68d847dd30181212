//! The log of decisions as the leader sees it: what is proposed comes back in one order, once it is recorded. Blind to
//! what it carries.
//!
//! A cluster has the replicated one (`raft`). A device has `file_log`.

use bytes::Bytes;
use ef_proto::error::Error;

/// What a log puts out, in order. One consumer.
#[derive(Clone, Debug, PartialEq)]
pub enum Output<Entry = Bytes, State = Bytes> {
    /// This process leads, in this term, and everything recorded before it has been put out.
    Leader { term: u64 },
    /// This process leads no longer. Only after a `Leader`.
    Follower { term: u64 },
    /// A recorded entry, as it was proposed. In the order of the log, each once per start; after a restart those after
    /// the last snapshot once more. Indexes may have gaps.
    Applied { index: u64, term: u64, data: Entry },
    /// At the start, or when a leader has sent a snapshot: forget everything and take this state, which is as of
    /// `index`.
    Restored { index: u64, data: State },
    /// The disk has no room for what is to be recorded, which waits for some; or false: it has room again.
    Full(bool),
}

/// Dropping it stops it; its files are free afterwards.
pub trait Log: Send + Sync {
    /// Hands `data` over to be recorded, and never waits: Ok means that the entry shows up as `Applied`, or never, when
    /// leadership or the process is lost first. Unavailable: too much waits already.
    fn propose(&self, data: Bytes) -> Result<(), Error>;

    /// `state` is the consumer's state as of `index`: entries up to it may go.
    fn compact(&self, index: u64, state: Bytes);
}
