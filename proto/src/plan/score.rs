//! Operators that use a model of the registry, whose version changes at barriers.

use super::explain::{column_names, field_names, name};
use super::validate::column;
use super::*;
use crate::model::ModelReference;

/// The operator for `ML_PREDICT` with a model from the registry, whose version can change while the job runs. It emits
/// the input columns, then the model's declared outputs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Score {
    pub reference: ModelReference,
    /// The declared inputs and outputs that each version of the ML model must fit. METADATA output columns are not included.
    pub model: ModelSpec,
    /// The METADATA key of each declared output column: [`Score::VERSION`], [`Score::VARIANT`], or empty for a column
    /// that the model itself computes.
    pub metadata: Vec<String>,
    pub args: Vec<usize>,
    /// The columns whose values decide, during a rollout, whether the current or the new model version scores a row.
    pub split_keys: Vec<usize>,
    /// An inference call that takes longer than this counts against the model version in the latency check of a rollout.
    pub slow_ms: u64,
}

/// The operator that sorts each model input's value into a histogram bin, as the first step of `ML_DRIFT`. It emits
/// each row once per model input, with the columns [`Bins::added`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bins {
    pub reference: ModelReference,
    /// The names of the model's inputs.
    pub features: Vec<String>,
    /// For each of the model's inputs, the DOUBLE column that supplies it.
    pub args: Vec<usize>,
}

/// The operator that sums the counts of an ML model's bad predictions, which decide whether a new model version is
/// rolled back. Each input row, written to a `model-guard` table, has a model version, its number of evaluated
/// predictions, and a count of bad ones per quality check. It emits no rows.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Guard {
    pub reference: ModelReference,
    pub guards: Vec<String>,
    /// The input is a changelog.
    pub changelog: bool,
    /// The rows come from a join that holds them until their horizon has passed, so the watermark is the time at which
    /// they were scored. Otherwise they count as scored on arrival.
    #[serde(default, skip_serializing_if = "is_false")]
    pub late_labels: bool,
}

impl Score {
    /// The METADATA key of the output column that holds the number of the ML model version that made the prediction.
    pub const VERSION: &str = "version";
    pub const VARIANT: &str = "variant";

    /// The name of the built-in quality check that counts an ML model version's failed inferences, by which its rollout
    /// is judged.
    pub const ERRORS: &str = "errors";
    pub const LATENCY: &str = "latency";
    pub const ALERTS: &str = "alerts";
    pub const GUARDS: [&str; 3] = [Score::ERRORS, Score::LATENCY, Score::ALERTS];

    /// The name under which a candidate in the shadow counts the rows whose class differs from the champion's. A
    /// user's guard cannot have this name.
    pub const DISAGREES: &str = "shadow.disagrees";

    /// Whether `ML_PREDICT` itself counts rows under this name, rather than a 'model-guard' table.
    pub fn counts(guard: &str) -> bool {
        Score::GUARDS.contains(&guard) || guard == Score::DISAGREES
    }
}

impl DescribeOperator for Score {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties::new(vec![InputRequirement::any(false)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let mut scored = self.model.columns(input, &self.args)?.into_iter();
        OutputColumn::picked(input, &self.split_keys, "split key")?;
        let declared = self.metadata.iter().map(|key| match key.as_str() {
            "" => {
                scored.next().ok_or_else(|| "more output columns are declared than the model has outputs".to_string())
            }
            Score::VERSION => Ok(OutputColumn::new(DataType::Int64)),
            Score::VARIANT => Ok(OutputColumn::new(DataType::String)),
            other => Err(format!("the model's output metadata `{other}` is not known")),
        });
        OutputColumn::passed(0, input, input.len()).map(Ok).chain(declared).collect()
    }

    fn identity(&self) -> String {
        // The operator's id is hashed from this string. It is the same for a model from the registry as for a model
        // file, so that downstream state is
        // kept when a job moves its model into the registry.
        format!("predict {} {:?}", self.model.name, self.args)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Predict({})", self.model.name)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let args = column_names(&inputs[0], &self.args);
        let outputs = field_names(&self.model.outputs);
        let keys = column_names(&inputs[0], &self.split_keys);
        format!("Predict(model={}, inputs=[{args}], outputs=[{outputs}], split by=[{keys}])", self.reference)
    }

    fn added(&self, input: &Schema) -> String {
        let args: Vec<String> = self.args.iter().map(|arg| name(input, *arg)).collect();
        format!("{} of {args:?}", self.model.name)
    }

    fn reference(&self) -> Option<&ModelReference> {
        Some(&self.reference)
    }
}

impl Bins {
    /// The histogram bin of a model input that is NULL or NaN.
    pub const MISSING: i64 = -1;

