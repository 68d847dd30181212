//! The part of the leader's loop that deals with other coordinators.
//!
//! Requests are linearizable: each is handled only after a majority has confirmed that this process was still the leader
//! when it arrived (Raft's ReadIndex). Requests that arrive during one confirmation share the next. The loop also asks
//! for a confirmation every second, and steps down if none comes, because a hung or full disk blocks Raft itself.

use super::{LeaderLoop, MAILBOX, RESULTS, answers};
use crate::leader::core::{LeaderEffect, LeaderEvent, not_leader};
use crate::leader::mailbox::LeaderRequest;
use crate::leader::stores::CheckpointStores;
use crate::log::LogMembers;
use crate::meta::MetaCommand;
use crate::meta::access::SealedAuthority;
use crate::meta::group::{CoordinatorGroup, CoordinatorRole};
use ef_proto::error::{Error, ErrorCode};
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

const CONFIRM_EVERY_MS: u64 = 1_000;
const CONFIRM_TIMEOUT_MS: u64 = 3_000;

/// What this process's copy of the replicated state means for its links to other coordinators and to the state store.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReplicaView {
    /// The term in which this process is the leader.
    pub leading: Option<u64>,
    pub group: Arc<CoordinatorGroup>,
    pub authority: Option<SealedAuthority>,
    /// Counts the changes that a restore from the state store could not derive from checkpoints.
    pub changes: u64,
}

/// The requests that wait until leadership is confirmed.
#[derive(Default)]
pub(super) struct Confirmations {
    round: u64,
    asked_ms: u64,
    /// The requests of the unanswered round. None if there is no such round.
    asked: Option<Vec<LeaderEvent>>,
    later: Vec<LeaderEvent>,
}

impl Confirmations {
    pub(super) fn is_full(&self) -> bool {
        self.later.len() >= MAILBOX
    }
}

impl LeaderLoop {
    pub fn view(&mut self) -> watch::Receiver<ReplicaView> {
        self.view.get_or_insert_default().subscribe()
    }

    /// Makes the leader stop once the state store shows a later generation of the cluster.
    pub fn set_generation(&mut self, generation: u64) {
        self.stores = Arc::new(CheckpointStores::new(self.options.nonce).with_generation(generation));
    }

    /// Publishes the replicated state, and makes the Raft group follow its coordinators.
    pub(super) fn publish_view(&mut self) {
        let Some(view) = &self.view else { return };
        let meta = self.core.meta();
        let is_new = view.borrow().leading != self.term || *view.borrow().group != meta.group;
        view.send_modify(|view| {
            (view.leading, view.changes) = (self.term, view.changes + 1);
            view.authority.clone_from(&meta.access.authority);
            if is_new {
                view.group = Arc::new(meta.group.clone());
            }
        });

        if let (Some(term), Some(log), true) = (self.term, self.log.replicated(), is_new) {
            let [voters, learners] =
                [CoordinatorRole::Voter, CoordinatorRole::Learner].map(|role| meta.group.nodes(role));
            log.reconfigure(term, LogMembers { voters, learners });
        }
    }

    /// Handles a request once leadership is confirmed.
    pub(super) fn admit(&mut self, request: LeaderEvent, now: u64) {
        self.confirmations.later.push(request);
        self.confirm(now);
    }

    /// Starts a confirmation if one is needed, or steps down if the last one is overdue.
    pub(super) fn confirm(&mut self, now: u64) {
        let waiting = &mut self.confirmations;
        let log = self.log.replicated().filter(|log| !log.is_sole_voter() || waiting.asked.is_some());
        let (Some(term), Some(log)) = (self.term, log) else {
            return std::mem::take(&mut waiting.later).into_iter().for_each(|request| self.serve(request));
        };

        let waited_ms = now.saturating_sub(waiting.asked_ms);
        if waiting.asked.is_some() && waited_ms > CONFIRM_TIMEOUT_MS {
            tracing::warn!("the replicated log has not confirmed this coordinator's leadership for {waited_ms} ms");
            log.resign(term);
            self.step_down();
        } else if waiting.asked.is_none() && (!waiting.later.is_empty() || waited_ms >= CONFIRM_EVERY_MS) {
            (waiting.round, waiting.asked_ms) = (waiting.round + 1, now);
            waiting.asked = Some(std::mem::take(&mut waiting.later));
            log.confirm(term, waiting.round);
        }
    }

    pub(super) fn confirmed(&mut self, round: u64) {
        let is_current = round == self.confirmations.round;
        let requests = self.confirmations.asked.take_if(|_| is_current);
        requests.into_iter().flatten().for_each(|request| self.serve(request));
        self.confirm((self.options.clock)());
    }

    /// Handles a request, unless it repeats one that has taken effect or still may.
    fn serve(&mut self, event: LeaderEvent) {
        let LeaderEvent::Request { id, request } = &event else { return self.step(event) };
        let id = *id;
        let key = self.replies.get(&id).map(|call| call.caller.idempotency_key.clone()).unwrap_or_default();

        // One call may make several requests, such as a lookup before its change.
        if key.is_empty() || self.term.is_none() || !is_change(request) {
            return self.step(event);
        }

        let is_twin = |(other, call): (&_, &super::PendingCall)| *other < id && call.caller.idempotency_key == key;
        let result = match self.core.meta().answers.get(&key).and_then(answers::load) {
            Some(response) => Ok(response),
            // Clients retry after this error code.
            None if self.replies.iter().any(is_twin) => Err(Error::new(
                ErrorCode::NotLeader,
                "an earlier attempt of this request is still in progress; try again",
            )),
            None => return self.step(event),
        };
        self.execute(LeaderEffect::Reply { id, result }, None);
    }

    /// Ends this process's leadership. Results of background work of this term are discarded.
    pub(super) fn step_down(&mut self) {
        if self.term.take().is_none() {
            return;
        }

        tracing::info!("this coordinator is no longer the leader");
        self.unproposed.clear();
        self.step(LeaderEvent::Follower);
        self.sessions.clear();
        self.results = mpsc::channel(RESULTS);
        self.confirmations = Confirmations { round: self.confirmations.round, ..Confirmations::default() };
        for (_, call) in self.replies.drain() {
            // The caller may have disconnected.
            let _ = call.reply.send(Err(if call.may_have_effect { Error::outcome_unknown() } else { not_leader() }));
        }
        self.publish_view();
    }
}

fn is_change(request: &LeaderRequest) -> bool {
    use LeaderRequest::*;
    matches!(
        request,
        Submit(_)
            | Preview(_)
            | StopJob(_)
            | CancelJob(_)
            | RescaleJob(_)
            | CreateSavepoint(_)
            | DisposeSavepoint(_)
            | CordonWorker(_)
            | DrainWorker(_)
            | DeleteWorker(_)
            | DeleteSite(_)
    )
}

/// Whether a command is the routine progress of a running job, which is not worth publishing.
pub(super) fn is_routine(command: &MetaCommand) -> bool {
    use MetaCommand::{Complete, Note, Reserve, Retire, Totals};
    matches!(command, Complete { .. } | Reserve { .. } | Retire { .. } | Note { .. } | Totals { .. })
}
