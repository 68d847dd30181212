//! The algorithms of `ML_LEARN`, and their settings.

use super::*;
use crate::connector::{OptionError, OptionSpec, TableOptions};

/// The algorithm with which `ML_LEARN` trains a model on a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LearningAlgorithm {
    #[default]
    Linear,
    Logistic,
    Softmax,
    NaiveBayes,
    KMeans,
    BoostedTrees,
    /// Learns what good parts look like. Its settings are in [`ModelSpec::steps`]; see [`PatchMemorySettings`].
    PatchMemory,
    Mahalanobis,
    IsolationForest,
    StandardScaler,
    /// Compares several algorithms on the training window, and publishes the best.
    Auto,
    QLearning,
    ControlChart,
    Novelty,
}

/// A learning algorithm with its hyperparameters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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
    /// A fit to a training window uses at most this many rows.
    pub window_rows: u64,
    /// The training budget of boosted trees: a larger value gives more trees.
    pub budget: f64,
    /// If set, retrained boosted trees replace the current ones only if they have a lower loss on the newest rows,
    /// which are held out from training.
    pub only_better: bool,
    /// The length of the training window in event time. None: the window has the newest rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    /// How each declared input becomes numbers. Empty if all inputs are numbers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encodings: Vec<InputEncoding>,
    /// k-means also outputs the distance from the nearest centre.
    #[serde(default, skip_serializing_if = "is_false")]
    pub has_distance: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anomalies: Option<AnomalySettings>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy: Option<PolicySettings>,
    /// Gross outliers and outlying sites are learned like all others.
    #[serde(default, skip_serializing_if = "is_false")]
    pub learns_outliers: bool,
    /// Versions are promoted without validation.
    #[serde(default, skip_serializing_if = "is_false")]
    pub skips_gate: bool,
    /// The rows of a control chart's moving mean.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub smoothing_rows: Option<u64>,
    /// The rows after which a monitor forgets; see [`LearningAlgorithm::is_monitor`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_rows: Option<u64>,
    /// If set, a monitor flags only the first row of an event, which ends after this many normal rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quiet_rows: Option<u64>,
}

/// How a learner turns one input into columns of numbers. A number has neither field set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputEncoding {
    /// The values of a STRING, each of which gets a column of 0 or 1.
    pub categories: Vec<String>,
    /// The number of items of an ARRAY.
    pub length: u32,
}

/// The settings of an anomaly detector.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct AnomalySettings {
    /// A row with a higher score is unusual.
    pub threshold: f64,
    /// The rows that a detector learns before it scores any.
    pub warm_up_rows: u64,
    pub adapt: BaselineAdaptation,
}

/// The rows that a baseline learns after its warm-up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BaselineAdaptation {
    Never,
    Normal,
    Always,
}

/// The settings of Q-learning, besides [`LearnerConfig::rate`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PolicySettings {
    pub actions: u32,
    pub discount: f64,
    /// The fraction of random actions.
    pub explore: f64,
    /// For each input, its lowest value and the number of its values.
    pub lowest: Vec<i64>,
    pub counts: Vec<u32>,
}

impl InputEncoding {
    pub fn columns(&self) -> usize {
        self.categories.len().max(self.length as usize).max(1)
    }

    pub fn is_number(&self) -> bool {
        self.categories.is_empty() && self.length == 0
    }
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
        let [backbone, memory, sample] = Self::OPTIONS;
        let options = &mut TableOptions::new(model, steps.clone());
        let count = |most| move |text: &str| text.trim().parse().ok().filter(|count| (1..=most).contains(count));
        Ok(PatchMemorySettings {
            backbone: backbone.text(options)?,
            memory_vectors: memory.get(options, count(1 << 16))?,
            sample_vectors: sample.get(options, count(1 << 18))?,
        })
    }
}

impl LearningAlgorithm {
    /// All learning algorithms, each with its name in the option `'algorithm'`.
    pub const ALL: [(&str, LearningAlgorithm); 14] = [
        ("linear-regression", LearningAlgorithm::Linear),
        ("logistic-regression", LearningAlgorithm::Logistic),
        ("softmax-regression", LearningAlgorithm::Softmax),
        ("naive-bayes", LearningAlgorithm::NaiveBayes),
        ("k-means", LearningAlgorithm::KMeans),
        ("boosted-trees", LearningAlgorithm::BoostedTrees),
        ("patch-memory", LearningAlgorithm::PatchMemory),
        ("mahalanobis", LearningAlgorithm::Mahalanobis),
        ("isolation-forest", LearningAlgorithm::IsolationForest),
        ("standard-scaler", LearningAlgorithm::StandardScaler),
        ("auto", LearningAlgorithm::Auto),
        ("q-learning", LearningAlgorithm::QLearning),
        ("control-chart", LearningAlgorithm::ControlChart),
        ("novelty", LearningAlgorithm::Novelty),
    ];

    pub const fn needs_label(self) -> bool {
        use LearningAlgorithm::*;
        !matches!(self, KMeans | PatchMemory | Mahalanobis | IsolationForest | StandardScaler | ControlChart | Novelty)
    }

    /// Whether the algorithm scores each input against the earlier rows of its key. It then publishes no versions.
    pub const fn is_monitor(self) -> bool {
        matches!(self, LearningAlgorithm::ControlChart | LearningAlgorithm::Novelty)
    }

    /// Whether the algorithm cannot learn row by row, and is fitted to a training window.
    pub const fn needs_window(self) -> bool {
        matches!(self, LearningAlgorithm::BoostedTrees | LearningAlgorithm::IsolationForest | LearningAlgorithm::Auto)
    }

    pub fn name(self) -> &'static str {
        LearningAlgorithm::ALL.iter().find(|(_, algorithm)| *algorithm == self).map_or("", |(name, _)| name)
    }
}

impl LearnerConfig {
    /// The output names of the ONNX graphs that the learner publishes.
    pub fn graph_outputs(&self) -> &'static [&'static str] {
        match self.algorithm {
            LearningAlgorithm::KMeans if self.has_distance => &["label", "distance"],
            LearningAlgorithm::KMeans => &["label"],
            LearningAlgorithm::Mahalanobis | LearningAlgorithm::ControlChart | LearningAlgorithm::Novelty => {
                &["unusual", "score", "cause"]
            }
            LearningAlgorithm::IsolationForest => &["unusual", "score"],
            LearningAlgorithm::StandardScaler => &["scaled"],
            LearningAlgorithm::QLearning => &["action", "value"],
            LearningAlgorithm::PatchMemory => &["score", "x", "y"],
            _ if self.classes.is_empty() => &["value"],
            _ => &["label", "probabilities"],
        }
    }

    /// Whether each version is fitted to a training window, instead of continuing the previous one row by row.
    pub fn has_window(&self) -> bool {
        self.algorithm.needs_window() || self.window_ms.is_some()
    }

    /// Whether a version must pass the promotion gate.
    pub fn has_gate(&self) -> bool {
        self.algorithm.needs_label() && !self.skips_gate
    }

    pub fn is_classifier(&self) -> bool {
        !self.classes.is_empty() && self.algorithm != LearningAlgorithm::KMeans
    }

    /// The numbers in a row after encoding, for a model with this many declared inputs.
    pub fn columns(&self, inputs: usize) -> usize {
        if self.encodings.is_empty() { inputs } else { self.encodings.iter().map(InputEncoding::columns).sum() }
    }

    /// The class labels as numbers. `None` if they are strings.
    pub fn numbered_classes(&self) -> Option<Vec<i64>> {
        self.classes.iter().map(|class| class.parse().ok()).collect()
    }
}
