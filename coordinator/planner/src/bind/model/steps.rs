//! The options of `CREATE MODEL` for the steps around a graph, and the file with a detector's labels.

use crate::contract::inspector::ModelInspector;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::model_steps::{
    GRAPH_OPTIONS, JOB_OPTIONS, LABELS, LABELS_FILE, ModelSteps, PRESET, SHAPE, parse_shape, read_labels,
};
use ef_proto::schema::{DataType, Schema};
use std::collections::BTreeMap;

/// The steps of a model file.
pub fn of_file(
    files: &dyn ModelInspector,
    options: &mut TableOptions,
    inputs: &Schema,
) -> Result<BTreeMap<String, String>, OptionError> {
    let mut steps = ModelSteps::take(options, &[GRAPH_OPTIONS, JOB_OPTIONS].concat())?;
    if let Some(path) = LABELS_FILE.take(options) {
        let labels = files.module(&path).and_then(|file| read_labels(&file));
        steps.insert(
            LABELS.name.into(),
            labels.map_err(|what| LABELS_FILE.error(options, format!("file `{path}` of 'labels': {what}")))?,
        );
    }
    with_shape(steps, options, inputs)
}

/// The steps that a job adds to each version of a registry model.
pub fn of_registry(options: &mut TableOptions, inputs: &Schema) -> Result<BTreeMap<String, String>, OptionError> {
    let steps = ModelSteps::take(options, JOB_OPTIONS)?;
    with_shape(steps, options, inputs)
}

/// Rejects the options that the versions of a registry model have for themselves.
pub fn refuse_graph_options(options: &TableOptions) -> Result<(), OptionError> {
    GRAPH_OPTIONS.iter().chain([&&LABELS_FILE]).find(|option| option.peek(options).is_some()).map_or(Ok(()), |option| {
        Err(option.error(
            options,
            format!("option '{}' belongs to a model's version; give it to `efctl model register`", option.name),
        ))
    })
}

/// Checks the steps against the inputs, and adds `'onnx.shape'`.
fn with_shape(
    mut steps: BTreeMap<String, String>,
    options: &mut TableOptions,
    inputs: &Schema,
) -> Result<BTreeMap<String, String>, OptionError> {
    check_input(&steps, options, inputs)?;
    if let Some(shape) = SHAPE.given(options, |text| parse_shape(text).map(|_| text.to_owned()))? {
        if inputs.fields.iter().filter(|input| matches!(input.ty, DataType::Array(_))).count() != 1 {
            return Err(SHAPE.error(options, "option 'onnx.shape' is for a model with one INPUT of type ARRAY"));
        }
        steps.insert(SHAPE.name.into(), shape);
    }
    Ok(steps)
}

fn check_input(steps: &BTreeMap<String, String>, options: &TableOptions, inputs: &Schema) -> Result<(), OptionError> {
    let has_image = inputs.fields.iter().any(|input| input.ty == DataType::Bytes);
    if has_image && inputs.len() > 1 {
        return Err(options.error("", "an INPUT of type BYTES is an image, and must be the only one".into()));
    }
    match steps.keys().find(|name| !has_image && (name.contains('.') || *name == PRESET.name)) {
        Some(name) => {
            Err(options.error(name, format!("option '{name}' is for a model whose INPUT is an image, of type BYTES")))
        }
        None => Ok(()),
    }
}
