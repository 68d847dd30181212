//! Reads a model's steps: the options of `CREATE MODEL` for the pre- and post-processing around an ONNX graph.
//!
//! `GRAPH_OPTIONS` describe the graph itself, such as its image size and class labels. `JOB_OPTIONS` are a job's own
//! choices, such as the minimum score of a detection. A model file takes both kinds from the SQL. A model in the
//! registry stores its graph options with each version, so the SQL may set only job options.

use super::learner_options::WHOLE_MODEL;
use crate::contract::inspector::ModelInspector;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::model_steps::{
    GRAPH_OPTIONS, JOB_OPTIONS, LABELS, LABELS_FILE, ModelSteps, PRESET, SHAPE, parse_shape, read_labels,
};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeMap;

/// The steps of a model file.
pub fn read_file_model_steps(
    inspector: &dyn ModelInspector,
    options: &mut TableOptions,
    inputs: &Schema,
) -> Result<BTreeMap<String, String>, OptionError> {
    let mut steps = ModelSteps::take(options, &[GRAPH_OPTIONS, JOB_OPTIONS].concat())?;
    if let Some(path) = LABELS_FILE.take(options) {
        let labels = inspector
            .read_module(&path)
            .and_then(|file| read_labels(&file))
            .map_err(|message| LABELS_FILE.error(options, format!("file `{path}` of 'labels': {message}")))?;
        steps.insert(LABELS.name.into(), labels);
    }
    validate_and_add_shape(steps, options, inputs)
}

/// The steps that a job adds to each version of a registry model.
pub fn read_registry_model_steps(
    options: &mut TableOptions,
    inputs: &Schema,
) -> Result<BTreeMap<String, String>, OptionError> {
    let steps = ModelSteps::take(options, JOB_OPTIONS)?;
    validate_and_add_shape(steps, options, inputs)
}

/// Rejects the options that the versions of a registry model have for themselves.
pub fn reject_graph_options(options: &TableOptions) -> Result<(), OptionError> {
    for option in GRAPH_OPTIONS.iter().chain([&&LABELS_FILE]) {
        if option.peek(options).is_some() {
            let message =
                format!("option '{}' belongs to a model's version; give it to `efctl model register`", option.name);
            return Err(option.error(options, message));
        }
    }
    Ok(())
}

/// Checks the steps against the inputs, and adds `'onnx.shape'`.
fn validate_and_add_shape(
    mut steps: BTreeMap<String, String>,
    options: &mut TableOptions,
    inputs: &Schema,
) -> Result<BTreeMap<String, String>, OptionError> {
    check_image_options_match_inputs(&steps, options, inputs)?;
    if let Some(shape) = SHAPE.given(options, |text| parse_shape(text).map(|_| text.to_owned()))? {
        if inputs.fields.iter().filter(|input| matches!(input.ty, DataType::Array(_))).count() != 1 {
            return Err(SHAPE.error(options, "option 'onnx.shape' is for a model with one INPUT of type ARRAY"));
        }
        steps.insert(SHAPE.name.into(), shape);
    }
    Ok(steps)
}

fn check_image_options_match_inputs(
    steps: &BTreeMap<String, String>,
    options: &TableOptions,
    inputs: &Schema,
) -> Result<(), OptionError> {
    let has_image = inputs.fields.iter().any(|input| input.ty == DataType::Bytes);
    if has_image && inputs.len() > 1 {
        return Err(options.error(WHOLE_MODEL, "an INPUT of type BYTES is an image, and must be the only one".into()));
    }
    if has_image {
        return Ok(());
    }

    match steps.keys().find(|name| is_image_option(name)) {
        Some(name) => {
            Err(options.error(name, format!("option '{name}' is for a model whose INPUT is an image, of type BYTES")))
        }
        None => Ok(()),
    }
}

/// The steps for images are the preset and those with a dotted name, such as 'image.fit'.
fn is_image_option(name: &str) -> bool {
    name.contains('.') || name == PRESET.name
}
