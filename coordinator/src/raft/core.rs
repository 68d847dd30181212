//! One Raft node as a state machine around raft-rs: [`RaftCore::step`] takes an event, and [`RaftCore::advance`] does
//! the resulting work. Time is counted in ticks, randomness comes from a seed, and the storage is an argument.
//!
//! `advance` handles one `Ready` of raft-rs in the order that safety requires:
//!   1. a leader's messages are sent, so followers can write in parallel with us;
//!   2. a snapshot from the leader, new entries and the hard state (term, vote, commit index) are written in ONE batch
//!      and synced; no other node may learn of the entries or of the vote before that;
//!   3. the snapshot and then the committed entries are delivered; committed means on the disks of a majority;
//!   4. a follower's or candidate's messages are sent, since they refer to what is now on disk;
//!   5. raft-rs is notified, and returns what has become committed. The commit index is written (without a sync: a
//!      lost commit index is recovered from the entries, which are synced), then messages and entries are handled as before.

use super::log::{RaftLogStorage, RaftWrite};
use super::{logger, membership};
use crate::log::{LogMembers, LogOutput};
use bytes::Bytes;
use ef_proto::error::{Error, ErrorCode, ErrorKind};
use raft::prelude::{ConfChangeV2, Entry, EntryType, Message, MessageType, RawNode, Snapshot};
use raft::{SnapshotStatus, StateRole};
use raft_prost::Message as _;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::VecDeque;
use std::ops::Range;

/// Maximum bytes of entries that wait for a majority.
const UNCOMMITTED_BYTES: usize = 16 << 20;
/// Maximum bytes of committed entries in memory at once, and of entries in one message to a follower.
const READ_BYTES: u64 = 1 << 20;
/// Ticks without a leader before an election. Two elections fit into 30 ticks.
const ELECTION_TICKS: Range<usize> = 10..15;

/// An input to a Raft node. Those with a `term` are ignored unless the node is the leader of that term.
#[derive(Clone, Debug)]
pub enum RaftEvent {
    Tick,
    /// The bytes of a [`RaftPacket`] from another node.
    Received(Bytes),
    /// A packet could not be delivered to this node.
    Unreachable {
        node: u64,
    },
    /// The outcome of sending a packet with a snapshot.
    SnapshotSent {
        node: u64,
        arrived: bool,
    },
    /// Appends an entry, which must fit into [`RaftCore::proposal_capacity`].
    Propose {
        term: u64,
        data: Bytes,
    },
    Confirm {
        term: u64,
        round: u64,
    },
    Reconfigure {
        term: u64,
        members: LogMembers,
    },
    Resign {
        term: u64,
    },
    /// Hands the leadership to the voter that is furthest along.
    TransferLeadership,
    TransferLeadershipTo(u64),
    Compact {
        index: u64,
        state: Bytes,
    },
}

/// A message for another node. It may be lost, delayed or duplicated.
#[derive(Clone, Debug)]
pub struct RaftPacket {
    pub to: u64,
    pub bytes: Bytes,
    /// The sender must report the outcome with [`RaftEvent::SnapshotSent`], or the node waits for it forever.
    pub is_snapshot: bool,
}

/// What a Raft node knows about its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    pub leader: Option<u64>,
    pub members: LogMembers,
    pub committed: u64,
    pub applied: u64,
}

/// One node of a Raft group.
pub struct RaftCore<S: RaftLogStorage> {
    raft: RawNode<S>,
    random: SmallRng,
    election_ticks: usize,
    leadership: Option<Leadership>,
    /// The index of the last entry that has been delivered.
    delivered: u64,
    outputs: Vec<LogOutput>,
}

/// The state of a leader that has announced itself to its consumer.
struct Leadership {
    term: u64,
    wanted: Option<LogMembers>,
    /// Confirmed rounds with the index up to which entries must be delivered first.
    reads: VecDeque<(u64, u64)>,
    is_snapshot_requested: bool,
}