    /// The columns that the histogram operator of `ML_DRIFT` appends: the model input's name, the model version, the
    /// share of each bin in the training data as little-endian f64, and the value's bin.
    pub fn added() -> Vec<Field> {
        let columns = [
            ("__ef_feature", DataType::String),
            ("__ef_version", DataType::Int64),
            ("__ef_shares", DataType::Bytes),
            ("__ef_bin", DataType::Int64),
        ];
        columns.into_iter().map(|(name, ty)| Field::new(name, ty, true)).collect()
    }
}

impl DescribeOperator for Bins {
    fn facts(&self) -> OperatorProperties {
        OperatorProperties::new(vec![InputRequirement::any(false)])
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let types = self.args.iter().map(|arg| column(input, *arg, "argument")).collect::<Result<Vec<_>, _>>()?;
        if types.len() != self.features.len() || types.iter().any(|ty| **ty != DataType::Float64) {
            return Err(format!("the model's {} features need as many columns of type DOUBLE", self.features.len()));
        }
        let added = Bins::added().into_iter().enumerate().map(|(at, field)| match at {
            3 => OutputColumn::made(field.ty, self.args.clone(), "ML_DRIFT({})"),
            _ => OutputColumn::new(field.ty),
        });
        Ok(OutputColumn::passed(0, input, input.len()).chain(added).collect())
    }

    fn identity(&self) -> String {
        format!("bins {} {:?}", self.reference.model, self.args)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Bins({})", self.reference.model)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!("Bins(model={}, inputs=[{}])", self.reference, column_names(&inputs[0], &self.args))
    }

    fn added(&self, input: &Schema) -> String {
        format!("bins {} of {}", self.reference.model, column_names(input, &self.args))
    }

    fn reference(&self) -> Option<&ModelReference> {
        Some(&self.reference)
    }
}

impl Guard {
    pub const CONNECTOR: &str = "model-guard";

    /// The name of the rollout quality check (guard) that counts wrong predictions, from which accuracy is derived.
    pub const WRONG: &str = "wrong";
}

impl DescribeOperator for Guard {
    fn facts(&self) -> OperatorProperties {
        let changes = if self.changelog { OutputChangelogMode::AsInputs } else { OutputChangelogMode::None };
        OperatorProperties { changes, ..OperatorProperties::new(vec![InputRequirement::any(self.changelog)]) }
    }

    fn output(&self, inputs: &[Schema]) -> Result<Vec<OutputColumn>, String> {
        let input = &inputs[0];
        let counts = 2 + self.guards.len();
        if input.len() != counts + usize::from(self.changelog)
            || input.fields[..counts].iter().any(|field| field.ty != DataType::Int64)
        {
            return Err(format!("{counts} columns of type BIGINT are expected, for the counts that evaluate a model"));
        }
        Ok(OutputColumn::passed(0, input, input.len()).collect())
    }

    fn identity(&self) -> String {
        format!("guard {} {:?}", self.reference.model, self.guards)
    }

    fn label(&self, _: &Schema) -> String {
        format!("Guard({})", self.reference.model)
    }

    fn text(&self, _: &[Schema], _: &Schema, _: Option<String>) -> String {
        format!("Guard(model={}, guards=[{}])", self.reference.model, self.guards.join(", "))
    }

    fn reference(&self) -> Option<&ModelReference> {
        Some(&self.reference)
    }
}

impl Plan {
    /// The ML models that the plan's operators reference, sorted and distinct. A model may lack a version at the job's
    /// start (`optional`) only if all its operators allow that.
    pub fn references(&self) -> Vec<ModelReference> {
        let mut all: Vec<ModelReference> =
            self.operators.iter().filter_map(|op| op.kind.about().reference()).cloned().collect();
        for operator in &self.operators {
            if let OperatorKind::Learn(learn) = &operator.kind {
                all.extend(learn.validated_version());
            }
        }

        all.sort();
        all.dedup_by_key(|reference| reference.to_string());
        all
    }

    /// Whether any operator reads or writes the ML model registry.
    pub fn uses_registry(&self) -> bool {
        self.operators.iter().any(|op| op.kind.uses_registry())
    }
}

impl OperatorKind {
    pub fn uses_registry(&self) -> bool {
        self.about().reference().is_some() || self.publishes_models()
    }
}
