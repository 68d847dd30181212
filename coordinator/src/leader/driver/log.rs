//! The leader's loop and its decision log: proposes commands, applies the committed ones, audits them, and compacts.

use super::{EffectCause, LeaderLoop, answers, replication};
use crate::audit::{self, AuditAuthor, AuditLog};
use crate::leader::core::{LeaderEvent, ProposalId};
use crate::leader::decisions::{DecisionEntry, DecisionLogOutput, undecodable_entry_error};
use crate::log::LogOutput;
use crate::meta::MetaCommand;
use crate::meta::fleet::FleetChange;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use std::sync::{MutexGuard, PoisonError};

/// Minimum number of entries between two snapshots of the replicated log.
const COMPACT_ENTRIES: u64 = 4096;

impl LeaderLoop {
    pub(super) fn propose_command(&mut self, id: ProposalId, command: MetaCommand, cause: Option<&EffectCause<'_>>) {
        let mut entry = DecisionEntry { id: id.0, by: self.options.nonce, author: None, command, answer: None };

        if let Some(&EffectCause { caller, at_ms }) = cause {
            if is_audited(&entry.command) {
                let author = AuditAuthor { name: caller.name.clone(), call: caller.call.clone(), at_ms };
                entry.author = Some(audit_author_for_command(&author, &entry.command));
            }

            // Store the response with the command, so that a retry of the request gets it too.
            if self.core.supports(1)
                && !caller.idempotency_key.is_empty()
                && let Some(response) = self.core.response_to(id)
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
            if let Err(entry) = self.log.propose(self.term.unwrap_or(0), entry) {
                return self.unproposed.push_front(entry);
            }
        }
    }

    pub(super) fn handle_log_output(&mut self, output: DecisionLogOutput) -> Result<(), Error> {
        match output {
            LogOutput::Leader { term } => {
                tracing::info!(term, "this coordinator leads");
                self.term = Some(term);
                self.detect_moved_checkpoints();
                self.step(LeaderEvent::Leader { term });
                for (job, state) in self.moved_state_roots.clone() {
                    self.step(LeaderEvent::Moved { job, state });
                }
            }
            LogOutput::Follower { .. } | LogOutput::Confirmed { .. } | LogOutput::SnapshotWanted { .. } if !CLUSTER => {
            }
            LogOutput::Follower { .. } => self.step_down(),
            LogOutput::Confirmed { round } => {
                self.serve_confirmed_requests(round);
                return Ok(());
            }
            LogOutput::SnapshotWanted { index } => {
                self.applied_index = index;
                self.compact_log(index);
            }
            LogOutput::Restored { index, data } => {
                self.applied_index = index;
                self.compacted_index = index;
                if data.group.members.len() > 1
                    && let Some(mut audit) = self.lock_audit_log()
                {
                    audit.expect_lines(&data.audit);
                }
                self.step(LeaderEvent::Restored(data));
            }
            LogOutput::Full(is_full) => self.step(LeaderEvent::Full(is_full)),
            LogOutput::Applied { index, data: entry, .. } => {
                let is_routine = replication::is_routine_job_progress(&entry.command);
                self.apply_committed_entry(index, *entry)?;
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

    fn apply_committed_entry(&mut self, index: u64, entry: DecisionEntry) -> Result<(), Error> {
        let required_level = entry.command.feature_level();
        if CLUSTER && required_level > self.options.config.feature_level {
            return Err(undecodable_entry_error(index, &format_args!("it needs feature level {required_level}")));
        }

        self.applied_index = index;
        if Feature::Site.is_built() {
            self.write_audit_line(index, &entry);
        }
        if CLUSTER && let Some(answer) = entry.answer {
            self.core.remember(answer, &entry.command);
        }

        // The id of another process's proposal means nothing here.
        let id = if entry.by == self.options.nonce { entry.id } else { 0 };
        self.step(LeaderEvent::Applied { id: ProposalId(id), command: entry.command });

        if self.applied_index - self.compacted_index >= COMPACT_ENTRIES && self.log.has_outgrown_snapshot() {
            self.compact_log(index);
        }
        Ok(())
    }

    /// Does nothing for an entry without an author.
    fn write_audit_line(&mut self, index: u64, entry: &DecisionEntry) {
        let Some(author) = &entry.author else { return };
        let line = self.core.record(index, author, &entry.command);

        if CLUSTER && entry.by == self.options.nonce && !author.call.is_empty() {
            let (what, on) = audit::subject(&line);
            let request = author.call.split('/').next();
            tracing::info!(request, who = author.name, what, on, "a change is recorded in the audit log");
        }

        if let Some(Err(error)) = self.lock_audit_log().map(|mut audit| audit.write(index, &line)) {
            tracing::warn!(%error, "cannot write the audit log yet");
        }
    }

    /// Replaces the log's entries with a snapshot, unless the audit log still depends on them.
    pub(super) fn compact_log(&mut self, index: u64) {
        if self.lock_audit_log().is_none_or(|mut audit| audit.sync().is_ok()) {
            self.log.compact(index, self.core.meta());
            self.compacted_index = index;
        }
    }

    fn lock_audit_log(&self) -> Option<MutexGuard<'_, AuditLog>> {
        if !CLUSTER {
            return None;
        }
        Some(self.audit.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Returns the author to record in the audit log. Replacing a job's SQL and rescaling it share one command, so a
/// replacement is marked by appending `/replace` to the author's request id. Older versions copy that id unchanged, so
/// they regenerate the same audit lines.
fn audit_author_for_command(author: &AuditAuthor, command: &MetaCommand) -> AuditAuthor {
    let mut author = author.clone();
    if let MetaCommand::Rescale { text: Some(_), .. } = command {
        author.call.push_str("/replace");
    }
    author
}

/// A site or worker connecting or disconnecting is not a change by a user, so it is not audited.
fn is_audited(command: &MetaCommand) -> bool {
    match command {
        MetaCommand::Site { .. } | MetaCommand::TermsAbove(_) | MetaCommand::WorkerTiers(_) => false,
        MetaCommand::Group(change) => !change.is_routine(),
        MetaCommand::Fleet(change) => !matches!(**change, FleetChange::AdvanceUpgrade(_)),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::AuditChainHead;
    use crate::meta::JobRevision;
    use ef_proto::ids::JobId;
    use std::collections::BTreeMap;

    #[test]
    fn audit_log_distinguishes_replace_from_rescale() {
        let author = AuditAuthor { name: "anna".into(), call: "3f".into(), at_ms: 1 };
        for (text, call) in [(None, "3f"), (Some(Box::<JobRevision>::default()), "3f/replace")] {
            let (job, regions, overrides) = (JobId("hot".into()), vec![], BTreeMap::new());
            let (plan, message) = (vec![], String::new());
            let command =
                MetaCommand::Rescale { job, at_ms: 1, plan, parallelism: None, overrides, text, regions, message };
            let line = AuditChainHead::default().extend(1, &audit_author_for_command(&author, &command), &command);
            assert!(line.contains(&format!("\"call\":\"{call}\",\"what\":\"rescale\"")), "{line}");
        }
    }
}
