//! The options of `'provider' = 'learn'`. Each algorithm reads only its own options, so all others are rejected.

use crate::contract::inspector::ModelInspector;
use crate::logical::models::TrainingSpec;
use ef_proto::connector::{OptionError, OptionSpec, TableOptions, parse_duration_ms};
use ef_proto::plan::{LearnerConfig, LearningAlgorithm, ModelSpec, PublishAction, PublishPolicy};
use ef_proto::schema::DataType;
use ef_registry::rollout;
use std::collections::{BTreeMap, BTreeSet};

const CLASSES_MAX: usize = 256;

/// Maximum number of values in the training window of boosted trees. Limited because the window is stored in every checkpoint.
const WINDOW_VALUES_MAX: u64 = 8 << 20;

const ALGORITHMS: &str = "'linear-regression', 'logistic-regression', 'softmax-regression', 'naive-bayes', 'k-means', 'boosted-trees' or 'patch-memory'";
const POSITIVE: &str = "a number greater than 0";
const NOT_NEGATIVE: &str = "a number of 0 or more";

const ALGORITHM: OptionSpec = OptionSpec::new("algorithm", ALGORITHMS, "What is learned.").required();
const SCALE: OptionSpec = OptionSpec::new("scale", "'standard' or 'none'", "Inputs are standardised.").or("standard");
const RATE: OptionSpec = OptionSpec::new(
    "learning-rate",
    POSITIVE,
    "The step size of SGD; for k-means, the minimum step size of a centroid.",
)
.or("0.01");
const INTERCEPT_RATE: OptionSpec =
    OptionSpec::new("intercept-rate", NOT_NEGATIVE, "The step size of SGD for the model's intercept.").or("0.01");
const L2: OptionSpec =
    OptionSpec::new("l2", NOT_NEGATIVE, "The strength of L2 regularisation, which pulls the weights towards 0.")
        .or("0");
const CLIP: OptionSpec =
    OptionSpec::new("clip", POSITIVE, "Gradients of the loss are clipped to this size.").or("1e12");
const CLASSES: OptionSpec = OptionSpec::new(
    "classes",
    "2 to 256 different labels, separated by commas",
    "The class labels that the model predicts.",
)
.or("0, 1");
const WEIGHT: OptionSpec =
    OptionSpec::new("positive-weight", POSITIVE, "The training weight of rows of the positive (second) class.").or("1");
const CLUSTERS: OptionSpec =
    OptionSpec::new("clusters", "a number from 2 to 256", "The number of clusters that k-means finds.").required();
const TASK: OptionSpec =
    OptionSpec::new("task", "'classification' or 'regression'", "What trees predict.").or("classification");
const WINDOW: OptionSpec =
    OptionSpec::new("window.rows", OptionSpec::COUNT, "Trees are trained on this many of the newest rows.").or("50000");
const BUDGET: OptionSpec = OptionSpec::new(
    "budget",
    "a number from 0.1 to 2",
    "The training budget of boosted trees: a larger one builds more trees.",
)
.or("1");
const INTERVAL: OptionSpec = OptionSpec::new(
    "publish.interval",
    OptionSpec::DURATION,
    "The time between two published model versions; `0 s` disables the timer.",
)
.or("15 min");
const ON: OptionSpec = OptionSpec::new(
    "publish.on",
    "'loss', 'drift' or both",
    "Also publish a model version when the training loss changes or an input drifts.",
)
.or("");
const MIN_ROWS: OptionSpec = OptionSpec::new(
    "publish.min-rows",
    OptionSpec::COUNT,
    "The minimum number of training rows before the first model version and between versions.",
)
.or("1000");
const ACTION: OptionSpec = OptionSpec::new(
    "publish.action",
    "'promote', 'rollout' or 'register'",
    "What happens to a model version after it is published.",
)
.or("promote");
const IF: OptionSpec = OptionSpec::new(
    "publish.if",
    "'always' or 'better'",
    "With 'better', new trees are published only if they are better than the current trees.",
)
.or("always");

#[cfg(test)]
pub const OPTIONS: &[&OptionSpec] = &[
    &ALGORITHM,
    &SCALE,
    &RATE,
    &INTERCEPT_RATE,
    &L2,
    &CLIP,
    &CLASSES,
    &WEIGHT,
    &CLUSTERS,
    &TASK,
    &WINDOW,
    &BUDGET,
    &INTERVAL,
    &ON,
    &MIN_ROWS,
    &ACTION,
    &IF,
];

