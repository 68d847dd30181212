//! Calls of `ML_PREDICT`, `ML_LEARN`, `ML_EVALUATE`, `ML_DRIFT` and `ML_CHANGE`: their arguments become an [`OperatorNode`].

mod learn;

use super::measures;
use crate::bind::columns::{find, place};
use crate::logical::models::{CatalogModel, ChangeTableFunction, DriftBinsTableFunction};
use crate::logical::nodes::{OperatorNode, TableOperator};
use crate::rewrite::table_call::{ArgumentValue, TableCall};
use crate::statement::table_functions::MlFunction;
use crate::text::diagnose::from_datafusion;
use crate::text::error::{PlannerError, SqlSpan, near};
use crate::text::types::closed;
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
const FLINKS: [&str; 4] = ["async", "max-concurrent-operations", "output-mode", "timeout"];

/// A column passed to an `ML_` table function, and the type to cast it to, if any.
type ColumnArgument = (Column, Option<DataType>);

/// A call of an `ML_` table function, with its planned input.
struct ModelFunctionCall<'a> {
    call: &'a TableCall,
    input: LogicalPlan,
    /// The column lists of the call's `DESCRIPTOR(…)` arguments, in call order.
    descriptors: Vec<(&'a [Ident], SqlSpan)>,
    text: Option<(&'a str, SqlSpan)>,
    config: (&'a [(String, String)], SqlSpan),
}

/// Plans a call of a model function. `zone` is the session's time zone.
pub fn plan(
    function: MlFunction,
    call: &TableCall,
    input: LogicalPlan,
    models: &BTreeMap<String, Arc<CatalogModel>>,
    zone: Option<String>,
) -> Result<LogicalPlan> {
    let mut found = ModelFunctionCall { call, input, descriptors: Vec::new(), text: None, config: (&[], call.span) };
    let mut model = None;
    let mut length = (0, call.span);
    for arg in &call.args {
        match &arg.value {
            ArgumentValue::Model(name) => model = Some(declared(models, name, arg.span)?),
            ArgumentValue::Descriptor(idents) => found.descriptors.push((idents, arg.span)),
            ArgumentValue::Text(text) => found.text = Some((text, arg.span)),
            ArgumentValue::Words(pairs) => found.config = (pairs, arg.span),
            ArgumentValue::Number(millis) => length = (*millis, arg.span),
            ArgumentValue::Months(_) => {}
        }
    }

    match (function, model) {
        (MlFunction::Predict, Some(model)) => found.predict(&model),
        (MlFunction::Learn, Some(model)) => found.learn(&model),
        (MlFunction::Evaluate, Some(model)) => found.evaluate(&model),
        (MlFunction::Drift, Some(model)) => measures::drift(found.bins(&model)?, length, zone, call.span),
        (MlFunction::Change, _) | (_, None) => found.change(),
    }
}

/// Looks up a declared model; `name$3` selects its version 3.
fn declared(models: &BTreeMap<String, Arc<CatalogModel>>, name: &str, at: SqlSpan) -> Result<CatalogModel> {
    if let Some(model) = models.get(name) {
        return Ok(model.as_ref().clone());
    }

    let (plain, version) = name.rsplit_once('$').unwrap_or((name, ""));
    let Some(mut model) = models.get(plain).map(|model| model.as_ref().clone()) else {
        let error = PlannerError::new(format!("model `{name}` does not exist"), at);
        return Err(error.hint(near(name, models.keys().map(String::as_str))));
    };

    let (Some(scoring), Ok(version @ 1..)) = (&mut model.scoring, version.parse()) else {
        let error = PlannerError::new(format!("model `{plain}` has no version `{version}`"), at);
        return Err(error.hint("accepted: a version number of 1 or more, after the name of a registry model"));
    };

    let reference = &mut scoring.score.reference;
    *reference = ModelReference { model: reference.model.clone(), alias: String::new(), version, optional: false };
    Ok(CatalogModel { training: None, ..model })
}

/// Whether both types are numbers, or arrays of numbers with the same number of axes.
fn are_numbers(one: &DataType, other: &DataType) -> bool {
    match (one, other) {
        (DataType::Array(one), DataType::Array(other)) => are_numbers(one, other),
        _ => one.is_numeric() && other.is_numeric(),
    }
}

impl ModelFunctionCall<'_> {
    fn error(&self, message: String, at: SqlSpan) -> PlannerError {
        PlannerError::new(message, at).or_at(self.call.span)
    }

    fn column(&self, ident: &Ident) -> Result<(Column, DataType)> {
        let column = find(&self.input, ident)?;
        let field = self.input.schema().qualified_field_from_column(&column);
        let ty = field
            .and_then(|(_, field)| closed(field.data_type()))
            .map_err(|error| from_datafusion(error, place(ident)))?;
        Ok((column, ty))
    }

    /// Matches the columns of the last DESCRIPTOR to the model's inputs.
    fn inputs(&self, model: &ModelSpec) -> Result<Vec<ColumnArgument>> {
        let name = &model.name;
        let wanted = &model.inputs.fields;
        let (idents, at) = self.descriptors.last().copied().unwrap_or((&[], self.call.span));
        if wanted.len() != idents.len() {
            let listed: Vec<String> = wanted.iter().map(|field| format!("{} {}", field.name, field.ty)).collect();
            let message = format!(
                "model `{name}` has {} inputs, but the DESCRIPTOR lists {} columns",
                wanted.len(),
                idents.len()
            );
            return Err(self.error(message, at).hint(format!("accepted: columns for {}", listed.join(", "))));
        }

        let fitted = |(ident, Field { name: input, ty, .. }): (&Ident, &Field)| {
            let (column, found) = self.column(ident)?;
            // Models are trained on floats; a DOUBLE column may feed a FLOAT input.
            if found.casts_implicitly(ty) || are_numbers(&found, ty) {
                return Ok((column, (found != *ty).then(|| ty.clone())));
            }
            let message = format!("input `{input}` of model `{name}` is {ty}, column `{}` is {found}", ident.value);
            Err(self.error(message, place(ident)).hint("accepted: a column of the input's type; CAST it in a subquery"))
        };
        idents.iter().zip(wanted).map(fitted).collect()
    }

    /// The single column in the call's first `DESCRIPTOR(…)` argument. `what` names the column's role, such as "label",
    /// in error messages.
    fn single(&self, what: &str) -> Result<(&Ident, Column, DataType)> {
        let ([ident], _) = self.descriptors[0] else {
            return Err(
                self.error(format!("{} takes one column as its {what}", self.call.function), self.descriptors[0].1)
            );
        };
        let (column, ty) = self.column(ident)?;
        if !(ty.is_numeric() || matches!(ty, DataType::Boolean | DataType::String)) {
            let error = self
                .error(format!("the {what} `{}` is {ty}, which is not a supported type", ident.value), place(ident));
            return Err(error.hint("accepted: a number, a BOOLEAN, or a STRING with a class label"));
        }
        Ok((ident, column, ty))
    }

    /// The columns of PARTITION BY.
    fn keys(&self) -> Result<Vec<ColumnArgument>> {
        self.call.partition_by.iter().map(|ident| Ok((find(&self.input, ident)?, None))).collect()
    }

    /// The value of each of these keys in the CONFIG map argument of an `ML_` function. Any other key is an error.
    fn config<const N: usize>(&self, keys: [&str; N]) -> Result<[Option<&str>; N]> {
        let (pairs, at) = self.config;
        let is_known = |key: &str| keys.contains(&key) || FLINKS.contains(&key) && self.call.function != "ML_CHANGE";
        if let Some((key, _)) = pairs.iter().find(|(key, _)| !is_known(key)) {
            let error = self.error(format!("{} has no setting '{key}'", self.call.function), at);
            return Err(error.hint(format!("accepted: '{}'", keys.join("', '"))));
        }
        Ok(keys.map(|wanted| pairs.iter().rfind(|(key, _)| key == wanted).map(|(_, value)| value.as_str())))
    }

    fn predict(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        if declared.training.as_ref().is_some_and(|training| training.learner.algorithm.is_monitor()) {
            let message = format!("model `{}` has no versions: its scores depend on earlier rows", declared.model.name);
            return Err(self.error(message, self.call.span).hint("accepted: ML_LEARN, or 'algorithm' = 'mahalanobis'"));
        }

        if declared.training.as_ref().is_some_and(|training| training.publish.is_none()) {
            let message =
                format!("model `{}` has no versions: its tables stay in the job's state", declared.model.name);
            return Err(self
                .error(message, self.call.span)
                .hint("accepted: ML_LEARN, with 'learning-rate' = '0' to stop learning"));
        }

        let mut wanted = self.inputs(&declared.model)?;
        let [keys] = self.config(["split-key"])?;
        for key in keys.into_iter().flat_map(|keys| keys.split(',')) {
            let column = find(&self.input, &Ident::new(key.trim())).map_err(|error| error.or_at(self.config.1))?;
            wanted.extend(declared.scoring.as_ref().map(|_| (column, None)));
        }

        match &declared.scoring {
            Some(scoring) => self.node(Arc::new(scoring.clone()), wanted),
            None => self.node(Arc::new(declared.model.clone()), wanted),
        }
    }

    /// Plans `ML_EVALUATE`: scores the rows with the model, and compares its first output with the label column.
    fn evaluate(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        let (_, label, _) = self.single("label")?;
        let is_regression = match self.text {
            None => matches!(declared.model.outputs.fields[0].ty, DataType::Float32 | DataType::Float64),
            Some((task, _)) if task.eq_ignore_ascii_case("regression") => true,
            Some((task, _)) if task.eq_ignore_ascii_case("classification") => false,
            Some((task, at)) => {
                return Err(self
                    .error(format!("unknown ML_EVALUATE task '{task}'"), at)
                    .hint("accepted: 'classification' or 'regression'"));
            }
        };

        let metadata = declared.scoring.iter().flat_map(|scoring| &scoring.score.metadata);
        let at = self.input.schema().fields().len() + metadata.take_while(|key| !key.is_empty()).count();
        let scored = self.predict(declared)?;
        let prediction = scored.schema().columns().swap_remove(at);
        measures::evaluate(scored, label, prediction, is_regression)
            .map_err(|error| from_datafusion(error, self.call.span))
    }

    fn bins(&self, declared: &CatalogModel) -> Result<LogicalPlan> {
        let model = &declared.model;
        let is_measured = model.inputs.fields.iter().all(|input| input.ty.is_numeric());
        let Some(scoring) = declared.scoring.as_ref().filter(|_| is_measured) else {
            let error = self.error(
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
        self.node(Arc::new(DriftBinsTableFunction { bins, added: Bins::added() }), self.inputs(model)?)
    }

    fn change(&self) -> Result<LogicalPlan> {
        let (ident, column, ty) = self.single("value")?;
        if ty == DataType::String {
            return Err(self
                .error(
                    format!("the value `{}` is {ty}, but ML_CHANGE needs a numeric column", ident.value),
                    place(ident),
                )
                .hint("accepted: a number"));
        }

        let (detector, delta) = match self.text {
            None | Some(("adwin", _)) => (ChangeDetectorKind::Adwin, 0.002),
            Some(("page-hinkley", _)) => (ChangeDetectorKind::PageHinkley, 0.005),
            Some((other, at)) => {
                return Err(self
                    .error(format!("unknown ML_CHANGE detector '{other}'"), at)
                    .hint("accepted: 'adwin' or 'page-hinkley'"));
            }
        };

        let number = |text: Option<&str>, default: f64| match text.map(|text| (text, text.trim().parse::<f64>())) {
            None => Ok(default),
            Some((_, Ok(number))) if number > 0.0 && number.is_finite() => Ok(number),
            Some((text, _)) => Err(self.error(format!("'{text}' is not a number greater than 0"), self.config.1)),
        };
        let [given, threshold] = self.config(["delta", "threshold"])?;
        let delta = number(given, delta)?;
        let threshold = number(threshold, 50.0)?;
        let change = Change { detector, value: 0, keys: vec![], ttl_ms: None, delta, threshold };
        let detecting = ChangeTableFunction { change, added: Field::new("changed", DataType::Boolean, true) };
        self.node(Arc::new(detecting), [vec![(column, None)], self.keys()?].concat())
    }

    /// Builds the logical plan node of an `ML_` function. A projection before it casts the argument columns, and one
    /// after it drops the cast copies.
    fn node(&self, operator: Arc<dyn TableOperator>, wanted: Vec<ColumnArgument>) -> Result<LogicalPlan> {
        let mut args = Vec::new();
        let mut casts = Vec::new();
        for (column, ty) in wanted {
            let Some(ty) = ty else {
                args.push(column);
                continue;
            };
            let alias = format!("__ef_model_input_{}", args.len());
            casts.push(Expr::Cast(Cast::new(Box::new(Expr::Column(column)), ty.to_arrow())).alias(&alias));
            args.push(Column::new_unqualified(alias));
        }

        let planned = || {
            let node = |input| {
                let node = Arc::new(OperatorNode::try_new(input, operator, args, self.call.span)?);
                datafusion_common::Result::<_>::Ok(LogicalPlan::Extension(Extension { node }))
            };
            if casts.is_empty() {
                return node(self.input.clone());
            }

            let columns = self.input.schema().columns();
            let added = columns.len()..columns.len() + casts.len();
            let below = columns.into_iter().map(Expr::Column).chain(casts);
            let plan = node(LogicalPlanBuilder::from(self.input.clone()).project(below)?.build()?)?;
            let kept = plan.schema().columns().into_iter().enumerate().filter(|(at, _)| !added.contains(at));
            let kept: Vec<Expr> = kept.map(|(_, column)| Expr::Column(column)).collect();
            LogicalPlanBuilder::from(plan).project(kept)?.build()
        };
        planned().map_err(|error| from_datafusion(error, self.call.span))
    }
}