impl<S: RaftLogStorage> RaftCore<S> {
    /// The first outputs are the log's snapshot, if there is one, and the committed entries after it.
    pub fn new(log: S, id: u64, seed: u64) -> Result<RaftCore<S>, Error> {
        let delivered = log.snapshot_index();
        let config = raft::Config {
            id,
            heartbeat_tick: 1,
            election_tick: ELECTION_TICKS.start,
            max_election_tick: ELECTION_TICKS.end,
            applied: delivered,
            max_size_per_msg: READ_BYTES,
            max_inflight_msgs: 64,
            max_uncommitted_size: UNCOMMITTED_BYTES as u64,
            max_committed_size_per_ready: READ_BYTES,
            check_quorum: true,
            pre_vote: true,
            ..raft::Config::default()
        };

        let mut outputs = Vec::new();
        if delivered > 0 {
            outputs.push(LogOutput::Restored { index: delivered, data: log.snapshot_data()?.into() });
        }

        let raft = RawNode::new(&config, log, &logger::to_tracing())
            .map_err(|e| Error::invalid(format!("cannot start raft node {id}: {e}")))?;
        let mut random = SmallRng::seed_from_u64(seed);
        let election_ticks = random.random_range(ELECTION_TICKS);
        Ok(RaftCore { raft, random, election_ticks, leadership: None, delivered, outputs })
    }

    pub fn status(&self) -> RaftStatus {
        let raft = &self.raft.raft;
        RaftStatus {
            term: raft.term,
            leader: Some(raft.leader_id).filter(|leader| *leader != raft::INVALID_ID),
            members: membership::members(&raft.prs().conf().to_conf_state()),
            committed: raft.raft_log.committed,
            applied: self.delivered,
        }
    }

    /// How many bytes may be proposed now. raft-rs would drop more, and all proposals during a leadership transfer.
    pub fn proposal_capacity(&self) -> usize {
        match self.raft.raft.lead_transferee {
            Some(_) => 0,
            None => UNCOMMITTED_BYTES.saturating_sub(self.raft.raft.uncommitted_size()),
        }
    }

    /// The bytes that the next [`RaftCore::advance`] writes. None if it has nothing to do in the storage.
    pub fn unwritten_bytes(&self) -> Option<usize> {
        let entries = self.raft.raft.raft_log.unstable_entries().iter().map(|entry| entry.data.len());
        self.raft.has_ready().then(|| entries.chain(self.raft.snap().map(|snapshot| snapshot.data.len())).sum())
    }

    /// Whether [`RaftCore::advance`] has work to do.
    pub fn has_work(&self) -> bool {
        self.raft.has_ready() || !self.outputs.is_empty()
    }

    /// Starts an election at once if this node is the only voter, because there is no other leader to wait for.
    pub fn campaign_if_alone(&mut self) -> Result<(), Error> {
        if self.status().members.voters.into_iter().eq([self.raft.raft.id]) {
            self.raft.campaign().map_err(|e| internal("start an election", &e))
        } else {
            Ok(())
        }
    }

    /// Handles one event. After an error the node must stop.
    pub fn step(&mut self, event: RaftEvent) -> Result<(), Error> {
        let led = self.leadership.as_ref().map(|leadership| leadership.term);
        match event {
            RaftEvent::Tick => self.tick(),
            RaftEvent::Received(bytes) => self.receive(&bytes)?,
            RaftEvent::Unreachable { node } => self.raft.report_unreachable(node),
            RaftEvent::SnapshotSent { node, arrived } => {
                self.raft.report_snapshot(node, if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure });
            }
            RaftEvent::Propose { term, .. }
            | RaftEvent::Confirm { term, .. }
            | RaftEvent::Reconfigure { term, .. }
            | RaftEvent::Resign { term }
                if led != Some(term) => {}
            RaftEvent::Propose { data, .. } => {
                self.raft.propose(Vec::new(), Vec::from(data)).map_err(|e| internal("append a proposal", &e))?;
            }
            RaftEvent::Confirm { round, .. } => self.raft.read_index(round.to_be_bytes().into()),
            RaftEvent::Reconfigure { members, .. } => {
                self.leadership.iter_mut().for_each(|leadership| leadership.wanted = Some(members.clone()));
            }
            RaftEvent::Resign { term } => self.raft.raft.become_follower(term, raft::INVALID_ID),
            RaftEvent::TransferLeadership => self.transfer_leadership(),
            RaftEvent::TransferLeadershipTo(node) if led.is_some() => self.raft.transfer_leader(node),
            RaftEvent::TransferLeadershipTo(_) => {}
            RaftEvent::Compact { index, state } => {
                let delivered = self.delivered;
                assert!(
                    index <= delivered,
                    "cannot compact up to index {index}: only entries up to {delivered} have been delivered"
                );
                self.raft.mut_store().compact(index, &state)?;
            }
        }

