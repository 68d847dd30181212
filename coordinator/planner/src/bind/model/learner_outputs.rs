//! Binds the OUTPUT columns of a model with `'provider' = 'learn'` to the outputs of its algorithm, by their types.

use ef_proto::plan::{LearnerConfig, LearningAlgorithm, ModelSpec};
use ef_proto::schema::{DataType, Field};

pub fn is_float(ty: &DataType) -> bool {
    matches!(ty, DataType::Float32 | DataType::Float64)
}

/// For each OUTPUT column of `CREATE MODEL`, the name of the learning algorithm's output that fills it.
pub fn bindings(model: &ModelSpec, learner: &LearnerConfig) -> Result<Vec<String>, String> {
    use {DataType::*, LearningAlgorithm::*};
    let accepted = match learner.algorithm {
        Mahalanobis | ControlChart | Novelty => {
            "BOOLEAN for whether the row is unusual, DOUBLE for its score, or STRING for the cause"
        }
        IsolationForest => "BOOLEAN for whether the row is unusual, or DOUBLE for its score",
        StandardScaler => "ARRAY<DOUBLE> for the scaled inputs",
        KMeans => "BIGINT for the cluster (or BOOLEAN for one of two), or DOUBLE for the distance from its centre",
        QLearning => "BIGINT for the action (or BOOLEAN for one of two), or DOUBLE for its value",
        _ => return of_supervised(model, learner),
    };

    let has_two = learner.policy.as_ref().map_or(learner.classes.len(), |policy| policy.actions as usize) == 2;
    let output = |ty: &DataType| match (learner.algorithm, ty) {
        (Mahalanobis | IsolationForest | ControlChart | Novelty, Boolean) => Some("unusual"),
        (Mahalanobis | IsolationForest | ControlChart | Novelty, Float32 | Float64) => Some("score"),
        (Mahalanobis | ControlChart | Novelty, String) => Some("cause"),
        (StandardScaler, Array(item)) if is_float(item) => Some("scaled"),
        (KMeans | QLearning, Boolean) if !has_two => None,
        (KMeans, Boolean | Int32 | Int64) => Some("label"),
        (KMeans, Float32 | Float64) => Some("distance"),
        (QLearning, Boolean | Int32 | Int64) => Some("action"),
        (QLearning, Float32 | Float64) => Some("value"),
        _ => None,
    };

    let binding = |Field { name, ty, .. }: &Field| {
        output(ty).map(Into::into).ok_or_else(|| format!("OUTPUT `{name}` is {ty}, expected {accepted}"))
    };
    model.outputs.fields.iter().map(binding).collect()
}

fn of_supervised(model: &ModelSpec, learner: &LearnerConfig) -> Result<Vec<String>, String> {
    let fields = &model.outputs.fields;
    let [label, probabilities] = *learner.graph_outputs() else {
        return match &fields[..] {
            [field] if is_float(&field.ty) => Ok(vec![learner.graph_outputs()[0].into()]),
            _ => Err("a regression has one OUTPUT of type DOUBLE, but this model declares other outputs".into()),
        };
    };

    let numbers = learner.numbered_classes();
    let fits = |ty: &DataType| match ty {
        DataType::Array(item) => is_float(item),
        DataType::Float32 | DataType::Float64 => true,
        DataType::Boolean => numbers.as_deref() == Some(&[0, 1]),
        DataType::Int32 | DataType::Int64 => numbers.is_some(),
        ty => *ty == DataType::String && numbers.is_none(),
    };

    if let Some(Field { name, ty, .. }) = fields.iter().find(|field| !fits(&field.ty)) {
        let class = if numbers.is_some() { "BIGINT (or BOOLEAN for 0 and 1)" } else { "STRING" };
        return Err(format!(
            "OUTPUT `{name}` is {ty}, expected {class} for the class, DOUBLE or ARRAY<DOUBLE> for probabilities"
        ));
    }

    let classes = learner.classes.len();
    ModelSpec::by_type(&model.outputs, label, probabilities, classes).ok_or_else(|| {
        format!("the model gives {classes} probabilities; declare one OUTPUT column for each, or a single ARRAY column")
    })
}
