//! Connects the leader's loop to the decision log, the durable sequence of commands that change the cluster's metadata.
//!
//! The leader proposes a command, the log commits it, and every coordinator applies it. A command that a user caused
//! also adds a line to the separate audit log. Compaction replaces old entries with a snapshot of the metadata.
//!
//! The build constant `CLUSTER` is false for devices, which have neither peers nor an audit file. Testing it removes
//! that code from their binary.

use super::auditing::identify_audit_author;
use super::{EffectCause, LeaderLoop, answers, replication};
use crate::leader::core::{LeaderEvent, ProposalId};
use crate::leader::decisions::{DecisionEntry, DecisionLogOutput, RefusedEntry, undecodable_entry_error};
use crate::log::LogOutput;
use crate::meta::MetaCommand;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};

/// Minimum number of entries between two snapshots of the replicated log.
const COMPACT_ENTRIES: u64 = 4096;

/// Stands for the id of a proposal by another process, for which nothing waits in this one.
const FOREIGN_PROPOSAL_ID: u64 = 0;

/// The term with which a process proposes while it is not the leader. No leader has this term.
const NO_TERM: u64 = 0;

impl LeaderLoop {
    pub(super) fn propose_command(&mut self, id: ProposalId, command: MetaCommand, cause: Option<&EffectCause<'_>>) {
        let this_process = self.options.nonce;
        let mut entry = DecisionEntry { id: id.0, by: this_process, author: None, command, answer: None };

        if let Some(&EffectCause { caller, at_ms }) = cause {
            entry.author = identify_audit_author(caller, at_ms, &entry.command);

            // Store the response with the command, so that a retry that reaches the next leader gets it too.
            if self.core.meta().group.is_replicated()
                && !caller.idempotency_key.is_empty()
                && let Some(response) = self.core.pending_response(id)
            {
                entry.answer = answers::encode_stored_answer(&caller.idempotency_key, response);
            }
        }

        self.unproposed.push_back(Box::new(entry));
        self.flush_proposals();
    }

    /// Passes queued commands to the replicated log in order; those that it cannot accept yet stay queued. The queue
    /// stays bounded while the disk stalls, because no reply, checkpoint or deployment proceeds before its command is
    /// committed.
    pub(super) fn flush_proposals(&mut self) {
        while let Some(entry) = self.unproposed.pop_front() {
            match self.log.propose(self.term.unwrap_or(NO_TERM), entry) {
                Ok(()) => {}
                Err(RefusedEntry::Deferred(entry)) => return self.unproposed.push_front(entry),
                Err(RefusedEntry::Rejected(entry, error)) => self.report_rejected_entry(*entry, error),
            }
        }
    }

    /// The event is queued, because the effects of the step that has proposed the entry are still being executed.
    fn report_rejected_entry(&self, entry: DecisionEntry, error: Error) {
        tracing::error!(%error, "the coordinator's decision log has rejected an entry");

        if CLUSTER {
            let event = LeaderEvent::Rejected { id: ProposalId(entry.id), command: entry.command, error };
            self.spawn_event_task(std::future::ready(event));
        }
    }

    /// Handles one notification from the log, and then publishes the new state to the rest of this process.
    pub(super) fn handle_log_output(&mut self, output: DecisionLogOutput) -> Result<(), Error> {
        match output {
            LogOutput::Leader { term } => self.become_leader(term),
            LogOutput::Follower { .. } | LogOutput::Confirmed { .. } | LogOutput::SnapshotWanted { .. } if !CLUSTER => {
            }
            LogOutput::Follower { .. } => self.step_down(),
            LogOutput::Confirmed { round } => {
                self.serve_confirmed_requests(round);
                // A confirmation of leadership changes no metadata, so there is nothing to publish.
                return Ok(());
            }
            LogOutput::SnapshotWanted { index } => {
                self.applied_index = index;
                self.compact_log(index);
            }
            LogOutput::Restored { index, data } => {
                self.applied_index = index;
                self.compacted_index = index;
                // A snapshot from a peer may cover entries whose audit lines this process has never written.
                if data.group.members.len() > 1
                    && let Some(mut audit) = self.lock_audit_log()
                {
                    audit.expect_lines(&data.audit);
                }
                self.step(LeaderEvent::Restored(data));
            }
            LogOutput::Full(is_full) => self.step(LeaderEvent::LogFull(is_full)),
            LogOutput::Applied { index, data: entry, .. } => {
                let is_routine = replication::is_routine_job_progress(&entry.command);
                self.apply_committed_entry(index, *entry)?;
                // Completed checkpoints and the like are frequent, and of no interest to subscribers.
                if is_routine {
                    return Ok(());
                }
            }
        }

        if CLUSTER {
            self.publish_replica_view();
        }
        Ok(())
    }

    fn become_leader(&mut self, term: u64) {
        tracing::info!(term, "this coordinator leads");
        self.term = Some(term);
        self.detect_moved_checkpoints();
        self.step(LeaderEvent::BecameLeader { term });
        for (job, state) in self.moved_state_roots.clone() {
            self.step(LeaderEvent::StateRootMoved { job, state_root: state });
        }
    }

    fn apply_committed_entry(&mut self, index: u64, entry: DecisionEntry) -> Result<(), Error> {
        let required_level = entry.command.feature_level();
        if CLUSTER && required_level > self.options.config.feature_level {
            return Err(undecodable_entry_error(index, &format_args!("it needs feature level {required_level}")));
        }

        self.applied_index = index;
        if Feature::Site.is_built() {
            self.write_audit_line(index, &entry);
        }
        let is_own_proposal = self.is_proposed_by_this_process(&entry);
        // Every coordinator retains the response, because a retry of the request may reach the next leader.
        if CLUSTER && let Some(stored_response) = entry.answer {
            self.core.store_response_for_retries(stored_response, &entry.command);
        }

        let id = if is_own_proposal { entry.id } else { FOREIGN_PROPOSAL_ID };
        self.step(LeaderEvent::Applied { id: ProposalId(id), command: entry.command });

        if self.applied_index - self.compacted_index >= COMPACT_ENTRIES && self.log.has_outgrown_snapshot() {
            self.compact_log(index);
        }
        Ok(())
    }

    pub(super) fn is_proposed_by_this_process(&self, entry: &DecisionEntry) -> bool {
        entry.by == self.options.nonce
    }

    /// Replaces the log's entries with a snapshot. Does nothing if the audit log cannot be synced to disk first,
    /// because lost audit lines can only be regenerated from those entries.
    pub(super) fn compact_log(&mut self, index: u64) {
        if self.lock_audit_log().is_none_or(|mut audit| audit.sync().is_ok()) {
            self.log.compact(index, self.core.meta());
            self.compacted_index = index;
        }
    }
}
