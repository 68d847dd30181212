//! Combines the steps that a model's file stores with those of its declaration, and reads the file for their runtime.

use super::graph::ModelGraph;
use super::{outline, stored_steps};
use ef_proto::model_steps::{DEVICE, RUNTIME};
use ef_proto::plan::ModelSpec;
#[cfg(feature = "vision")]
use {
    super::engine::choose_runtime,
    ef_proto::model_steps::{ModelSteps, RuntimeChoice},
};

/// The steps of a model, and whether it takes an image. Without a declaration, a preset shows that.
#[cfg(feature = "vision")]
pub fn of(model: Option<&ModelSpec>, file: &[u8]) -> Result<(ModelSteps, bool), String> {
    let mut all = stored_steps::read(file);
    all.extend(model.into_iter().flat_map(|model| model.steps.clone()));
    let mut steps =
        ModelSteps::parse("", &all).map_err(|error| format!("stores steps that are not valid: {}", error.message))?;
    super::image_labels::apply_stored_names(&mut steps, file)?;

    let takes_image = model.map_or(steps.image.is_some(), ModelSpec::takes_image);
    Ok((steps, takes_image))
}

/// The same model in the same runtime, without its device.
pub fn move_to_cpu(model: &ModelSpec, file: &[u8]) -> ModelSpec {
    let mut model = model.clone();
    let has_device = model.steps.get(DEVICE.name).is_some_and(|device| device != "cpu");
    model.steps.retain(|name, _| !name.starts_with(DEVICE.name));

    if has_device && !stored_steps::is_tflite(file) && model.steps.get(RUNTIME.name).is_none_or(|it| it == "auto") {
        model.steps.insert(RUNTIME.name.into(), "onnxruntime".into());
    }
    model
}

/// Reads a model's graph. The error continues "the file …".
pub fn graph(model: Option<&ModelSpec>, file: &[u8]) -> Result<ModelGraph, String> {
    #[cfg(feature = "vision")]
    return of(model, file).and_then(|(steps, takes_image)| ModelGraph::open(file, &steps, takes_image));
    #[cfg(not(feature = "vision"))]
    {
        if model.is_some_and(|model| model.takes_image() || !model.has_built_in_steps()) {
            return Err(crate::error::Error::not_built("needs the cargo feature `vision`, which").message);
        }
        ModelGraph::decode(file)
    }
}

/// Rejects a large file early that the interpreter and tract would reject after decoding it.
pub fn check_outline(_model: Option<&ModelSpec>, file: &[u8]) -> Result<(), String> {
    #[cfg(feature = "vision")]
    if of(_model, file).and_then(|(steps, takes_image)| choose_runtime(file, &steps, takes_image))?
        != RuntimeChoice::Tract
    {
        return Ok(());
    }
    outline::check(file)
}
