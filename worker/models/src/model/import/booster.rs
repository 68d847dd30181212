//! A model of XGBoost or LightGBM, independent of its file format, and its ONNX graph:
//!
//! ```text
//! inputs ─► category codes ─► trees or a linear layer ─► margins ─► link ─► `value`, or `label` and `probabilities`
//! ```

use super::document::quoted;
use super::forest::{CODE_LIMIT, Forest, SavedNode};
use crate::model::tensor::TensorValues;
use crate::model::write::{InputColumn, OnnxGraphWriter, ProbabilityFunction};
use std::collections::HashSet;

const FEATURES_MAX: usize = 1 << 17;

/// Maximum number of features for which an imported model gets one named input each.
const INPUTS_MAX: usize = 10_000;

/// Maximum number of classes or regression targets.
const OUTPUTS_MAX: usize = 1024;

/// The most categories of all features together.
pub const CATEGORIES_MAX: usize = 1 << 20;

/// A trained gradient-boosting model.
pub struct Booster {
    pub library: &'static str,
    pub features: Vec<InputColumn>,
    /// A value that counts as missing, in addition to NaN.
    pub missing_value: Option<f32>,
    pub margins: Margins,
    /// The constant part of each margin.
    pub intercepts: Vec<f64>,
    pub link: Link,
    /// The labels of a classifier's classes. None if the classes are numbered from 0.
    pub labels: Option<TensorValues>,
    pub notices: Vec<String>,
}

/// Computes a booster's raw scores, one for each class or target.
pub enum Margins {
    Trees(Forest),
    /// One coefficient per feature, grouped by margin. A missing value counts as zero.
    Linear(Vec<f64>),
}

/// The function from a booster's margins to its predictions.
#[derive(Clone, Copy, PartialEq)]
pub enum Link {
    Identity,
    Exp,
    Sigmoid,
    Softplus,
    SignedSquare,
    /// The margins in ascending order, which keeps quantiles from crossing.
    Sorted,
    /// Two classes: the probability of the second is the logistic function of `slope` times the margin.
    Binary {
        slope: f64,
    },
    /// Two classes without probabilities: the second if the margin is positive.
    Hinge,
    Softmax,
    /// One binary classifier for each class.
    OneVersusRest {
        slope: f64,
    },
    /// An independent probability for each of several labels.
    MultiLabel,
}

/// Checks a model's numbers of features and outputs, before anything is allocated for them.
pub fn check_shape(features: usize, outputs: usize, link: Link) -> Result<(), String> {
    if !(1..=FEATURES_MAX).contains(&features) {
        return Err(format!("it has {features} features; 1 to {FEATURES_MAX} are accepted"));
    }

    let accepted = match link {
        Link::Binary { .. } | Link::Hinge => 1..=1,
        Link::Softmax | Link::OneVersusRest { .. } => 2..=OUTPUTS_MAX,
        _ => 1..=OUTPUTS_MAX,
    };

    if accepted.contains(&outputs) {
        Ok(())
    } else {
        Err(format!(
            "it has {outputs} classes or targets; {} to {} are accepted for its objective",
            accepted.start(),
            accepted.end()
        ))
    }
}

/// Creates `count` numeric features. Without one distinct name for each, they are called `f0`, `f1` and so on.
pub fn features(count: usize, mut names: Vec<String>) -> Vec<InputColumn> {
    if names.len() != count || names.iter().filter(|name| !name.is_empty()).collect::<HashSet<_>>().len() != count {
        names = (0..count).map(|at| format!("f{at}")).collect();
    }
    names.into_iter().map(|name| InputColumn { name, is_double: false, categories: None }).collect()
}

/// Chooses the input type for numeric categories. Floats are preferred because they have a missing value.
pub fn numeric_categories(numbers: &[f64]) -> TensorValues {
    if numbers.iter().all(|it| it.abs() < CODE_LIMIT as f64) || numbers.iter().any(|it| it.fract() != 0.0) {
        TensorValues::Float32(numbers.iter().map(|number| *number as f32).collect())
    } else {
        TensorValues::Int64(numbers.iter().map(|number| *number as i64).collect())
    }
}

