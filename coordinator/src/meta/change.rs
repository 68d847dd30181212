//! Changes to a job's plan: a rescale replans the same SQL, and a replacement brings a new revision of the SQL. Both
//! wait for a checkpoint. Until a new revision has completed its own checkpoint, the job keeps the previous one and can
//! roll back to it.

use super::job::{JobRecord, PendingJobChange};
use super::{TierSplit, hex};
use ef_proto::compact::CompactSort;
use ef_proto::ids::{Epoch, OperatorId};
use ef_proto::plan::Plan;
use ef_proto::status::RevisionStatus;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::replace;

/// A plan that a job switches to in a rescale or a replacement of its SQL, or back to in a rollback.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanChange {
    #[serde(with = "hex")]
    pub plan: Vec<u8>,
    pub parallelism: Option<u32>,
    pub overrides: BTreeMap<OperatorId, u32>,
    /// The job's new SQL. None if the SQL is unchanged, as in a rescale.
    #[serde(default)]
    pub text: Option<JobRevision>,
}

/// One numbered version of a job's SQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRevision {
    /// The revision number, which increases with each replacement of the job's SQL. The first is 1.
    pub revision: u32,
    pub sql: String,
    pub vars: BTreeMap<String, String>,
    pub models: BTreeMap<String, String>,
    /// Whether state for which the plan has no operator may be dropped.
    #[serde(default)]
    pub lets_state_go: bool,
    /// The keys of the losses that were listed and accepted. Without `lets_state_go`, any other aborts the replacement.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accepted_losses: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<TierSplit>,
}

/// The revision and progress of the latest replacement of a job's SQL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacementStatus {
    pub revision: u32,
    pub stage: ReplacementStage,
}

/// How far the replacement of a job's SQL by a new revision has progressed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplacementStage {
    /// The job's new SQL waits for the checkpoint that it will start from.
    Waiting,
    /// The job runs its new SQL, but a failure before the first checkpoint rolls it back to the old SQL.
    Starting,
    Running,
    /// The replacement was aborted or rolled back, for this reason.
    GivenUp(String),
}

impl ReplacementStage {
    pub fn name(&self) -> &'static str {
        match self {
            ReplacementStage::Waiting => RevisionStatus::Waiting.name(),
            ReplacementStage::Starting => RevisionStatus::Starting.name(),
            ReplacementStage::Running => RevisionStatus::Running.name(),
            ReplacementStage::GivenUp(_) => RevisionStatus::Aborted.name(),
        }
    }
}

impl PendingJobChange {
    /// The new SQL that is waiting to replace the job's current SQL, if any.
    pub fn pending_sql_revision(&self) -> Option<&JobRevision> {
        self.rescale.as_ref()?.text.as_ref()
    }

    fn kind(&self) -> &'static str {
        match &self.rescale {
            Some(PlanChange { text: Some(_), .. }) => "REPLACE",
            Some(_) => "RESCALE",
            None => "MOVE",
        }
    }
}

impl JobRecord {
    pub fn next_revision(&self) -> u32 {
        self.replacement.as_ref().map_or(0, |last| last.revision).max(self.revision) + 1
    }

    /// Adds a pending change, merged with any that is already pending: a job can be rescaled and moved at once. The
    /// later plan wins. A stopping job aborts all pending changes immediately.
    pub fn add_pending_change(&mut self, at_ms: u64, more: PendingJobChange) {
        if let Some(text) = more.pending_sql_revision() {
            self.replacement = Some(ReplacementStatus { revision: text.revision, stage: ReplacementStage::Waiting });
        }

        self.append_event(at_ms, more.kind(), format!("{}; takes effect after the next checkpoint", more.message));
        if let Some(pending) = &mut self.pending {
            pending.regions.extend(more.regions);
            pending.regions.compact_sort();
            pending.regions.dedup();
            pending.message = format!("{}, and {}", pending.message, more.message);
            pending.rescale = more.rescale.or(pending.rescale.take());
        } else {
            self.pending = Some(more);
        }

        if self.stopping.is_some() {
            self.give_up(at_ms, "the job is being stopped");
        }
    }

    /// Aborts the job's pending rescale, SQL change or move, which is waiting for a checkpoint.
    pub fn give_up(&mut self, at_ms: u64, reason: &str) {
        let Some(pending) = self.pending.take() else { return };
        self.append_event(at_ms, pending.kind(), format!("aborted: {}: {reason}", pending.message));
        if let Some(text) = pending.pending_sql_revision() {
            self.settle(text.revision, ReplacementStage::GivenUp(reason.into()));
        }
    }

