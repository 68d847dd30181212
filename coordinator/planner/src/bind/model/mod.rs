//! Checks `CREATE MODEL`, and builds the model's catalog entry. The submodules also plan the `ML_` table functions.
//!
//! The provider is 'onnx' for a fixed file, 'registry' for a versioned model in the model registry, or 'learn' for a
//! registry model that the job trains itself. A model's steps are its options for pre- and post-processing, such as
//! resizing an image. Its bindings name the output of the ONNX graph that fills each OUTPUT column.
//!
//! Reading an option consumes it, and `finish` rejects those that remain.

pub mod calls;
pub mod learner;
pub mod learner_inputs;
mod learner_options;
mod learner_outputs;
mod measures;
mod patch_memory;
pub mod publishing;
pub mod recommend;
pub mod sharing;
mod steps;
#[cfg(test)]
mod tests;

use crate::contract::inspector::ModelInspector;
use crate::logical::models::{CatalogModel, ScoreTableFunction, TrainingSpec};
use crate::statement::tree::CreateModel;
use crate::text::error::{PlannerError, SqlSpan};
use ef_proto::connector::{OptionError, OptionSpec, TableOptions};
use ef_proto::model::{CHAMPION, ModelReference, check_name};
use ef_proto::plan::{ModelSpec, Score};
use ef_proto::schema::{DataType, Field, Schema};
use std::collections::BTreeMap;

const PROVIDERS: &str = "accepted: 'provider' = 'onnx' (a file), 'registry' or 'learn'";

const NAME: OptionSpec = OptionSpec::new(
    "name",
    OptionSpec::TEXT,
    "The model's name in the registry, if it differs from its name in the SQL.",
);
const ALIAS: OptionSpec =
    OptionSpec::new("alias", OptionSpec::TEXT, "The registry alias that selects the model version to score with.")
        .or(CHAMPION);
const VERSION: OptionSpec =
    OptionSpec::new("version", OptionSpec::COUNT, "A fixed model version to score with, regardless of aliases.");
const OUTPUTS: OptionSpec = OptionSpec::new(
    "onnx.outputs",
    OptionSpec::TEXT,
    "The graph output for each OUTPUT column, such as `label,probabilities[1]`.",
);
const BATCH_ROWS: OptionSpec =
    OptionSpec::new("onnx.batch-rows", "a number from 1 to 65536", "The maximum number of rows in one inference call.")
        .or("1024");
const NULL_INPUTS: OptionSpec = OptionSpec::new(
    "null-inputs",
    "'skip' or 'missing'",
    "Whether a row with a NULL input is skipped, or the NULL is passed to the model as a missing value.",
)
.or("skip");
const GUARD_LATENCY: OptionSpec = OptionSpec::new(
    "guard.latency",
    OptionSpec::DURATION,
    "If scoring a batch takes longer, the `latency` guard counts its rows as bad.",
)
.or("100 ms");

pub fn bind_create_model(
    inspector: &dyn ModelInspector,
    statement: &CreateModel,
) -> Result<CatalogModel, PlannerError> {
    let message = match statement.options.values.get("provider").map(String::as_str) {
        Some("onnx") => return bind_file_model(inspector, statement),
        Some(provider @ ("registry" | "learn")) => {
            check_metadata_outputs(statement)?;
            return bind_registry_model(inspector, statement, provider)
                .map_err(|error| convert_option_error(error, statement));
        }
        Some(other) => format!("model provider '{other}'"),
        None => format!("model `{}` has no 'provider'", statement.name.text),
    };
    Err(PlannerError::new(message, option_span(statement, "provider")).hint(PROVIDERS))
}

/// The position of an option, or of the model's name if the option is missing.
fn option_span(statement: &CreateModel, key: &str) -> SqlSpan {
    *statement.options.key_spans.get(key).unwrap_or(&statement.name.span)
}

