//! Machine learning models declared by `CREATE MODEL`, and the `ML_` table functions that run as one operator.
//!
//! A model is a fixed file, or an entry of the model registry, whose version may change while the job runs. To score a
//! row means to compute the model's prediction for it. A rollout tries a new version on a share of the rows.
//!
//! Each table function holds a template of its operator. Column positions are known only after optimization, so
//! `build_operator` receives them as one flat list, `args`, and distributes them to the template's fields.

use super::nodes::TableOperator;
use ef_proto::plan::{Bins, Change, Learn, LearnerConfig, ModelSpec, OperatorKind, Predict, PublishPolicy, Score};
use ef_proto::schema::{DataType, Field};

/// The entry in [`Score::metadata`] of an OUTPUT column that the model itself computes.
pub const NO_METADATA_KEY: &str = "";

/// A model declared by `CREATE MODEL`.
#[derive(Clone, Debug)]
pub struct CatalogModel {
    /// The model's description, without the OUTPUT columns declared as METADATA.
    pub model: ModelSpec,
    /// How to score with the model from the registry. None if the model is a file.
    pub scoring: Option<ScoreTableFunction>,
    /// How `ML_LEARN` trains the model. None unless the model has `'provider' = 'learn'`.
    pub training: Option<TrainingSpec>,
}

/// How `ML_LEARN` trains and publishes a model declared with `'provider' = 'learn'`.
#[derive(Clone, Debug)]
pub struct TrainingSpec {
    pub learner: LearnerConfig,
    /// The declared model, with each OUTPUT column bound to an output of the learning algorithm.
    pub model: ModelSpec,
    /// When the trained model is published to the registry as a new version. None if the algorithm never publishes.
    pub publish: Option<PublishPolicy>,
    /// `'federated.min-rows'`, if the model is federated: trained from statistics that edge sites send instead of rows.
    pub federated_rows: Option<u64>,
}

/// The `ML_PREDICT` table function for a model from the model registry. Its arguments are the model's inputs, then the
/// split keys, which assign rows to model versions during a rollout. Without split keys, the inputs are used for that.
#[derive(Clone, Debug)]
pub struct ScoreTableFunction {
    /// The template of the scoring operator.
    pub score: Score,
    /// All OUTPUT columns of the model, including those declared as METADATA.
    pub outputs: Vec<Field>,
}

/// The `ML_LEARN` table function, which trains a model on a stream. Its arguments are the model's inputs, then the
/// optional label, time, reset and site columns, then the PARTITION BY keys.
#[derive(Debug)]
pub struct LearnTableFunction {
    pub learn: Learn,
    /// An inference call that takes longer counts against the model version during a rollout.
    pub slow_ms: u64,
}

/// The first step of the `ML_DRIFT` table function, which assigns each model input value to a histogram bin.
#[derive(Debug)]
pub struct DriftBinsTableFunction {
    pub bins: Bins,
    pub added: Vec<Field>,
}

/// The `ML_CHANGE` table function, which detects a shift in the mean of a column. Its arguments are that column, then
/// the PARTITION BY keys.
#[derive(Debug)]
pub struct ChangeTableFunction {
    pub change: Change,
    pub added: Field,
}

/// `ML_PREDICT` with a model file. It has one argument for each declared input.
impl TableOperator for ModelSpec {
    fn function_name(&self) -> &'static str {
        "ML_PREDICT"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        self.inputs.fields.get(arg).map(|field| &field.ty)
    }

    fn added_columns(&self) -> &[Field] {
        &self.outputs.fields
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Predict(Predict { model: self.clone(), args })
    }
}

impl TableOperator for ScoreTableFunction {
    fn function_name(&self) -> &'static str {
        "ML_PREDICT"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        self.score.model.arg_type(arg)
    }

    fn added_columns(&self) -> &[Field] {
        &self.outputs
    }

    fn build_operator(&self, mut args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        let keys = args.split_off(self.score.model.inputs.len());
        let split_keys = if keys.is_empty() { args.clone() } else { keys };
        OperatorKind::Score(Score { args, split_keys, ..self.score.clone() })
    }
}

impl TableOperator for LearnTableFunction {
    fn function_name(&self) -> &'static str {
        "ML_LEARN"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        self.learn.model.arg_type(arg)
    }

    fn added_columns(&self) -> &[Field] {
        self.learn.model.added_columns()
    }

    fn build_operator(&self, mut args: Vec<usize>, ttl_ms: Option<u64>) -> OperatorKind {
        let mut remaining = args.split_off(self.learn.model.inputs.len());
        // The template has `Some` for each optional column of the call. These columns precede the keys, in this order.
        let mut take_next_if = |is_present: bool| is_present.then(|| remaining.remove(0));
        let label = take_next_if(self.learn.label.is_some());
        let time = take_next_if(self.learn.time.is_some());
        let reset = take_next_if(self.learn.reset.is_some());
        let site = take_next_if(self.learn.site.is_some());
        let keys = remaining;

        // Without PARTITION BY keys the operator has a single state for all rows, which must not expire, so the state
        // TTL does not apply.
        let ttl_ms = if keys.is_empty() { None } else { ttl_ms };
        OperatorKind::Learn(Learn { args, label, time, reset, site, keys, ttl_ms, ..self.learn.clone() })
    }

    fn build_federated_scoring_operator(&self, args: &[usize]) -> Option<Score> {
        let reference = self.learn.federation.as_ref()?.reference.clone();
        let model = self.learn.model.clone();
        let metadata = vec![NO_METADATA_KEY.to_owned(); model.outputs.len()];
        let args = args[..model.inputs.len()].to_vec();
        Some(Score { reference, model, metadata, split_keys: args.clone(), args, slow_ms: self.slow_ms })
    }
}

impl TableOperator for DriftBinsTableFunction {
    fn function_name(&self) -> &'static str {
        "ML_DRIFT"
    }

    fn arg_type(&self, _: usize) -> Option<&DataType> {
        Some(&DataType::Float64)
    }

    fn added_columns(&self) -> &[Field] {
        &self.added
    }

    fn build_operator(&self, args: Vec<usize>, _ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Bins(Bins { args, ..self.bins.clone() })
    }
}

impl TableOperator for ChangeTableFunction {
    fn function_name(&self) -> &'static str {
        "ML_CHANGE"
    }

    fn arg_type(&self, arg: usize) -> Option<&DataType> {
        (arg == 0).then_some(&DataType::Float64)
    }

    fn added_columns(&self) -> &[Field] {
        std::slice::from_ref(&self.added)
    }

    fn build_operator(&self, args: Vec<usize>, ttl_ms: Option<u64>) -> OperatorKind {
        OperatorKind::Change(Change { value: args[0], keys: args[1..].to_vec(), ttl_ms, ..self.change.clone() })
    }
}