    /// Applies the job's pending rescale, SQL change or move, which was waiting for checkpoint `epoch`.
    pub fn apply_pending_change(&mut self, at_ms: u64, epoch: Epoch) {
        let Some(pending) = self.pending.take() else { return };
        self.append_event(at_ms, pending.kind(), format!("{}: {}", pending.message, from(epoch)));
        self.regions.retain(|region, _| !pending.regions.contains(region));
        let Some(change) = pending.rescale else { return };
        let revision = change.text.as_ref().map(|text| text.revision);
        let before = self.change(change);

        if let Some(revision) = revision {
            self.regions.clear();
            self.cause.clear(); // the failure cause belonged to the previous revision
            // If there already is a plan to roll back to, keep it: the SQL being replaced now never completed a
            // checkpoint, so a rollback skips it.
            self.before.get_or_insert_with(|| Box::new(before));
            self.settle(revision, ReplacementStage::Starting);
            // New SQL normally becomes final at its first checkpoint. A plan without operators takes none, so make it final now.
            if Plan::decode(&self.plan).is_ok_and(|plan| plan.operators.is_empty()) {
                self.before = None;
                self.settle(revision, ReplacementStage::Running);
            }
        }
    }

    /// Confirms a new revision that has completed its first checkpoint, so that it is no longer rolled back on failure.
    pub fn confirm_new_revision(&mut self, at_ms: u64, epoch: Epoch) {
        if self.before.take().is_some() {
            let revision = self.revision;
            self.append_event(
                at_ms,
                "REPLACE",
                format!("revision {revision} runs: checkpoint {epoch} is its first checkpoint"),
            );
            self.settle(revision, ReplacementStage::Running);
            self.end_inheritance();
        }
    }

    /// Removes the plan's instructions to take over state from the job's previous SQL, now that the new operators have
    /// checkpointed their own state.
    pub fn end_inheritance(&mut self) {
        if let Ok(mut plan) = Plan::decode(&self.plan)
            && !plan.heirs.is_empty()
        {
            plan.heirs.clear();
            self.plan = plan.encode();
        }
    }

    /// Rolls back to the previous revision after the new one has failed before its first checkpoint.
    pub fn go_back(&mut self, at_ms: u64, cause: &str) {
        let Some(before) = self.before.take() else { return };
        let failed = self.revision;
        self.change(*before);
        self.regions.clear();

        let now = format!("the job goes back to revision {}", self.revision);
        if self.pending.as_ref().is_some_and(|pending| pending.pending_sql_revision().is_none()) {
            self.give_up(at_ms, &now); // the pending change was planned for the failed revision
        }

        let from = from(self.latest_checkpoint().map_or(Epoch(0), |record| record.epoch));
        self.append_event(
            at_ms,
            "REPLACE",
            format!("revision {failed} has failed before its first checkpoint: {cause}; {now}, {from}"),
        );
        self.settle(failed, ReplacementStage::GivenUp(cause.into()));
    }

    /// When the job ends, aborts any pending change, and any SQL replacement that has not completed a checkpoint yet.
    pub fn end_changes(&mut self, at_ms: u64, reason: &str) {
        self.give_up(at_ms, reason);
        if self.before.take().is_some() {
            self.settle(self.revision, ReplacementStage::GivenUp(reason.into()));
        }
    }

    fn settle(&mut self, revision: u32, stage: ReplacementStage) {
        if let Some(last) = self.replacement.as_mut().filter(|last| last.revision == revision) {
            last.stage = stage;
        }
    }

    /// Switches the job to another plan and possibly other SQL. Returns the previous ones, for a rollback.
    fn change(&mut self, to: PlanChange) -> PlanChange {
        let text = to.text.unwrap_or_else(|| self.current_sql_revision());
        let before = JobRevision {
            revision: replace(&mut self.revision, text.revision),
            sql: replace(&mut self.sql, text.sql),
            vars: replace(&mut self.vars, text.vars),
            models: replace(&mut self.models, text.models),
            lets_state_go: true,
            accepted_losses: Vec::new(),
            part: replace(&mut self.part, text.part),
        };

        PlanChange {
            plan: replace(&mut self.plan, to.plan),
            parallelism: replace(&mut self.parallelism, to.parallelism),
            overrides: replace(&mut self.overrides, to.overrides),
            text: Some(before),
        }
    }

    pub fn current_sql_revision(&self) -> JobRevision {
        let sql = self.sql.clone();
        let vars = self.vars.clone();
        let models = self.models.clone();
        JobRevision { revision: self.revision, sql, vars, models, part: self.part.clone(), ..JobRevision::default() }
    }
}

fn from(epoch: Epoch) -> String {
    if epoch == Epoch(0) { "empty".into() } else { format!("from checkpoint {epoch}") }
}

/// What a rescale or new SQL takes from the job when it is planned. Planning runs in the background, so the job may have
/// changed when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlanBasis {
    revision: u32,
    parallelism: Option<u32>,
    overrides: BTreeMap<OperatorId, u32>,
}

impl PlanBasis {
    pub fn from_job(job: &JobRecord) -> PlanBasis {
        PlanBasis { revision: job.revision, parallelism: job.parallelism, overrides: job.overrides.clone() }
    }
}