fn convert_option_error(error: OptionError, statement: &CreateModel) -> PlannerError {
    // The option parser is shared with CREATE TABLE, and words its errors for tables.
    let message = error.message.replacen("table", "model", 1).replacen("this table", "this model", 1);
    PlannerError::new(message, option_span(statement, &error.key))
}

fn bind_file_model(inspector: &dyn ModelInspector, statement: &CreateModel) -> Result<CatalogModel, PlannerError> {
    let CreateModel { name, inputs, outputs, options, .. } = statement;
    if let Some(metadata_key) = outputs.iter().find_map(|(_, key)| key.as_ref()) {
        let message = "a model loaded from a file has no METADATA columns; only registry models provide them";
        let hint = "accepted: 'provider' = 'registry', after `efctl model register`";
        return Err(PlannerError::new(message, metadata_key.span).hint(hint));
    }

    let Some(path) = options.values.get("path") else {
        let message = format!("model `{}` has no 'path'", name.text);
        return Err(
            PlannerError::new(message, option_span(statement, "provider")).hint("accepted: 'path' = 'model.onnx'")
        );
    };

    let (null_is_missing, steps) =
        read_file_model_options(inspector, statement).map_err(|error| convert_option_error(error, statement))?;
    let options_and_steps = options.values.clone().into_iter().chain(steps.clone()).collect();
    let inspected = inspector
        .inspect_model(path, inputs, &non_metadata_outputs(statement), &options_and_steps)
        .map_err(|error| PlannerError::new(format!("model `{}`: {error}", name.text), name.span))?;

    let model = ModelSpec { name: name.text.clone(), null_is_missing, steps, ..inspected };
    Ok(CatalogModel { model, scoring: None, training: None })
}

/// Checks the options of a model file, and returns [`ModelSpec::null_is_missing`] and the steps. The other options are
/// only consumed here: the inspector, which opens the file, applies them.
fn read_file_model_options(
    inspector: &dyn ModelInspector,
    statement: &CreateModel,
) -> Result<(bool, BTreeMap<String, String>), OptionError> {
    let mut options = TableOptions::new(&statement.name.text, statement.options.values.clone());
    options.take("provider");
    options.take("path");
    OUTPUTS.take(&mut options);
    read_batch_rows(&mut options)?;
    let null_is_missing = read_null_is_missing(&mut options)?;
    let steps = steps::read_file_model_steps(inspector, &mut options, &statement.inputs)?;
    options.finish()?;
    Ok((null_is_missing, steps))
}

fn read_batch_rows(options: &mut TableOptions) -> Result<u32, OptionError> {
    BATCH_ROWS.get(options, |text| text.parse().ok().filter(|rows| (1..=65_536).contains(rows)))
}

fn read_null_is_missing(options: &mut TableOptions) -> Result<bool, OptionError> {
    NULL_INPUTS.choice(options, [("skip", false), ("missing", true)])
}

/// The OUTPUT columns of `CREATE MODEL` that the model computes, as opposed to those declared as METADATA.
fn non_metadata_outputs(statement: &CreateModel) -> Schema {
    Schema::new(statement.outputs.iter().filter(|(_, key)| key.is_none()).map(|(field, _)| field.clone()).collect())
}

fn check_metadata_outputs(statement: &CreateModel) -> Result<(), PlannerError> {
    const ACCEPTED: &str = "accepted: version BIGINT METADATA, variant STRING METADATA";
    for (field, key) in statement.outputs.iter().filter_map(|(field, key)| Some((field, key.as_ref()?))) {
        match (key.text.as_str(), &field.ty) {
            (Score::VERSION, DataType::Int64) | (Score::VARIANT, DataType::String) => {}
            (text, ty) => {
                let message = format!("a model has no METADATA `{text}` {ty}: unknown key or wrong type");
                return Err(PlannerError::new(message, key.span).hint(ACCEPTED));
            }
        }
    }

    if non_metadata_outputs(statement).fields.is_empty() {
        Err(PlannerError::new("a model needs at least one output that is not METADATA", statement.name.span))
    } else {
        Ok(())
    }
}

