//! The leader's part in a cluster of several coordinators: changes of the members, stepping down, and what a successor
//! must know.

use super::{LeaderCore, ProposalId, RequestId};
use crate::leader::mailbox::{LeaderRequest, LeaderResponse};
use crate::meta::access::TokenGrant;
use crate::meta::{MetaCommand, RunTotals, StoredAnswer};
use ef_proto::error::{Error, ErrorCode};
use ef_proto::features::CLUSTER;
use ef_proto::ids::JobId;
use ef_tls::MemberRole;

/// How much longer than the heartbeat timeout a new leader waits for workers, which must first notice that the old
/// leader is silent.
const FAILOVER_MS: u64 = 5_000;

/// The error for a request to a coordinator that is not the leader. The request has had no effect.
pub fn not_leader() -> Error {
    Error::new(ErrorCode::NotLeader, "this coordinator is not the leader; try again")
}

impl LeaderCore {
    /// Whether all coordinators can apply the commands of this feature level.
    pub fn supports(&self, feature_level: u32) -> bool {
        CLUSTER && self.meta.group.feature_level() >= feature_level
    }

    /// How long a new leader waits for the workers of running jobs.
    pub(super) fn reconnect_timeout_ms(&self) -> u64 {
        self.config.heartbeat_timeout_ms + if self.supports(1) { FAILOVER_MS } else { 0 }
    }

    pub(super) fn group_request(&mut self, id: RequestId, request: LeaderRequest) -> Result<(), Error> {
        let response = match request {
            LeaderRequest::CheckCoordinatorToken { token, hash, at_ms } => {
                let found = self.token(&token)?;
                found.check(&hash, at_ms)?;
                if !matches!(found.grants, TokenGrant::Join { role: MemberRole::Coordinator, .. }) {
                    let message = format!(
                        "token `{token}` does not let a coordinator join; `efctl token create --role coordinator` creates one"
                    );
                    return Err(Error::new(ErrorCode::Denied, message));
                }
                LeaderResponse::Done
            }
            LeaderRequest::ChangeGroup { change, dry_run } => {
                self.meta.group.check(&change, &self.meta.access)?;
                if !dry_run {
                    self.propose_and_reply(MetaCommand::Group(change), id, LeaderResponse::Done);
                    return Ok(());
                }
                LeaderResponse::Done
            }
            LeaderRequest::Metadata => LeaderResponse::Metadata(Box::new(self.meta.clone())),
            other => unreachable!("{other:?} is not about the coordinators"),
        };

        self.reply(id, Ok(response));
        Ok(())
    }

    /// Answers a request while this coordinator is not the leader. It still recognizes callers, so that it can report on
    /// itself. It refuses only the tokens that it knows, because its state may be behind.
    pub(super) fn answer_as_follower(&mut self, id: RequestId, request: &LeaderRequest) {
        let known = match request {
            LeaderRequest::Authenticate { token, hash, at_ms } if CLUSTER => {
                let is_known = self.token(token).is_ok_and(|known| known.hash == *hash);
                is_known.then(|| self.authenticate(token, hash, *at_ms).map(LeaderResponse::Caller))
            }
            _ => None,
        };
        self.reply(id, known.unwrap_or_else(|| Err(not_leader())));
    }

    /// Disconnects workers and sites, and forgets everything but the replicated state.
    pub(super) fn step_down(&mut self, now: u64) {
        self.workers.forget_sessions(&mut self.out);
        self.forget_links();
        let follower = LeaderCore::new(self.config.clone(), self.chance.clone(), self.started_at_ms);
        let old = std::mem::replace(self, follower);
        (self.meta, self.out, self.full_ms, self.proposals) = (old.meta, old.out, old.full_ms, old.proposals);
        self.ticked_ms = now;
    }

    /// Records a job's restart attempts and lost rows when they have changed.
    pub(super) fn record_totals(&mut self, job: &JobId) {
        let Some(run) = self.runs.get_mut(job).filter(|run| !run.is_over()) else { return };
        let totals = RunTotals { restarts: run.restarts.progress(), lost: run.past };
        if run.recorded_totals != totals {
            run.recorded_totals = totals.clone();
            self.propose(MetaCommand::Totals { job: job.clone(), totals: Box::new(totals) });
        }
    }

    /// The response that a caller gets once this proposal is applied.
    pub fn response_to(&self, proposal: ProposalId) -> Option<&LeaderResponse> {
        self.replies.get(&proposal).map(|(_, response)| response)
    }

    /// Stores the response to a committed command. Must be called before the command is applied.
    pub fn remember(&mut self, answer: StoredAnswer, command: &MetaCommand) {
        if self.refused(command).is_none() {
            self.meta.answers.add(answer);
        }
    }
}
