//! The part of the leader's loop that deals with other coordinators.
//!
//! Requests are linearizable: each is handled only after a majority has confirmed that this process was still the
//! leader when it arrived (Raft's ReadIndex). Requests that arrive during one confirmation share the next. The loop
//! also asks for a confirmation every second, and steps down if none comes, because a hung or full disk blocks Raft
//! itself.

use super::{LeaderLoop, MAILBOX_CAPACITY, RESULTS_CAPACITY, answers};
use crate::leader::core::{LeaderEvent, RequestId, not_leader};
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

/// The part of the replicated state that other tasks of this process watch, to keep the links to other coordinators and
/// the copy of the metadata in the state store up to date.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ReplicaView {
    /// The term in which this process is the leader.
    pub leading: Option<u64>,
    pub group: Arc<CoordinatorGroup>,
    /// The cluster's certificate authority.
    pub authority: Option<SealedAuthority>,
    /// Counts the changes that a restore from the state store could not derive from checkpoints.
    pub changes: u64,
}

/// The requests that wait until leadership is confirmed.
#[derive(Default)]
pub(super) struct Confirmations {
    /// The number of the latest round. A round is one request to the majority to confirm the leadership.
    round: u64,
    round_started_ms: u64,
    /// The requests of the unanswered round. None if there is no such round.
    current_round_requests: Option<Vec<LeaderEvent>>,
    next_round_requests: Vec<LeaderEvent>,
}

impl Confirmations {
    fn start_round(&mut self, now: u64) {
        self.round += 1;
        self.round_started_ms = now;
        self.current_round_requests = Some(std::mem::take(&mut self.next_round_requests));
    }

    pub(super) fn is_full(&self) -> bool {
        self.next_round_requests.len() >= MAILBOX_CAPACITY
    }
}

impl LeaderLoop {
    pub fn subscribe_to_replica_view(&mut self) -> watch::Receiver<ReplicaView> {
        self.view.get_or_insert_default().subscribe()
    }

    /// Sets the cluster's generation, which grows with each restore of the cluster from the state store. The leader
    /// stops once the store shows a later one.
    pub fn set_generation(&mut self, generation: u64) {
        self.stores = Arc::new(CheckpointStores::new(self.options.nonce).with_generation(generation));
    }

    /// Publishes the [`ReplicaView`]. The leader also changes Raft's members to the coordinators in the metadata.
    pub(super) fn publish_replica_view(&mut self) {
        let Some(view) = &self.view else { return };
        let meta = self.core.meta();
        let has_term_or_group_changed = view.borrow().leading != self.term || *view.borrow().group != meta.group;

        view.send_modify(|view| {
            view.leading = self.term;
            view.changes += 1;
            view.authority.clone_from(&meta.access.authority);
            if has_term_or_group_changed {
                view.group = Arc::new(meta.group.clone());
            }
        });

        if has_term_or_group_changed {
            self.reconfigure_raft_members_if_leader();
        }
    }

    fn reconfigure_raft_members_if_leader(&mut self) {
        let Some(term) = self.term else { return };
        let Some(log) = self.log.as_replicated_log() else { return };

        let group = &self.core.meta().group;
        let voters = group.list_node_ids_with_role(CoordinatorRole::Voter);
        let learners = group.list_node_ids_with_role(CoordinatorRole::Learner);
        log.reconfigure_members(term, LogMembers { voters, learners });
    }

    /// Handles a request once leadership is confirmed.
    pub(super) fn queue_request_until_confirmed(&mut self, request: LeaderEvent, now: u64) {
        self.confirmations.next_round_requests.push(request);
        self.advance_leadership_confirmation(now);
    }

