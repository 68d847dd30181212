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

const FRACTION: &str = "a number from 0 to 1";

const POSITIVE: &str = "a number greater than 0";

const NOT_NEGATIVE: &str = "a number of 0 or more";

pub(super) const ALGORITHM: OptionSpec = OptionSpec::new("algorithm", ALGORITHMS, "The learning algorithm.").required();

pub(super) const SCALE: OptionSpec =
    OptionSpec::new("scale", "'standard' or 'none'", "Whether SGD and k-means standardize their inputs.")
        .or("standard");

pub(super) const LEARNING_RATE: OptionSpec =
    OptionSpec::new("learning-rate", POSITIVE, "The step size of each update; for k-means, the minimum step size.")
        .or("0.01");

pub(super) const INTERCEPT_RATE: OptionSpec =
    OptionSpec::new("intercept-rate", NOT_NEGATIVE, "The step size of SGD for the model's intercept.").or("0.01");

pub(super) const L2: OptionSpec = OptionSpec::new(
    "l2",
    NOT_NEGATIVE,
    "The strength of L2 regularisation, which pulls the weights towards 0. It must be above 0 for federated \
     `logistic-regression`.",
)
.or("0");

pub(super) const CLIP: OptionSpec =
    OptionSpec::new("clip", POSITIVE, "Gradients of the loss are clipped to this size.").or("1e12");

pub(super) const CLASSES: OptionSpec = OptionSpec::new(
    "classes",
    "2 to 256 different labels, separated by commas",
    "The labels of a classifier, as integers or strings. The default also matches a BOOLEAN.",
)
.or("0, 1");

pub(super) const POSITIVE_WEIGHT: OptionSpec =
    OptionSpec::new("positive-weight", POSITIVE, "The training weight of rows of the second of two classes.").or("1");

pub(super) const CLUSTERS: OptionSpec =
    OptionSpec::new("clusters", "a number from 2 to 256", "The number of clusters that k-means finds.").required();

pub(super) const TASK: OptionSpec =
    OptionSpec::new("task", "'classification' or 'regression'", "What `boosted-trees` or `auto` predicts.")
        .or("classification");

pub(super) const WINDOW_ROWS: OptionSpec = OptionSpec::new(
    "window.rows",
    OptionSpec::COUNT,
    "The maximum number of rows to train on. A window holds at most 8 million values, or 1 million with `window.time`.",
)
.or("50000");

pub(super) const BUDGET: OptionSpec = OptionSpec::new(
    "budget",
    "a number from 0.1 to 2",
    "The training budget of boosted trees: a larger one builds more trees.",
)
.or("1");

pub(super) const PUBLISH_IF: OptionSpec = OptionSpec::new(
    "publish.if",
    "'always' or 'better'",
    "With `better`, boosted trees are published only if they beat the current trees on the newest rows.",
)
.or("always");

pub(super) const WINDOW_TIME: OptionSpec =
    OptionSpec::new("window.time", OptionSpec::DURATION, "The length of the training window in event time.");

pub(super) const THRESHOLD: OptionSpec = OptionSpec::new(
    "threshold",
    POSITIVE,
    "A row with a higher score is unusual. It must be above 1 for `novelty`, and below 1 for `isolation-forest`.",
)
.or("3");

pub(super) const WARM_UP: OptionSpec = OptionSpec::new(
    "warm-up.rows",
    OptionSpec::COUNT,
    "The number of rows to learn before scoring. They should cover normal operation.",
)
.or("1000");

pub(super) const ADAPT: OptionSpec = OptionSpec::new(
    "adapt",
    "'never', 'normal' or 'always'",
    "Which rows `mahalanobis` and `control-chart` learn after the warm-up. Only `mahalanobis` accepts `always`.",
)
.or("never");

pub(super) const SMOOTHING: OptionSpec = OptionSpec::new(
    "smoothing.rows",
    "a number from 1 to 1000",
    "The length of a control chart's moving mean. A longer one finds smaller shifts, but later.",
)
.or("5");

pub(super) const MEMORY: OptionSpec = OptionSpec::new(
    "memory.rows",
    "an integer of 100 or more",
    "Roughly the number of rows that `control-chart` and `novelty` remember.",
)
.or("1000");

pub(super) const QUIET: OptionSpec = OptionSpec::new(
    "quiet.rows",
    OptionSpec::COUNT,
    "If set, `control-chart` and `novelty` flag only the first row of an event, which ends after this many normal rows.",
);

pub(super) const ACTIONS: OptionSpec =
    OptionSpec::new("actions", "a number from 2 to 256", "The number of actions of Q-learning.").required();

pub(super) const DISCOUNT: OptionSpec =
    OptionSpec::new("discount", "a number from 0 to less than 1", "The weight of later rewards.").or("0.9");

pub(super) const EXPLORE: OptionSpec = OptionSpec::new(
    "explore",
    FRACTION,
    "The fraction of random actions. With 0, actions that have had a reward are preferred to untried ones.",
)
.or("0.1");

pub(super) const FEDERATED: OptionSpec =
    OptionSpec::new("federated", OptionSpec::FLAG, "Whether sites send summaries instead of rows.").or("false");

pub(super) const FEDERATED_ROWS: OptionSpec = OptionSpec::new(
    "federated.min-rows",
    "an integer greater than 1",
    "A site sends nothing until it has this many rows.",
)
.or("100");

pub(super) const OUTLIERS: OptionSpec =
    OptionSpec::new("outliers", "'skip' or 'learn'", "Whether gross outliers and outlying sites are learned.")
        .or("skip");

pub(super) const PUBLISH_GATE: OptionSpec =
    OptionSpec::new("publish.gate", OptionSpec::FLAG, "Whether a version must pass the promotion gate.").or("true");

// The options whose default depends on the algorithm.
pub(super) const Q_LEARNING_RATE: OptionSpec = LEARNING_RATE.or("0.1").accepting(FRACTION);
pub(super) const FEDERATED_LOGISTIC_L2: OptionSpec = L2.or("1").accepting(POSITIVE);
pub(super) const CHART_THRESHOLD: OptionSpec = THRESHOLD.or("5");
pub(super) const CHART_WARM_UP: OptionSpec = WARM_UP.or("400");
pub(super) const CHART_ADAPT: OptionSpec = ADAPT.or("normal").accepting("'normal' or 'never'");
pub(super) const NOVELTY_THRESHOLD: OptionSpec = THRESHOLD.or("1.05").accepting("a number greater than 1");
pub(super) const NOVELTY_WARM_UP: OptionSpec = WARM_UP.or("150");
pub(super) const NOVELTY_MEMORY: OptionSpec = MEMORY.or("8000");
pub(super) const FOREST_THRESHOLD: OptionSpec = THRESHOLD.or("0.6").accepting("a number between 0 and 1");
