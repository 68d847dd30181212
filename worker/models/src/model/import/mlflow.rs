//! Finds the model file in an MLflow model folder. The folder's `MLmodel` file lists flavors, the libraries that can load the
//! model, each with the name of its file. MLflow writes that YAML in block style, which is all that this module reads.

use super::document::quoted;
use super::{disk, unsupported};
use std::path::Path;

pub const DESCRIPTION_FILE: &str = "MLmodel";

const FLAVORS: [&str; 3] = ["onnx", "xgboost", "lightgbm"];

/// Returns the name of the model file in `folder`.
pub fn model_file(folder: &Path) -> Result<String, String> {
    if folder.join(DESCRIPTION_FILE).symlink_metadata().is_err() {
        return Err(unsupported::folder(folder));
    }

    let description = disk::read_in(folder, DESCRIPTION_FILE)?;
    let description =
        str::from_utf8(&description).map_err(|_| format!("its file `{DESCRIPTION_FILE}` is not UTF-8"))?;
    let lines = description.trim_start_matches('\u{feff}').lines();
    let flavors = || entries(block(lines.clone(), "flavors"));
    if let Some(flavor) = FLAVORS.into_iter().find(|known| flavors().any(|(flavor, _)| flavor == *known)) {
        let data = entries(block(block(lines.clone(), "flavors"), flavor)).find(|(key, _)| *key == "data");
        let data = data.ok_or_else(|| format!("its flavor `{flavor}` in `{DESCRIPTION_FILE}` has no `data`"))?.1;
        return Ok(data.trim_matches(['\'', '"']).into());
    }

    // Nearly every model also has the generic flavor `python_function`.
    let flavor = flavors().map(|(flavor, _)| flavor).min_by_key(|flavor| *flavor == "python_function");
    let flavor = flavor.ok_or_else(|| format!("its file `{DESCRIPTION_FILE}` lists no flavors"))?;
    Err(format!(
        "is an MLflow model of the flavor {}, but only `{}` are supported; {}",
        quoted(flavor),
        FLAVORS.join("`, `"),
        unsupported::export_from(flavor)
    ))
}

fn indentation(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn has_content(line: &&str) -> bool {
    !line.trim().is_empty() && !line.trim_start().starts_with('#')
}

/// The lines that are nested in the first entry `key`.
fn block<'a>(lines: impl Iterator<Item = &'a str>, key: &'a str) -> impl Iterator<Item = &'a str> {
    let mut lines = lines.filter(has_content);
    let outer = lines.find(|line| line.trim().strip_suffix(':') == Some(key)).map_or(0, indentation);
    lines.take_while(move |line| indentation(line) > outer)
}

/// The keys and values at the outermost level of a block.
fn entries<'a>(block: impl Iterator<Item = &'a str>) -> impl Iterator<Item = (&'a str, &'a str)> {
    let mut level = None;
    let outermost = block.filter(move |line| indentation(line) == *level.get_or_insert(indentation(line)));
    outermost.filter_map(|line| line.split_once(':')).map(|(key, value)| (key.trim(), value.trim()))
}
