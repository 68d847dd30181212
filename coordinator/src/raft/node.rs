//! The handle of a Raft node, and the thread that it runs in.
//!
//! The thread ends in one of three ways: it is asked to stop, its consumer is dropped, or it aborts the whole process.
//! A panic in raft-rs (it has many, each for a broken invariant) or an unwritable log must not leave a coordinator that
//! is alive but leads nothing. Only a log that turns out to be an old copy ends it with an error for the caller.

use super::core::{RaftCore, RaftEvent, RaftPacket, RaftStatus};
use super::counts::{RaftWriteCounters, RaftWriteStats};
use super::driver::RaftDriver;
use super::inbox::RaftInbox;
use super::log::RaftStorage;
use crate::log::{DecisionLog, LogMembers, LogOutput, ReplicatedLog};
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Capacity of the queue from the Raft thread to the state machine. Each item holds at most one 4 MiB entry, so at most
/// 64 MiB are queued; only a snapshot may be larger.
const OUTPUTS: usize = 16;

/// Capacity of the queue of packets for other nodes. Raft limits the entries in flight to each node, so only heartbeats
/// can fill it; further packets are reported as undelivered.
const PACKETS: usize = 4096;

/// The id and tick interval of a Raft node.
#[derive(Clone, Debug)]
pub struct RaftNodeConfig {
    /// This node's id in its group. Must not be zero, and must never be reused once its directory is lost.
    pub id: u64,
    /// The tick interval. Heartbeats are sent every tick; followers start an election after 10 to 14 ticks without one.
    pub tick: Duration,
    /// The seed of the election timeouts.
    pub seed: u64,
}

impl Default for RaftNodeConfig {
    fn default() -> RaftNodeConfig {
        RaftNodeConfig { id: 1, tick: Duration::from_millis(100), seed: 0 }
    }
}

/// A handle to one Raft node of the replicated log. Dropping the handle stops the node.
#[derive(Debug)]
pub struct RaftNode {
    id: u64,
    port: RaftPeerPort,
    packets: Option<mpsc::Receiver<RaftPacket>>,
    counters: Arc<RaftWriteCounters>,
    thread: Option<JoinHandle<()>>,
}

/// The side of a Raft node that faces the other nodes.
#[derive(Clone, Debug)]
pub struct RaftPeerPort {
    inbox: Arc<RaftInbox>,
    /// Signals a new leader, term or members. The log indexes are kept current without a signal.
    pub status: watch::Receiver<RaftStatus>,
    /// Why the node has stopped by itself.
    pub failure: watch::Receiver<Option<Error>>,
}

impl RaftPeerPort {
    pub fn receive(&self, packet: Bytes) {
        self.inbox.notify(RaftEvent::Received(packet));
    }

    /// Reports whether a packet has arrived.
    pub fn sent(&self, packet: &RaftPacket, arrived: bool) {
        report(&self.inbox, packet, arrived);
    }

    /// Hands the leadership to `successor`, or else to the voter that is furthest along.
    pub fn transfer_leadership(&self, successor: Option<u64>) {
        self.inbox.notify(successor.map_or(RaftEvent::TransferLeadership, RaftEvent::TransferLeadershipTo));
    }
}

fn report(inbox: &RaftInbox, packet: &RaftPacket, arrived: bool) {
    if packet.is_snapshot {
        inbox.notify(RaftEvent::SnapshotSent { node: packet.to, arrived });
    } else if !arrived {
        inbox.notify(RaftEvent::Unreachable { node: packet.to });
    }
}