/// Checks that the graph's inputs can distinguish all categories of all features.
pub fn check_categories(features: &[InputColumn]) -> Result<(), String> {
    for (name, categories) in features.iter().filter_map(|it| Some((&it.name, it.categories.as_ref()?))) {
        if features.len() > INPUTS_MAX {
            return Err(format!(
                "it uses categorical features and has {} features in total; up to {INPUTS_MAX} are accepted",
                features.len()
            ));
        }

        let distinct = match categories {
            TensorValues::Text(names) => names.iter().collect::<HashSet<_>>().len(),
            // Numbers in the file and in rows pass through 64-bit floats, which hold every integer below 2⁵³.
            numbers => {
                let numbers = numbers.float64().unwrap_or_default();
                let exact = numbers.iter().filter(|number| number.abs() < (1u64 << 53) as f64);
                exact.map(|number| number.to_bits()).collect::<HashSet<_>>().len()
            }
        };

        if distinct != categories.len() {
            return Err(format!(
                "the categories of feature {} are repeated, or are numbers with too many digits; train with strings as categories",
                quoted(name)
            ));
        }
    }
    Ok(())
}

impl Booster {
    pub fn into_onnx(self) -> Vec<u8> {
        let Booster { library, features, missing_value, margins, intercepts, link, labels, .. } = self;
        let mut graph = if has_own_inputs(&features) {
            OnnxGraphWriter::of_columns(library, &features)
        } else {
            OnnxGraphWriter::of_matrix(library, features.len(), features.iter().any(|it| it.is_double))
        };
        if let Some(value) = missing_value {
            graph.replace(value, f32::NAN);
        }

        match margins {
            Margins::Trees(mut forest) => {
                if forest.nodes.is_empty() {
                    let leaf = |_| Ok(SavedNode::Leaf { first_output: 0, weights: vec![0.0] });
                    forest.add_tree(1, leaf).expect("every model has an output");
                }
                graph.ensemble("BRANCH_LEQ", &forest.nodes, &forest.weights, &intercepts);
            }
            Margins::Linear(coefficients) => {
                graph.replace(f32::NAN, 0.0);
                graph.linear(&coefficients, &intercepts);
            }
        }
        finish(graph, link, intercepts.len(), labels)
    }
}

/// Whether each feature is an input of its own. Features that the library has merely numbered are one matrix.
fn has_own_inputs(features: &[InputColumn]) -> bool {
    let is_numbered = |(at, feature): (usize, &InputColumn)| {
        ["", "f", "Column_"].iter().any(|prefix| feature.name.strip_prefix(prefix) == Some(at.to_string().as_str()))
    };
    let has_categories = features.iter().any(|feature| feature.categories.is_some());
    has_categories || (features.len() <= INPUTS_MAX && !features.iter().enumerate().all(is_numbered))
}

/// Applies the link to the `margins` columns and returns the file. Classifiers end in a linear layer over the margins, because
/// inference engines disagree about ONNX's tree classifier for two classes.
fn finish(mut graph: OnnxGraphWriter, link: Link, margins: usize, labels: Option<TensorValues>) -> Vec<u8> {
    let classifier = |graph: OnnxGraphWriter, coefficients: &[f64], function| {
        let classes = coefficients.len() / margins;
        let labels = labels.filter(|labels| labels.len() == classes);
        let labels = labels.unwrap_or_else(|| TensorValues::Int64((0..classes as i64).collect()));
        graph.classes_by(coefficients, &vec![0.0; classes], &labels, function)
    };

    let diagonal = |value: f64| -> Vec<f64> {
        (0..margins * margins).map(|at| if at / margins == at % margins { value } else { 0.0 }).collect()
    };
    match link {
        Link::Binary { slope } => return classifier(graph, &[0.0, slope], Some(ProbabilityFunction::Softmax)),
        Link::Hinge => return classifier(graph, &[0.0, 1.0], None),
        Link::Softmax => return classifier(graph, &diagonal(1.0), Some(ProbabilityFunction::Softmax)),
        Link::OneVersusRest { slope } => {
            return classifier(graph, &diagonal(slope), Some(ProbabilityFunction::Logistic));
        }
        Link::Identity => {}
        Link::Exp => graph.exp(),
        Link::Sigmoid | Link::MultiLabel => graph.sigmoid(),
        Link::Softplus => graph.softplus(),
        Link::SignedSquare => graph.signed_square(),
        Link::Sorted => graph.sort(margins),
    }
    graph.output(if link == Link::MultiLabel { "probabilities" } else { "value" }, margins)
}