pub fn training(
    files: &dyn ModelInspector,
    model: &ModelSpec,
    options: &mut TableOptions,
) -> Result<TrainingSpec, OptionError> {
    if ALGORITHM.peek(options) == Some(LearningAlgorithm::PatchMemory.name()) {
        // One image has hundreds of patches, so few make a first version.
        let publish = publish(options, &MIN_ROWS.or("20"))?;
        if publish.on_loss || publish.on_drift {
            return Err(ON.error(options, "'patch-memory' has no loss and no drift; use 'publish.interval'"));
        }
        return Ok(TrainingSpec {
            learner: learner(model, options)?,
            model: super::patch_memory::declared(files, model, options)?,
            publish,
        });
    }
    let is_number = |ty: &DataType| ty.is_numeric() && !matches!(ty, DataType::Decimal { .. });
    if let Some(input) = model.inputs.fields.iter().find(|input| !is_number(&input.ty)) {
        let what = format!("INPUT `{}` is {}, expected DOUBLE, FLOAT or an integer type", input.name, input.ty);
        return Err(options.error("", what));
    }
    let learner = learner(model, options)?;
    if model.null_is_missing && learner.algorithm != LearningAlgorithm::BoostedTrees {
        let what = format!(
            "'null-inputs' = 'missing' needs 'algorithm' = 'boosted-trees'; for '{}', fill the gaps with COALESCE",
            learner.algorithm.name()
        );
        return Err(options.error("null-inputs", what));
    }
    let bindings = bindings(model, &learner).map_err(|what| options.error("", what))?;
    Ok(TrainingSpec { learner, model: ModelSpec { bindings, ..model.clone() }, publish: publish(options, &MIN_ROWS)? })
}

fn learner(model: &ModelSpec, options: &mut TableOptions) -> Result<LearnerConfig, OptionError> {
    use LearningAlgorithm::*;
    let number = |accepts: fn(f64) -> bool| {
        move |text: &str| text.trim().parse().ok().filter(|n: &f64| n.is_finite() && accepts(*n))
    };
    let (positive, not_negative) = (number(|n| n > 0.0), number(|n| n >= 0.0));
    let algorithm = ALGORITHM.choice(options, LearningAlgorithm::ALL)?;
    let mut learner = LearnerConfig {
        algorithm,
        scales: false,
        classes: Vec::new(),
        rate: 0.0,
        intercept_rate: 0.0,
        l2: 0.0,
        clip: 0.0,
        positive_weight: 1.0,
        window_rows: 0,
        budget: 0.0,
        only_better: false,
    };
    // Naive Bayes and boosted trees are insensitive to the scale of their inputs.
    if !matches!(algorithm, NaiveBayes | BoostedTrees | PatchMemory) {
        learner.scales = SCALE.choice(options, [("standard", true), ("none", false)])?;
        learner.rate = RATE.get(options, positive)?;
    }
    if matches!(algorithm, Linear | Logistic | Softmax) {
        learner.intercept_rate = INTERCEPT_RATE.get(options, not_negative)?;
        (learner.l2, learner.clip) = (L2.get(options, not_negative)?, CLIP.get(options, positive)?);
    }
    let mut classifies = matches!(algorithm, Logistic | Softmax | NaiveBayes);
    if algorithm == BoostedTrees {
        classifies = TASK.choice(options, [("classification", true), ("regression", false)])?;
        learner.budget = BUDGET.get(options, number(|n| (0.1..=2.0).contains(&n)))?;
        learner.only_better = IF.choice(options, [("always", false), ("better", true)])?;
        learner.window_rows = WINDOW.get(options, count)?;
        let most = WINDOW_VALUES_MAX / (model.inputs.len() as u64 + 1);
        if learner.window_rows > most {
            return Err(WINDOW.error(
                options,
                format!("option 'window.rows': the training window of this model can hold at most {most} rows"),
            ));
        }
    }
    if algorithm == KMeans {
        let clusters = CLUSTERS.get(options, |text| count(text).filter(|k| (2..=CLASSES_MAX as u64).contains(k)))?;
        learner.classes = (0..clusters).map(|cluster| cluster.to_string()).collect();
    }
    if classifies {
        learner.classes = CLASSES.get(options, classes)?;
        match (learner.classes.len(), algorithm) {
            (2, _) => learner.positive_weight = WEIGHT.get(options, positive)?,
            (_, Softmax | NaiveBayes) => {}
            _ => {
                return Err(CLASSES
                    .error(options, "this algorithm supports only two classes; use 'softmax-regression' for more"));
            }
        }
    }
    Ok(learner)
}

