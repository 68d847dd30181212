//! Greets the peers twice a second, keeps the [`GroupSummary`] current, and follows changes of the replicated state.

use super::identity::{MemberFile, MemberStage};
use super::listing::GroupFacts;
use super::peers::CALL;
use super::{GroupMember, GroupParts, lock, upkeep};
use crate::group_summary::{GroupSummary, LeaderRoute};
use crate::leader::ReplicaView;
use crate::raft::RaftStatus;
use ef_proto::error::Error;
use ef_proto::wire::generated::peers::{Greeting, PeerStatus};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};

const GREETING: Duration = Duration::from_millis(500);

/// How long a new coordinator waits for the leader before each warning.
const WELCOME: Duration = Duration::from_secs(10);

/// Warns for as long as a new coordinator has not received the cluster's state.
pub async fn await_welcome(member: Arc<GroupMember>) {
    let mut raft = member.parts.raft.status.clone();
    while timeout(WELCOME, raft.wait_for(|status| !status.members.voters.is_empty())).await.is_err() {
        tracing::warn!(
            "this coordinator has not received the cluster's state yet; check that it and the leader reach each other at \
             their --advertise addresses, which is {} for this one",
            member.parts.process.address
        );
    }
}

pub async fn run(member: Arc<GroupMember>) {
    let mut replica = member.parts.replica.clone();
    let mut raft = member.parts.raft.status.clone();
    let mut greetings = JoinSet::new();
    let mut changes = JoinSet::new();
    let mut ticks = interval(GREETING);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut stage = member.parts.identity.file.stage;
    let mut logged = None;
    loop {
        let has_peers = !member.replica().group.members.is_empty();
        tokio::select! {
            Ok(()) = replica.changed() => {}
            Ok(()) = raft.changed() => {}
            Some(_) = greetings.join_next() => {}
            // A single coordinator has no peers to greet.
            _ = ticks.tick(), if has_peers => {
                member.greet_all(&mut greetings);
                member.hand_over_if_unfit();
            }
            else => return,
        }

        let replica = member.replica();
        let failure = member.follow(&replica, &mut stage).err();
        if let Some(error) = failure.as_ref().filter(|_| failure != logged) {
            tracing::error!(%error, "cannot apply a change of the cluster's coordinators or certificates");
        }

        logged = failure;
        member.publish();
        // A change that fails is proposed again if it is still due.
        while changes.try_join_next().is_some() {}

        let may_promote = !member.is_site() || !replica.group.parent.is_empty();
        let change = replica
            .leading
            .filter(|_| changes.is_empty())
            .and_then(|_| member.facts(|it| upkeep::next_change(it, may_promote)));
        if let Some(change) = change {
            let member = member.clone();
            changes.spawn(async move { member.change(change).await });
        }
    }
}

impl GroupMember {
    pub(super) fn status(&self) -> PeerStatus {
        let raft = self.parts.raft.status.borrow().clone();
        let process = self.parts.process.clone();
        PeerStatus {
            version: process.version,
            feature_level: process.feature_level,
            hosts: process.hosts,
            committed: raft.committed,
            applied: raft.applied,
            health: Some(self.measure_health().encode_to_vec()),
            leading_term: self.replica().leading.unwrap_or(0),
            address: process.address,
            lacks_audit_lines: self.audit().missing_after().is_some(),
            suspends_credentials: self.parts.hold.is_active(),
        }
    }

    fn greet_all(self: &Arc<GroupMember>, greetings: &mut JoinSet<()>) {
        let group = self.replica().group;
        let mut peers = lock(&self.peers);
        peers.retain(|node, _| !group.retired.contains(node));
        for node in group.members.keys().copied().filter(|node| *node != self.node()) {
            if !std::mem::replace(&mut peers.entry(node).or_default().is_being_greeted, true) {
                let member = self.clone();
                greetings.spawn(async move {
                    if !member.greet(node).await && member.parts.raft.status.borrow().leader.is_none() {
                        member.search_seeds(node).await;
                    }
                    lock(&member.peers).entry(node).and_modify(|peer| peer.is_being_greeted = false);
                });
            }
        }
    }

