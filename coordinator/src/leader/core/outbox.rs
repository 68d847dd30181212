//! Collects the effects of one step of the leader in order, and holds back those that must wait for a commit.

use super::effects::{LeaderEffect, ProposalId, RequestId};
use crate::leader::mailbox::{LeaderResponse, SessionId};
use crate::meta::MetaCommand;
use ef_proto::error::Error;
use ef_proto::features::CLUSTER;
use ef_proto::ids::{JobId, WorkerId};
use ef_proto::rpc::{CoordinatorMessage, CoordinatorMessageBody};
use std::collections::{BTreeMap, HashMap};

/// The kinds of job events that the leader records, as `efctl events` shows them.
pub mod event_kind {
    pub const AUTOSCALE: &str = "AUTOSCALE";
    /// Rows or state were lost.
    pub const LOSS: &str = "LOSS";
    pub const REPLACE: &str = "REPLACE";
    pub const SITE: &str = "SITE";
    /// A stall has begun or ended.
    pub const STALL: &str = "WAIT";
}

/// The only way in which the leader's components act on the outside world.
#[derive(Default)]
pub struct Outbox {
    effects: Vec<LeaderEffect>,
    /// The term sent with messages to workers. None if this process is not the leader.
    fencing_term: Option<u64>,
    proposal_count: u64,
    /// API responses that wait until their command is committed to the replicated log.
    pending_responses: HashMap<ProposalId, (RequestId, LeaderResponse)>,
    /// Other effects that wait for a commit.
    deferred_effects: BTreeMap<ProposalId, LeaderEffect>,
}

impl Outbox {
    pub fn push(&mut self, effect: LeaderEffect) {
        self.effects.push(effect);
    }

    pub fn effects(&self) -> &[LeaderEffect] {
        &self.effects
    }

    pub fn take_effects(&mut self) -> Vec<LeaderEffect> {
        std::mem::take(&mut self.effects)
    }

    pub fn reply(&mut self, id: RequestId, result: Result<LeaderResponse, Error>) {
        self.push(LeaderEffect::Reply { id, result });
    }

    pub fn reply_if_error(&mut self, id: RequestId, result: Result<(), Error>) {
        if let Err(error) = result {
            self.reply(id, Err(error));
        }
    }

    pub fn set_fencing_term(&mut self, term: Option<u64>) {
        self.fencing_term = term;
    }

    pub fn send_to_worker(&mut self, worker: &WorkerId, session: SessionId, body: CoordinatorMessageBody) {
        let Some(term) = self.fencing_term else { return };
        self.push(LeaderEffect::SendToWorker {
            worker: worker.clone(),
            session,
            message: CoordinatorMessage { term, body },
        });
    }

    pub fn close_session(&mut self, session: SessionId) {
        self.push(LeaderEffect::CloseSession { session });
    }

    /// Proposes a command to the replicated log.
    pub fn propose(&mut self, command: MetaCommand) -> ProposalId {
        self.proposal_count += 1;
        let id = ProposalId(self.proposal_count);
        self.push(LeaderEffect::Propose { id, command });
        id
    }

    /// Proposes to add an entry to the job's events. `kind` is one of [`event_kind`].
    pub fn propose_job_event(&mut self, job_id: &JobId, kind: &str, message: String, now: u64) {
        self.propose(MetaCommand::Note { job: job_id.clone(), at_ms: now, kind: kind.into(), message });
    }

    /// Proposes a command, and sends `response` to the API caller once it is applied.
    pub fn propose_then_reply(&mut self, command: MetaCommand, request_id: RequestId, response: LeaderResponse) {
        let proposal = self.propose(command);
        self.pending_responses.insert(proposal, (request_id, response));
    }

    /// Proposes a command, and emits `effect` once it is applied. Only builds with cluster support may call this.
    pub fn propose_then_emit(&mut self, command: MetaCommand, effect: LeaderEffect) {
        let proposal = self.propose(command);
        self.deferred_effects.insert(proposal, effect);
    }

    pub fn pending_response(&self, proposal: ProposalId) -> Option<&LeaderResponse> {
        self.pending_responses.get(&proposal).map(|(_, response)| response)
    }

    /// Whether a new job with this name is proposed, but not committed yet.
    pub fn has_pending_job_named(&self, name: &str) -> bool {
        self.pending_responses.values().any(|(_, response)| {
            matches!(response, LeaderResponse::Submit(it) if it.revision == 0 && it.name == name && !JobId(it.job.clone()).is_preview())
        })
    }

    /// Emits what has waited for this proposal. If the command had no effect, the caller gets the error in `outcome`.
    pub fn emit_effects_waiting_for(&mut self, proposal: ProposalId, outcome: Result<(), Error>) {
        if CLUSTER {
            self.effects.extend(self.deferred_effects.remove(&proposal));
        }
        if let Some((request_id, response)) = self.pending_responses.remove(&proposal) {
            self.reply(request_id, outcome.map(|()| response));
        }
    }

    /// Drops what has waited for a proposal that will never be committed, and sends `error` to its caller.
    pub fn abandon_proposal(&mut self, proposal: ProposalId, error: Error) {
        self.deferred_effects.remove(&proposal);
        self.emit_effects_waiting_for(proposal, Err(error));
    }

    /// Forgets the term and all that waits for a commit. Proposal ids are never reused.
    pub fn reset_for_follower(self) -> Outbox {
        Outbox { effects: self.effects, proposal_count: self.proposal_count, ..Outbox::default() }
    }
}