fn count(text: &str) -> Option<u64> {
    text.trim().parse().ok().filter(|count| *count > 0)
}

fn classes(text: &str) -> Option<Vec<String>> {
    let classes: Vec<&str> = text.split(',').map(str::trim).collect();
    let distinct: BTreeSet<&str> = classes.iter().copied().filter(|class| !class.is_empty()).collect();
    let is_accepted = distinct.len() == classes.len() && (2..=CLASSES_MAX).contains(&classes.len());
    is_accepted.then(|| classes.into_iter().map(Into::into).collect())
}

/// For each OUTPUT column of `CREATE MODEL`, the name of the learning algorithm's output that fills it.
fn bindings(model: &ModelSpec, learner: &LearnerConfig) -> Result<Vec<String>, String> {
    let is_float = |ty: &DataType| matches!(ty, DataType::Float32 | DataType::Float64);
    let fields = &model.outputs.fields;
    let (label, probabilities) = match *learner.graph_outputs() {
        [value] if learner.classes.is_empty() => {
            let is_one = matches!(&fields[..], [field] if is_float(&field.ty));
            return if is_one {
                Ok(vec![value.into()])
            } else {
                Err("a regression has one OUTPUT of type DOUBLE, but this model declares other outputs".into())
            };
        }
        [label, probabilities] => (label, Some(probabilities)),
        ref others => (others[0], None),
    };
    let numbers = learner.numbered_classes();
    let fits = |ty: &DataType| match ty {
        DataType::Array(item) => is_float(item) && probabilities.is_some(),
        DataType::Float32 | DataType::Float64 => probabilities.is_some(),
        DataType::Boolean => numbers.as_deref() == Some(&[0, 1]),
        DataType::Int32 | DataType::Int64 => numbers.is_some(),
        ty => *ty == DataType::String && numbers.is_none(),
    };
    if let Some(field) = fields.iter().find(|field| !fits(&field.ty)) {
        let class = if numbers.is_some() { "BIGINT (or BOOLEAN for 0 and 1)" } else { "STRING" };
        let more = probabilities.map_or("", |_| ", DOUBLE or ARRAY<DOUBLE> for probabilities");
        return Err(format!("OUTPUT `{}` is {}, expected {class} for the class{more}", field.name, field.ty));
    }
    let classes = learner.classes.len();
    let found = ModelSpec::by_type(&model.outputs, label, probabilities.unwrap_or_default(), classes);
    found.ok_or_else(|| {
        format!("the model gives {classes} probabilities; declare one OUTPUT column for each, or a single ARRAY column")
    })
}

fn publish(options: &mut TableOptions, min_rows: &OptionSpec) -> Result<PublishPolicy, OptionError> {
    use PublishAction::*;
    let causes = |text: &str| {
        let words: BTreeSet<&str> = text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
        let (loss, drift) = (words.contains("loss"), words.contains("drift"));
        (words.len() == usize::from(loss) + usize::from(drift)).then_some((loss, drift))
    };
    let (on_loss, on_drift) = ON.get(options, causes)?;
    let action = ACTION.choice(options, [("promote", Promote), ("rollout", Rollout), ("register", Register)])?;
    let given = |name: &&str| Some((name.to_string(), options.take(&format!("rollout.{name}"))?));
    let rollout: BTreeMap<String, String> = rollout::OPTIONS.iter().filter_map(given).collect();
    if !rollout.is_empty() && action != Rollout {
        return Err(
            ACTION.error(options, "options 'rollout.…' are given, but they require 'publish.action' = 'rollout'")
        );
    }
    rollout::plan(&rollout).map_err(|what| ACTION.error(options, what))?;
    let (interval_ms, min_rows) = (INTERVAL.get(options, parse_duration_ms)?, min_rows.get(options, count)?);
    Ok(PublishPolicy { interval_ms, on_loss, on_drift, min_rows, action, rollout })
}