    /// Exchanges statuses with a peer, and returns whether it has answered.
    pub(super) async fn greet(&self, node: u64) -> bool {
        let own = self.status();
        let committed = own.committed;
        let greeting = Greeting { envelope: self.envelope(node), status: Some(own) };
        let answer = self.call(node, CALL, async |mut peer| peer.greet(greeting).await).await;
        let name = self.replica().group.members.get(&node).map(|record| record.name.clone()).unwrap_or_default();
        let mut peers = lock(&self.peers);
        let peer = peers.entry(node).or_default();
        let was_reachable = std::mem::replace(&mut peer.is_reachable, answer.is_ok());

        match answer {
            Ok(status) => {
                if !was_reachable {
                    tracing::info!("coordinator `{name}` answers");
                }
                (peer.behind, peer.seen_at_ms) = (committed.saturating_sub(status.applied), (self.parts.clocks.wall)());
                peer.status = Some(status);
                peer.failure.clear();
            }
            Err(error) => {
                if peer.failure.is_empty() {
                    tracing::warn!(%error, "coordinator `{name}` does not answer");
                }
                peer.failure = error.message;
            }
        }
        peer.is_reachable
    }

    /// Applies to this process what the replicated state records about it.
    fn follow(&self, replica: &ReplicaView, stage: &mut MemberStage) -> Result<(), Error> {
        let parts = &self.parts;
        let group = &replica.group;
        let own = parts.settings.state.trim_end_matches('/');
        let shared = &group.state;
        if group.members.len() > 1 && own != shared {
            self.fail(Error::invalid(format!("--state-dir is `{own}`, but the cluster's coordinators use `{shared}`")));
        }
        if *stage != MemberStage::Member && group.members.contains_key(&self.node()) {
            MemberFile { stage: MemberStage::Member, ..parts.identity.file.clone() }.save(&parts.data_dir)?;
            *stage = MemberStage::Member;
        }

        let Some(security) = &parts.security else { return Ok(()) };
        group.members.values().try_for_each(|member| security.add_hosts(&member.process.hosts))?;
        replica.authority.iter().try_for_each(|recorded| security.install_sealed(&parts.identity.key, recorded))
    }

    /// The Raft node's status with the actual leader. A node whose disk is full is stalled, and learns of no election.
    fn read_raft_status(&self) -> RaftStatus {
        let mut raft = self.parts.raft.status.borrow().clone();
        if raft.leader == Some(self.node()) && raft.members.voters.len() > 1 && self.replica().leading.is_none() {
            raft.leader = None;
        }

        for (node, peer) in lock(&self.peers).iter().filter(|(_, peer)| peer.is_reachable) {
            if let Some(status) = peer.status.as_ref().filter(|status| status.leading_term > raft.term) {
                raft.term = status.leading_term;
                raft.leader = Some(*node);
            }
        }
        raft
    }

    fn facts<T>(&self, read: impl FnOnce(&GroupFacts<'_>) -> T) -> T {
        let group = self.replica().group;
        let raft = self.read_raft_status();
        let health = (group.members.len() > 1).then(|| self.measure_health());
        let GroupParts { identity, process, .. } = &self.parts;

        read(&GroupFacts {
            node: self.node(),
            name: &identity.name,
            process,
            health,
            group: &group,
            raft: &raft,
            peers: &lock(&self.peers),
        })
    }

    pub(super) fn publish(&self) {
        let replica = self.replica();
        let raft = self.read_raft_status();
        let other = raft.leader.filter(|leader| *leader != self.node()).and_then(|leader| self.address_of(leader));
        let route = match other {
            Some(address) => LeaderRoute::To { address, term: raft.term },
            None if replica.leading.is_some() || raft.members.voters.iter().eq([&self.node()]) => LeaderRoute::Here,
            None => LeaderRoute::Unknown,
        };
        let staying = || replica.group.staying().map(|(_, member)| &member.process);

        let now = GroupSummary {
            route,
            uses_tls: self.parts.settings.uses_tls,
            addresses: staying().map(|process| process.address.as_str()).collect::<Vec<_>>().join(","),
            hosts: staying().flat_map(|process| process.hosts.clone()).collect(),
            listing: self.facts(|facts| facts.listing((self.parts.clocks.wall)())),
            copy_failure: lock(&self.copy_failure).clone(),
            copied_audit_index: *lock(&self.copied_audit_index),
        };

        // Thousands of streams watch the route, so they are not woken for the rest.
        self.summary.send_if_modified(|known| {
            let before = std::mem::replace(known, now);
            (&before.route, &before.addresses) != (&known.route, &known.addresses)
        });
    }
}
