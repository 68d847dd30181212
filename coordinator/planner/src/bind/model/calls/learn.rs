//! Plans calls of `ML_LEARN`, which trains a model on a stream and appends its prediction to each row.
//!
//! Besides the model's inputs, a call may have four special columns: the training label; the event time; `reset`, which
//! makes an anomaly detector repeat its warm-up (the initial rows from which it learns what is normal); and `site`,
//! which names the edge site of each row, so that outlying sites can be skipped.
//!
//! With PARTITION BY, each key has its own model in state. Without it, the single model can be published to the model
//! registry as versions. A federated model is trained from statistics that the sites send instead of rows.

use super::{ColumnArgument, ModelFunctionCall, Result, UNRESOLVED_POSITION};
use crate::logical::models::{CatalogModel, LearnTableFunction, TrainingSpec};
use crate::logical::time::{TimeAttributeKind, column_time_attribute};
use datafusion_expr::LogicalPlan;
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::plan::{Federation, Learn, LearnerConfig, LearningAlgorithm};
use ef_proto::schema::DataType;
use std::sync::Arc;

/// Records only whether the call has the column. Its position is known after optimization.
fn placeholder_position(column: &Option<ColumnArgument>) -> Option<usize> {
    column.is_some().then_some(UNRESOLVED_POSITION)
}

