//! The leader's loop and its decision log: proposes commands, applies the committed ones, audits them, and compacts.

use super::{LeaderLoop, answers, replication};
use crate::access::ApiCaller;
use crate::audit::{self, AuditAuthor, AuditLog};
use crate::leader::core::{LeaderEvent, ProposalId};
use crate::leader::decisions::{DecisionEntry, DecisionLogOutput, unknown_entry};
use crate::log::LogOutput;
use crate::meta::MetaCommand;
use crate::meta::fleet::FleetChange;
use ef_proto::error::Error;
use ef_proto::features::{CLUSTER, Feature};
use std::sync::{MutexGuard, PoisonError};

/// Minimum number of entries between two snapshots of the replicated log.
const COMPACT_ENTRIES: u64 = 4096;

impl LeaderLoop {
    pub(super) fn propose(&mut self, id: ProposalId, command: MetaCommand, cause: Option<(&ApiCaller, u64)>) {
        // A site or worker connecting or disconnecting is not a change by a user, so it is not audited.
        let is_audited = match &command {
            MetaCommand::Site { .. } | MetaCommand::TermsAbove(_) | MetaCommand::WorkerTiers(_) => false,
            MetaCommand::Group(change) => !change.is_routine(),
            MetaCommand::Fleet(change) => !matches!(**change, FleetChange::AdvanceUpgrade(_)),
            _ => true,
        };

        let author = cause.filter(|_| is_audited).map(|(caller, at_ms)| {
            author_of(&AuditAuthor { name: caller.name.clone(), call: caller.call.clone(), at_ms }, &command)
        });
        let key =
            cause.map(|(caller, _)| &caller.idempotency_key).filter(|key| self.core.supports(1) && !key.is_empty());
        let answer = key.and_then(|key| answers::store(key, self.core.response_to(id)?));
        let entry = DecisionEntry { id: id.0, by: self.options.nonce, author, command, answer };
        self.unproposed.push_back(Box::new(entry));
        self.hand_over();
    }

    /// Passes queued commands to the replicated log in order; those that it cannot accept yet stay queued. The queue
    /// stays bounded while the disk stalls, because no reply, checkpoint or deployment proceeds before its command is
    /// committed.
    pub(super) fn hand_over(&mut self) {
        while let Some(entry) = self.unproposed.pop_front() {
            if let Err(entry) = self.log.propose(self.term.unwrap_or(0), entry) {
                return self.unproposed.push_front(entry);
            }
        }
    }

    pub(super) fn output(&mut self, output: DecisionLogOutput) -> Result<(), Error> {
        match output {
            LogOutput::Leader { term } => {
                tracing::info!(term, "this coordinator leads");
                self.term = Some(term);
                self.find_moved();
                self.step(LeaderEvent::Leader { term });
                for (job, state) in self.moved.clone() {
                    self.step(LeaderEvent::Moved { job, state });
                }
            }
            LogOutput::Follower { .. } | LogOutput::Confirmed { .. } | LogOutput::SnapshotWanted { .. } if !CLUSTER => {
            }
            LogOutput::Follower { .. } => self.step_down(),
            LogOutput::Confirmed { round } => {
                self.confirmed(round);
                return Ok(());
            }
            LogOutput::SnapshotWanted { index } => {
                self.applied = index;
                self.compact(index);
            }
            LogOutput::Restored { index, data } => {
                (self.applied, self.compacted) = (index, index);
                if let Some(mut audit) = self.audit().filter(|_| data.group.members.len() > 1) {
                    audit.expect_lines(&data.audit);
                }
                self.step(LeaderEvent::Restored(data));
            }
            LogOutput::Full(is_full) => self.step(LeaderEvent::Full(is_full)),
            LogOutput::Applied { index, data: entry, .. } => {
                let is_routine = replication::is_routine(&entry.command);
                self.apply(index, *entry)?;
                if is_routine {
                    return Ok(());
                }
            }
        }

        if CLUSTER {
            self.publish_view();
        }
        Ok(())
    }

    pub(super) fn apply(&mut self, index: u64, entry: DecisionEntry) -> Result<(), Error> {
        let needed = entry.command.feature_level();
        if CLUSTER && needed > self.options.config.feature_level {
            return Err(unknown_entry(index, &format_args!("it needs feature level {needed}")));
        }

        self.applied = index;
        if let Some(author) = entry.author.as_ref().filter(|_| Feature::Site.is_built()) {
            let line = self.core.record(index, author, &entry.command);
            if CLUSTER && entry.by == self.options.nonce && !author.call.is_empty() {
                let (what, on) = audit::subject(&line);
                let request = author.call.split('/').next();
                tracing::info!(request, who = author.name, what, on, "a change is recorded in the audit log");
            }
            if let Some(Err(error)) = self.audit().map(|mut audit| audit.write(index, &line)) {
                tracing::warn!(%error, "cannot write the audit log yet");
            }
        }

        if let Some(answer) = entry.answer.filter(|_| CLUSTER) {
            self.core.remember(answer, &entry.command);
        }

        let id = if entry.by == self.options.nonce { entry.id } else { 0 };
        self.step(LeaderEvent::Applied { id: ProposalId(id), command: entry.command });
        if self.applied - self.compacted >= COMPACT_ENTRIES && self.log.has_outgrown_snapshot() {
            self.compact(index);
        }
        Ok(())
    }

    /// Replaces the log's entries with a snapshot, unless the audit log still depends on them.
    pub(super) fn compact(&mut self, index: u64) {
        if self.audit().is_none_or(|mut audit| audit.sync().is_ok()) {
            self.log.compact(index, self.core.meta());
            self.compacted = index;
        }
    }

    pub(super) fn audit(&self) -> Option<MutexGuard<'_, AuditLog>> {
        self.audit.as_ref().filter(|_| CLUSTER).map(|audit| audit.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Returns the author to record in the audit log. Replacing a job's SQL and rescaling it share one command, so a
/// replacement is marked by appending `/replace` to the author's request id. Older versions copy that id unchanged, so
/// they regenerate the same audit lines.
fn author_of(author: &AuditAuthor, command: &MetaCommand) -> AuditAuthor {
    let mut author = author.clone();
    if let MetaCommand::Rescale { text: Some(_), .. } = command {
        author.call.push_str("/replace");
    }
    author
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
            let line = AuditChainHead::default().extend(1, &author_of(&author, &command), &command);
            assert!(line.contains(&format!("\"call\":\"{call}\",\"what\":\"rescale\"")), "{line}");
        }
    }
}
