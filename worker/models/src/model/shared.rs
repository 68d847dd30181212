//! The models that this process has loaded. All subtasks and jobs that use the same file and columns share one
//! [`ModelRunner`], which is freed with its last user.

use super::runner::ModelRunner;
use crate::error::Result;
use ef_columns::sync::lock;
use ef_proto::plan::ModelSpec;
use std::sync::{Arc, Mutex, Weak};

static LOADED: Mutex<Vec<(ModelSpec, Weak<ModelRunner>)>> = Mutex::new(Vec::new());

/// One model is loaded at a time: loading takes several times the memory of the file.
static LOADING: Mutex<()> = Mutex::new(());

/// Returns the runner for `model` if it is loaded. `model` must contain its file's digest.
pub fn find(model: &ModelSpec) -> Option<Arc<ModelRunner>> {
    let mut loaded = lock(&LOADED);
    loaded.retain(|(_, runner)| runner.strong_count() > 0);
    loaded.iter().filter(|(known, _)| known == model).find_map(|(_, runner)| runner.upgrade())
}

/// Returns the shared runner, calling `load` if the model is not loaded yet. Blocking.
pub fn find_or_load(model: &ModelSpec, load: impl FnOnce() -> Result<ModelRunner>) -> Result<Arc<ModelRunner>> {
    if let Some(runner) = find(model) {
        return Ok(runner);
    }
    let _turn = lock(&LOADING);
    if let Some(runner) = find(model) {
        return Ok(runner);
    }
    let runner = Arc::new(load()?);
    lock(&LOADED).push((model.clone(), Arc::downgrade(&runner)));
    Ok(runner)
}
