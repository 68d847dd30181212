//! Operators for online learning, which process a stream one row at a time.

use super::explain::{column_names, lasting};
use super::validate::column;
use super::*;
use crate::connector::{OptionError, OptionSpec, TableOptions};

/// The operator for `ML_LEARN`, which trains a model row by row. It emits the input columns, then the prediction that
/// the model made before it learned from the row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Learn {
    /// The ML model as declared in SQL, without its METADATA output columns. Each remaining output maps to one of
    /// [`LearnerConfig::graph_outputs`].
    pub model: ModelSpec,
    pub learner: LearnerConfig,
    pub args: Vec<usize>,
    /// The input column with the training label. `None` if the algorithm needs none.
    pub label: Option<usize>,
    /// The key columns. A separate model is learned for each key.
    pub keys: Vec<usize>,
    pub ttl_ms: Option<u64>,
    /// When the model is published to the registry. `None`: it stays in the operator's state.
    pub publish: Option<PublishPolicy>,
}

/// The algorithm with which `ML_LEARN` trains a model on a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LearningAlgorithm {
    Linear,
    Logistic,
    Softmax,
    NaiveBayes,
    KMeans,
    BoostedTrees,
    /// Learns what good parts look like. Its settings are in [`ModelSpec::steps`]; see [`PatchMemorySettings`].
    PatchMemory,
}

/// A learning algorithm with its hyperparameters.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct LearnerConfig {
    pub algorithm: LearningAlgorithm,
    /// Inputs are standardised by their running mean and variance.
    pub scales: bool,
    /// The labels of a classifier, or the numbers of the clusters. Empty for a regression.
    pub classes: Vec<String>,
    pub rate: f64,
    pub intercept_rate: f64,
    pub l2: f64,
    /// Gradients of the loss are clipped to this value.
    pub clip: f64,
    /// The weight of rows of the positive (second) class in binary classification.
    pub positive_weight: f64,
    /// Boosted trees are fitted to at most this many of the newest rows.
    pub window_rows: u64,
    /// The training budget of boosted trees: a larger value gives more trees.
    pub budget: f64,
    /// If set, retrained boosted trees replace the current ones only if they have a lower loss on the newest rows,
    /// which are held out from training.
    pub only_better: bool,
}

/// The settings of `'algorithm' = 'patch-memory'`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PatchMemorySettings {
    /// The path of the network that describes the patches of an image. [`ModelSpec::digest`] identifies its content.
    pub backbone: String,
    pub memory_vectors: usize,
    pub sample_vectors: usize,
}

impl PatchMemorySettings {
    pub const OPTIONS: [&OptionSpec; 3] = [
        &OptionSpec::new("backbone", "the path of an ONNX file", "A network whose one output is a map of features.")
            .required(),
        &OptionSpec::new("memory.vectors", "a number from 1 to 65536", "The vectors that a version keeps.").or("1024"),
        &OptionSpec::new("sample.vectors", "a number from 1 to 262144", "The vectors from which they are chosen.")
            .or("50000"),
    ];

    pub fn parse(model: &str, steps: &BTreeMap<String, String>) -> Result<PatchMemorySettings, OptionError> {
        let ([backbone, memory, sample], options) = (Self::OPTIONS, &mut TableOptions::new(model, steps.clone()));
        let count = |most| move |text: &str| text.trim().parse().ok().filter(|count| (1..=most).contains(count));
        Ok(PatchMemorySettings {
            backbone: backbone.text(options)?,
            memory_vectors: memory.get(options, count(1 << 16))?,
            sample_vectors: sample.get(options, count(1 << 18))?,
        })
    }
}

/// The policy for publishing a model that a job trains: when a new version is stored in the registry, and what the
/// registry then does with it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PublishPolicy {
    /// Time between two published model versions. 0: none are published periodically.
    pub interval_ms: u64,
    pub on_loss: bool,
    pub on_drift: bool,
    /// Minimum number of rows learned between two published model versions.
    pub min_rows: u64,
    pub action: PublishAction,
    /// The validated options for gradually rolling out each published model version.
    pub rollout: BTreeMap<String, String>,
}

/// The action taken on a model version that a job has trained: make it the default version (champion), roll it out
/// gradually, or only register it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PublishAction {
    Promote,
    Rollout,
    Register,
}

/// The operator for `ML_CHANGE`, which detects change points in the values of each key. It emits the input columns,
/// then whether a change was detected at this row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Change {
    pub detector: ChangeDetectorKind,
    /// The DOUBLE input column in which changes are detected.
    pub value: usize,
    pub keys: Vec<usize>,
    pub ttl_ms: Option<u64>,
    /// For the ADWIN detector, its confidence parameter. For Page-Hinkley, the size of change that is tolerated.
    pub delta: f64,
    /// The cumulative deviation at which Page-Hinkley reports a change.
    pub threshold: f64,
}

