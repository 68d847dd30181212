//! The loop around raft-rs: feeds it proposals and ticks, and handles its output in the order that safety requires.
//!
//! Each `Ready` is handled in this order:
//!   1. a leader's messages are sent, so followers can write in parallel with us;
//!   2. a snapshot from the leader, new entries and the hard state (term, vote, commit index) are written in ONE batch
//!      and synced; no other node may learn of the entries or of the vote before that;
//!   3. the snapshot and then the committed entries are delivered; committed means on the disks of a majority;
//!   4. a follower's or candidate's messages are sent, since they refer to what is now on disk;
//!   5. `advance` reports all this to raft, which returns what has become committed. The commit index is written
//!      (without a sync: a lost commit index is recovered from the entries, which are synced), then messages and
//!      entries are handled as before.
//!
//! No other raft call is allowed between `ready` and `advance_apply`.
//!
//! A slow consumer blocks the whole loop, including ticks: a leader whose state does not advance should lose its
//! leadership rather than keep it. A full disk also blocks it until there is free space.

use super::LogOutput;
use super::counts::RaftWriteCounters;
use super::inbox::RaftInbox;
use super::log::{RaftStorage, RaftWrite};
use super::logger;
use super::peers::RaftPeerTransport;
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode};
use raft::StateRole;
use raft::prelude::{Entry, EntryType, RawNode, Snapshot};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

/// Maximum bytes of proposals per `Ready`, and so per write: a few of the largest, or thousands of typical ones.
const BATCH_BYTES: usize = 2 << 20;
/// Maximum bytes of entries that wait for a majority. Beyond this, proposals stay in the inbox and fill it.
const UNCOMMITTED_BYTES: usize = 16 << 20;
/// Maximum bytes of committed entries in memory at once, and of entries in one message to a follower.
const READ_BYTES: u64 = 1 << 20;

/// Disk space that a write leaves free for the database's own files. After a write fails on a full disk, RocksDB
/// accepts no more until it is reopened.
const FREE_BYTES: u64 = 128 << 10;
/// Polling interval while the disk is full.
const LOOK: Duration = Duration::from_millis(100);

/// The loop around raft-rs: feeds it proposals and ticks, writes its entries to disk, and delivers the committed ones.
pub struct RaftDriver {
    raft: RawNode<RaftStorage>,
    peers: RaftPeerTransport,
    inbox: Arc<RaftInbox>,
    outputs: mpsc::Sender<LogOutput>,
    counters: Arc<RaftWriteCounters>,
    /// Returns the free bytes on the log's disk.
    free: Box<dyn Fn() -> u64 + Send>,
    /// The Raft term in which this node has announced its leadership.
    leads: Option<u64>,
}

/// Why the Raft node's event loop has ended.
enum LoopExit {
    /// A stop was requested, or the receiver of the log's committed entries was dropped.
    Stopped,
    Failed(Error),
}

impl From<Error> for LoopExit {
    fn from(error: Error) -> LoopExit {
        LoopExit::Failed(error)
    }
}

impl RaftDriver {
    pub fn new(
        log: RaftStorage,
        id: u64,
        inbox: Arc<RaftInbox>,
        outputs: mpsc::Sender<LogOutput>,
        counters: Arc<RaftWriteCounters>,
    ) -> Result<RaftDriver, Error> {
        let config = raft::Config {
            id,
            heartbeat_tick: 2,
            election_tick: 10,
            // The state machine that consumes the log restarts from the snapshot, so all later entries are delivered again.
            applied: log.snapshot_index(),
            max_size_per_msg: READ_BYTES,
            max_inflight_msgs: 64,
            max_uncommitted_size: UNCOMMITTED_BYTES as u64,
            max_committed_size_per_ready: READ_BYTES,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };
        let directory = log.directory().to_path_buf();
        // If the free space is unknown, assume that there is enough; a full disk then shows as a write error.
        let free = Box::new(move || ef_store::writable(&directory).unwrap_or(u64::MAX));
        let raft = RawNode::new(&config, log, &logger::to_tracing())
            .map_err(|e| Error::invalid(format!("cannot start raft node {id}: {e}")))?;
        Ok(RaftDriver { raft, peers: RaftPeerTransport, inbox, outputs, counters, free, leads: None })
    }

