//! Reads the options of a learner: a model with `'provider' = 'learn'`, which the job trains itself.
//!
//! Reading an option consumes it, and the caller rejects those that remain, so each algorithm reads only its own. `get`
//! falls back to the default; `given` returns None instead; `peek` does not consume.
//!
//! An anomaly detector learns its baseline (what is normal) from its first rows, the warm-up. A monitor
//! ('control-chart' or 'novelty') is a detector that compares each row with the earlier rows of its key. A federated
//! model is trained from statistics that edge sites send instead of rows. An encoded row is the inputs as numbers, with
//! categories and arrays expanded to several columns.

use super::learner_options::*;
use super::{learner_inputs, learner_outputs, publishing};
use crate::bind::settings::{parse_positive_count, parse_positive_duration_ms};
use crate::contract::inspector::ModelInspector;
use crate::logical::models::{CatalogModel, TrainingSpec};
use crate::statement::tree::CreateModel;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::plan::LearningAlgorithm::{self, *};
use ef_proto::plan::{AnomalySettings, BaselineAdaptation, LearnerConfig, ModelSpec, PolicySettings};

const CLASSES_MAX: usize = 256;

/// Maximum number of values in a training window. Limited because the window is stored in every checkpoint.
const WINDOW_VALUES_MAX: u64 = 8 << 20;

/// The limit for an event-time window. It is lower, because such a window stores several times as many rows as one
/// training run samples.
const TIME_WINDOW_VALUES_MAX: u64 = 1 << 20;

/// Maximum number of columns in an encoded row.
const COLUMNS_MAX: usize = 8192;
/// The limit for algorithms that store a value for each pair of columns.
const COVARIANCE_COLUMNS_MAX: usize = 128;
/// The limit for naive Bayes, whose ONNX graph grows with the square of the number of columns.
const BAYES_COLUMNS_MAX: usize = 512;

/// The most values in the table of Q-learning.
const TABLE_VALUES_MAX: u64 = 1 << 16;

/// The most numbers that a monitor holds for one key during its warm-up.
const WARM_UP_VALUES_MAX: u64 = 1 << 20;

/// `warm_up_rows` of a detector without a warm-up.
const NO_WARM_UP: u64 = 0;

/// A monitor's warm-up spans at least this many smoothing windows, so that some can be held out from training.
const WARM_UP_WINDOWS_MIN: u64 = 3;

pub fn parse_training_spec(
    inspector: &dyn ModelInspector,
    model: &ModelSpec,
    options: &mut TableOptions,
) -> Result<TrainingSpec, OptionError> {
    let algorithm = ALGORITHM.choice(options, LearningAlgorithm::ALL)?;
    let mut learner = LearnerConfig { algorithm, positive_weight: 1.0, ..LearnerConfig::default() };
    if algorithm == PatchMemory {
        let is_federated = false;
        let publish = Some(publishing::read_publish_policy(options, &learner, is_federated)?);
        let model = super::patch_memory::bind_patch_memory_model(inspector, model, options)?;
        return Ok(TrainingSpec { learner, model, publish, federated_rows: None });
    }

    if model.null_is_missing && algorithm != BoostedTrees {
        let message = format!(
            "'null-inputs' = 'missing' needs 'algorithm' = 'boosted-trees'; for '{}', fill the gaps with COALESCE",
            algorithm.name()
        );
        return Err(options.error("null-inputs", message));
    }

    let federated_rows = read_federated_min_rows(algorithm, options)?;
    let is_federated = federated_rows.is_some();
    learner.learns_outliers = OUTLIERS.choice(options, [("skip", false), ("learn", true)])?;
    read_algorithm_options(&mut learner, model, federated_rows, options)?;

    learner.has_distance =
        algorithm == KMeans && model.outputs.fields.iter().any(|output| learner_outputs::is_float(&output.ty));
    let bindings =
        learner_outputs::bind_output_columns(model, &learner).map_err(|message| options.error(WHOLE_MODEL, message))?;
    let has_versions = algorithm != QLearning && !algorithm.is_monitor();
    let publish =
        if has_versions { Some(publishing::read_publish_policy(options, &learner, is_federated)?) } else { None };
    Ok(TrainingSpec { learner, model: ModelSpec { bindings, ..model.clone() }, publish, federated_rows })
}

