//! The checkpointed state of one model that the SQL function `ML_LEARN` trains.
//!
//! An online model learns one row at a time, and is its `parameters`. Other models are fitted repeatedly to a training
//! window, which holds either the last N rows (`window`) or a span of event time (`retraining.window`).

use crate::error::{ErrorContext, Result};
use crate::learn::forest::FaultTracker;
use crate::learn::guard::OutlierGuard;
use crate::learn::publish_trigger::PublishTrigger;
use crate::learn::site_levels::SiteGuards;
use crate::learn::validation::RecentPredictions;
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
    pub publish_trigger: Option<Box<PublishTrigger>>,
    /// The training window, if it is limited by a number of rows.
    #[prost(message, optional, boxed, tag = "3")]
    pub window: Option<Box<TrainingWindow>>,
    /// The ONNX file of the last fit to either kind of window. Empty before the first fit.
    #[prost(bytes = "vec", tag = "4")]
    pub fitted_file: Vec<u8>,
    #[prost(message, optional, boxed, tag = "5")]
    pub retraining: Option<Box<RetrainingState>>,
    /// Recognises outliers, which are not learned.
    #[prost(message, required, tag = "6")]
    pub guard: OutlierGuard,
    /// Replaces `guard` if the learner knows the site of each row.
    #[prost(message, optional, boxed, tag = "7")]
    pub site_guards: Option<Box<SiteGuards>>,
    /// The rows on which the next version of an online model is validated.
    #[prost(message, optional, boxed, tag = "8")]
    pub recent_predictions: Option<Box<RecentPredictions>>,
    /// The number of consecutive rows that a detector has found unusual.
    #[prost(uint32, tag = "9")]
    pub unusual_rows: u32,
}

/// State that only some options and algorithms need, kept apart so that other models stay small.
#[derive(Clone, PartialEq, Message)]
pub struct RetrainingState {
    /// The training window of `'window.time'`.
    #[prost(message, required, tag = "1")]
    pub window: EventTimeWindow,
    /// The end of the current period of `'publish.every'`. None until the period has a row.
    #[prost(int64, optional, tag = "2")]
    pub period_end_ms: Option<i64>,
    /// The rows and the end of the period that is being fitted, so that a restart repeats the same fit.
    #[prost(message, optional, tag = "3")]
    pub rows_being_fitted: Option<TrainingRows>,
    #[prost(int64, tag = "4")]
    pub fitting_end_ms: i64,
    /// The algorithm that `'algorithm' = 'auto'` chose last.
    #[prost(string, tag = "5")]
    pub chosen_algorithm: String,
    /// Tracks whether an isolation forest is seeing a machine fault, whose rows it must not learn as normal.
    #[prost(message, required, tag = "6")]
    pub fault: FaultTracker,
}

impl RetrainingState {
    #[inline]
    fn heap_bytes(&self) -> usize {
        self.window.heap_bytes() + self.rows_being_fitted.as_ref().map_or(0, |rows| 4 * rows.values.len())
    }
}

impl LearnedModelState {
    /// Forgets all learned rows. The next version is due like a first one.
    pub fn forget_rows(&mut self) {
        self.parameters.fill(0.0);
        self.fitted_file.clear();
        self.publish_trigger = None;
        self.window = None;
        self.recent_predictions = None;

        if let Some(retraining) = &mut self.retraining {
            retraining.window = EventTimeWindow::default();
        }
    }

    /// The rows for a fit. A window of event time ends at `end_ms`, or with its newest row.
    pub fn training_rows(&self, learner: &LearnerConfig, end_ms: Option<i64>) -> TrainingRows {
        match (&self.window, &self.retraining) {
            (Some(window), _) => TrainingRows { values: window.rows_oldest_first(), ..TrainingRows::default() },
            (None, Some(retraining)) => retraining.window.sample(learner, end_ms),
            (None, None) => TrainingRows::default(),
        }
    }
}

impl KeyedStateEntry for LearnedModelState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<LearnedModelState> {
        LearnedModelState::decode(bytes).corrupt(|| "cannot decode the state of a model of ML_LEARN".into())
    }

    fn is_empty(&self) -> bool {
        self.parameters.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        8 * self.parameters.len()
            + self.publish_trigger.as_deref().map_or(0, PublishTrigger::heap_bytes)
            + self.window.as_deref().map_or(0, TrainingWindow::heap_bytes)
            + self.retraining.as_deref().map_or(0, RetrainingState::heap_bytes)
            + self.guard.heap_bytes()
            + self.site_guards.as_deref().map_or(0, SiteGuards::heap_bytes)
            + self.recent_predictions.as_deref().map_or(0, RecentPredictions::heap_bytes)
            + self.fitted_file.len()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}