        self.watch_leadership();
        Ok(())
    }

    fn tick(&mut self) {
        // raft-rs draws its election timeout from the thread's generator, so replace it with a reproducible one.
        if self.raft.raft.election_elapsed == 0 {
            self.election_ticks = self.random.random_range(ELECTION_TICKS);
        }
        self.raft.raft.set_randomized_election_timeout(self.election_ticks);
        self.raft.tick();
        self.reconfigure();
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let Ok(message) =
            Message::decode(bytes).inspect_err(|error| tracing::warn!(%error, "cannot decode a raft message"))
        else {
            return Ok(());
        };

        // A heartbeat commits only entries that this node has acknowledged. raft-rs panics if they are missing.
        let term = self.raft.raft.term;
        let last = self.raft.raft.raft_log.last_index();
        if message.get_msg_type() == MessageType::MsgHeartbeat && message.term >= term && message.commit > last {
            let message = format!(
                "this data directory is an old copy: its log ends at entry {last}, but this coordinator has acknowledged \
                 entry {}; empty the directory and join again with the same --id",
                message.commit
            );
            return Err(Error::new(ErrorCode::Conflict, message).or_kind(ErrorKind::Expelled));
        }

        if let Err(error) = self.raft.step(message) {
            tracing::debug!(%error, "ignoring a raft message");
        }
        Ok(())
    }

    fn transfer_leadership(&mut self) {
        let Some(leadership) = &self.leadership else { return };
        let raft = &self.raft.raft;
        let voters = self.status().members.voters;
        let is_wanted = |node: &u64| leadership.wanted.as_ref().is_none_or(|wanted| wanted.voters.contains(node));
        let others = voters.into_iter().filter(|node| *node != raft.id && is_wanted(node));
        let best = others.max_by_key(|node| raft.prs().get(*node).map(|peer| (peer.matched, peer.recent_active)));
        best.into_iter().for_each(|node| self.raft.transfer_leader(node));
    }

    /// Takes the next step towards the wanted members.
    fn reconfigure(&mut self) {
        self.watch_leadership();
        let raft = &self.raft.raft;
        let Some(leadership) = self.leadership.as_mut().filter(|_| !raft.has_pending_conf()) else { return };
        let Some(wanted) = leadership.wanted.as_ref().filter(|_| raft.lead_transferee.is_none()) else { return };
        let current = raft.prs().conf().to_conf_state();
        let Some(change) = membership::next_change(&current, wanted) else { return };
        if self.raft.store().snapshot_index() == 0 {
            // The first voter is in no entry, so a new node must not be sent the log from its start.
            if !std::mem::replace(&mut leadership.is_snapshot_requested, true) {
                self.outputs.push(LogOutput::SnapshotWanted { index: self.delivered });
            }
            return;
        }

        // A leader never removes itself: it lets a successor do that, adding the successor first if need be.
        let mut staying = wanted.clone();
        let change = match staying.voters.insert(raft.id) {
            true if current.voters.iter().any(|node| wanted.voters.contains(node)) => {
                return self.transfer_leadership();
            }
            true => membership::next_change(&current, &staying),
            false => Some(change),
        };

        if let Some(Err(error)) = change.map(|change| self.raft.propose_conf_change(Vec::new(), change)) {
            tracing::debug!(%error, "a change of the raft members is postponed");
        }
    }

    /// Writes, sends and delivers what the events so far have caused, or a bounded part of it. Returns the outputs for
    /// the log's consumer. After an error the node must stop.
    pub fn advance(&mut self, send: &mut dyn FnMut(RaftPacket)) -> Result<Vec<LogOutput>, Error> {
        let mut send = |messages: Vec<Message>| {
            for message in messages {
                let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
                send(RaftPacket { to: message.to, bytes: message.encode_to_vec().into(), is_snapshot });
            }
        };

        if self.raft.has_ready() {
            let mut ready = self.raft.ready();
            send(ready.take_messages());

            let snapshot = Some(ready.snapshot().clone()).filter(|snapshot| !snapshot.is_empty());
            let write = RaftWrite { snapshot: snapshot.as_ref(), entries: ready.entries(), hard_state: ready.hs() };
            self.raft.mut_store().save(write, ready.must_sync())?;

            if let Some(Snapshot { data, metadata }) = snapshot {
                self.delivered = metadata.unwrap_or_default().index;
                self.outputs.push(LogOutput::Restored { index: self.delivered, data: data.into() });
            }
            self.deliver(ready.take_committed_entries())?;
            send(ready.take_persisted_messages());
            let reads = ready.take_read_states();

            let mut light = self.raft.advance_append(ready);
            if let Some(commit) = light.commit_index() {
                self.raft.mut_store().commit(commit)?;
            }
            send(light.take_messages());
            self.deliver(light.take_committed_entries())?;
            self.raft.advance_apply_to(self.delivered);
            self.release_reads(reads);
        }

        self.watch_leadership();
        Ok(std::mem::take(&mut self.outputs))
    }

    fn deliver(&mut self, entries: Vec<Entry>) -> Result<(), Error> {
        for Entry { entry_type, index, term, data, .. } in entries {
            self.delivered = index;
            if entry_type == EntryType::EntryConfChangeV2 as i32 {
                let damaged = |e| Error::corrupt(format!("raft entry {index} cannot be decoded: {e}"));
                let change = ConfChangeV2::decode(&data[..]).map_err(damaged)?;
                let members = self.raft.apply_conf_change(&change).map_err(|e| internal("change its members", &e))?;
                tracing::info!(voters = ?members.voters, learners = ?members.learners, "the raft members have changed");
                self.raft.mut_store().set_members(index, members)?;
                self.outputs.push(LogOutput::SnapshotWanted { index });
            } else if !data.is_empty() {
                self.outputs.push(LogOutput::Applied { index, term, data: data.into() });
            } else if term == self.raft.raft.term
                && self.raft.raft.state == StateRole::Leader
                && self.leadership.is_none()
            {
                // Announce leadership only now that this leader's first entry is committed, which guarantees that all
                // entries of earlier leaders have been delivered.
                tracing::info!(term, "this node is now the leader of the replicated log");
                let reads = VecDeque::new();
                self.leadership = Some(Leadership { term, wanted: None, reads, is_snapshot_requested: false });
                self.outputs.push(LogOutput::Leader { term });
            }
        }
        Ok(())
    }

    fn release_reads(&mut self, confirmed: Vec<raft::ReadState>) {
        let Some(leadership) = &mut self.leadership else { return };
        let round = |read: raft::ReadState| Some((read.index, u64::from_be_bytes(read.request_ctx.try_into().ok()?)));
        leadership.reads.extend(confirmed.into_iter().filter_map(round));
        while let Some((_, round)) = leadership.reads.pop_front_if(|(index, _)| *index <= self.delivered) {
            self.outputs.push(LogOutput::Confirmed { round });
        }
    }

    /// Notifies the consumer if this node has lost the leadership.
    fn watch_leadership(&mut self) {
        let term = self.raft.raft.term;
        let role = self.raft.raft.state;
        if self.leadership.take_if(|led| led.term != term || role != StateRole::Leader).is_some() {
            tracing::warn!(term, "this node has lost the leadership of the replicated log");
            self.outputs.push(LogOutput::Follower { term });
        }
    }
}

fn internal(what: &str, error: &raft::Error) -> Error {
    Error::new(ErrorCode::Internal, format!("raft cannot {what}: {error}"))
}