    /// Starts a confirmation if one is needed, or steps down if the last one is overdue.
    pub(super) fn advance_leadership_confirmation(&mut self, now: u64) {
        let (Some(term), Some(log)) = (self.term, self.log.as_replicated_log()) else {
            // Only the leader of a replicated log has anything to confirm.
            return self.serve_requests_without_confirmation();
        };
        let waited_ms = now.saturating_sub(self.confirmations.round_started_ms);

        let is_round_open = self.confirmations.current_round_requests.is_some();
        if is_round_open {
            if waited_ms > CONFIRM_TIMEOUT_MS {
                tracing::warn!("the replicated log has not confirmed this coordinator's leadership for {waited_ms} ms");
                log.resign_leadership(term);
                self.step_down();
            }
            return;
        }

        // A sole voter is its own majority.
        if log.is_sole_voter() {
            return self.serve_requests_without_confirmation();
        }

        let has_waiting_requests = !self.confirmations.next_round_requests.is_empty();
        if has_waiting_requests || waited_ms >= CONFIRM_EVERY_MS {
            self.confirmations.start_round(now);
            log.request_leadership_confirmation(term, self.confirmations.round);
        }
    }

    fn serve_requests_without_confirmation(&mut self) {
        for request in std::mem::take(&mut self.confirmations.next_round_requests) {
            self.serve_request_once(request);
        }
    }

    pub(super) fn serve_confirmed_requests(&mut self, round: u64) {
        if round == self.confirmations.round
            && let Some(requests) = self.confirmations.current_round_requests.take()
        {
            for request in requests {
                self.serve_request_once(request);
            }
        }
        self.advance_leadership_confirmation((self.options.clock)());
    }

    /// Handles a request, unless it repeats one that has taken effect or still may.
    fn serve_request_once(&mut self, event: LeaderEvent) {
        let LeaderEvent::Request { id, request } = &event else { return self.step(event) };
        let id = *id;
        let key = self.pending_calls.get(&id).map(|call| call.caller.idempotency_key.clone()).unwrap_or_default();

        // Only the leader deduplicates, and only changes: one API call may send a lookup and then a change, both with
        // the same idempotency key.
        if key.is_empty() || self.term.is_none() || !request.needs_deduplication() {
            return self.step(event);
        }

        let result = match self.core.meta().answers.get(&key).and_then(answers::decode_stored_answer) {
            Some(response) => Ok(response),
            // Clients retry after this error code.
            None if self.has_earlier_attempt_pending(id, &key) => Err(Error::new(
                ErrorCode::NotLeader,
                "an earlier attempt of this request is still in progress; try again",
            )),
            None => return self.step(event),
        };
        self.reply_to_caller(id, result);
    }

    fn has_earlier_attempt_pending(&self, id: RequestId, idempotency_key: &str) -> bool {
        self.pending_calls
            .iter()
            .any(|(other_id, call)| *other_id < id && call.caller.idempotency_key == idempotency_key)
    }

    /// Ends this process's leadership. Results of background work of this term are discarded.
    pub(super) fn step_down(&mut self) {
        if self.term.take().is_none() {
            return;
        }

        tracing::info!("this coordinator is no longer the leader");
        self.unproposed.clear();
        self.step(LeaderEvent::BecameFollower);
        self.sessions.clear();
        // Running background tasks still hold the old channel, so their results never arrive.
        (self.result_sender, self.result_receiver) = mpsc::channel(RESULTS_CAPACITY);
        // Keep the round number, so that a late confirmation cannot match a future round.
        self.confirmations = Confirmations { round: self.confirmations.round, ..Confirmations::default() };
        for (_, call) in self.pending_calls.drain() {
            // The caller may have disconnected.
            let _ = call.reply.send(Err(if call.may_have_effect { Error::outcome_unknown() } else { not_leader() }));
        }
        self.publish_replica_view();
    }
}

/// Whether a command is the routine progress of a running job, which is not worth publishing.
pub(super) fn is_routine_job_progress(command: &MetaCommand) -> bool {
    use MetaCommand::{Complete, Note, Reserve, Retire, Totals};
    matches!(command, Complete { .. } | Reserve { .. } | Retire { .. } | Note { .. } | Totals { .. })
}
