//! Operators for online learning, which process a stream one row at a time.

use super::explain::{column_names, lasting};
use super::validate::column;
use super::*;
use crate::model::{ModelReference, NEWEST_LEARNED};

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
    /// The event time column, if the training window or the versions follow event time. The input is then sorted by it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<usize>,
    /// The BOOLEAN column that starts a new warm-up of a baseline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<usize>,
    /// The STRING column with the site of each row, if the learner compares sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub site: Option<usize>,
    /// Set if the operator is one half of a federated learner, and then it has other output columns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub federation: Option<Federation>,
}

/// One half of a federated learner. The half at each site emits [`Federation::summary`] rows. The half in the top tier merges
/// the newest row of each site into model versions, and emits nothing.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Federation {
    pub merges: bool,
    /// The site for which the half at the sites is planned.
    pub site: String,
    /// A site sends no summary of fewer rows.
    pub min_rows: u64,
    /// The champion. Without a promotion gate, the sites compute their Newton step at it.
    pub reference: ModelReference,
}

impl Federation {
    /// The columns of the rows that sites send.
    pub fn summary() -> Schema {
        use DataType::{Bytes, Int64, String};
        let columns = [("site", String), ("base_version", Int64), ("rows", Int64), ("sums", Bytes)];
        Schema::new(columns.into_iter().map(|(name, ty)| Field::new(name, ty, true)).collect())
    }
}

impl Learn {
    /// The settings of a federated learner, if this is its half at the sites.
    pub fn at_sites(&self) -> Option<&Federation> {
        self.federation.as_ref().filter(|federation| !federation.merges)
    }

    /// The version that this half of a federated learner validates, and at which it computes its Newton step.
    pub fn validated_version(&self) -> Option<ModelReference> {
        let model = self.at_sites().filter(|_| self.learner.has_gate())?.reference.model.clone();
        Some(ModelReference { model, alias: NEWEST_LEARNED.into(), version: 0, optional: true })
    }

    fn name(&self) -> &'static str {
        self.federation
            .as_ref()
            .map_or("Learn", |federation| if federation.merges { "LearnMerge" } else { "LearnSums" })
    }

    /// The numbers in a training row after encoding.
    pub fn columns(&self) -> usize {
        self.learner.columns(self.model.inputs.len())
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
    /// If set, a version is published at each multiple of this length in event time, and for no other reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub every_ms: Option<u64>,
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

impl OperatorKind {
    /// Whether the operator publishes model versions to the registry. It does so when their checkpoint completes, like
    /// a transactional sink.
    pub fn publishes_models(&self) -> bool {
        matches!(self, OperatorKind::Learn(learn) if learn.publish.is_some() && learn.at_sites().is_none())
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
        let summary = || Federation::summary().fields.into_iter().map(|field| field.ty);
        if self.federation.as_ref().is_some_and(|federation| federation.merges) {
            return if input.fields.iter().map(|field| field.ty.clone()).eq(summary()) {
                Ok(summary().map(OutputColumn::new).collect())
            } else {
                Err("the input does not have the columns of a site's summary".into())
            };
        }

        OutputColumn::picked(input, &self.keys, "key")?;
        self.label.map(|label| column(input, label, "label")).transpose()?;
        self.time.map(|time| column(input, time, "time")).transpose()?;
        if self.reset.is_some_and(|reset| column(input, reset, "reset") != Ok(&DataType::Boolean)) {
            return Err("the reset column is not BOOLEAN".into());
        }
        if self.site.is_some_and(|site| column(input, site, "site") != Ok(&DataType::String)) {
            return Err("the site column is not STRING".into());
        }
        if self.label.is_some() != self.learner.algorithm.needs_label() {
            return Err("a supervised algorithm must have a label column, and any other must have none".into());
        }
        if ![0, self.model.inputs.len()].contains(&self.learner.encodings.len()) {
            return Err("the encodings do not match the model's inputs".into());
        }

        let outputs = self.model.columns(input, &self.args)?;
        if self.federation.is_some() {
            let learned: Vec<usize> = self.args.iter().copied().chain(self.label).collect();
            let of_type = |ty| match ty {
                DataType::Bytes => OutputColumn::made(ty, learned.clone(), "ML_LEARN({})"),
                _ => OutputColumn::new(ty),
            };
            return Ok(summary().map(of_type).collect());
        }
        Ok(OutputColumn::passed(0, input, input.len()).chain(outputs).collect())
    }

    fn identity(&self) -> String {
        // Only the settings that determine what the stored model parameters mean go into the operator id. So a new SQL
        // revision can change the learning rate and keep the state.
        let LearnerConfig { algorithm, scales, classes, .. } = &self.learner;
        let Learn { args, label, keys, .. } = self;
        if *algorithm == LearningAlgorithm::PatchMemory {
            return format!("learn {} patches of {} {args:?}", self.model.name, self.model.digest);
        }

        let mut text =
            format!("learn {} {} {scales} {classes:?} {args:?} {label:?} {keys:?}", self.model.name, algorithm.name());
        for InputEncoding { categories, length } in &self.learner.encodings {
            text += &format!(" input {categories:?} {length}");
        }

        if let Some(PolicySettings { actions, lowest, counts, .. }) = &self.learner.policy {
            text += &format!(" table {actions} {lowest:?} {counts:?}");
        }
        if let Some(rows) = self.learner.smoothing_rows {
            text += &format!(" means of {rows}");
        }
        if self.learner.window_ms.is_some() {
            text += " by time";
        }
        if let Some(federation) = &self.federation {
            text += if federation.merges { " of sites" } else { " at a site" };
        }
        text
    }

    fn label(&self, _: &Schema) -> String {
        format!("{}({})", self.name(), self.model.name)
    }

    fn reference(&self) -> Option<&ModelReference> {
        self.at_sites().map(|federation| &federation.reference)
    }

    fn text(&self, inputs: &[Schema], _: &Schema, _: Option<String>) -> String {
        let names = |columns: &[usize]| column_names(&inputs[0], columns);
        format!(
            "{}(model={} ({}), label=[{}], inputs=[{}], keys=[{}]{})",
            self.name(),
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
        let value = column_names(&inputs[0], &[self.value]);
        let keys = column_names(&inputs[0], &self.keys);
        format!("Change({:?}, value={value}, keys=[{keys}]{})", self.detector, lasting(self.ttl_ms))
    }
}
