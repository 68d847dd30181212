//! Records in the audit log who has caused each committed change of the cluster's metadata.
//!
//! The build constant `CLUSTER` is false for devices, which have no audit file.

use super::LeaderLoop;
use crate::access::ApiCaller;
use crate::audit::{self, AuditAuthor, AuditLog};
use crate::leader::decisions::DecisionEntry;
use crate::meta::MetaCommand;
use crate::meta::fleet::FleetChange;
use ef_proto::features::CLUSTER;
use std::sync::{MutexGuard, PoisonError};

impl LeaderLoop {
    /// Does nothing for an entry without an author.
    pub(super) fn write_audit_line(&mut self, index: u64, entry: &DecisionEntry) {
        let Some(author) = &entry.author else { return };
        let line = self.core.append_to_audit_log(index, author, &entry.command);

        // The process that served the request also mentions the change in its ordinary log.
        let request_id = &author.call;
        if CLUSTER && self.is_proposed_by_this_process(entry) && !request_id.is_empty() {
            let (command, target) = audit::parse_action_and_target(&line);
            let (request, action) = request_id.split_once('/').unwrap_or((request_id.as_str(), command.as_str()));
            tracing::info!(
                request,
                who = author.name,
                what = action,
                on = target,
                "a change is recorded in the audit log"
            );
        }

        if let Some(Err(error)) = self.lock_audit_log().map(|mut audit| audit.append_audit_line(index, &line)) {
            tracing::warn!(%error, "cannot write the audit log yet");
        }
    }

    pub(super) fn lock_audit_log(&self) -> Option<MutexGuard<'_, AuditLog>> {
        if !CLUSTER {
            return None;
        }
        Some(self.audit.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The author to store with a caller's command. None if the command is not audited.
pub(super) fn identify_audit_author(caller: &ApiCaller, at_ms: u64, command: &MetaCommand) -> Option<AuditAuthor> {
    if !is_audited(command) {
        return None;
    }

    let request_id = &caller.call;
    let author = AuditAuthor { name: caller.name.clone(), call: request_id.clone(), at_ms };
    Some(audit_author_for_command(&author, command))
}

/// Returns the author to record in the audit log. Replacing a job's SQL and rescaling it share one command, so a
/// replacement is marked by appending `/replace` to the author's request id. Older versions copy that id unchanged, so
/// they regenerate the same audit lines.
fn audit_author_for_command(author: &AuditAuthor, command: &MetaCommand) -> AuditAuthor {
    let mut author = author.clone();
    if let MetaCommand::Rescale { text: Some(_new_sql), .. } = command {
        author.call.push_str("/replace");
    }
    author
}

/// Only changes by users are audited. The exceptions below are the cluster's own bookkeeping: a site or worker connects
/// or disconnects, the coordinators make a routine change to their group, or an upgrade of sites takes its next step.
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
