//! Writes the models and SELECTs of learners and detectors.

use crate::query::{Learner, Step, Training};

/// The columns that a view adds for the learners whose outputs are checked.
pub const FEATURES: &str = "CAST(MOD(v, 3) AS INT) AS w, CAST(NULLIF(v, 5) AS DOUBLE) AS goal, v = 7 AS serviced, \
     CAST(MOD(v, 4) AS INT) AS place, CAST(MOD(v, 3) AS STRING) AS kind, ARRAY[1e0, MOD(v, 2)] AS pair, NULLIF(v, 6) > 3 AS failed";

const TRAINED: &str = "trained INPUT (w DOUBLE) OUTPUT (guess DOUBLE)";

pub fn declare_model(step: Step) -> Option<String> {
    let (signature, options) = match step {
        Step::Learn => ("usual INPUT (v DOUBLE) OUTPUT (score DOUBLE)", "'mahalanobis'"),
        Step::Regress => ("line INPUT (w DOUBLE) OUTPUT (guess DOUBLE)", "'linear-regression', 'scale' = 'none'"),
        Step::Outputs(Learner::Baseline) => (
            "baseline INPUT (v DOUBLE) OUTPUT (score DOUBLE)",
            "'mahalanobis', 'warm-up.rows' = '3', 'adapt' = 'always'",
        ),
        Step::Outputs(Learner::Policy) => (
            "policy INPUT (w INT) OUTPUT (move BIGINT, worth DOUBLE)",
            "'q-learning', 'actions' = '3', 'explore' = '0', 'range.w' = '0, 2'",
        ),
        Step::Outputs(Learner::FixedBaseline) => {
            ("fixed INPUT (v DOUBLE) OUTPUT (score DOUBLE)", "'mahalanobis', 'warm-up.rows' = '3'")
        }
        Step::Outputs(Learner::ControlChart) => (
            "chart INPUT (v DOUBLE) OUTPUT (alarm BOOLEAN, score DOUBLE)",
            "'control-chart', 'warm-up.rows' = '6', 'smoothing.rows' = '2', 'threshold' = '1.05', 'memory.rows' = '100', \
             'quiet.rows' = '2'",
        ),
        Step::Outputs(Learner::Novelty) => (
            "novel INPUT (v DOUBLE) OUTPUT (alarm BOOLEAN, score DOUBLE)",
            "'novelty', 'warm-up.rows' = '3', 'memory.rows' = '100', 'quiet.rows' = '2'",
        ),
        Step::Outputs(Learner::Classifier) => (
            "classes INPUT (kind STRING, pair ARRAY<DOUBLE>) OUTPUT (alerted BOOLEAN, probability DOUBLE)",
            "'logistic-regression', 'scale' = 'none', 'categories.kind' = '0, 1', 'input.length' = '2'",
        ),
        Step::Train(Training::ByClock) => {
            (TRAINED, "'linear-regression', 'scale' = 'none', 'publish.min-rows' = '3', 'publish.interval' = '1 s'")
        }
        Step::Train(Training::ByPeriod) => {
            (TRAINED, "'linear-regression', 'scale' = 'none', 'publish.min-rows' = '3', 'publish.every' = '2 s'")
        }
        Step::Train(Training::Windowed) => {
            (TRAINED, "'linear-regression', 'publish.min-rows' = '3', 'publish.every' = '2 s', 'window.time' = '6 s'")
        }
        Step::Train(Training::Federated) => (
            TRAINED,
            "'linear-regression', 'federated' = 'true', 'federated.min-rows' = '3', 'window.rows' = '8', \
             'publish.min-rows' = '4', 'publish.interval' = '1 s'",
        ),
        _ => return None,
    };
    Some(format!("CREATE MODEL {signature} WITH ('provider' = 'learn', 'algorithm' = {options})"))
}

pub fn write_select(step: Step, input: &str) -> String {
    match step {
        Step::Learn => format!(
            "SELECT id, k, v, x, ts FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL usual, DESCRIPTOR(v)) \
                 WHERE score IS NULL OR score >= 0"
        ),
        Step::DetectChange => format!(
            "SELECT id, k, v, x, ts FROM ML_CHANGE(TABLE {input} PARTITION BY k, DESCRIPTOR(v), 'adwin') \
                 WHERE changed OR id <> ''"
        ),
        Step::Recommend => format!(
            "SELECT id, k, v, x, ts FROM ML_RECOMMEND(TABLE {input} PARTITION BY k, DESCRIPTOR(v)) \
                 WHERE items IS NULL OR CARDINALITY(items) <= 10"
        ),
        Step::Regress => format!(
            "SELECT id, k, v, ABS(guess) AS x, ts FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL line, DESCRIPTOR(goal), DESCRIPTOR(w))"
        ),
        Step::Outputs(Learner::Baseline) => format!(
            "SELECT id, k, v, LEAST(score, 1e3) AS x, ts \
             FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL baseline, DESCRIPTOR(v), MAP['reset', 'serviced'])"
        ),
        Step::Outputs(Learner::ControlChart) => format!(
            "SELECT id, k, v, LEAST(score, 1e3) + IF(alarm, 10, 0) AS x, ts \
             FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL chart, DESCRIPTOR(v))"
        ),
        Step::Outputs(Learner::Novelty) => format!(
            "SELECT id, k, v, LEAST(score, 1e3) + IF(alarm, 10, 0) AS x, ts \
             FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL novel, DESCRIPTOR(v), MAP['reset', 'serviced'])"
        ),
        Step::Outputs(Learner::PageHinkley) => format!(
            "SELECT id, k, CAST(changed AS INT) AS v, x, ts \
             FROM ML_CHANGE(TABLE {input} PARTITION BY k, DESCRIPTOR(v), 'page-hinkley', MAP['threshold', '3'])"
        ),
        Step::Outputs(Learner::Recommender) => format!(
            "SELECT id, k, items[1] + 10 * COALESCE(items[2], 0) AS v, x, ts \
             FROM ML_RECOMMEND(TABLE {input} PARTITION BY k, DESCRIPTOR(v), MAP['history', '2', 'remember', '3', 'count', '2'])"
        ),
        Step::Outputs(Learner::ProposalCount) => format!(
            "SELECT id, k, CARDINALITY(items) AS v, x, ts FROM ML_RECOMMEND(TABLE {input} PARTITION BY k, DESCRIPTOR(v), MAP['count', '20'])"
        ),
        Step::Outputs(Learner::Policy) => format!(
            "SELECT id, k, move AS v, ABS(worth) AS x, ts \
             FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL policy, DESCRIPTOR(goal), DESCRIPTOR(place))"
        ),
        Step::Outputs(Learner::FixedBaseline) => {
            write_select(Step::Outputs(Learner::Baseline), input).replace("MODEL baseline", "MODEL fixed")
        }
        Step::Outputs(Learner::Classifier) => format!(
            "SELECT id, k, CAST(alerted AS INT) AS v, probability AS x, ts \
             FROM ML_LEARN(TABLE {input} PARTITION BY k, MODEL classes, DESCRIPTOR(failed), DESCRIPTOR(kind, pair))"
        ),
        // A window is fitted in the background, so only whether a row has a prediction is determined.
        Step::Train(training) => format!(
            "SELECT id, k, v, ABS(guess){} AS x, ts FROM ML_LEARN(TABLE {input}, MODEL trained, DESCRIPTOR(goal), DESCRIPTOR(w))",
            if training == Training::Windowed { " * 0e0" } else { "" }
        ),
        other => unreachable!("{other:?} is no learner"),
    }
}
