//! Plans calls of `ML_PREDICT`, `ML_LEARN`, `ML_EVALUATE`, `ML_DRIFT` and `ML_CHANGE`: checks their arguments against
//! the declared model, and builds an [`OperatorNode`].
//!
//! A declared model has `scoring` if its versions come from the model registry rather than from a file, and also
//! `training` if the job can train it. The operators built here are templates: their column positions are 0 or empty
//! until the plan has been optimized.

mod learn;

use super::measures;
use crate::bind::columns::{find_column, ident_span};
use crate::logical::models::{CatalogModel, ChangeTableFunction, DriftBinsTableFunction, NO_METADATA_KEY};
use crate::logical::nodes::{OperatorNode, TableOperator};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::statement::table_functions::MlFunction;
use crate::text::diagnose::convert_datafusion_error;
use crate::text::error::{PlannerError, SqlSpan, suggest_similar_name};
use crate::text::types::from_arrow_type;
use datafusion_common::Column;
use datafusion_expr::{Cast, Expr, Extension, LogicalPlan, LogicalPlanBuilder};
use datafusion_sql::sqlparser::ast::Ident;
use ef_proto::model::ModelReference;
use ef_proto::plan::{Bins, Change, ChangeDetectorKind, ModelSpec};
use ef_proto::schema::{DataType, Field};
use std::collections::BTreeMap;
use std::sync::Arc;

type Result<T> = std::result::Result<T, PlannerError>;

/// Keys in the CONFIG argument of `ML_PREDICT` that Flink uses for remote models. They are accepted and ignored.
const IGNORED_FLINK_SETTINGS: [&str; 4] = ["async", "max-concurrent-operations", "output-mode", "timeout"];

/// Stands for a column's position until the plan has been optimized.
const UNRESOLVED_POSITION: usize = 0;

/// A column passed to an `ML_` table function.
struct ColumnArgument {
    column: Column,
    cast_type: Option<DataType>,
}

impl ColumnArgument {
    fn without_cast(column: Column) -> ColumnArgument {
        ColumnArgument { column, cast_type: None }
    }
}

/// A call of an `ML_` table function, with its planned input.
struct ModelFunctionCall<'a> {
    call: &'a TableCall,
    input: LogicalPlan,
    /// The column lists of the call's `DESCRIPTOR(…)` arguments: the label or watched value, if the function has one,
    /// then the model's inputs.
    descriptors: Vec<(&'a [Ident], SqlSpan)>,
    /// The string argument: the task of `ML_EVALUATE`, or the detector of `ML_CHANGE`.
    task_or_detector: Option<(&'a str, SqlSpan)>,
    config: &'a [(String, String)],
    config_span: SqlSpan,
}

/// Plans a call of a model function. `zone` is the session's time zone.
pub fn plan_model_function_call(
    function: MlFunction,
    call: &TableCall,
    input: LogicalPlan,
    models: &BTreeMap<String, Arc<CatalogModel>>,
    zone: Option<String>,
) -> Result<LogicalPlan> {
    let mut model_call = ModelFunctionCall {
        call,
        input,
        descriptors: Vec::new(),
        task_or_detector: None,
        config: &[],
        config_span: call.span,
    };
    let mut model = None;
    // Only `ML_DRIFT` has a window size, in milliseconds.
    let mut window_size = (0, call.span);
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Model(name) => model = Some(find_model_version(models, name, arg.span)?),
            ArgumentValue::Descriptor(idents) => model_call.descriptors.push((idents, arg.span)),
            ArgumentValue::Text(text) => model_call.task_or_detector = Some((text, arg.span)),
            ArgumentValue::StringMap(pairs) => {
                model_call.config = pairs;
                model_call.config_span = arg.span;
            }
            ArgumentValue::Number(millis) => window_size = (*millis, arg.span),
            ArgumentValue::Months(_) => {}
        }
    }

    match (function, model) {
        (MlFunction::Predict, Some(model)) => model_call.plan_ml_predict(&model),
        (MlFunction::Learn, Some(model)) => model_call.plan_ml_learn(&model),
        (MlFunction::Evaluate, Some(model)) => model_call.plan_ml_evaluate(&model),
        (MlFunction::Drift, Some(model)) => {
            measures::plan_drift_metrics(model_call.plan_drift_binning(&model)?, window_size, zone, call.span)
        }
        // `ML_CHANGE` is the only function without a required MODEL argument.
        (MlFunction::Change, _) | (_, None) => model_call.plan_ml_change(),
    }
}

