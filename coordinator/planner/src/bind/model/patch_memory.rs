//! Checks the declaration of a model with `'algorithm' = 'patch-memory'`, which finds defects in images.
//!
//! A pretrained network, the backbone, computes features for each patch of an image. The model remembers the patches of
//! normal images, and outputs an anomaly score with its position. Its steps are the options for the processing around
//! the backbone, such as how an image is resized (`FIT`), or a named set of such options (`PRESET`).

use super::learner_options::WHOLE_MODEL;
use crate::contract::inspector::ModelInspector;
use ef_proto::connector::{OptionError, TableOptions};
use ef_proto::model_steps::{FIT, GRAPH_OPTIONS, ModelSteps, PRESET};
use ef_proto::plan::{ModelSpec, PatchMemorySettings};
use ef_proto::schema::{DataType, Schema};

/// The algorithm's outputs. A model may declare only the first one or two.
const OUTPUT_NAMES: [&str; 3] = ["score", "x", "y"];

/// Returns the model as `ML_LEARN` needs it: with the backbone's steps and digest, and its outputs bound by position.
pub fn bind_patch_memory_model(
    inspector: &dyn ModelInspector,
    model: &ModelSpec,
    options: &mut TableOptions,
) -> Result<ModelSpec, OptionError> {
    if !model.takes_image() || !has_valid_outputs(model) {
        return Err(options.error(
            WHOLE_MODEL,
            "'patch-memory' needs INPUT (image BYTES) OUTPUT (score FLOAT [, x FLOAT, y FLOAT])".into(),
        ));
    }
    if PRESET.peek(options).is_none() && FIT.peek(options).is_none() {
        return Err(PRESET.missing(options));
    }

    let mut steps = ModelSteps::take(options, &[GRAPH_OPTIONS, &PatchMemorySettings::OPTIONS].concat())?;
    let image_fit = steps.entry(FIT.name.into()).or_insert_with(|| "stretch".into());
    if *image_fit != "stretch" {
        return Err(FIT.error(options, "'patch-memory' inspects the whole image, so 'image.fit' must be 'stretch'"));
    }

    steps.extend(model.steps.clone());
    let path = PatchMemorySettings::parse(&model.name, &steps)?.backbone;
    let backbone = inspector
        .inspect_model(&path, &model.inputs, &Schema::default(), &steps)
        .map_err(|message| options.error("backbone", message))?;
    let bindings = OUTPUT_NAMES[..model.outputs.len()].iter().map(|name| name.to_string()).collect();
    Ok(ModelSpec { steps, digest: backbone.digest, bindings, ..model.clone() })
}

fn has_valid_outputs(model: &ModelSpec) -> bool {
    let outputs = &model.outputs.fields;
    let are_floats = outputs.iter().all(|output| matches!(output.ty, DataType::Float32 | DataType::Float64));
    // Outputs are bound by position and may have any name, but `(x, y, score)` would silently get the wrong values.
    let has_misplaced_name = outputs
        .iter()
        .zip(OUTPUT_NAMES)
        .any(|(output, expected)| OUTPUT_NAMES.contains(&output.name.as_str()) && output.name != expected);

    are_floats && outputs.len() <= OUTPUT_NAMES.len() && !has_misplaced_name
}