fn bind_registry_model(
    inspector: &dyn ModelInspector,
    statement: &CreateModel,
    provider: &str,
) -> Result<CatalogModel, OptionError> {
    let mut options = TableOptions::new(&statement.name.text, statement.options.values.clone());
    options.take("provider");
    let reference = read_model_reference(&mut options, &statement.name.text, provider)?;

    let bindings = OUTPUTS.take(&mut options).map(|names| names.split(',').map(|name| name.trim().into()).collect());
    let model = ModelSpec {
        name: statement.name.text.clone(),
        provider: provider.into(),
        path: reference.model.clone(),
        digest: String::new(),
        inputs: statement.inputs.clone(),
        outputs: Schema::new(non_metadata_outputs(statement).fields.iter().map(to_nullable).collect()),
        bindings: bindings.unwrap_or_default(),
        batch_rows: read_batch_rows(&mut options)?,
        null_is_missing: read_null_is_missing(&mut options)?,
        steps: steps::read_registry_model_steps(&mut options, &statement.inputs)?,
    };

    if !model.bindings.is_empty() && model.bindings.len() != model.outputs.len() {
        let found = model.bindings.len();
        let declared = model.outputs.len();
        return Err(
            OUTPUTS.error(&options, format!("'onnx.outputs' names {found} outputs, but the model declares {declared}"))
        );
    }

    // The METADATA key of each OUTPUT column, or an empty string if the model computes the column.
    let metadata =
        statement.outputs.iter().map(|(_, key)| key.as_ref().map(|key| key.text.clone()).unwrap_or_default()).collect();
    let slow_ms = GUARD_LATENCY.duration_ms(&mut options)?;
    let mut score = Score { reference, model: model.clone(), metadata, args: vec![], split_keys: vec![], slow_ms };
    let outputs = statement.outputs.iter().map(|(field, _)| to_nullable(field)).collect();
    let training =
        if provider == "learn" { Some(learner::parse_training_spec(inspector, &model, &mut options)?) } else { None };

    // The outputs of an unsupervised model are bound by their types, which only the learner knows.
    if let Some(TrainingSpec { learner, model, .. }) = &training
        && (learner.anomalies.is_some() || learner.has_distance)
        && score.model.bindings.is_empty()
    {
        score.model.bindings.clone_from(&model.bindings);
    }

    steps::reject_graph_options(&options)?;
    options.finish()?;
    Ok(CatalogModel { model, scoring: Some(ScoreTableFunction { score, outputs }), training })
}

fn read_model_reference(
    options: &mut TableOptions,
    sql_name: &str,
    provider: &str,
) -> Result<ModelReference, OptionError> {
    let model = NAME.take(options).unwrap_or_else(|| sql_name.to_string());
    check_name("model", &model).map_err(|message| NAME.error(options, message))?;

    let version = VERSION.given(options, |text| text.trim().parse().ok().filter(|number: &u32| *number > 0))?;
    if version.is_some() && ALIAS.peek(options).is_some() {
        return Err(VERSION.error(options, "'version' and 'alias' are both given, expected one of them"));
    }

    let alias = ALIAS.text(options)?;
    check_name("alias", &alias).map_err(|message| ALIAS.error(options, message))?;
    Ok(ModelReference {
        model,
        alias: if version.is_some() { String::new() } else { alias },
        // Version 0 means that the alias selects the version.
        version: version.unwrap_or(0),
        // A job that trains the model may start before any version exists.
        optional: provider == "learn" && version.is_none(),
    })
}

/// The outputs of a registry model are NULL until the registry has a first version of it.
fn to_nullable(field: &Field) -> Field {
    Field { nullable: true, ..field.clone() }
}