/// A notice for a `mahalanobis` baseline that never adapts only because that is the default.
pub fn warn_of_fixed_baseline(statement: &CreateModel, declared: &CatalogModel) -> Option<String> {
    let training = declared.training.as_ref()?;
    if training.learner.anomalies?.adapt != BaselineAdaptation::Never || statement.options.values.contains_key("adapt")
    {
        return None;
    }

    let adapt = if training.federated_rows.is_some() { "always" } else { "normal" };
    Some(format!(
        "model `{}` has no 'adapt', so its baseline is fixed after the warm-up, and an input that drifts raises a \
         lasting alarm; set 'adapt' = '{adapt}', or 'never' to keep this",
        statement.name.text
    ))
}

/// `'federated.min-rows'`, if the model is federated.
fn read_federated_min_rows(
    algorithm: LearningAlgorithm,
    options: &mut TableOptions,
) -> Result<Option<u64>, OptionError> {
    if !FEDERATED.flag(options)? {
        return Ok(None);
    }

    if !matches!(algorithm, StandardScaler | NaiveBayes | Mahalanobis | Linear | Logistic | BoostedTrees) {
        let message = format!(
            "'{}' cannot be federated; accepted: 'logistic-regression', 'linear-regression', 'naive-bayes', \
             'boosted-trees', 'mahalanobis' or 'standard-scaler'",
            algorithm.name()
        );
        return Err(FEDERATED.error(options, message));
    }

    if let Some(key) =
        ["window.time", "publish.every", "publish.if"].into_iter().find(|key| options.peek(key).is_some())
    {
        return Err(
            options.error(key, format!("a federated model takes no '{key}'; use 'window.rows' and 'publish.interval'"))
        );
    }
    FEDERATED_ROWS.get(options, |text| parse_positive_count(text).filter(|rows| *rows > 1)).map(Some)
}

fn read_algorithm_options(
    learner: &mut LearnerConfig,
    model: &ModelSpec,
    federated_rows: Option<u64>,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    let algorithm = learner.algorithm;
    if algorithm == QLearning {
        return read_q_learning_options(learner, model, options);
    }

    let is_federated = federated_rows.is_some();
    if algorithm.is_monitor() {
        learner.encodings = learner_inputs::read_input_encodings(model, options)?;
        read_monitor_options(learner, model, options)?;
    } else {
        // The gate validates a new version on labelled rows before it is promoted.
        learner.skips_gate = algorithm.needs_label() && !PUBLISH_GATE.flag(options)?;
        learner.encodings = learner_inputs::read_input_encodings(model, options)?;
        read_training_window_options(learner, model, federated_rows, options)?;
        read_hyperparameters(learner, is_federated, options)?;
    }
    check_encoded_row_size(learner, model, is_federated).map_err(|message| options.error(WHOLE_MODEL, message))
}

fn read_training_window_options(
    learner: &mut LearnerConfig,
    model: &ModelSpec,
    federated_rows: Option<u64>,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    learner.window_ms = WINDOW_TIME.given(options, parse_positive_duration_ms)?;
    if !learner.has_window() && federated_rows.is_none() {
        return Ok(());
    }

    let values_max = if learner.window_ms.is_some() { TIME_WINDOW_VALUES_MAX } else { WINDOW_VALUES_MAX };
    // Each row takes one more value, for its label.
    let rows_max = values_max / (learner.columns(model.inputs.len()) as u64 + 1);
    // An explicit size that is too large is an error, whereas the default is reduced to fit.
    let is_given = WINDOW_ROWS.peek(options).is_some();
    let rows = WINDOW_ROWS.get(options, parse_positive_count)?;
    if is_given && rows > rows_max {
        let message =
            format!("option 'window.rows': the training window of this model can hold at most {rows_max} rows");
        return Err(WINDOW_ROWS.error(options, message));
    }

    learner.window_rows = rows.min(rows_max);
    if federated_rows.is_some_and(|rows| rows > learner.window_rows) {
        let message = format!("'federated.min-rows' exceeds the {} rows of the training window", learner.window_rows);
        return Err(FEDERATED_ROWS.error(options, message));
    }
    Ok(())
}

