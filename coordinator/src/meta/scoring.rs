//! The model versions that a job currently uses, and those that it will switch to.

use super::JobRecord;
use ef_proto::ids::Epoch;
use ef_proto::model::ModelAssignment;
use serde::{Deserialize, Serialize};

/// The ML model versions that a job currently uses, and those that it is switching to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobModelVersions {
    /// The model versions used for the rows after the latest checkpoint.
    pub current: ModelAssignment,
    /// The checkpoint after which the job's current ML model versions apply. 0 means since the job started with its current SQL.
    pub since: Epoch,
    /// The ML model versions that workers are loading. They become current when the checkpoint whose barrier carries
    /// them completes.
    pub next: Option<ModelAssignment>,
    /// A counter that numbers the job's successive sets of model versions: the last number that was assigned.
    pub generation: u32,
}

/// A replicated log command that changes which ML model versions a job uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelAssignmentChange {
    /// Sets a job's initial ML model versions, before it is first deployed with SQL that refers to different models.
    Start(ModelAssignment),
    Next(ModelAssignment),
    /// Abandons the job's pending switch to new ML model versions, which no subtask has started using. The string is the reason.
    Drop(String),
}

impl JobModelVersions {
    pub fn is_unused(&self) -> bool {
        self.generation == 0
    }
}

impl JobRecord {
    pub(super) fn apply_model_assignment(&mut self, at_ms: u64, assigned: ModelAssignmentChange) {
        let scoring = &mut self.scoring;
        let message = match assigned {
            ModelAssignmentChange::Start(current) => {
                let generation = scoring.generation.max(current.generation);
                *scoring = JobModelVersions { current, since: Epoch(0), next: None, generation };
                (!scoring.current.is_empty()).then(|| format!("starts with: {}", scoring.current))
            }
            ModelAssignmentChange::Next(next) => {
                (scoring.generation, scoring.next) = (next.generation, Some(next));
                None
            }
            ModelAssignmentChange::Drop(reason) => {
                scoring.next.take().map(|next| format!("model generation {} is not used: {reason}", next.generation))
            }
        };
        message.into_iter().for_each(|message| self.append_event(at_ms, "MODEL", message));
    }

    /// Makes the pending (`next`) model versions current when the checkpoint whose barrier carried them completes.
    pub(super) fn switch(&mut self, at_ms: u64, epoch: Epoch, generation: u32) {
        let Some(next) = self.scoring.next.take_if(|next| next.generation == generation) else { return };
        self.append_event(
            at_ms,
            "MODEL",
            format!("model generation {generation} is in use after checkpoint {epoch}: {next}"),
        );
        (self.scoring.current, self.scoring.since) = (next, epoch);
    }
}
