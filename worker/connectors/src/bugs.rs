//! Negative controls: bugs that tests switch on, to see that their checkers catch them.

use ef_proto::ids::{JobId, SubtaskId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The position that each source's subtask has reached, by job.
pub type Positions = Arc<Mutex<BTreeMap<(JobId, SubtaskId), Vec<u8>>>>;

/// Bugs that the project's own tests switch on, to see that their checkers catch them.
#[derive(Clone, Debug, Default)]
pub struct Bugs {
    /// Sinks publish before their checkpoint has completed.
    pub commit_early: bool,
    /// A restarted source continues at the position that it had reached, not at its checkpoint.
    pub skip_replay: Option<Positions>,
    /// A new version of a model scores as soon as it is loaded, not from a barrier on.
    pub switch_at_once: bool,
    pub kafka: KafkaBugs,
}

/// Bugs of the exactly-once Kafka sink.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KafkaBugs {
    /// The sink ignores the marker.
    pub no_marker: bool,
    /// After a commit without an answer the sink sends the rows again, without reading the marker.
    pub blind_retry: bool,
    /// Slots that a subtask has taken over are not fenced, and their rows are not sent.
    pub no_fence: bool,
    /// A fault instead of a bug, which the sink must survive: the answer to every fifth commit is lost.
    pub lose_answers: bool,
}