impl RaftNode {
    /// Opens (or creates) the log in `directory` and starts the node's thread. The first outputs are the state of the
    /// last snapshot, if any, and the entries committed after it. Errors: Conflict if another process holds the
    /// directory, Corrupt if the log is damaged, Invalid if it belongs to another node or version.
    pub fn start(directory: &Path, config: RaftNodeConfig) -> Result<(RaftNode, mpsc::Receiver<LogOutput>), Error> {
        if config.id == 0 || config.tick.is_zero() {
            return Err(Error::invalid(format!(
                "a raft node needs an id and a tick above zero, not id {} and tick {:?}",
                config.id, config.tick
            )));
        }

        let counters = Arc::new(RaftWriteCounters::default());
        let log = RaftStorage::open(directory, config.id, counters.clone())?;
        let inbox = Arc::new(RaftInbox::default());
        let (sender, outputs) = mpsc::channel(OUTPUTS);
        let (outbox, packets) = mpsc::channel(PACKETS);
        let lost = inbox.clone();
        let directory = directory.to_path_buf();
        let core = RaftCore::new(log, config.id, config.seed)?;
        let status = watch::Sender::new(core.status());
        let failure = watch::Sender::new(None);
        let port = RaftPeerPort { inbox: inbox.clone(), status: status.subscribe(), failure: failure.subscribe() };

        let driver = RaftDriver {
            core,
            inbox: inbox.clone(),
            outputs: sender,
            send: Box::new(move |packet| {
                outbox.try_send(packet).unwrap_or_else(|refused| report(&lost, &refused.into_inner(), false));
            }),
            status,
            counters: counters.clone(),
            // If the free space is unknown, assume that there is enough; a full disk then shows as a write error.
            free: Box::new(move || ef_store::writable(&directory).unwrap_or(u64::MAX)),
        };

        let failed = |e| Error::new(ErrorCode::Unavailable, format!("cannot start the raft thread: {e}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(failed)?;
        let run = move || {
            // The consumer must not see the end of its outputs before the reason is known.
            let _outputs = driver.outputs.clone();
            or_abort(move || match runtime.block_on(driver.run(config.tick)) {
                Err(error) if error.kind == Some(ErrorKind::Expelled) => {
                    failure.send_replace(Some(error));
                    Ok(())
                }
                ended => ended,
            });
            inbox.end();
        };

        let thread = std::thread::Builder::new().name("raft".into()).spawn(run).map_err(failed)?;
        Ok((RaftNode { id: config.id, port, packets: Some(packets), counters, thread: Some(thread) }, outputs))
    }

    /// Returns the node's port, and the packets that the caller must deliver to the other nodes. Can be called once.
    pub fn connect(&mut self) -> (RaftPeerPort, mpsc::Receiver<RaftPacket>) {
        (self.port.clone(), self.packets.take().expect("a raft node is connected once"))
    }

    /// Proposes an entry in the node's current term.
    #[cfg(test)]
    pub fn propose_now(&self, data: Bytes) -> Result<(), Error> {
        let term = self.port.status.borrow().term;
        self.propose(term, data)
    }

    pub fn counts(&self) -> RaftWriteStats {
        self.counters.read()
    }

    /// Returns a function that reads the write statistics, even after the node has been moved.
    pub fn counter(&self) -> impl Fn() -> RaftWriteStats + Send + Sync + use<> {
        let counters = self.counters.clone();
        move || counters.read()
    }

    /// Stops the thread and waits for it, which takes at most one disk write. The directory is unlocked afterwards.
    /// Proposals that were not yet appended are lost.
    pub fn stop(self) {
        drop(self);
    }
}

impl DecisionLog for RaftNode {
    /// Proposes an entry to Raft. Besides the trait's errors, fails with NotLeader, or with Invalid if `data` is empty
    /// or larger than [`super::PROPOSAL_BYTES_MAX`].
    fn propose(&self, term: u64, data: Bytes) -> Result<(), Error> {
        self.port.inbox.propose(term, data)
    }

    /// Queues a log compaction without blocking. If several are queued, only the newest is kept.
    fn compact(&self, index: u64, state: Bytes) {
        self.port.inbox.compact(index, state);
    }

    fn as_replicated_log(&self) -> Option<&dyn ReplicatedLog> {
        Some(self)
    }
}

impl ReplicatedLog for RaftNode {
    fn is_sole_voter(&self) -> bool {
        self.port.status.borrow().members.voters.iter().eq([&self.id])
    }

    fn request_leadership_confirmation(&self, term: u64, round: u64) {
        self.port.inbox.notify(RaftEvent::Confirm { term, round });
    }

    fn reconfigure_members(&self, term: u64, members: LogMembers) {
        self.port.inbox.notify(RaftEvent::Reconfigure { term, members });
    }

    fn resign_leadership(&self, term: u64) {
        self.port.inbox.notify(RaftEvent::Resign { term });
    }
}

impl Drop for RaftNode {
    fn drop(&mut self) {
        self.port.inbox.stop();
        if let Some(thread) = self.thread.take() {
            thread.join().expect("a panic of the raft thread ends the process");
        }
    }
}

/// Runs `run`, and aborts the process if it fails or panics.
fn or_abort(run: impl FnOnce() -> Result<(), Error>) {
    // Unwind safety is not a concern: the process aborts after a panic.
    match catch_unwind(AssertUnwindSafe(run)) {
        Ok(Ok(())) => return,
        Ok(Err(error)) => tracing::error!(%error, "the replicated log cannot continue, so the process exits"),
        // The panic hook has already printed the details.
        Err(_) => tracing::error!("the replicated log has hit an internal error, so the process exits"),
    }
    std::process::abort();
}