/// Looks up a declared model; `name$3` selects its version 3.
fn find_model_version(models: &BTreeMap<String, Arc<CatalogModel>>, name: &str, span: SqlSpan) -> Result<CatalogModel> {
    if let Some(model) = models.get(name) {
        return Ok(model.as_ref().clone());
    }

    let (base_name, version) = name.rsplit_once('$').unwrap_or((name, ""));
    let Some(mut model) = models.get(base_name).map(|model| model.as_ref().clone()) else {
        let error = PlannerError::new(format!("model `{name}` does not exist"), span);
        return Err(error.hint(suggest_similar_name(name, models.keys().map(String::as_str))));
    };

    let (Some(scoring), Ok(version @ 1..)) = (&mut model.scoring, version.parse()) else {
        let error = PlannerError::new(format!("model `{base_name}` has no version `{version}`"), span);
        return Err(error.hint("accepted: a version number of 1 or more, after the name of a registry model"));
    };

    let reference = &mut scoring.score.reference;
    *reference = ModelReference { model: reference.model.clone(), alias: String::new(), version, optional: false };
    // A fixed version cannot be trained.
    Ok(CatalogModel { training: None, ..model })
}

/// The position of the first OUTPUT column that the model computes, as opposed to a METADATA column like its version.
fn first_computed_output_index(declared: &CatalogModel) -> usize {
    let Some(scoring) = &declared.scoring else { return 0 };
    scoring.score.metadata.iter().take_while(|key| key.as_str() != NO_METADATA_KEY).count()
}

/// Whether both types are numbers, or arrays of numbers with the same number of axes.
fn are_numeric_with_same_shape(one: &DataType, other: &DataType) -> bool {
    match (one, other) {
        (DataType::Array(one), DataType::Array(other)) => are_numeric_with_same_shape(one, other),
        _ => one.is_numeric() && other.is_numeric(),
    }
}