    /// Runs until a stop is requested. An error means that the log may not be safely on disk.
    pub async fn run(mut self, tick: Duration) -> Result<(), Error> {
        match self.work(tick).await {
            Err(LoopExit::Stopped) => Ok(()),
            Err(LoopExit::Failed(error)) => Err(error),
            Ok(never) => match never {},
        }
    }

    async fn work(&mut self, tick: Duration) -> Result<Infallible, LoopExit> {
        self.restore().await?;
        // Before starting an election, deliver all committed entries in bounded batches, because raft-rs would
        // otherwise load them all at once.
        while self.raft.has_ready() {
            self.process_ready().await?;
        }
        if self.raft.store().is_sole_voter(self.raft.raft.id) {
            // A sole voter has no leader's heartbeats to wait for, so start the election immediately.
            self.raft.campaign().map_err(|e| internal("stand for election", &e))?;
        }
        let mut ticks = tokio::time::interval(tick);
        // Do not catch up on missed ticks: Raft's timeouts should count only the time in which this node could hear from others.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let busy = self.raft.has_ready();
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    self.raft.tick();
                }
                () = self.inbox.changed(), if !busy => {}
                () = std::future::ready(()), if busy => {}
            }
            // Check for lost leadership before taking work from the inbox, so that old proposals are not forwarded to
            // the next leader.
            self.watch_leadership().await?;
            self.take_work().await?;
            if self.raft.has_ready() {
                self.process_ready().await?;
            }
        }
    }

    /// Sends the log's snapshot, if there is one, to the state machine.
    async fn restore(&mut self) -> Result<(), LoopExit> {
        let index = self.raft.store().snapshot_index();
        if index == 0 {
            return Ok(());
        }
        let data = Bytes::from(self.raft.store().snapshot_data()?);
        self.put_out(LogOutput::Restored { index, data }).await
    }

    async fn take_work(&mut self) -> Result<(), LoopExit> {
        // raft-rs drops proposals beyond its limit on uncommitted bytes, so take no more from the inbox than fits.
        let allowance = UNCOMMITTED_BYTES.saturating_sub(self.raft.raft.uncommitted_size());
        let work = self.inbox.take(allowance.min(BATCH_BYTES));
        if work.stop {
            return Err(LoopExit::Stopped);
        }
        for data in work.proposals {
            self.raft.propose(Vec::new(), Vec::from(data)).map_err(|e| internal("append a proposal", &e))?;
        }
        if let Some((index, state)) = work.compaction {
            let applied = self.raft.raft.raft_log.applied;
            assert!(
                index <= applied,
                "cannot compact up to index {index}: only entries up to {applied} have been delivered"
            );
            self.await_disk_space(state.len()).await?;
            self.raft.mut_store().compact(index, &state)?;
        }
        Ok(())
    }

    /// Handles one `Ready`, in the order described at the top of this file.
    async fn process_ready(&mut self) -> Result<(), LoopExit> {
        self.watch_leadership().await?;
        self.counters.ready();
        let mut ready = self.raft.ready();
        self.peers.send(ready.take_messages());

        let snapshot = Some(ready.snapshot().clone()).filter(|snapshot| !snapshot.is_empty());
        let entries = ready.take_entries();
        let sizes = entries.iter().map(|entry| entry.data.len()).chain(snapshot.iter().map(|all| all.data.len()));
        self.await_disk_space(sizes.sum()).await?;
        let change = RaftWrite { snapshot: snapshot.as_ref(), entries: &entries, hard_state: ready.hs() };
        self.raft.mut_store().save(change, ready.must_sync())?;
        drop(entries);

        if let Some(Snapshot { data, metadata }) = snapshot {
            let index = metadata.unwrap_or_default().index;
            self.put_out(LogOutput::Restored { index, data: data.into() }).await?;
        }
        self.apply(ready.take_committed_entries()).await?;
        self.peers.send(ready.take_persisted_messages());

        let mut light = self.raft.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.raft.mut_store().commit(commit)?;
        }
        self.peers.send(light.take_messages());
        self.apply(light.take_committed_entries()).await?;
        self.raft.advance_apply();
        Ok(())
    }

    async fn apply(&mut self, entries: Vec<Entry>) -> Result<(), LoopExit> {
        for Entry { entry_type, index, term, data, .. } in entries {
            // Only normal entries are ever proposed, and opening the log rejects any other type.
            assert_eq!(
                entry_type,
                EntryType::EntryNormal as i32,
                "raft entry {index} changes the membership, which is not supported"
            );
            if !data.is_empty() {
                self.put_out(LogOutput::Applied { index, term, data: data.into() }).await?;
            } else if term == self.raft.raft.term && self.raft.raft.state == StateRole::Leader {
                // Announce leadership only now that this leader's first entry is committed, which guarantees that all
                // entries of earlier leaders have been delivered.
                self.leads = Some(term);
                self.inbox.lead();
                tracing::info!(term, "this node is now the leader of the replicated log");
                self.put_out(LogOutput::Leader { term }).await?;
            }
        }
        Ok(())
    }

    /// Notifies the state machine if this node has lost the Raft leadership.
    async fn watch_leadership(&mut self) -> Result<(), LoopExit> {
        let (term, role) = (self.raft.raft.term, self.raft.raft.state);
        if self.leads.is_none_or(|led| led == term && role == StateRole::Leader) {
            return Ok(());
        }
        self.leads = None;
        let forgotten = self.inbox.follow();
        tracing::warn!(term, forgotten, "lost the leadership of the replicated log; queued proposals were dropped");
        self.put_out(LogOutput::Follower { term }).await
    }

    /// Waits until the disk has enough free space to write `bytes`.
    async fn await_disk_space(&mut self, bytes: usize) -> Result<(), LoopExit> {
        let mut waits = false;
        while (self.free)() < FREE_BYTES + bytes as u64 {
            if !std::mem::replace(&mut waits, true) {
                tracing::warn!(
                    "the disk of the replicated log is full; changes to the coordinator's state wait until there \
                 is free space"
                );
                self.put_out(LogOutput::Full(true)).await?;
            }
            tokio::select! {
                biased;
                () = self.inbox.stopping() => return Err(LoopExit::Stopped),
                () = tokio::time::sleep(LOOK) => {}
            }
        }
        if waits {
            tracing::info!("the disk of the replicated log has free space again");
            self.put_out(LogOutput::Full(false)).await?;
        }
        Ok(())
    }

    /// Sends a committed entry or other notification to the state machine. Waits while its queue is full, unless a stop
    /// is requested.
    async fn put_out(&mut self, output: LogOutput) -> Result<(), LoopExit> {
        tokio::select! {
            biased;
            () = self.inbox.stopping() => Err(LoopExit::Stopped),
            sent = self.outputs.send(output) => sent.map_err(|_| LoopExit::Stopped),
        }
    }
}