fn read_hyperparameters(
    learner: &mut LearnerConfig,
    is_federated: bool,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    let positive = number_parser(|n| n > 0.0);
    let not_negative = number_parser(|n| n >= 0.0);
    let algorithm = learner.algorithm;
    let mut is_classifier = matches!(algorithm, Logistic | Softmax | NaiveBayes);

    match algorithm {
        Logistic if is_federated => {
            learner.scales = true;
            learner.l2 = FEDERATED_LOGISTIC_L2.get(options, positive)?;
        }
        Linear if is_federated => {
            learner.scales = true;
            learner.l2 = L2.get(options, not_negative)?;
        }
        Linear | Logistic | Softmax | KMeans => {
            learner.scales = SCALE.choice(options, [("standard", true), ("none", false)])?;
            learner.rate = LEARNING_RATE.get(options, positive)?;
            if algorithm == KMeans {
                let clusters = CLUSTERS.get(options, parse_cluster_or_action_count)?;
                learner.classes = (0..clusters).map(|cluster| cluster.to_string()).collect();
            } else {
                learner.intercept_rate = INTERCEPT_RATE.get(options, not_negative)?;
                learner.l2 = L2.get(options, not_negative)?;
                learner.clip = CLIP.get(options, positive)?;
            }
        }
        BoostedTrees | Auto => {
            is_classifier = TASK.choice(options, [("classification", true), ("regression", false)])?;
            if algorithm == BoostedTrees {
                learner.budget = BUDGET.get(options, number_parser(|n| (0.1..=2.0).contains(&n)))?;
                learner.only_better = PUBLISH_IF.choice(options, [("always", false), ("better", true)])?;
            } else {
                learner.scales = SCALE.choice(options, [("standard", true), ("none", false)])?;
            }
        }
        StandardScaler => learner.scales = true,
        Mahalanobis | IsolationForest => {
            learner.anomalies = Some(read_anomaly_settings(learner, is_federated, options)?)
        }
        NaiveBayes | PatchMemory | QLearning | ControlChart | Novelty => {}
    }

    if is_classifier {
        read_class_options(learner, is_federated, options)?;
    }
    Ok(())
}

fn read_class_options(
    learner: &mut LearnerConfig,
    is_federated: bool,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    learner.classes = CLASSES.get(options, |text| learner_inputs::parse_distinct_values(text, 2, CLASSES_MAX))?;
    if learner.classes.len() == 2 {
        learner.positive_weight = POSITIVE_WEIGHT.get(options, number_parser(|n| n > 0.0))?;
        return Ok(());
    }

    match learner.algorithm {
        BoostedTrees if is_federated => {
            Err(CLASSES.error(options, "federated trees support only two classes; use 'naive-bayes' for more"))
        }
        Softmax | NaiveBayes | Auto | BoostedTrees => Ok(()),
        _ => Err(CLASSES.error(options, "this algorithm supports only two classes; use 'softmax-regression' for more")),
    }
}

fn read_anomaly_settings(
    learner: &LearnerConfig,
    is_federated: bool,
    options: &mut TableOptions,
) -> Result<AnomalySettings, OptionError> {
    use BaselineAdaptation::*;
    let threshold = match learner.algorithm {
        IsolationForest => FOREST_THRESHOLD.get(options, number_parser(|n| n > 0.0 && n < 1.0))?,
        _ => THRESHOLD.get(options, number_parser(|n| n > 0.0))?,
    };

    // With a training window, each version is fitted to recent rows: there is no warm-up, and it always adapts.
    if learner.has_window() {
        return Ok(AnomalySettings { threshold, warm_up_rows: NO_WARM_UP, adapt: Always });
    }

    let adapt = ADAPT.choice(options, [("never", Never), ("normal", Normal), ("always", Always)])?;
    if is_federated && adapt == Normal {
        return Err(ADAPT.error(options, "a federated baseline accepts 'adapt' = 'never' or 'always'"));
    }
    Ok(AnomalySettings { threshold, warm_up_rows: WARM_UP.get(options, parse_positive_count)?, adapt })
}

fn read_monitor_options(
    learner: &mut LearnerConfig,
    model: &ModelSpec,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    let is_chart = learner.algorithm == ControlChart;
    let anomalies = if is_chart {
        learner.smoothing_rows =
            Some(SMOOTHING.get(options, |text| parse_positive_count(text).filter(|rows| *rows <= 1000))?);
        read_control_chart_settings(options)?
    } else {
        read_novelty_settings(options)?
    };
    if anomalies.adapt == BaselineAdaptation::Never && MEMORY.peek(options).is_some() {
        return Err(MEMORY.error(options, "'memory.rows' has no effect with 'adapt' = 'never'; remove one of them"));
    }

    let memory = if is_chart { MEMORY } else { NOVELTY_MEMORY };
    learner.memory_rows = Some(memory.get(options, |text| parse_positive_count(text).filter(|rows| *rows >= 100))?);
    learner.quiet_rows = QUIET.given(options, parse_positive_count)?;
    learner.anomalies = Some(anomalies);

    check_monitor_warm_up(learner, model, anomalies.warm_up_rows).map_err(|message| WARM_UP.error(options, message))
}

