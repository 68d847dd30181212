//! The options of `CREATE MODEL … WITH ('provider' = 'learn')`, which declares a model that the job trains itself.
//!
//! Each option has a name, a description of its accepted values, and a help text; `.or(…)` sets its default. A baseline
//! is what an anomaly detector has learned as normal. A fit is one training run over a window of rows. In federated
//! learning, edge sites send sums over their rows instead of the rows.

use ef_proto::connector::OptionSpec;

const ALGORITHMS: &str = "'control-chart', 'novelty', 'mahalanobis', 'isolation-forest', 'auto', 'boosted-trees', \
    'naive-bayes', 'linear-regression', 'logistic-regression', 'softmax-regression', 'k-means', 'standard-scaler', \
    'q-learning' or 'patch-memory'";

/// The option key of an error that concerns the whole model. Such an error points at the model's name.
pub(super) const WHOLE_MODEL: &str = "";

pub(super) const FRACTION: &str = "a number from 0 to 1";

pub(super) const POSITIVE: &str = "a number greater than 0";

const NOT_NEGATIVE: &str = "a number of 0 or more";

pub(super) const ALGORITHM: OptionSpec = OptionSpec::new("algorithm", ALGORITHMS, "What is learned.").required();

pub(super) const SCALE: OptionSpec =
    OptionSpec::new("scale", "'standard' or 'none'", "Inputs are standardised.").or("standard");

pub(super) const LEARNING_RATE: OptionSpec = OptionSpec::new(
    "learning-rate",
    POSITIVE,
    "The step size of SGD; for k-means, the minimum step size of a centroid.",
)
.or("0.01");

pub(super) const INTERCEPT_RATE: OptionSpec =
    OptionSpec::new("intercept-rate", NOT_NEGATIVE, "The step size of SGD for the model's intercept.").or("0.01");

pub(super) const L2: OptionSpec =
    OptionSpec::new("l2", NOT_NEGATIVE, "The strength of L2 regularisation, which pulls the weights towards 0.")
        .or("0");

pub(super) const CLIP: OptionSpec =
    OptionSpec::new("clip", POSITIVE, "Gradients of the loss are clipped to this size.").or("1e12");

pub(super) const CLASSES: OptionSpec = OptionSpec::new(
    "classes",
    "2 to 256 different labels, separated by commas",
    "The class labels that the model predicts.",
)
.or("0, 1");

pub(super) const POSITIVE_WEIGHT: OptionSpec =
    OptionSpec::new("positive-weight", POSITIVE, "The training weight of rows of the positive (second) class.").or("1");

pub(super) const CLUSTERS: OptionSpec =
    OptionSpec::new("clusters", "a number from 2 to 256", "The number of clusters that k-means finds.").required();

pub(super) const TASK: OptionSpec =
    OptionSpec::new("task", "'classification' or 'regression'", "What the model predicts.").or("classification");

pub(super) const WINDOW_ROWS: OptionSpec =
    OptionSpec::new("window.rows", OptionSpec::COUNT, "The most rows of a fit.").or("50000");

pub(super) const BUDGET: OptionSpec = OptionSpec::new(
    "budget",
    "a number from 0.1 to 2",
    "The training budget of boosted trees: a larger one builds more trees.",
)
.or("1");

pub(super) const PUBLISH_IF: OptionSpec = OptionSpec::new(
    "publish.if",
    "'always' or 'better'",
    "With 'better', new trees are published only if they are better than the current trees.",
)
.or("always");

pub(super) const WINDOW_TIME: OptionSpec =
    OptionSpec::new("window.time", OptionSpec::DURATION, "The length of the training window in event time.");

pub(super) const THRESHOLD: OptionSpec =
    OptionSpec::new("threshold", POSITIVE, "A row with a higher score is unusual.").or("3");

pub(super) const WARM_UP: OptionSpec =
    OptionSpec::new("warm-up.rows", OptionSpec::COUNT, "The rows that a baseline learns before it scores.").or("1000");

pub(super) const ADAPT: OptionSpec =
    OptionSpec::new("adapt", "'never', 'normal' or 'always'", "The rows that a baseline learns after its warm-up.")
        .or("never");

pub(super) const SMOOTHING: OptionSpec =
    OptionSpec::new("smoothing.rows", "a number from 1 to 1000", "The rows of a control chart's moving mean.").or("5");

pub(super) const MEMORY: OptionSpec =
    OptionSpec::new("memory.rows", "an integer of 100 or more", "The rows after which a detector forgets.").or("1000");

pub(super) const QUIET: OptionSpec = OptionSpec::new(
    "quiet.rows",
    OptionSpec::COUNT,
    "The normal rows that end an event. Only its first row is flagged.",
);

pub(super) const ACTIONS: OptionSpec =
    OptionSpec::new("actions", "a number from 2 to 256", "The number of actions of Q-learning.").required();

pub(super) const DISCOUNT: OptionSpec =
    OptionSpec::new("discount", "a number from 0 to less than 1", "The weight of later rewards.").or("0.9");

pub(super) const EXPLORE: OptionSpec =
    OptionSpec::new("explore", FRACTION, "The fraction of random actions.").or("0.1");

pub(super) const FEDERATED: OptionSpec =
    OptionSpec::new("federated", OptionSpec::FLAG, "Sites send sums instead of rows.").or("false");

pub(super) const FEDERATED_ROWS: OptionSpec =
    OptionSpec::new("federated.min-rows", "an integer greater than 1", "A site sends no sums of fewer rows.").or("100");

pub(super) const OUTLIERS: OptionSpec =
    OptionSpec::new("outliers", "'skip' or 'learn'", "Whether gross outliers and outlying sites are learned.")
        .or("skip");

pub(super) const PUBLISH_GATE: OptionSpec =
    OptionSpec::new("publish.gate", OptionSpec::FLAG, "A version is validated before it is promoted.").or("true");

#[cfg(test)]
pub const OPTIONS: &[&OptionSpec] = &[
    &ALGORITHM,
    &SCALE,
    &LEARNING_RATE,
    &INTERCEPT_RATE,
    &L2,
    &CLIP,
    &CLASSES,
    &POSITIVE_WEIGHT,
    &CLUSTERS,
    &TASK,
    &WINDOW_ROWS,
    &BUDGET,
    &PUBLISH_IF,
    &WINDOW_TIME,
    &THRESHOLD,
    &WARM_UP,
    &ADAPT,
    &SMOOTHING,
    &MEMORY,
    &QUIET,
    &ACTIONS,
    &DISCOUNT,
    &EXPLORE,
    &FEDERATED,
    &FEDERATED_ROWS,
    &OUTLIERS,
    &PUBLISH_GATE,
];