/// The algorithm with which `ML_CHANGE` detects change points in a series of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeDetectorKind {
    Adwin,
    PageHinkley,
}

impl LearningAlgorithm {
    /// All learning algorithms, each with its name in the option `'algorithm'`.
    pub const ALL: [(&str, LearningAlgorithm); 7] = [
        ("linear-regression", LearningAlgorithm::Linear),
        ("logistic-regression", LearningAlgorithm::Logistic),
        ("softmax-regression", LearningAlgorithm::Softmax),
        ("naive-bayes", LearningAlgorithm::NaiveBayes),
        ("k-means", LearningAlgorithm::KMeans),
        ("boosted-trees", LearningAlgorithm::BoostedTrees),
        ("patch-memory", LearningAlgorithm::PatchMemory),
    ];

    pub const fn needs_label(self) -> bool {
        !matches!(self, LearningAlgorithm::KMeans | LearningAlgorithm::PatchMemory)
    }

    pub fn name(self) -> &'static str {
        LearningAlgorithm::ALL.iter().find(|(_, algorithm)| *algorithm == self).map_or("", |(name, _)| name)
    }
}

impl LearnerConfig {
    /// The output names of the ONNX graphs that the learner publishes.
    pub fn graph_outputs(&self) -> &'static [&'static str] {
        match self.algorithm {
            LearningAlgorithm::KMeans => &["label"],
            LearningAlgorithm::PatchMemory => &["score", "x", "y"],
            _ if self.classes.is_empty() => &["value"],
            _ => &["label", "probabilities"],
        }
    }

    /// The class labels as numbers. `None` if they are strings.
    pub fn numbered_classes(&self) -> Option<Vec<i64>> {
        self.classes.iter().map(|class| class.parse().ok()).collect()
    }
}

impl OperatorKind {
    /// Whether the operator publishes model versions to the registry. It does so when their checkpoint completes, like
    /// a transactional sink.
    pub fn publishes_models(&self) -> bool {
        matches!(self, OperatorKind::Learn(learn) if learn.publish.is_some())
    }
}

impl DescribeOperator for Learn {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties {
            sql: "an ML_LEARN",
            ..OperatorProperties::new(vec![InputRequirement::by_key(self.keys.iter().copied(), false)])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        self.label.map(|label| column(input, label, "label")).transpose()?;
        if self.label.is_some() != self.learner.algorithm.needs_label() {
            return Err("k-means and patch-memory must have no label column, and other algorithms must have one".into());
        }
        Ok(OutputColumn::passed(0, input, input.len()).chain(self.model.columns(input, &self.args)?).collect())
    }

    fn identity(&self) -> String {
        // Only the settings that determine what the stored model parameters mean go into the operator id. So a new SQL
        // revision can change the learning rate and keep the state.
        let LearnerConfig { algorithm, scales, classes, .. } = &self.learner;
        let Learn { args, label, keys, .. } = self;
        if *algorithm == LearningAlgorithm::PatchMemory {
            return format!("learn {} patches of {} {args:?}", self.model.name, self.model.digest);
        }
        format!("learn {} {} {scales} {classes:?} {args:?} {label:?} {keys:?}", self.model.name, algorithm.name())
    }

    fn label(&self, _: &Schema) -> String {
        format!("Learn({})", self.model.name)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let names = |columns: &[usize]| column_names(&inputs[0], columns);
        format!(
            "Learn(model={} ({}), label=[{}], inputs=[{}], keys=[{}]{})",
            self.model.name,
            self.learner.algorithm.name(),
            names(self.label.as_slice()),
            names(&self.args),
            names(&self.keys),
            lasting(self.ttl_ms)
        )
    }
}

impl DescribeOperator for Change {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties {
            sql: "an ML_CHANGE",
            ..OperatorProperties::new(vec![InputRequirement::by_key(self.keys.iter().copied(), false)])
        }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        OutputColumn::picked(input, &self.keys, "key")?;
        if *column(input, self.value, "value")? != DataType::Float64 {
            return Err(format!("the value column {} is not DOUBLE", self.value));
        }
        let changed = OutputColumn::made(DataType::Boolean, vec![self.value], "ML_CHANGE({})");
        Ok(OutputColumn::passed(0, input, input.len()).chain([changed]).collect())
    }

    fn identity(&self) -> String {
        format!("change {:?} {} {:?}", self.detector, self.value, self.keys)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Change({:?})", self.detector)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let (value, keys) = (column_names(&inputs[0], &[self.value]), column_names(&inputs[0], &self.keys));
        format!("Change({:?}, value={value}, keys=[{keys}]{})", self.detector, lasting(self.ttl_ms))
    }
}