fn read_control_chart_settings(options: &mut TableOptions) -> Result<AnomalySettings, OptionError> {
    use BaselineAdaptation::{Never, Normal};
    Ok(AnomalySettings {
        threshold: CHART_THRESHOLD.get(options, number_parser(|n| n > 0.0))?,
        warm_up_rows: CHART_WARM_UP.get(options, parse_positive_count)?,
        adapt: CHART_ADAPT.choice(options, [("normal", Normal), ("never", Never)])?,
    })
}

fn read_novelty_settings(options: &mut TableOptions) -> Result<AnomalySettings, OptionError> {
    Ok(AnomalySettings {
        threshold: NOVELTY_THRESHOLD.get(options, number_parser(|n| n > 1.0))?,
        warm_up_rows: NOVELTY_WARM_UP.get(options, parse_positive_count)?,
        adapt: BaselineAdaptation::Always,
    })
}

fn check_monitor_warm_up(learner: &LearnerConfig, model: &ModelSpec, rows: u64) -> Result<(), String> {
    let rows_min = WARM_UP_WINDOWS_MIN * learner.smoothing_rows.unwrap_or(1);
    if rows < rows_min {
        let reason = learner.smoothing_rows.map(|rows| format!(" for 'smoothing.rows' = '{rows}'")).unwrap_or_default();
        return Err(format!("'warm-up.rows' is {rows}, but must be at least {rows_min}{reason}"));
    }

    let columns = learner.columns(model.inputs.len());
    let rows_max = WARM_UP_VALUES_MAX / columns.max(1) as u64;
    if rows > rows_max {
        return Err(format!("'warm-up.rows' is {rows}, but at most {rows_max} rows of {columns} numbers are accepted"));
    }
    Ok(())
}

fn read_q_learning_options(
    learner: &mut LearnerConfig,
    model: &ModelSpec,
    options: &mut TableOptions,
) -> Result<(), OptionError> {
    let fraction = number_parser(|n| (0.0..=1.0).contains(&n));
    let (lowest, counts) = learner_inputs::read_input_ranges(model, options)?;
    let actions = ACTIONS.get(options, parse_cluster_or_action_count)?;
    let values = counts.iter().fold(u64::from(actions), |values, count| values.saturating_mul((*count).into()));

    if values > TABLE_VALUES_MAX {
        let message = format!(
            "the table of 'q-learning' would have {values} values, and at most {TABLE_VALUES_MAX} are accepted; \
             narrow the inputs with options like 'range.{}' = '0, 3'",
            model.inputs.fields[0].name
        );
        return Err(options.error(WHOLE_MODEL, message));
    }

    learner.rate = Q_LEARNING_RATE.get(options, fraction)?;
    let discount = DISCOUNT.get(options, number_parser(|n| (0.0..1.0).contains(&n)))?;
    learner.policy =
        Some(PolicySettings { actions, discount, explore: EXPLORE.get(options, fraction)?, lowest, counts });
    Ok(())
}

fn check_encoded_row_size(learner: &LearnerConfig, model: &ModelSpec, is_federated: bool) -> Result<(), String> {
    let columns = learner.columns(model.inputs.len());
    let columns_max = match learner.algorithm {
        Mahalanobis => COVARIANCE_COLUMNS_MAX,
        Linear | Logistic if is_federated => COVARIANCE_COLUMNS_MAX,
        // Plain numeric inputs are not expanded, so they need no limit.
        _ if learner.encodings.is_empty() => columns,
        // The constant is the limit for two classes.
        NaiveBayes => BAYES_COLUMNS_MAX * 2 / learner.classes.len(),
        _ => COLUMNS_MAX,
    };

    if columns > columns_max {
        let name = learner.algorithm.name();
        return Err(format!(
            "the inputs make {columns} numbers for each row, and this '{name}' model accepts at most {columns_max}"
        ));
    }

    // A covariance matrix needs more rows than columns.
    if learner.algorithm == Mahalanobis
        && let Some(AnomalySettings { warm_up_rows, .. }) = learner.anomalies
        && warm_up_rows != NO_WARM_UP
        && warm_up_rows <= columns as u64
    {
        return Err(format!("'warm-up.rows' is {warm_up_rows}, but must exceed the {columns} numbers in a row"));
    }
    Ok(())
}

fn number_parser(accepts: fn(f64) -> bool) -> impl Fn(&str) -> Option<f64> + Copy {
    move |text| text.trim().parse().ok().filter(|n: &f64| n.is_finite() && accepts(*n))
}

/// Parses a number of clusters or actions.
fn parse_cluster_or_action_count(text: &str) -> Option<u32> {
    text.trim().parse().ok().filter(|count| (2..=CLASSES_MAX as u32).contains(count))
}