impl ModelFunctionCall<'_> {
    fn error_at(&self, message: String, span: SqlSpan) -> PlannerError {
        PlannerError::new(message, span).with_fallback_span(self.call.span)
    }

    fn find_column_and_type(&self, ident: &Ident) -> Result<(Column, DataType)> {
        let column = find_column(&self.input, ident)?;
        let ty = self
            .input
            .schema()
            .qualified_field_from_column(&column)
            .and_then(|(_, field)| from_arrow_type(field.data_type()))
            .map_err(|error| convert_datafusion_error(error, ident_span(ident)))?;
        Ok((column, ty))
    }

    /// Matches the columns of the last DESCRIPTOR to the model's inputs.
    fn bind_model_inputs(&self, model: &ModelSpec) -> Result<Vec<ColumnArgument>> {
        let name = &model.name;
        let model_inputs = &model.inputs.fields;
        let (idents, span) = self.descriptors.last().copied().unwrap_or((&[], self.call.span));
        if model_inputs.len() != idents.len() {
            let listed: Vec<String> = model_inputs.iter().map(|field| format!("{} {}", field.name, field.ty)).collect();
            let message = format!(
                "model `{name}` has {} inputs, but the DESCRIPTOR lists {} columns",
                model_inputs.len(),
                idents.len()
            );
            return Err(self.error_at(message, span).hint(format!("accepted: columns for {}", listed.join(", "))));
        }

        idents.iter().zip(model_inputs).map(|(ident, input)| self.bind_model_input(name, input, ident)).collect()
    }

    /// Checks that the column `ident` can feed one input of the model `name`.
    fn bind_model_input(&self, name: &str, input: &Field, ident: &Ident) -> Result<ColumnArgument> {
        let Field { name: input, ty, .. } = input;
        let (column, column_type) = self.find_column_and_type(ident)?;
        // Models are trained on floats; a DOUBLE column may feed a FLOAT input.
        if !column_type.casts_implicitly(ty) && !are_numeric_with_same_shape(&column_type, ty) {
            let message =
                format!("input `{input}` of model `{name}` is {ty}, column `{}` is {column_type}", ident.value);
            let hint = "accepted: a column of the input's type; CAST it in a subquery";
            return Err(self.error_at(message, ident_span(ident)).hint(hint));
        }

        let cast_type = if column_type == *ty { None } else { Some(ty.clone()) };
        Ok(ColumnArgument { column, cast_type })
    }

    /// The single column in the call's first `DESCRIPTOR(…)` argument. `role`, such as "label", is for error messages.
    fn first_descriptor_column(&self, role: &str) -> Result<(&Ident, Column, DataType)> {
        let (idents, span) = self.descriptors[0];
        let [ident] = idents else {
            return Err(self.error_at(format!("{} takes one column as its {role}", self.call.function), span));
        };

        let (column, ty) = self.find_column_and_type(ident)?;
        if !(ty.is_numeric() || matches!(ty, DataType::Boolean | DataType::String)) {
            let message = format!("the {role} `{}` is {ty}, which is not a supported type", ident.value);
            let hint = "accepted: a number, a BOOLEAN, or a STRING with a class label";
            return Err(self.error_at(message, ident_span(ident)).hint(hint));
        }
        Ok((ident, column, ty))
    }

    /// The columns of PARTITION BY.
    fn partition_columns(&self) -> Result<Vec<ColumnArgument>> {
        self.call
            .partition_by
            .iter()
            .map(|ident| find_column(&self.input, ident).map(ColumnArgument::without_cast))
            .collect()
    }

    /// The value of each of these keys in the CONFIG map argument of an `ML_` function. Any other key is an error.
    fn read_config_values<const N: usize>(&self, keys: [&str; N]) -> Result<[Option<&str>; N]> {
        for (key, _) in self.config {
            let is_ignored = IGNORED_FLINK_SETTINGS.contains(&key.as_str()) && self.call.function != "ML_CHANGE";
            if !keys.contains(&key.as_str()) && !is_ignored {
                let error = self.error_at(format!("{} has no setting '{key}'", self.call.function), self.config_span);
                return Err(error.hint(format!("accepted: '{}'", keys.join("', '"))));
            }
        }

        Ok(keys.map(|wanted| self.config.iter().rfind(|(key, _)| key == wanted).map(|(_, value)| value.as_str())))
    }

    fn parse_positive_setting(&self, text: Option<&str>) -> Result<Option<f64>> {
        let Some(text) = text else { return Ok(None) };
        match text.trim().parse::<f64>() {
            Ok(number) if number > 0.0 && number.is_finite() => Ok(Some(number)),
            _ => Err(self.error_at(format!("'{text}' is not a number greater than 0"), self.config_span)),
        }
    }

    fn plan_ml_predict(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        self.check_model_can_predict(declared)?;

        let mut arguments = self.bind_model_inputs(&declared.model)?;
        // While a new model version is tried on a share of the rows, the split keys decide which version gets a row. A
        // model file has no versions, so its keys are only checked.
        let [split_keys] = self.read_config_values(["split-key"])?;
        for key in split_keys.into_iter().flat_map(|split_keys| split_keys.split(',')) {
            let column = find_column(&self.input, &Ident::new(key.trim()))
                .map_err(|error| error.with_fallback_span(self.config_span))?;
            if declared.scoring.is_some() {
                arguments.push(ColumnArgument::without_cast(column));
            }
        }

        match &declared.scoring {
            Some(scoring) => self.build_operator_node(Arc::new(scoring.clone()), arguments),
            None => self.build_operator_node(Arc::new(declared.model.clone()), arguments),
        }
    }

    fn check_model_can_predict(&self, declared: &CatalogModel) -> Result<()> {
        let Some(training) = &declared.training else { return Ok(()) };
        if training.learner.algorithm.is_monitor() {
            let message = format!("model `{}` has no versions: its scores depend on earlier rows", declared.model.name);
            return Err(self
                .error_at(message, self.call.span)
                .hint("accepted: ML_LEARN, or 'algorithm' = 'mahalanobis'"));
        }

        if training.publish.is_none() {
            let message =
                format!("model `{}` has no versions: its tables stay in the job's state", declared.model.name);
            return Err(self
                .error_at(message, self.call.span)
                .hint("accepted: ML_LEARN, with 'learning-rate' = '0' to stop learning"));
        }

        Ok(())
    }

    /// Plans `ML_EVALUATE`: scores the rows with the model, and compares its first output with the label column.
    fn plan_ml_evaluate(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        let (_, label, _) = self.first_descriptor_column("label")?;
        let is_regression = match self.task_or_detector {
            None => matches!(declared.model.outputs.fields[0].ty, DataType::Float32 | DataType::Float64),
            Some((task, _)) if task.eq_ignore_ascii_case("regression") => true,
            Some((task, _)) if task.eq_ignore_ascii_case("classification") => false,
            Some((task, span)) => {
                let message = format!("unknown ML_EVALUATE task '{task}'");
                return Err(self.error_at(message, span).hint("accepted: 'classification' or 'regression'"));
            }
        };

        let prediction_index = self.input.schema().fields().len() + first_computed_output_index(declared);
        let scored = self.plan_ml_predict(declared)?;
        let prediction = scored.schema().columns().swap_remove(prediction_index);
        measures::plan_evaluation_metrics(scored, label, prediction, is_regression)
            .map_err(|error| convert_datafusion_error(error, self.call.span))
    }

    /// Plans the first step of `ML_DRIFT`, which assigns each input value to a histogram bin of the training data.
    fn plan_drift_binning(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        let model = &declared.model;
        let has_numeric_inputs = model.inputs.fields.iter().all(|input| input.ty.is_numeric());
        let scoring = if has_numeric_inputs { declared.scoring.as_ref() } else { None };
        let Some(scoring) = scoring else {
            let error = self.error_at(
                format!(
                    "model `{}` has no profile to compare with: ML_DRIFT needs the distribution of its training data",
                    model.name
                ),
                self.call.span,
            );
            return Err(error.hint("accepted: a registry model whose inputs are numbers"));
        };

        let features = model.inputs.fields.iter().map(|input| input.name.clone()).collect();
        let bins = Bins { reference: scoring.score.reference.clone(), features, args: vec![] };
        self.build_operator_node(
            Arc::new(DriftBinsTableFunction { bins, added: Bins::added() }),
            self.bind_model_inputs(model)?,
        )
    }

    fn plan_ml_change(&self) -> Result<LogicalPlan> {
        let (ident, column, ty) = self.first_descriptor_column("value")?;
        if ty == DataType::String {
            let message = format!("the value `{}` is {ty}, but ML_CHANGE needs a numeric column", ident.value);
            return Err(self.error_at(message, ident_span(ident)).hint("accepted: a number"));
        }

        let (detector, default_delta) = match self.task_or_detector {
            None | Some(("adwin", _)) => (ChangeDetectorKind::Adwin, 0.002),
            Some(("page-hinkley", _)) => (ChangeDetectorKind::PageHinkley, 0.005),
            Some((other, span)) => {
                let message = format!("unknown ML_CHANGE detector '{other}'");
                return Err(self.error_at(message, span).hint("accepted: 'adwin' or 'page-hinkley'"));
            }
        };

        let [delta, threshold] = self.read_config_values(["delta", "threshold"])?;
        let delta = self.parse_positive_setting(delta)?.unwrap_or(default_delta);
        let threshold = self.parse_positive_setting(threshold)?.unwrap_or(50.0);

        let change = Change { detector, value: UNRESOLVED_POSITION, keys: vec![], ttl_ms: None, delta, threshold };
        let operator = ChangeTableFunction { change, added: Field::new("changed", DataType::Boolean, true) };
        let mut arguments = vec![ColumnArgument::without_cast(column)];
        arguments.extend(self.partition_columns()?);
        self.build_operator_node(Arc::new(operator), arguments)
    }

    /// Builds the logical plan node of an `ML_` function. A projection before it casts the argument columns, and one
    /// after it drops the cast copies.
    fn build_operator_node(
        &self,
        operator: Arc<dyn TableOperator>,
        arguments: Vec<ColumnArgument>,
    ) -> Result<LogicalPlan> {
        let mut args = Vec::new();
        let mut casts = Vec::new();
        for ColumnArgument { column, cast_type } in arguments {
            let Some(ty) = cast_type else {
                args.push(column);
                continue;
            };
            let alias = format!("__ef_model_input_{}", args.len());
            casts.push(Expr::Cast(Cast::new(Box::new(Expr::Column(column)), ty.to_arrow())).alias(&alias));
            args.push(Column::new_unqualified(alias));
        }

        self.build_node_over_casts(operator, args, casts)
            .map_err(|error| convert_datafusion_error(error, self.call.span))
    }

    fn build_node_over_casts(
        &self,
        operator: Arc<dyn TableOperator>,
        args: Vec<Column>,
        casts: Vec<Expr>,
    ) -> datafusion_common::Result<LogicalPlan> {
        let input_columns = self.input.schema().columns();
        let cast_positions = input_columns.len()..input_columns.len() + casts.len();
        let mut input = self.input.clone();
        if !casts.is_empty() {
            let with_casts = input_columns.into_iter().map(Expr::Column).chain(casts);
            input = LogicalPlanBuilder::from(input).project(with_casts)?.build()?;
        }

        let node = Arc::new(OperatorNode::try_new(input, operator, args, self.call.span)?);
        let plan = LogicalPlan::Extension(Extension { node });
        if cast_positions.is_empty() {
            return Ok(plan);
        }

        let mut output_columns = plan.schema().columns();
        output_columns.drain(cast_positions);
        LogicalPlanBuilder::from(plan).project(output_columns.into_iter().map(Expr::Column))?.build()
    }
}
