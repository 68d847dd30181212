//! Binds the OUTPUT columns of a model with `'provider' = 'learn'` to the outputs of its algorithm, by their types.
//!
//! Each algorithm has a fixed set of named outputs, and the user's column names do not matter. For an anomaly detector,
//! `OUTPUT (alarm BOOLEAN, level DOUBLE)` is bound to the outputs `unusual` and `score`.

use ef_proto::plan::{LearnerConfig, LearningAlgorithm, ModelSpec};
use ef_proto::schema::{DataType, Field};

pub fn is_float(ty: &DataType) -> bool {
    matches!(ty, DataType::Float32 | DataType::Float64)
}

/// For each OUTPUT column of `CREATE MODEL`, the name of the learning algorithm's output that fills it.
pub fn bind_output_columns(model: &ModelSpec, learner: &LearnerConfig) -> Result<Vec<String>, String> {
    use LearningAlgorithm::*;
    let accepted = match learner.algorithm {
        Mahalanobis | ControlChart | Novelty => {
            "BOOLEAN for whether the row is unusual, DOUBLE for its score, or STRING for the cause"
        }
        IsolationForest => "BOOLEAN for whether the row is unusual, or DOUBLE for its score",
        StandardScaler => "ARRAY<DOUBLE> for the scaled inputs",
        KMeans => "BIGINT for the cluster (or BOOLEAN for one of two), or DOUBLE for the distance from its centre",
        QLearning => "BIGINT for the action (or BOOLEAN for one of two), or DOUBLE for its value",
        _ => return bind_supervised_outputs(model, learner),
    };

    let mut bindings = Vec::new();
    for Field { name, ty, .. } in &model.outputs.fields {
        let Some(output) = unsupervised_output_for_type(learner, ty) else {
            return Err(format!("OUTPUT `{name}` is {ty}, expected {accepted}"));
        };
        bindings.push(output.into());
    }
    Ok(bindings)
}

fn unsupervised_output_for_type(learner: &LearnerConfig, ty: &DataType) -> Option<&'static str> {
    use {DataType::*, LearningAlgorithm::*};
    // A BOOLEAN can represent only two actions (of Q-learning's policy) or two clusters (the classes of k-means).
    let is_binary = learner.policy.as_ref().map_or(learner.classes.len(), |policy| policy.actions as usize) == 2;
    match (learner.algorithm, ty) {
        (Mahalanobis | IsolationForest | ControlChart | Novelty, Boolean) => Some("unusual"),
        (Mahalanobis | IsolationForest | ControlChart | Novelty, Float32 | Float64) => Some("score"),
        (Mahalanobis | ControlChart | Novelty, String) => Some("cause"),
        (StandardScaler, Array(item)) if is_float(item) => Some("scaled"),
        (KMeans | QLearning, Boolean) if !is_binary => None,
        (KMeans, Boolean | Int32 | Int64) => Some("label"),
        (KMeans, Float32 | Float64) => Some("distance"),
        (QLearning, Boolean | Int32 | Int64) => Some("action"),
        (QLearning, Float32 | Float64) => Some("value"),
        _ => None,
    }
}

fn bind_supervised_outputs(model: &ModelSpec, learner: &LearnerConfig) -> Result<Vec<String>, String> {
    let fields = &model.outputs.fields;
    // A classifier has these two outputs. A regression has only one.
    let [label, probabilities] = *learner.graph_outputs() else {
        return match &fields[..] {
            [field] if is_float(&field.ty) => Ok(vec![learner.graph_outputs()[0].into()]),
            _ => Err("a regression has one OUTPUT of type DOUBLE, but this model declares other outputs".into()),
        };
    };

    let class_numbers = learner.numbered_classes();
    let is_accepted_type = |ty: &DataType| match ty {
        DataType::Array(item) => is_float(item),
        DataType::Float32 | DataType::Float64 => true,
        DataType::Boolean => class_numbers.as_deref() == Some(&[0, 1]),
        DataType::Int32 | DataType::Int64 => class_numbers.is_some(),
        ty => *ty == DataType::String && class_numbers.is_none(),
    };

    if let Some(Field { name, ty, .. }) = fields.iter().find(|field| !is_accepted_type(&field.ty)) {
        let class = if class_numbers.is_some() { "BIGINT (or BOOLEAN for 0 and 1)" } else { "STRING" };
        return Err(format!(
            "OUTPUT `{name}` is {ty}, expected {class} for the class, DOUBLE or ARRAY<DOUBLE> for probabilities"
        ));
    }

    let classes = learner.classes.len();
    ModelSpec::by_type(&model.outputs, label, probabilities, classes).ok_or_else(|| {
        format!("the model gives {classes} probabilities; declare one OUTPUT column for each, or a single ARRAY column")
    })
}
