//! What a job runs by, and how that changes: a rescale gives the same text another plan, a replacement another text. Both
//! wait for a checkpoint as `pending`. Until a new text has completed a checkpoint of its own, the job keeps the one before
//! and may go back to it.

use super::job::{Job, Pending};
use super::{Part, hex};
use ef_proto::ids::{Epoch, OperatorId};
use ef_proto::plan::Plan;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::replace;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    #[serde(with = "hex")]
    pub plan: Vec<u8>,
    pub parallelism: Option<u32>,
    pub overrides: BTreeMap<OperatorId, u32>,
    /// None: it stays.
    #[serde(default)]
    pub text: Option<Text>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Text {
    /// Counted over all texts that the job was given; the first is 1.
    pub revision: u32,
    pub sql: String,
    pub vars: BTreeMap<String, String>,
    pub models: BTreeMap<String, String>,
    /// State that its plan has no operator for may be left behind.
    #[serde(default)]
    pub lets_state_go: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
}

/// The last text that a job was given in the place of another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub revision: u32,
    pub stage: Stage,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// For the checkpoint that it starts from.
    Waiting,
    /// Until it has completed a checkpoint.
    Starting,
    Running,
    /// For this reason the job stays at the revision before, or has gone back to it.
    GivenUp(String),
}

impl Stage {
    pub fn name(&self) -> &'static str {
        match self {
            Stage::Waiting => "WAITING",
            Stage::Starting => "STARTING",
            Stage::Running => "RUNNING",
            Stage::GivenUp(_) => "GIVEN_UP",
        }
    }
}

impl Pending {
    /// The text that is to take the place of the job's.
    pub fn text(&self) -> Option<&Text> {
        self.rescale.as_ref()?.text.as_ref()
    }

    fn kind(&self) -> &'static str {
        match &self.rescale {
            Some(Change { text: Some(_), .. }) => "REPLACE",
            Some(_) => "RESCALE",
            None => "MOVE",
        }
    }
}

impl Job {
    pub fn next_revision(&self) -> u32 {
        self.replacement.as_ref().map_or(0, |last| last.revision).max(self.revision) + 1
    }

    /// Beside what waits already: a job that is rescaled may be moved as well. The later plan counts.
    /// A job that is to stop gives all of it up at once.
    pub fn pend(&mut self, at_ms: u64, more: Pending) {
        if let Some(text) = more.text() {
            self.replacement = Some(Replacement { revision: text.revision, stage: Stage::Waiting });
        }
        self.event(at_ms, more.kind(), format!("{}; after the next checkpoint", more.message));
        if let Some(pending) = &mut self.pending {
            pending.regions.extend(more.regions);
            pending.regions.sort_unstable();
            pending.regions.dedup();
            pending.message = format!("{}, and {}", pending.message, more.message);
            pending.rescale = more.rescale.or(pending.rescale.take());
        } else {
            self.pending = Some(more);
        }
        if self.stopping.is_some() {
            self.give_up(at_ms, "the job is to stop");
        }
    }

    /// What waits for a checkpoint will not happen.
    pub fn give_up(&mut self, at_ms: u64, reason: &str) {
        let Some(pending) = self.pending.take() else { return };
        self.event(at_ms, pending.kind(), format!("given up: {}: {reason}", pending.message));
        if let Some(text) = pending.text() {
            self.settle(text.revision, Stage::GivenUp(reason.into()));
        }
    }

    /// What waited for this checkpoint happens.
    pub fn proceed(&mut self, at_ms: u64, epoch: Epoch) {
        let Some(pending) = self.pending.take() else { return };
        self.event(at_ms, pending.kind(), format!("{}: {}", pending.message, from(epoch)));
        self.regions.retain(|region, _| !pending.regions.contains(region));
        let Some(change) = pending.rescale else { return };
        let revision = change.text.as_ref().map(|text| text.revision);
        let before = self.change(change);
        if let Some(revision) = revision {
            self.regions.clear();
            self.cause.clear(); // of the other text
            // One that was on trial itself is passed over.
            self.before.get_or_insert_with(|| Box::new(before));
            self.settle(revision, Stage::Starting);
            // A plan without operators takes no checkpoint that could end the trial.
            if Plan::decode(&self.plan).is_ok_and(|plan| plan.operators.is_empty()) {
                self.before = None;
                self.settle(revision, Stage::Running);
            }
        }
    }

    /// The text on trial has completed a checkpoint.
    pub fn confirm(&mut self, at_ms: u64, epoch: Epoch) {
        if self.before.take().is_some() {
            let revision = self.revision;
            self.event(at_ms, "REPLACE", format!("revision {revision} runs: checkpoint {epoch} is its first"));
            self.settle(revision, Stage::Running);
            self.end_inheritance();
        }
    }

    /// From now on there is state that the operators of this text have written.
    pub fn end_inheritance(&mut self) {
        if let Ok(mut plan) = Plan::decode(&self.plan)
            && !plan.heirs.is_empty()
        {
            plan.heirs.clear();
            self.plan = plan.encode();
        }
    }

    /// The text on trial has failed.
    pub fn go_back(&mut self, at_ms: u64, cause: &str) {
        let Some(before) = self.before.take() else { return };
        let failed = self.revision;
        self.change(*before);
        self.regions.clear();
        let now = format!("the job goes back to revision {}", self.revision);
        if self.pending.as_ref().is_some_and(|pending| pending.text().is_none()) {
            self.give_up(at_ms, &now); // it was planned for the other text
        }
        let from = from(self.newest().map_or(Epoch(0), |record| record.epoch));
        self.event(
            at_ms,
            "REPLACE",
            format!("revision {failed} has failed before its first checkpoint: {cause}; {now}, {from}"),
        );
        self.settle(failed, Stage::GivenUp(cause.into()));
    }

    /// With the end of the job all of this ends.
    pub fn end_changes(&mut self, at_ms: u64, reason: &str) {
        self.give_up(at_ms, reason);
        if self.before.take().is_some() {
            self.settle(self.revision, Stage::GivenUp(reason.into()));
        }
    }

    fn settle(&mut self, revision: u32, stage: Stage) {
        if let Some(last) = self.replacement.as_mut().filter(|last| last.revision == revision) {
            last.stage = stage;
        }
    }

    /// Returns what was there.
    fn change(&mut self, to: Change) -> Change {
        let text = to.text.unwrap_or_else(|| self.text());
        let before = Text {
            revision: replace(&mut self.revision, text.revision),
            sql: replace(&mut self.sql, text.sql),
            vars: replace(&mut self.vars, text.vars),
            models: replace(&mut self.models, text.models),
            lets_state_go: true,
            part: replace(&mut self.part, text.part),
        };
        Change {
            plan: replace(&mut self.plan, to.plan),
            parallelism: replace(&mut self.parallelism, to.parallelism),
            overrides: replace(&mut self.overrides, to.overrides),
            text: Some(before),
        }
    }

    pub fn text(&self) -> Text {
        let (sql, vars, models) = (self.sql.clone(), self.vars.clone(), self.models.clone());
        Text { revision: self.revision, sql, vars, models, lets_state_go: false, part: self.part.clone() }
    }
}

fn from(epoch: Epoch) -> String {
    if epoch == Epoch(0) { "empty".into() } else { format!("from checkpoint {epoch}") }
}
