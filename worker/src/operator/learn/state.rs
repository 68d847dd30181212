//! The state of one model of `ML_LEARN`.

use crate::error::{ErrorContext, Result};
use crate::learn::publish_trigger::PublishTrigger;
use crate::learn::window::{EventTimeWindow, TrainingRows, TrainingWindow};
use crate::operator::keyed::KeyedStateEntry;
use ef_proto::plan::LearnerConfig;
use prost::Message;

/// The model that `ML_LEARN` trains for one key, as kept in keyed state.
#[derive(Clone, PartialEq, Message)]
pub struct LearnedModelState {
    /// The model's parameters, if its algorithm learns one row at a time.
    #[prost(double, repeated, tag = "1")]
    pub parameters: Vec<f64>,
    /// The state that decides when the model publishes its next version.
    #[prost(message, optional, boxed, tag = "2")]
    pub watch: Option<Box<PublishTrigger>>,
    /// The training window of the newest rows, and the ONNX file of the last fit to any window.
    #[prost(message, optional, boxed, tag = "3")]
    pub window: Option<Box<TrainingWindow>>,
    #[prost(bytes = "vec", tag = "4")]
    pub fitted: Vec<u8>,
    #[prost(message, optional, boxed, tag = "5")]
    pub retraining: Option<Box<RetrainingState>>,
}

/// The state of `'window.time'`, `'publish.every'` and `'algorithm' = 'auto'`.
#[derive(Clone, PartialEq, Message)]
pub struct RetrainingState {
    #[prost(message, required, tag = "1")]
    pub window: EventTimeWindow,
    /// The end of the current period of `'publish.every'`. None until the period has a row.
    #[prost(int64, optional, tag = "2")]
    pub period_end_ms: Option<i64>,
    /// The rows and the end of the period that is being fitted, so that a restart repeats the same fit.
    #[prost(message, optional, tag = "3")]
    pub fitting: Option<TrainingRows>,
    #[prost(int64, tag = "4")]
    pub fitting_end_ms: i64,
    /// The candidate that `auto` chose last.
    #[prost(string, tag = "5")]
    pub leader: String,
}

impl LearnedModelState {
    /// The rows for a fit. A window of event time ends at `end_ms`, or with its newest row.
    pub fn training_rows(&self, learner: &LearnerConfig, end_ms: Option<i64>) -> TrainingRows {
        match (&self.window, &self.retraining) {
            (Some(window), _) => TrainingRows { values: window.ordered(), positive_weight: None },
            (None, Some(retraining)) => retraining.window.sample(learner, end_ms),
            (None, None) => TrainingRows::default(),
        }
    }
}

impl KeyedStateEntry for LearnedModelState {
    const OWNER: &'static str = "an ML_LEARN";

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn get(bytes: &mut &[u8]) -> Result<LearnedModelState> {
        LearnedModelState::decode(bytes).corrupt(|| "cannot decode the state of a model of ML_LEARN".into())
    }

    fn is_empty(&self) -> bool {
        self.parameters.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        let retraining =
            |it: &RetrainingState| it.window.heap_bytes() + it.fitting.as_ref().map_or(0, |rows| 4 * rows.values.len());
        8 * self.parameters.len()
            + self.watch.as_deref().map_or(0, PublishTrigger::heap_bytes)
            + self.window.as_deref().map_or(0, TrainingWindow::heap_bytes)
            + self.retraining.as_deref().map_or(0, retraining)
            + self.fitted.len()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}