fn internal(what: &str, error: &raft::Error) -> Error {
    Error::new(ErrorCode::Internal, format!("raft cannot {what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::prelude::{ConfState, Message, MessageType, SnapshotMetadata};
    use std::cell::Cell;
    use std::path::Path;

    fn driver(directory: &Path) -> (RaftDriver, mpsc::Receiver<LogOutput>) {
        let counters = Arc::new(RaftWriteCounters::default());
        let log = RaftStorage::open(directory, 1, counters.clone()).expect("opens");
        let (sender, outputs) = mpsc::channel(64);
        (RaftDriver::new(log, 1, Arc::default(), sender, counters).expect("starts"), outputs)
    }

    async fn settle(driver: &mut RaftDriver) {
        while driver.raft.has_ready() {
            assert!(driver.process_ready().await.is_ok());
        }
        assert!(driver.watch_leadership().await.is_ok());
    }

    async fn elect(driver: &mut RaftDriver) {
        driver.raft.campaign().expect("may stand");
        settle(driver).await;
    }

    /// Feeds raft-rs a message from a node outside the single-node group. Replies are discarded.
    async fn hear(driver: &mut RaftDriver, message: Message, kind: MessageType) {
        driver.raft.raft.step(Message { from: 2, to: 1, msg_type: kind as i32, ..message }).expect("is heard");
        settle(driver).await;
    }

    #[tokio::test]
    async fn lost_leadership_is_reported_and_queued_proposals_are_dropped() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (mut driver, mut outputs) = driver(scratch.path());
        elect(&mut driver).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Leader { term: 1 }));
        driver.inbox.propose(Bytes::from("waits")).expect("leads");
        hear(&mut driver, Message { term: 5, ..Message::default() }, MessageType::MsgRequestVoteResponse).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Follower { term: 5 }));
        assert_eq!(driver.inbox.propose(Bytes::from("late")).map_err(|e| e.code), Err(ErrorCode::NotLeader));

        elect(&mut driver).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Leader { term: 6 }));
        assert!(driver.take_work().await.is_ok());
        settle(&mut driver).await;
        assert!(outputs.try_recv().is_err(), "a proposal of the former leadership");
        driver.inbox.propose(Bytes::from("new")).expect("leads again");
        assert!(driver.take_work().await.is_ok());
        settle(&mut driver).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Applied { index: 3, term: 6, data: Bytes::from("new") }));
    }

    #[tokio::test]
    async fn full_disk_blocks_proposals_until_there_is_space() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let (mut driver, mut outputs) = driver(scratch.path());
        elect(&mut driver).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Leader { term: 1 }));
        let (counters, looks) = (driver.counters.clone(), Cell::new(0));
        let written = counters.read().synced_writes;
        driver.free = Box::new(move || {
            if looks.replace(looks.get() + 1) >= 3 {
                return u64::MAX;
            }
            assert_eq!(counters.read().synced_writes, written, "it is written without room");
            FREE_BYTES
        });
        driver.inbox.propose(Bytes::from("waits")).expect("leads");
        assert!(driver.take_work().await.is_ok());
        settle(&mut driver).await;
        assert_eq!([outputs.try_recv(), outputs.try_recv()], [true, false].map(|full| Ok(LogOutput::Full(full))));
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Applied { index: 2, term: 1, data: Bytes::from("waits") }));

        driver.free = Box::new(|| 0);
        driver.inbox.propose(Bytes::from("never")).expect("leads");
        assert!(driver.take_work().await.is_ok());
        driver.inbox.stop();
        assert!(matches!(driver.process_ready().await, Err(LoopExit::Stopped)), "it can be stopped while it waits");
    }

    #[tokio::test]
    async fn snapshot_of_a_leader_replaces_all_and_survives_a_restart() {
        let scratch = tempfile::tempdir().expect("a temporary directory");
        let restored = LogOutput::Restored { index: 40, data: Bytes::from("forty") };
        {
            let (mut driver, mut outputs) = driver(scratch.path());
            elect(&mut driver).await;
            assert_eq!(outputs.try_recv(), Ok(LogOutput::Leader { term: 1 }));
            let conf_state = Some(ConfState { voters: vec![1], ..ConfState::default() });
            let metadata = Some(SnapshotMetadata { conf_state, index: 40, term: 7 });
            let snapshot = Some(Snapshot { data: b"forty".to_vec(), metadata });
            hear(&mut driver, Message { term: 7, snapshot, ..Message::default() }, MessageType::MsgSnapshot).await;
            assert_eq!(outputs.try_recv(), Ok(LogOutput::Follower { term: 7 }));
            assert_eq!(outputs.try_recv(), Ok(restored.clone()));
        }
        let (mut driver, mut outputs) = driver(scratch.path());
        assert!(matches!(driver.restore().await, Ok(())));
        assert_eq!(outputs.try_recv(), Ok(restored));
        elect(&mut driver).await;
        driver.inbox.propose(Bytes::from("more")).expect("leads");
        assert!(driver.take_work().await.is_ok());
        settle(&mut driver).await;
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Leader { term: 8 }));
        assert_eq!(outputs.try_recv(), Ok(LogOutput::Applied { index: 42, term: 8, data: Bytes::from("more") }));
    }
}
