//! Reads a model as its training tool saved it, and returns it as one self-contained ONNX file: the only format that
//! the registry, standalone binaries and the inference engines know.
//!
//! The content of a file decides its format, never its name. `xgboost` and `lightgbm` are converted by way of
//! `booster`, `external` embeds the weights that an ONNX file keeps in other files, and `mlflow` finds the model in a
//! folder. `unsupported` names the other formats, which are never opened. The parsers trust no count or offset in a file:
//! their time is linear in its size, and their memory has fixed limits.

mod booster;
mod disk;
mod document;
mod external;
mod forest;
mod json;
mod lightgbm;
mod mlflow;
#[cfg(test)]
pub(super) mod tests;
mod ubjson;
mod unsupported;
mod xgboost;

use super::{embedded_models, stored_steps, wire};
use crate::error::{Error, ErrorContext, Result};
use booster::Booster;
use document::quoted;
use ef_proto::features::CLUSTER;
use ef_proto::plan::ModelSpec;
use std::path::Path;

/// Marks the digest of a file that is converted to ONNX.
const CONVERTED: &str = "source-";

/// A model from a file or folder, as one ONNX or TensorFlow Lite file.
pub struct ImportedModel {
    pub onnx: Vec<u8>,
    /// Identifies the model in a plan. For a converted model this is the digest of the original file, so that a plan stays
    /// valid when a later release converts the same file to other bytes.
    pub digest: String,
    /// Choices made by the conversion that the user should know of.
    pub notices: Vec<String>,
}

impl ImportedModel {
    /// Reads an ONNX, XGBoost or LightGBM file, or an MLflow folder. A lean runtime reads only self-contained ONNX files.
    pub fn read(path: &Path) -> Result<ImportedModel> {
        let model = if CLUSTER { read_any(path) } else { read_onnx(path) };
        model.map_err(|what| Error::invalid(format!("model file `{}`: {what}", path.display())))
    }

    /// Reads the model of a plan from this standalone binary, or else from its path. Fails if it is not the model that was
    /// checked at plan time.
    pub fn from_plan(model: &ModelSpec) -> Result<ImportedModel> {
        let found = match embedded_models::bytes(&model.digest) {
            Some(onnx) => {
                let onnx = onnx.invalid(|| format!("model `{}` inside this standalone binary", model.name))?;
                ImportedModel::embedded(onnx, &model.digest)
            }
            None => ImportedModel::read(Path::new(&model.path))?,
        };

        if found.digest != model.digest {
            return Err(Error::invalid(format!(
                "model `{}`: file `{}` has changed since the job was planned ({} then, {} now); submit the job again",
                model.name, model.path, model.digest, found.digest
            )));
        }
        Ok(found)
    }

    /// Wraps the ONNX file that a standalone binary holds under `digest`.
    fn embedded(onnx: Vec<u8>, digest: &str) -> ImportedModel {
        let model = ImportedModel::of_onnx(onnx);
        if digest.starts_with(CONVERTED) { ImportedModel { digest: digest.into(), ..model } } else { model }
    }

    fn of_onnx(onnx: Vec<u8>) -> ImportedModel {
        ImportedModel { digest: digest(&onnx), onnx, notices: Vec::new() }
    }
}

fn digest(file: &[u8]) -> String {
    format!("crc32:{:08x},bytes:{}", crc32fast::hash(file), file.len())
}

fn read_onnx(path: &Path) -> std::result::Result<ImportedModel, String> {
    const REMEDY: &str = "this standalone binary cannot convert models to ONNX: embed the model with `efctl build`, or use \
         the model registry";
    let file = disk::read(path)?;
    if !(cfg!(feature = "vision") && stored_steps::is_tflite(&file)) {
        wire::check(&file).map_err(|why| format!("is not an ONNX model: {why}; {REMEDY}"))?;
    }
    Ok(ImportedModel::of_onnx(file))
}

fn read_any(path: &Path) -> std::result::Result<ImportedModel, String> {
    let folder = if path.is_dir() { path } else { path.parent().unwrap_or(path) };
    if path.is_dir() || path.ends_with(mlflow::DESCRIPTION_FILE) {
        let name = mlflow::model_file(folder)?;
        let file = disk::read_in(folder, &name)?;
        return convert(file, folder).map_err(|what| format!("its file {} {what}", quoted(&name)));
    }
    convert(disk::read(path)?, folder)
}

/// Converts the content of a file that is in `folder`.
fn convert(file: Vec<u8>, folder: &Path) -> std::result::Result<ImportedModel, String> {
    if cfg!(feature = "vision") && stored_steps::is_tflite(&file) {
        return Ok(ImportedModel::of_onnx(file));
    }

    let Err(not_onnx) = wire::check(&file) else {
        return external::embed(file, folder).map(ImportedModel::of_onnx);
    };

    let mut booster = booster(&file, &not_onnx)?;
    let digest = format!("{CONVERTED}{}", digest(&file));
    let notices = std::mem::take(&mut booster.notices);
    drop(file);

    let onnx = booster.into_onnx();
    disk::check_size(onnx.len() as u64).map_err(|what| format!("after conversion to ONNX, {what}"))?;
    Ok(ImportedModel { onnx, digest, notices })
}

/// Parses a file that is not ONNX, for the reason `not_onnx`.
fn booster(file: &[u8], not_onnx: &str) -> std::result::Result<Booster, String> {
    let content = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file).trim_ascii_start();
    let document = match content {
        [b'{', b'L' | b'l' | b'I' | b'i' | b'U' | b'#', ..] => {
            ubjson::parse(content).map_err(|why| format!("is not valid UBJSON: {why}"))?
        }
        [b'{', ..] => json::parse(content).map_err(|why| format!("is not valid JSON: {why}"))?,
        _ if lightgbm::is_model(content) => {
            return lightgbm::parse(content).map_err(|why| format!("is a LightGBM model, but {why}"));
        }
        _ => return Err(unsupported::file(file, not_onnx)),
    };

    match document.get("learner").filter(|learner| learner.get("learner_train_param").is_none()) {
        Some(learner) => xgboost::parse(learner, &document).map_err(|why| format!("is an XGBoost model, but {why}")),
        None => Err(unsupported::document(&document)),
    }
}
