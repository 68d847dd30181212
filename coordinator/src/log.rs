//! The leader's decision log: proposed entries are returned in a single order once they are committed. The entries are
//! opaque bytes.
//!
//! A cluster uses the replicated log (`raft`). A device uses `file_log`.

use bytes::Bytes;
use ef_proto::error::Error;
use std::collections::BTreeSet;

/// A notification from the leader's replicated log: a committed entry, a restored snapshot, or a change of leadership
/// or disk state. They are delivered in order to a single consumer.
#[derive(Clone, Debug, PartialEq)]
pub enum LogOutput<Entry = Bytes, State = Bytes> {
    /// This process is the leader in this term, and all earlier entries have been delivered.
    Leader { term: u64 },
    /// This process is no longer the leader. Only follows a `Leader` output.
    Follower { term: u64 },
    /// A committed entry, exactly as proposed. Entries are delivered in log order, once per run; after a restart, those
    /// after the last snapshot are delivered again. Indexes may have gaps.
    Applied { index: u64, term: u64, data: Entry },
    /// A snapshot as of log index `index`, which must replace the state machine's state. Delivered at startup, or when
    /// a leader has sent one.
    Restored { index: u64, data: State },
    /// True if the disk is full and entries wait for free space; false when there is space again.
    Full(bool),
    /// A majority has confirmed that this process was the leader after it called
    /// `ReplicatedLog::request_leadership_confirmation` with this round.
    /// All entries that were committed by then have been delivered.
    Confirmed { round: u64 },
    /// The consumer must compact the log at `index`, up to which all entries have been delivered. A new member can only
    /// start from a snapshot that lists it.
    SnapshotWanted { index: u64 },
}

/// The members of a replicated log, by node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogMembers {
    pub voters: BTreeSet<u64>,
    /// The members that receive entries but do not vote.
    pub learners: BTreeSet<u64>,
}

/// A log that commits the leader's decisions in order. Dropping it stops it and releases its files.
pub trait DecisionLog: Send + Sync {
    /// Proposes `data` without blocking, as the leader of `term`. After Ok, the entry appears as `Applied` unless
    /// leadership is lost or the process exits first. Fails with Unavailable if too many entries are queued.
    fn propose(&self, term: u64, data: Bytes) -> Result<(), Error>;

    /// Compacts the log. `state` is a snapshot of the state machine as of `index`, so entries up to that index may be deleted.
    fn compact(&self, index: u64, state: Bytes);

    /// The operations of a log that can have several members.
    fn as_replicated_log(&self) -> Option<&dyn ReplicatedLog> {
        None
    }
}

/// What the leader of `term` can ask of a log with several members. No call blocks, and all are ignored in another term.
pub trait ReplicatedLog {
    /// Whether this node is the only voter, so that no other can be the leader.
    fn is_sole_voter(&self) -> bool;

    /// Asks a majority whether this node is still the leader. The answer is a `Confirmed` or a `Follower` output.
    fn request_leadership_confirmation(&self, term: u64, round: u64);

    /// Changes the log's members step by step, until they are these.
    fn reconfigure_members(&self, term: u64, members: LogMembers);

    /// Ends this node's leadership, so that an election follows.
    fn resign_leadership(&self, term: u64);
}