impl ModelFunctionCall<'_> {
    fn reject_call<T>(&self, message: String, hint: &str) -> Result<T> {
        Err(self.error_at(message, self.call.span).hint(hint))
    }

    pub(super) fn plan_ml_learn(self, declared: &CatalogModel) -> Result<LogicalPlan> {
        let (Some(training), Some(scoring)) = (declared.training.clone(), &declared.scoring) else {
            return self.reject_call(
                format!("model `{}` cannot learn, so ML_LEARN cannot train it", declared.model.name),
                "accepted: a model with 'provider' = 'learn', without a version",
            );
        };

        let inputs = self.bind_model_inputs(&declared.model)?;
        let keys = self.partition_columns()?;
        let label = self.find_label_column(&training)?;
        let has_keys = !keys.is_empty();

        let [reset_name, site_name] = self.read_config_values(["reset", "site"])?;
        let reset = reset_name.map(|name| self.find_reset_column(name, &training)).transpose()?;
        let site = site_name.map(|name| self.find_site_column(name, &training, has_keys)).transpose()?;
        if has_keys {
            self.check_supports_partition_by(&training)?;
        }

        let TrainingSpec { learner, model, publish, federated_rows } = training;
        let needs_event_time =
            learner.window_ms.is_some() || publish.as_ref().is_some_and(|policy| policy.every_ms.is_some());
        let time = if needs_event_time { Some(self.find_event_time_column()?) } else { None };
        // `merges` and `site` are set later, when the learner is split into a half at the sites and a merging half.
        let federation = federated_rows.map(|min_rows| Federation {
            merges: false,
            site: String::new(),
            min_rows,
            reference: scoring.score.reference.clone(),
        });

        let learn = Learn {
            model,
            learner,
            args: vec![],
            label: placeholder_position(&label),
            keys: vec![],
            ttl_ms: None,
            publish: if has_keys { None } else { publish },
            time: placeholder_position(&time),
            reset: placeholder_position(&reset),
            site: placeholder_position(&site),
            federation,
        };

        // `LearnTableFunction::build_operator` expects this order.
        let arguments = inputs.into_iter().chain(label).chain(time).chain(reset).chain(site).chain(keys).collect();
        self.build_operator_node(Arc::new(LearnTableFunction { learn, slow_ms: scoring.score.slow_ms }), arguments)
    }

    fn find_label_column(&self, TrainingSpec { learner, model, .. }: &TrainingSpec) -> Result<Option<ColumnArgument>> {
        // The last DESCRIPTOR lists the inputs. If another precedes it, that is the label.
        let has_label = self.descriptors.len() == 2;
        if has_label != learner.algorithm.needs_label() {
            let name = learner.algorithm.name();
            let with = if has_label { "with" } else { "without" };
            let hint = if has_label {
                "accepted: only DESCRIPTOR(column, …)"
            } else {
                "accepted: DESCRIPTOR(label), DESCRIPTOR(column, …)"
            };
            return self.reject_call(format!("ML_LEARN of {name} {with} a label is not supported"), hint);
        }

        if !has_label {
            return Ok(None);
        }

        let (ident, column, ty) = self.first_descriptor_column("label")?;
        let is_text = ty == DataType::String;
        let has_string_classes = learner.numbered_classes().is_none();
        let has_no_classes = learner.classes.is_empty();
        if (has_string_classes && !is_text) || (has_no_classes && is_text) {
            return self.reject_call(
                format!("the label `{}` is {ty}, which model `{}` does not predict", ident.value, model.name),
                "accepted: a STRING label if any of the model's 'classes' is not an integer, else a number or a BOOLEAN",
            );
        }
        let cast_type = matches!(ty, DataType::Decimal { .. }).then_some(DataType::Float64);
        Ok(Some(ColumnArgument { column, cast_type }))
    }

    fn find_reset_column(&self, name: &str, training: &TrainingSpec) -> Result<ColumnArgument> {
        let TrainingSpec { learner, federated_rows, .. } = training;
        let has_warm_up = learner.algorithm == LearningAlgorithm::Mahalanobis || learner.algorithm.is_monitor();
        if !has_warm_up || learner.has_window() || federated_rows.is_some() {
            let hint = "accepted: 'algorithm' = 'control-chart', 'novelty', or 'mahalanobis' without 'window.time' \
                        or 'federated'";
            return self.reject_call("the setting 'reset' needs a model with a warm-up".into(), hint);
        }
        match self
            .find_column_and_type(&Ident::new(name.trim()))
            .map_err(|error| error.with_fallback_span(self.config_span))?
        {
            (column, DataType::Boolean) => Ok(ColumnArgument::without_cast(column)),
            (_, ty) => self.reject_call(format!("the reset column `{name}` is {ty}"), "accepted: BOOLEAN"),
        }
    }

    fn find_site_column(&self, name: &str, training: &TrainingSpec, has_keys: bool) -> Result<ColumnArgument> {
        let pools_rows_of_all_sites = training.publish.is_some() && training.federated_rows.is_none() && !has_keys;
        if !pools_rows_of_all_sites || training.model.takes_image() || training.learner.learns_outliers {
            let hint = "accepted: a model of numbers that publishes versions, without PARTITION BY, 'federated' or \
                        'outliers' = 'learn'";
            return self.reject_call("the setting 'site' has no effect on this model".into(), hint);
        }

        match self
            .find_column_and_type(&Ident::new(name.trim()))
            .map_err(|error| error.with_fallback_span(self.config_span))?
        {
            (column, DataType::String) => Ok(ColumnArgument::without_cast(column)),
            (_, ty) => self.reject_call(format!("the site column `{name}` is {ty}"), "accepted: STRING"),
        }
    }

    /// Refuses PARTITION BY for a model that exists only as published versions.
    fn check_supports_partition_by(&self, training: &TrainingSpec) -> Result<()> {
        let LearnerConfig { algorithm, window_ms, .. } = training.learner;
        let single_model_hint = "accepted: one model for all keys, without PARTITION BY, with the key among its inputs";
        let (feature, hint) = match algorithm {
            LearningAlgorithm::BoostedTrees => ("boosted trees", single_model_hint),
            LearningAlgorithm::PatchMemory => (algorithm.name(), "accepted: one model for each kind of part"),
            _ if algorithm.needs_window() => (algorithm.name(), single_model_hint),
            _ if window_ms.is_some() => ("'window.time'", single_model_hint),
            _ if training.federated_rows.is_some() => ("a federated model", single_model_hint),
            _ if training.publish.as_ref().is_some_and(|policy| policy.every_ms.is_some()) => {
                ("'publish.every'", single_model_hint)
            }
            _ => return Ok(()),
        };
        self.reject_call(format!("ML_LEARN of {feature} with PARTITION BY is not supported"), hint)
    }

    /// Finds the input's event time. The sort by it is added after optimization, because DataFusion would remove it.
    fn find_event_time_column(&self) -> Result<ColumnArgument> {
        let mut columns = self.input.schema().columns().into_iter().enumerate();
        let Some((_, time)) =
            columns.find(|(index, _)| column_time_attribute(&self.input, *index) == Ok(TimeAttributeKind::Event))
        else {
            let message =
                "'window.time' and 'publish.every' need event time, but the input of ML_LEARN has no time attribute";
            return self.reject_call(message.into(), "accepted: an input with the column of a WATERMARK FOR");
        };
        Ok(ColumnArgument::without_cast(time))
    }
}
