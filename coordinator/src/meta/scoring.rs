//! The versions of models that a job scores with, and those that it is to switch to.

use super::Job;
use ef_proto::ids::Epoch;
use ef_proto::model::Assignment;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scoring {
    /// The assignment that scores the rows after the newest checkpoint.
    pub current: Assignment,
    /// The checkpoint after which `current` holds. 0: from the start of the job's text.
    pub since: Epoch,
    /// Workers load it, and a barrier may carry it. It becomes `current` with the checkpoint of that barrier.
    pub next: Option<Assignment>,
    /// The last one given out.
    pub generation: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Assigned {
    /// Before the first deployment of a text with other references.
    Start(Assignment),
    Next(Assignment),
    /// No barrier has carried `next`, and none will. The text is the reason.
    Drop(String),
}

impl Scoring {
    pub fn is_unused(&self) -> bool {
        self.generation == 0
    }
}

impl Job {
    pub(super) fn assign(&mut self, at_ms: u64, assigned: Assigned) {
        let scoring = &mut self.scoring;
        let message = match assigned {
            Assigned::Start(current) => {
                let generation = scoring.generation.max(current.generation);
                *scoring = Scoring { current, since: Epoch(0), next: None, generation };
                (!scoring.current.is_empty()).then(|| format!("starts with: {}", scoring.current))
            }
            Assigned::Next(next) => {
                (scoring.generation, scoring.next) = (next.generation, Some(next));
                None
            }
            Assigned::Drop(reason) => {
                scoring.next.take().map(|next| format!("generation {} is not used: {reason}", next.generation))
            }
        };
        message.into_iter().for_each(|message| self.event(at_ms, "MODEL", message));
    }

    /// A checkpoint is complete whose barrier has carried this generation.
    pub(super) fn switch(&mut self, at_ms: u64, epoch: Epoch, generation: u32) {
        let Some(next) = self.scoring.next.take_if(|next| next.generation == generation) else { return };
        self.event(at_ms, "MODEL", format!("generation {generation} after checkpoint {epoch}: {next}"));
        (self.scoring.current, self.scoring.since) = (next, epoch);
    }
}
